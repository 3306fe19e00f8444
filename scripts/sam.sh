#!/bin/sh
# The sam of a checkout. `make build` puts this file in place of sam's own. Without --tags, sam asks CloudFormation to
# remove all tags of the stack, and so of its resources. This wrapper keeps them. It also passes AWS_REGION on, which
# aws and etcd-resize prefer but sam ignores. Otherwise sam could deploy into another region than `etcd-resize vpc` used.
checkout=$(CDPATH='' cd "$(dirname "$0")/../../.." && pwd)
[ -z "$AWS_REGION" ] || export AWS_DEFAULT_REGION="$AWS_REGION"
[ ! -e scripts/stale_build.sh ] || [ ! . -ef "$checkout" ] || [ "$1" = build ] || sh scripts/stale_build.sh
run='import sys, botocore.handlers
def keep_tags(params, **_):
    if not params["Tags"]:
        del params["Tags"]
botocore.handlers.BUILTIN_HANDLERS.append(("before-parameter-build.cloudformation.CreateChangeSet", keep_tags))
from samcli.cli.main import cli
sys.exit(cli(prog_name="sam"))'
exec "$(dirname "$0")/python" -P -c "$run" "$@"
