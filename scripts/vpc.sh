#!/bin/sh
# Prints the parameters of a VPC for a cluster, as `etcd-resize vpc` does:
#   sam deploy --parameter-overrides ClusterSize=3 $(sh scripts/vpc.sh)
set -eu
checkout=$(dirname "$0")/..
[ -x "$checkout/.tools/sam/bin/etcd-resize" ] || make --silent -C "$checkout" .tools/sam/stamp >&2 ||
    { echo the-message-above-says-what-to-do && exit 1; } # sam stops at an argument that is not a parameter.
exec "$checkout/.tools/sam/bin/etcd-resize" vpc "$@"
