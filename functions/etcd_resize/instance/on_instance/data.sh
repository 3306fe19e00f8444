#!/bin/sh
# Keep etcd from starting without the data that it had. `data.sh check` runs before each start, `data.sh mark` after it.
#
# With an empty data directory, the first member would start another cluster, and any other member would vote without
# knowing what it has agreed to. Only a join command removes the mark.
cd "${0%/*}" || exit 1
. ./lib/common.sh

# systemd tries again after this pause, so etcd starts as soon as its data is back. If a mount has failed, systemd does
# not run this script at all, and etcd-volume.service starts etcd after the next mount.
MISSING_DATA_PAUSE_SECONDS=3

# Fail if this instance was started from an image of the member's instance.
#
# Without the metadata service, cloud-init records a placeholder, which says nothing about the instance. A copy
# then still fails to listen at the member's address.
check_instance_id() {
    local current
    current=$(grep -vx iid-datasource-none /var/lib/cloud/data/instance-id 2>/dev/null)
    if [ -n "$INSTANCE" ] && [ -n "$current" ] && [ "$INSTANCE" != "$current" ]; then
        echo "this instance is a copy of $INSTANCE, and must not start its member"
        return 1
    fi
}

# Record that etcd has data, together with the restart counter from which the status counts its exits.
record_data() {
    local restarts recorded
    restarts=$(get_unit_property NRestarts)
    is_number "$restarts" || restarts=0
    recorded=$(cat "$JOINED_FILE" 2>/dev/null)
    # A boot and `systemctl restart` reset the counter.
    if ! is_number "$recorded" || [ "$recorded" -gt "$restarts" ]; then
        { echo "$restarts" >"$JOINED_FILE.new" && mv "$JOINED_FILE.new" "$JOINED_FILE"; } 2>/dev/null &&
            # Only the file's existence must be durable, so the status does not wait for the disk after each restart.
            { [ -n "$recorded" ] || sync "$JOINED_FILE" .; }
    fi
    [ -e "$JOINED_FILE" ]
}

# Return whether the log's files were deleted beside a database. etcd would take that for its first start.
is_write_ahead_log_empty() {
    local files
    [ -e "$DATABASE_FILE" ] && files=$(find "$WAL_DIR/" -name '*.wal' 2>/dev/null) && [ -z "$files" ]
}

check_data() {
    local problem
    check_instance_id || return
    if is_write_ahead_log_empty; then
        echo "cannot read the data in $DATA: the files of its write-ahead log are missing"
        sleep "$MISSING_DATA_PAUSE_SECONDS"
        return 1
    elif [ -e "$WAL_DIR" ]; then
        record_data
    elif [ -e "$JOINED_FILE" ]; then
        if problem=$(find_data_read_error); then
            echo "cannot read the data in $DATA: ${problem##*: }"
        else
            echo "there is no data in $DATA, where this member had its data"
        fi
        sleep "$MISSING_DATA_PAUSE_SECONDS"
        return 1
    else
        # With an empty join file, etcd would start a cluster of its own.
        [ -s "$JOIN_FILE" ]
    fi
}

mark_data() {
    # A container counts as started before its etcd is a member.
    until [ -e "$WAL_DIR" ]; do
        # If etcd has exited, systemd waits for this script before it starts etcd again.
        kill -0 "${MAINPID:-$$}" 2>/dev/null || return 0
        sleep 1
    done
    record_data
}

# Root writes the mark, and etcd's user reads it.
umask 022
case $1 in
    check) check_data ;;
    mark) mark_data ;;
    *) exit 1 ;;
esac
