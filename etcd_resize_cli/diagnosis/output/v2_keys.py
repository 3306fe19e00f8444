"""Warn that the keys of etcd's v2 API are in no snapshot, and that a restore or a rebuild loses them.

etcd keeps these keys outside its database file, which is all that a snapshot or a recovery copies.
"""

from __future__ import annotations

from etcd_resize.model.health.report import HealthReport
from etcd_resize.planning import v2_api

_PAGE = "docs/guides/snapshots.md#keys-of-the-v2-api"


def describe_snapshot_gap(report: HealthReport) -> str:
    """Return a warning that snapshots lack the v2 keys, or an empty string unless a member serves the v2 API."""
    if not (names := _join_serving_names(report)):
        return ""
    return f"Snapshots lack the keys of the v2 API, which is served by {names}. See {_PAGE}"


def describe_recovery_loss(report: HealthReport, version: str) -> list[str]:
    """Return the lines that say that a restore or a rebuild loses the v2 keys. There are none if it cannot.

    ``version`` is the etcd version that the stack has recorded, for the case that no member reports one.
    """
    consequence = f"are lost for good, because no snapshot has them, not even the last one. See {_PAGE}"
    if names := _join_serving_names(report):
        return [f"The v2 API is served by {names}. All its keys {consequence}"]
    # Only a healthy voter is asked whether it serves the v2 API.
    is_known = report.members and all(
        member.healthy and member.serves_v2 is False for member in report.members
    )
    if is_known or not v2_api.is_supported_by(report.version or version):
        return []
    return [f"It is unknown whether the members serve the v2 API. If they do, all its keys {consequence}"]


def _join_serving_names(report: HealthReport) -> str:
    return ", ".join(sorted(member.name for member in report.members if member.serves_v2))
