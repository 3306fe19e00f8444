"""Calculates what a picture of the run shows: names of members, and when each was booting, learner, voter or leader.

These are pure functions. Two members can have the same name while one replaces the other, so addresses identify them.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from etcd_resize.model.membership import ClusterView, Member, host_of
from playground.load.observer import role


def address_of(member: Member) -> str:
    """The address of a member's instance."""
    return host_of(member.peer_urls[0])


def instances(records: Iterable[Mapping[str, Any]]) -> dict[str, str]:
    """The names of the running instances, by address. If one replaces another, the names say which one is old."""
    running: dict[str, tuple[str, str]] = {}
    for record in records:
        if record.get("kind") == "machine" and record.get("what") == "start":
            running[record["instance"]] = record["name"], record["address"]
        elif record.get("kind") == "machine" and record.get("what") == "stop":
            running.pop(record["instance"], None)
    names = [name for name, _ in running.values()]
    labels = {}
    for index, (name, address) in enumerate(running.values()):
        mark = " (old)" if name in names[index + 1 :] else " (new)" if name in names[:index] else ""
        labels[address] = f"{name}{mark}"
    return labels


def labels_of(views: Iterable[ClusterView]) -> dict[str, str]:
    """The labels of members, by address: the name, or ``NAME (2)`` beside a member of the same name."""
    labels: dict[str, str] = {}
    for view in views:
        for member in view.members:
            if member.name and address_of(member) not in labels:
                neighbours = {labels.get(address_of(other)) for other in view.members if other != member}
                mark = " (2)" if member.name in neighbours else ""
                labels[address_of(member)] = f"{member.name}{mark}"
    return labels


def roles(view: ClusterView, labels: Mapping[str, str]) -> dict[str, str]:
    """The healthy members, each as ``learner``, ``voter`` or ``leader``."""
    return {
        labels[address_of(member)]: "leader" if member == view.leader else role(member)
        for member in view.members
        if member.health.serving and member.name
    }


def member_name(event: Mapping[str, Any]) -> str:
    """What the picture calls the member of an event. The physical ID is like ``etcd/etcd-2@10.0.0.2``."""
    if name := event.get("member") or event.get("name"):
        return str(name)
    return str(event.get("physical") or event.get("logical") or "").rpartition("/")[2].partition("@")[0]


def spans(
    history: Sequence[tuple[float, Mapping[str, str]]], events: Iterable[Mapping[str, Any]], end: float
) -> list[dict[str, Any]]:
    """The bars of the members, in the order of their begin: ``name``, ``role``, ``begin`` and ``end``.

    ``history``: times with the ``roles`` from then on. An instance is ``booting`` from its start until its member is
    healthy, or until the instance stops.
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
        (event["what"], member_name(event), event["at"]) for event in events if event["kind"] == "machine"
    ]
    for name, start in [(name, time) for change, name, time in machines if change == "start"]:
        boot_ends = [end, *(bar["begin"] for bar in bars if bar["name"] == name and bar["role"] != "booting")]
        boot_ends += [time for change, stopped, time in machines if (change, stopped) == ("stop", name)]
        until = min(time for time in boot_ends if time >= start)
        bars.append({"name": name, "role": "booting", "begin": start, "end": until})
    return sorted(bars, key=lambda bar: (bar["begin"], bar["name"]))
