"""Lose or duplicate responses, and deliver events twice, out of order, or from another stack."""

from __future__ import annotations

import json
import uuid
from collections.abc import Callable
from typing import Any

from etcd_resize.cloudformation.properties import (
    CLUSTER_RESOURCE_TYPE,
    MEMBER_RESOURCE_TYPE,
    SETTINGS_RESOURCE_TYPE,
)
from playground.faults.fault import Fault
from playground.faults.mailbox import ResponseMailbox
from playground.faults.rows.resizes import (
    GROW,
    OUTCOME_DESCRIPTIONS,
    REPLACE,
    SHRINK,
    UPDATE_COMPLETE,
    UPDATE_ROLLBACK_COMPLETE,
    Resize,
)
from playground.faults.world import FaultWorld
from playground.host.waiting import wait_until

Event = dict[str, Any]

OTHER_STACK_ID = (
    "arn:aws:cloudformation:us-east-1:000000000000:stack/stranger/11111111-2222-3333-4444-555555555555"
)


def build_lost_response_scenario(resize: Resize) -> Callable[[FaultWorld, ResponseMailbox], None]:
    """Return a test scenario in which the Lambda function completes a resize, but its response is lost.

    CloudFormation's event then times out, and the stack must roll back.
    """

    def run(world: FaultWorld, _: ResponseMailbox) -> None:
        resize.make_leaving_member_leader(world)
        world.write_control_file("answers", "lose")
        with world.resize_in_background(resize.size, **resize.build_replacement_parameters(world)):
            wait_until(lambda: not world.read_control_file("answers"), "a response was lost")
            world.time_out_custom_resource_event()
        resize.expect_status_and_healthy_voters(world, UPDATE_ROLLBACK_COMPLETE)

    return run


def check_resize_survives_duplicate_responses(world: FaultWorld, _: ResponseMailbox) -> None:
    """Check that the cluster can grow and shrink while CloudFormation gets each response for ``Cluster`` twice."""
    for size in (2, 1):
        world.write_control_file("answers", *["twice"] * 12)
        world.deploy(size)
        world.expect_stack_status("UPDATE_COMPLETE")


def build_duplicate_invocations_scenario(resize: Resize) -> Callable[[FaultWorld, ResponseMailbox], None]:
    """Return a scenario in which Lambda runs two concurrent invocations for every event."""

    def run(world: FaultWorld, _: ResponseMailbox) -> None:
        resize.make_leaving_member_leader(world)
        world.write_control_file("copies", "once more")
        world.deploy(resize.size, **resize.build_replacement_parameters(world))
        resize.expect_status_and_healthy_voters(world, UPDATE_COMPLETE)

    return run


def check_replayed_events_change_no_members(world: FaultWorld, mailbox: ResponseMailbox) -> None:
    """Grow and shrink the cluster, resend the custom resource events, and check that the members do not change.

    The last replayed event is the outdated one that lists two members.
    """
    grow_events = _resize_and_record_events(world, 2)
    before = _read_member_ids_names_and_learner_flags(world)
    for event in grow_events:
        world.replay_custom_resource_event(event)
    creation = next(event for event in grow_events if event["ResourceType"] == MEMBER_RESOURCE_TYPE)
    first, second = (world.send_custom_resource_event(mailbox, creation).get("Data", {}) for _ in range(2))
    world.expect(first and first == second, "the same Create got two different responses")
    world.expect(
        _read_member_ids_names_and_learner_flags(world) == before,
        "a repeated event of a grow has changed the members",
    )
    shrink_events = _resize_and_record_events(world, 1)
    after_shrink = _read_member_ids_names_and_learner_flags(world)
    for event in (
        *shrink_events,
        *(event for event in grow_events if event["ResourceType"] == CLUSTER_RESOURCE_TYPE),
    ):
        world.replay_custom_resource_event(event)
    world.expect(
        _read_member_ids_names_and_learner_flags(world) == after_shrink,
        "a repeated event has changed the members",
    )


def check_deleting_unknown_resources_is_harmless(world: FaultWorld, mailbox: ResponseMailbox) -> None:
    """Send Delete events for a member and a cluster that never existed, and check that no member is removed."""
    before = _read_member_ids_names_and_learner_flags(world)
    for event in _build_delete_events(_resize_and_record_events(world, 2), cluster="nobody", stack=""):
        _send_delete_and_check_response(world, mailbox, event)
    world.deploy(1)
    world.expect(
        _read_member_ids_names_and_learner_flags(world) == before,
        "a Delete for a nonexistent resource has changed the members",
    )
    _delete_forged_states(world)


def check_other_stack_cannot_change_members(world: FaultWorld, mailbox: ResponseMailbox) -> None:
    """Check that custom resource events with another stack's ID cannot delete or take over this stack's members."""
    events = _resize_and_record_events(world, 2)
    before = _read_member_ids_names_and_learner_flags(world)
    for event in _build_delete_events(events, cluster=world.stack, stack=OTHER_STACK_ID):
        _send_delete_and_check_response(world, mailbox, event)
    world.expect(
        _read_member_ids_names_and_learner_flags(world) == before,
        "another stack's Delete has changed the members",
    )
    cluster_event = next(event for event in events if event["ResourceType"] == CLUSTER_RESOURCE_TYPE)
    response = world.send_custom_resource_event(
        mailbox, {**cluster_event, "StackId": OTHER_STACK_ID, "RequestId": str(uuid.uuid4())}
    )
    world.expect(
        response.get("Status") == "FAILED", f"another stack was given this stack's cluster: {response}"
    )
    world.expect(
        _read_member_ids_names_and_learner_flags(world) == before,
        "another stack's Create has changed the members",
    )
    _delete_forged_states(world)


def _delete_forged_states(world: FaultWorld) -> None:
    """Delete the states that refused events have left, because they would keep the members' names in a later fault."""
    s3, bucket = world.playground.client("s3"), world.playground.get_outputs(world.stack)["SnapshotsBucket"]
    for key in s3.get_paginator("list_objects_v2").paginate(Bucket=bucket).search("Contents[].Key"):
        if key.endswith("/state.json") and key != f"{world.stack}/stacks/{world.stack}/state.json":
            s3.delete_object(Bucket=bucket, Key=key)


def _send_delete_and_check_response(world: FaultWorld, mailbox: ResponseMailbox, event: Event) -> None:
    """Send a Delete event, and expect the response FAILED for a cluster resource and SUCCESS for a member resource.

    A cluster without stored settings is refused because the settings may have been deleted. For a member, there is
    nothing to delete.
    """
    response = world.send_custom_resource_event(mailbox, event)
    refused = response.get("Status") == "FAILED" and "settings.json" in response.get("Reason", "")
    is_expected = (
        refused if event["ResourceType"] == CLUSTER_RESOURCE_TYPE else response.get("Status") == "SUCCESS"
    )
    world.expect(is_expected, f"{event['ResourceType']}: {response}")


def _resize_and_record_events(world: FaultWorld, size: int) -> list[Event]:
    """Resize the cluster, and return the custom resource events that the Lambda function received."""
    world.write_control_file("events")
    world.deploy(size)
    world.expect_stack_status("UPDATE_COMPLETE")
    events = [json.loads(line) for line in world.read_control_file("events")]
    world.remove_control_files("events")
    return events


def _build_delete_events(events: list[Event], *, cluster: str, stack: str) -> list[Event]:
    """Convert recorded custom resource events into Delete events for the same resources, in reverse order.

    Events for the settings resource are left out. The new events use ``cluster`` as their cluster name. They use
    ``stack`` as their stack ID unless it is empty.
    """
    deletions = []
    for event in events:
        properties = {**event["ResourceProperties"], "ClusterName": cluster}
        if event["ResourceType"] == SETTINGS_RESOURCE_TYPE:
            continue
        name = f"{properties['Name']}@{properties['Address']}" if "Name" in properties else "cluster"
        deletions.append(
            {
                **{key: value for key, value in event.items() if key != "OldResourceProperties"},
                "RequestType": "Delete",
                "RequestId": str(uuid.uuid4()),
                "StackId": stack or event["StackId"],
                "PhysicalResourceId": f"{cluster}/{name}",
                "ResourceProperties": properties,
            }
        )
    return deletions[::-1]


def _read_member_ids_names_and_learner_flags(world: FaultWorld) -> list[tuple[int, str, bool]]:
    """Return the ID, the name and the learner flag of each etcd member, sorted by ID."""
    return sorted((member.id, member.name, member.is_learner) for member in world.read_cluster_view().members)


def _build_event_delivery_fault(
    name: str, cause: str, expected_outcome: str, size: int, next_size: int, run: Any
) -> Fault:
    return Fault(name, "answers", cause, expected_outcome, size, next_size, run)


FAULTS = (
    *(
        _build_event_delivery_fault(
            f"answer lost in {resize.name}",
            "the response for the resource Cluster never arrives",
            OUTCOME_DESCRIPTIONS[UPDATE_ROLLBACK_COMPLETE],
            resize.initial_size,
            resize.choose_follow_up_size(UPDATE_ROLLBACK_COMPLETE),
            build_lost_response_scenario(resize),
        )
        for resize in (GROW, SHRINK, REPLACE)
    ),
    _build_event_delivery_fault(
        "answers twice",
        "every response is sent twice",
        "both updates complete",
        1,
        2,
        check_resize_survives_duplicate_responses,
    ),
    *(
        _build_event_delivery_fault(
            f"events at the same time in {resize.name}",
            "two functions get the same event at once",
            OUTCOME_DESCRIPTIONS[UPDATE_COMPLETE],
            resize.initial_size,
            resize.choose_follow_up_size(UPDATE_COMPLETE),
            build_duplicate_invocations_scenario(resize),
        )
        for resize in (GROW, SHRINK, REPLACE)
    ),
    _build_event_delivery_fault(
        "events one after the other",
        "each event of a grow is delivered again, even after a later shrink",
        "the same responses or none, and the membership does not change",
        1,
        2,
        check_replayed_events_change_no_members,
    ),
    _build_event_delivery_fault(
        "Delete for what never was",
        "Delete events arrive for an unknown cluster",
        "nothing changes",
        1,
        2,
        check_deleting_unknown_resources_is_harmless,
    ),
    _build_event_delivery_fault(
        "events of another stack",
        "another stack deletes this stack's member and cluster, and lists its members",
        "nothing changes, and the other stack's member list is refused",
        1,
        1,
        check_other_stack_cannot_change_members,
    ),
)
