"""Fire the schedules of a stack at a chosen moment of an update, instead of waiting for them."""

from __future__ import annotations

import json
from collections.abc import Callable

from etcd_resize import errors
from playground.faults.world import INJECTION_POINT_TIMEOUT_SECONDS, FaultWorld
from playground.host.waiting import SLOW_POLL_INTERVAL_SECONDS, wait_until


def fire_schedules(world: FaultWorld) -> None:
    """Invoke the target of each schedule that the stack has now, with the schedule's own input, and wait for it.

    A function may fail with one of the product's errors, because its next run retries. Any other error is a problem.
    """
    events, functions = world.playground.client("events"), world.playground.client("lambda")
    targets = [
        target
        for rule in events.get_paginator("list_rules").paginate().search("Rules[]")
        for target in events.list_targets_by_rule(Rule=rule["Name"])["Targets"]
        if f":function:{world.stack}-" in target["Arn"]
    ]
    world.expect(targets, "the stack has no schedules")
    for target in targets:
        result = functions.invoke(FunctionName=target["Arn"], Payload=target.get("Input", "{}"))
        response = json.loads(result["Payload"].read())
        if "FunctionError" in result and not hasattr(errors, response.get("errorType", "")):
            world.problems.append(f"the scheduled function {target['Arn']} has crashed: {response}")


def start_update_and_fire_schedules(world: FaultWorld, start_update: Callable[[], None]) -> None:
    """Start an update, and hold back the event of Cluster until the schedules have run.

    They fire earlier if the provider function stops at an injection point, and later if Cluster gets no event.
    """
    world.write_control_file("hold", "Update Custom::EtcdCluster")
    try:
        start_update()
        wait_until(
            lambda: (
                world.read_control_file("reached")
                or not world.status.endswith("_IN_PROGRESS")
                or _is_cluster_updating(world)
            ),
            f"{world.stack}: the update has reached Cluster, or has ended",
            INJECTION_POINT_TIMEOUT_SECONDS,
            interval=SLOW_POLL_INTERVAL_SECONDS,
        )
        fire_schedules(world)
    finally:
        world.remove_control_files("hold")


def _is_cluster_updating(world: FaultWorld) -> bool:
    pages = world.playground.client("cloudformation").get_paginator("describe_stack_events")
    statuses = pages.paginate(StackName=world.id).search(
        "StackEvents[?LogicalResourceId=='Cluster'].ResourceStatus"
    )
    return next(statuses, "") == "UPDATE_IN_PROGRESS"
