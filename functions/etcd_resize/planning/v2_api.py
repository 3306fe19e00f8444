"""Detect when the removal of the v2 API in etcd 3.6 blocks an upgrade or crashes a new member.

A member can be asked whether it serves the v2 API. However, leftover v2 keys are only detected when a 3.6 member
receives them. Snapshots do not contain them, and ``etcdutl check v2store`` needs a data directory that is not in
use (https://etcd.io/docs/v3.6/upgrades/upgrade_3_6/).

This module does no I/O.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from etcd_resize.errors import Refused
from etcd_resize.model.formats.versions import Version, parse_version

REMOVED_IN_VERSION: Version = (3, 6, 0)
SKIP_CHECK_SETTING = "ETCD_V2_DEPRECATION=write-only-skip-check"
"""The setting that makes etcd 3.6 tolerate v2 keys, although no client can read them there. Only the user may make
that decision."""
PROBATION_SECONDS = 2.0
"""How long a 3.6 learner must stay healthy before it is promoted in a cluster of older members.

While any v2 key has a TTL, the leader proposes a v2 request twice a second, and each such request crashes etcd 3.6.
"""
_V2_ENABLED_PATTERN = re.compile(rb"enable.v2(?![=:\s\"'\\]*(?:false|0)\b)", re.IGNORECASE)


def is_supported_by(version: str) -> bool:
    """Return whether this etcd version has the v2 API.

    An unknown version comes from a Linux distribution, and is assumed to have the API.
    """
    parsed = parse_version(version)
    return parsed is None or parsed < REMOVED_IN_VERSION


def is_removed_by_upgrade(current: str, new: str) -> bool:
    """Return whether an upgrade from the version ``current`` to the version ``new`` removes the v2 API."""
    return bool(current) and is_supported_by(current) and not is_supported_by(new)


def build_upgrade_error(v2_members: Sequence[str]) -> Refused:
    """Build the error that refuses an upgrade to 3.6 while the named members still serve the v2 API."""
    return Refused(
        f"etcd 3.6 has no v2 API, which is served by {', '.join(v2_members)}",
        "move the clients to v3, turn off ETCD_ENABLE_V2 on each member, then upgrade",
    )


def is_served_by_new_members(version: str, user_config: bytes) -> bool:
    """Return whether new members of ``version`` serve the v2 API. ``user_config`` has the user's etcd options."""
    return is_supported_by(version) and bool(_V2_ENABLED_PATTERN.search(user_config))


def build_v2_api_loss_warning(v2_members: Sequence[str], version: str, user_config: bytes) -> str:
    """Return a warning if existing members serve etcd's v2 API, but new members of ``version`` would not.

    ``user_config`` is the part of ``BaseUserData`` that configures etcd. The result is empty if v2 clients are not
    affected.
    """
    if not v2_members or is_served_by_new_members(version, user_config):
        return ""
    advice = ", or set ETCD_ENABLE_V2=true in BaseUserData" if is_supported_by(version) else ""
    return (
        f"new members do not serve the v2 API, unlike {', '.join(v2_members)}: move its clients to v3{advice}"
    )


def find_v2_crash_error(last_message: str) -> Refused | None:
    """Return an error if etcd's last log message shows that it crashed on v2 data, or otherwise None."""
    if "disallowed custom content in v2store" in last_message:
        return Refused(
            "the cluster has old keys of the v2 API",
            f"if no client needs them, set {SKIP_CHECK_SETTING} in BaseUserData, which loses them for good",
        )
    if "disallowed v2 WAL" in last_message:
        return Refused(
            "the cluster's log still has requests of the v2 API, which etcd 3.6 always rejects",
            "see docs/guides/upgrading-etcd.md#the-v2-api",
        )
    return None
