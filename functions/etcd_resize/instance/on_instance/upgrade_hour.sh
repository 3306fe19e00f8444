#!/bin/sh
# Move the automatic upgrades of Debian and Ubuntu to this member's own hour. Usage: upgrade_hour.sh HOUR
#
# By default, all instances upgrade between 06:00 and 07:00, so one broken package would reach all members together.
# systemd prefers this copy of the timer to the package's file, but prefers the user's mask, unit file or drop-in to
# the copy. A drop-in of ours would override the user's unit file. The copy neither enables nor disables the timer.

PACKAGED_TIMER=/usr/lib/systemd/system/apt-daily-upgrade.timer
LOCAL_TIMER=/usr/local/lib/systemd/system/apt-daily-upgrade.timer
MARKER='; etcd-resize has chosen the hour. Override it with systemctl edit.'

[ -f "$PACKAGED_TIMER" ] || exit 0
# A file with the marker comes from an image of another member. Any other file is the user's.
[ ! -s "$LOCAL_TIMER" ] || grep -qxF "$MARKER" "$LOCAL_TIMER" || exit 0
mkdir -p "${LOCAL_TIMER%/*}" &&
    sed -e "1i$MARKER" -e "s/^\(OnCalendar=\*-\*-\*\) 6:00$/\1 $1:00/" "$PACKAGED_TIMER" >"$LOCAL_TIMER.new" &&
    mv "$LOCAL_TIMER.new" "$LOCAL_TIMER"
