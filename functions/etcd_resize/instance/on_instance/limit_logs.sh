#!/bin/sh
# Keep the system's logs and abandoned staged data from filling the disk. A timer runs this script every few minutes.
#
# journald limits itself. But rsyslog and Docker keep their own copies of etcd's output, which can grow without a limit
# between two rotations. Such a copy is emptied if it is large and the disk is filling up. The journal has the same lines.
cd "${0%/*}" || exit 1
. ./lib/common.sh
. ./lib/data_directory.sh

MAX_LOG_BYTES=52428800
MAX_DISK_USAGE_PERCENT=60
SYSLOG_NAMES='syslog messages debug daemon.log kern.log user.log auth.log'

get_disk_usage_percent() {
    df -P "$1" | awk 'NR == 2 { print $5 + 0 }'
}

limit_log() {
    [ -f "$1" ] && [ ! -L "$1" ] && [ "$(stat -c %s "$1")" -gt "$MAX_LOG_BYTES" ] || return 0
    if [ "$(get_disk_usage_percent "$1")" -gt "$MAX_DISK_USAGE_PERCENT" ]; then
        truncate -s 0 "$1" && echo "emptied $1, because the disk is filling up"
    fi
}

for name in $SYSLOG_NAMES; do
    limit_log "/var/log/$name"
    limit_log "/var/log/$name.1"
done
if [ "$UNIT" = etcd-member.service ] && [ -d /var/lib/docker/containers ]; then
    limit_log "$(docker inspect --format '{{.LogPath}}' etcd-member 2>/dev/null)"
fi
umask 077
mkdir -p "$RUNTIME_DIR"
delete_abandoned_staged_data
refill_reserve
