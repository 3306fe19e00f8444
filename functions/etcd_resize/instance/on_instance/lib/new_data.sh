# Build the data of a new cluster, without touching the member's own data.
#
# The caller sets source, expected_sha256, revision_bump, ETCD_INITIAL_CLUSTER and ETCD_INITIAL_CLUSTER_TOKEN.
# shellcheck disable=SC2153,SC2154
. ./lib/raft_index.sh
. ./lib/transfer.sh

DOWNLOAD_ATTEMPTS=6
DOWNLOAD_RETRY_SECONDS=5
CURL_WRITE_ERROR=23
# The versions whose files raise_raft_index has been tested with.
EDITABLE_VERSIONS='^etcdutl version: 3\.[567]\.'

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

# Build the data directory DIRECTORY/new from a snapshot or database file. Usage: build_data_directory FILE DIRECTORY
build_data_directory() {
    local file="$1" dir="$2" tool=etcdutl etcd_dir version
    image=$(find_container_image)
    etcd_dir=$(get_unit_property ExecStart | sed -n 's/^{ path=\([^ ]*\)\/.*/\1/p' | tail -n 1)
    export PATH="/usr/lib/etcd-resize:$etcd_dir:$PATH" ETCDCTL_API=3
    # etcd 3.4 has no etcdutl.
    version=$(run_etcd_tool etcdutl version 2>/dev/null) || tool=etcdctl

    set -- "--data-dir=$dir/new" \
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
        raise_raft_index "$dir/new/member"
    fi
}

# Download the snapshot unless the source is the member's own data, and build the data directory $1/new from it.
build_new_data() {
    local file="$DATABASE_FILE"
    # The parents of the data directory stay root's, and etcd's user must be able to enter them.
    (umask 022 && mkdir -p "$(dirname "$DATA")") || return
    mkdir -p "${1:?}" || return
    if [ "$source" != data ]; then
        file=$1/db
        download_snapshot "$file" || return
    fi
    build_data_directory "$file" "$1" || return
    # Delete the download first, so that the sync need not write it to the disk.
    rm -f "$1/db"
}

# Print the values from which the staged data is built, and its files. Any change of either changes the output.
describe_staged_data() {
    echo "$expected_sha256 $revision_bump $ETCD_INITIAL_CLUSTER $ETCD_INITIAL_CLUSTER_TOKEN"
    find "$STAGING_DIR" -type f -printf '%P %s %T@\n' | sort
}
