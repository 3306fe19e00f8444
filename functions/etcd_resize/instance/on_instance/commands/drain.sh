#!/bin/sh
# Shut etcd down gracefully, which sends its clients to the other members. Start it again unless it was removed.
#
# During its shutdown, etcd still votes for as long as a stream is open, up to seven seconds.
. ./lib/common.sh

POLL_SECONDS=0.1
# A client opens its streams again within a second, and must find this member down.
DOWNTIME_SECONDS=2
CONTAINER_NAME=etcd-member

was_removed() {
    [ "$(find_last_log_event 'ready to serve|permanently removed')" = 'permanently removed' ]
}

kill_etcd() {
    systemctl kill --signal=KILL "$UNIT"
    # On Flatcar, the container runs outside the unit.
    if [ "$UNIT" = "$CONTAINER_NAME.service" ]; then
        "$(command -v podman || echo docker)" kill "$CONTAINER_NAME"
    fi
}

accept_and_continue
acquire_lock
systemctl stop "$UNIT" &
stop_pid=$!
while kill -0 "$stop_pid" 2>/dev/null; do
    # A removed member would keep the streams open for the rest of its shutdown, and deliver no events.
    ! was_removed || kill_etcd
    sleep "$POLL_SECONDS"
done
if ! was_removed; then
    sleep "$DOWNTIME_SECONDS"
    restart_etcd_without_waiting
fi
