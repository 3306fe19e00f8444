# Find out which modules and scripts of cloud-init have failed, up to the boot in which the instance has joined.

CLOUD_INIT_STATUS_FILE="/var/lib/cloud/data/status.json"
# The errors of earlier boots, one in each line.
BOOT_ERRORS_FILE=boot-errors
# Exists once that file has the errors of the boot in which the instance has joined. Later boots do not count.
BOOT_ERRORS_COMPLETE_FILE=boot-errors.complete
MAX_BOOT_ERRORS=5

# Print the errors that cloud-init has recorded in its last boot, unless they no longer count.
list_recorded_boot_errors() {
    if [ -e "$CLOUD_INIT_STATUS_FILE" ] && [ ! -e "$BOOT_ERRORS_COMPLETE_FILE" ]; then
        awk -f ./lib/find_boot_errors.awk "$CLOUD_INIT_STATUS_FILE"
    fi
}

# Keep the errors of the previous boot, before cloud-init deletes its record.
save_boot_errors() {
    [ ! -e "$BOOT_ERRORS_COMPLETE_FILE" ] || return 0

    list_recorded_boot_errors >>"$BOOT_ERRORS_FILE" || return
    ! is_member || touch "$BOOT_ERRORS_COMPLETE_FILE"
    sync "$BOOT_ERRORS_FILE" .
}

# Print the errors of all boots that count, each only once.
list_boot_errors() {
    list_recorded_boot_errors | cat "$BOOT_ERRORS_FILE" - 2>/dev/null | awk '!seen[$0]++'
}

# Print the status line for those errors, if there are any.
print_boot_errors() {
    local errors
    errors=$(list_boot_errors | head -n "$MAX_BOOT_ERRORS" | tr '\n' ' ')
    [ -z "$errors" ] || echo "boot-errors ${errors% }"
}
