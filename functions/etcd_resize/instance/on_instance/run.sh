#!/bin/sh
# Runs the member's etcd. In its unit, this file lies over the path of etcd (BindReadOnlyPaths). So whatever unit, drop-in
# or file of variables calls etcd: what makes this instance a member has the last word, and all other options stay.
of=/etc/etcd-resize
. $of/settings && sh $of/data.sh check && [ -s $of/join ] || exit 1
while read -r alike default; do # what the user has set, perhaps by another name, stays
    { env && echo "$*"; } | grep -qiE -e "$alike" || export "$default"
done <$of/defaults
unset $NEVER
set -a && . $of/member && . $of/join && set +a || exit 1
export NO_PROXY='*' # etcd would send its traffic for other members to a proxy of the instance
begun=
drop=
logs=
for word; do # a flag, or the value of the last one
    [ -n "$begun" ] || set --
    begun=1
    [ -z "$logs" ] || word=$logs=$word
    logs=
    name=${word#-} && name=${name#-} && name=${name%%=*}
    case $word in
        -*log-outputs=*) export "ETCD_LOG_OUTPUTS=${word#*=}" && continue ;;
        -*log-level=*) export "ETCD_LOG_LEVEL=${word#*=}" && continue ;;
        -*log-outputs | -*log-level) logs=$word && continue ;;
        -*) case " $REPLACED " in
            *" $name "*) drop=1 ;;
            *) # etcd ends if a flag and a variable set the same
                drop= && unset "ETCD_$(echo "$name" | tr a-z A-Z | tr -c 'A-Z0-9\n' _)"
                ;;
        esac ;;
    esac
    [ -n "$drop" ] || set -- "$@" "$word"
done
case $ETCD_LOG_OUTPUTS in # talk.sh reads the journal
    '' | *std* | *default* | *journal*) ;;
    *) export "ETCD_LOG_OUTPUTS=stderr,$ETCD_LOG_OUTPUTS" ;;
esac
[ "$ETCD_LOG_LEVEL" = debug ] || unset ETCD_LOG_LEVEL # it waits for lines of the level info
unset ETCD_LOG_PACKAGE_LEVELS
exec "$ETCD" "$@"
