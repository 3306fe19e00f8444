#!/bin/sh
# Start etcd as a member of the cluster that the command names. With a line RESTORE=, first restore that data.
#
# The functions repeat a command whose response is lost, so a repetition must not harm.
. ./lib/common.sh
. ./lib/certificates.sh
. ./lib/data_directory.sh
. ./lib/obstacles.sh

work_dir=$1
new_join_file=$work_dir/join
ENABLED_UNITS_DIR="/etc/systemd/system/multi-user.target.wants"
# Go would let etcd's heap grow to twice what is in use. The rest is for the system and the page cache.
HEAP_LIMIT_PERCENT=70

# Copy the variables into the new join file, and set restore_arguments. A shell reads that file later, so the
# patterns allow no character that is special to it.
parse_command() {
    grep -Ex 'ETCD_INITIAL_CLUSTER(_TOKEN)?=[A-Za-z0-9_.:/=,-]+|ETCD_INITIAL_CLUSTER_STATE=(new|existing)' \
        "$work_dir/command" >"$new_join_file"
    if ! grep -q ^ETCD_INITIAL_CLUSTER= "$new_join_file" || ! grep -q ^ETCD_INITIAL_CLUSTER_STATE= "$new_join_file"; then
        refuse "the command does not say which cluster"
    fi
    restore_arguments=$(sed -nE 's/^RESTORE=((data -|https:[!-~]+ [0-9a-f]{64})( [0-9]+)?)$/\1/p' "$work_dir/command")
    if [ -z "$restore_arguments" ] && grep -q ^RESTORE= "$work_dir/command"; then
        refuse "the command does not say what to restore"
    fi
}

# Return whether a join file comes from the same command as this one.
is_same_command() {
    grep -s ^ETCD_ "$1" | cmp -s - "$new_join_file"
}

starts_new_cluster() {
    grep -qx ETCD_INITIAL_CLUSTER_STATE=new "$new_join_file"
}

# Another etcd may have needed a while to start since the last status. A member is not checked again.
refuse_if_obstructed() {
    local obstacles
    ! is_member || return 0
    obstacles=$(find_obstacles) || refuse "the instance could not be checked"
    [ -z "$obstacles" ] || refuse "$obstacles"
}

# A new cluster may replace existing data only as part of a recovery, which has stopped the member first.
refuse_if_data_would_be_lost() {
    if [ -n "$restore_arguments" ] && is_stopped; then
        return
    fi
    [ ! -e "$WAL_DIR" ] || refuse "this instance already has data of etcd"
    [ ! -e "$JOINED_FILE" ] || refuse "this instance has lost its data of etcd"
}

start_etcd_unless_running() {
    case $(systemctl is-active "$UNIT") in
        active | activating) ;;
        *) restart_etcd_without_waiting ;;
    esac
}

add_heap_limit_unless_set() {
    if ! get_unit_property Environment | grep -qs GOMEMLIMIT - /etc/default/etcd; then
        echo "GOMEMLIMIT=$(($(get_memory_kib MemTotal) * HEAP_LIMIT_PERCENT / 100))KiB" >>"$new_join_file"
    fi
}

# A script of the user may have disabled the unit. Without run.sh, the boot script starts it.
enable_etcd_unit() {
    [ -e run.sh ] && [ ! -L "$ENABLED_UNITS_DIR/$UNIT" ] || return 0
    # This fails for the unit that podman generates, which is always enabled.
    { systemctl add-wants --no-reload multi-user.target "$UNIT" && sync "$ENABLED_UNITS_DIR"; } >/dev/null 2>&1
}

join_with_restored_data() {
    rm -f "$RESTORE_MESSAGE_FILE"
    cp "$new_join_file" "$PENDING_JOIN_FILE"
    accept_and_continue
    printf '%s\n' "$restore_arguments" | sh ./commands/restore.sh
    rm -f "$PENDING_JOIN_FILE"
}

join_without_data() {
    # This file goes first. After a power cut, it could start an empty cluster once the data has been moved.
    rm -f "$JOIN_FILE"
    move_data_aside >&2 || refuse "the old data cannot be moved away"
    rm -f "$JOINED_FILE"
    install_file "$new_join_file" "$JOIN_FILE" || refuse "the disk is full or read-only"
    restart_etcd_without_waiting || refuse "systemd cannot start $UNIT"
    accept
}

parse_command
! uses_tls || stage_certificates "$work_dir"
if ! acquire_lock --wait "$LOCK_TIMEOUT_SECONDS"; then
    is_same_command "$PENDING_JOIN_FILE" || refuse "the last command is not complete yet"
    accept
    exit
fi
refuse_if_obstructed
if starts_new_cluster; then
    if is_same_command "$JOIN_FILE"; then
        sync . || refuse "the disk is full or read-only"
        start_etcd_unless_running
        accept
        exit
    fi
    refuse_if_data_would_be_lost
fi
require_writable_disk
add_heap_limit_unless_set
enable_etcd_unit
install_certificates "$work_dir"
if [ -n "$restore_arguments" ]; then
    join_with_restored_data
else
    join_without_data
fi
