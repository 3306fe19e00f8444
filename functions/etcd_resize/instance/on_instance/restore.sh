#!/bin/sh
# Stops the member's etcd, uploads its data, or gives it other data. talk.sh runs this for an order, and only one at a time.
# etcd starts only with the file `join`. Without it, `revision` says that the instance rests, and what its data has.
# `rested` is the `join` of before, with which the member can wake until it gets other data.
# While `beginning` exists, an order to begin is not complete, and the member's own data can be in $left.
cd "${0%/*}" && . ./settings && umask 077 || exit 1
db=$DATA/member/snap/db draft=$DATA/draft left=$DATA.left
! mountpoint -q "$DATA" || left=$DATA/left # a move to another volume would copy
state() { systemctl show -p "$1" --value "$UNIT"; }
variable() { state Environment | sed -nE "s/.*\\<$1=([^ \"]+).*/\\1/p"; }
started() { journalctl -qo cat -n 300 "_SYSTEMD_UNIT=$UNIT" | grep -E 'starting (etcd )?server' | tail -n 1; }

# The database is a bolt file. A page has its kind, the number of its elements, and these, each with 16 bytes
number() { od -An -v "-tu$1" "-j$2" "-N$1" "$db" | tr -d ' '; }
elements() { seq $(($1 + 16)) 16 $(($1 + 16 * $(number 2 $(($1 + 10))))); }
leads() { [ "$(number 2 $(($1 + 8)))" = 1 ]; }
page() { echo $(($(number 8 "$1") * size)); }
keys() { # the page with the bucket `key`
    for at in $(elements "$1"); do
        key=$((at + $(number 4 $((at + 4)))))
        if leads "$1"; then
            keys "$(page $((at + 8)))"
        elif [ "$(number 4 $((at + 8)))$(od -An -v -tx1 "-j$key" -N3 "$db")" = "3 6b 65 79" ]; then
            [ "$(number 8 $((key + 3)))" = 0 ] && echo $((key + 19)) || page $((key + 3))
        fi
    done
}
revision() { # of the last key. etcdutl would read the whole database for it
    [ "$(number 4 16)" = 3977042669 ] || return
    size=$(number 4 24)
    [ "$(number 8 64)" -gt "$(number 8 $((size + 64)))" ] && at=32 || at=$((size + 32)) # the newer description
    at=$(keys "$(page $at)")
    [ -n "$at" ] || return
    for depth in $(seq 20); do # a damaged file could lead in a circle
        ! leads "$at" || at=$(page $(($(elements "$at" | tail -n 1) + 8)))
    done
    at=$(elements "$at" | tail -n 1)
    [ -z "$at" ] && echo 1 || echo $((0x$(od -An -v -tx1 "-j$((at + $(number 4 $((at + 4)))))" -N8 "$db" | tr -d ' ')))
}

rest() {
    [ -e join ] || [ ! -s revision ] || return 0
    tries=120
    if [ -e join ] && [ -e "$db" ] && [ "$(state ActiveState)" != active ]; then
        # the last writes can be in the write-ahead log alone, and a start brings them into the database
        last=$(started)
        systemctl restart --no-block "$UNIT"
        until [ "$(started)" != "$last" ] || [ $((tries -= 1)) = 0 ]; do
            sleep 1
            [ $tries -gt 110 ] || [ "$(state NRestarts)" -lt 3 ] || break # it cannot start with its data
        done
    fi
    until [ -z "$(find "$db" -mmin -0.05)" ] || [ $((tries -= 1)) -le 0 ]; do
        sleep 1
        # it serves, and clients can write all the time
        [ "$(state ActiveState)" != active ] || [ $tries -lt 10 ] || tries=10
    done
    systemctl stop "$UNIT"
    found=$(revision | grep -x '[0-9]*')
    echo "${found:-0}" >revision && sync && rm -f words && { [ ! -e join ] || mv join rested; }
}

removed() { journalctl -qo cat -n 300 "_SYSTEMD_UNIT=$UNIT" | grep -oE 'ready to serve|permanently removed' | tail -n 1 | grep -q removed; }

drain() { # etcd sends its clients to other members, and votes for as long as a stream is open, up to seven seconds
    systemctl stop "$UNIT" &
    while kill -0 $! 2>/dev/null; do
        # a removed member would keep the streams open for the rest of that time, and deliver no events
        if removed; then
            systemctl kill --signal=KILL "$UNIT"
            [ "$UNIT" != etcd-member.service ] || $(command -v podman || echo docker) kill etcd-member # on Flatcar, it runs outside the unit
        fi
        sleep 0.1
    done
    # a client opens its streams again within a second, and must find this member down
    removed || { sleep 2 && systemctl restart --no-block "$UNIT"; }
}

wake() {
    undo
    [ -e rested ] && mv rested join && sync && rm -f revision words && systemctl restart --no-block "$UNIT"
}

put() { # URL BYTES. S3 takes no body without a length
    if command -v curl >/dev/null; then
        curl -fsS --connect-timeout 30 --speed-time 30 -H "Content-Length: $2" -H Transfer-Encoding: -T - "$1"
    else
        python3 -c 'import sys, urllib.request as web
headers = {"Content-Length": sys.argv[2], "Content-Type": "application/octet-stream"}
web.urlopen(web.Request(sys.argv[1], sys.stdin.buffer, headers, method="PUT"), timeout=30)' "$@"
    fi
}

upload() { # BYTES URL...: the database and its sha256, which together are a snapshot, in parts of so many bytes
    most=$1 && shift
    openssl dgst -sha256 -binary "$db" >sum || return
    remaining=$(($(wc -c <"$db") + 32)) parts=0
    for url; do
        length=$((remaining < most ? remaining : most))
        cat "$db" sum 2>/dev/null | tail -c +$((parts * most + 1)) 2>/dev/null | head -c $length | put "$url" $length || return
        parts=$((parts + 1)) remaining=$((remaining - length))
        [ $remaining != 0 ] || { echo $parts && return; }
    done
    echo "the database is too large" && return 1
}

brief() { echo "$*" | grep . | tail -n 1 | tr -cd ' -~' | sed 's/?[^ ]*//g'; } # without the signature of a URL

send() { # NAME BYTES URL... `sent` gets the name, the revision, and the number of parts, or 0 and the problem
    name=$1 result=0 found=$(revision | grep -x '[0-9]*')
    shift
    [ $# = 1 ] || { result=$(upload "$@" 2>&1) && result=$(brief "$result") || result="0 $(brief "$result")"; }
    echo "$name ${found:-0} $result" | cut -c -250 >sent.new && mv sent.new sent
}

undo() { # what a power cut or a failure has left of an order to begin
    if [ -e beginning ]; then
        [ ! -e "$left" ] || { rm -rf "$DATA/member" && mv "$left" "$DATA/member"; } || exit 1
        sync && rm beginning
    fi
    rm -rf "$draft"
}

fetch() {
    if command -v curl >/dev/null; then
        curl -fsS --connect-timeout 30 --speed-time 30 -o "$2" "$1"
    elif command -v wget >/dev/null; then
        wget -nv -t 1 -T 30 -O "$2" "$1"
    else
        python3 -c 'import shutil, sys, urllib.request as web
shutil.copyfileobj(web.urlopen(sys.argv[1], timeout=30), open(sys.argv[2], "wb"))' "$1" "$2"
    fi
}

tool() { # a program of etcd, which can be in the image of its container
    if [ -z "$image" ]; then
        "$@"
    else
        entry=$1 && shift
        $(command -v podman || echo docker) run --rm --user=0 --network=host --security-opt=label=disable \
            "--volume=$DATA:$DATA" "--entrypoint=$entry" "$image" "$@"
    fi
}

restore() { # SOURCE SHA256 BUMP
    mkdir -p "$draft" || return
    file=$db
    if [ "$1" != data ]; then
        file=$draft/db
        for pause in 5 5 5 5 5 0; do
            fetch "$1" "$file" && break
            [ $? != 23 ] && [ $pause != 0 ] || return # curl cannot write
            sleep $pause
        done
        sum=$(sha256sum "$file" | cut -c -64)
        [ "$sum" = "$2" ] || { printf 'its sha256 is %.16s..., wanted %.16s...' "$sum" "$2" && return 1; }
    fi
    image=$(variable ETCD_IMAGE)
    [ -n "$image" ] || [ -z "$(variable ETCD_IMAGE_TAG)" ] || image=$(variable ETCD_IMAGE_URL):$(variable ETCD_IMAGE_TAG) # of Flatcar
    etcd=$(state ExecStart | sed -n 's/^{ path=\([^ ]*\)\/.*/\1/p' | tail -n 1)
    PATH=/usr/lib/etcd-resize:$etcd:$PATH ETCDCTL_API=3
    export ETCDCTL_API
    tool etcdutl version >/dev/null 2>&1 && program=etcdutl || program=etcdctl # etcd 3.4 has only this
    ETCD_INITIAL_CLUSTER_TOKEN=$(variable ETCD_INITIAL_CLUSTER_TOKEN)
    [ ! -e member ] || . ./member
    . ./beginning # a new stack has the usual token
    set -- "${3:-1000000000}" "--data-dir=$draft/new" "--name=${ETCD_INITIAL_CLUSTER%%=*}" "--initial-cluster=$ETCD_INITIAL_CLUSTER" \
        "--initial-advertise-peer-urls=${ETCD_INITIAL_CLUSTER#*=}" "--initial-cluster-token=$ETCD_INITIAL_CLUSTER_TOKEN"
    ! tool "$program" snapshot restore --help | grep -q bump || set -- "$@" "--bump-revision=$1" --mark-compacted
    [ "$file" != "$db" ] || set -- "$@" --skip-hash-check # only a snapshot has one
    shift
    tool "$program" snapshot restore "$file" "$@" || return
    ! id etcd >/dev/null 2>&1 || chown -R etcd: "$DATA"
    sync # a power cut must not leave the new data in place without its content
    [ ! -e "$DATA/member" ] || mv "$DATA/member" "$left" || return
    mv "$draft/new/member" "$DATA/member" && rm -rf "$draft" && sync
}

begin() { # SOURCE SHA256 BUMP. The file `ordered` becomes `join`
    from=${1%%\?*}
    from=${from##*/}
    [ -s revision ] || echo 0 >revision
    if [ "$(cat revision)" -gt 0 ] && [ ! -e "$db" ] && [ ! -e "$left" ]; then
        problem="there is no data in $DATA, where this member had its data"
    else
        rm -f join && systemctl stop "$UNIT"
        undo
        echo "is restoring $from" >words
        rm -rf "$left" # the data before the last one
        sync
        mv ordered beginning
        if problem=$(restore "$@" 2>&1); then
            rm -f rested
            echo 0 >joined # etcd's own user cannot write this file (data.sh)
            mv beginning join && sync && rm -f revision words
            systemctl restart --no-block "$UNIT"
            return
        fi
        undo
    fi
    rm -f ordered
    echo "cannot restore $from: $(brief "$problem")" | cut -c -199 >words # talk.sh sends the last 200 bytes
}

leave() { # the member has left its cluster, or never was in it
    undo
    rm -f rested revision words
    [ ! -e "$DATA/member" ] || { systemctl stop "$UNIT" && rm -rf "$left" && mv "$DATA/member" "$left"; }
}

set -f # a URL has question marks
$*
