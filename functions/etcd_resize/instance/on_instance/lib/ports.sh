# Find the programs that listen on etcd's ports.

# shellcheck disable=SC2034 # The scripts that source this file use its variables.
CLIENT_PORT=2379 PEER_PORT=2380 METRICS_PORT=2381

# Print the inodes of the sockets that listen on a port, at the instance's address or at all addresses.
#
# /proc/net/tcp has the address and the port in hexadecimal, and the bytes of the address in reverse order.
list_listening_sockets() {
    local hexadecimal
    hexadecimal=$(echo "$ADDRESS" | awk -F . '{ printf "%02X%02X%02X%02X", $4, $3, $2, $1 }')
    cat /proc/net/tcp /proc/net/tcp6 2>/dev/null | awk -v address="$hexadecimal" -v port="$(printf %04X "$1")" '
        BEGIN { LISTENING = "0A" }
        { local_address = $2; state = $4; inode = $10 }
        state == LISTENING && local_address ~ "^(0+|(0+FFFF0+)?" address "):" port "$" { print inode }'
}

# Print "PROGRAM of UNIT uses port PORT" for each program that listens on one of the given ports, all in one line.
describe_port_users() {
    local port inode pid
    for port; do
        for inode in $(list_listening_sockets "$port"); do
            pid=$(find /proc/[0-9]*/fd -lname "socket:\[$inode\]" 2>/dev/null | head -n 1 | cut -d / -f 3)
            if [ -n "$pid" ]; then
                echo "$(cat "/proc/$pid/comm") of $(sed 's#.*/##' "/proc/$pid/cgroup" | tail -n 1) uses port $port"
            else
                echo "an unknown program uses port $port"
            fi
        done
    done | sort -u | tr -cd ' -~\n' | awk '{ printf "%s%s", separator, $0; separator = ", " }'
}
