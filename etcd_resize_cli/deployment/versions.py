"""The steps of an upgrade of etcd, one minor version at a time. PURE."""

from __future__ import annotations

import re
from collections.abc import Sequence

from etcd_resize.etcd import releases
from etcd_resize_cli.problem import Failed

WHOLE = r"[vV]?\d+\.\d+\.\d+"


def steps(current: str, versions: Sequence[str]) -> list[str]:
    """The values of ``EtcdVersion``, one for each update. Empty if the cluster already runs the wanted release.

    ``versions``: the last one is the release to reach. Before it come releases on the way whose sha256 the user gives,
    like ``3.7.5#sha256=…``. Raises Failed if there is no way.
    """
    by_version = {releases.parse(version): version for version in versions}
    goal = versions[-1]
    if releases.parse(current) is None:
        raise Failed(f"the version of the cluster is not known: its output EtcdVersion is {current!r}")
    if wrong := [version for version in versions if not re.fullmatch(WHOLE, version.partition("#")[0])]:
        raise Failed(f"{wrong[0]!r} must be a whole release, like 3.7.4, and no release candidate")
    commands: list[str] = []
    while releases.parse(current) != releases.parse(goal):
        step = releases.next_step(goal, [current])
        if releases.parse(step) == releases.parse(current):
            raise Failed(
                str(releases.obstacle(goal, [current]) or f"there is no way from etcd {current} to {goal}")
            )
        current = step
        commands.append(by_version.get(releases.parse(step), step))
    return commands
