# Issue challenges, and verify the signatures of commands.
#
# Nothing here depends on the time of day or on the disk, so that a command still works during a recovery.
. ./lib/certificates.sh

CHALLENGE_DIR=$RUNTIME_DIR/challenges
CHALLENGE_LIFETIME_SECONDS=120
# A signed message begins with the protocol version, the recipient and the challenge.
HEADER_LINES=3
FUNCTIONS_SUBJECT=CN=etcd-resize

# Create a challenge, and print it. It is an empty file whose name is the uptime and a random number.
issue_challenge() {
    local random challenge
    delete_expired_challenges
    read -r random </proc/sys/kernel/random/uuid
    challenge=$(get_uptime_seconds)-$random
    if [ -n "$random" ] && mkdir -p "$CHALLENGE_DIR" && touch "$CHALLENGE_DIR/$challenge"; then
        echo "challenge $challenge"
    else
        echo "failed: cannot store a challenge in $RUNTIME_DIR"
    fi
}

delete_expired_challenges() {
    local now path name
    now=$(get_uptime_seconds)
    for path in "$CHALLENGE_DIR"/*-*; do
        name=${path##*/}
        if [ -e "$path" ] && [ $((now - ${name%%-*})) -gt "$CHALLENGE_LIFETIME_SECONDS" ]; then
            rm -f "$path"
        fi
    done
}

# Use up a challenge, and fail if it is not valid. Of two concurrent attempts, only one can delete the file.
consume_challenge() {
    case $1 in
        '' | *[!0-9a-f-]*) return 1 ;;
    esac
    delete_expired_challenges
    unlink "$CHALLENGE_DIR/$1" 2>/dev/null
}

# Split the file `command` into its `signature`, the signed `message`, and the `command` within that message.
unwrap_signed_command() {
    local dir="$1"
    sed -n '1s/^SIGNATURE=//p' "$dir/command" | base64 -d >"$dir/signature" 2>/dev/null
    [ -s "$dir/signature" ] || refuse "the command is not signed"
    sed 1d "$dir/command" >"$dir/message"
    sed "1,${HEADER_LINES}d" "$dir/message" >"$dir/command"
}

# Print a value from the header of the signed message. Usage: get_header DIRECTORY NAME
get_header() {
    sed -n "1,${HEADER_LINES}s/^$2=//p" "$1/message"
}

# Return whether the key of a certificate has signed the message. Usage: is_signed_by DIRECTORY CERTIFICATE
is_signed_by() {
    local dir="$1"
    openssl x509 -in "$2" -noout -pubkey >"$dir/signer.key" || return
    # The second form is for the CA of an existing cluster whose key is on an Edwards curve. It needs OpenSSL 3.
    openssl dgst -sha256 -verify "$dir/signer.key" -signature "$dir/signature" "$dir/message" ||
        openssl pkeyutl -verify -rawin -pubin -inkey "$dir/signer.key" -sigfile "$dir/signature" -in "$dir/message"
} >/dev/null 2>&1

# Return whether one of the trusted CAs has signed the message. There are two while the CA is being changed.
is_signed_by_authority() {
    local dir="$1" authority
    awk -v dir="$dir" '/BEGIN CERTIFICATE/ { count++ } count { print >(dir "/authority." count) }' "$CA_FILE"
    for authority in "$dir"/authority.*; do
        if is_signed_by "$dir" "$authority"; then
            return 0
        fi
    done
    return 1
}

# Return whether the command contains the functions' certificate, and the key of that certificate has signed it.
#
# The whole subject must match. An application can have the same common name, but its subject has further parts.
is_signed_by_functions() {
    local dir="$1" subject
    extract_pem_blocks CERTIFICATE "$dir/command" >"$dir/signer.pem"
    subject=$(openssl x509 -in "$dir/signer.pem" -noout -subject -nameopt RFC2253 2>/dev/null | sed 's/^subject= *//')
    [ "$subject" = "$FUNCTIONS_SUBJECT" ] &&
        is_issued_by "$CA_FILE" "$dir/signer.pem" &&
        is_signed_by "$dir" "$dir/signer.pem"
}

# Refuse a command unless it has a sufficient signature, is meant for this instance, and has not been used before.
# Usage: authenticate_command DIRECTORY COMMAND_NAME
authenticate_command() {
    local dir="$1"
    case $2 in
        # More roles can read the functions' key, so it may sign only the commands that cannot harm the data.
        drain | upload_log)
            is_signed_by_functions "$dir" || is_signed_by_authority "$dir" ||
                refuse "the command is signed neither by the functions nor by the cluster's authority"
            ;;
        *) is_signed_by_authority "$dir" || refuse "the command is not signed by the cluster's authority" ;;
    esac
    [ "$(get_header "$dir" ETCD_RESIZE_PROTOCOL)" = "$PROTOCOL_VERSION" ] ||
        refuse "the agent speaks only version $PROTOCOL_VERSION of the protocol"
    [ "$(get_header "$dir" RECIPIENT)" = "${ADDRESS:?}" ] || refuse "the command is for another instance"
    consume_challenge "$(get_header "$dir" CHALLENGE)" || refuse "the challenge is unknown, expired or already used"
}
