#!/bin/sh
# The command etcd-resize of a checkout. `make build` puts this file beside sam, whose packages it uses. .tools can be a
# link to those of another checkout, so the checkout is derived from the path without resolving links.
tools=$(dirname "$0")
checkout=$(CDPATH='' cd "$tools/../../.." && pwd)
run='import sys; sys.path[:0] = sys.argv[1:3]; del sys.argv[1:3]
from etcd_resize_cli.__main__ import main; sys.exit(main())'
exec "$tools/python" -P -c "$run" "$checkout" "$checkout/functions" "$@"
