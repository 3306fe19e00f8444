"""Define the bridge: release 0.19, to which every older stack must be updated before it can go further.

The command and the Lambda functions share these release numbers and this advice.
"""

from __future__ import annotations

from etcd_resize.model.formats.versions import Version

BRIDGE_RELEASE: Version = (0, 19, 0)
"""The oldest release from which a stack can be updated directly."""
BRIDGE_NAME = "0.19"
BRIDGE_COMMIT = "e1c52d70"
"""The commit of the bridge. The repository has no tags."""
OLDEST_AGENT_RELEASE: Version = (0, 17, 0)
"""The oldest release whose instances have an agent that the Lambda functions can command."""
OLDEST_AGENT_NAME = "0.17"

BRIDGE_GUIDE = "docs/guides/upgrading.md#releases-before-019"
BRIDGE_VENV = f"~/.venvs/etcd-resize-{BRIDGE_NAME}"
BRIDGE_COMMAND = f"{BRIDGE_VENV}/bin/etcd-resize"
"""The path of the bridge's command after ``INSTALL_BRIDGE_COMMAND``."""
INSTALL_BRIDGE_COMMAND = (
    f'python3 -m venv {BRIDGE_VENV} && {BRIDGE_VENV}/bin/pip install "git+file://$PWD@{BRIDGE_COMMIT}"'
)
"""The shell command that installs the bridge's command beside the current one. It must be run in a full clone."""

BRIDGE_ADVICE = (
    f"first update the stack with {BRIDGE_COMMAND}, the command of release {BRIDGE_NAME}, which also repairs and"
    f" deletes it ({BRIDGE_GUIDE}). To install that command, run this in your clone: {INSTALL_BRIDGE_COMMAND}"
)
"""The remedy for a stack that is older than the bridge. It is one line, and ends with the shell command."""
