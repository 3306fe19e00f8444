#!/bin/sh
# etcd-resize: discards the build of the checkout in this directory if a source is newer, so that no sam deploys it.
# sam then stops at once, and the path in its error message says what to do. The checkout's sam runs this before each
# command. For any other sam, `make build` copies it into git's hooks, so it runs after a pull, a rebase or a checkout.
built=.aws-sam/run-make-build-first/template.yaml
[ -e $built ] || exit 0
# Compare the ctime, which also changes when a file is moved or unpacked.
newer=$(find functions layers requirements/build.txt template.yaml member.yaml watch.yaml \
    -name __pycache__ -prune -o -type f ! -name '.*' -cnewer $built -print)
removed=$(cd .aws-sam/run-make-build-first/Provider && find etcd_resize -type f -name '*.py' |
    while read -r file; do [ -e "../../../functions/$file" ] || echo "$file"; done)
[ -n "$newer$removed" ] || exit 0
rm $built
echo "etcd-resize: the sources have changed since the last build. Run make build before you deploy." >&2
