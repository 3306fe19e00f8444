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

OLD_IMAGE, NEWER_IMAGE, NEWEST_IMAGE = (
    "ami-0fedcba9876543210",
    "ami-0fedcba9876543211",
    "ami-0fedcba9876543212",
)
CONCURRENT_REPORTS = 4
SCHEDULE_TIMEOUT_SECONDS = 70.0
"""How long to wait for the scheduled health report, which runs every minute."""
REPLACEMENT_TIMEOUT_SECONDS = 120.0


def get_current_refresh_hour() -> str:
    """Return the current hour as a value for RefreshHour, after waiting for the next if under two minutes remain."""
    wait_until(lambda: datetime.now(UTC).minute < 58, "another hour begins", timeout=125)  # noqa: PLR2004
    return f"{datetime.now(UTC):%A-%H:00}"


def publish_image_and_wait(world: FaultWorld, _: ResponseMailbox) -> None:
    """Publish a newer image, and check that the schedule alone replaces all members with one leader change."""
    with _enable_image_refresh(world):
        started_at = time.time()
        _publish_image(world, NEWER_IMAGE)
        wait_until(
            lambda: _get_machine_images(world) == {NEWER_IMAGE},
            "all instances have the newer image",
            SCHEDULE_TIMEOUT_SECONDS + REPLACEMENT_TIMEOUT_SECONDS,
        )
        _expect_completed_update(world)
        leaders = (view.leader.id for at, view, _ in world.observations if at > started_at and view.leader)
        leader_sequence = [leader for leader, _ in groupby(leaders)]
        world.expect(len(leader_sequence) == 2, f"the leadership moved {len(leader_sequence) - 1} times")  # noqa: PLR2004


def refresh_with_concurrent_reports(world: FaultWorld, _: ResponseMailbox) -> None:
    """Check that the stack is updated only once when several health reports detect a newer image at once."""
    with _enable_image_refresh(world):
        _publish_image(world, NEWER_IMAGE)
        with ThreadPoolExecutor(CONCURRENT_REPORTS) as threads:
            responses = list(
                threads.map(lambda _number: _run_health_report(world), range(CONCURRENT_REPORTS))
            )
        world.expect(
            sum(response.startswith("replace") for response in responses) <= 1,
            f"updated more than once: {responses}",
        )
        _expect_completed_update(world)
        world.expect(_get_machine_images(world) == {NEWER_IMAGE}, "an instance still has the old image")


def refresh_with_member_down(world: FaultWorld, _: ResponseMailbox) -> None:
    """Check that the stack replaces its members only after a member that is down has become healthy again."""
    with _enable_image_refresh(world):
        world.kill(2)
        _publish_image(world, NEWER_IMAGE)
        for _poll in range(3):
            world.expect(
                "must be healthy before" in _run_health_report(world),
                f"the function did not wait: {_run_health_report(world)}",
            )
        world.expect(_get_machine_images(world) == {OLD_IMAGE}, "a member was replaced")
        world.restart(2)
        world.wait_for_healthy_voters(3)
        _run_health_report(world)
        wait_until(
            lambda: _get_machine_images(world) == {NEWER_IMAGE},
            "all instances have the newer image",
            REPLACEMENT_TIMEOUT_SECONDS,
        )
        _expect_completed_update(world)


def refresh_to_unbootable_image(world: FaultWorld, _: ResponseMailbox) -> None:
    """Publish an image that does not boot, and check that the stack rolls back.

    The stack must then wait for an operator's update, and after that for another image.
    """
    with _enable_image_refresh(world):
        world.write_control_file("never-boot")
        _publish_image(world, NEWER_IMAGE)
        wait_until(
            lambda: (
                _run_health_report(world).startswith("replace") or world.status == UPDATE_ROLLBACK_COMPLETE
            ),
            "the refresh was attempted",
            REPLACEMENT_TIMEOUT_SECONDS,
        )
        world.wait_until_idle()
        world.expect_status(UPDATE_ROLLBACK_COMPLETE)
        world.expect(
            "until an update succeeds" in _run_health_report(world),
            f"the function did not wait: {_run_health_report(world)}",
        )
        world.remove_control_files("never-boot")
        world.deploy(3, SnapshotRetentionDays="15", RefreshHour=get_current_refresh_hour())
        world.expect_status(UPDATE_COMPLETE)
        for _poll in range(3):
            response = _run_health_report(world)
            world.expect(
                f"get the image {NEWER_IMAGE} before" in response, f"the image was tried again: {response}"
            )
        world.expect(_get_machine_images(world) == {OLD_IMAGE}, "a member was replaced")
        _publish_image(world, NEWEST_IMAGE)
        _run_health_report(world)
        wait_until(
            lambda: _get_machine_images(world) == {NEWEST_IMAGE},
            "all instances have the newest image",
            REPLACEMENT_TIMEOUT_SECONDS,
        )
        _expect_completed_update(world)


@contextlib.contextmanager
def _enable_image_refresh(world: FaultWorld) -> Iterator[None]:
    """Give the stack a service role, and enable image refreshes in the current hour while the block runs."""
    _publish_image(world, OLD_IMAGE)
    role = world.playground.create_service_role(f"{world.stack}-deployer")
    parameters = {"ImageId": f"/{world.stack}/image", "Members": "green"}
    world.playground.start_update(world.stack, parameters, RoleARN=role)
    world.wait_until_idle()
    world.expect_status(UPDATE_COMPLETE)
    world.deploy(world.size, RefreshDays="1", RefreshHour=get_current_refresh_hour())
    world.expect_status(UPDATE_COMPLETE)
    yield
    world.reset_control_files()
    world.deploy(world.size, RefreshDays="0")


def _publish_image(world: FaultWorld, image: str) -> None:
    """Publish this image in the SSM parameter that the stack reads."""
    world.playground.client("ssm").put_parameter(
        Name=f"/{world.stack}/image", Value=image, Type="String", DataType="aws:ec2:image", Overwrite=True
    )


def _run_health_report(world: FaultWorld) -> str:
    """Run an extra health report outside the schedule, and return its message about image refreshes."""
    return str(world.playground.invoke_function(world.stack, "Watch/ClusterHealth")["refreshing"])


def _get_machine_images(world: FaultWorld) -> set[str]:
    return {machine.image for machine in world.machines}


def _expect_completed_update(world: FaultWorld) -> None:
    """Wait for the update to end, check that it succeeded, and wait until all members are healthy."""
    world.wait_until_idle()
    world.expect_status(UPDATE_COMPLETE)
    world.wait_for_healthy_voters(world.size)


def _build_fault(name: str, cause: str, expected_outcome: str, run: Any) -> Fault:
    return Fault(f"images are old, {name}", "refreshing", cause, expected_outcome, 3, 2, run, alone=True)


FAULTS = (
    _build_fault(
        "and a newer one is published",
        "SSM names another image, and only the schedule runs",
        "all members are replaced, and the leadership moves once",
        publish_image_and_wait,
    ),
    _build_fault(
        "and several reports come at once",
        "SSM names another image, and the function runs four times at the same time",
        "the stack is updated once",
        refresh_with_concurrent_reports,
    ),
    _build_fault(
        "and a member is down",
        "its instance has no power when SSM names another image",
        "nothing is changed until it is healthy",
        refresh_with_member_down,
    ),
    _build_fault(
        "and the newer one does not boot",
        "SSM names another image, and no instance boots",
        "rolled back, and not retried until there is another image",
        refresh_to_unbootable_image,
    ),
)
