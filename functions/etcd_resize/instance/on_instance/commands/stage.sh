#!/bin/sh
# Build the data of a new cluster from a snapshot while etcd still serves, so that a restore only has to move it.
#
# This script neither touches the member's data nor takes the lock of the other commands, so it cannot delay a stop.
# The status reports "NAME running", "NAME ready", "NAME interrupted" or "NAME failed PROBLEM".
. ./lib/common.sh
. ./lib/data_directory.sh
. ./lib/new_data.sh

work_dir=$1
# A higher exit status means that a signal has killed the program, which says nothing about the snapshot.
MAX_EXIT_STATUS=128
MAX_OOM_SCORE=1000

report_result() {
    printf '%s\n' "$name $*" >"$STAGING_RESULT_FILE.new" && mv "$STAGING_RESULT_FILE.new" "$STAGING_RESULT_FILE"
}

# Accept a command that is repeated because its response was lost, and exit.
accept_if_repeated() {
    grep -qs "^$name " "$STAGING_RESULT_FILE" || return 0
    accept
    exit
}

stage_data() {
    delete_staged_data && build_new_data "$STAGING_DIR" && sync && describe_staged_data >"$STAGING_MARKER_FILE"
}

set -f
# shellcheck disable=SC2046 # The words are the arguments.
set -- $(sed -nE '1s/^STAGE=([[:alnum:]]+( [A-Za-z0-9_.:/=,-]+){2} https:[!-~]+ [0-9a-f]{64} [0-9]+)$/\1/p' "$work_dir/command")
set +f
[ $# = 6 ] || refuse "the command does not say what to stage"
name=$1 ETCD_INITIAL_CLUSTER=$2 ETCD_INITIAL_CLUSTER_TOKEN=$3 source=$4 expected_sha256=$5 revision_bump=$6
accept_if_repeated
acquire_staging_lock || refuse "another snapshot is being staged"
report_result running || refuse "cannot write to $RUNTIME_DIR"
accept_and_continue
# If the memory runs out, the kernel must kill this script's programs rather than etcd.
echo "$MAX_OOM_SCORE" >/proc/self/oom_score_adj
output=$(stage_data 2>&1)
exit_status=$?
if [ "$exit_status" = 0 ]; then
    # The output of a successful restore can contain warnings, so it goes to the journal.
    redact_urls "$output"
    report_result ready
    exit
fi
delete_staged_data
if [ "$exit_status" -gt "$MAX_EXIT_STATUS" ]; then
    report_result interrupted
else
    report_result failed "$(summarize_failure "$output")"
fi
