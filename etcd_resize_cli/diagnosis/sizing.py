"""Suggest the stack parameters that give members more room. This module does no I/O."""

from __future__ import annotations

import re

from etcd_resize.etcd.tuning import MEMORY_FACTOR_BY_FAMILY, MEMORY_GIB_BY_SIZE, is_quota_larger_than_memory
from etcd_resize.model.etcd_options import MAX_QUOTA_BYTES
from etcd_resize.planning.rules import find_volume_size_error
from etcd_resize_cli.stack_parameters import StackParameters

_SIZES_BY_MEMORY = ("nano", "micro", "small", "medium", "large", "xlarge", "2xlarge")
"""The instance sizes, each of which has twice the memory of the one before."""
_REGULAR_FAMILY_PATTERN = re.compile(r"(?!c5n)(a1|t[2-4]|m4|[cmr][5-9])[a-z-]*")
"""The instance families whose memory is known to follow from their first letter and their size."""
SYSTEM_MEMORY_GIB, PAGE_CACHE_FRACTION = 0.25, 0.7
"""The database stays in the page cache if it needs at most this fraction of the memory above the system's minimum.

These values fit the case ``memory`` of ``make bench-pauses``. Instances with other than 2 GiB are extrapolated.
"""


def estimate_page_cache_bytes(instance_type: str) -> int | None:
    """Estimate how many bytes of its database a member can keep in memory, or return None for an unknown type."""
    family, _, size = instance_type.partition(".")
    if size not in _SIZES_BY_MEMORY or not _REGULAR_FAMILY_PATTERN.fullmatch(family):
        return None
    memory_gib = MEMORY_GIB_BY_SIZE["nano"] * 2 ** _SIZES_BY_MEMORY.index(size)
    memory_gib *= MEMORY_FACTOR_BY_FAMILY.get(family[0], 1.0)
    return int((memory_gib - SYSTEM_MEMORY_GIB) * PAGE_CACHE_FRACTION * 1024**3)


def find_instance_type_for_database(instance_type: str, database_bytes: int) -> str:
    """Return ``instance_type`` if it keeps the database in memory, or else the smallest of its family that does.

    Return an empty string if no such type is known.
    """
    family, _, size = instance_type.partition(".")
    sizes = _SIZES_BY_MEMORY[_SIZES_BY_MEMORY.index(size) :] if size in _SIZES_BY_MEMORY else ()
    candidates = (f"{family}.{candidate_size}" for candidate_size in sizes)
    return next((name for name in candidates if (estimate_page_cache_bytes(name) or 0) >= database_bytes), "")


def suggest_larger_quota(parameters: StackParameters, quota: int) -> tuple[str, ...]:
    """Return the ``NAME=VALUE`` stack parameters that raise etcd's database quota above ``quota`` bytes.

    They include a larger instance type and a larger volume if the new quota needs them. A parameter whose current
    value is sufficient is omitted, even if existing members still use an older value.
    """
    new_quota, changes = parameters.quota_bytes or quota, []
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


def find_instance_type_with_enough_memory(instance_type: str, quota: int) -> str:
    """Return the smallest instance type of the same family that has enough memory for a database of ``quota`` bytes.

    Return an empty string if ``instance_type`` itself has enough.
    """
    if not is_quota_larger_than_memory(instance_type, quota):
        return ""
    family = instance_type.partition(".")[0]
    candidates = (f"{family}.{size}" for size in _SIZES_BY_MEMORY[_SIZES_BY_MEMORY.index("small") :])
    return next(candidate for candidate in candidates if not is_quota_larger_than_memory(candidate, quota))


def suggest_larger_instance_type(parameters: StackParameters) -> tuple[str, ...]:
    """Return the parameter for the next larger instance type, which fits the same image, unless none is known."""
    family, _, size = parameters.instance_type.partition(".")
    if size not in _SIZES_BY_MEMORY[:-1]:
        return ()
    return (f"InstanceType={family}.{_SIZES_BY_MEMORY[_SIZES_BY_MEMORY.index(size) + 1]}",)
