#!/bin/sh
# Install the member's certificate and the revocation list, and new CAs if the command has any.
. ./lib/common.sh
. ./lib/certificates.sh

work_dir=$1

uses_tls || refuse "this instance does not use TLS"
stage_certificates "$work_dir"
install_certificates "$work_dir"
sync . || refuse "the disk is full or read-only"
# etcd reads its certificate and the list for each new connection, but the CAs only when it starts.
if [ -e "$work_dir/$CA_FILE" ]; then
    systemctl restart "$UNIT" >&2 || refuse "etcd did not start with the new certificate authorities"
fi
accept
