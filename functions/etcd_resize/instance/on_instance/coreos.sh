#!/bin/bash
# Runs at each boot of CoreOS: lets coreos-cloudinit apply the user's own document, and then starts the stack's units.
cd "${0%/*}" && . ./settings || exit 1
document=/var/lib/etcd-resize/own-user-data
log=/run/etcd-resize-cloudinit.log
show() { systemctl show -p "$1" "$UNIT" | sed 's/^[A-Za-z]*=//; s/ (ignore_errors=[a-z]*)//g'; }
variable() { # the value that the image and the user's document give to etcd
    { show Environment && cat /dev/null $(show EnvironmentFiles | tr ' ' '\n' | grep -v "^$PWD/"); } 2>/dev/null |
        grep -v '^ *[#;]' | grep -oE "\"$1=[^\"]*|\\<$1=(\"[^\"]*|[^ ]*)" | tail -n 1 | sed "s/^[^=]*=//; s/[\"']//g"
}
address() { curl -fsm 5 -H "X-aws-ec2-metadata-token: $token" "$ec2/meta-data/$1-ipv4"; }
apply() (
    # for a file, coreos-cloudinit has the addresses from its environment alone (https://github.com/coreos/bugs/issues/1865)
    set -a
    eval "$(grep -s '^COREOS_[A-Z0-9_]*=[0-9a-f.:]*$' /etc/environment)"
    if [ -z "$COREOS_PRIVATE_IPV4" ] && grep -q '[$]p[a-z]*_ipv4' $document; then
        ec2=http://169.254.169.254/latest
        token=$(curl -fsm 5 -X PUT -H 'X-aws-ec2-metadata-token-ttl-seconds: 60' $ec2/api/token)
        COREOS_PRIVATE_IPV4=$(address local) COREOS_PUBLIC_IPV4=$(address public)
        [ -n "$COREOS_PRIVATE_IPV4" ] || { echo "no address to fill in" && exit 1; }
    fi
    coreos-cloudinit --from-file=$document
)
fail() { # a member goes on with the settings that it has
    [ ! -e own ] || return 0
    echo "failed: cannot become a member: $*" | tr -cd ' -~\n' | cut -c 1-300 >state
    wait
    exit 1
}
systemctl daemon-reload
systemctl start etcd-talk.socket
if [ -s $document ]; then
    (umask 077 && : >$log)
    apply >$log 2>&1 &
    # it writes all files, and then starts the units one by one. One of them may wait for etcd, as flanneld does
    tenths=0
    while kill -0 $! 2>/dev/null && [ $tenths -lt 200 ]; do
        ! grep -q 'Calling unit command' $log || tenths=$((tenths + 1))
        sleep 0.1
    done
    grep -q 'Calling unit command' $log || wait $! || fail "coreos-cloudinit cannot apply BaseUserData: $(tail -n 1 $log)"
fi
if [ ! -e own ]; then
    data=$(variable ETCD_DATA_DIR | grep .) || data=$DATA
    outputs=$(variable ETCD_LOG_OUTPUTS)
    echo "$data" | grep -qxE '(/[A-Za-z0-9._-]+)+' ||
        fail "the data directory '$data' must be an absolute path of letters, digits, dots and dashes"
    echo "DATA=$data" >>settings
    { # talk.sh waits for lines of the level info in the journal
        echo "ETCD_DATA_DIR=$data"
        [ "$(variable ETCD_LOG_LEVEL)" = debug ] || echo ETCD_LOG_LEVEL=
        echo "${outputs:-default}" | grep -qE 'std|default|journal' || echo "ETCD_LOG_OUTPUTS=stderr,$outputs"
    } >own.new && sync && mv own.new own
fi
systemctl start --no-block etcd-prepare.service "$UNIT" etcd-resize-restored.service
wait
