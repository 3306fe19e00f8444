"""Generate random sequences of resizes, failures and crashes on a fake stack, and check its invariants."""

from __future__ import annotations

import dataclasses
import itertools
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any

from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from etcd_resize.errors import EtcdResizeError, Overtaken, Refused, Unfinished
from etcd_resize.handlers.health import check_cluster_health
from etcd_resize.handlers.maintenance import run_maintenance_action
from etcd_resize.maintenance.healing import heal_dead_member, replace_outdated_members_if_due
from etcd_resize.model.membership import Member, compute_quorum_size
from tests.support.fakes.stack import FakeStack

MAX_CLUSTER_SIZE = 5
LAMBDA_ATTEMPTS = 3
MEMBER_INDEX_SETS = st.sets(st.integers(0, MAX_CLUSTER_SIZE - 1), max_size=2)


class Killed(BaseException):
    """A simulated crash of the function. No code catches it, and no response is sent."""


class Interleaver:
    """A scheduler that interleaves two functions in one process.

    ``runs`` gives the length of each time slice, as a number of checkpoints.
    """

    def __init__(self, runs: Iterable[int]) -> None:
        self._runs = iter(runs)
        self._checkpoints_left = next(self._runs, 1)
        self._gates = {False: threading.Semaphore(0), True: threading.Semaphore(0)}
        self._first: threading.Thread | None = None
        self._ended = False

    def run_interleaved(self, first: Callable[[], None], second: Callable[[], None]) -> None:
        """Run ``first`` for one time slice, then alternate between both functions."""
        problems: list[BaseException] = []

        def run() -> None:
            try:
                first()
            except BaseException as problem:  # noqa: BLE001 - it is raised again below
                problems.append(problem)
            self._ended = True
            self._gates[False].release()

        self._first = threading.Thread(target=run)
        self._first.start()
        self._gates[False].acquire()
        try:
            second()
        finally:
            ended, self._ended = self._ended, True
            if not ended:
                self._gates[True].release()
            self._first.join()
        if problems:
            raise problems[0]

    def checkpoint(self) -> None:
        """Switch to the other function if the time slice is used up. This is called after each change and sleep."""
        self._checkpoints_left -= 1
        if self._checkpoints_left > 0 or self._ended:
            return
        self._checkpoints_left = next(self._runs, 1)
        is_first = threading.current_thread() is self._first
        self._gates[not is_first].release()
        self._gates[is_first].acquire()


class ResizeStateMachine(RuleBasedStateMachine):
    """A stack that starts with one member, and whose size and members the rules change."""

    def __init__(self) -> None:
        super().__init__()
        self.world = self.create_world()
        self.events = itertools.count(1)
        self.changes_left: int | None = None
        self.interruption: Callable[[], object] | None = None
        self.interleaver: Interleaver | None = None
        self.response_is_lost = False
        self.resizing = False
        self.status = ""
        self.world.clock.ticks.append(self._checkpoint)
        self._instrument_etcd()
        self.members: list[str] = []
        assert self.deploy([self.world.launch_member("etcd-1")])

    def create_world(self) -> FakeStack:
        return FakeStack(boot_seconds=20)

    @initialize(size=st.integers(1, MAX_CLUSTER_SIZE))
    def set_initial_size(self, size: int) -> None:
        self.resize(size)

    # --- failures and scheduled events ---

    @rule(number=st.integers(0, MAX_CLUSTER_SIZE - 1))
    def fail_member(self, number: int) -> None:
        if voters := self.world.etcd.voters:
            self.world.etcd.down.add(voters[number % len(voters)].id)

    @rule(number=st.integers(0, MAX_CLUSTER_SIZE - 1), after=st.integers(0, 12))
    def schedule_member_failure_during_resize(self, number: int, after: int) -> None:
        self.changes_left, self.interruption = after, lambda: self.fail_member(number)

    @rule()
    def recover_member(self) -> None:
        if self.world.etcd.down:
            self.world.etcd.down.pop()

    @rule(after=st.integers(0, 12))
    def schedule_function_crash(self, after: int) -> None:
        self.changes_left, self.interruption = after, self._kill

    @rule()
    def lose_next_response(self) -> None:
        """Lose the next response, so that CloudFormation rolls back although the function has done its work."""
        self.response_is_lost = True

    @rule()
    def advance_clock(self) -> None:
        self.world.clock.sleep(10)

    @rule()
    def run_scheduled_defragmentation(self) -> None:
        """Run the automatic defragmentation on databases that all have a lot of free space."""
        etcd = self.world.etcd
        etcd.sizes, before = {member.id: (10**9, 0) for member in etcd.members}, etcd.versions
        etcd.versions = dict.fromkeys(etcd.sizes, "3.6.17")
        with suppress(EtcdResizeError):
            run_maintenance_action(self.world.stack(), {"action": "tidy"}, 60.0)
        etcd.sizes, etcd.versions = {}, before

    @rule(after=st.integers(0, 12))
    def schedule_defragmentation_during_resize(self, after: int) -> None:
        self.changes_left, self.interruption = after, self.run_scheduled_defragmentation

    @rule(dead=MEMBER_INDEX_SETS, unseen=MEMBER_INDEX_SETS, minutes=st.integers(1, 12), helps=st.booleans())
    def run_unattended_outage(self, dead: set[int], unseen: set[int], minutes: int, helps: bool) -> None:  # noqa: FBT001
        """Fail some members, hide other healthy members from the function, and run the health check every minute.

        If ``helps`` is true, restarting an instance makes its member healthy again.
        """
        voters = self.world.etcd.voters
        self.world.etcd.down |= {voters[number % len(voters)].id for number in dead if voters}
        self.world.etcd.hidden = {voters[number % len(voters)].id for number in unseen if voters}
        for _ in range(minutes):
            self.world.clock.sleep(60)
            self.run_health_check(helps=helps)

    @rule(after=st.integers(0, 12))
    def schedule_health_check_during_resize(self, after: int) -> None:
        self.changes_left, self.interruption = after, self.run_health_check

    def run_health_check(self, *, helps: bool = False) -> None:
        """Run ``ClusterHealth`` with HealAfterMinutes=5. EC2 and CloudFormation carry out its requests immediately."""
        world, restarts, updates = self.world, self.world.instances.power_actions, self.world.stacks.updates
        status = "UPDATE_IN_PROGRESS" if self.resizing else self.status
        world.stacks.stack = dataclasses.replace(world.stacks.stack, status=status)
        report = check_cluster_health(world.stack())
        healing = heal_dead_member(world.stack(), report, 300.0).step_text if report else ""
        if not (restarts or updates):
            return
        assert status == "UPDATE_COMPLETE" or not updates, f"{healing} in {status}"
        assert not self.resizing, f"{healing} during a resize"
        if restarts:
            address = world.machines[restarts.pop().rpartition(" ")[2]].identity.peer_url
            (member,) = (listed for listed in world.etcd.members if address in listed.peer_urls)
            assert not world.etcd.is_serving(member) or member.id in world.etcd.hidden, (
                f"{healing}, which serves"
            )
            rest = [voter for voter in world.etcd.running_voters if voter != member]
            assert len(rest) >= compute_quorum_size(len(world.etcd.voters)), (
                f"{healing} takes the quorum away"
            )
            world.etcd.down -= {member.id} if helps else set()
        if updates:
            (value,) = updates.pop().values()
            name = f"etcd-{value.partition('-')[2]}"
            assert all(
                map(world.etcd.is_serving, (voter for voter in world.etcd.voters if voter.name != name))
            ), healing
            self.replace({int(name.rpartition("-")[2]) - 1})

    @rule()
    def publish_newer_image(self) -> None:
        """Publish an image, and assert that RefreshDays gives it to all members in one update or to none.

        The refresh is never attempted a second time.
        """
        world, updates = self.world, self.world.stacks.updates
        world.images.current = f"ami-{next(self.events):017x}"
        world.images.dates[world.images.current] = world.clock.now
        status = "UPDATE_IN_PROGRESS" if self.resizing else self.status
        world.stacks.stack = dataclasses.replace(world.stacks.stack, status=status)
        if report := check_cluster_health(world.stack()):
            hour = time.strftime("%a-%H", time.gmtime(world.clock.now))
            results = [
                replace_outdated_members_if_due(world.stack(), report, 0, hour).step_text for _ in range(2)
            ]
        if not updates:
            return
        assert [[*update] for update in updates] == [["AutomaticReplacement"]], results
        updates.clear()
        assert status == "UPDATE_COMPLETE", f"{results} in {status}"
        assert all(map(world.etcd.is_serving, world.etcd.members)), results
        assert len(world.etcd.voters) == len(self.members), results
        self.replace(set(range(len(self.members))))

    @rule(after=st.integers(0, 12))
    def schedule_new_image_during_resize(self, after: int) -> None:
        self.changes_left, self.interruption = after, self.publish_newer_image

    # --- what the user does ---

    @rule(size=st.integers(1, MAX_CLUSTER_SIZE))
    def resize(self, size: int) -> None:
        new = [
            self.world.launch_member(f"etcd-{number}") for number in range(len(self.members) + 1, size + 1)
        ]
        self.deploy([*self.members[:size], *new])

    @rule(numbers=st.sets(st.integers(0, MAX_CLUSTER_SIZE - 1), min_size=1))
    def replace(self, numbers: set[int]) -> None:
        self.deploy(
            [
                self.world.launch_member(f"etcd-{number + 1}") if number in numbers else entry
                for number, entry in enumerate(self.members)
            ]
        )

    @rule(size=st.integers(1, MAX_CLUSTER_SIZE), after=st.integers(0, 12))
    def resize_and_cancel(self, size: int, after: int) -> None:
        """Pause the function during an update, run the complete rollback, and then resume the update."""
        before = self.members

        def roll_back() -> None:
            assert self.send(before), "a rollback was refused"

        self.changes_left, self.interruption = after, roll_back
        new = [self.world.launch_member(f"etcd-{number}") for number in range(len(before) + 1, size + 1)]
        resized = [*before[:size], *new]
        try:
            self.world.send_cluster_event(resized, f"event-{next(self.events)}")
        except Overtaken:
            self.clean_up(before, resized)
        except (Refused, Unfinished):
            assert self.send(before), "a rollback was refused"
            self.clean_up(before, resized)
        else:
            self.clean_up(resized, before)
        self.changes_left = self.interruption = None

    @rule(
        size=st.integers(1, MAX_CLUSTER_SIZE),
        begin=st.integers(1, 120),
        runs=st.lists(st.integers(1, 20), max_size=8),
    )
    def resize_and_cancel_concurrently(self, size: int, begin: int, runs: list[int]) -> None:
        """Run the functions of an update and of its rollback concurrently."""
        before = self.members
        ended: list[list[str]] = []
        new = [self.world.launch_member(f"etcd-{number}") for number in range(len(before) + 1, size + 1)]
        resized = [*before[:size], *new]

        def update() -> None:
            try:
                self.world.send_cluster_event(resized, event)
            except (Overtaken, Refused, Unfinished, Killed):
                return
            ended.append(resized)

        def roll_back() -> None:
            if not ended:
                assert self.send(before), "a rollback was refused"

        event = f"event-{next(self.events)}"
        healthy = not self.world.etcd.down and len(self.world.list_member_names()) == len(before)
        self.interleaver = Interleaver([begin, *runs])
        self.interleaver.run_interleaved(update, roll_back)
        self.interleaver = None
        self.clean_up(ended[0] if ended else before, resized if not ended else before)
        if healthy and not self.world.etcd.down:
            assert self.world.list_member_names() == sorted(entry.partition("@")[0] for entry in self.members)
            assert len(self.world.etcd.members) == len(self.members)

    # --- CloudFormation and Lambda ---

    def deploy(self, entries: list[str]) -> bool:
        succeeded = self._deploy(entries)
        self.status = "UPDATE_COMPLETE" if succeeded else "UPDATE_ROLLBACK_COMPLETE"
        return succeeded

    def _deploy(self, entries: list[str]) -> bool:
        before = self.members
        if self.send(entries):
            if not self.response_is_lost:
                self.clean_up(entries, before)
                return True
            self.response_is_lost = False
            if not self.send(
                before
            ):  # The rollback is refused like an unsafe shrink. An operator repairs the members and continues it.
                self._recover_all_members()
        assert self.send(before), "a rollback was refused"
        self.clean_up(before, entries)
        return False

    def send(self, entries: list[str]) -> bool:
        """Send one event with up to three attempts, as Lambda does, and return whether it succeeded."""
        event = f"event-{next(self.events)}"
        action = "Update" if self.members else "Create"
        for _ in range(LAMBDA_ATTEMPTS):
            try:
                self.world.send_cluster_event(entries, event, action)
            except Refused:
                return False
            except (Unfinished, Killed):
                self.world.clock.sleep(60)
                continue
            return True
        return False

    def clean_up(self, now: list[str], candidates: list[str]) -> None:
        self.members = now
        for entry in candidates:
            if entry not in now:
                self.world.terminate(entry)

    # --- invariants ---

    @invariant()
    def assert_learners_start_promptly(self) -> None:
        assert self.world.longest_unstarted <= 60 + 10  # Lambda runs a killed function again after a minute

    def teardown(self) -> None:
        """Recover all members, replace the lost ones, and assert that a single deploy reaches each size."""
        self.changes_left, self.response_is_lost = None, False
        self._recover_all_members()
        lost = {
            number
            for number in range(1, len(self.members) + 1)
            if f"etcd-{number}" not in self.world.list_member_names()
        }
        if lost:
            self.replace({number - 1 for number in lost})
        for size in (3, 1):
            self.world.clock.sleep(10)
            new = [
                self.world.launch_member(f"etcd-{number}")
                for number in range(len(self.members) + 1, size + 1)
            ]
            assert self.deploy([*self.members[:size], *new])
            assert self.world.list_member_names() == [f"etcd-{number}" for number in range(1, size + 1)]
            assert self.world.instances.protected == {entry.rpartition("/")[2] for entry in self.members}
            if size > 1:
                self._assert_dead_member_is_replaced()
                before = {*self.members}
                self.publish_newer_image()
                assert not before & {*self.members}, "a member has the old image"

    def _recover_all_members(self) -> None:
        self.world.etcd.down.clear()
        self.world.etcd.hidden.clear()

    def _assert_dead_member_is_replaced(self) -> None:
        dead = self.world.etcd.voters[-1]
        self.world.etcd.down.add(dead.id)
        for _ in range(7):
            self.world.clock.sleep(60)
            self.run_health_check()
        assert dead not in self.world.etcd.members, "it was not replaced"
        assert self.world.list_member_names() == ["etcd-1", "etcd-2", "etcd-3"]

    # --- instrumentation ---

    def _checkpoint(self) -> None:
        if self.interleaver:
            self.interleaver.checkpoint()

    def _kill(self) -> None:
        raise Killed

    def _instrument_etcd(self) -> None:
        """Wrap etcd's client to assert that every change keeps the quorum, and to run ``interruption`` before one."""
        connect = self.world.etcd.connect

        def connect_instrumented(*arguments: Any) -> Any:
            gateway = connect(*arguments)
            for name in ("add_learner", "promote", "remove", "move_leader"):
                setattr(gateway, name, self._wrap_change(getattr(gateway, name)))
            gateway.defragment = self._wrap_defragment(gateway.defragment)  # type: ignore[method-assign, assignment]
            return gateway

        self.world.etcd.connect = connect_instrumented  # type: ignore[method-assign, assignment]

    def _wrap_defragment(self, defragment: Callable[[Member], None]) -> Callable[[Member], None]:
        """Wrap a defragmentation to assert that all members are healthy and that no resize is running.

        Both conditions are necessary because a member does not respond while it is being defragmented.
        """

        def checked_defragment(member: Member) -> None:
            etcd = self.world.etcd
            assert not self.resizing, "defragmented during a resize"
            assert len(etcd.running_voters) == len(etcd.members), "defragmented while a member was missing"
            defragment(member)

        return checked_defragment

    def _wrap_change(self, change: Callable[..., None]) -> Callable[..., None]:
        def checked_change(*arguments: Any, **keywords: Any) -> None:
            if self.changes_left is not None:
                self.changes_left -= 1
                if self.changes_left < 0 and self.interruption:
                    happens, self.interruption, self.changes_left = self.interruption, None, None
                    self.resizing = True
                    try:
                        happens()
                    finally:
                        self.resizing = False
            etcd = self.world.etcd
            had = etcd.has_quorum
            change(*arguments, **keywords)
            if had:
                assert len(etcd.running_voters) >= compute_quorum_size(len(etcd.voters)), (
                    f"{change} took the quorum away"
                )
            self._checkpoint()

        return checked_change
