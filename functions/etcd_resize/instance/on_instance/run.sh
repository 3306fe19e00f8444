#!/bin/sh
# Run the member's etcd with the stack's settings, and with all other options of the user.
#
# Inside etcd's unit, this script is mounted over the path of etcd (BindReadOnlyPaths). So the stack's settings win,
# whichever unit, drop-in or environment file the user has written.
# shellcheck source=/dev/null

agent_dir=/etc/etcd-resize

# Export each of the stack's defaults, unless the user has set that option under any of its names.
export_defaults() {
    local pattern assignment
    while read -r pattern assignment; do
        if ! { env && echo "$*"; } | grep -qiE -e "$pattern"; then
            export "${assignment?}"
        fi
    done <"$agent_dir/defaults"
}

export_member_settings() {
    # shellcheck disable=SC2086 # NEVER is a list of names.
    unset $NEVER
    set -a
    . "$agent_dir/member" && . "$agent_dir/join" || exit 1
    set +a
    # etcd would send its traffic for other members to the instance's HTTP proxy.
    export NO_PROXY='*'
}

# The agent waits for certain lines of the level info in the journal.
ensure_journal_gets_log() {
    case $ETCD_LOG_OUTPUTS in
        '' | *std* | *default* | *journal*) ;;
        *) export ETCD_LOG_OUTPUTS="stderr,$ETCD_LOG_OUTPUTS" ;;
    esac
    [ "$ETCD_LOG_LEVEL" = debug ] || unset ETCD_LOG_LEVEL
    unset ETCD_LOG_PACKAGE_LEVELS
}

# Return whether a flag is passed on to etcd. The flags in REPLACED are not.
#
# etcd exits if a flag and a variable set the same option, so the variable of a flag that stays is unset.
keep_flag() {
    local name="${1#-}"
    name=${name#-}
    name=${name%%=*}
    case " $REPLACED " in
        *" $name "*) return 1 ;;
    esac
    unset "ETCD_$(echo "$name" | tr '[:lower:]' '[:upper:]' | tr -c 'A-Z0-9\n' _)"
    return 0
}

. "$agent_dir/settings" && sh "$agent_dir/data.sh" check && [ -s "$agent_dir/join" ] || exit 1
export_defaults "$@"
export_member_settings

# Rebuild the arguments. Each is a flag, or the value of the flag before it. The flags for logging become variables.
is_kept=yes
logging_flag=
for argument; do
    shift
    if [ -n "$logging_flag" ]; then
        argument=$logging_flag=$argument
        logging_flag=
    fi
    case $argument in
        -*log-outputs=*) export ETCD_LOG_OUTPUTS="${argument#*=}" && continue ;;
        -*log-level=*) export ETCD_LOG_LEVEL="${argument#*=}" && continue ;;
        -*log-outputs | -*log-level) logging_flag=$argument && continue ;;
        -*) if keep_flag "$argument"; then is_kept=yes; else is_kept=no; fi ;;
    esac
    [ "$is_kept" = no ] || set -- "$@" "$argument"
done
ensure_journal_gets_log
exec "$ETCD" "$@"
