"""Which release of etcd an upgrade installs, its checksum if the stack may not know it, and what prevents it."""

from __future__ import annotations

from collections.abc import Callable

from etcd_resize.etcd import published, releases
from etcd_resize.instance.userdata import RENDERERS
from etcd_resize.planning import v2_api
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stacks import Stack, health_report
from etcd_resize_cli.diagnosis import members
from etcd_resize_cli.problem import Failed


def newest_patch(current: str) -> str:
    """The newest patch release of the minor version that the cluster runs. Raises Refused if GitHub does not answer."""
    archives = {**releases.ARCHIVES, **published.newer(current)}
    return releases.newest_patch(current, archives) or current


def check_source(stack: Stack) -> None:
    """Raise Failed if new members get etcd from the user's mirror: all would be replaced, with the same etcd."""
    for name in ("EtcdRelease", "EtcdImage"):
        if stack.parameters.get(name):
            raise Failed(
                f"{name} takes precedence over EtcdVersion: run etcd-resize replace --all {name}=… with the next"
                f" release on your mirror, or first etcd-resize deploy '{name}=\"\"'"
            )


def check_v2(account: Account, stack: Stack, goal: str, say: Callable[[str], None]) -> None:
    """Raise Failed if a member serves the v2 API, and the release ``goal`` has none.

    The stack itself would refuse only after all members have been replaced by a newer 3.5.
    """
    if not v2_api.is_lost(stack.output("EtcdVersion"), goal):
        return
    reported = health_report(account, stack).get("members", [])
    if serving := [member["name"] for member in reported if member.get("serves_v2")]:
        raise Failed(f"nothing was changed, because {v2_api.refusal(serving)}")
    if not any("serves_v2" in member for member in reported):
        say("The stack does not report whether a member serves the v2 API, which etcd 3.6 does not have.")
    say("If the cluster has old keys of the v2 API, the step to etcd 3.6 rolls back, and says what to do.")


def pinned(account: Account, stack: Stack, version: str, say: Callable[[str], None]) -> str:
    """The value of ``EtcdVersion`` for a release. If its checksum is not known, it is that which etcd publishes.

    Raises Failed or Refused if there is none.
    """
    name = version.lstrip("vV")
    form = RENDERERS[stack.parameters.get("Dialect") or "cloud-init"].installs
    if "#" in name or not form or name in (releases.ARCHIVES if form == "archive" else releases.IMAGES):
        return version
    if form == "image":
        image = f"{releases.IMAGE_NAME}:v{name}"
        raise Failed(
            f"etcd publishes no digest of its image {image}. Read it with docker buildx imagetools inspect {image},"
            f" then run etcd-resize upgrade {name}#sha256=<the digest>"
        )
    source = f"{releases.FOLDER.format(version=name)}/{releases.SUMS}"
    sums, architecture = published.checksums(name), members.architecture(account, stack)
    if architecture not in sums:
        raise Failed(
            f"{source} has no archive for Linux on {architecture or 'the unknown architecture of the members'}:"
            f" run etcd-resize upgrade {name}#sha256=<the checksum>"
        )
    say(f"The sha256 of etcd {name} for {architecture} is from {source}")
    return f"{name}#sha256={sums[architecture]}"
