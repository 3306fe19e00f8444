"""Define when a fault strikes the update of a step. `FaultWorld` injects the faults, as it does for the table.

Each injection has a method ``run_update``. It starts the update, injects the fault, waits for the update to end, and
returns whether the fault has struck. It does not strike if the update never reaches its injection point.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Literal

from playground.faults.histories.schedules import fire_schedules
from playground.faults.rows.invocations import THROTTLED_INVOCATIONS
from playground.faults.rows.member_failures import DOWNTIME_SECONDS
from playground.faults.world import FaultWorld

StartUpdate = Callable[[], None]
"""A function that starts the update of a step, and does not wait for it."""


def _run_update_and_strike_at(
    world: FaultWorld, start_update: StartUpdate, point: str, action: str, strike: Callable[[], object]
) -> bool:
    """Run an update, and call ``strike`` when the function has paused or died at ``point``, as ``action`` says."""
    world.write_control_file("points", f"{point} {action}")
    start_update()
    try:
        if has_struck := world.wait_for_injection_point_or_end_of_update(point):
            strike()
    finally:
        world.write_control_file("go-on")
    world.wait_for_stack_operation()
    return has_struck


@dataclass(frozen=True)
class KillFunction:
    """The provider function dies. Unless Lambda retries its event, that event times out."""

    point: str
    is_retried: bool

    def __str__(self) -> str:
        return f"the function is killed {self.point}, {'and is run again' if self.is_retried else 'for good'}"

    def run_update(self, world: FaultWorld, start_update: StartUpdate) -> bool:
        """Run the update with this fault, and return whether the fault has struck."""
        if self.is_retried:
            return _run_update_and_strike_at(world, start_update, self.point, "kill", lambda: None)
        world.remove_control_files("retries")
        return _run_update_and_strike_at(
            world, start_update, self.point, "kill", world.time_out_custom_resource_event
        )


@dataclass(frozen=True)
class CancelUpdate:
    """The user cancels the update. Its function resumes either at once, or only after the rollback."""

    point: str
    resumes_late: bool

    def __str__(self) -> str:
        moment = "after the rollback" if self.resumes_late else "at once"
        return f"the update is cancelled {self.point}, and its function resumes {moment}"

    def run_update(self, world: FaultWorld, start_update: StartUpdate) -> bool:
        """Run the update with this fault, and return whether the fault has struck."""

        def cancel() -> None:
            world.write_control_file("points")
            if world.status == "UPDATE_IN_PROGRESS":  # A refused update reaches the point in its rollback.
                world.cancel_update()
                if self.resumes_late:
                    world.finish_rollback_and_resume_function()

        return _run_update_and_strike_at(world, start_update, self.point, "pause", cancel)


@dataclass(frozen=True)
class LoseResponse:
    """The resource Cluster succeeds, but CloudFormation never receives its response."""

    def __str__(self) -> str:
        return "the response of Cluster is lost"

    def run_update(self, world: FaultWorld, start_update: StartUpdate) -> bool:
        """Run the update with this fault, and return whether the fault has struck."""
        world.write_control_file("lose", "Update Custom::EtcdCluster")
        start_update()
        world.wait_for_stack_operation()
        return not world.read_control_file("lose")


@dataclass(frozen=True)
class FailAwsCalls:
    """The provider function's calls to AWS that contain ``match`` fail, from ``point`` until the update has ended."""

    point: str
    match: str
    action: Literal["refuse", "unreachable"]

    def __str__(self) -> str:
        return f"the calls with {self.match} fail ({self.action}) from {self.point} on"

    def run_update(self, world: FaultWorld, start_update: StartUpdate) -> bool:
        """Run the update with this fault, and return whether the fault has struck."""
        rule = world.build_aws_call_fault_rule(self.match, self.action)
        return _run_update_and_strike_at(
            world, start_update, self.point, "pause", lambda: world.write_control_file("calls", rule)
        )


@dataclass(frozen=True)
class FailProxy:
    """Lambda throttles the proxy function for a few seconds, or loses one of its responses."""

    point: str
    failure: Literal["throttle", "unanswered"]

    def __str__(self) -> str:
        return f"the proxy function fails ({self.failure}) {self.point}"

    def run_update(self, world: FaultWorld, start_update: StartUpdate) -> bool:
        """Run the update with this fault, and return whether the fault has struck."""
        times = THROTTLED_INVOCATIONS if self.failure == "throttle" else 1
        try:
            return _run_update_and_strike_at(
                world, start_update, self.point, "pause", lambda: world.fail_proxy(self.failure, times)
            )
        finally:
            world.fail_proxy(self.failure, 0)


@dataclass(frozen=True)
class BreakMachine:
    """A machine dies or hangs. ``index`` selects it among the old and the new machines, sorted by name.

    Unless it ``recovers`` within seconds, a machine that hangs resumes after the update. A dead one stays off, so that
    the advice of ``status`` has to deal with it.
    """

    point: str
    index: int
    failure: Literal["dies", "hangs"]
    recovers: bool

    def __str__(self) -> str:
        duration = f"for {DOWNTIME_SECONDS:.0f} s" if self.recovers else "beyond the update"
        return f"the machine at index {self.index} {self.failure} {self.point}, {duration}"

    def run_update(self, world: FaultWorld, start_update: StartUpdate) -> bool:
        """Run the update with this fault, and return whether the fault has struck."""
        pending_repairs: list[Callable[[], object]] = []

        def break_machine() -> None:
            running = [machine for machine in world.machines if machine.state == "running"]
            repair = world.break_machine(running[self.index % len(running)], self.failure)
            if self.recovers:
                world.write_control_file("go-on")
                time.sleep(DOWNTIME_SECONDS)
                repair()
            elif self.failure == "hangs":
                pending_repairs.append(repair)

        try:
            return _run_update_and_strike_at(world, start_update, self.point, "pause", break_machine)
        finally:
            for repair in pending_repairs:
                repair()


@dataclass(frozen=True)
class FailInstallation:
    """The new instance of the member with this number cannot install etcd."""

    number: int

    def __str__(self) -> str:
        return f"the new instance of member {self.number} cannot install etcd"

    def run_update(self, world: FaultWorld, start_update: StartUpdate) -> bool:
        """Run the update with this fault, and return whether the fault has struck."""
        error = "E: Unable to locate package etcd"
        world.write_control_file("install-fails", f"{world.stack}-{self.number} {error}")
        start_update()
        world.wait_for_stack_operation()
        return error in world.failure_reason


@dataclass(frozen=True)
class FireSchedules:
    """All schedules fire while the provider function is at ``point``. This must not disturb the update."""

    point: str

    def __str__(self) -> str:
        return f"the schedules fire {self.point}"

    def run_update(self, world: FaultWorld, start_update: StartUpdate) -> bool:
        """Run the update with the schedules, and return False, because they are no fault."""
        _run_update_and_strike_at(world, start_update, self.point, "pause", lambda: fire_schedules(world))
        return False


@dataclass(frozen=True)
class RemoveMemberByHand:
    """Before the update, somebody removes the last member with etcdctl, and runs ``etcd-resize repair``."""

    def __str__(self) -> str:
        return "the last member has been removed by hand"

    def run_update(self, world: FaultWorld, start_update: StartUpdate) -> bool:
        """Run the update with this fault, and return whether the fault has struck."""
        if has_struck := world.size > 1:
            world.make_leader(1)
            world.remove_member(world.get_member(world.size).peer_urls[0])
            world.run_repair()
        start_update()
        world.wait_for_stack_operation()
        return has_struck


Injection = (
    KillFunction
    | CancelUpdate
    | LoseResponse
    | FailAwsCalls
    | FailProxy
    | BreakMachine
    | FailInstallation
    | FireSchedules
    | RemoveMemberByHand
)
