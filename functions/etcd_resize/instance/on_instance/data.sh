#!/bin/sh
# Keeps etcd from starting without the data that it had: `check` runs before each start of etcd, `mark` after it.
# With an empty folder, the first member would start another cluster, and any other one would vote without knowing what
# it has agreed to. `joined` says that there is data. Only an order takes it away (talk.sh).
cd "${0%/*}" && . ./settings || exit 1
now=$(cat /var/lib/cloud/data/instance-id 2>/dev/null)
if [ "$1" = check ] && [ "${INSTANCE:-$now}" != "${now:-$INSTANCE}" ]; then
    echo "this instance is a copy of $INSTANCE, and must not start its member"
    exit 1
fi
until [ -e "$DATA/member/wal" ]; do
    if [ "$1" = check ]; then
        if [ ! -e joined ]; then # it has never had data
            [ -s join ] # a power cut can leave it empty, and etcd would start a cluster of its own
            exit
        fi
        echo "there is no data in $DATA, where this member had its data"
        sleep 3 # systemd tries again, so etcd starts as soon as the volume is there
        exit 1
    fi
    kill -0 "${MAINPID:-$$}" 2>/dev/null || exit 0 # systemd waits for this program before it starts etcd again
    sleep 1 # a container has started before its etcd is a member
done
ends=$(systemctl show -p NRestarts --value "$UNIT") # talk.sh tells how often etcd has ended since then
# a power cut can leave the file empty, and `systemctl restart` and a boot set the counter to 0
[ -s joined ] && [ "$(cat joined)" -le "${ends:-0}" ] ||
    { echo "${ends:-0}" >joined.new && mv joined.new joined; } || [ -e joined ]
