# Find out whether the instance is about to reboot or to power off.

SHUTDOWN_SCHEDULE_FILE="/run/systemd/shutdown/scheduled"
MICROSECONDS_PER_SECOND=1000000
LOGIND_TIMEOUT_SECONDS=1
SHUTDOWN_COMMAND_PATTERN='(sudo )?([a-z/]*/)?(systemctl [-a-z ]*)?(reboot|poweroff|halt|shutdown)([ ;&)]|$)'
# A shutdown command that follows a sleep, or that a unit runs. Daemons that a script has started do not match.
DELAYED_SHUTDOWN_PATTERN="(ExecStart=@?|sleep [0-9a-z.]+[ ;&]+)$SHUTDOWN_COMMAND_PATTERN"

# Return whether the standard input contains a delayed shutdown command.
has_delayed_shutdown() {
    tr '\0\n' ' ;' | tr -d '"' | grep -qE "$DELAYED_SHUTDOWN_PATTERN"
}

# Print the command line of a process, and the user's script that it runs, if any. Usage: print_process_source PID
print_process_source() {
    cat "/proc/$1/cmdline"
    grep -z '^/var/lib/cloud/' "/proc/$1/cmdline" | xargs -0r cat
}

# Print what may still request a shutdown: "cloud-init", "command", or nothing.
#
# cloud-init writes its result first. A child process then evaluates the condition of power_state, and calls shutdown.
find_shutdown_requester() {
    local pids pid
    if cat "/run/systemd/transient"/*.service | has_delayed_shutdown; then
        echo command
        return
    fi

    [ -e "/run/cloud-init/enabled" ] || return 0
    pids=$(grep -ls '/cloud-[a-z-]*[.]service' /proc/[0-9]*/cgroup | cut -d / -f 3)
    for pid in $pids; do
        if grep -qx cloud-init "/proc/$pid/comm"; then
            echo cloud-init
            return
        elif print_process_source "$pid" | has_delayed_shutdown; then
            echo command
            return
        fi
    done
}

# Print the shutdown that logind has scheduled. Fail if there is none.
print_scheduled_shutdown() {
    local mode microseconds
    [ -e "$SHUTDOWN_SCHEDULE_FILE" ] || return
    mode=$(sed -n 's/^MODE=//p' "$SHUTDOWN_SCHEDULE_FILE")
    microseconds=$(sed -n 's/^USEC=//p' "$SHUTDOWN_SCHEDULE_FILE")
    # `shutdown -k` only prints a warning.
    [ "$mode" = "${mode#dry-}" ] || return

    echo "pending-shutdown ${mode:-shutdown}"
    if is_number "$microseconds"; then
        echo "shutdown-seconds $((microseconds / MICROSECONDS_PER_SECOND - $(date +%s)))"
    fi
}

# Return whether logind is delaying a shutdown for an inhibitor lock, as unattended-upgrades holds one.
is_preparing_for_shutdown() {
    [ -S "/run/dbus/system_bus_socket" ] || return
    timeout "$LOGIND_TIMEOUT_SECONDS" busctl get-property org.freedesktop.login1 /org/freedesktop/login1 \
        org.freedesktop.login1.Manager PreparingForShutdown | grep -q true
}

is_shutting_down() {
    [ -S "/run/systemd/private" ] && [ "$(systemctl is-system-running)" = stopping ]
}

# Print the status lines for a pending shutdown.
#
# The checks follow the stages of a shutdown, so one that advances between two checks is still found.
print_pending_shutdown() {
    local requester
    requester=$(find_shutdown_requester 2>/dev/null)

    if print_scheduled_shutdown; then
        return
    elif is_preparing_for_shutdown 2>/dev/null || is_shutting_down; then
        printf '%s\n' 'pending-shutdown shutdown' 'shutdown-seconds 0'
    elif [ -n "$requester" ]; then
        echo "pending-shutdown $requester"
    fi
}
