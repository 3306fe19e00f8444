#!/bin/sh
# Print the end of the boot's output, and the commands that the boot is still running. Usage: boot_log.sh HOURS
#
# A member prints nothing if cloud-init last ran more than HOURS ago. The output may contain secrets.
. ./lib/common.sh
. ./lib/obstacles.sh
. ./lib/boot_processes.sh

CLOUD_INIT_OUTPUT_FILE="/var/log/cloud-init-output.log"
MAX_OUTPUT_LINES=200
MAX_OUTPUT_BYTES=65536
MAX_JOURNAL_ENTRIES=3000
MAX_COMMAND_BYTES=1000
MINUTES_PER_HOUR=60

# Print the end of the standard input under a title, or nothing if it is empty. Usage: print_section TITLE
print_section() {
    tail -c "$MAX_OUTPUT_BYTES" | tail -n "$MAX_OUTPUT_LINES" | awk -v title="$1" 'NR == 1 { print "-- " title " --" } 1'
}

print_running_commands() {
    local pid age name command
    list_cloud_init_processes | while read -r pid age name; do
        command=$(head -c "$MAX_COMMAND_BYTES" "/proc/$pid/cmdline" | tr '\0\n' '  ')
        printf 'for %s s: %s\n' "$age" "${command:-$name}"
    done
}

# Print what the scripts have sent to the journal. Earlier boots are included, because a reboot may follow a failure.
print_script_messages() {
    [ -e "$CLOUD_INIT_OUTPUT_FILE" ] || return 0
    journalctl -qao with-unit -n "$MAX_JOURNAL_ENTRIES" _TRANSPORT=syslog _TRANSPORT=stdout _TRANSPORT=journal |
        awk -v output_file="$CLOUD_INIT_OUTPUT_FILE" -f ./lib/find_script_output.awk
}

if is_member && [ -z "$(find "$CLOUD_INIT_OUTPUT_FILE" -mmin "-$(($1 * MINUTES_PER_HOUR))")" ]; then
    exit 0
fi

tail -c "$MAX_OUTPUT_BYTES" "$CLOUD_INIT_OUTPUT_FILE" | print_section "The end of cloud-init's output"
if is_running_user_scripts; then
    print_running_commands | print_section "The commands that cloud-init is still running"
fi
print_script_messages | print_section "The end of the scripts' output in the journal"

is_member && exit 0
grep -s '^failed: ' "$STATE_FILE" | print_section "The installation of etcd"
systemctl list-jobs --no-legend --no-pager | grep -E '[.](service|mount|device) ' |
    print_section "The jobs that systemd has not finished"
if command -v coreos-cloudinit >/dev/null; then
    journalctl -qo cat -n "$MAX_OUTPUT_LINES" --boot -u '*cloudinit*' |
        print_section "The end of coreos-cloudinit's output"
fi
