#!/bin/bash
# Apply the user's document with coreos-cloudinit, and then start the stack's units. This runs at each boot of CoreOS.
#
# The UserData runs this script. If the metadata service has not delivered the UserData, a timer runs it instead.
cd "${0%/*}" || exit 1
. ./lib/common.sh

USER_DOCUMENT=/var/lib/etcd-resize/own-user-data
CLOUDINIT_LOG=/run/etcd-resize-cloudinit.log
# The variables of etcd that are derived from the user's document, at the first boot.
DERIVED_VARIABLES_FILE=own
METADATA_URL=http://169.254.169.254/latest
METADATA_TIMEOUT_SECONDS=5
POLL_SECONDS=0.1
MAX_POLLS_FOR_USER_UNITS=200
MAX_ERROR_LENGTH=300

# Print the value that the image and the user's document give to one of etcd's variables.
get_user_variable() {
    local files
    files=$(get_unit_property EnvironmentFiles | sed 's/ (ignore_errors=[a-z]*)//g' | tr ' ' '\n' | grep -v "^$PWD/")
    # shellcheck disable=SC2086 # The list of files is split into words.
    { get_unit_property Environment && cat /dev/null $files; } 2>/dev/null |
        grep -v '^ *[#;]' | grep -oE "\"$1=[^\"]*|\\<$1=(\"[^\"]*|[^ ]*)" | tail -n 1 | sed "s/^[^=]*=//; s/[\"']//g"
}

# Print the instance's address of a kind, which is "local" or "public". Usage: fetch_address TOKEN KIND
fetch_address() {
    curl -fsm "$METADATA_TIMEOUT_SECONDS" -H "X-aws-ec2-metadata-token: $1" "$METADATA_URL/meta-data/$2-ipv4"
}

# For a file, coreos-cloudinit takes the addresses only from its environment (https://github.com/coreos/bugs/issues/1865).
apply_user_document() (
    local token
    set -a
    eval "$(grep -s '^COREOS_[A-Z0-9_]*=[0-9a-f.:]*$' /etc/environment)"
    if [ -z "$COREOS_PRIVATE_IPV4" ] && grep -q '[$]p[a-z]*_ipv4' "$USER_DOCUMENT"; then
        token=$(curl -fsm "$METADATA_TIMEOUT_SECONDS" -X PUT -H 'X-aws-ec2-metadata-token-ttl-seconds: 60' \
            "$METADATA_URL/api/token")
        COREOS_PRIVATE_IPV4=$(fetch_address "$token" local)
        [ ! -e "$DERIVED_VARIABLES_FILE" ] || COREOS_PRIVATE_IPV4=${COREOS_PRIVATE_IPV4:-$ADDRESS}
        COREOS_PUBLIC_IPV4=$(fetch_address "$token" public)
        export COREOS_PRIVATE_IPV4 COREOS_PUBLIC_IPV4
        if [ -z "$COREOS_PRIVATE_IPV4" ]; then
            echo "no address to fill in"
            exit 1
        fi
    fi
    coreos-cloudinit "--from-file=$USER_DOCUMENT"
)

# Report why the instance cannot join, and exit. After the first boot, the member goes on with the settings that it has.
fail_at_first_boot() {
    [ ! -e "$DERIVED_VARIABLES_FILE" ] || return 0
    echo "failed: cannot become a member: $*" | tr -cd ' -~\n' | cut -c "1-$MAX_ERROR_LENGTH" >"$STATE_FILE"
    wait
    exit 1
}

is_starting_user_units() {
    grep -q 'Calling unit command' "$CLOUDINIT_LOG"
}

# coreos-cloudinit writes all files, and then starts the units one by one. One of them may wait for etcd, as flanneld
# does, so the units get only a limited time.
apply_user_document_and_wait() {
    local pid polls=0
    (umask 077 && : >"$CLOUDINIT_LOG")
    apply_user_document >"$CLOUDINIT_LOG" 2>&1 &
    pid=$!
    while kill -0 "$pid" 2>/dev/null && [ "$polls" -lt "$MAX_POLLS_FOR_USER_UNITS" ]; do
        ! is_starting_user_units || polls=$((polls + 1))
        sleep "$POLL_SECONDS"
    done
    is_starting_user_units || wait "$pid" ||
        fail_at_first_boot "coreos-cloudinit cannot apply BaseUserData: $(tail -n 1 "$CLOUDINIT_LOG")"
}

# Keep the user's data directory, and make sure that the journal gets the lines for which the agent waits.
write_derived_variables() {
    local data_dir outputs
    data_dir=$(get_user_variable ETCD_DATA_DIR | grep .) || data_dir=$DATA
    outputs=$(get_user_variable ETCD_LOG_OUTPUTS)
    echo "$data_dir" | grep -qxE '(/[A-Za-z0-9._-]+)+' ||
        fail_at_first_boot "the data directory '$data_dir' must be an absolute path of letters, digits, dots and dashes"
    echo "DATA=$data_dir" >>settings
    {
        echo "ETCD_DATA_DIR=$data_dir"
        [ "$(get_user_variable ETCD_LOG_LEVEL)" = debug ] || echo ETCD_LOG_LEVEL=
        echo "${outputs:-default}" | grep -qE 'std|default|journal' || echo "ETCD_LOG_OUTPUTS=stderr,$outputs"
    } >"$DERIVED_VARIABLES_FILE.new" && sync && mv "$DERIVED_VARIABLES_FILE.new" "$DERIVED_VARIABLES_FILE"
}

systemctl daemon-reload
systemctl start etcd-talk.socket etcd-limit-logs.timer
[ ! -s "$USER_DOCUMENT" ] || apply_user_document_and_wait
[ -e "$DERIVED_VARIABLES_FILE" ] || write_derived_variables
systemctl start --no-block etcd-prepare.service "$UNIT" etcd-resize-restored.service
wait
