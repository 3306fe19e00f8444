#!/bin/sh
# Makes this instance ready to join a cluster: installs etcd by the command that is given, and makes the member's key.
# `state` has how it went, and talk.sh tells the function. Beside it lies `settings`, with the VERSION if it is known.
cd "${0%/*}" && . ./settings && umask 077 || exit 1
! grep -qs '^ready ' state || exit 0
rm -f state
if said=$("$@" 2>&1); then
    if [ -e ca.pem ] && [ ! -e member-key.pem ]; then
        openssl ecparam -name prime256v1 -genkey -noout -out key.new
        ! id etcd >/dev/null 2>&1 || chown etcd key.new
        mv key.new member-key.pem
    fi
    echo "ready ${VERSION:-$(etcd --version 2>/dev/null | sed -n 's/^etcd Version: //p')}" >state
else # its last words, on one line and without secrets: they will stand in the stack's events
    echo "failed: $(echo "$said" | grep . | tail -n 1 | tr -cd ' -~' |
        sed -E 's/ *$//; s#//[^/@ ]*@#//#g; s/\?[^ ]*//g; s/((pass|secret|token)[a-z]*[:=]) *[^ ]*/\1.../Ig' | cut -c 1-200)" >state
    exit 1
fi
