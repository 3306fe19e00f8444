"""Combine a resize with a change to the bucket, to etcd's users or to the load. Each of these works alone."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from playground.faults.fault import Fault
from playground.faults.mailbox import ResponseMailbox
from playground.faults.rows.resizes import UPDATE_COMPLETE, UPDATE_ROLLBACK_COMPLETE
from playground.faults.world import FaultWorld

SECRET_NAME = "faults/resizer"  # noqa: S105 - this is only the name of a secret
SMALLEST_INSTANCE_PARAMETERS = {"InstanceType": "t4g.nano"}
LARGE_VALUE, WRITE_COUNT = "-" * 200_000, 2000


def check_rollback_after_state_file_is_deleted(world: FaultWorld, _: ResponseMailbox) -> None:
    """Delete the stack's ``state.json`` from S3 during a resize, and check that no member is added or removed.

    The rollback must fail at first. It must succeed after the scenario has undeleted the object and continued the
    rollback.
    """
    s3, bucket = world.playground.client("s3"), world.playground.get_outputs(world.stack)["SnapshotsBucket"]
    key = f"{world.stack}/stacks/{world.stack}/state.json"
    with world.pause_resize_at("before-add", 3):
        marker = s3.delete_object(Bucket=bucket, Key=key)["VersionId"]
    world.expect_stack_status("UPDATE_ROLLBACK_FAILED")
    world.expect_error_message("run etcd-resize repair")
    world.expect_unchanged_membership()
    s3.delete_object(Bucket=bucket, Key=key, VersionId=marker)
    world.playground.client("cloudformation").continue_update_rollback(StackName=world.stack)
    world.wait_for_stack_operation()
    world.expect_stack_status(UPDATE_ROLLBACK_COMPLETE)


def check_resize_completes_under_large_writes(world: FaultWorld, _: ResponseMailbox) -> None:
    """Check that a member can join a cluster of t4g.nano instances while a client writes large values."""
    world.resize(2, **SMALLEST_INSTANCE_PARAMETERS, **world.build_replacement_parameters(1, 2))
    with world.resize_in_background(3), world.connect() as client:
        member = client.observe_cluster().voters[0]
        for _number in range(WRITE_COUNT):
            client.measure_write_latency(member, "/large", LARGE_VALUE)
    world.expect_stack_status(UPDATE_COMPLETE)


def check_resize_survives_enabling_auth(world: FaultWorld, _: ResponseMailbox) -> None:
    """Enable etcd's authentication during a resize, and check that the Lambda function logs in and finishes.

    Writes fail meanwhile, because the clients of a fault run do not log in.
    """
    world.playground.client("secretsmanager").create_secret(Name=SECRET_NAME, SecretString="secret")
    world.resize(2, EtcdUser="resizer", EtcdPasswordSecret=SECRET_NAME)
    for user in ("root", "resizer"):
        world.run_etcdctl("user", "add", f"{user}:secret")
        world.run_etcdctl("user", "grant-role", user, "root")
    with world.pause_resize_at("before-add", 3):
        world.run_etcdctl("auth", "enable")
    world.expect_stack_status(UPDATE_COMPLETE)
    world.run_etcdctl("--user", "root:secret", "auth", "disable")
    world.wait_for_healthy_voters(3)


def _build_combined_fault(
    name: str,
    cause: str,
    expected_outcome: str,
    next_size: int,
    run: Callable[[FaultWorld, ResponseMailbox], None],
    **options: Any,
) -> Fault:
    return Fault(
        f"a resize while {name}",
        "combined",
        cause,
        expected_outcome,
        2,
        next_size,
        run,
        alone=True,
        **options,
    )


FAULTS = (
    _build_combined_fault(
        "its state is deleted",
        "state.json is deleted before the new member joins",
        "no member is changed, and the rollback succeeds when the object is back",
        3,
        check_rollback_after_state_file_is_deleted,
    ),
    _build_combined_fault(
        "clients write large values",
        "2,000 values of 200 KB on the smallest instances",
        "the update completes",
        2,
        check_resize_completes_under_large_writes,
    ),
    _build_combined_fault(
        "etcd's users are enabled",
        "before the new member joins",
        "the update completes, because the function logs in",
        2,
        check_resize_survives_enabling_auth,
        outage=True,
    ),
)
