#!/bin/sh
# Make this instance ready to join a cluster: install etcd, and create the member's key. Usage: prepare.sh COMMAND...
#
# COMMAND installs etcd. The state file gets the result, which the agent reports.
cd "${0%/*}" || exit 1
. ./lib/common.sh

MAX_ERROR_LENGTH=200

# The key never leaves the instance.
create_member_key() {
    openssl ecparam -name prime256v1 -genkey -noout -out "$KEY_FILE.new"
    ! id etcd >/dev/null 2>&1 || chown etcd "$KEY_FILE.new"
    mv "$KEY_FILE.new" "$KEY_FILE"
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

umask 077
refill_reserve
! is_installed || exit 0
rm -f "$STATE_FILE"
if ! output=$("$@" 2>&1); then
    # The installation may have failed because it has filled the disk.
    rm -f "$RESERVE_FILE"
    printf '%s\n' "failed: $(summarize_installation_error "$output")" >"$STATE_FILE"
    exit 1
fi
if uses_tls && [ ! -e "$KEY_FILE" ]; then
    create_member_key
fi
version=${VERSION:-$(etcd --version 2>/dev/null | sed -n 's/^etcd Version: //p')}
echo "ready $version" >"$STATE_FILE"
