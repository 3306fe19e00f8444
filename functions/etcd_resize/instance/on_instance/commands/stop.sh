#!/bin/sh
# Stop etcd for a recovery, and record the revision of its data. etcd stays stopped after a reboot, too.
. ./lib/common.sh
. ./lib/database.sh
. ./lib/permissions.sh

work_dir=$1
# The time that is left for all waits of this script.
seconds_left=120
# An etcd that has exited this often, in this much time, cannot start with its data.
MAX_FAILED_STARTS=3
MIN_START_SECONDS=10
# etcd has committed everything once its database has not changed for three seconds.
QUIET_MINUTES=0.05
# While etcd serves, clients can keep the database changing forever.
MAX_SECONDS_WHILE_SERVING=10

is_etcd_serving() {
    [ "$(get_unit_property ActiveState)" = active ]
}

# Return whether the function has just seen etcd serve clients, and etcd is not starting again. It has then replayed its
# write-ahead log, and commits its writes when it is stopped.
is_known_to_commit_on_stop() {
    grep -qsx SERVING "$work_dir/command" && is_etcd_serving || return
    case $(find_last_log_event 'starting (etcd )?server|ready to serve') in
        starting*) return 1 ;;
    esac
}

find_last_start_message() {
    read_etcd_log | grep -E 'starting (etcd )?server' | tail -n 1
}

# Start etcd once. Its last writes may be only in the write-ahead log, and a start applies them to the database.
replay_write_ahead_log() {
    local previous_start waited=0
    previous_start=$(find_last_start_message)
    repair_permissions
    restart_etcd_without_waiting
    while [ "$(find_last_start_message)" = "$previous_start" ] && [ $((seconds_left -= 1)) -gt 0 ]; do
        sleep 1
        if [ $((waited += 1)) -ge "$MIN_START_SECONDS" ] && ! [ "$(get_unit_property NRestarts)" -lt "$MAX_FAILED_STARTS" ]; then
            return
        fi
    done
}

# Wait until etcd has committed its writes, or keeps exiting. Even a failed start changes the database file.
wait_until_database_is_quiet() {
    local initial_restarts restarts
    initial_restarts=$(get_unit_property NRestarts)
    while [ -n "$(find "$DATABASE_FILE" -mmin "-$QUIET_MINUTES" 2>/dev/null)" ] && [ $((seconds_left -= 1)) -gt 0 ]; do
        sleep 1
        restarts=$(get_unit_property NRestarts)
        if is_number "$initial_restarts" && [ $((${restarts:-0} - initial_restarts)) -ge "$MAX_FAILED_STARTS" ]; then
            return
        fi
        if [ "$seconds_left" -gt "$MAX_SECONDS_WHILE_SERVING" ] && is_etcd_serving; then
            seconds_left=$MAX_SECONDS_WHILE_SERVING
        fi
    done
}

is_stopped || require_writable_disk
accept_and_continue
acquire_lock
! is_stopped || exit 0
if [ -e "$JOIN_FILE" ] && [ -e "$DATABASE_FILE" ] && ! is_etcd_serving; then
    replay_write_ahead_log
    wait_until_database_is_quiet
elif ! is_known_to_commit_on_stop; then
    wait_until_database_is_quiet
fi
stop_etcd || exit 1
# An etcd that was killed may not have synced the revision that is read here.
[ ! -e "$DATABASE_FILE" ] || sync "$DATABASE_FILE"
touch "$UNSYNCED_STOP_FILE"
write_file "$REVISION_FILE" "$(read_database_revision)" || exit 1
[ ! -e "$JOIN_FILE" ] || mv "$JOIN_FILE" "$STOPPED_JOIN_FILE" || exit 1
sync . && rm -f "$UNSYNCED_STOP_FILE" "$RESTORE_MESSAGE_FILE"
