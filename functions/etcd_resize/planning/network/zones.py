"""Decide whether the quorum of a cluster survives the loss of an availability zone.

In each function, ``zones`` has the zone of each voter.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Sequence

from etcd_resize.errors import Problem
from etcd_resize.model.membership import compute_quorum_size
from etcd_resize.planning.safety import MIN_FAULT_TOLERANT_VOTERS


def count_tolerated_failures(size: int) -> int:
    """Return how many voters a cluster of this size can lose without losing its quorum."""
    return size - compute_quorum_size(size)


def count_needed_zones(size: int) -> int:
    """Return how many zones three or more voters need to survive the loss of any zone."""
    return math.ceil(size / count_tolerated_failures(size))


def find_critical_zone(zones: Collection[str]) -> str:
    """Return a zone whose loss would cost the quorum, or an empty string."""
    limit = count_tolerated_failures(len(zones))
    return next((zone for zone, count in Counter(zones).most_common(1) if count > limit), "")


def has_critical_zone(zones: Collection[str]) -> bool:
    """Return whether the voters could tolerate a failure, but one zone has too many of them."""
    return len(zones) >= MIN_FAULT_TOLERANT_VOTERS and bool(find_critical_zone(zones))


def describe_critical_zone(zones: Sequence[str]) -> str:
    """Describe the zone whose loss would cost the quorum."""
    zone = find_critical_zone(zones)
    return (
        f"the zone {zone} has {zones.count(zone)} of {len(zones)} members, so its loss would cost the quorum"
    )


def find_zone_warning(zones: Sequence[str]) -> Problem | None:
    """Return the warning for the output ``Warnings`` if one zone is critical. An unknown zone is empty."""
    if not (all(zones) and has_critical_zone(zones)):
        return None

    needed = count_needed_zones(len(zones))
    other_size = ", or choose an odd ClusterSize" if needed > MIN_FAULT_TOLERANT_VOTERS else ""
    remedy = (
        f"list subnets of {needed} working zones in SubnetIds, with commas and without spaces{other_size}."
        " A member whose subnet changes is replaced"
    )
    return Problem("zone", describe_critical_zone(zones), remedy)
