"""Tell the members that are slow from those that only wait for a slow leader. This module does no I/O.

Every read and write on a follower involves the leader. A fault of the leader therefore shows on the followers, too,
and sometimes only there.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from etcd_resize.planning.evidence import SLOW_FSYNCS_FOR_WARNING
from etcd_resize_cli.diagnosis.member_causes import parse_causes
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


def find_leader_that_should_step_down(report: Mapping[str, Any]) -> Mapping[str, Any] | None:
    """Return the leader if it still serves but is too slow, and if another voter could take over.

    Such a leader must step down before any member is replaced. A stack update needs reads that succeed in time, and
    every read waits for the leader. A voter whose own volume is slow would not be a better leader.
    """
    leader = _find_leader(report)
    has_successor = any(
        not (member["leader"] or member["learner"] or _has_slow_volume(report, member))
        for member in _list_responding_members(report)
    )
    return leader if has_successor and leader in find_slow_members(report) else None


def find_slow_members(report: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    """Return the members that are too slow themselves although the cluster has a quorum.

    Followers that wait for the leader, or that may be waiting for it, are left out. A member with a slow volume can
    have a fast read. It still counts as slow if its test write has failed, or if followers wait for it.
    """
    waiting = _find_followers_waiting_for_leader(report)
    excused = [*waiting, *find_followers_with_unexplained_delay(report)]
    return [
        member
        for member in _list_responding_members(report)
        if (member not in excused and _has_slow_read(report, member))
        or (member not in excused and _has_failed_write(member) and _has_slow_volume(report, member))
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


def list_member_ids_with_slow_volume(report: Mapping[str, Any]) -> list[str]:
    """Return the IDs of the members whose volume is known to be slow."""
    return [member["id"] for member in report.get("members", ()) if _has_slow_volume(report, member)]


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
    """Return the members whose etcd responds. Return none without a quorum, when every read fails.

    A slow volume can make even the request for a member's status time out, so that its version is unknown. The report
    names the volume as the cause only if that etcd still responds otherwise.
    """
    if not report.get("has_quorum"):
        return []
    evidence = report.get("evidence", {})
    delayed_by_volume = {name for name, cause in parse_causes(report).items() if cause.kind == "slow-fsync"}
    return [
        member
        for member in report.get("members", ())
        # A member that has a version but no longer responds has exited after it was probed.
        if (member["version"] and evidence.get(member["name"], {}).get("responding", True))
        or member["name"] in delayed_by_volume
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
    """Return whether the member is known to have had many slow fsyncs. False does not prove that the volume is fast.

    The report's warning about slow fsyncs is not enough, because it covers only the members that still serve.
    """
    count = _get_slow_fsync_count(report, member)
    return count is not None and count >= SLOW_FSYNCS_FOR_WARNING


def _has_fast_volume(report: Mapping[str, Any], member: Mapping[str, Any]) -> bool:
    """Return whether the member is known to have had no slow fsync recently."""
    return _get_slow_fsync_count(report, member) == 0


def _get_slow_fsync_count(report: Mapping[str, Any], member: Mapping[str, Any]) -> int | None:
    """Return the number of the member's recent slow fsyncs, or None if it is unknown."""
    count: int | None = report.get("evidence", {}).get(member["name"], {}).get("slow_fsyncs")
    return count
