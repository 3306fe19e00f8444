#!/bin/sh
# Measure how long etcd has to wait for a CPU. The functions ask only after something has responded slowly.
#
# The request is not signed, and changes nothing. The sample ends early unless the CPU is scarce.
. ./lib/common.sh

SLEEP_SECONDS=0.1
MIN_ROUNDS=3
MAX_SECONDS=2
MIN_WAIT_PERCENT=50

pid=$(systemctl show -p MainPID "$UNIT")
awk -v interval="$SLEEP_SECONDS" -v min_rounds="$MIN_ROUNDS" -v max_seconds="$MAX_SECONDS" \
    -v min_percent="$MIN_WAIT_PERCENT" -f ./lib/sample_cpu.awk /proc/uptime /proc/stat "/proc/${pid#*=}/task"/*/schedstat
