#!/bin/sh
# Print the status of the instance. A line is omitted if its value cannot be found out.
#
# The request is not signed, so the response contains nothing secret. It must work on a full or read-only disk, and
# be cheap on a healthy member, because the functions ask every minute.
. ./lib/common.sh
. ./lib/boot_errors.sh
. ./lib/boot_processes.sh
. ./lib/database.sh
. ./lib/obstacles.sh
. ./lib/permissions.sh
. ./lib/ports.sh
. ./lib/shutdown.sh

# An etcd that has run this long has overcome the error with which it last exited.
STABLE_UPTIME_SECONDS=30
STABLE_LOG_LINES=50
# A stack trace or etcd's help text can follow an error.
UNSTABLE_LOG_LINES=2000
MEMORY_KILL_WINDOW_SECONDS=3600
CLOCK_TICKS_PER_SECOND=100

# Set pid, unit_state, restarts and etcd_uptime with one call of systemctl. Unknown values are empty.
read_unit_state() {
    local property
    pid='' unit_state='' restarts='' etcd_uptime=''
    for property in $(systemctl show -p ActiveState -p NRestarts -p MainPID "$UNIT"); do
        case $property in
            ActiveState=*) unit_state=${property#*=} ;;
            NRestarts=*) restarts=${property#*=} ;;
            MainPID=*) pid=${property#*=} ;;
        esac
    done
    if is_number "$pid" && [ "$pid" != 0 ]; then
        etcd_uptime=$(get_process_uptime_seconds "$pid")
    fi
}

get_process_uptime_seconds() {
    # The start time is the 20th field after the program's name, which can contain spaces (proc_pid_stat(5)).
    awk -v now="$(get_uptime_seconds)" -v ticks="$CLOCK_TICKS_PER_SECOND" \
        '{ sub(/.*[)] /, ""); age = now - int($20 / ticks); print (age > 0 ? age : 0) }' "/proc/$1/stat" 2>/dev/null
}

has_run_for() {
    [ "${etcd_uptime:-0}" -ge "$1" ]
}

# Print the first line of the status.
print_state() {
    local problem
    problem=$(find_data_read_error)
    if [ -n "$problem" ]; then
        echo "unknown: cannot read $DATA: ${problem##*: }"
    elif is_member || ! is_installed; then
        grep -s -m 1 . "$STATE_FILE" || print_state_without_file
    else
        print_state_before_join
    fi
}

# prepare.sh has not written its result yet, or a power cut has emptied the file, in which case it runs again.
print_state_without_file() {
    if is_member; then
        echo "unknown: cannot read $PWD/$STATE_FILE"
    else
        echo installing
    fi
}

print_state_before_join() {
    local obstacles state
    if is_running_user_scripts; then
        obstacles=$(find_stuck_user_script) state='running scripts'
    elif obstacles=$(find_obstacles --nonblock); then
        state=$(cat "$STATE_FILE")
    else
        state=installing
    fi
    if [ -n "$obstacles" ]; then
        echo "failed: cannot become a member: $obstacles"
    else
        echo "$state"
    fi
}

# Print a pending shutdown, unless the instance is still booting, or has already joined.
#
# The state stays "ready", because only the functions know whether their operation can afford to wait.
print_shutdown_before_join() {
    if is_member && [ -e "$WAL_DIR" ]; then
        return
    fi
    if is_installed && ! is_running_user_scripts; then
        print_pending_shutdown
    fi
}

# Print how often etcd has exited since it joined.
count_exits_since_join() {
    local baseline
    baseline=$(cat "$JOINED_FILE" 2>/dev/null)
    if ! is_number "$baseline" || [ "$baseline" -gt "${restarts:-0}" ]; then
        sh ./data.sh mark >&2
        baseline=${restarts:-0}
    fi
    echo $((${restarts:-0} - baseline))
}

# Return whether a path is known not to exist. After an I/O error, it may well exist.
is_missing() {
    [ ! -e "$1" ] && stat "$1" 2>&1 | grep -q 'No such file or directory'
}

# Return whether a text contains another. Usage: contains TEXT PART
contains() {
    case $1 in
        *"$2"*) return 0 ;;
    esac
    return 1
}

# Print which of its files a running etcd would not find at its next start: " database", " wal", both or none.
#
# etcd's open files also reveal a file that another has replaced, but they are not visible if it runs in a container.
list_deleted_files() {
    local open_files wal_files
    [ -n "$etcd_uptime" ] && [ -e "$JOIN_FILE" ] && [ -e "$JOINED_FILE" ] || return 0
    open_files=$(find "/proc/$pid/fd" -lname '*/member/*' -printf '%l;' 2>/dev/null)
    # After a snapshot from the leader, etcd has both the old and the new database open for a while.
    if is_missing "$DATABASE_FILE" ||
        { contains "$open_files" 'snap/db (deleted);' && ! contains "$open_files" 'snap/db;'; }; then
        printf ' database'
    fi
    if is_missing "$WAL_DIR" || contains "$open_files" '.wal (deleted);' ||
        { wal_files=$(find "$WAL_DIR/" -name '*.wal' 2>/dev/null) && [ -z "$wal_files" ]; }; then
        printf ' wal'
    fi
}

print_membership() {
    local deleted_files
    # etcd creates its write-ahead log as soon as the cluster knows the member.
    if [ -e "$WAL_DIR" ]; then
        echo "joined $(count_exits_since_join)"
        [ -n "$etcd_uptime" ] || is_stopped || echo "database-revision $(read_database_revision)"
    elif [ -e "$JOINED_FILE" ] && [ -z "$(find_data_read_error)" ]; then
        echo gone
    fi
    # While a command holds the lock, etcd may be about to start.
    if is_stopped; then
        flock --shared --nonblock "$LOCK_FILE" sed 's/^/resting /' "$REVISION_FILE"
    fi
    print_replay
    # A drain restarts etcd, which would then lose the deleted files.
    deleted_files=$(list_deleted_files)
    if [ -n "$deleted_files" ]; then
        echo "deleted-files$deleted_files"
    elif [ -e "$JOIN_FILE" ]; then
        echo drains
    fi
    [ -z "$UPLOADS" ] || echo "sent: $(cat "$UPLOAD_RESULT_FILE" 2>/dev/null)"
    echo "staging: $(read_staging_result)"
}

# Print whether etcd has applied its write-ahead log before its stop, or that a stop is still waiting for that.
#
# This must follow the line "resting", so that a stop which ends between the two cannot be reported without its result.
print_replay() {
    if is_stopped; then
        [ ! -e "$REPLAY_FILE" ] || echo "replay $(cat "$REPLAY_FILE")"
    elif [ -e "$REPLAY_LOCK_FILE" ] && ! flock --shared --nonblock "$REPLAY_LOCK_FILE" true; then
        echo replay running
    fi
}

# Print the result of the last staging. A staging that no longer holds its lock is not running, whatever it has reported.
read_staging_result() {
    [ -e "$STAGING_RESULT_FILE" ] || return 0
    flock --shared --nonblock "$STAGING_LOCK_FILE" sed 's/^\([^ ]*\) running$/\1 interrupted/' "$STAGING_RESULT_FILE" ||
        cat "$STAGING_RESULT_FILE"
}

# Up to 3.4, etcd writes to the journal directly, and only the priority of a message shows that it is fatal.
find_last_critical_message() {
    case $VERSION in
        '' | 3.4.*) journalctl -qo cat -n 1 -p crit "_SYSTEMD_UNIT=$UNIT" ;;
    esac
}

# Print etcd's slow syncs, its last message and its fatal error, and who has its port if that was the error.
print_log_evidence() {
    local lines="$STABLE_LOG_LINES" critical='' log evidence last_message fatal_error
    if ! has_run_for "$STABLE_UPTIME_SECONDS"; then
        lines=$UNSTABLE_LOG_LINES
        critical=$(find_last_critical_message)
    fi
    log=$(read_etcd_log "$lines")
    evidence=$(printf '%s\n' "$log" | CRITICAL_MESSAGE=$critical awk -f ./lib/find_error.awk)
    # An etcd that is still joining serves no metrics, but it logs each sync that takes more than a second.
    echo "logged-slow-syncs $(printf '%s\n' "$log" | grep -c 'slow fdatasync')"
    last_message=${evidence%%"$NEWLINE"*} fatal_error=${evidence#*"$NEWLINE"}
    if [ ! -e "$JOIN_FILE" ] && [ -s "$RESTORE_MESSAGE_FILE" ]; then
        last_message="etcd: $(cat "$RESTORE_MESSAGE_FILE")"
    fi
    printf '%s\n' "$last_message"
    if has_run_for "$STABLE_UPTIME_SECONDS"; then
        printf '%s\n' 'fatal-error ' 'port-conflict '
        return
    fi
    case $fatal_error in
        *'address already in use'*) print_port_conflict ;;
        *[Pp]'ermission denied'*) [ -z "$(list_inaccessible_files)" ] || echo wrong-permissions yes ;;
        # etcd exits with this error until its member is added.
        *'member count is unequal') [ ! -e "$WAL_DIR" ] || fatal_error='fatal-error ' ;;
    esac
    printf '%s\n' "$fatal_error"
}

print_port_conflict() {
    local users
    users=$(describe_port_users "$CLIENT_PORT" "$PEER_PORT" "$METRICS_PORT")
    case $users in
        # The member's own etcd has got its port by now.
        *" of $UNIT uses "*) ;;
        ?*) printf 'port-conflict %s\n' "$users" ;;
    esac
}

# Print the figures of the file system that holds a path. Usage: print_disk_usage NAME PATH
print_disk_usage() {
    local block_size free_blocks total_blocks free_inodes total_inodes
    stat -f -c '%S %a %b %d %c' "$2" | {
        read -r block_size free_blocks total_blocks free_inodes total_inodes || return
        echo "$1-free-bytes $((free_blocks * block_size))"
        echo "$1-total-bytes $((total_blocks * block_size))"
        # Some file systems have no fixed number of inodes.
        [ "$total_inodes" = 0 ] || echo "$1-free-inodes $free_inodes"
    }
}

print_disk_evidence() {
    local path
    path=$(find_existing_data_path)
    print_disk_usage disk "$path"
    print_disk_usage root-disk .
    # Nothing is written for this test, because a write to a stalled volume would delay the response. After an
    # error, the ext4 of newer kernels only shows the option emergency_ro.
    if [ -w "$path" ] && ! grep -qs emergency_ro /proc/mounts; then
        echo disk-read-only no
    else
        echo disk-read-only yes
    fi
}

# Print how often etcd was killed for lack of memory. The kernel and systemd both log that, but the kernel's log is
# not available in a container, and systemd does not see an etcd that Docker runs.
print_memory_kills() {
    local messages=''
    if ! has_run_for "$MEMORY_KILL_WINDOW_SECONDS"; then
        messages=$(journalctl -qo cat "--since=-${MEMORY_KILL_WINDOW_SECONDS}s" _TRANSPORT=kernel + "UNIT=$UNIT") || return
    fi
    printf '%s\n' "$messages" | awk '
        /Killed process [0-9]+ [(]etcd[)]/ { kernel++ }
        /killed by the OOM killer/ { systemd++ }
        END { print "memory-kills " (kernel > systemd ? kernel + 0 : systemd + 0) }'
}

# An etcd that has run out of file descriptors accepts no connection, so its own metrics cannot show that.
print_open_files() {
    # In a container, the unit's main process is not etcd.
    grep -qsx etcd "/proc/$pid/comm" || return 0
    set -- "/proc/$pid/fd"/*
    [ -L "$1" ] || return 0
    echo "open-files $#"
    awk '/^Max open files/ { print "max-open-files " $4 }' "/proc/$pid/limits"
}

print_unit_evidence() {
    [ -z "$unit_state" ] || echo "unit-state $unit_state"
    [ -z "$restarts" ] || echo "restarts $restarts"
    [ -z "$etcd_uptime" ] || echo "etcd-uptime-seconds $etcd_uptime"
    print_open_files
    print_memory_kills
}

print_certificates() {
    [ ! -e "$KEY_FILE" ] || openssl pkey -in "$KEY_FILE" -pubout
    [ ! -e "$CERTIFICATE_FILE" ] || awk 1 "$CERTIFICATE_FILE"
    [ ! -e "$CA_FILE" ] || awk '{ sub(/ CERTIFICATE-----/, " AUTHORITY-----"); print }' "$CA_FILE"
}

print_state
echo "protocol $PROTOCOL_VERSION"
print_shutdown_before_join
print_boot_errors
read_unit_state
print_running_program
print_membership
print_log_evidence
print_disk_evidence
print_unit_evidence
print_stalled_peers /proc/net/tcp
print_peer_connections
print_certificates
echo end
