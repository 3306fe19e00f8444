# Define the files, settings and helpers that the scripts share. The working directory must be the agent's directory.
#
# `settings` comes from instance_files.py. It names etcd's systemd unit (UNIT), its data directory (DATA), the
# instance's ADDRESS, and a directory in memory (RUNTIME_DIR), among others.
# shellcheck disable=SC2034 # The scripts that source this file use its variables.
# shellcheck source=/dev/null
. ./settings || exit 1
export LC_ALL=C

PROTOCOL_VERSION=2
NEWLINE='
'

# These files survive a reboot. A script must sync its changes before it reports them as finished.
#
# The result of the installation: "ready VERSION" or "failed: REASON".
STATE_FILE=state
# The variables that tell etcd its cluster. etcd starts only while this file exists.
JOIN_FILE='join'
# The join file of a stopped member, with which it can resume.
STOPPED_JOIN_FILE=join.stopped
# The join file of an unfinished restore. While it exists, the member's own data may have been moved aside.
RESTORING_JOIN_FILE=join.restoring
# Exists once etcd has had data. It holds systemd's restart counter at that time.
JOINED_FILE=joined
# The revision of a stopped member's data.
REVISION_FILE=revision
# Whether etcd had applied its write-ahead log at that revision: "finished", "unfinished" or "failed".
REPLAY_FILE=replay
# Disk space that is given up when the disk is full, so that the files above can still be written.
RESERVE_FILE=reserve
CA_FILE=ca.pem
CERTIFICATE_FILE=member.pem
KEY_FILE=member-key.pem
CRL_FILE=revoked.crl

# These files are in memory, so they can be written when the disk is full or read-only.
#
# Held by each command that changes etcd's unit or reads its data.
LOCK_FILE=${RUNTIME_DIR:?}/lock
# The join file of a restore that has been accepted.
PENDING_JOIN_FILE=$RUNTIME_DIR/join.pending
# Exists while a power cut could still undo a stop.
UNSYNCED_STOP_FILE=$RUNTIME_DIR/stop.unsynced
# Held by a stop from the moment that it waits for etcd to apply its write-ahead log.
REPLAY_LOCK_FILE=$RUNTIME_DIR/replay-lock
# The progress or the error of a restore.
RESTORE_MESSAGE_FILE=$RUNTIME_DIR/restore-message
# The result of the last database upload.
UPLOAD_RESULT_FILE=$RUNTIME_DIR/upload-result
# Held by each script that changes the staged data.
STAGING_LOCK_FILE=$RUNTIME_DIR/staging-lock
# The progress or the result of the last staging.
STAGING_RESULT_FILE=$RUNTIME_DIR/staging-result
# Describes the staged data once it is complete and synced. A reboot deletes the marker, so the data is not used.
STAGING_MARKER_FILE=$RUNTIME_DIR/staging-marker

WAL_DIR=${DATA:?}/member/wal
DATABASE_FILE=$DATA/member/snap/db

RESERVE_SIZE=8M
RESERVE_STEP=256K
RECENT_LOG_LINES=300
# How long a command waits for the lock before it responds.
LOCK_TIMEOUT_SECONDS=1

# Tell the function that its command is accepted.
accept() {
    echo taken
}

# Accept a command that continues after the function has closed the connection. Later output goes to the journal.
accept_and_continue() {
    accept
    exec >&2
}

# Tell the function why its command is refused, and exit.
refuse() {
    echo "refused: $*"
    exit 0
}

# The setting counts, too, so that an instance does not accept unsigned commands if its CA file is lost.
uses_tls() {
    [ "$TLS" = yes ] || [ -e "$CA_FILE" ]
}

is_installed() {
    grep -qs '^ready ' "$STATE_FILE"
}

# Return whether a command has stopped etcd.
is_stopped() {
    [ ! -e "$JOIN_FILE" ] && [ -s "$REVISION_FILE" ] && [ ! -e "$UNSYNCED_STOP_FILE" ]
}

# Return whether the instance has ever received a command that makes it a member.
is_member() {
    [ -e "$JOIN_FILE" ] || [ -s "$REVISION_FILE" ]
}

is_number() {
    case $1 in
        '' | *[!0-9]*) return 1 ;;
    esac
}

# Wait for the lock, and hold it until the script exits. Arguments are options of flock.
acquire_lock() {
    exec 9>"$LOCK_FILE" && flock "$@" 9
}

# Print a property of etcd's unit. The systemd of CoreOS has no option --value.
get_unit_property() {
    local output
    output=$(systemctl show -p "$1" "$UNIT") && printf '%s\n' "$output" | sed "s/^$1=//"
}

# Stop etcd, and fail if it may still be running. systemctl also fails for a unit whose file has been deleted.
stop_etcd() {
    systemctl stop "$UNIT" || [ "$(get_unit_property ActiveState)" = inactive ]
}

restart_etcd_without_waiting() {
    systemctl restart --no-block "$UNIT"
}

# Print the last lines of etcd's own output. The optional argument is their number.
read_etcd_log() {
    journalctl -qo cat -n "${1:-$RECENT_LOG_LINES}" "_SYSTEMD_UNIT=$UNIT"
}

# Print the last match of a regular expression in etcd's recent log.
find_last_log_event() {
    read_etcd_log | grep -oE "$1" | tail -n 1
}

# Print a figure of /proc/meminfo in KiB.
get_memory_kib() {
    sed -n "s/^$1: *\([0-9]*\) kB\$/\1/p" /proc/meminfo
}

# Print the whole seconds since the boot. Unlike the time of day, they are never wrong.
get_uptime_seconds() {
    local uptime _
    read -r uptime _ </proc/uptime
    echo "${uptime%.*}"
}

# Print the data directory, or its closest parent if it does not exist yet.
find_existing_data_path() {
    local path="$DATA"
    until [ -e "$path" ]; do
        path=$(dirname "$path")
    done
    echo "$path"
}

# Print why the data directory cannot be read, if so. After an I/O error, the data may well be intact.
find_data_read_error() {
    [ ! -e "$WAL_DIR" ] || return 0
    stat "$WAL_DIR" 2>&1 >/dev/null | grep -v 'No such file or directory'
}

# Print the output of a program without the query strings of its URLs, which hold their signatures.
redact_urls() {
    printf '%s\n' "$1" | sed 's/?[^ ]*//g'
}

# Print the cause of a failure in one line, given the output of the failed program.
summarize_failure() {
    redact_urls "$1" | awk -f ./lib/find_error.awk | sed -n 's/^etcd: //p'
}

# Allocate the reserve, or as much of it as fits.
refill_reserve() {
    fallocate -l "$RESERVE_SIZE" "$RESERVE_FILE" 2>/dev/null || true
}

# Copy a file into the agent's directory. Usage: copy_using_reserve SOURCE NAME
#
# On a full disk, the reserve is given up in steps, because whatever has filled the disk may take the rest.
copy_using_reserve() {
    until cat "$1" 2>/dev/null >"$2"; do
        if [ ! -s "$RESERVE_FILE" ] || ! truncate -s "-$RESERVE_STEP" "$RESERVE_FILE"; then
            rm -f "$2"
            return 1
        fi
    done
}

# Replace a file in the agent's directory atomically. Usage: replace_file SOURCE NAME
#
# A power cut can bring the old file back until the caller has synced the directory.
# Everybody may read the file. None of these files is secret, and etcd does not run as root.
replace_file() {
    local temporary="$2.new.$$"
    copy_using_reserve "$1" "$temporary" && chmod 644 "$temporary" && sync "$temporary" && mv "$temporary" "$2"
}

# Replace a file, and make all changes of the agent's directory durable. Usage: install_file SOURCE NAME
#
# With arguments, GNU sync calls fsync on them, and does not wait for the data of other programs.
install_file() {
    replace_file "$1" "$2" && sync .
}

# Replace a file in the agent's directory with one line. Usage: write_file NAME LINE
write_file() {
    local source="$RUNTIME_DIR/line.$$" result=0
    { echo "$2" >"$source" && install_file "$source" "$1"; } || result=1
    rm -f "$source"
    return "$result"
}

# Refuse the command unless its result can be stored.
require_writable_disk() {
    copy_using_reserve settings "probe.$$" || refuse "the disk is full or read-only"
    rm -f "probe.$$"
}
