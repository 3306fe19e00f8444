# Find out what keeps an instance from becoming a member.

OBSTACLES_FILE=$RUNTIME_DIR/obstacles
# A small instance can need some seconds for check.sh, so its result is reused for ten seconds.
OBSTACLES_LIFETIME_MINUTES=0.17
MAX_OBSTACLES_LENGTH=1000
# tool.sh records here each call of etcdctl that has failed before the join.
FAILED_CALLS_FILE=asked
MAX_FAILED_CALLS=5
# A script may run `etcd --version`, but not for eighteen seconds.
MAX_FOREIGN_ETCD_MINUTES=0.3

# Print the result of check.sh, which is empty if all is well. Only one check runs at a time.
#
# Arguments are options of flock. This fails if there is no result yet.
find_obstacles() {
    if [ -z "$(find "$OBSTACLES_FILE" -mmin "-$OBSTACLES_LIFETIME_MINUTES" 2>/dev/null)" ]; then
        (
            flock "$@" 8 || exit
            { sh ./check.sh 2>/dev/null || echo "(check.sh has failed with status $?)"; } |
                tr -cd ' -~' | cut -c "1-$MAX_OBSTACLES_LENGTH" >"$OBSTACLES_FILE.new" &&
                mv "$OBSTACLES_FILE.new" "$OBSTACLES_FILE"
        ) 8>"$OBSTACLES_FILE.lock"
    fi
    cat "$OBSTACLES_FILE" 2>/dev/null
}

# The user's scripts come last in cloud-init, and may mount the volume for the data.
is_running_user_scripts() {
    [ -e /run/cloud-init/enabled ] && [ ! -e /run/cloud-init/result.json ]
}

# Print why the user's scripts will never end, if that is evident.
find_stuck_user_script() {
    local pid first_seen
    if [ "$(sort -u "$FAILED_CALLS_FILE" 2>/dev/null | wc -l)" -ge "$MAX_FAILED_CALLS" ]; then
        echo "a script of BaseUserData waits for etcd ($(tail -n 1 "$FAILED_CALLS_FILE" | cut -d ' ' -f 2-))," \
            "which starts when the scripts have ended: let a unit of systemd wait"
        return
    fi
    pid=$(grep -lsx etcd /proc/[0-9]*/comm | cut -d / -f 3 | head -n 1)
    grep -qs /cloud- "/proc/$pid/cgroup" || return 0
    first_seen=$RUNTIME_DIR/foreign-etcd.$pid
    [ -e "$first_seen" ] || touch "$first_seen"
    if [ -n "$(find "$first_seen" -mmin "+$MAX_FOREIGN_ETCD_MINUTES")" ]; then
        echo "a script of BaseUserData still runs the command etcd, which is a second etcd on this instance: remove it"
    fi
}
