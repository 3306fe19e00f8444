#!/bin/sh
# Start a stopped etcd again, as the same member with the same data. This does nothing to any other member.
. ./lib/common.sh
. ./lib/data_directory.sh

# Renaming needs no free space, so this works on a full disk.
[ ! -e "$STOPPED_JOIN_FILE" ] || [ -w . ] || refuse "the disk is read-only"
accept_and_continue
acquire_lock
undo_unfinished_restore || exit 1
[ -e "$STOPPED_JOIN_FILE" ] || exit 0
mv "$STOPPED_JOIN_FILE" "$JOIN_FILE" || exit 1
sync
rm -f "$REVISION_FILE" "$RESTORE_MESSAGE_FILE"
restart_etcd_without_waiting
