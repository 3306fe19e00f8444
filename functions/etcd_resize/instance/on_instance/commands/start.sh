#!/bin/sh
# Start etcd now that its member has been added, and help it to become healthy sooner.
#
# This command only saves time. Without it, systemd starts etcd within a second.
. ./lib/common.sh

POLL_SECONDS=0.05
MAX_POLLS=200
# How many polls etcd gets to begin serving after it has applied the cluster's data. A large database gets more
# polls, because etcd has more writes to catch up with, and a needless restart would read all data again.
POLLS_AFTER_SNAPSHOT=2
KIB_PER_EXTRA_POLL=200000
FLUSH_INTERVAL_SECONDS=0.1
# How often a file is flushed before its age is checked again, which takes several processes.
FLUSHES_PER_CHECK=20

# Flush the part of the cluster's data that has arrived, and fail if none is arriving.
#
# etcd would flush a large database only when it has all of it, and every other write to the disk would wait.
flush_incoming_snapshot() {
    local file flushes=0
    for file in "$DATA/member/snap/tmp"*; do
        # An interrupted transfer leaves its file behind.
        if [ -e "$file" ] && [ -n "$(find "$file" -mmin -1 2>/dev/null)" ]; then
            mark_new_data
            while [ -e "$file" ] && [ $((flushes += 1)) -le "$FLUSHES_PER_CHECK" ]; do
                sync -d "$file" 2>/dev/null
                sleep "$FLUSH_INTERVAL_SECONDS"
            done
            return 0
        fi
    done
    return 1
}

# Print the size of the database in KiB, or nothing if it is unknown.
get_database_kib() {
    du -k "$DATABASE_FILE" 2>/dev/null | cut -f 1
}

# Record that etcd has data. Until root has done that, an etcd whose first start was interrupted cannot start again.
mark_new_data() {
    [ ! -e "$WAL_DIR" ] || [ -e "$JOINED_FILE" ] || sh ./data.sh mark
}

# Watch etcd's start, and return whether it has applied data that fits into memory, without beginning to serve.
would_restart_save_time() {
    local polls=0 polls_after_snapshot=0 database_kib allowed_polls
    while [ $((polls += 1)) -le "$MAX_POLLS" ]; do
        mark_new_data
        if flush_incoming_snapshot; then
            polls=0
            continue
        fi
        # etcd logs "is unequal" until its member is added, so earlier events belong to a former membership.
        case $(find_last_log_event 'is unequal|applied snapshot|ready to serve') in
            ready*) return 1 ;;
            applied*)
                database_kib=$(get_database_kib)
                fits_in_memory "$database_kib" || return 1
                allowed_polls=$((POLLS_AFTER_SNAPSHOT + ${database_kib:-0} / KIB_PER_EXTRA_POLL))
                [ $((polls_after_snapshot += 1)) -le "$allowed_polls" ] || return 0
                ;;
        esac
        sleep "$POLL_SECONDS"
    done
    [ "$polls_after_snapshot" -gt 0 ]
}

# Return whether this many KiB fit into the available memory.
fits_in_memory() {
    ! [ "$1" -gt "$(get_memory_kib MemAvailable)" ]
} 2>/dev/null

accept_and_continue
[ -e "$WAL_DIR" ] || restart_etcd_without_waiting
# etcd 3.6 and 3.7 often respond to nobody for seven seconds after they have received the cluster's data. A restart
# ends that, and is harmless, because the member does not vote yet. But it reads all data again, which takes longer
# than seven seconds unless the data is in memory.
if would_restart_save_time; then
    restart_etcd_without_waiting
fi
