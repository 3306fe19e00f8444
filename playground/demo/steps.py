"""Define the steps of each demo as data. A step is a deployment with the parameters that a user would change."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import cycle, pairwise

from etcd_resize.etcd import releases
from etcd_resize.model.formats.versions import parse_version

MAX_CLUSTER_SIZE = 7
DEFAULT_SIZES = {"resize": (1, 3, 5, 3, 1), "replace": (3,), "upgrade": (3,)}
"""The default cluster sizes of each demo, by the name that users pass as DEMO."""


@dataclass(frozen=True, slots=True)
class Step:
    """A deployment that changes the cluster from ``before`` to ``after`` members. A size of 0 means no stack."""

    before: int
    after: int
    title: str
    parameters: Mapping[str, str] = field(default_factory=dict)
    """The parameters of the deployment."""
    version: str = ""
    """The etcd version of all members after an upgrade."""
    member_to_kill: str = ""
    """The member whose machine is killed before the deployment."""


def build_resize_step(before: int, after: int) -> Step:
    """Build a demo step that resizes the cluster from ``before`` to ``after`` members.

    The step creates the stack if ``before`` is 0, and deletes the stack if ``after`` is 0.
    """
    if after == 0:
        return Step(before, after, "delete the stack")
    title = f"{'grow' if after > before else 'shrink' if after < before else 'keep'} {before} → {after}"
    title = title if before else f"create the stack with {after}"
    return Step(before, after, title, {"ClusterSize": str(after)})


def plan_demo_steps(demo: str, sizes: Sequence[int], etcd_versions: Sequence[str] = ()) -> list[Step]:
    """Return the deployments that make up a demo, from the creation of the stack to its deletion.

    The cluster first goes through the given ``sizes``. The demo "replace" then replaces one member, and the demo
    "upgrade" upgrades etcd. ``etcd_versions`` holds the successive values of EtcdVersion for an upgrade. Each value
    may end with the SHA-256 checksum of its archive.
    """
    planned = [build_resize_step(before, after) for before, after in pairwise([0, *sizes])]
    size = sizes[-1]
    same_size = build_resize_step(size, size)
    if demo == "replace":
        parameters = {**same_size.parameters, "Replace1": "green"}
        planned.append(Step(size, size, "etcd-1 dies, replace it", parameters, member_to_kill="etcd-1"))
    if demo == "upgrade":
        planned[0] = replace(
            planned[0], parameters={**planned[0].parameters, "EtcdVersion": etcd_versions[0]}
        )
        for etcd, marker in zip(etcd_versions[1:], cycle(("green", "blue")), strict=False):
            version = etcd.partition("#")[0]
            parameters = {**same_size.parameters, "EtcdVersion": etcd, "Members": marker}
            planned.append(Step(size, size, f"etcd {version}: replace all {size}", parameters, version))
    return [*planned, build_resize_step(size, 0)]


def find_longest_upgrade_path(available: Iterable[str]) -> list[str]:
    """Return the longest upgrade path through the available etcd versions.

    Each step goes to the newest version that may join the cluster, so no step can be skipped. If two paths have the
    same length, the one that starts at the newer version is returned.
    """
    paths: list[list[str]] = []
    for version in sorted(available, key=lambda version: parse_version(version) or (0, 0, 0), reverse=True):
        remaining_path = next(
            (path for path in paths if not releases.find_version_conflict(path[0], [version])), []
        )
        paths.append([version, *remaining_path])
    return max(paths, key=len)
