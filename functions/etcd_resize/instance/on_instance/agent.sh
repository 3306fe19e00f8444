#!/bin/sh
# Serve one connection of the Lambda functions: read the request, authenticate it, and run its script in commands/.
#
# systemd starts this script as root for each connection, which is its standard input and output.
# docs/contributing/agent-protocol.md describes the protocol, and instance/agent.py is the other side.
cd "${0%/*}" || exit 1
. ./lib/common.sh
. ./lib/authentication.sh

REQUEST_TIMEOUT_SECONDS=20
# This is enough for a revocation list with more than 15,000 entries.
MAX_REQUEST_BYTES=1048576

# Print the name of the script for a command. Only the first line decides, so a command cannot hide a second one.
identify_command() {
    case $(head -n 1 "$1") in
        ETCD_INITIAL_CLUSTER=*) echo join ;;
        START) echo start ;;
        DRAIN) echo drain ;;
        REST) echo stop ;;
        WAKE) echo resume ;;
        STAGE=*) echo stage ;;
        SEND=*) echo upload_database ;;
        LOG=*) echo upload_log ;;
        -----BEGIN*) echo update_certificates ;;
        *) echo unknown ;;
    esac
}

# Create the files `command` and `message` in $work_dir, as links to deleted files that this process keeps open.
#
# A command can contain presigned URLs of the data. The kernel discards these files even if the agent is killed.
create_request_files() {
    # true tests the redirections. If they failed for exec, the shell would exit without a response.
    true 5>"$work_dir/command" 6>"$work_dir/message" &&
        exec 5>"$work_dir/command" 6>"$work_dir/message" &&
        rm "$work_dir/command" "$work_dir/message" &&
        ln -s "/proc/$$/fd/5" "$work_dir/command" &&
        ln -s "/proc/$$/fd/6" "$work_dir/message"
}

# Authenticate the command in $request, and run its script. The script's argument is a private directory in memory,
# in which the file `command` holds the command without its signature.
run_command() {
    local name
    work_dir=$(mktemp -d "$RUNTIME_DIR/request.XXXXXX") || refuse "cannot write to $RUNTIME_DIR"
    trap 'rm -rf "$work_dir"' EXIT
    create_request_files || refuse "cannot write to $RUNTIME_DIR"
    printf '%s' "$request" >"$work_dir/command" || refuse "cannot write to $RUNTIME_DIR"
    if uses_tls; then
        unwrap_signed_command "$work_dir"
        name=$(identify_command "$work_dir/command")
        authenticate_command "$work_dir" "$name"
    else
        name=$(identify_command "$work_dir/command")
    fi
    [ "$name" != unknown ] || refuse "the command is unknown"
    [ "$name" = upload_log ] || is_installed || refuse "etcd is not installed yet"
    sh "./commands/$name.sh" "$work_dir"
}

umask 077
[ -d "$RUNTIME_DIR" ] || mkdir -p "$RUNTIME_DIR"
# The request stays in a variable, so that the status needs no file. The dot preserves the trailing line breaks.
request=$(
    timeout "$REQUEST_TIMEOUT_SECONDS" head -c $((MAX_REQUEST_BYTES + 1))
    echo .
)
request=${request%.}
if [ "${#request}" -gt "$MAX_REQUEST_BYTES" ]; then
    # Closing a connection with unread data would discard the response.
    timeout "$REQUEST_TIMEOUT_SECONDS" cat >/dev/null
    refuse "the command is larger than $MAX_REQUEST_BYTES bytes"
fi
case $request in
    '') exec sh ./commands/status.sh ;;
    "CPU$NEWLINE") exec sh ./commands/sample_cpu.sh ;;
    "CHALLENGE$NEWLINE") issue_challenge ;;
    *) run_command ;;
esac
