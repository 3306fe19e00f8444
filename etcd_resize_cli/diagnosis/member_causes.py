"""Read the causes that the health report gives for unhealthy members, and decide which fix each one needs.

The reports of release 0.6 and older have no causes. This module does no I/O.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import replace
from typing import Any

from etcd_resize.errors import Problem
from etcd_resize.model.membership import compute_quorum_size
from etcd_resize.model.serialization import from_dict
from etcd_resize.planning.evidence import SLOW_VOLUME_REMEDY, describe_slow_fsyncs
from etcd_resize_cli.diagnosis.report_problems import parse_peer_links

KINDS_THAT_NEED_REPLACEMENT = {"disk", "port", "crash", "out-of-memory", "partition"}
"""The causes that a restart of the instance does not remove. systemd already restarts an etcd that has exited."""
KINDS_THAT_KEEP_DATA = {"disk", "port"}
"""The causes that leave the member's data intact, and that an operator can remove on the instance."""
_SIZES_BY_MEMORY = ("nano", "micro", "small", "medium", "large", "xlarge", "2xlarge")
"""The instance sizes, each of which has twice the memory of the one before."""


def parse_causes(report: Mapping[str, Any]) -> dict[str, Problem]:
    """Return the cause for each unhealthy member that has one in the report, by the member's name."""
    causes = (from_dict(Problem, data) for data in report.get("causes", ()))
    return {cause.member: cause for cause in causes}


def group_causes(causes: Iterable[Problem]) -> Iterator[Problem]:
    """Yield one problem for each distinct cause. Its text begins with the names of the members that have it."""
    names_by_cause = defaultdict(list)
    for cause in causes:
        names_by_cause[replace(cause, member="")].append(cause.member)
    for cause, names in names_by_cause.items():
        yield replace(cause, text=f"{', '.join(sorted(names))}: {cause.text}")


def explain_why_repair_should_wait(
    report: Mapping[str, Any], terminated: Collection[str], stopped: Collection[str]
) -> str:
    """Return why a cluster without a quorum needs no rebuild, or an empty string if ``repair`` is the next step.

    A rebuild revokes leases and can lose writes, and it neither opens a port nor frees a disk. ``terminated`` and
    ``stopped`` name the members whose instances are in these states.
    """
    links = parse_peer_links(report)
    if links and links.is_partitioned() and not stopped:
        return "Enough members run and have their data, so the quorum returns as soon as they can reach each other"
    causes, size = parse_causes(report), len(report.get("managed", ()))
    lost = {
        *terminated,
        *(name for name, cause in causes.items() if cause.kind == "crash"),
        *(name for name, figures in report.get("evidence", {}).items() if figures["data_lost"]),
    }
    blocked = {name for name, cause in causes.items() if cause.kind in KINDS_THAT_KEEP_DATA} - lost
    if size - len(lost) - len(blocked) < compute_quorum_size(size) <= size - len(lost):
        return (
            f"Nothing shows that the data of {', '.join(sorted(blocked))} is damaged, so remove the cause below first."
            " Run etcd-resize repair only if the quorum does not return then"
        )
    return ""


def describe_slowness(report: Mapping[str, Any], name: str) -> tuple[str, str]:
    """Return a clause about why a member is slow, and the remedy. The volume is blamed only after slow fsyncs."""
    if slow_fsyncs := report.get("evidence", {}).get(name, {}).get("slow_fsyncs"):
        return f"because its volume is slow ({describe_slow_fsyncs(slow_fsyncs)})", SLOW_VOLUME_REMEDY
    return "and the cause is unknown", ""


def find_type_with_twice_the_memory(instance_type: str) -> str:
    """Return the next larger instance type of the same family, or an empty string if none is known."""
    family, _, size = instance_type.strip().partition(".")
    return (
        f"{family}.{_SIZES_BY_MEMORY[_SIZES_BY_MEMORY.index(size) + 1]}"
        if size in _SIZES_BY_MEMORY[:-1]
        else ""
    )
