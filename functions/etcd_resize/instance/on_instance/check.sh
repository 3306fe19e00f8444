#!/bin/sh
# Before this instance joins: says in one line what would keep its etcd from working, and what would be lost. It looks at
# what is there, however it came there. No output: all is well.
cd "${0%/*}" && . ./settings && umask 022 || exit 1
end=
say() { printf '%s%s' "$end" "$*" && end='; '; }
show() { systemctl show -p "$1" "$UNIT" | sed 's/^[A-Za-z]*=//'; } # the systemd of CoreOS has no --value
# a script may have changed units without this, which would count from the next boot on. NeedDaemonReload misses some
systemctl daemon-reload
state=$(show LoadState)
[ "$state" = loaded ] || say "$UNIT is $state: leave that unit to the stack"
command=$(show ExecStart)
program=$(echo "$command" | sed -n 's/^{ path=\([^ ]*\) .*/\1/p' | tail -n 1)
over=/etc/systemd/system/$UNIT.d/97-etcd-resize.conf
if [ "$state" != loaded ] || [ ! -e run.sh ] || echo "$command" | grep -qE "[^[:alnum:]/]($(echo "$CALLED" | tr ' ' '|'))([^[:alnum:]/-]|\$)"; then
    :
elif [ "${program##*/}" != etcd ]; then
    say "$UNIT runs $program: remove that ExecStart"
elif ! grep -qsF ":$program" "$over"; then # in another place, so run.sh must lie there, too
    printf '[Service]\nBindReadOnlyPaths=%s:%s\n' "$PWD/run.sh" "$program" >"$over" && systemctl daemon-reload
fi
files=$(ls -d $(show FragmentPath) $(show DropInPaths) $(show EnvironmentFiles | sed 's/ (.*//') 2>/dev/null |
    grep -vE "/9[789]-etcd-resize.conf$|^$PWD/")
lines() { grep -hsvE '^[[:space:]]*([#;]|$)' "$@"; }
# run.sh leaves out a configuration file that the unit names. Others may belong to another program
unread=$(lines $files | grep -ioE 'config.file[= ]["'\'']?[^"'\'' ]+' | sed "s/.*[= \"']//")
for file in /etc/etcd/*.y*ml /etc/etcd/etcd.conf /etc/etcd.conf /etc/etcd.conf.yml; do
    [ ! -s "$file" ] || grep -rqsF "$file" /etc/systemd /etc/kubernetes || unread="$unread $file"
done
while read -r option why; do
    for file in $files $unread; do
        found=$(lines "$file" | grep -oiE -e "(^|etcd_|--?)$option\>" | head -n 1)
        [ -z "$found" ] || say "$file sets $found, $why"
    done
done <refused
[ -z "$NEW" ] || for file in $unread; do
    left=$(lines "$file" | sed -nE 's/^(ETCD_)?([A-Za-z_-]+)[:=].*/\2/p' | tr 'A-Z_' 'a-z-' |
        grep -vxE -e "$(echo "$REPLACED" | tr ' ' '|')|$(cut -d ' ' -f 1 refused | xargs | tr ' ' '|')" | xargs)
    [ -z "$left" ] || say "etcd does not read $file: write $left as Environment= into a drop-in of $UNIT"
done
# systemd stops the member when a unit starts that conflicts with it
[ -z "$NEW" ] || for file in $(grep -rlsE "^Conflicts=(.* )?$UNIT( |\$)" /etc/systemd/system /run/systemd/system); do
    say "$file has Conflicts=$UNIT, so its start would stop the member: remove that line"
done
near=$DATA
until [ -e "$near" ]; do near=$(dirname "$near"); done
disk() { df -Pm "$1" 2>/dev/null | awk -v column="$2" 'NR == 2 { print $column }'; }
free=$(disk "$near" 4)
[ "${free:-999}" -ge 500 ] || say "only $free MB are free for $DATA: use a larger volume"
data=$(lines $files | grep -oE '(ETCD_DATA_DIR|--?data-dir)[= ]["'\'']?/[^"'\'' ]+' | sed "s/.*[= \"']//" | tail -n 1)
[ -z "$NEW" ] || [ ! -d "${data:-/-}" ] || [ "$(disk "$data" 6)" = "$(disk "$near" 6)" ] ||
    say "the data of etcd is in $DATA, and not in $data: mount your volume there"
# another etcd: 094B is port 2379. Each line has the address, the port, the state "listens", and the inode of the socket
own=$(printf '%02X' $(echo "$ADDRESS" | tr . '\n' | sed '1!G;h;$!d'))
awk -v own="$own" '$4 == "0A" && $2 ~ /:094[BC]$/ {
    split($2, at, ":"); if (at[1] == own || at[1] ~ /^0+$/ || at[1] ~ "0000FFFF0*" own "$") print at[2], $10
}' /proc/net/tcp /proc/net/tcp6 2>/dev/null | sort -u | while read -r port inode; do
    pid=$(find /proc/[0-9]*/fd -lname "socket:\[$inode\]" 2>/dev/null | head -n 1 | cut -d / -f 3)
    echo "$(cat "/proc/$pid/comm") of $(sed 's#.*/##' "/proc/$pid/cgroup" | tail -n 1) uses port $((0x$port))"
done >taken
[ ! -s taken ] || say "$(sort -u taken | sed ':a;N;$!ba;s/\n/, /g'), which the member needs: remove that program"
rm taken
# what cloud-init could not use of the document
lost=$(grep -hE 'WARNING.*(Failed loading yaml|Unhandled (non-multipart|unknown content-type)|Failed at merging)' /var/log/cloud-init.log 2>/dev/null |
    grep -v 'empty cloud config' | sed 's/.*WARNING[]: ]*//' | head -n 1 | cut -c 1-200)
[ -z "$NEW" ] || [ -z "$lost" ] || say "cloud-init cannot use a part of BaseUserData: $lost"
