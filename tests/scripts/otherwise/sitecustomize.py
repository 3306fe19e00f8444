"""Make the playground deviate from AWS by ignoring BlockDeviceMappings, so volumes are small and unencrypted."""

import os
import runpy
import sys

if "playground.server" in sys.orig_argv:
    from playground.server.ec2 import instances

    instances._apply_block_device_mappings = lambda *_: None
else:  # In a Lambda function, this file shadows the playground's sitecustomize.py, so run that one.
    runpy.run_path(os.environ["PYTHONPATH"].split(os.pathsep)[-1] + "/sitecustomize.py")
