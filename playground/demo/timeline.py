"""Compute the timeline of a run: the members' labels, their roles over time, and the changes of the membership.

This module does no I/O. It identifies members by address, because two members have the same name while one replaces
the other.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import pairwise
from typing import Any

from etcd_resize.model.membership import ClusterView, Member
from etcd_resize.model.urls import parse_host
from playground.load.observer import get_member_role


def get_member_address(member: Member) -> str:
    """Return the host part of a member's peer URL, which is the IP address of the member's instance."""
    return parse_host(member.peer_urls[0])


def label_running_instances_by_address(records: Iterable[Mapping[str, Any]]) -> dict[str, str]:
    """Map the IP address of each running instance to its name, according to the playground's event log.

    While two instances have the same name during a replacement, "(old)" and "(new)" are appended to their names.
    """
    running: dict[str, tuple[str, str]] = {}
    for record in records:
        if record.get("kind") == "machine" and record.get("what") == "start":
            running[record["instance"]] = record["name"], record["address"]
        elif record.get("kind") == "machine" and record.get("what") == "stop":
            running.pop(record["instance"], None)
    names = [name for name, _ in running.values()]
    labels = {}
    for index, (name, address) in enumerate(running.values()):
        suffix = " (old)" if name in names[index + 1 :] else " (new)" if name in names[:index] else ""
        labels[address] = f"{name}{suffix}"
    return labels


def label_members_by_address(views: Iterable[ClusterView]) -> dict[str, str]:
    """Map the IP address of each member to the label that identifies the member in the timeline chart.

    The members are collected from all the given cluster states. The label is the member's name. If another member
    already had that name when the member joined, ``(2)`` is appended.
    """
    labels: dict[str, str] = {}
    for view in views:
        for member in view.members:
            if member.name and get_member_address(member) not in labels:
                other_labels = {
                    labels.get(get_member_address(other)) for other in view.members if other != member
                }
                suffix = " (2)" if member.name in other_labels else ""
                labels[get_member_address(member)] = f"{member.name}{suffix}"
    return labels


def get_healthy_member_roles_by_label(view: ClusterView, labels: Mapping[str, str]) -> dict[str, str]:
    """Map the label of each healthy member to ``learner``, ``voter`` or ``leader``."""
    return {
        labels[get_member_address(member)]: "leader" if member == view.leader else get_member_role(member)
        for member in view.members
        if member.health.serving and member.name
    }


def list_membership_changes(
    history: Sequence[tuple[float, ClusterView]], labels: Mapping[str, str]
) -> list[dict[str, Any]]:
    """List when members joined, were promoted, took over the leadership and left, in the order of time.

    ``history`` pairs each time with the cluster as it was observed then, and ``labels`` maps addresses to labels.
    Each change has the keys ``at`` and ``what``.
    """
    names = {
        member.id: labels.get(get_member_address(member), get_member_address(member))
        for _, view in history
        for member in view.members
    }
    leaders = [(time, view.leader.id) for time, view in history if view.leader]
    changes = [
        (time, f"{names[leader]} took over the leadership from {names[previous]}")
        for (_, previous), (time, leader) in pairwise(leaders)
        if leader != previous
    ]
    for member_id, name in names.items():
        changes += [(time, f"{name} {change}") for time, change in _trace_member(member_id, history)]
    return [{"at": time, "what": what} for time, what in sorted(changes, key=lambda change: change[0])]


def _trace_member(
    member_id: int, history: Sequence[tuple[float, ClusterView]]
) -> Iterator[tuple[float, str]]:
    """Yield the time and the description of a member's arrival, promotion and departure.

    A lagging member can report an outdated membership, so only the first and the last observations count.
    """
    observations = [
        (index, time, member)
        for index, (time, view) in enumerate(history)
        for member in view.members
        if member.id == member_id
    ]
    (first_index, joined_at, member), (last_index, _, _) = observations[0], observations[-1]
    if member.is_learner:
        yield joined_at, "joined as a learner"
        if voter_times := [time for _, time, observed in observations if not observed.is_learner]:
            yield voter_times[0], "was promoted to a voter"
    elif any(view.members for _, view in history[:first_index]):
        yield joined_at, "joined and became a voter"  # It was a learner only between two polls.
    else:
        yield joined_at, "started the cluster"
    if last_index + 1 < len(history):
        yield history[last_index + 1][0], "left the cluster"


def get_event_member_label(event: Mapping[str, Any]) -> str:
    """Return the name of the member that an event refers to, as it is shown in the timeline chart.

    If the event has no name, take the name from the physical ID, which looks like ``etcd/etcd-2@10.0.0.2``.
    """
    if name := event.get("member") or event.get("name"):
        return str(name)
    return str(event.get("physical") or event.get("logical") or "").rpartition("/")[2].partition("@")[0]


def build_member_role_bars(
    history: Sequence[tuple[float, Mapping[str, str]]], events: Iterable[Mapping[str, Any]], end: float
) -> list[dict[str, Any]]:
    """Build one bar of the timeline chart for each period in which a member had the same role.

    Each bar has the keys ``name``, ``role``, ``begin`` and ``end``, and the bars are sorted by start time.
    ``history`` pairs each time with the members' roles from then on. An instance counts as ``booting`` from its
    start until its member is healthy or the instance stops.
    """
    bars: list[dict[str, Any]] = []
    ends = [*(time for time, _ in history), end][1:]
    for (begin, members), until in zip(history, ends, strict=True):
        for name, role_now in members.items():
            last = next((bar for bar in reversed(bars) if bar["name"] == name), None)
            if last and (last["role"], last["end"]) == (role_now, begin):
                last["end"] = until
            else:
                bars.append({"name": name, "role": role_now, "begin": begin, "end": until})
    machines = [
        (event["what"], get_event_member_label(event), event["at"])
        for event in events
        if event["kind"] == "machine"
    ]
    for name, start in [(name, time) for change, name, time in machines if change == "start"]:
        boot_ends = [end, *(bar["begin"] for bar in bars if bar["name"] == name and bar["role"] != "booting")]
        boot_ends += [time for change, stopped, time in machines if (change, stopped) == ("stop", name)]
        until = min(time for time in boot_ends if time >= start)
        bars.append({"name": name, "role": "booting", "begin": start, "end": until})
    return sorted(bars, key=lambda bar: (bar["begin"], bar["name"]))
