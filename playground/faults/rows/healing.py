"""Members die, and nobody repairs them. With HealAfterMinutes, the stack replaces them itself, within its limits."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from botocore.exceptions import ClientError

from etcd_resize.model.membership import peer_url
from etcd_resize.planning.replacing import GRACE
from playground.faults.fault import Fault
from playground.faults.mailbox import Mailbox
from playground.faults.rows.deaths import not_root
from playground.faults.rows.resizes import COMPLETES, ROLLS_BACK
from playground.faults.world import Breakable
from playground.host.waiting import wait_until
from playground.machines.machines import Machine

MINUTES = 5
"""HealAfterMinutes of these stacks. The function's clock is set forward, so these minutes need not pass."""
REPORTS = 4
SCHEDULE_SECONDS = 70.0
"""The schedule runs the health report every minute."""


def terminated(world: Breakable, _: Mailbox) -> None:
    """EC2 terminates an instance. Then this only waits for the schedule."""
    with _left_alone(world):
        terminated_instance = _terminate(world, 2)
        wait_until(
            lambda: _replaced(world, 2, terminated_instance),
            "another instance has its place",
            SCHEDULE_SECONDS + 60,
        )
        _whole_again(world)


def hung(world: Breakable, _: Mailbox) -> None:
    """An instance hangs. The stack restarts it, which does not help, and then replaces it."""
    with _left_alone(world):
        hanging = world.machine(2).instance
        world.order("machines", f"{world.stack}-2 never")
        world.playground.pause(world.machine(2))
        _see_down(world)
        answer = _pass(world, GRACE)
        world.expect(answer.startswith(f"restart {hanging}"), f"it was not restarted: {answer}")
        world.expect("is replaced after" in _report(world), "it was not waited for")
        _replace(world)
        world.order("machines")
        _whole_again(world)


def comes_back(world: Breakable, _: Mailbox) -> None:
    """A dead member is healthy again just before the update removes it."""
    with _left_alone(world):
        machine = world.machine(2)
        world.order("machines", f"{world.stack}-2 never")
        world.playground.pause(machine)
        _see_down(world)
        world.order("points", "at-remove pause")
        _replace(world)
        world.reached("at-remove")
        world.order("machines")
        world.playground.client("ec2").reboot_instances(InstanceIds=[machine.instance])
        wait_until(lambda: _serves(world, machine), "it serves again")
        world.order("go-on")
        _whole_again(world)
        world.expect(_replaced(world, 2, machine.instance), "it was not replaced")


def cut_off(world: Breakable, _: Mailbox) -> None:
    """A member runs, but nobody reaches it. When it can be reached again, it is already replaced."""
    with _left_alone(world):
        machine = world.machine(2)
        with world.cut_off(machine):
            _see_down(world)
            _replace(world)
            world.rest()
        _whole_again(world)
        world.expect(_replaced(world, 2, machine.instance), "it was not replaced")


def two_reports(world: Breakable, _: Mailbox) -> None:
    """Several health reports see at the same time that an instance is terminated."""
    with _left_alone(world):
        _terminate(world, 2)
        with ThreadPoolExecutor(REPORTS) as threads:
            answers = list(threads.map(lambda _number: _report(world), range(REPORTS)))
        world.expect(
            sum(answer.startswith("replace") for answer in answers) <= 1, f"updated more than once: {answers}"
        )
        _whole_again(world)


def user_deploys(world: Breakable, _: Mailbox) -> None:
    """CloudFormation refuses the user's update until the stack has ended its own."""
    with _left_alone(world):
        terminated_instance = _terminate(world, 2)
        _replace(world)
        try:
            world.begin(4)
        except ClientError as refused:
            world.expect("IN_PROGRESS" in str(refused), str(refused))
        else:
            world.expect(holds=False, sentence="two updates at the same time")
        _whole_again(world)
        world.expect(_replaced(world, 2, terminated_instance), "it was not replaced")
        world.deploy(4)
        world.expect_status(COMPLETES)
        world.wait_whole(4)


def quorum_lost(world: Breakable, _: Mailbox) -> None:
    """Two of three instances stop. The stack changes nothing and says why, because a person must repair this."""
    with _left_alone(world):
        before = [machine.instance for machine in world.machines]
        ec2 = world.playground.client("ec2")
        world.playground.release(*before)
        ec2.stop_instances(InstanceIds=before[1:])
        wait_until(lambda: not world.has_quorum(), "the quorum is lost")
        answer = _pass(world, MINUTES * 60 + GRACE)
        world.expect("the cluster has no quorum: 1 of 3" in answer, f"it did not say why: {answer}")
        states = {machine.instance: machine.state for machine in world.machines}
        world.expect(
            [states[instance] for instance in before[1:]] == ["stopped"] * 2,
            f"somebody was started: {states}",
        )
        ec2.start_instances(InstanceIds=before[1:])
        world.wait_whole(3)
        world.expect([machine.instance for machine in world.machines] == before, "one was replaced")


def two_dead(world: Breakable, _: Mailbox) -> None:
    """Two of five members are dead. The stack waits for a person, who replaces both in one update."""
    with _left_alone(world):
        _terminate(world, 2)
        _terminate(world, 4)
        _pass(world, MINUTES * 60)
        for _look in range(3):
            world.expect("must be healthy before" in _report(world), f"it did not wait: {_report(world)}")
        world.expect_status(COMPLETES)
        world.deploy(5, **world.flipped(2, 4))
        world.expect_status(COMPLETES)
        world.wait_whole(5)


def fails(world: Breakable, _: Mailbox) -> None:
    """No new instance boots. The stack rolls back, and does not try again."""
    with _left_alone(world):
        world.order("never-boot")
        _terminate(world, 3)
        wait_until(lambda: world.status == ROLLS_BACK or not _report(world), "it was tried")
        world.rest()
        world.expect_status(ROLLS_BACK)
        for _look in range(3):
            world.expect("until an update succeeds" in _report(world), f"it did not wait: {_report(world)}")
        world.expect_status(ROLLS_BACK)
        world.lift("never-boot")
        world.deploy(3, **world.flipped(3))
        world.expect_status(COMPLETES)
        world.wait_whole(3)


def announced(world: Breakable, _: Mailbox) -> None:
    """AWS announces that it will retire an instance. Its member stays healthy until it is replaced."""
    with _left_alone(world):
        old_instance = world.machine(1).instance
        world.order("scheduled-events", f"{old_instance} instance-retirement 2030-01-01T00:00:00Z")
        wait_until(
            lambda: _replaced(world, 1, old_instance) or not _report(world), "another instance has its place"
        )
        _whole_again(world)


def old_parameters(world: Breakable, _: Mailbox) -> None:
    """A pipeline deploys the parameters that the stack had before it replaced a member."""
    with _left_alone(world):
        before = world.playground.given(world.stack)
        _terminate(world, 2)
        _replace(world)
        _whole_again(world)
        healed = world.frozen()
        world.deploy(world.size, **before)
        world.expect_status(COMPLETES)
        world.expect(world.frozen() == healed, "a healthy member was replaced")


@contextlib.contextmanager
def _left_alone(world: Breakable) -> Iterator[None]:
    """While the block runs, the stack has a service role and replaces dead members itself."""
    world.take_role(HealAfterMinutes=str(MINUTES))
    world.expect_status(COMPLETES)
    yield
    world.lift_all()
    world.deploy(world.size, HealAfterMinutes="0")


def _report(world: Breakable) -> str:
    """Run the health report once more, beside the schedule. Returns what it says about dead members."""
    return str(world.playground.invoke(world.stack, "Watch/ClusterHealth")["healing"])


def _see_down(world: Breakable) -> None:
    wait_until(lambda: "has not been healthy" in _report(world), "it is seen to be down")


def _pass(world: Breakable, seconds: float) -> str:
    """Set the function's clock forward, with a report every two minutes. Returns what the last one says."""
    answer = ""
    while (ahead := sum(map(float, world.lines("clock")))) < seconds:
        world.order("clock", str(min(ahead + 120, seconds)))
        answer = _report(world)
    return answer


def _replace(world: Breakable) -> None:
    """Set the clock forward until the stack updates itself."""
    _pass(world, MINUTES * 60)
    wait_until(
        lambda: not _settled(world) or _report(world).startswith("replace"), "the stack updates itself"
    )


def _settled(world: Breakable) -> bool:
    return not world.status.endswith("_IN_PROGRESS")


def _serves(world: Breakable, machine: Machine) -> bool:
    member = world.view().at(peer_url(machine.address))
    return member is not None and member.health.serving


def _terminate(world: Breakable, number: int) -> str:
    """AWS loses the instance of a member with all its data. Returns the instance's ID."""
    instance = world.machine(number).instance
    world.playground.release(instance)
    world.playground.client("ec2").terminate_instances(InstanceIds=[instance])
    world.mark()  # `checks.py` must not blame the stack for this termination
    return instance


def _replaced(world: Breakable, number: int, old_instance: str) -> bool:
    name = f"{world.stack}-{number}"
    return any(machine.name == name and machine.instance != old_instance for machine in world.machines)


def _whole_again(world: Breakable) -> None:
    world.rest()
    world.expect_status(COMPLETES)
    world.wait_whole(world.size)


def _row(name: str, cause: str, after: str, size: int, run: Any, **more: Any) -> Fault:
    return Fault(
        f"nobody comes when {name}", "healing", cause, after, size, size - 1, run, alone=True, **more
    )


FAULTS = (
    _row(
        "an instance is terminated",
        "EC2 terminates it, and only the schedule runs",
        "the member is replaced",
        3,
        terminated,
    ),
    _row(
        "an instance hangs for good",
        "it is paused, and its etcd does not start again",
        "restarted once, then replaced",
        3,
        hung,
    ),
    _row(
        "a dead member comes back",
        "it serves again when the update is about to remove it",
        "the member is replaced",
        3,
        comes_back,
    ),
    _row(
        "a member is cut off",
        "its address leads nowhere, and its etcd runs",
        "the member is replaced",
        3,
        cut_off,
        skip=not_root,
    ),
    _row(
        "several reports come at once",
        "an instance is gone, and the function runs four times at the same time",
        "the stack is updated once",
        3,
        two_reports,
    ),
    _row(
        "somebody deploys, too",
        "an update begins while the stack replaces a member",
        "CloudFormation refuses it until the member is replaced",
        3,
        user_deploys,
    ),
    _row(
        "old parameters are deployed later",
        "a member was replaced, and a pipeline deploys all parameters from before",
        "no member is replaced again",
        3,
        old_parameters,
    ),
    _row(
        "the quorum is lost",
        "EC2 stops two of three",
        "nothing is changed, and the report says why",
        3,
        quorum_lost,
        outage=True,
    ),
    _row(
        "two of five are dead",
        "EC2 terminates two",
        "nothing is changed until a person replaces both",
        5,
        two_dead,
    ),
    _row(
        "the replacement fails",
        "EC2 terminates an instance, and no other boots",
        "rolled back, and not tried again before a person has",
        3,
        fails,
    ),
    _row(
        "a retirement is announced",
        "EC2 shows the event instance-retirement",
        "the member is replaced while it serves",
        3,
        announced,
    ),
)
