# Find out which modules and scripts of cloud-init have failed, up to the boot in which the instance has joined.

CLOUD_INIT_STATUS_FILE="/var/lib/cloud/data/status.json"
CLOUD_INIT_LOG_FILE="/var/log/cloud-init.log"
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

# Print the modules that have failed in cloud-init's last boot, according to its log.
#
# cloud-init records the errors of a stage only at its end, which it may not reach if a later script reboots.
list_logged_module_failures() {
    [ -e "$CLOUD_INIT_LOG_FILE" ] || return 0
    awk '
        /Cloud-init v[.] .* running .init-local. at / { modules = "" }
        /^[^ ]+ [^ ]+ - [^ ]+WARNING.: Running module [A-Za-z0-9_-]+ [(].*[)] failed$/ { modules = modules $7 "\n" }
        END { printf "%s", modules }' "$CLOUD_INIT_LOG_FILE"
}

# Keep the errors of the previous boot, before cloud-init deletes its record.
save_boot_errors() {
    [ ! -e "$BOOT_ERRORS_COMPLETE_FILE" ] || return 0

    list_recorded_boot_errors >>"$BOOT_ERRORS_FILE" || return
    list_logged_module_failures >>"$BOOT_ERRORS_FILE"
    ! is_member || touch "$BOOT_ERRORS_COMPLETE_FILE"
    sync "$BOOT_ERRORS_FILE" .
}

# Print the errors of all boots that count, each only once. A module is left out after one of its scripts.
list_boot_errors() {
    list_recorded_boot_errors | cat "$BOOT_ERRORS_FILE" - 2>/dev/null |
        awk -F / '!seen[$0]++ { seen[$1]++; print }'
}

# Print the status line for those errors, if there are any.
print_boot_errors() {
    local errors
    errors=$(list_boot_errors | head -n "$MAX_BOOT_ERRORS" | tr '\n' ' ')
    [ -z "$errors" ] || echo "boot-errors ${errors% }"
}
