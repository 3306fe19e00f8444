"""Fill the database while clients write, and then give all members a larger quota."""

from __future__ import annotations

from contextlib import suppress
from functools import partial

from etcd_resize.errors import EtcdResizeError
from playground.faults.fault import Fault
from playground.faults.mailbox import ResponseMailbox
from playground.faults.rows.resizes import UPDATE_COMPLETE, UPDATE_ROLLBACK_COMPLETE
from playground.faults.world import FaultWorld
from playground.host.waiting import wait_until

SMALL_QUOTA_BYTES, LARGE_QUOTA_BYTES = "100000000", "1000000000"
LARGE_VALUE = "-" * 10**6
"""A value that stays below etcd's request limit of 1.5 MiB."""


def check_larger_quota_clears_nospace_alarm(
    world: FaultWorld, _: ResponseMailbox, *, kill_point: str = ""
) -> None:
    """Fill etcd until it raises the NOSPACE alarm, and check that new members with a larger quota clear the alarm.

    If ``kill_point`` is given, the Lambda function is killed once at that injection point. Otherwise, the scenario
    first checks that an attempt to add a member to the full cluster rolls back.
    """
    size, numbers = world.size, range(1, world.size + 1)
    world.resize(size, QuotaBackendBytes=SMALL_QUOTA_BYTES, **world.build_replacement_parameters(*numbers))
    _fill_database_until_nospace_alarm(world)
    if kill_point:
        world.write_control_file("points", f"{kill_point} kill")
    else:
        world.deploy(size + 1)
        world.expect_stack_status(UPDATE_ROLLBACK_COMPLETE)
        world.expect_error_message("set a larger QuotaBackendBytes")
    with world.resize_in_background(
        size, QuotaBackendBytes=LARGE_QUOTA_BYTES, **world.build_replacement_parameters(*numbers)
    ):
        if kill_point:
            world.wait_for_injection_point(kill_point)
    world.expect_stack_status(UPDATE_COMPLETE)
    world.wait_for_healthy_voters(size)
    world.expect(
        not world.read_cluster_view().alarms, f"etcd still has the alarm {world.read_cluster_view().alarms}"
    )


def _fill_database_until_nospace_alarm(world: FaultWorld) -> None:
    """Write until etcd raises the NOSPACE alarm."""
    with world.connect() as client:
        for number in range(2 * int(SMALL_QUOTA_BYTES) // len(LARGE_VALUE)):
            with suppress(EtcdResizeError):
                if (view := client.observe_cluster()).alarms:
                    break
                client.measure_write_latency(view.voters[0], f"/full/{number}", LARGE_VALUE)
        wait_until(lambda: client.observe_cluster().alarms, f"{world.stack} is full")


def _build_full_database_fault(name: str, kill_point: str = "") -> Fault:
    return Fault(
        name=name,
        group="space",
        cause=f"the alarm NOSPACE is on, and all members are replaced with a larger quota; {name}",
        after="the update completes, and etcd takes writes again",
        size=2,
        next_size=1,
        run=partial(check_larger_quota_clears_nospace_alarm, kill_point=kill_point),
        outage=True,
        pauses=bool(kill_point),
        alone=True,
    )


FAULTS = (
    _build_full_database_fault("a full cluster gets a larger quota while clients write"),
    _build_full_database_fault("a full cluster, killed before-disarm", "before-disarm"),
    _build_full_database_fault("a full cluster, killed after-disarm", "after-disarm"),
)
