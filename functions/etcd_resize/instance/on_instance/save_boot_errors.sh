#!/bin/sh
# Keep the errors that cloud-init has recorded in the previous boot. This runs at each boot, before cloud-init.
cd "${0%/*}" || exit 1
. ./lib/common.sh
. ./lib/boot_errors.sh

save_boot_errors
