# Find out what the boot of an instance is still running.

# A program that has run for less time is making progress, as the sleep in a polling loop is. Its script is named instead.
MIN_PROGRAM_SECONDS=5

# Print one line for each process: its ID, its parent's ID, its age in seconds, and the name of its program.
list_processes() {
    # The name can contain spaces and parentheses. The start time is the 20th field after it, in 1/100 s.
    cat /proc/[0-9]*/stat 2>/dev/null | awk -v now="$(get_uptime_seconds)" '{
        pid = $1
        name = $0
        sub(/^[^(]*[(]/, "", name)
        sub(/[)] [^)]*$/, "", name)
        gsub(/[^A-Za-z0-9._+-]/, "_", name)
        sub(/.*[)] /, "")
        age = now - int($20 / 100)
        if ($1 != "Z") print pid, $2, (age > 0 ? age : 0), name
    }'
}

# Print the ID, the age and the name of each process that cloud-init has started and may be waiting for, oldest first.
#
# A daemon has another parent, so it is left out. So is the tee that copies cloud-init's output to its log.
list_cloud_init_processes() {
    local pid age name
    list_processes | awk '
        { parent[$1] = $2; age[$1] = $3; name[$1] = $4 }
        END {
            for (pid in parent) {
                top = pid
                for (depth = 0; parent[top] > 1 && depth < 100; depth++) top = parent[top]
                if (depth && name[top] == "cloud-init") print pid, age[pid], name[pid]
            }
        }' | sort -k 2,2nr -k 1,1n | while read -r pid age name; do
        tr '\0' ' ' <"/proc/$pid/cmdline" | grep -q '^\(/bin/sh -c \)\?tee -a /var/log/cloud-init' ||
            echo "$pid $age $name"
    done 2>/dev/null
}

# Print the status line with the program for which cloud-init has been waiting. Its arguments may be secret.
print_running_program() {
    is_running_user_scripts && ! is_member || return 0
    list_cloud_init_processes | awk -v minimum="$MIN_PROGRAM_SECONDS" '
        $2 >= minimum { name = $3 }
        END { if (name != "") print "running-program " name }'
}
