"""Plan an etcd upgrade, one minor version at a time. This module does no I/O."""

from __future__ import annotations

import re
from collections.abc import Sequence

from etcd_resize.etcd import releases
from etcd_resize.model.formats.versions import parse_minor_version, parse_version
from etcd_resize_cli.errors import CommandError

FULL_VERSION_PATTERN = r"[vV]?\d+\.\d+\.\d+"


def plan_upgrade_steps(current: str, versions: Sequence[str], install_method: str = "archive") -> list[str]:
    """Return the etcd versions to install one after the other to get from ``current`` to the target version.

    Each entry is the ``EtcdVersion`` value for one stack update. The list is empty if the target is already
    running.

    The last entry of ``versions`` is the target. Earlier entries are intermediate releases for which the user
    supplies a checksum, like ``3.5.37#sha256=…``. They take the place of the older patch releases that are built in
    for ``install_method``. Raise CommandError if there is no upgrade path.
    """
    by_version = {parse_version(version): version for version in versions}
    target = versions[-1]

    if parse_version(current) is None:
        raise CommandError(f"the version of the cluster is not known: its output EtcdVersion is {current!r}")
    if invalid := [
        version for version in versions if not re.fullmatch(FULL_VERSION_PATTERN, version.partition("#")[0])
    ]:
        raise CommandError(f"{invalid[0]!r} must be a full version, like 3.7.5, and not a release candidate")

    is_downgrade = (parse_minor_version(target) or ()) < (parse_minor_version(current) or ())
    if is_downgrade:
        raise CommandError(str(releases.find_version_conflict(target, [current], install_method)))

    upgrade_path: list[str] = []
    while parse_version(current) != parse_version(target):
        step = releases.choose_next_upgrade_version(target, [current], install_method)
        if parse_version(step) == parse_version(current):
            raise CommandError(
                str(
                    releases.find_version_conflict(target, [current], install_method)
                    or f"there is no upgrade path from etcd {current} to {target}"
                )
            )

        if parse_version(step) != parse_version(target):
            step = releases.find_newer_patch_release(step, versions[:-1]) or step
        current = step
        upgrade_path.append(by_version.get(parse_version(step), step))

    return upgrade_path
