#!/bin/sh
# Flatcar starts etcd by a program of its own, over which run.sh lies. On Fedora CoreOS, podman gets the options of etcd
# from systemd. Both install updates and reboot for them. Each member has another day ($1) for that, so that the cluster
# goes on, unless the user has configured it.
cd "${0%/*}" && . ./settings || exit 1
units=/etc/systemd/system
wrapper=/usr/lib/flatcar/etcd-wrapper
{
    echo '[Service]'
    if [ -e $wrapper ]; then
        echo "BindReadOnlyPaths=$wrapper:$ETCD $PWD/run.sh:$wrapper"
    else
        while read -r alike default; do # what the user has set, perhaps by another name, stays
            systemctl show -p Environment "$UNIT" | grep -qiE -e "$alike" || echo "Environment=$default"
        done <defaults
    fi
} >"$units/$UNIT.d/98-etcd-resize.conf"
mkdir -p $units/locksmithd.service.d
# the weakest way: files of variables, later drop-ins, and the newer names of these variables win
printf '[Service]\nEnvironment="REBOOT_WINDOW_START=%s 04:00" REBOOT_WINDOW_LENGTH=1h\n' "$1" >$units/locksmithd.service.d/00-etcd-resize.conf
updates=/etc/zincati/config.d
[ ! -d $updates ] || grep -rqs 'updates' $updates ||
    printf '[updates]\nstrategy = "periodic"\n[[updates.periodic.window]]\ndays = ["%s"]\nstart_time = "04:00"\nlength_minutes = 60\n' "$1" >$updates/60-etcd-resize.toml
systemctl daemon-reload
systemctl try-restart locksmithd zincati || true
