"""Name the previous minor release, which is the oldest from which a stack can be updated.

The command and the Lambda functions share this release and the advice for an older stack. The command of the previous
release knows the step before that.
"""

from __future__ import annotations

from etcd_resize.model.formats.versions import parse_release_number

PREVIOUS_RELEASE_NAME = "0.21"
PREVIOUS_RELEASE_COMMIT = "609a93b9"
"""The commit of the previous release. The repository has no tags."""

PREVIOUS_RELEASE = parse_release_number(f"{PREVIOUS_RELEASE_NAME}.0")

OLDER_RELEASES_GUIDE = "docs/guides/upgrading.md#older-releases"
PREVIOUS_VENV = f"~/.venvs/etcd-resize-{PREVIOUS_RELEASE_NAME}"
PREVIOUS_COMMAND = f"{PREVIOUS_VENV}/bin/etcd-resize"
"""The path of the previous release's command after ``INSTALL_PREVIOUS_COMMAND``."""
INSTALL_PREVIOUS_COMMAND = (
    f"python3 -m venv {PREVIOUS_VENV}"
    f' && {PREVIOUS_VENV}/bin/pip install "git+file://$PWD@{PREVIOUS_RELEASE_COMMIT}"'
)
"""The shell command that installs the previous release's command beside the current one. It needs a full clone."""

OLDER_STACK_ADVICE = (
    f"first update the stack with {PREVIOUS_COMMAND}, the command of release {PREVIOUS_RELEASE_NAME}"
    f" ({OLDER_RELEASES_GUIDE}). To install that command, run this in your clone: {INSTALL_PREVIOUS_COMMAND}"
)
"""The remedy for a stack that is older than the previous release. It is one line, and ends with the shell command."""
