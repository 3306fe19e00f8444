# Print what cloud-init's scripts have sent to the journal. The input comes from `journalctl --output=with-unit`.
#
# journald cannot find the unit of a process that has already exited, as logger often has after a script's last line.
# So each message without a unit is printed, too. The last lines of output_file are left out as duplicates.

BEGIN {
    MAX_COMPARED_BYTES = 1048576

    read_output = "tail -c " MAX_COMPARED_BYTES " " output_file
    while ((read_output | getline line) > 0) {
        sub(/[ \t\r]+$/, "", line)
        is_duplicate[line] = 1
    }
}

# A message begins with the weekday, the date, the time, the time zone, the host, and the unit or else the tag.
/^[^ ]/ {
    message = $0
    has_sender = sub(/^[^]]*[]]: ?/, "", message)
    is_from_other_unit = $6 ~ /[.](service|scope|socket|mount)/ && $6 !~ /^cloud-(init|config|final)/
    is_wanted = has_sender && !is_from_other_unit && !(message in is_duplicate)
    $0 = message
}

# The further lines of a message are indented, and are printed with it.
is_wanted
