"""Test adding many members in one update, and two stacks that join one cluster at the same time."""

from __future__ import annotations

import threading

from playground.faults.fault import Fault
from playground.faults.mailbox import ResponseMailbox
from playground.faults.names import find_name_violations
from playground.faults.world import FaultWorld

MAX_CLUSTER_SIZE = 7


def check_one_update_grows_to_seven_members(world: FaultWorld, _: ResponseMailbox) -> None:
    """Check that one stack update grows the cluster from one member to seven."""
    world.deploy(MAX_CLUSTER_SIZE)
    world.expect_stack_status("UPDATE_COMPLETE")
    world.wait_for_healthy_voters(MAX_CLUSTER_SIZE)


def check_growth_rolls_back_if_sixth_instance_fails(world: FaultWorld, _: ResponseMailbox) -> None:
    """Make the sixth of seven instances fail to install etcd, and check that no member joins."""
    world.write_control_file("install-fails", f"{world.stack}-6 no space left on device")
    world.deploy(MAX_CLUSTER_SIZE)
    world.expect_stack_status("UPDATE_ROLLBACK_COMPLETE")
    world.expect_error_message(f"{world.stack}-6 could not install etcd: no space left on device")
    world.expect_unchanged_membership()


def check_two_stacks_join_and_leave_concurrently(world: FaultWorld, _: ResponseMailbox) -> None:
    """Check that two other stacks can join this stack's cluster concurrently, and then leave it concurrently.

    The cluster does not use TLS, because another stack cannot read its certificate authority.
    """
    joining = [FaultWorld(world.playground, f"{world.stack}{letter}") for letter in "ab"]
    seed = world.endpoints[0]
    for stack in joining:
        stack.seeds = (seed,)
    _run_concurrently(
        lambda: joining[0].deploy(1, Tls="off", ExistingEndpoints=seed, AutoCompactionRetention="1h"),
        lambda: joining[1].deploy(1, Tls="off", ExistingEndpoints=seed, AutoCompactionRetention="1h"),
    )
    for stack in joining:
        world.expect(
            stack.status == "CREATE_COMPLETE", f"{stack.stack}: {stack.status}: {stack.failure_reason}"
        )
        world.problems += find_name_violations(stack)
    world.wait_for_healthy_voters(3)
    _run_concurrently(*(stack.try_delete for stack in joining))
    for stack in joining:
        world.expect(
            stack.status == "DELETE_COMPLETE", f"{stack.stack}: {stack.status}: {stack.failure_reason}"
        )
        world.problems += find_name_violations(stack)
    world.wait_for_healthy_voters(1)


def _run_concurrently(*tasks: object) -> None:
    threads = [threading.Thread(target=task, daemon=True) for task in tasks]  # type: ignore[arg-type]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()


FAULTS = (
    Fault(
        "one to seven, and back to one",
        "sizes",
        "ClusterSize from 1 to 7 in one update, then from 7 to 1",
        "both complete",
        1,
        1,
        check_one_update_grows_to_seven_members,
    ),
    Fault(
        "one to seven, and the sixth cannot install etcd",
        "sizes",
        "the disk of the sixth instance is full",
        "rolled back with the instance's error message, etcd is not touched",
        1,
        2,
        check_growth_rolls_back_if_sixth_instance_fails,
    ),
    Fault(
        "two stacks join one cluster at the same time",
        "sizes",
        "two stacks with the same ExistingEndpoints are created at once, and deleted at once",
        "both creations and both deletions complete",
        1,
        2,
        check_two_stacks_join_and_leave_concurrently,
        tls="off",
    ),
)
