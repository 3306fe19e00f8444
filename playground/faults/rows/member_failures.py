"""Kill, hang or isolate members while others join and leave, and make the cluster lose its quorum."""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Callable
from typing import Any

from playground.faults.checks import check_last_snapshot
from playground.faults.fault import Fault
from playground.faults.mailbox import ResponseMailbox
from playground.faults.rows.resizes import (
    GROW,
    GROW_FROM_THREE,
    OUTCOME_DESCRIPTIONS,
    REPLACE_ONE_OF_THREE,
    SHRINK,
    SHRINK_FROM_THREE,
    UPDATE_COMPLETE,
    UPDATE_ROLLBACK_COMPLETE,
    Resize,
    read_member_ids,
)
from playground.faults.world import FaultWorld
from playground.load.client_bundle import get_bucket_name
from playground.load.world import SHORT_TIMEOUT_PARAMETERS
from playground.machines import machines
from playground.machines.machines import Machine

DOWNTIME_SECONDS = 3.0
"""How long a machine stays broken if it recovers in time."""
POINTS_BEFORE_JOIN = ("before-order", "before-add")
"""The points at which the function waits for a dead new instance until TimeoutSeconds have passed."""

VictimSelector = Callable[[FaultWorld, Machine], Machine]
"""A function that selects the machine to break. It receives the leaving member's machine, or the first if none
leaves."""


def build_machine_selector(member_number: int) -> VictimSelector:
    """Return a callback that tells a scenario to break the machine of the member with this number."""
    return lambda world, _: world.get_machine(member_number)


def select_leaving_machine(_: FaultWorld, leaving_machine: Machine) -> Machine:
    """Return the machine of the member that is leaving the cluster, so that the scenario breaks that machine."""
    return leaving_machine


def select_replacement_machine(world: FaultWorld, leaving_machine: Machine) -> Machine:
    """Return the new machine that replaces ``leaving_machine``, so that the scenario breaks the new machine."""
    return next(
        machine
        for machine in world.machines
        if machine.name == leaving_machine.name and machine.instance != leaving_machine.instance
    )


def build_machine_failure_scenario(
    resize: Resize,
    point: str,
    select_victim: VictimSelector,
    failure: str,
    expected_status: str,
    *,
    recovers: bool,
    leader_number: int = 0,
) -> Callable[[FaultWorld, ResponseMailbox], None]:
    """Return a test scenario that pauses a resize at ``point``, and kills, freezes or isolates one machine.

    The scenario checks that the stack ends in ``expected_status``. If ``recovers`` is true, the machine is repaired
    a few seconds after the resize has resumed. Otherwise, it is repaired after the update has ended.
    """

    def run(world: FaultWorld, _: ResponseMailbox) -> None:
        leaving_number = resize.replaced or (resize.initial_size if resize.size < resize.initial_size else 0)
        world.make_leader(leader_number or leaving_number or 1)
        leaving_machine = world.get_machine(leaving_number or 1)
        parameters = resize.build_replacement_parameters(world)
        if expected_status == UPDATE_ROLLBACK_COMPLETE and point in POINTS_BEFORE_JOIN:
            parameters |= SHORT_TIMEOUT_PARAMETERS
        with contextlib.ExitStack() as cleanup:
            with world.pause_resize_at(point, resize.size, **parameters):
                machine = select_victim(world, leaving_machine)
                repair = world.break_machine(machine, failure)
                if recovers:
                    world.write_control_file("go-on")
                    time.sleep(DOWNTIME_SECONDS)
                    repair()
                else:
                    cleanup.callback(repair)
            world.expect_stack_status(expected_status)
        world.wait_for_healthy_voters(
            resize.size if expected_status == UPDATE_COMPLETE else resize.initial_size
        )

    return run


def build_resize_with_dead_members_scenario(
    dead: tuple[int, ...], size: int, expected_status: str, error_message: str = "", *, restart: bool = True
) -> Callable[[FaultWorld, ResponseMailbox], None]:
    """Return a test scenario that kills the members with the numbers in ``dead``, and then resizes the cluster.

    The scenario checks the stack's status and error message. If ``restart`` is true, the dead members are restarted
    after the update has ended.
    """

    def run(world: FaultWorld, _: ResponseMailbox) -> None:
        world.make_leader(1 if 1 not in dead else max(set(range(1, world.size + 1)) - set(dead)))
        world.kill(*dead)
        world.deploy(size, **({} if expected_status == UPDATE_COMPLETE else SHORT_TIMEOUT_PARAMETERS))
        world.expect_stack_status(expected_status)
        if error_message:
            world.expect_error_message(error_message)
        if restart:
            world.restart(*dead)

    return run


def check_wiped_member_stays_down_and_is_replaceable(world: FaultWorld, _: ResponseMailbox) -> None:
    """Check that etcd does not start on a member that has lost its data, and that the member can be replaced.

    The scenario powers off all three machines, moves the first member's data away, and restarts that member before
    the others.
    """
    world.kill(1, 2, 3)
    first = world.get_machine(1)
    data = first.folder / "root/var/lib/etcd/default/member"
    data.rename(data.with_name("elsewhere"))
    machines.restart(first)
    time.sleep(DOWNTIME_SECONDS)
    world.expect(not data.exists(), "etcd started without its data")
    world.restart(2, 3)
    world.deploy(3, **world.build_replacement_parameters(1))
    world.expect_stack_status(UPDATE_COMPLETE)
    world.wait_for_healthy_voters(3)


def build_quorum_loss_scenario(*, recovers: bool) -> Callable[[FaultWorld, ResponseMailbox], None]:
    """Return a test scenario in which two of three members die just before a resize removes the third.

    If ``recovers`` is true, the two members restart in time and the update must complete. Otherwise, the update
    must roll back.
    """

    def run(world: FaultWorld, _: ResponseMailbox) -> None:
        world.make_leader(3)
        with world.pause_resize_at("before-remove", 2):
            world.kill(1, 2)
            if recovers:
                world.write_control_file("go-on")
                time.sleep(DOWNTIME_SECONDS)
                world.restart(1, 2)
        world.expect_stack_status(UPDATE_COMPLETE if recovers else UPDATE_ROLLBACK_COMPLETE)
        if not recovers:
            world.restart(1, 2)
        world.wait_for_healthy_voters(2 if recovers else 3)
        world.run_health_check()  # A rollback without a quorum leaves the DNS records to the health check.

    return run


def build_death_after_promotion_scenario(
    *, kill_function: bool
) -> Callable[[FaultWorld, ResponseMailbox], None]:
    """Return a test scenario that grows a cluster to two members and kills the new member after its promotion.

    The cluster then has no quorum. The update must roll back and keep the new member's instance. If
    ``kill_function`` is true, the Lambda function is killed as well.
    """

    def run(world: FaultWorld, _: ResponseMailbox) -> None:
        world.write_control_file("points", f"after-promote {'kill' if kill_function else 'pause'}")
        if kill_function:
            world.remove_control_files("retries")
        with world.resize_in_background(2):
            world.wait_for_injection_point("after-promote")
            world.kill(2)
            if kill_function:
                world.time_out_custom_resource_event()
        world.expect_stack_status(UPDATE_ROLLBACK_COMPLETE)
        protected = [
            machine for machine in world.machines if machine.name == f"{world.stack}-2" and machine.protected
        ]
        world.expect(protected, "the instance of a voter was not kept")
        for machine in protected:
            world.power_on(machine)
        world.wait_for_healthy_voters(2)
        world.run_health_check()  # A rollback without a quorum leaves the DNS records to the health check.

    return run


def check_deletion_without_quorum_saves_survivor(world: FaultWorld, _: ResponseMailbox) -> None:
    """Check that the deletion of a cluster that has lost one of its two members saves the data of the other."""
    bucket = get_bucket_name(world.playground, world.stack)
    lost = world.get_machine(1).instance
    world.playground.unprotect_instances(lost)
    world.playground.client("ec2").terminate_instances(InstanceIds=[lost])
    world.try_delete()
    world.expect(not world.machines, f"machines are left: {[machine.name for machine in world.machines]}")
    check_last_snapshot(world, bucket)


def check_deletion_is_refused_if_nobody_answers(world: FaultWorld, _: ResponseMailbox) -> None:
    """Check that only a forced deletion terminates instances that run, but whose members do not answer."""
    world.kill(1, 2)
    machine_count = len(world.machines)
    world.try_delete()
    world.expect_stack_status("DELETE_FAILED")
    world.expect_error_message("may be serving clients")
    world.expect(len(world.machines) == machine_count, "a refused deletion has terminated instances")
    world.finish_failed_deletion()
    world.expect(not world.machines, f"machines are left: {[machine.name for machine in world.machines]}")


def build_partitioned_replacement_scenario(
    *, recovers: bool
) -> Callable[[FaultWorld, ResponseMailbox], None]:
    """Return a test scenario that cuts two old members off from the network while all members are being replaced.

    The network partition begins when the first new member has been promoted. One of the isolated members is the
    leader. The partition ends after a few seconds if ``recovers`` is true, and otherwise after the update.
    """

    def run(world: FaultWorld, _: ResponseMailbox) -> None:
        size, old = world.size, read_member_ids(world)
        world.make_leader(size)
        minority = [world.get_machine(number) for number in (size - 1, size)]
        markers = world.build_replacement_parameters(*range(1, size + 1))
        with world.pause_resize_at("after-promote", size, **markers), world.isolate_machines(*minority):
            world.write_control_file("go-on")
            time.sleep(DOWNTIME_SECONDS)
            if not recovers:
                world.wait_for_stack_operation()
        world.expect_stack_status(UPDATE_COMPLETE)
        world.wait_for_healthy_voters(size)
        world.expect(not old & read_member_ids(world), "some of the old members are still there")

    return run


def get_isolation_skip_reason() -> str:
    """Return why this host cannot cut machines off from the network, or an empty string if it can."""
    return "" if os.geteuid() == 0 else "isolating a machine needs root (ip route)"


def _build_machine_failure_fault(
    role: str,
    select_victim: VictimSelector,
    failure: str,
    point: str,
    resize: Resize,
    expected_status: str,
    *,
    recovers: bool = False,
    leader_number: int = 0,
) -> Fault:
    """Define a fault scenario in which one machine dies, hangs or is cut off at a given point of a resize."""
    name = f"{role} {failure} {point} in {resize.name}{', comes back' if recovers else ''}"
    run = build_machine_failure_scenario(
        resize, point, select_victim, failure, expected_status, recovers=recovers, leader_number=leader_number
    )
    return Fault(
        name,
        "deaths",
        name,
        OUTCOME_DESCRIPTIONS[expected_status],
        resize.initial_size,
        resize.choose_follow_up_size(expected_status),
        run,
        pauses=role == "the newcomer",
        skip=get_isolation_skip_reason if failure == "is cut off" else lambda: "",
    )


def _build_member_death_fault(
    name: str, expected_outcome: str, size: int, next_size: int, run: Any, **options: Any
) -> Fault:
    return Fault(name, "deaths", name, expected_outcome, size, next_size, run, **options)


FAULTS = (
    _build_member_death_fault(
        "five are replaced, two are cut off and come back",
        "the update completes",
        5,
        4,
        build_partitioned_replacement_scenario(recovers=True),
        skip=get_isolation_skip_reason,
    ),
    _build_member_death_fault(
        "five are replaced, two are cut off for good",
        "they leave, so the update completes without them",
        5,
        4,
        build_partitioned_replacement_scenario(recovers=False),
        skip=get_isolation_skip_reason,
    ),
    # The leader fails, and is not the member that leaves.
    _build_machine_failure_fault(
        "the leader",
        build_machine_selector(1),
        "dies",
        "before-order",
        GROW_FROM_THREE,
        UPDATE_ROLLBACK_COMPLETE,
    ),
    _build_machine_failure_fault(
        "the leader",
        build_machine_selector(1),
        "dies",
        "after-add",
        GROW_FROM_THREE,
        UPDATE_COMPLETE,
        recovers=True,
    ),
    _build_machine_failure_fault(
        "the leader",
        build_machine_selector(1),
        "dies",
        "before-promote",
        GROW_FROM_THREE,
        UPDATE_ROLLBACK_COMPLETE,
    ),
    _build_machine_failure_fault(
        "the leader",
        build_machine_selector(1),
        "hangs",
        "before-promote",
        GROW_FROM_THREE,
        UPDATE_COMPLETE,
        recovers=True,
    ),
    _build_machine_failure_fault(
        "the leader",
        build_machine_selector(1),
        "is cut off",
        "after-add",
        GROW_FROM_THREE,
        UPDATE_COMPLETE,
        recovers=True,
    ),
    _build_machine_failure_fault(
        "the leader",
        build_machine_selector(1),
        "dies",
        "before-remove",
        SHRINK_FROM_THREE,
        UPDATE_ROLLBACK_COMPLETE,
        leader_number=1,
    ),
    _build_machine_failure_fault(
        "the leader",
        build_machine_selector(1),
        "dies",
        "before-remove",
        SHRINK_FROM_THREE,
        UPDATE_COMPLETE,
        leader_number=1,
        recovers=True,
    ),
    _build_machine_failure_fault(
        "the leader",
        build_machine_selector(1),
        "hangs",
        "before-remove",
        SHRINK_FROM_THREE,
        UPDATE_COMPLETE,
        leader_number=1,
        recovers=True,
    ),
    _build_machine_failure_fault(
        "the leader",
        build_machine_selector(1),
        "hangs",
        "before-remove",
        SHRINK_FROM_THREE,
        UPDATE_ROLLBACK_COMPLETE,
        leader_number=1,
    ),
    _build_machine_failure_fault(
        "the leader",
        build_machine_selector(1),
        "is cut off",
        "before-snapshot",
        SHRINK_FROM_THREE,
        UPDATE_COMPLETE,
        leader_number=1,
        recovers=True,
    ),
    _build_machine_failure_fault(
        "the leader",
        build_machine_selector(1),
        "dies",
        "before-promote",
        REPLACE_ONE_OF_THREE,
        UPDATE_ROLLBACK_COMPLETE,
        leader_number=1,
    ),
    # Another remaining voter fails.
    _build_machine_failure_fault(
        "another voter",
        build_machine_selector(3),
        "dies",
        "before-promote",
        GROW_FROM_THREE,
        UPDATE_COMPLETE,
        recovers=True,
    ),
    _build_machine_failure_fault(
        "another voter",
        build_machine_selector(2),
        "dies",
        "before-move-leader",
        SHRINK_FROM_THREE,
        UPDATE_ROLLBACK_COMPLETE,
    ),
    _build_machine_failure_fault(
        "another voter",
        build_machine_selector(2),
        "hangs",
        "before-remove",
        SHRINK_FROM_THREE,
        UPDATE_COMPLETE,
        recovers=True,
    ),
    _build_machine_failure_fault(
        "another voter",
        build_machine_selector(3),
        "dies",
        "before-remove",
        REPLACE_ONE_OF_THREE,
        UPDATE_ROLLBACK_COMPLETE,
    ),
    _build_machine_failure_fault(
        "another voter",
        build_machine_selector(3),
        "is cut off",
        "before-remove",
        REPLACE_ONE_OF_THREE,
        UPDATE_COMPLETE,
        recovers=True,
    ),
    # The new member fails.
    _build_machine_failure_fault(
        "the newcomer",
        build_machine_selector(4),
        "dies",
        "before-order",
        GROW_FROM_THREE,
        UPDATE_ROLLBACK_COMPLETE,
    ),
    _build_machine_failure_fault(
        "the newcomer",
        build_machine_selector(4),
        "dies",
        "before-add",
        GROW_FROM_THREE,
        UPDATE_ROLLBACK_COMPLETE,
    ),
    _build_machine_failure_fault(
        "the newcomer",
        build_machine_selector(4),
        "dies",
        "after-add",
        GROW_FROM_THREE,
        UPDATE_COMPLETE,
        recovers=True,
    ),
    _build_machine_failure_fault(
        "the newcomer",
        build_machine_selector(4),
        "dies",
        "before-promote",
        GROW_FROM_THREE,
        UPDATE_ROLLBACK_COMPLETE,
    ),
    _build_machine_failure_fault(
        "the newcomer",
        build_machine_selector(4),
        "dies",
        "after-promote",
        GROW_FROM_THREE,
        UPDATE_ROLLBACK_COMPLETE,
    ),
    _build_machine_failure_fault(
        "the newcomer",
        build_machine_selector(4),
        "hangs",
        "before-promote",
        GROW_FROM_THREE,
        UPDATE_ROLLBACK_COMPLETE,
    ),
    _build_machine_failure_fault(
        "the newcomer",
        build_machine_selector(4),
        "is cut off",
        "before-promote",
        GROW_FROM_THREE,
        UPDATE_COMPLETE,
        recovers=True,
    ),
    _build_machine_failure_fault(
        "the successor",
        select_replacement_machine,
        "dies",
        "after-promote",
        REPLACE_ONE_OF_THREE,
        UPDATE_ROLLBACK_COMPLETE,
    ),
    _build_machine_failure_fault(
        "the successor",
        select_replacement_machine,
        "dies",
        "before-remove",
        REPLACE_ONE_OF_THREE,
        UPDATE_COMPLETE,
        recovers=True,
    ),
    # The leaving member fails.
    _build_machine_failure_fault(
        "the one that leaves",
        select_leaving_machine,
        "dies",
        "before-remove",
        SHRINK_FROM_THREE,
        UPDATE_COMPLETE,
    ),
    _build_machine_failure_fault(
        "the one that leaves",
        select_leaving_machine,
        "hangs",
        "before-remove",
        SHRINK_FROM_THREE,
        UPDATE_COMPLETE,
    ),
    _build_machine_failure_fault(
        "the one that leaves",
        select_leaving_machine,
        "is cut off",
        "before-remove",
        SHRINK_FROM_THREE,
        UPDATE_COMPLETE,
    ),
    _build_machine_failure_fault(
        "the one that leaves",
        select_leaving_machine,
        "dies",
        "before-order",
        REPLACE_ONE_OF_THREE,
        UPDATE_COMPLETE,
    ),
    _build_machine_failure_fault(
        "the one that leaves",
        select_leaving_machine,
        "dies",
        "after-add",
        REPLACE_ONE_OF_THREE,
        UPDATE_COMPLETE,
    ),
    _build_member_death_fault(
        "the one that leaves is dead already",
        UPDATE_COMPLETE,
        3,
        3,
        build_resize_with_dead_members_scenario((3,), 2, UPDATE_COMPLETE, restart=False),
    ),
    _build_member_death_fault(
        "two of five are dead, and are the ones that leave",
        OUTCOME_DESCRIPTIONS[UPDATE_COMPLETE],
        5,
        4,
        build_resize_with_dead_members_scenario((4, 5), 3, UPDATE_COMPLETE, restart=False),
    ),
    # The cluster loses its quorum.
    _build_member_death_fault(
        "no quorum before a grow",
        "refused with an error message; it works when the quorum is back",
        GROW.size,
        3,
        build_resize_with_dead_members_scenario(
            (2,), 3, UPDATE_ROLLBACK_COMPLETE, "the cluster has no quorum: 1 of 2 voting members answer"
        ),
        outage=True,
    ),
    _build_member_death_fault(
        "no quorum before a shrink",
        "refused, nothing is deleted; it works when the quorum is back",
        SHRINK.initial_size,
        1,
        build_resize_with_dead_members_scenario(
            (1,), 1, UPDATE_ROLLBACK_COMPLETE, "the cluster has no quorum: 1 of 2 voting members answer"
        ),
        outage=True,
    ),
    _build_member_death_fault(
        "quorum lost in the middle of a shrink, comes back",
        OUTCOME_DESCRIPTIONS[UPDATE_COMPLETE],
        3,
        3,
        build_quorum_loss_scenario(recovers=True),
        outage=True,
    ),
    _build_member_death_fault(
        "quorum lost in the middle of a shrink",
        OUTCOME_DESCRIPTIONS[UPDATE_ROLLBACK_COMPLETE],
        3,
        2,
        build_quorum_loss_scenario(recovers=False),
        outage=True,
    ),
    _build_member_death_fault(
        "the first of three comes back without its data",
        "it starts no other cluster, and is replaced when the others are back",
        3,
        2,
        check_wiped_member_stays_down_and_is_replaceable,
        outage=True,
    ),
    _build_member_death_fault(
        "the second of two dies as it is promoted",
        "no quorum until the retained instance is back; the next resize removes it",
        1,
        2,
        build_death_after_promotion_scenario(kill_function=False),
        outage=True,
    ),
    _build_member_death_fault(
        "the second of two dies as it is promoted, and the function with it",
        "the instance is kept, because it was protected before the promotion",
        1,
        2,
        build_death_after_promotion_scenario(kill_function=True),
        outage=True,
    ),
    _build_member_death_fault(
        "stack deleted without a quorum",
        "a last snapshot has the data of the survivor, and no instance is left",
        2,
        0,
        check_deletion_without_quorum_saves_survivor,
        outage=True,
        ends_deleted=True,
    ),
    _build_member_death_fault(
        "stack deleted when nobody answers",
        "the deletion is refused, and `delete --without-snapshot` finishes it",
        2,
        0,
        check_deletion_is_refused_if_nobody_answers,
        outage=True,
        ends_deleted=True,
    ),
)
