#!/bin/sh
# Restore a snapshot or the member's own data, and start etcd as the first member of a new cluster.
#
# Usage: restore.sh URL SHA256 [REVISION_BUMP], or restore.sh data - [REVISION_BUMP]
#
# join.sh runs this script while it holds the lock. After a failure or a power cut, etcd stays stopped, and the
# member's own data is intact.
. ./lib/common.sh
. ./lib/data_directory.sh
. ./lib/raft_index.sh
. ./lib/transfer.sh

DEFAULT_REVISION_BUMP=1000000000
DOWNLOAD_ATTEMPTS=6
DOWNLOAD_RETRY_SECONDS=5
CURL_WRITE_ERROR=23
# The versions whose files raise_raft_index has been tested with.
EDITABLE_VERSIONS='^etcdutl version: 3\.[567]\.'

source=$1
expected_sha256=$2
revision_bump=${3:-$DEFAULT_REVISION_BUMP}
source_name=${source%%\?*}
source_name=${source_name##*/}

# Print the value of a variable that etcd's unit sets.
get_unit_variable() {
    get_unit_property Environment | sed -nE "s/.*\\<$1=([^ \"]+).*/\\1/p"
}

# Print etcd's container image, or nothing if etcd is installed on the instance. Flatcar names its image in two parts.
find_container_image() {
    local image tag
    image=$(get_unit_variable ETCD_IMAGE)
    tag=$(get_unit_variable ETCD_IMAGE_TAG)
    if [ -z "$image" ] && [ -n "$tag" ]; then
        image=$(get_unit_variable ETCD_IMAGE_URL):$tag
    fi
    echo "$image"
}

# Run etcdutl or etcdctl, in the container image $image if there is one.
run_etcd_tool() {
    local tool="$1"
    shift
    if [ -z "$image" ]; then
        "$tool" "$@"
    else
        "$(command -v podman || echo docker)" run --rm --user=0 --network=host --security-opt=label=disable \
            "--volume=$DATA:$DATA" "--entrypoint=$tool" "$image" "$@"
    fi
}

# Download the snapshot into a file, and verify its checksum.
download_snapshot() {
    local attempt=1 sha256
    until download_file "$source" "$1"; do
        if [ $? = "$CURL_WRITE_ERROR" ] || [ $((attempt += 1)) -gt "$DOWNLOAD_ATTEMPTS" ]; then
            return 1
        fi
        sleep "$DOWNLOAD_RETRY_SECONDS"
    done
    sha256=$(openssl dgst -sha256 <"$1" | sed 's/.* //')
    if [ "$sha256" != "$expected_sha256" ]; then
        printf 'its sha256 is %.16s..., wanted %.16s...\n' "$sha256" "$expected_sha256"
        return 1
    fi
}

# Build a data directory in the draft directory from a snapshot or database file.
build_data_directory() {
    local file="$1" tool=etcdutl etcd_dir version
    image=$(find_container_image)
    etcd_dir=$(get_unit_property ExecStart | sed -n 's/^{ path=\([^ ]*\)\/.*/\1/p' | tail -n 1)
    export PATH="/usr/lib/etcd-resize:$etcd_dir:$PATH" ETCDCTL_API=3
    # etcd 3.4 has no etcdutl.
    version=$(run_etcd_tool etcdutl version 2>/dev/null) || tool=etcdctl

    # A recovery brings its own cluster token. A new stack uses the one in the member's settings.
    ETCD_INITIAL_CLUSTER_TOKEN=$(get_unit_variable ETCD_INITIAL_CLUSTER_TOKEN)
    # shellcheck source=/dev/null
    [ ! -e member ] || . ./member
    # shellcheck source=/dev/null
    . "./$RESTORING_JOIN_FILE"

    set -- "--data-dir=$DRAFT_DIR/new" \
        "--name=${ETCD_INITIAL_CLUSTER%%=*}" \
        "--initial-cluster=$ETCD_INITIAL_CLUSTER" \
        "--initial-advertise-peer-urls=${ETCD_INITIAL_CLUSTER#*=}" \
        "--initial-cluster-token=$ETCD_INITIAL_CLUSTER_TOKEN"
    if run_etcd_tool "$tool" snapshot restore --help | grep -q bump; then
        set -- "$@" "--bump-revision=$revision_bump" --mark-compacted
    fi
    # Only a snapshot ends with a hash.
    [ "$file" != "$DATABASE_FILE" ] || set -- "$@" --skip-hash-check
    run_etcd_tool "$tool" snapshot restore "$file" "$@" || return
    if echo "$version" | grep -q "$EDITABLE_VERSIONS"; then
        raise_raft_index "$DRAFT_DIR/new/member"
    fi
}

# Build the new data, and put it in the place of the member's own. The output explains a failure.
replace_data() {
    local file="$DATABASE_FILE"
    mkdir -p "$DRAFT_DIR" || return
    if [ "$source" != data ]; then
        file=$DRAFT_DIR/db
        download_snapshot "$file" || return
    fi
    build_data_directory "$file" || return
    # Delete the download first, so that the sync need not write it to the disk.
    rm -f "$DRAFT_DIR/db"
    ! id etcd >/dev/null 2>&1 || chown -R etcd: "$DATA"
    # A power cut must not leave the new data in place without its content.
    sync
    [ ! -e "$DATA/member" ] || mv "$DATA/member" "$PREVIOUS_DATA_DIR" || return
    mv "$DRAFT_DIR/new/member" "$DATA/member" && rm -rf "$DRAFT_DIR" && sync
}

# Report a failure in the status, and exit.
fail() {
    printf '%s\n' "cannot restore $source_name: $*" >"$RESTORE_MESSAGE_FILE"
    exit 1
}

[ -s "$REVISION_FILE" ] || write_file "$REVISION_FILE" 0 || fail "the disk is full or read-only"
if [ "$(cat "$REVISION_FILE")" -gt 0 ] && [ ! -e "$DATABASE_FILE" ] && [ ! -e "$PREVIOUS_DATA_DIR" ]; then
    fail "there is no data in $DATA, where this member had its data"
fi
rm -f "$JOIN_FILE"
stop_etcd || fail "systemd cannot stop $UNIT"
undo_unfinished_restore || fail "the member's own data cannot be moved back from $PREVIOUS_DATA_DIR"
printf '%s\n' "is restoring $source_name" >"$RESTORE_MESSAGE_FILE"
rm -rf "$PREVIOUS_DATA_DIR"
sync
install_file "$PENDING_JOIN_FILE" "$RESTORING_JOIN_FILE" || fail "the disk is full or read-only"
if ! output=$(replace_data 2>&1); then
    undo_unfinished_restore
    fail "$(summarize_failure "$output")"
fi
# data.sh cannot write this file before the start, because it may run as etcd's user.
write_file "$JOINED_FILE" 0
activate_join_file "$RESTORING_JOIN_FILE" || fail "the disk is full or read-only"
# The output of a successful restore can contain warnings, so it goes to the journal.
printf '%s\n' "$output"
restart_etcd_without_waiting
