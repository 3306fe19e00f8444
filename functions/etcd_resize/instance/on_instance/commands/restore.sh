#!/bin/sh
# Restore a snapshot or the member's own data, and start etcd as the first member of a new cluster.
#
# The standard input is "URL SHA256 [REVISION_BUMP]" or "data - [REVISION_BUMP]". As an argument, the URL would be
# visible to every user of the instance.
#
# join.sh runs this script while it holds the lock. After a failure or a power cut, etcd stays stopped, and the
# member's own data is intact.
. ./lib/common.sh
. ./lib/data_directory.sh
. ./lib/new_data.sh

DEFAULT_REVISION_BUMP=1000000000

read -r source expected_sha256 revision_bump || exit 1
revision_bump=${revision_bump:-$DEFAULT_REVISION_BUMP}
source_name=${source%%\?*}
source_name=${source_name##*/}

# Move the staged data to the draft directory if it is what this restore would build. Otherwise, delete it and fail.
#
# The subshell releases the lock. A staging that is still running keeps its files.
take_staged_data() (
    [ -e "$STAGING_DIR" ] && acquire_staging_lock || exit 1
    if describe_staged_data | cmp -s - "$STAGING_MARKER_FILE"; then
        rm "$STAGING_MARKER_FILE" && mv -T "$STAGING_DIR" "$DRAFT_DIR" && echo "using the staged data" && exit
    fi
    delete_staged_data
    exit 1
)

# Build the new data unless it is staged, and put it in the place of the member's own. The output explains a failure.
replace_data() {
    # A recovery brings its own cluster token. A new stack uses the one in the member's settings.
    ETCD_INITIAL_CLUSTER_TOKEN=$(get_unit_variable ETCD_INITIAL_CLUSTER_TOKEN)
    # shellcheck source=/dev/null
    [ ! -e member ] || . ./member
    # shellcheck source=/dev/null
    . "./$RESTORING_JOIN_FILE"

    take_staged_data || build_new_data "$DRAFT_DIR" || return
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
redact_urls "$output"
restart_etcd_without_waiting
