#!/bin/sh
# Keep the errors that cloud-init has recorded in the previous boot. This runs at each boot, before cloud-init.
# In the first boot, `save_boot_errors.sh image` keeps the errors that came with the image.
cd "${0%/*}" || exit 1
. ./lib/boot_errors.sh

if [ "${1:-}" = image ]; then
    save_image_errors
else
    # This needs the settings, which the first boot writes last.
    . ./lib/common.sh
    save_boot_errors
fi
