#!/bin/sh
# Start etcd now that its member has been added, and help it to become healthy sooner.
#
# This command only saves time. Without it, systemd starts etcd within a second.
. ./lib/common.sh

POLL_SECONDS=0.05
MAX_POLLS=200
# How many polls etcd gets to begin serving after it has applied the cluster's data.
POLLS_AFTER_SNAPSHOT=2
FLUSH_INTERVAL_SECONDS=0.1

# Flush the part of the cluster's data that has arrived, and fail if none is arriving.
#
# etcd would flush a large database only when it has all of it, and every other write to the disk would wait.
flush_incoming_snapshot() {
    local file
    file=$(find "$DATA/member/snap" -name 'tmp*' -mmin -1 2>/dev/null | head -n 1)
    [ -n "$file" ] || return
    sync -d "$file" 2>/dev/null
    sleep "$FLUSH_INTERVAL_SECONDS"
}

# Watch etcd's start, and return whether it has applied the cluster's data without beginning to serve.
is_stuck_after_snapshot() {
    local polls=0 polls_after_snapshot=0
    while [ $((polls += 1)) -le "$MAX_POLLS" ]; do
        if flush_incoming_snapshot; then
            polls=0
            continue
        fi
        # etcd logs "is unequal" until its member is added, so earlier events belong to a former membership.
        case $(find_last_log_event 'is unequal|applied snapshot|ready to serve') in
            ready*) return 1 ;;
            applied*) [ $((polls_after_snapshot += 1)) -le "$POLLS_AFTER_SNAPSHOT" ] || return 0 ;;
        esac
        sleep "$POLL_SECONDS"
    done
    [ "$polls_after_snapshot" -gt 0 ]
}

database_fits_in_memory() {
    ! [ "$(du -k "$DATABASE_FILE" | cut -f 1)" -gt "$(get_memory_kib MemAvailable)" ]
} 2>/dev/null

accept_and_continue
[ -e "$WAL_DIR" ] || restart_etcd_without_waiting
# etcd 3.6 and 3.7 often respond to nobody for seven seconds after they have received the cluster's data. A restart
# ends that, and is harmless, because the member does not vote yet. But it reads all data again, which takes longer
# than seven seconds unless the data is in memory.
if is_stuck_after_snapshot && database_fits_in_memory; then
    restart_etcd_without_waiting
fi
