"""Test that a stack with RefreshDays moves all members to a newer image by itself, within its limits."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from itertools import groupby
from typing import Any

from playground.faults.fault import Fault
from playground.faults.mailbox import ResponseMailbox
from playground.faults.rows.resizes import UPDATE_COMPLETE, UPDATE_ROLLBACK_COMPLETE
from playground.faults.world import FaultWorld
from playground.host.waiting import wait_until
from playground.load.world import SHORT_TIMEOUT_PARAMETERS

OLD_IMAGE, NEWER_IMAGE, NEWEST_IMAGE = (
    "ami-0fedcba9876543210",
    "ami-0fedcba9876543211",
    "ami-0fedcba9876543212",
)
CONCURRENT_REPORTS = 4
SCHEDULE_TIMEOUT_SECONDS = 70.0
"""How long to wait for the scheduled health report, which runs every minute."""
REPLACEMENT_TIMEOUT_SECONDS = 300.0
"""How long the replacement of all members may take. A busy machine needs up to three minutes."""


def choose_current_hour_as_refresh_window() -> str:
    """Return the current UTC weekday and hour, such as "Monday-14:00", for the stack parameter RefreshHour.

    If less than two minutes of the hour remain, wait for the next hour first.
    """
    wait_until(lambda: datetime.now(UTC).minute < 58, "another hour begins", timeout=125)  # noqa: PLR2004
    return f"{datetime.now(UTC):%A-%H:00}"


def check_scheduled_image_refresh(world: FaultWorld, _: ResponseMailbox) -> None:
    """Publish a newer AMI, and check that the scheduled health check replaces all members without an operator.

    The leadership must move exactly once.
    """
    with _deploy_old_image_and_enable_refresh(world):
        started_at = time.time()
        _write_image_id_to_ssm(world, NEWER_IMAGE)
        wait_until(
            lambda: _get_machine_images(world) == {NEWER_IMAGE},
            "all instances have the newer image",
            SCHEDULE_TIMEOUT_SECONDS + REPLACEMENT_TIMEOUT_SECONDS,
        )
        _wait_for_successful_update_and_healthy_members(world)
        leaders = (view.leader.id for at, view, _ in world.observations if at > started_at and view.leader)
        leader_sequence = [leader for leader, _ in groupby(leaders)]
        world.expect(len(leader_sequence) == 2, f"the leadership moved {len(leader_sequence) - 1} times")  # noqa: PLR2004


def check_concurrent_health_checks_refresh_only_once(world: FaultWorld, _: ResponseMailbox) -> None:
    """Check that the stack is updated only once when several concurrent health checks detect a newer AMI."""
    with _deploy_old_image_and_enable_refresh(world):
        _write_image_id_to_ssm(world, NEWER_IMAGE)
        with ThreadPoolExecutor(CONCURRENT_REPORTS) as threads:
            responses = list(
                threads.map(
                    lambda _number: _invoke_health_check_for_refresh_status(world), range(CONCURRENT_REPORTS)
                )
            )
        world.expect(
            sum(response.startswith("replace") for response in responses) <= 1,
            f"updated more than once: {responses}",
        )
        _wait_for_successful_update_and_healthy_members(world)
        world.expect(_get_machine_images(world) == {NEWER_IMAGE}, "an instance still has the old image")


def check_refresh_waits_while_member_is_down(world: FaultWorld, _: ResponseMailbox) -> None:
    """Check that the automatic move to a newer AMI does not start until a stopped member is healthy again."""
    with _deploy_old_image_and_enable_refresh(world):
        world.kill(2)
        _write_image_id_to_ssm(world, NEWER_IMAGE)
        for _poll in range(3):
            world.expect(
                "must be healthy before" in _invoke_health_check_for_refresh_status(world),
                f"the function did not wait: {_invoke_health_check_for_refresh_status(world)}",
            )
        world.expect(_get_machine_images(world) == {OLD_IMAGE}, "a member was replaced")
        world.restart(2)
        world.wait_for_healthy_voters(3)
        _invoke_health_check_for_refresh_status(world)
        wait_until(
            lambda: _get_machine_images(world) == {NEWER_IMAGE},
            "all instances have the newer image",
            REPLACEMENT_TIMEOUT_SECONDS,
        )
        _wait_for_successful_update_and_healthy_members(world)


def check_unbootable_image_rolls_back_without_retry(world: FaultWorld, _: ResponseMailbox) -> None:
    """Publish an AMI that does not boot, and check that the automatic update to that AMI rolls back.

    The stack must not try again until an operator's update has succeeded and another AMI has been published.
    """
    with _deploy_old_image_and_enable_refresh(world):
        world.resize(3, **SHORT_TIMEOUT_PARAMETERS)
        world.write_control_file("never-boot")
        _write_image_id_to_ssm(world, NEWER_IMAGE)
        wait_until(
            lambda: (
                _invoke_health_check_for_refresh_status(world).startswith("replace")
                or world.status == UPDATE_ROLLBACK_COMPLETE
            ),
            "the refresh was attempted",
            REPLACEMENT_TIMEOUT_SECONDS,
        )
        world.wait_for_stack_operation()
        world.expect_stack_status(UPDATE_ROLLBACK_COMPLETE)
        world.expect(
            "until an update succeeds" in _invoke_health_check_for_refresh_status(world),
            f"the function did not wait: {_invoke_health_check_for_refresh_status(world)}",
        )
        world.remove_control_files("never-boot")
        world.deploy(3, **world.timeout_parameters, RefreshHour=choose_current_hour_as_refresh_window())
        world.expect_stack_status(UPDATE_COMPLETE)
        for _poll in range(3):
            response = _invoke_health_check_for_refresh_status(world)
            world.expect(
                f"get the image {NEWER_IMAGE} before" in response, f"the image was tried again: {response}"
            )
        world.expect(_get_machine_images(world) == {OLD_IMAGE}, "a member was replaced")
        _write_image_id_to_ssm(world, NEWEST_IMAGE)
        _invoke_health_check_for_refresh_status(world)
        wait_until(
            lambda: _get_machine_images(world) == {NEWEST_IMAGE},
            "all instances have the newest image",
            REPLACEMENT_TIMEOUT_SECONDS,
        )
        _wait_for_successful_update_and_healthy_members(world)


@contextlib.contextmanager
def _deploy_old_image_and_enable_refresh(world: FaultWorld) -> Iterator[None]:
    """Enable the automatic replacement of members with outdated AMIs while the ``with`` block runs.

    First give the stack a service role, and replace all members with instances of ``OLD_IMAGE``. After the block,
    remove all fault injection rules and disable the feature.
    """
    _write_image_id_to_ssm(world, OLD_IMAGE)
    role = world.playground.create_admin_role_for_cloudformation(f"{world.stack}-deployer")
    parameters = {"ImageId": f"/{world.stack}/image", "Members": "green"}
    world.playground.start_stack_update(world.stack, parameters, RoleARN=role)
    world.wait_for_stack_operation()
    world.expect_stack_status(UPDATE_COMPLETE)
    world.deploy(world.size, RefreshDays="1", RefreshHour=choose_current_hour_as_refresh_window())
    world.expect_stack_status(UPDATE_COMPLETE)
    yield
    world.reset_control_files()
    world.deploy(world.size, RefreshDays="0")


def _write_image_id_to_ssm(world: FaultWorld, image: str) -> None:
    """Write an AMI ID to the SSM parameter from which the stack reads its image."""
    ssm, name = world.playground.client("ssm"), f"/{world.stack}/image"
    ssm.put_parameter(Name=name, Value=image, Type="String", DataType="aws:ec2:image", Overwrite=True)
    # The health function may read only the parameters that have this tag.
    tags = [{"Key": "etcd-resize", "Value": "image"}]
    ssm.add_tags_to_resource(ResourceType="Parameter", ResourceId=name, Tags=tags)


def _invoke_health_check_for_refresh_status(world: FaultWorld) -> str:
    """Invoke the health check Lambda function, and return its message about moving the members to a newer AMI.

    The invocation can start a stack update.
    """
    return str(world.playground.invoke_function(world.stack, "Watch/ClusterHealth")["refreshing"])


def _get_machine_images(world: FaultWorld) -> set[str]:
    return {machine.image for machine in world.machines}


def _wait_for_successful_update_and_healthy_members(world: FaultWorld) -> None:
    """Wait for the update to end, check that it succeeded, and wait until all members are healthy."""
    world.wait_for_stack_operation()
    world.expect_stack_status(UPDATE_COMPLETE)
    world.wait_for_healthy_voters(world.size)


def _build_image_refresh_fault(name: str, cause: str, expected_outcome: str, run: Any) -> Fault:
    return Fault(f"images are old, {name}", "refreshing", cause, expected_outcome, 3, 2, run, alone=True)


FAULTS = (
    _build_image_refresh_fault(
        "and a newer one is published",
        "SSM names another image, and only the schedule runs",
        "all members are replaced, and the leadership moves once",
        check_scheduled_image_refresh,
    ),
    _build_image_refresh_fault(
        "and several reports come at once",
        "SSM names another image, and the function runs four times at the same time",
        "the stack is updated once",
        check_concurrent_health_checks_refresh_only_once,
    ),
    _build_image_refresh_fault(
        "and a member is down",
        "its instance has no power when SSM names another image",
        "nothing is changed until it is healthy",
        check_refresh_waits_while_member_is_down,
    ),
    _build_image_refresh_fault(
        "and the newer one does not boot",
        "SSM names another image, and no instance boots",
        "rolled back, and not retried until there is another image",
        check_unbootable_image_rolls_back_without_retry,
    ),
)
