"""Compare the release of a stack with the one that ``etcd-resize deploy`` installs."""

from __future__ import annotations

import json
import sys
from contextlib import suppress

from etcd_resize.model.formats.versions import parse_release_number
from etcd_resize_cli import release_files
from etcd_resize_cli.cloud.cloudformation.stacks import Stack, find_stack
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.diagnosis.output.cluster_list import RELEASE_VERSION_PATTERN

UNKNOWN_RELEASE = "unknown"


def announce_release_change(account: Account, name: str) -> None:
    """Print a notice if the deployment changes the release of an existing stack, or if that cannot be ruled out."""
    stack = find_stack(account, name)
    if (
        stack
        and stack.was_created
        and stack.parameters.has_size
        and (change := find_release_change(account, stack))
    ):
        print(_describe_release_change(name, *change), file=sys.stderr)


def find_release_change(account: Account, stack: Stack) -> tuple[str, str] | None:
    """Return the releases of the stack and of this command, or None if they are known to be the same."""
    deployed = UNKNOWN_RELEASE
    with denials.skip_on_error("compare the releases"):
        body = account.client("cloudformation").get_template(StackName=stack.id)["TemplateBody"]
        # boto3 deserializes JSON templates.
        deployed = _find_release(body if isinstance(body, str) else json.dumps(body))
    bundled = _find_release(release_files.read_template_text(release_files.MAIN_TEMPLATE_NAME))
    return None if deployed == bundled else (deployed, bundled)


def _describe_release_change(name: str, deployed: str, bundled: str) -> str:
    with suppress(ValueError):  # The deployed release is unknown.
        if parse_release_number(deployed) > parse_release_number(bundled):
            return (
                f"Warning: {name} has release {deployed}, so it will refuse release {bundled}, which this command"
                " deploys. Install the newer etcd-resize."
            )
    origin = "an unknown release" if deployed == UNKNOWN_RELEASE else f"release {deployed}"
    return (
        f"Note: this deployment also updates {name} from {origin} to release {bundled} of etcd-resize. A stack cannot"
        " return to an earlier release afterwards. See etcd-resize help upgrading"
    )


def _find_release(template: str) -> str:
    return match[1] if (match := RELEASE_VERSION_PATTERN.search(template)) else UNKNOWN_RELEASE
