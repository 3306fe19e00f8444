"""Describe the stack changes that the command announces before it makes them. This module does no I/O."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from etcd_resize.etcd import releases
from etcd_resize.model.report import HealthReport
from etcd_resize.planning.health.comparison import SPLIT_HELP
from etcd_resize_cli.cloud.stacks import Stack

SMALLEST_REDUNDANT_SIZE = 3
"""The smallest number of members that keeps its quorum after the loss of one."""


def describe_risks(stack: Stack, requested: Mapping[str, str]) -> Iterator[str]:
    """Yield a description of each risk that an update of a stack to the ``requested`` parameters has."""
    old_size, new_size = stack.parameters.get("ClusterSize", ""), requested.get("ClusterSize", "")
    if (
        old_size.isdecimal()
        and new_size.isdecimal()
        and int(new_size) < min(int(old_size), SMALLEST_REDUNDANT_SIZE)
    ):
        has_others = {**stack.parameters, **requested}.get("ExistingEndpoints")
        yield (
            f"{stack.name} shrinks from {old_size} members to {new_size}, which leaves no redundancy"
            f"{' within the stack' if has_others else ': the cluster stops if one member fails'}."
        )
    if requested.get("EtcdVersion") != stack.parameters.get("EtcdVersion"):
        yield from describe_upgrade_risk(stack, requested.get("EtcdVersion", ""))


def describe_upgrade_risk(stack: Stack, version: str) -> Iterator[str]:
    """Yield a description if ``version`` belongs to a newer minor version of etcd than the stack runs."""
    running, target = map(
        releases.parse_minor_version, (stack.outputs.get("EtcdVersion", ""), version.strip().lower())
    )
    if running and target and target > running:
        old, new = (f"{major}.{minor}" for major, minor in (running, target))
        yield (
            f"{stack.name} moves from etcd {old} to {new}. Once all members run a newer minor version, the stack"
            f" cannot return to {old}."
        )


def describe_data_risk(report: HealthReport) -> Iterator[str]:
    """Yield a description if a change of the members could discard writes that the cluster lacks.

    A single member that no longer lists the others may have been started with ``--force-new-cluster``.
    """
    diverged = [divergence.member for divergence in report.divergences or ()]
    unlisted = report.list_affected_members("stray") if len(report.members) == 1 else []
    if names := sorted({*diverged, *unlisted} - {*report.abandoned}):
        yield f"{', '.join(names)} may have writes that the cluster lacks. This change discards them ({SPLIT_HELP})."


def describe_unknown_data_risk(reason: str) -> str:
    """Say that the risk of ``describe_data_risk`` cannot be judged, and give the ``reason``."""
    return (
        "It is unknown whether a member that leaves has writes that the cluster lacks, because there is no health"
        f" report: {reason}"
    )
