#!/bin/sh
# Configure etcd's container and the automatic reboots on Flatcar and Fedora CoreOS. Usage: container.sh WEEKDAY
#
# Both systems install updates and reboot for them. Each member gets its own weekday for that, so that the cluster
# keeps its quorum. The user's own configuration of the reboots wins.
cd "${0%/*}" || exit 1
. ./lib/common.sh

weekday=$1
UNIT_DIR=/etc/systemd/system
FLATCAR_LAUNCHER=/usr/lib/flatcar/etcd-wrapper
ZINCATI_CONFIG_DIR=/etc/zincati/config.d
REBOOT_TIME=04:00

# Flatcar starts etcd with its own launcher, over which run.sh is mounted. On Fedora CoreOS, podman gets the options
# from systemd, so each default is set here unless the user has set that option under any of its names.
print_etcd_drop_in() {
    local pattern assignment
    echo '[Service]'
    if [ -e "$FLATCAR_LAUNCHER" ]; then
        echo "BindReadOnlyPaths=$FLATCAR_LAUNCHER:$ETCD $PWD/run.sh:$FLATCAR_LAUNCHER"
        return
    fi
    while read -r pattern assignment; do
        get_unit_property Environment | grep -qiE -e "$pattern" || echo "Environment=$assignment"
    done <defaults
}

# Environment files, later drop-ins, and the newer names of these variables all override this drop-in.
schedule_flatcar_reboots() {
    mkdir -p "$UNIT_DIR/locksmithd.service.d"
    printf '[Service]\nEnvironment="REBOOT_WINDOW_START=%s %s" REBOOT_WINDOW_LENGTH=1h\n' "$weekday" "$REBOOT_TIME" \
        >"$UNIT_DIR/locksmithd.service.d/00-etcd-resize.conf"
}

schedule_fedora_reboots() {
    if [ -d "$ZINCATI_CONFIG_DIR" ] && ! grep -rqs updates "$ZINCATI_CONFIG_DIR"; then
        printf '%s\n' '[updates]' 'strategy = "periodic"' '[[updates.periodic.window]]' "days = [\"$weekday\"]" \
            "start_time = \"$REBOOT_TIME\"" 'length_minutes = 60' >"$ZINCATI_CONFIG_DIR/60-etcd-resize.toml"
    fi
}

# Zincati does not run as root, so it could not read a file with the umask of prepare.sh.
umask 022
print_etcd_drop_in >"$UNIT_DIR/$UNIT.d/98-etcd-resize.conf"
schedule_flatcar_reboots
schedule_fedora_reboots
systemctl daemon-reload
systemctl try-restart locksmithd zincati || true
