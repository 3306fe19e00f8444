#!/bin/sh
# Make this instance ready to join a cluster: install etcd, and create the member's key. Usage: prepare.sh COMMAND...
#
# COMMAND installs etcd. The state file gets the result, which the agent reports. This runs at every boot.
cd "${0%/*}" || exit 1
. ./lib/common.sh
. ./lib/permissions.sh

MAX_ERROR_LENGTH=200

# Create the member's key, unless an interrupted installation has left one. The key never leaves the instance.
create_member_key() {
    uses_tls && [ ! -s "$KEY_FILE" ] || return 0
    openssl ecparam -name prime256v1 -genkey -noout -out "$KEY_FILE.new" || return
    ! id etcd >/dev/null 2>&1 || chown etcd "$KEY_FILE.new" || return
    sync "$KEY_FILE.new" && mv "$KEY_FILE.new" "$KEY_FILE"
}

# Correct what would keep the member from starting after a boot. etcd's own user may not make these changes.
repair_member_files() {
    repair_permissions
    # The power may have failed before the first start was recorded.
    [ ! -e "$WAL_DIR" ] || sh ./data.sh mark
}

# Print the last line of the installation's output without secrets, because it will be in the stack's events.
summarize_installation_error() {
    printf '%s\n' "$1" | grep . | tail -n 1 | tr -cd ' -~' |
        sed -E -e 's/ *$//' \
            -e 's#//[^/@ ]*@#//#g' \
            -e 's/\?[^ ]*//g' \
            -e 's/((pass|secret|token)[a-z]*[:=]) *[^ ]*/\1.../Ig' |
        cut -c "1-$MAX_ERROR_LENGTH"
}

# Report in the state file why the installation has failed, and exit.
fail() {
    # The installation may have failed because it has filled the disk.
    rm -f "$RESERVE_FILE"
    printf '%s\n' "failed: $(summarize_installation_error "$1")" >"$STATE_FILE"
    exit 1
}

umask 077
refill_reserve
if is_installed; then
    ! is_member || repair_member_files
    exit 0
fi
rm -f "$STATE_FILE"
output=$("$@" 2>&1) || fail "$output"
output=$(create_member_key 2>&1) || fail "$output"
version=${VERSION:-$(etcd --version 2>/dev/null | sed -n 's/^etcd Version: //p')}
# A package manager or a container engine can write anywhere, so this sync cannot name the files.
sync
mkdir -p "$RUNTIME_DIR"
write_file "$STATE_FILE" "ready $version" || fail "the disk is full or read-only"
