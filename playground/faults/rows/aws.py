"""Make EC2 and S3 deny, drop or delay calls. Each rule stays in effect until the update has ended."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from playground.faults.checks import check_saved_writes
from playground.faults.fault import Fault
from playground.faults.mailbox import ResponseMailbox
from playground.faults.names import find_name_violations
from playground.faults.world import FaultWorld

UNPROTECT_CALL = "DisableApiTermination.Value=false"
UNREACHABLE_MESSAGE = "AWS gave no answer"
UPDATE_COMPLETE, UPDATE_ROLLBACK_COMPLETE = "UPDATE_COMPLETE", "UPDATE_ROLLBACK_COMPLETE"


def build_failing_aws_calls_scenario(
    size: int,
    match: str,
    action: str,
    expected_status: str,
    error_message: str = "",
    *,
    seconds: float = 0,
    point: str = "",
) -> Callable[[FaultWorld, ResponseMailbox], None]:
    """Return a test scenario that resizes the cluster while AWS requests that contain ``match`` fail or are slow.

    The fault applies from the start, or from the injection point ``point`` if one is given. The scenario checks the
    stack's status and error message.
    """

    def run(world: FaultWorld, _: ResponseMailbox) -> None:
        rule = world.build_aws_call_fault_rule(match.replace("BUCKET", f"/{world.stack}/"), action, seconds)
        if point:
            with world.pause_resize_at(point, size):
                world.write_control_file("calls", rule)
        else:
            world.write_control_file("calls", rule)
            world.deploy(size)
        world.expect_stack_status(expected_status)
        if error_message:
            world.expect_error_message(error_message)

    return run


def build_state_file_access_denied_scenario(
    size: int, point: str
) -> Callable[[FaultWorld, ResponseMailbox], None]:
    """Return a test scenario in which S3 starts to deny access to ``state.json`` when a resize reaches ``point``.

    The update must roll back. Access is restored once the Lambda function has reported the failure, because the
    rollback needs the state.
    """

    def run(world: FaultWorld, _: ResponseMailbox) -> None:
        with world.pause_resize_at(point, size):
            world.write_control_file("calls", world.build_aws_call_fault_rule("/state.json", "refuse"))
            world.write_control_file("go-on")
            world.wait_for_journal_record("answer", resource="Custom::EtcdCluster", status="FAILED")
            world.remove_control_files("calls")
        world.expect_stack_status(UPDATE_ROLLBACK_COMPLETE)
        world.expect_error_message("in the bucket")

    return run


def check_deletion_fails_if_snapshot_is_denied(world: FaultWorld, _: ResponseMailbox) -> None:
    """Check that a stack's deletion fails and its instances keep running if S3 rejects the final etcd snapshot.

    The scenario then saves a snapshot by hand and forces the deletion, as docs/incidents/failed-deletion.md describes.
    """
    size = world.size
    world.write_control_file("calls", world.build_aws_call_fault_rule(f"/{world.stack}/snapshots/", "refuse"))
    world.try_delete()
    world.expect_stack_status("DELETE_FAILED")
    world.expect_error_message("cannot store")
    world.try_delete()  # `sam delete` also retries immediately.
    world.expect_stack_status("DELETE_FAILED")
    protected = [machine for machine in world.machines if machine.state == "running" and machine.protected]
    world.expect(len(protected) == size, f"{len(protected)} of {size} instances run and are protected")
    world.write_stream.stop()
    snapshot_path = world.playground.directory / f"{world.stack}.db"
    world.run_etcdctl("snapshot", "save", str(snapshot_path), endpoint=world.endpoints[0])
    check_saved_writes(world, snapshot_path.read_bytes())
    groups = world.playground.client("ec2").describe_security_groups()["SecurityGroups"]
    peer_rules = [
        rule
        for group in groups
        for rule in group["IpPermissions"]
        for pair in rule["UserIdGroupPairs"]
        if pair["GroupId"] == group["GroupId"] and f" {world.stack}" in group["Description"]
    ]
    world.expect(peer_rules, "the security group no longer lets the members reach each other")
    world.problems += find_name_violations(world)
    world.finish_failed_deletion()
    world.expect(not world.machines, f"machines are left: {[leftover.name for leftover in world.machines]}")


def _build_aws_failure_fault(
    name: str, expected_outcome: str, size: int, next_size: int, run: Any, *, alone: bool = False
) -> Fault:
    return Fault(name, "aws", name, expected_outcome, size, next_size, run, alone=alone)


MEMBER_OBJECTS = "BUCKETmembers/"
SNAPSHOT_OBJECTS = "BUCKETsnapshots/20"
"""A snapshot's name begins with its year. The preflight's test upload into the same folder must still succeed."""
DESCRIBE_INSTANCES_CALL = "Action=DescribeInstances&"
FAULTS = (
    _build_aws_failure_fault(
        "EC2 cannot be reached before a grow",
        "refused before anything is created",
        1,
        2,
        build_failing_aws_calls_scenario(
            2, "DescribeImages", "unreachable", UPDATE_ROLLBACK_COMPLETE, UNREACHABLE_MESSAGE, seconds=1
        ),
        # Soon after a resize from two members to one, this update would look like its rollback.
        alone=True,
    ),
    _build_aws_failure_fault(
        "EC2 does not say whose the instance is",
        "rolled back, no learner was added",
        1,
        2,
        build_failing_aws_calls_scenario(
            2,
            DESCRIBE_INSTANCES_CALL,
            "refuse",
            UPDATE_ROLLBACK_COMPLETE,
            "cannot look up the instance",
            point="before-order",
        ),
    ),
    _build_aws_failure_fault(
        "EC2 refuses the protection",
        "rolled back: the learner leaves again",
        1,
        2,
        build_failing_aws_calls_scenario(
            2,
            "InstanceId=i-",
            "refuse",
            UPDATE_ROLLBACK_COMPLETE,
            "cannot turn on the termination protection of",
            point="before-protect",
        ),
    ),
    _build_aws_failure_fault(
        "EC2 cannot be reached at the protection",
        "rolled back: the learner leaves again",
        1,
        2,
        build_failing_aws_calls_scenario(
            2,
            "InstanceId=i-",
            "unreachable",
            UPDATE_ROLLBACK_COMPLETE,
            UNREACHABLE_MESSAGE,
            seconds=1,
            point="before-protect",
        ),
    ),
    _build_aws_failure_fault(
        "EC2 is slow at the protection",
        "the update completes",
        1,
        1,
        build_failing_aws_calls_scenario(2, "InstanceId=i-", "slow", UPDATE_COMPLETE, seconds=1),
    ),
    _build_aws_failure_fault(
        "EC2 refuses to lift the protection",
        "rolled back: the member is back",
        2,
        1,
        build_failing_aws_calls_scenario(
            1,
            UNPROTECT_CALL,
            "refuse",
            UPDATE_ROLLBACK_COMPLETE,
            "cannot turn off the termination protection",
        ),
    ),
    _build_aws_failure_fault(
        "EC2 cannot be reached at the lifting",
        "rolled back: the member is back",
        2,
        1,
        build_failing_aws_calls_scenario(
            1, UNPROTECT_CALL, "unreachable", UPDATE_ROLLBACK_COMPLETE, UNREACHABLE_MESSAGE, seconds=1
        ),
    ),
    _build_aws_failure_fault(
        "EC2 is slow at the lifting",
        "the update completes",
        2,
        2,
        build_failing_aws_calls_scenario(1, UNPROTECT_CALL, "slow", UPDATE_COMPLETE, seconds=1),
    ),
    _build_aws_failure_fault(
        "S3 refuses what a member is made of",
        "refused before an instance is created",
        1,
        2,
        build_failing_aws_calls_scenario(
            2, MEMBER_OBJECTS, "refuse", UPDATE_ROLLBACK_COMPLETE, "in the bucket"
        ),
    ),
    _build_aws_failure_fault(
        "S3 refuses the turn",
        "refused before etcd is touched",
        1,
        2,
        build_state_file_access_denied_scenario(2, "before-turn"),
    ),
    _build_aws_failure_fault(
        "S3 refuses the state after the add",
        "rolled back: the learner is removed",
        1,
        2,
        build_state_file_access_denied_scenario(2, "after-add"),
    ),
    _build_aws_failure_fault(
        "S3 refuses the state after a removal",
        "rolled back: the member is back",
        2,
        1,
        build_state_file_access_denied_scenario(1, "after-remove"),
    ),
    _build_aws_failure_fault(
        "S3 refuses the snapshot",
        "refused, no member was removed",
        2,
        1,
        build_failing_aws_calls_scenario(
            1, SNAPSHOT_OBJECTS, "refuse", UPDATE_ROLLBACK_COMPLETE, "cannot store"
        ),
    ),
    Fault(
        "S3 refuses the last snapshot of a stack",
        "aws",
        "S3 refuses the snapshot with which the deletion of a stack begins",
        "the instances keep serving, a manual snapshot has every key, and then the stack can be deleted",
        2,
        0,
        check_deletion_fails_if_snapshot_is_denied,
        outage=True,
        ends_deleted=True,
    ),
    _build_aws_failure_fault(
        "S3 is slow in a grow",
        "the update completes",
        1,
        1,
        build_failing_aws_calls_scenario(2, "BUCKET", "slow", UPDATE_COMPLETE, seconds=0.3),
    ),
    _build_aws_failure_fault(
        "S3 is slow in a shrink",
        "the update completes",
        2,
        2,
        build_failing_aws_calls_scenario(1, "BUCKET", "slow", UPDATE_COMPLETE, seconds=0.3),
    ),
)
