"""Decide whether a stack can run the data of a snapshot, and name the way on if it cannot.

A snapshot that does not fit may well be intact, and may have the only copy of the newest writes. No refusal of this
module is therefore a reason to pass it over.
"""

from __future__ import annotations

import math
from dataclasses import dataclass

from etcd_resize.errors import Refused
from etcd_resize.etcd import releases
from etcd_resize.model.etcd_options import ETCD_DEFAULTS, MAX_QUOTA_BYTES
from etcd_resize.model.formats.text import format_command
from etcd_resize.model.specs import RestoreSnapshot
from etcd_resize.planning.access.users import find_restored_cluster_login_error
from etcd_resize.planning.rules import (
    MAX_DATABASE_COPIES,
    SYSTEM_VOLUME_GIB,
    compute_min_volume_gib,
    find_quota_error,
)

COPIES_WHILE_UNPACKING = 2
"""An instance holds both the downloaded snapshot and the database that it builds from it."""
QUOTA_HEADROOM_FACTOR = 1.25
"""An advised quota is this much larger than the snapshot, so that the stack can disarm the alarm NOSPACE."""
SECRET_PLACEHOLDER = "NAME_OF_SECRET"  # noqa: S105 - This is not a password.
_GIB = 1024**3


@dataclass(frozen=True)
class RestoreTarget:
    """The settings of the stack that would run the data of a snapshot."""

    cluster: str
    quota: int
    """The database quota in bytes."""
    volume_gib: int
    version: str
    """The version of the etcd that would read the data."""
    version_parameter: str
    """The name of the parameter that selects this version."""
    install_method: str
    """What the members install: ``archive``, ``image``, or nothing."""
    user: str
    secret: str
    can_log_in_by_certificate: bool


def find_new_stack_misfit(snapshot: RestoreSnapshot, target: RestoreTarget) -> Refused | None:
    """Return why a new stack cannot start from the snapshot, with the parameters that correct it, or else None.

    The new cluster must have room for writes, unless its quota cannot be any larger.
    """
    quota_error = find_quota_error(target.quota, snapshot.size)
    if quota_error and (target.quota < MAX_QUOTA_BYTES or not _can_unpack(snapshot, target)):
        parameters = _build_size_parameters(snapshot, target)
        return quota_error.with_remedy(f"set {' and '.join(parameters)}")

    return _find_version_error(snapshot, target) or _find_login_error(snapshot, target)


def find_own_stack_misfit(snapshot: RestoreSnapshot, target: RestoreTarget) -> Refused | None:
    """Return why an existing stack cannot restore the snapshot, with the way to its data, or else None.

    The snapshot of a full database fits, although it exceeds the quota. The cluster is then as full as it was.

    A stack without a quorum takes no update, so the remedy is a new stack, which works in every state.
    """
    login_error = _find_login_error(snapshot, target)
    error = _find_volume_error(snapshot, target) or _find_version_error(snapshot, target) or login_error
    if error is None:
        return None

    remedy = _describe_restore_into_new_stack(snapshot, target)
    if error is login_error:
        remedy = f"if the cluster works, {error.problem.remedy}. Otherwise, {remedy}"
    return error.with_remedy(remedy)


def _can_unpack(snapshot: RestoreSnapshot, target: RestoreTarget) -> bool:
    """Return whether a volume has room to unpack the snapshot. Every volume counts as large enough for its quota."""
    free_bytes = max((target.volume_gib - SYSTEM_VOLUME_GIB) * _GIB, MAX_DATABASE_COPIES * target.quota)
    return COPIES_WHILE_UNPACKING * snapshot.size <= free_bytes


def _find_volume_error(snapshot: RestoreSnapshot, target: RestoreTarget) -> Refused | None:
    if _can_unpack(snapshot, target):
        return None
    return Refused(
        f"it has {snapshot.size} bytes, which is too much for members with QuotaBackendBytes {target.quota}"
        f" and VolumeSize {target.volume_gib}",
        "",
    )


def _find_version_error(snapshot: RestoreSnapshot, target: RestoreTarget) -> Refused | None:
    return releases.find_data_version_conflict(
        target.version, snapshot.version, target.version_parameter, target.install_method
    )


def _find_login_error(snapshot: RestoreSnapshot, target: RestoreTarget) -> Refused | None:
    return find_restored_cluster_login_error(
        snapshot.admins, target.user, tls=target.can_log_in_by_certificate
    )


def _describe_restore_into_new_stack(snapshot: RestoreSnapshot, target: RestoreTarget) -> str:
    """Return the command that creates a stack which fits the snapshot, and what the user must add to it."""
    parameters = []
    if QUOTA_HEADROOM_FACTOR * snapshot.size > int(ETCD_DEFAULTS["QuotaBackendBytes"]):
        parameters += _build_size_parameters(snapshot, target)
    if snapshot.version:
        release = releases.find_newest_release_of_series(snapshot.version, target.install_method)
        parameters.append(f"EtcdVersion={release}")

    advice = "restore it into a new stack, which loses nothing. Outside the default VPC, add the network's parameters"
    if target.user in snapshot.admins:
        parameters += [f"EtcdUser={target.user}", f"EtcdPasswordSecret={target.secret}"]
    elif users := [name for name, password_hash in snapshot.passwords if password_hash]:
        parameters += [f"EtcdUser={users[0]}", f"EtcdPasswordSecret={SECRET_PLACEHOLDER}"]
        advice += f". {SECRET_PLACEHOLDER} stands for a secret with that user's password"

    command = format_command(
        "etcd-resize", "restore", snapshot.uri, "--stack", f"{target.cluster}-restored", *parameters
    )
    return f"{advice}. Run {command}"


def _build_size_parameters(snapshot: RestoreSnapshot, target: RestoreTarget) -> list[str]:
    """Return the quota and the volume, as ``NAME=VALUE``, that leave the snapshot's data room for writes."""
    quota, min_volume_gib = compute_quota_and_volume(snapshot.size)
    return [f"QuotaBackendBytes={quota}", f"VolumeSize={max(min_volume_gib, target.volume_gib)}"]


def compute_quota_and_volume(snapshot_bytes: int) -> tuple[int, int]:
    """Return the quota in bytes and the smallest volume in GiB that leave a snapshot's data room for writes."""
    quota = min(math.ceil(QUOTA_HEADROOM_FACTOR * snapshot_bytes), MAX_QUOTA_BYTES)
    return quota, compute_min_volume_gib(max(quota, snapshot_bytes))
