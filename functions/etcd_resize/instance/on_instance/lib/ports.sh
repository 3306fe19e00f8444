# Find the programs that listen on etcd's ports, and the peers whose connections have stalled or lose packets.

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

# Print the addresses that are connected to the peer port, but have stopped acknowledging packets.
# Usage: print_stalled_peers TCP_TABLE
#
# etcd sends every peer a message at least every two seconds, and does not notice if a firewall drops the packets.
print_stalled_peers() {
    awk -v local_address="$ADDRESS" -v port="$(printf %04X "$PEER_PORT")" '
        function parse_digit(text, position) { return index("0123456789ABCDEF", substr(text, position, 1)) - 1 }
        function parse_byte(text, position) { return 16 * parse_digit(text, position) + parse_digit(text, position + 1) }
        function parse_address(text) {
            return parse_byte(text, 7) "." parse_byte(text, 5) "." parse_byte(text, 3) "." parse_byte(text, 1)
        }
        # Three retransmissions in a row take more than a second. TCP gives up long before the count needs two bytes.
        BEGIN { ESTABLISHED = "01"; MIN_RETRANSMISSIONS = 3 }
        $4 == ESTABLISHED && $2 ~ ":" port "$" && parse_byte($7, 7) >= MIN_RETRANSMISSIONS {
            if (parse_address($2) == local_address && !seen[parse_address($3)]++) peers = peers " " parse_address($3)
        }
        END { print "stalled-peers " substr(peers, 2) }' "$1"
}

# Print how many connections have reached the peer port, and the peers to which many packets had to be sent again.
#
# Nothing is printed unless ss shows that etcd listens. ss prints the counters of a socket on a second line.
print_peer_connections() {
    ss -Hatin "src $ADDRESS and ( sport = :$PEER_PORT or dport = :$PEER_PORT )" 2>/dev/null | awk -v port="$PEER_PORT" '
        function get_counter(prefix) { return match($0, prefix "[0-9]+") ? get_last_number(substr($0, RSTART, RLENGTH)) : 0 }
        function get_last_number(text) { sub(/.*[^0-9]/, "", text); return text + 0 }
        # A congested link loses a few percent of its packets at most.
        BEGIN { MIN_SEGMENTS = 50; MIN_LOST_FRACTION = 0.1 }
        $1 == "LISTEN" { is_listening = 1; next }
        /^[A-Z]/ { inbound += get_last_number($4) == port; peer = $5; sub(/:[0-9]+$/, "", peer) }
        { sent[peer] += get_counter(" data_segs_out:"); lost[peer] += get_counter(" retrans:[0-9]+/") }
        END {
            if (!is_listening) exit
            for (peer in sent) if (sent[peer] >= MIN_SEGMENTS && lost[peer] >= MIN_LOST_FRACTION * sent[peer]) peers = peers " " peer
            print "inbound-peer-connections " inbound + 0
            print "lossy-peers " substr(peers, 2)
        }'
}
