"""Tell the members that are slow from those that only wait for a slow leader. This module does no I/O.

Every read and write on a follower involves the leader. A fault of the leader therefore shows on the followers, too,
and sometimes only there.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from etcd_resize_cli.diagnosis.report_problems import list_affected_members, parse_peer_links

SLOW_READ_SECONDS = 0.5
"""A read normally takes milliseconds. A member with a slow volume takes longer, because it must apply writes first."""


def find_slow_leader_id(report: Mapping[str, Any]) -> str:
    """Return the member ID of the leader if it is too slow to serve clients, or else an empty string.

    A leader counts as too slow if a majority has elected it, but the cluster still serves no reads.
    """
    links = parse_peer_links(report)
    if report.get("state") != "unavailable" or (links and not links.can_form_quorum()):
        return ""  # Members can still name a leader for a moment after they have lost it.
    return str(report.get("elected", ""))


def find_slow_members(report: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    """Return the members that are too slow although the cluster has a quorum.

    Followers that wait for the leader are left out. If there are any, a leader with a slow volume counts as slow even
    if its own read was fast.
    """
    waiting = find_followers_waiting_for_leader(report)
    return [
        member
        for member in _list_responding_members(report)
        if (member not in waiting and _has_slow_read(report, member))
        or (waiting and member["leader"] and _has_slow_volume(report, member))
    ]


def find_followers_waiting_for_leader(report: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    """Return the followers whose slow read or failed test write is explained by a fault of the leader."""
    leader = next((member for member in report.get("members", ()) if member["leader"]), None)
    if leader is None:
        return []
    delayed = [
        member
        for member in _list_responding_members(report)
        if not member["leader"] and (_has_slow_read(report, member) or _has_failed_write(member))
    ]
    if not delayed or not leader["healthy"] or _has_slow_read(report, leader):
        return delayed
    if _has_slow_volume(report, leader):
        return [member for member in delayed if not _has_slow_volume(report, member)]
    return []


def _list_responding_members(report: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    """Return the members that have reported their status. Return none without a quorum, when every read fails."""
    if not report.get("has_quorum"):
        return []
    evidence = report.get("evidence", {})
    return [
        member
        for member in report.get("members", ())
        # A member that has a version but no longer responds has exited after it was probed.
        if member["version"] and evidence.get(member["name"], {}).get("responding", True)
    ]


def _has_slow_read(report: Mapping[str, Any], member: Mapping[str, Any]) -> bool:
    """Return whether the member's test read has timed out, or has succeeded too late."""
    return member["id"] in list_affected_members(report, "slow") or (
        member["healthy"] and (member["read_seconds"] or 0) > SLOW_READ_SECONDS
    )


def _has_failed_write(member: Mapping[str, Any]) -> bool:
    """Return whether the member is unhealthy although its test read has succeeded."""
    return not member["healthy"] and bool(member["read_seconds"])


def _has_slow_volume(report: Mapping[str, Any], member: Mapping[str, Any]) -> bool:
    """Return whether the report warns of the member's slow fsyncs."""
    return member["id"] in list_affected_members(report, "slow-fsync")
