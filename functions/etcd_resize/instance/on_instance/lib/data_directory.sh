# Move the member's data aside, and back. The previous data is kept until it is replaced the next time.

# A restore builds the new data here.
DRAFT_DIR=$DATA/draft
# The new data is built here while etcd still serves.
STAGING_DIR=$DATA/staged
# Only the invocation that has staged the data uses it, and Lambda ends an invocation after this time.
STAGING_LIFETIME_MINUTES=15
PREVIOUS_DATA_DIR=$DATA.left
# Moving the data out of its own volume would copy it.
if mountpoint -q "$DATA"; then
    PREVIOUS_DATA_DIR=$DATA/left
fi

# Put the member's own data back after a restore that has failed, or that a power cut has interrupted.
undo_unfinished_restore() {
    if [ -e "$RESTORING_JOIN_FILE" ]; then
        if [ -e "$PREVIOUS_DATA_DIR" ]; then
            rm -rf "$DATA/member" || return
            mv "$PREVIOUS_DATA_DIR" "$DATA/member" || return
        fi
        sync
        rm "$RESTORING_JOIN_FILE" || return
    fi
    rm -rf "$DRAFT_DIR"
}

# Stop etcd, and move the data of its former membership aside.
move_data_aside() {
    undo_unfinished_restore || return
    rm -f "$STOPPED_JOIN_FILE" "$REVISION_FILE" "$RESTORE_MESSAGE_FILE"
    [ -e "$DATA/member" ] || return 0
    # The data can be on another volume, so only the syncs keep the changes of both directories in order.
    sync . && stop_etcd || return
    if [ -e "$PREVIOUS_DATA_DIR" ] && [ ! -e "$JOINED_FILE" ] && [ ! -e "$WAL_DIR" ]; then
        # etcd has only tried to join since the last command. Its empty database must not replace the previous data.
        rm -rf "$DATA/member" || return
    else
        rm -rf "$PREVIOUS_DATA_DIR" && mv "$DATA/member" "$PREVIOUS_DATA_DIR" || return
    fi
    sync "$DATA" "${PREVIOUS_DATA_DIR%/*}/"
}

# End a stop durably, so that etcd can start with the given join file.
activate_join_file() {
    mv "$1" "$JOIN_FILE" && sync . && rm -f "$STOPPED_JOIN_FILE" "$REVISION_FILE" "$RESTORE_MESSAGE_FILE" && sync .
}

# Lock the staged data until the shell exits. The status holds this lock for a moment, so the function waits briefly.
acquire_staging_lock() {
    exec 8>"$STAGING_LOCK_FILE" && flock --wait "$LOCK_TIMEOUT_SECONDS" 8
}

# Delete the staged data. The caller must hold its lock.
delete_staged_data() {
    rm -f "$STAGING_MARKER_FILE" && rm -rf "$STAGING_DIR"
}

# Delete staged data that is incomplete or has expired, because the function has died or the power has failed.
delete_abandoned_staged_data() (
    [ -e "$STAGING_DIR" ] && acquire_staging_lock || exit 0
    [ -n "$(find "$STAGING_MARKER_FILE" -mmin "-$STAGING_LIFETIME_MINUTES" 2>/dev/null)" ] || delete_staged_data
)
