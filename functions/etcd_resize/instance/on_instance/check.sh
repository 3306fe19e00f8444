#!/bin/sh
# Print in one line what would keep etcd from working on this instance, or which of the user's settings would be lost.
#
# This runs before the instance joins, and prints nothing if all is well. It inspects the instance, however the user's
# document has configured it. NEW is empty if a release before 0.5 accepted that document, and some checks are skipped.
# shellcheck disable=SC2086 # The lists of files are split into words.
cd "${0%/*}" || exit 1
. ./lib/common.sh
. ./lib/ports.sh

MIN_FREE_MEGABYTES=500
MAX_QUOTE_LENGTH=200
NOTE_TYPES='text/plain|text/markdown|text/html'
WRAPPER_DROP_IN=/etc/systemd/system/$UNIT.d/97-etcd-resize.conf
# Each line has the pattern of an option that is not allowed, and the reason.
REFUSED_OPTIONS_FILE=refused

separator=
report() {
    printf '%s%s' "$separator" "$*"
    separator='; '
}

# Print the lines of the given files, without comments and empty lines.
read_settings() {
    grep -hsvE '^[[:space:]]*([#;]|$)' "$@" </dev/null
}

# Print the files of etcd's unit that do not come from the stack.
list_user_unit_files() {
    local files file
    files=$(get_unit_property FragmentPath && get_unit_property DropInPaths && get_unit_property EnvironmentFiles) ||
        return
    for file in $(printf '%s\n' "$files" | sed 's/ (.*//'); do
        case $file in
            */9[789]-etcd-resize.conf | "$PWD"/*) ;;
            *) [ ! -e "$file" ] || echo "$file" ;;
        esac
    done
}

# Print the configuration files that were meant for etcd, but that it does not read.
list_unread_config_files() {
    local file
    # run.sh drops the option that names such a file.
    read_settings $unit_files | grep -ioE "config.file[= ][\"']?[^\"' ]+" | sed "s/.*[= \"']//"
    for file in /etc/etcd/*.y*ml /etc/etcd/etcd.conf /etc/etcd.conf /etc/etcd.conf.yml; do
        # A file that another unit or Kubernetes names belongs to another program.
        if [ -s "$file" ] && ! grep -rqsF "$file" /etc/systemd /etc/kubernetes; then
            echo "$file"
        fi
    done
}

# Check that the unit starts etcd through run.sh. If it starts an etcd in another place, mount run.sh there, too.
check_start_command() {
    local load_state command program
    load_state=$(get_unit_property LoadState)
    if [ "$load_state" != loaded ]; then
        report "$UNIT is $load_state: leave that unit to the stack"
        return
    fi
    [ -e run.sh ] || return 0
    command=$(get_unit_property ExecStart)
    if printf '%s\n' "$command" | grep -qE "[^[:alnum:]/]($(echo "$CALLED" | tr ' ' '|'))([^[:alnum:]/-]|\$)"; then
        return
    fi
    program=$(printf '%s\n' "$command" | sed -n 's/^{ path=\([^ ]*\) .*/\1/p' | tail -n 1)
    if [ "${program##*/}" != etcd ]; then
        report "$UNIT runs $program: remove that ExecStart"
    elif ! grep -qsF ":$program" "$WRAPPER_DROP_IN"; then
        { printf '[Service]\nBindReadOnlyPaths=%s:%s\n' "$PWD/run.sh" "$program" >"$WRAPPER_DROP_IN" &&
            systemctl daemon-reload; } || report "cannot install $WRAPPER_DROP_IN"
    fi
}

check_refused_options() {
    local pattern reason file option
    while read -r pattern reason; do
        for file in $unit_files $unread_files; do
            option=$(read_settings "$file" | grep -oiE -e "(^|etcd_|--?)$pattern\>" | head -n 1)
            [ -z "$option" ] || report "$file sets $option, $reason"
        done
    done <"$REFUSED_OPTIONS_FILE" || report "cannot read $PWD/$REFUSED_OPTIONS_FILE"
}

# Check for options in unread files, except those that the stack replaces or refuses anyway.
check_lost_options() {
    local known file options
    known="$(echo "$REPLACED" | tr ' ' '|')|$(cut -d ' ' -f 1 "$REFUSED_OPTIONS_FILE" | xargs | tr ' ' '|')"
    for file in $unread_files; do
        options=$(read_settings "$file" | sed -nE 's/^(ETCD_)?([A-Za-z_-]+)[:=].*/\2/p' | tr 'A-Z_' 'a-z-' |
            grep -vxE -e "$known" | xargs)
        [ -z "$options" ] || report "etcd does not read $file: write $options as Environment= into a drop-in of $UNIT"
    done
}

check_conflicting_units() {
    local files file
    files=$(grep -rlsE "^Conflicts=(.* )?$UNIT( |\$)" /etc/systemd/system /run/systemd/system)
    for file in $files; do
        report "$file has Conflicts=$UNIT, so its start would stop the member: remove that line"
    done
}

# Print the settings of an enabled unit, with those of its drop-ins and of the files of variables that they name.
read_unit_settings() {
    local settings
    settings=$(read_settings "$1" "/etc/systemd/system/${1##*/}.d/"*.conf)
    printf '%s\n' "$settings"
    printf '%s\n' "$settings" | sed -n 's/^EnvironmentFile=-\{0,1\}//p' | while read -r file; do
        read_settings "$file"
    done
}

# Check for a second etcd that does not run yet, but would take one of the member's ports at the next boot.
check_enabled_etcd_units() {
    local addresses file settings port
    addresses="0\.0\.0\.0|\[::\]|$ADDRESS"
    for file in /etc/systemd/system/*.wants/*.service /etc/systemd/system/*.requires/*.service; do
        [ "${file##*/}" != "$UNIT" ] || continue
        settings=$(read_unit_settings "$file")
        printf '%s\n' "$settings" | grep -qE '^ExecStart=[-+!:]*([^ ]*/)?etcd( |$)' || continue
        for port in "$CLIENT_PORT" "$PEER_PORT"; do
            if printf '%s\n' "$settings" | grep -qiE "listen[a-z_-]*[= ]+([^ ]*[/\"'])?($addresses):$port\>"; then
                report "${file##*/} starts a second etcd on port $port at the next boot: remove that unit"
                break
            fi
        done
    done
}

# Print a column of df for a path. The df of uutils 0.8 rejects -Pm. Usage: get_df_column NUMBER PATH
get_df_column() {
    df -P "$2" | awk -v column="$1" 'NR == 2 { print $column }'
}

get_free_kib() { get_df_column 4 "$1"; }
get_mount_point() { get_df_column 6 "$1"; }

check_free_space() {
    local free_kib
    free_kib=$(get_free_kib "$(find_existing_data_path)")
    if ! is_number "$free_kib"; then
        report "df -P does not show the free space for $DATA: check that volume and the image's df"
    elif [ $((free_kib / 1024)) -lt "$MIN_FREE_MEGABYTES" ]; then
        report "only $((free_kib / 1024)) MB are free for $DATA: use a larger volume"
    fi
}

# Check that the user has not prepared a volume at a data directory that etcd will not use.
check_data_volume() {
    local wanted
    wanted=$(read_settings $unit_files | grep -oE "(ETCD_DATA_DIR|--?data-dir)[= ][\"']?/[^\"' ]+" |
        sed "s/.*[= \"']//" | tail -n 1)
    if [ -d "$wanted" ] && [ "$(get_mount_point "$wanted")" != "$(get_mount_point "$(find_existing_data_path)")" ]; then
        report "the data of etcd is in $DATA, and not in $wanted: mount your volume there"
    fi
}

check_ports() {
    local users
    users=$(describe_port_users "$CLIENT_PORT" "$PEER_PORT")
    [ -z "$users" ] || report "$users, which the member needs: remove that program"
}

# Check for parts of the user's document that cloud-init has skipped with a mere warning. A part of plain text is a
# note for people, so nothing is lost if it is skipped.
check_cloud_init_log() {
    local warning
    warning=$(grep -hsE 'WARNING.*(Failed loading yaml|Unhandled (non-multipart|unknown content-type)|Failed at merging)' \
        /var/log/cloud-init.log | grep -vE "empty cloud config|content-type \(($NOTE_TYPES)\)" |
        sed 's/.*WARNING[]: ]*//' | head -n 1 | cut -c "1-$MAX_QUOTE_LENGTH")
    [ -z "$warning" ] || report "cloud-init cannot use a part of BaseUserData: $warning"
}

# Sync the configuration that was checked, because the user's scripts can change it after the installation.
sync_configuration() {
    local file
    set -- .
    for file in $unit_files "$WRAPPER_DROP_IN" /etc/fstab; do
        [ ! -f "$file" ] || set -- "$@" "$file" "${file%/*}/"
    done
    # A read-only part of the image may not support fsync.
    sync "$@" || true
}

umask 022
# A script may have changed units without a reload, which would count from the next boot on. NeedDaemonReload misses
# some of these changes.
systemctl daemon-reload
check_start_command
unit_files=$(list_user_unit_files) || report "systemctl does not list the files of $UNIT"
unread_files=$(list_unread_config_files)
check_refused_options
[ -z "$NEW" ] || check_lost_options
[ -z "$NEW" ] || check_conflicting_units
[ -z "$NEW" ] || check_enabled_etcd_units
check_free_space
[ -z "$NEW" ] || check_data_volume
check_ports
[ -z "$NEW" ] || check_cloud_init_log
sync_configuration
