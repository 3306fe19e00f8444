#!/bin/sh
# Stop etcd for a recovery, and record the revision of its data. etcd stays stopped after a reboot, too.
. ./lib/common.sh
. ./lib/database.sh
. ./lib/permissions.sh

work_dir=$1
# etcd may take this long to load its database and to apply its log. With the limits of a default member, 2 GB took
# 170 seconds.
BASE_REPLAY_SECONDS=120
REPLAY_SECONDS_PER_GIB=240
BYTES_PER_GIB=1073741824
# Up to this many seconds do not count towards that limit, if etcd's process is seen to work in them.
MAX_EXTRA_SECONDS=480
# An etcd that has exited this often, or that is no longer restarted, cannot start with its data.
MAX_FAILED_STARTS=3
MIN_START_SECONDS=10
# etcd has committed everything once its database has not changed for three seconds.
QUIET_SECONDS=3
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

# Return whether the database may lack writes that are in the write-ahead log.
#
# A unit of the user's own can be active while etcd is still loading its database.
needs_replay() {
    [ -e "$JOIN_FILE" ] && [ -e "$DATABASE_FILE" ] || return
    is_etcd_serving || return 0
    case $(find_last_log_event 'starting an etcd server|etcd Version:|starting (etcd )?server|ready to serve') in
        'starting an etcd server' | 'etcd Version:') return 0 ;;
    esac
    return 1
}

# Print the last message with which etcd has said that it has loaded its data, and begins to apply its log.
find_last_start_message() {
    read_etcd_log | grep -E 'starting (etcd )?server' | tail -n 1
}

is_database_quiet() {
    [ -z "$(find "$DATABASE_FILE" -mmin "-$QUIET_MINUTES" 2>/dev/null)" ]
}

# Give a serving etcd a moment to commit its writes.
wait_until_database_is_quiet() {
    local waited=0
    until is_database_quiet || [ $((waited += 1)) -gt "$MAX_SECONDS_WHILE_SERVING" ]; do
        sleep 1
    done
}

# Return whether an etcd that began to apply its log this many seconds ago has committed all of it.
has_applied_log() {
    if [ "$1" -ge "$MAX_SECONDS_WHILE_SERVING" ] && is_etcd_serving; then
        return 0
    fi
    [ "$1" -ge "$QUIET_SECONDS" ] && is_database_quiet
}

# Return whether etcd keeps exiting, or systemd does not start it.
has_failed_to_start() {
    local restarts
    restarts=$(get_unit_property NRestarts)
    if is_number "$restarts" && [ "$restarts" -ge "$MAX_FAILED_STARTS" ]; then
        return 0
    fi
    case $(get_unit_property ActiveState) in
        inactive | failed) return 0 ;;
    esac
    return 1
}

# Print the page faults and the processor time of a process (proc_pid_stat(5)), which change while it works.
read_process_counters() {
    cut -d ' ' -f 10-17 "/proc/$1/stat" 2>/dev/null
}

compute_replay_seconds() {
    local bytes
    bytes=$(stat -L -c %s "$DATABASE_FILE")
    echo $((BASE_REPLAY_SECONDS + REPLAY_SECONDS_PER_GIB * ${bytes:-0} / BYTES_PER_GIB))
}

# Wait until an etcd that is being started has applied its log, and print "finished", "unfinished" or "failed".
#
# The argument is the start message of the previous etcd. The database is also quiet while etcd loads it, so its
# silence counts only as long as the process runs that has logged a new start message.
wait_for_replay() {
    local known_start="$1" start started_at='' started_pid='' pid='' last_pid counters='' last_counters
    local waited=0 extra_seconds=0 allowed_seconds
    allowed_seconds=$(compute_replay_seconds)

    while [ $((waited += 1)) -le $((allowed_seconds + extra_seconds)) ]; do
        sleep 1
        last_pid=$pid
        pid=$(get_unit_property MainPID)
        start=$(find_last_start_message)
        if [ -n "$start" ] && [ "$start" != "$known_start" ]; then
            known_start=$start
            started_at=$waited
            started_pid=$pid
        fi

        if [ -n "$started_at" ]; then
            # etcd exits without an error if its member has been removed. It gets no writes after that.
            if [ "$(get_unit_property ActiveState)" = inactive ] ||
                { [ "$pid" != 0 ] && [ "$pid" = "$started_pid" ] && has_applied_log $((waited - started_at)); }; then
                echo finished
                return
            fi
        fi
        if [ "$waited" -ge "$MIN_START_SECONDS" ] && has_failed_to_start; then
            echo failed
            return
        fi

        last_counters=$counters
        counters=$(read_process_counters "$pid")
        if [ "$pid" = "$last_pid" ] && [ "$counters" != "$last_counters" ] && [ "$extra_seconds" -lt "$MAX_EXTRA_SECONDS" ]; then
            extra_seconds=$((extra_seconds + 1))
        fi
    done
    echo unfinished
}

# Start etcd once, and set `replay` to the result. A start applies the write-ahead log to the database.
replay_write_ahead_log() {
    local previous_start
    exec 8>"$REPLAY_LOCK_FILE" && flock 8
    previous_start=$(find_last_start_message)
    repair_permissions
    restart_etcd_without_waiting
    replay=$(wait_for_replay "$previous_start")
}

is_stopped || require_writable_disk
accept_and_continue
acquire_lock
! is_stopped || exit 0

replay=''
if ! needs_replay && ! is_known_to_commit_on_stop; then
    wait_until_database_is_quiet
fi
if needs_replay; then
    replay_write_ahead_log
fi
stop_etcd || exit 1
# systemd kills an etcd that hangs, which then has not committed its last writes.
if [ -z "$replay" ] && [ "$(get_unit_property Result)" = timeout ] && needs_replay; then
    replay_write_ahead_log
    stop_etcd || exit 1
fi

# An etcd that was killed may not have synced the revision that is read here.
[ ! -e "$DATABASE_FILE" ] || sync "$DATABASE_FILE"
touch "$UNSYNCED_STOP_FILE"
# Without the join file, etcd has not run since the last stop, whose result still holds.
[ ! -e "$JOIN_FILE" ] || write_file "$REPLAY_FILE" "${replay:-finished}" || exit 1
write_file "$REVISION_FILE" "$(read_database_revision)" || exit 1
[ ! -e "$JOIN_FILE" ] || mv "$JOIN_FILE" "$STOPPED_JOIN_FILE" || exit 1
sync . && rm -f "$UNSYNCED_STOP_FILE" "$RESTORE_MESSAGE_FILE"
