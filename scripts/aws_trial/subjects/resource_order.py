"""Check the order in which CloudFormation creates and deletes resources."""

from __future__ import annotations

from collections.abc import Callable
from itertools import combinations

from scripts.aws_trial.capacity import MAX_MEMBERS
from scripts.aws_trial.checks import CheckResult
from scripts.aws_trial.observations import INSTANCE_RESOURCE_TYPE, STACK_RESOURCE_TYPE, TrialObservations

INTERFACE_RESOURCE_TYPE = "AWS::EC2::NetworkInterface"


def make_instance_event_order_check(
    status: str, verb: str
) -> Callable[[TrialObservations], CheckResult | None]:
    """Build a check that no EC2 instance was created or deleted while the etcd membership was being changed.

    ``status`` is the CloudFormation status to look for, and ``verb`` describes it in the report. The membership
    changes while the resource ``Custom::EtcdCluster`` is in progress.
    """

    def check_order(facts: TrialObservations) -> CheckResult | None:
        cluster_status, overlaps = "", []
        for event in facts.events:
            if event.resource_type == "Custom::EtcdCluster":
                cluster_status = event.status
            elif (event.resource_type, event.status) == (INSTANCE_RESOURCE_TYPE, status):
                overlaps.append(cluster_status.endswith("_IN_PROGRESS"))
        details = f"{len(overlaps)} instances were {verb}, {sum(overlaps)} of them meanwhile"
        return (not any(overlaps), details) if overlaps else None

    return check_order


def check_parallel_stack_deletion(facts: TrialObservations) -> CheckResult | None:
    """Check that CloudFormation deleted several nested stacks of one parent concurrently."""
    if facts.peak_size < MAX_MEMBERS:  # No resize removes two members at once.
        return None
    times: dict[tuple[str, str], list[float]] = {}
    for event in facts.events:
        if (
            event.resource_type == STACK_RESOURCE_TYPE
            and event.physical_id != event.stack
            and event.status.startswith("DELETE")
        ):
            times.setdefault((event.stack, event.logical_id), []).append(event.at)
    spans = {key: (min(timestamps), max(timestamps)) for key, timestamps in times.items()}
    sibling_pairs = [(a, b) for a, b in combinations(spans, 2) if a[0] == b[0]]
    overlapping = sum(spans[a][0] < spans[b][1] and spans[b][0] < spans[a][1] for a, b in sibling_pairs)
    return (
        (overlapping > 0, f"{overlapping} of {len(sibling_pairs)} pairs overlap") if sibling_pairs else None
    )


def check_no_deletion_failed(facts: TrialObservations) -> CheckResult | None:
    failed = [
        f"{event.logical_id}: {event.reason}" for event in facts.events if event.status == "DELETE_FAILED"
    ]
    return (not failed, "; ".join(failed) or "no deletion failed") if facts.events else None


def check_instance_deleted_before_its_interface(facts: TrialObservations) -> CheckResult | None:
    """Check that CloudFormation deleted a replaced instance before it began to delete its network interface."""
    deleting_stacks, instances, interfaces = set[str](), dict[str, float](), dict[str, float]()
    for event in facts.events:
        if (
            event.resource_type == STACK_RESOURCE_TYPE
            and event.physical_id == event.stack
            and event.status == "DELETE_IN_PROGRESS"
        ):
            deleting_stacks.add(event.stack)
        elif event.stack not in deleting_stacks and (event.resource_type, event.status) == (
            INSTANCE_RESOURCE_TYPE,
            "DELETE_COMPLETE",
        ):
            instances.setdefault(event.stack, event.at)
        elif event.stack not in deleting_stacks and (event.resource_type, event.status) == (
            INTERFACE_RESOURCE_TYPE,
            "DELETE_IN_PROGRESS",
        ):
            interfaces.setdefault(event.stack, event.at)
    delays = [interfaces[stack] - at for stack, at in instances.items() if stack in interfaces]
    details = ", ".join(f"{wait:.0f} s after it" for wait in delays)
    return (min(delays) >= 0, f"the interface: {details}") if delays else None


def check_settings_wait_for_proxy(facts: TrialObservations) -> CheckResult | None:
    times = {(event.logical_id, event.status): event.at for event in reversed(facts.events)}
    proxy_ready_at, settings_begun_at = (
        times.get(("Inside", "CREATE_COMPLETE")),
        times.get(("Settings", "CREATE_IN_PROGRESS")),
    )
    if proxy_ready_at is None or settings_begun_at is None:
        return None
    return (
        settings_begun_at >= proxy_ready_at,
        f"`Settings` began {settings_begun_at - proxy_ready_at:.0f} s later",
    )
