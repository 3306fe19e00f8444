# Find out which modules and scripts of cloud-init have failed, up to the boot in which the instance has joined.

CLOUD_INIT_STATUS_FILE="/var/lib/cloud/data/status.json"
CLOUD_INIT_LOG_FILE="/var/log/cloud-init.log"
# The errors of earlier boots, one in each line.
BOOT_ERRORS_FILE=boot-errors
# Exists once that file has the errors of the boot in which the instance has joined. Later boots do not count.
BOOT_ERRORS_COMPLETE_FILE=boot-errors.complete
IMAGE_ERRORS_FILE=boot-errors.image
MAX_BOOT_ERRORS=5

# Print the errors in cloud-init's record.
list_recorded_boot_errors() {
    [ ! -e "$CLOUD_INIT_STATUS_FILE" ] || awk -f ./lib/find_boot_errors.awk "$CLOUD_INIT_STATUS_FILE"
}

# Keep the errors that came with the image. This runs in the first boot, before the user's document.
#
# Only the stage init-local clears the record, and Amazon Linux skips it. An error of that stage is the instance's own.
save_image_errors() {
    list_recorded_boot_errors | sed '/^init-local$/d' >"$IMAGE_ERRORS_FILE"
}

# Copy the standard input, and drop one line for each error that came with the image.
drop_image_errors() {
    awk -v file="$IMAGE_ERRORS_FILE" '
        BEGIN { while ((getline error <file) > 0) count[error]++ }
        count[$0]-- <= 0'
}

# Print the modules that have failed in cloud-init's last boot, according to its log.
#
# cloud-init records the errors of a stage only at its end, which it may not reach if a later script reboots.
# The log also reveals an error that has replaced an equal one of the image in the record.
list_logged_module_failures() {
    [ -e "$CLOUD_INIT_LOG_FILE" ] || return 0
    awk '
        /Cloud-init v[.] .* running .init(-local)?. at / { modules = "" }
        /^[^ ]+ [^ ]+ - [^ ]+WARNING.: Running module [A-Za-z0-9_-]+ [(].*[)] failed$/ { modules = modules $7 "\n" }
        END { printf "%s", modules }' "$CLOUD_INIT_LOG_FILE"
}

# Print the errors of cloud-init's last boot, unless they no longer count.
list_last_boot_errors() {
    [ ! -e "$BOOT_ERRORS_COMPLETE_FILE" ] || return 0

    list_recorded_boot_errors | drop_image_errors || return
    list_logged_module_failures
}

# Keep the errors of the previous boot, before cloud-init deletes its record.
save_boot_errors() {
    [ ! -e "$BOOT_ERRORS_COMPLETE_FILE" ] || return 0

    list_last_boot_errors >>"$BOOT_ERRORS_FILE" || return
    ! is_member || touch "$BOOT_ERRORS_COMPLETE_FILE"
    sync "$BOOT_ERRORS_FILE" .
}

# Print the errors of all boots that count, each only once. A module is left out after one of its scripts.
list_boot_errors() {
    list_last_boot_errors | cat "$BOOT_ERRORS_FILE" - 2>/dev/null |
        awk -F / '!seen[$0]++ { seen[$1]++; print }'
}

# Print the status line for those errors, if there are any.
print_boot_errors() {
    local errors
    errors=$(list_boot_errors | head -n "$MAX_BOOT_ERRORS" | tr '\n' ' ')
    [ -z "$errors" ] || echo "boot-errors ${errors% }"
}
