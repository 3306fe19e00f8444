#!/bin/sh
# Start a stopped etcd again, as the same member with the same data. This does nothing to any other member.
. ./lib/common.sh
. ./lib/data_directory.sh

# Renaming needs no free space, so this works on a full disk.
[ ! -e "$STOPPED_JOIN_FILE" ] || [ -w . ] || refuse "the disk is read-only"
# The functions do not ask for the result, so the response waits for it unless another command is still running.
if ! acquire_lock --wait "$LOCK_TIMEOUT_SECONDS"; then
    accept_and_continue
    acquire_lock
fi
undo_unfinished_restore || refuse "the member's own data cannot be moved back from $PREVIOUS_DATA_DIR"
if [ -e "$STOPPED_JOIN_FILE" ] && [ ! -e "$JOIN_FILE" ]; then
    activate_join_file "$STOPPED_JOIN_FILE" || refuse "the disk is read-only"
    restart_etcd_without_waiting
fi
accept
