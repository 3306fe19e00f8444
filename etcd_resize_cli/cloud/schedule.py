"""Describe the EventBridge rules that run a stack's functions. This module does no I/O."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Literal

Purpose = Literal["health", "snapshots", "snapshot check", "renewal"]


@dataclass(frozen=True)
class Schedule:
    """A rule of the stack that EventBridge lists."""

    name: str
    purpose: Purpose
    is_enabled: bool


def select_own_schedules(
    stack_name: str, is_enabled_by_rule: Mapping[str, bool], logical_ids: Mapping[str, str]
) -> list[Schedule]:
    """Return the rules that belong to a stack. ``logical_ids`` has its known resources, by physical ID.

    CloudFormation cuts a long stack name in the names that it generates, so only the resources identify such a rule.
    """
    schedules = []
    for name, is_enabled in is_enabled_by_rule.items():
        if name == f"{stack_name}-etcd-health":
            schedules.append(Schedule(name, "health", is_enabled))
        elif name == f"{stack_name}-etcd-check":
            schedules.append(Schedule(name, "snapshot check", is_enabled))
        elif logical_ids.get(name) == "UpkeepSchedule" or name.startswith(f"{stack_name}-Watch-"):
            schedules.append(Schedule(name, "snapshots", is_enabled))
        elif logical_ids.get(name) == "ProviderRenewal" or name.startswith(f"{stack_name}-Provider"):
            schedules.append(Schedule(name, "renewal", is_enabled))
    return schedules
