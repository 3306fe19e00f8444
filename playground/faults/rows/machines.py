"""Inject a broken new instance or a skewed clock. Each rule stays in effect until the update has ended."""

from __future__ import annotations

import os
import time
import urllib.request
from collections.abc import Callable
from email.utils import parsedate_to_datetime
from typing import Any

from etcd_resize.model.urls import build_client_url
from playground.faults import clock
from playground.faults.fault import Fault
from playground.faults.mailbox import ResponseMailbox
from playground.faults.rows.resizes import UPDATE_COMPLETE, UPDATE_ROLLBACK_COMPLETE
from playground.faults.world import FaultWorld
from playground.load.world import SHORT_TIMEOUT_PARAMETERS, SHORT_TIMEOUT_SECONDS

SLOW_BOOT_SECONDS = 8
"""The boot time of an instance that is slow, but still ready before the timeout."""
LATE_BOOT_SECONDS = 60
"""The boot time of an instance that misses the short timeout, even if the wait for it begins late."""
SECONDS_PER_HOUR = 3600
CLOCK_TOLERANCE_SECONDS = 60
"""How far the measured clock offset may differ from the requested one."""


def build_broken_instance_scenario(
    control_file: str, rule: str, expected_status: str, error_message: str = "", **parameters: str
) -> Callable[[FaultWorld, ResponseMailbox], None]:
    """Return a test scenario that grows the cluster to two members while the new instance is broken or slow.

    The scenario writes the fault injection ``rule`` into ``control_file``. If ``error_message`` is given, the stack
    must report that message and the membership must not change.
    """

    def run(world: FaultWorld, _: ResponseMailbox) -> None:
        world.write_control_file(control_file, rule.format(name=f"{world.stack}-2"))
        world.deploy(2, **parameters)
        world.expect_stack_status(expected_status)
        if error_message:
            world.expect_error_message(error_message.format(name=f"{world.stack}-2"))
            world.expect_unchanged_membership()

    return run


def check_resize_survives_skewed_machine_clock(world: FaultWorld, _: ResponseMailbox) -> None:
    """Check that a member with a wrong clock can join the cluster, become the leader, and be removed again.

    The scenario runs twice, with the clock an hour ahead and an hour behind.
    """
    for seconds in (SECONDS_PER_HOUR, -SECONDS_PER_HOUR):
        world.write_control_file("machines", f"{world.stack}-2 clock {seconds}")
        world.deploy(2)
        world.expect_stack_status(UPDATE_COMPLETE)
        offset = _read_member_clock(world, 2) - time.time()
        world.expect(
            abs(offset - seconds) < CLOCK_TOLERANCE_SECONDS, f"its clock is {offset:.0f} s off, not {seconds}"
        )
        world.make_leader(2)
        world.deploy(1)
        world.expect_stack_status(UPDATE_COMPLETE)


def _read_member_clock(world: FaultWorld, number: int) -> float:
    """Return the time in the Date header of a member's HTTP response, in seconds since the epoch."""
    url = build_client_url(world.get_machine(number).address, tls=world.tls)
    with urllib.request.urlopen(f"{url}/health", timeout=5, context=world.create_ssl_context()) as response:  # noqa: S310 - the scheme is http or https
        return parsedate_to_datetime(response.headers["Date"]).timestamp()


def check_resize_survives_skewed_lambda_clock(world: FaultWorld, _: ResponseMailbox) -> None:
    """Check that resizes succeed while the Lambda function's clock is an hour ahead or an hour behind."""
    for size, seconds in ((2, "3600"), (1, "-3600"), (2, "0"), (1, "3600")):
        world.write_control_file("clock", seconds)
        world.deploy(size)
        world.expect_stack_status(UPDATE_COMPLETE)


def _get_tmpfs_skip_reason() -> str:
    return "" if os.geteuid() == 0 else "giving a machine its own small disk needs root (unshare, tmpfs)"


def _build_broken_instance_fault(
    name: str,
    cause: str,
    expected_outcome: str,
    next_size: int,
    run: Callable[[FaultWorld, ResponseMailbox], None],
    **options: Any,
) -> Fault:
    return Fault(name, "machines", cause, expected_outcome, 1, next_size, run, **options)


FAULTS = (
    _build_broken_instance_fault(
        "the instance never boots",
        "its image does not come up",
        "rolled back with an error message, etcd is not touched",
        2,
        build_broken_instance_scenario(
            "never-boot",
            "",
            UPDATE_ROLLBACK_COMPLETE,
            "{name} does not answer yet",
            **SHORT_TIMEOUT_PARAMETERS,
        ),
    ),
    _build_broken_instance_fault(
        "the instance cannot install etcd",
        "apt-get does not find the package",
        "rolled back with apt-get's error message, etcd is not touched",
        2,
        build_broken_instance_scenario(
            "install-fails",
            "{name} E: Unable to locate package etcd",
            UPDATE_ROLLBACK_COMPLETE,
            "{name} could not install etcd: E: Unable to locate",
        ),
    ),
    _build_broken_instance_fault(
        "the instance is late",
        f"etcd is installed after {SLOW_BOOT_SECONDS} s",
        "the update completes",
        1,
        build_broken_instance_scenario("boot-seconds", str(SLOW_BOOT_SECONDS), UPDATE_COMPLETE),
    ),
    _build_broken_instance_fault(
        "the instance is too late",
        f"etcd is installed after {LATE_BOOT_SECONDS} s of {SHORT_TIMEOUT_SECONDS}",
        "rolled back with an error message, etcd is not touched",
        2,
        build_broken_instance_scenario(
            "boot-seconds",
            str(LATE_BOOT_SECONDS),
            UPDATE_ROLLBACK_COMPLETE,
            "{name} is still installing etcd",
            **SHORT_TIMEOUT_PARAMETERS,
        ),
    ),
    _build_broken_instance_fault(
        "etcd never starts",
        "it is told to join, and hangs",
        "rolled back with an error message, no learner was added",
        2,
        build_broken_instance_scenario(
            "machines", "{name} never", UPDATE_ROLLBACK_COMPLETE, "{name} cannot reach the other members"
        ),
    ),
    _build_broken_instance_fault(
        "etcd crashes in a loop",
        "it is killed 0.1 s after each of its starts",
        "rolled back",
        2,
        build_broken_instance_scenario("machines", "{name} loop 0.1", UPDATE_ROLLBACK_COMPLETE),
    ),
    _build_broken_instance_fault(
        "the disk is full",
        "the data directory is a disk of 2 MB",
        "rolled back",
        2,
        build_broken_instance_scenario("machines", "{name} full", UPDATE_ROLLBACK_COMPLETE),
        skip=_get_tmpfs_skip_reason,
    ),
    Fault(
        "a machine's clock is an hour off",
        "machines",
        "one hour ahead, then one behind, while its member is the leader",
        "every resize works",
        1,
        2,
        check_resize_survives_skewed_machine_clock,
        skip=clock.get_unsupported_reason,
    ),
    Fault(
        "the function's clock is an hour off",
        "machines",
        "one hour ahead, one behind, in turn",
        "every resize works",
        1,
        2,
        check_resize_survives_skewed_lambda_clock,
    ),
)
