"""Suggest the stack parameters that give members more room. This module does no I/O."""

from __future__ import annotations

from etcd_resize.etcd.tuning import (
    SIZES_BY_MEMORY,
    estimate_page_cache_bytes,
    is_quota_larger_than_memory,
)
from etcd_resize.model.etcd_options import MAX_QUOTA_BYTES
from etcd_resize.planning.maintenance.housekeeping import NEARLY_FULL_FRACTION
from etcd_resize.planning.rules import find_volume_size_error, has_quota_headroom
from etcd_resize.planning.snapshot_fit import compute_quota_and_volume
from etcd_resize_cli.command_line.assignments import split_words
from etcd_resize_cli.stack_parameters import StackParameters

GROWTH_FACTOR = 1.5
"""After an advised replacement, the data can grow by this factor before the memory or the quota causes a warning."""


def find_instance_type_for_database(instance_type: str, database_bytes: int) -> str:
    """Return ``instance_type`` if it keeps the database in memory, or else the smallest of its family that does.

    Return an empty string if no such type is known.
    """
    family, _, size = instance_type.partition(".")
    sizes = SIZES_BY_MEMORY[SIZES_BY_MEMORY.index(size) :] if size in SIZES_BY_MEMORY else ()
    candidates = (f"{family}.{candidate_size}" for candidate_size in sizes)
    return next((name for name in candidates if (estimate_page_cache_bytes(name) or 0) >= database_bytes), "")


def suggest_room_for_growth(
    parameters: StackParameters, bytes_in_use: int, quota: int = 0
) -> tuple[str, ...]:
    """Return the ``NAME=VALUE`` stack parameters that give a database enough memory and quota in one replacement.

    ``quota`` is a quota that the new members must exceed, or 0 if they can keep the stack's.
    """
    changes = dict(split_words(suggest_larger_quota(parameters, quota))[0]) if quota else {}
    smallest_type = (parameters | changes).instance_type
    new_type = find_instance_type_for_database(smallest_type, int(GROWTH_FACTOR * bytes_in_use))
    new_type = new_type or find_instance_type_for_database(smallest_type, bytes_in_use)
    if new_type not in {"", smallest_type}:
        changes["InstanceType"] = new_type
    return tuple(f"{name}={value}" for name, value in changes.items())


def needs_larger_quota_soon(bytes_in_use: int, quota: int) -> bool:
    """Return whether a quota can be raised, and leaves a database too little room to grow."""
    return quota < MAX_QUOTA_BYTES and GROWTH_FACTOR * bytes_in_use >= NEARLY_FULL_FRACTION * quota


def suggest_larger_quota(parameters: StackParameters, quota: int) -> tuple[str, ...]:
    """Return the ``NAME=VALUE`` stack parameters that raise etcd's database quota above ``quota`` bytes.

    They include a larger instance type and a larger volume if the new quota needs them. A parameter whose current
    value is sufficient is omitted, even if existing members still use an older value.
    """
    new_quota = parameters.quota_bytes or quota
    changes = []
    if new_quota <= quota:
        new_quota = min(2 * quota, MAX_QUOTA_BYTES)
        changes.append(f"QuotaBackendBytes={new_quota}")
    if larger_type := find_instance_type_with_enough_memory(parameters.instance_type, new_quota):
        changes.append(f"InstanceType={larger_type}")
    volume = parameters.volume_gib if parameters.has_volume_size else 20
    if find_volume_size_error(volume, new_quota):
        volume = next(size for size in range(volume, 100) if not find_volume_size_error(size, new_quota))
        changes.append(f"VolumeSize={volume}")
    return tuple(changes)


def suggest_room_for_snapshot(parameters: StackParameters, snapshot_bytes: int) -> dict[str, str]:
    """Return the parameters that must rise so that a new stack accepts a snapshot, and can then take writes.

    A value that is unknown or is not a number stays as it is.
    """
    quota = parameters.get("QuotaBackendBytes", "")
    if not quota.isdecimal() or has_quota_headroom(snapshot_bytes, int(quota)):
        return {}

    new_quota, min_volume_gib = compute_quota_and_volume(snapshot_bytes)
    changes = {}
    if new_quota > int(quota):
        changes["QuotaBackendBytes"] = str(new_quota)
    if parameters.has_volume_size and min_volume_gib > parameters.volume_gib:
        changes["VolumeSize"] = str(min_volume_gib)

    return changes


def find_instance_type_with_enough_memory(instance_type: str, quota: int) -> str:
    """Return the smallest instance type of the same family that has enough memory for a database of ``quota`` bytes.

    Return an empty string if ``instance_type`` itself has enough.
    """
    if not is_quota_larger_than_memory(instance_type, quota):
        return ""
    family = instance_type.partition(".")[0]
    candidates = (f"{family}.{size}" for size in SIZES_BY_MEMORY[SIZES_BY_MEMORY.index("small") :])
    return next(candidate for candidate in candidates if not is_quota_larger_than_memory(candidate, quota))


def suggest_larger_instance_type(parameters: StackParameters) -> tuple[str, ...]:
    """Return the parameter for the next larger instance type, which fits the same image, unless none is known."""
    family, _, size = parameters.instance_type.partition(".")
    if size not in SIZES_BY_MEMORY[:-1]:
        return ()
    return (f"InstanceType={family}.{SIZES_BY_MEMORY[SIZES_BY_MEMORY.index(size) + 1]}",)
