#!/bin/sh
# One connection: says how this instance is, and takes what its etcd starts with. The function's side is agent.py.
# systemd starts it for each connection. Beside it lie `settings` (UNIT and DATA of etcd) and `state`; with TLS also the
# cluster's authority, ca.pem, and the member's key, member-key.pem, which never leaves the instance.
cd "${0%/*}" && . ./settings && umask 077 && new=$(mktemp -d ./order.XXXXXX) || exit 1
trap 'rm -rf "$new"' EXIT
refuse() { echo "refused: $*" && exit; }
part() { sed -n "/^-----BEGIN $1-----/,/^-----END $1-----/p" "$new/order"; }
number() { openssl crl -inform DER -in "$1" -noout -crlnumber | sed 's/.*[=x]/0x0/; s/<.*//'; }
obstacle() { # one check at a time, and its result counts for ten seconds: a small instance can need some seconds for it
    [ -e check.sh ] || return 0
    [ -n "$(find checked -mmin -0.17 2>/dev/null)" ] ||
        flock "$@" check.sh sh -c "sh ./check.sh 2>/dev/null | tr -cd ' -~' | cut -c 1-1000 >checked.new && mv checked.new checked"
    cat checked 2>/dev/null
}
reason() { # why etcd ended, unless it has served since then; or else the last line. A stack trace follows a panic
    awk '/ready to serve/ { why = "" }
        /"level":"(fatal|panic)"| C [|] | (fatal|panic) / && !/execute job failed/ { why = $0 }
        /^(panic|fatal error): / { short = $0; gsub(/^[^:]*: | .recovered.*/, "", short); if (!index(why, short)) why = $0 }
        { last = $0 }
        END { print why ? why : last }'
}
take() {
    ! id etcd >/dev/null 2>&1 || chown etcd "$new"/*
    mv "$new"/* .
}
timeout 20 head -c 65536 >"$new/order"
if [ ! -s "$new/order" ]; then # it is only asked how it is
    # the user's scripts come last, and may mount the volume for the data
    [ -e join ] || [ -s revision ] || [ ! -e /run/cloud-init/enabled ] || [ -e /run/cloud-init/result.json ] || waits='s/^ready .*/running scripts/'
    obstacle=
    if [ -e join ] || [ -s revision ] || [ ! -e check.sh ] || ! grep -qs '^ready ' state; then
        :
    elif [ -z "$waits" ]; then
        obstacle=$(obstacle -n)
        [ -e checked ] || waits='s/^ready .*/installing/'
    elif [ "$(sort -u asked 2>/dev/null | wc -l)" -ge 5 ]; then # it would wait for ever
        obstacle="a script of BaseUserData waits for etcd ($(tail -n 1 asked | cut -d ' ' -f 2-)), which starts when the scripts have ended: let a unit of systemd wait"
    elif pid=$(grep -lsx etcd /proc/[0-9]*/comm | cut -d / -f 3 | head -n 1) && grep -qs /cloud- "/proc/$pid/cgroup"; then
        [ -e "runs.$pid" ] || : >"runs.$pid"
        [ -z "$(find "runs.$pid" -mmin +0.3)" ] ||
            obstacle="a script of BaseUserData still runs the command etcd, which is a second etcd on this instance: remove it"
    fi
    if [ -n "$obstacle" ]; then echo "failed: cannot become a member: $obstacle"; else sed "$waits" state 2>/dev/null || echo installing; fi
    if [ -e "$DATA/member/wal" ]; then # etcd makes it when the cluster knows the member
        sh ./data.sh mark
        ends=$(systemctl show -p NRestarts --value "$UNIT")
        echo "joined $((${ends:-0} - $(cat joined)))" # and how often etcd has ended since then
    elif [ -e joined ]; then
        echo gone
    fi
    # while an order is carried out, its etcd may start soon
    [ -e join ] || [ ! -s revision ] || flock -sn lock sed 's/^/resting /' revision
    [ ! -e join ] || echo drains
    [ -z "$UPLOADS" ] || echo "sent: $(cat sent 2>/dev/null)"
    # where etcd is a container, others write to its journal as well
    words=$([ ! -e join ] && grep -s . words || journalctl -qo cat -n 600 "_SYSTEMD_UNIT=$UNIT" | tr '\t' ' ' | tr -cd ' -~\n')
    echo "etcd: $(printf '%s\n' "$words" | reason |
        sed 's/"*,"stacktrace.*//; s/.*"error": *"//; s/.*"msg":"//; s/"}$//' | tail -c 200)"
    [ ! -e member-key.pem ] || openssl pkey -in member-key.pem -pubout
    cat member.pem 2>/dev/null
    [ ! -e ca.pem ] || sed 's/CERTIFICATE/AUTHORITY/' ca.pem
    exit 0
fi
grep -q '^ready ' state || refuse "etcd is not installed yet"
if grep -qx DRAIN "$new/order"; then # the proof is the functions' certificate, because ClusterMaintenance cannot sign
    part CERTIFICATE >"$new/proof"
    [ ! -e ca.pem ] || { openssl verify -CAfile ca.pem "$new/proof" >/dev/null 2>&1 &&
        openssl x509 -in "$new/proof" -noout -subject | tr -d ' /' | grep -qx subject=CN=etcd-resize; } ||
        refuse "the certificate is not that of the functions"
    echo taken
    flock lock sh ./restore.sh drain >log 2>&1
    exit
fi
grep -Ex 'ETCD_INITIAL_CLUSTER(_TOKEN)?=[A-Za-z0-9_.:/=,-]+|ETCD_INITIAL_CLUSTER_STATE=(new|existing)' "$new/order" >"$new/join"
if [ -e ca.pem ]; then # the certificate is the proof that the order is for this instance
    part CERTIFICATE >"$new/member.pem"
    openssl verify -CAfile ca.pem "$new/member.pem" >/dev/null 2>&1 &&
        [ "$(openssl x509 -in "$new/member.pem" -noout -pubkey)" = "$(openssl pkey -in member-key.pem -pubout)" ] ||
        refuse "the certificate is not for this instance"
    part 'X509 CRL' | openssl crl -CAfile ca.pem -outform DER -out "$new/revoked.crl" 2>&1 | grep -qx 'verify OK' ||
        refuse "the order has no revocation list of the cluster's authority"
    # whoever was revoked must not put an older list back
    [ ! -e revoked.crl ] || [ $(($(number "$new/revoked.crl"))) -ge $(($(number revoked.crl))) ] || rm "$new/revoked.crl"
    part AUTHORITY | sed 's/AUTHORITY/CERTIFICATE/' >"$new/ca.pem"
    if [ -s "$new/ca.pem" ]; then # one that we trust has signed a certificate that is called after the sum of the new ones
        part VOUCHER | sed 's/VOUCHER/CERTIFICATE/' >"$new/voucher"
        openssl verify -CAfile ca.pem "$new/voucher" >/dev/null 2>&1 &&
            openssl x509 -in "$new/voucher" -noout -subject | grep -q "$(sha256sum "$new/ca.pem" | cut -c -64)" ||
            refuse "the new certificate authorities are not confirmed"
        rm "$new/voucher"
    else
        rm "$new/ca.pem"
    fi
    if [ ! -s "$new/join" ] && ! grep -qxE 'START|REST|WAKE|SEND=.*' "$new/order"; then # a member reads its certificate at each new connection, and authorities when it starts
        restart=$(ls "$new" | grep -x ca.pem)
        rm "$new/join" "$new/order" && take && { [ -z "$restart" ] || systemctl restart "$UNIT"; } && echo taken
        exit
    fi
fi
if grep -qx START "$new/order"; then # its member was added, and systemd would wait for a second
    echo taken # the function does not wait for the rest
    [ -e "$DATA/member/wal" ] || systemctl restart --no-block "$UNIT"
    # etcd 3.6 and 3.7 often answer nobody for seven seconds after they have received the data of the cluster, and a
    # restart ends that. It harms nobody: the function lets no member vote that does not answer
    since=
    try=0
    while [ $((try += 1)) -le 200 ]; do
        # etcd writes a large database to the disk only when it has all of it, and then each write of others on that
        # disk waits. So what has arrived is written at once
        part=$(find "$DATA/member/snap" -name 'tmp*' -mmin -1 2>/dev/null | head -n 1)
        if [ -n "$part" ]; then
            sync -d "$part" 2>/dev/null
            try=0
            sleep 0.1
            continue
        fi
        # "unequal" is what it said until its member was added
        case $(journalctl -qo cat -n 300 "_SYSTEMD_UNIT=$UNIT" | grep -oE 'is unequal|applied snapshot|ready to serve' | tail -n 1) in
            ready*) exit ;;
            applied*) since=${since:-$try} ;;
        esac
        [ "$try" -lt $((${since:-$try} + 2)) ] || break
        sleep 0.05
    done
    # a restart reads all data again, which takes longer than seven seconds if it is not in memory
    [ -z "$since" ] || [ "$(du -k "$DATA/member/snap/db" | cut -f 1)" -gt "$(sed -n 's/^MemAvailable: *\([0-9]*\) kB$/\1/p' /proc/meminfo)" ] ||
        systemctl restart --no-block "$UNIT"
    exit
fi
task=$(sed -nE 's/^REST$/rest/p; s/^WAKE$/wake/p; s/^SEND=([[:alnum:]]+ [0-9]+( https:[!-~]+)*)$/send \1/p' "$new/order" | head -n 1)
if [ -n "$task" ]; then
    # only the stack's own functions can sign a URL there, so an order cannot send the data anywhere else
    echo "$task" | tr ' ' '\n' | tail -n +4 | awk -v own="${UPLOADS:--}" 'index($0, own) != 1 || /\/\.\./ { exit 1 }' ||
        refuse "the data is sent only to the stack's bucket"
    echo taken # the function asks for the status
    flock lock sh ./restore.sh "$task" >log 2>&1
    exit
fi
[ "$(grep -cE '^ETCD_INITIAL_CLUSTER(_STATE)?=' "$new/join")" = 2 ] || refuse "the order does not say which cluster"
restore=$(sed -nE 's/^RESTORE=((data -|https:[!-~]+ [0-9a-f]{64})( [0-9]+)?)$/\1/p' "$new/order")
[ -n "$restore" ] || ! grep -q ^RESTORE= "$new/order" || refuse "the order does not say what to restore"
same() { grep -s ^ETCD_ "$1" | cmp -s - "$new/join"; }
exec 9>lock
if ! flock -w 1 9; then
    same beginning || same ordered || refuse "the last order is not complete yet"
    echo taken
    exit
fi
[ -e join ] || [ -s revision ] || obstacle=$(obstacle) # another etcd may have needed a while to start. A repeated order must not check again
[ -z "$obstacle" ] || refuse "$obstacle"
if grep -q '=new$' "$new/join"; then
    if same join; then # told again
        case $(systemctl is-active "$UNIT") in activ*) ;; *) systemctl restart --no-block "$UNIT" ;; esac
        echo taken
        exit
    elif [ -z "$restore" ] || [ -e join ] || [ ! -s revision ]; then # it would lose its data
        [ ! -e "$DATA/member/wal" ] || refuse "this instance already has data of etcd"
        [ ! -e joined ] || refuse "this instance has lost its data of etcd"
    fi
fi
if ! { systemctl show -p Environment "$UNIT"; cat /etc/default/etcd; } 2>/dev/null | grep -q GOMEMLIMIT; then
    # Go would let etcd's heap grow to twice what is in use. The rest is for the system and the page cache
    echo "GOMEMLIMIT=$(($(sed -n 's/^MemTotal: *\([0-9]*\) kB$/\1/p' /proc/meminfo) * 7 / 10))KiB" >>"$new/join"
fi
rm "$new/order"
[ ! -e run.sh ] || systemctl add-wants --no-reload multi-user.target "$UNIT" >/dev/null 2>&1 # a script may have disabled it
if [ -n "$restore" ]; then
    rm -f words # of an earlier try
    mv "$new/join" "$new/ordered" && take && echo taken && sh ./restore.sh begin "$restore" >log 2>&1
    exit
fi
rm -f join # first: without its data or `joined`, the old order could start an empty cluster after a power cut
sh ./restore.sh leave >/dev/null 2>&1 || refuse "the old data cannot be moved away"
rm -f joined
take && systemctl restart --no-block "$UNIT" && echo taken
