"""The v2 API, which etcd 3.6 does not have: when it prevents an upgrade, and why a new member dies of it. PURE.

A member shows whether it serves the API. Whether the cluster still has v2 keys shows only when a member of 3.6 receives
them: snapshots have none, and ``etcdutl check v2store`` needs a data directory that is not in use
(https://etcd.io/docs/v3.6/upgrades/upgrade_3_6/).
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from etcd_resize.errors import Refused
from etcd_resize.etcd import releases

REMOVED_IN: releases.Version = (3, 6, 0)
SKIP_CHECK = "ETCD_V2_DEPRECATION=write-only-skip-check"
"""With it, etcd 3.6 accepts v2 keys, which no client can read there. Only the user may decide that."""
PROBATION_SECONDS = 2.0
"""How long a learner of 3.6 must answer before it votes beside older members.

While a v2 key has a TTL, the leader proposes a v2 request twice a second, and each one ends an etcd 3.6.
"""
_ENABLED = re.compile(rb"enable.v2(?![=:\s\"'\\]*(?:false|0)\b)", re.IGNORECASE)


def can_serve(version: str) -> bool:
    """Whether this version of etcd has the v2 API. An unknown one is that of a distribution, and may have it."""
    parsed = releases.parse(version)
    return parsed is None or parsed < REMOVED_IN


def is_lost(current: str, new: str) -> bool:
    """Whether members of the version ``new`` take the v2 API from a cluster of the version ``current``."""
    return bool(current) and can_serve(current) and not can_serve(new)


def refusal(serving: Sequence[str]) -> Refused:
    """Why the cluster must not be upgraded to 3.6 yet. ``serving``: the names of the members that serve the v2 API."""
    return Refused(
        f"etcd 3.6 has no v2 API, which is served by {', '.join(serving)}",
        "move the clients to v3, turn off ETCD_ENABLE_V2 on each member, then upgrade",
    )


def warning(serving: Sequence[str], version: str, configured: bytes) -> str:
    """What v2 clients lose if members of this ``version`` join; empty if nothing.

    ``configured``: the part of the user's own UserData that configures etcd.
    """
    if not serving or (can_serve(version) and _ENABLED.search(configured)):
        return ""
    advice = ", or set ETCD_ENABLE_V2=true in BaseUserData" if can_serve(version) else ""
    return f"new members do not serve the v2 API, unlike {', '.join(serving)}: move its clients to v3{advice}"


def death(words: str) -> Refused | None:
    """Why a new member cannot join, if ``words``, with which its etcd has ended, are about the v2 API."""
    if "disallowed custom content in v2store" in words:
        return Refused(
            "the cluster has old keys of the v2 API",
            f"if no client needs them, set {SKIP_CHECK} in BaseUserData, which loses them for good",
        )
    if "disallowed v2 WAL" in words:
        return Refused(
            "the cluster's log still has requests of the v2 API, which no setting gets past",
            "see docs/replacing.md",
        )
    return None
