#!/bin/sh
# Runs a program of etcd that the stack has installed. Another one in this place would not change the member's.
tool=/usr/lib/etcd-resize/${0##*/}
{ [ "${0##*/}" != etcdctl ] || [ -e /etc/etcd-resize/join ]; } && exec "$tool" "$@"
"$tool" "$@"
status=$?
# the member has not started yet: talk.sh tells whoever waits for it here that this is in vain
case "$status $* $ETCDCTL_ENDPOINTS" in
    0* | *--endpoints*) ;;
    *) echo "$(date +%s%N) etcdctl $*" >>/etc/etcd-resize/asked ;;
esac 2>/dev/null
exit $status
