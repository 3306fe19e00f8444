#!/bin/sh
# Run the program of this name from the etcd that the stack has installed. This script is copied to /usr/local/bin as
# etcd, etcdctl and etcdutl, so a user who installs another etcd there does not replace the member's.

name=${0##*/}
program=/usr/lib/etcd-resize/$name
if [ "$name" != etcdctl ] || [ -e /etc/etcd-resize/join ]; then
    exec "$program" "$@"
fi

# The member starts only after the user's scripts. Failed calls are recorded, so that the agent can report a script
# that waits for the member in vain. A call with its own endpoints is for another cluster. The arguments are left out,
# because they may be secret, and the report is in the stack's events.
"$program" "$@"
status=$?
case "$status $* $ETCDCTL_ENDPOINTS" in
    0* | *--endpoints*) ;;
    *) echo "$(date +%s%N) etcdctl" >>/etc/etcd-resize/asked ;;
esac 2>/dev/null
exit "$status"
