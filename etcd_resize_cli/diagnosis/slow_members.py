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
    """Return the members that are too slow themselves although the cluster has a quorum.

    Followers that wait for the leader, or that may be waiting for it, are left out. If some are known to wait, a
    leader with a slow volume counts as slow even if its own read was fast.
    """
    waiting = _find_followers_waiting_for_leader(report)
    excused = [*waiting, *find_followers_with_unexplained_delay(report)]
    return [
        member
        for member in _list_responding_members(report)
        if (member not in excused and _has_slow_read(report, member))
        or (waiting and member["leader"] and _has_slow_volume(report, member))
    ]


def find_followers_with_unexplained_delay(report: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    """Return the delayed followers if the report does not show whether they or the leader are at fault.

    A follower is at fault if its own volume is slow, if another follower responds in time, or if the leader is known
    to have had no slow fsync.
    """
    leader, delayed = _find_leader(report), _list_delayed_followers(report)
    if leader is None or _find_followers_waiting_for_leader(report):
        return []
    has_fast_follower = any(
        member["healthy"] and not member["leader"] and not member["learner"] and member not in delayed
        for member in _list_responding_members(report)
    )
    if has_fast_follower or _has_fast_volume(report, leader):
        return []
    return [member for member in delayed if not _has_slow_volume(report, member)]


def find_delayed_members(report: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    """Return the members that are slow, and the followers that wait or may be waiting for the leader."""
    return [
        *find_slow_members(report),
        *_find_followers_waiting_for_leader(report),
        *find_followers_with_unexplained_delay(report),
    ]


def find_members_that_block_joins(report: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    """Return the members that must be healthy again, or be replaced, before a new member can join.

    These are the unhealthy members. If a follower is unhealthy only because it waits for the leader, the leader is
    returned instead of that follower.
    """
    waiting = [member for member in _find_followers_waiting_for_leader(report) if not member["healthy"]]
    return [
        member
        for member in report.get("members", ())
        if (waiting and member["leader"]) or not (member["healthy"] or member in waiting)
    ]


def _find_followers_waiting_for_leader(report: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    """Return the followers whose slow read or failed test write is explained by a fault of the leader."""
    leader, delayed = _find_leader(report), _list_delayed_followers(report)
    if leader is None or not delayed:
        return []
    if not leader["healthy"] or _has_slow_read(report, leader):
        return delayed
    if _has_slow_volume(report, leader):
        return [member for member in delayed if not _has_slow_volume(report, member)]
    return []


def _find_leader(report: Mapping[str, Any]) -> Mapping[str, Any] | None:
    return next((member for member in report.get("members", ()) if member["leader"]), None)


def _list_delayed_followers(report: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    """Return the followers whose test read was slow, or whose test write has failed."""
    return [
        member
        for member in _list_responding_members(report)
        if not member["leader"] and (_has_slow_read(report, member) or _has_failed_write(member))
    ]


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
    """Return whether the report warns of the member's slow fsyncs. False does not prove that the volume is fast."""
    return member["id"] in list_affected_members(report, "slow-fsync")


def _has_fast_volume(report: Mapping[str, Any], member: Mapping[str, Any]) -> bool:
    """Return whether the member is known to have had no slow fsync recently."""
    return bool(report.get("evidence", {}).get(member["name"], {}).get("slow_fsyncs") == 0)
