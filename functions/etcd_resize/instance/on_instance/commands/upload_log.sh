#!/bin/sh
# Upload the boot's output and etcd's log of the last hours, compressed with gzip. The response follows the upload.
#
# The log can contain the names of keys, so it never travels over the agent's connection. Nothing is written to the disk.
. ./lib/common.sh
. ./lib/transfer.sh

work_dir=$1
MAX_LOG_BYTES=10485760
# Together, these must be shorter than LOG_UPLOAD_TIMEOUT_SECONDS in agent.py.
LOCK_TIMEOUT_SECONDS=3
BOOT_TIMEOUT_SECONDS=2
READ_TIMEOUT_SECONDS=7
UPLOAD_TIMEOUT_SECONDS=15

# Print the evidence of the boot. It has its own timeout, because a stuck boot can block systemctl and /proc.
print_boot_log() {
    local boot_log
    boot_log=$(timeout -s KILL "$BOOT_TIMEOUT_SECONDS" sh ./lib/boot_log.sh "$hours" 2>/dev/null)
    [ -z "$boot_log" ] || printf '%s\n' "$boot_log" "-- The log of etcd --"
}

# Print the log, with systemd's messages about the unit. It is read backwards, so that a limit cuts off the oldest lines.
print_newest_lines() {
    local reversed="$work_dir/reversed"
    {
        timeout "$READ_TIMEOUT_SECONDS" journalctl -qo short-iso --reverse "--since=-${hours}h" -u "$UNIT" ||
            printf '\n%s\n' "-- Earlier lines are missing, because journalctl failed or was too slow. --"
    } | head -c "$MAX_LOG_BYTES" >"$reversed" || return
    if [ "$(wc -c <"$reversed")" -ge "$MAX_LOG_BYTES" ]; then
        echo "-- Earlier lines are missing, because the log is larger than $MAX_LOG_BYTES bytes. --"
        # The oldest line is incomplete.
        echo >>"$reversed"
        tac "$reversed" | sed 1d
    else
        tac "$reversed"
    fi
}

arguments=$(sed -nE '1s/^LOG=([1-9][0-9]* https:[!-~]+)$/\1/p' "$work_dir/command")
[ -n "$arguments" ] || refuse "the command needs a number of hours and an HTTPS URL"
hours=${arguments%% *} url=${arguments#* }
require_bucket_url "$url" "$LOG_UPLOADS"
# Each upload keeps its log in memory, so only one runs at a time.
exec 8>"$RUNTIME_DIR/log-upload.lock"
flock --wait "$LOCK_TIMEOUT_SECONDS" 8 || refuse "another upload of the log is still running"
archive=$work_dir/log.gz
{
    print_boot_log
    print_newest_lines || echo "-- The log is missing, because it cannot be written to $RUNTIME_DIR. --"
} | gzip >"$archive" || refuse "cannot write to $RUNTIME_DIR"
archive_bytes=$(wc -c <"$archive")
if ! output=$(upload_stream "$url" "$archive_bytes" "$UPLOAD_TIMEOUT_SECONDS" <"$archive" 2>&1); then
    refuse "$(summarize_failure "${output:-the bucket did not respond in time}")"
fi
accept
