"""Run the code of a Lambda function for ``bench.snapshots.snapshot``, in a process of its own, as after a cold start.

With the argument ``list``, this searches the newest snapshot as the health function does. Otherwise, the standard input
is an event for the proxy function. The output is the peak resident memory in KiB.
"""

from __future__ import annotations

import json
import os
import sys
from pathlib import Path

from etcd_resize import entry
from etcd_resize.aws.bucket import Bucket


def main() -> None:
    """Do the function's work, and exit with its problem if it fails."""
    if sys.argv[1:] == ["list"]:
        if not Bucket(os.environ["BUCKET"]).find_newest_snapshot("bench"):
            sys.exit("no snapshot was found")
    elif "answer" not in (response := entry.inside(json.load(sys.stdin), None)):
        sys.exit(f"the proxy function has failed: {response}")
    # The figure of getrusage would include the memory of the parent process.
    print(Path("/proc/self/status").read_text(encoding="utf-8").partition("VmHWM:")[2].split()[0])


if __name__ == "__main__":
    main()
