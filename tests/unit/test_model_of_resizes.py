"""Random resizes, replacements, deaths, killed functions, lost answers and cancelled updates, by etcd's rules.

Hypothesis plays CloudFormation and Lambda, and chooses what fails. No step may take the quorum away, and no instance of
a voter may be terminated. An event that was replaced by a later one changes nothing any more. When all members are
healthy again, one deploy reaches the size that the user wants.
"""

from __future__ import annotations

import dataclasses
import itertools
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any

import pytest
from hypothesis import HealthCheck, Phase, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule, run_state_machine_as_test

from etcd_resize.errors import EtcdResizeError, Overtaken, Refused, Unfinished
from etcd_resize.model.membership import Member, quorum
from etcd_resize.upkeep.healing import heal, refresh
from etcd_resize.upkeep.health import examine
from etcd_resize.upkeep.maintenance import maintain
from tests.support.fake_stack import FakeStack

LARGEST = 5
LIVES = 3
MEMBERS = st.sets(st.integers(0, LARGEST - 1), max_size=2)


class Killed(BaseException):
    """The function was killed: no code catches this, and nobody gets an answer."""


class Duet:
    """Two functions that take turns in one process. ``runs``: how many moments each turn lasts."""

    def __init__(self, runs: Iterable[int]) -> None:
        self._runs = iter(runs)
        self._moments_left = next(self._runs, 1)
        self._gates = {False: threading.Semaphore(0), True: threading.Semaphore(0)}
        self._first: threading.Thread | None = None
        self._ended = False

    def play(self, first: Callable[[], None], second: Callable[[], None]) -> None:
        """Run ``first`` until its first turn is over, then both by turns."""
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

    def moment(self) -> None:
        """End one moment of a turn. The functions call this after each change and each sleep."""
        self._moments_left -= 1
        if self._moments_left > 0 or self._ended:
            return
        self._moments_left = next(self._runs, 1)
        me = threading.current_thread() is self._first
        self._gates[not me].release()
        self._gates[me].acquire()


class Stack(RuleBasedStateMachine):
    """A stack that starts with one member. The rules change its size and its members."""

    def __init__(self) -> None:
        super().__init__()
        self.world = FakeStack(boot_seconds=20)
        self.events = itertools.count(1)
        self.changes_left: int | None = None
        self.interruption: Callable[[], object] | None = None
        self.duet: Duet | None = None
        self.answer_is_lost = False
        self.resizing = False
        self.status = ""
        self.world.clock.ticks.append(self._moment)
        self._watch()
        self.members: list[str] = []
        assert self.deploy([self.world.launch("etcd-1")])

    @initialize(size=st.integers(1, LARGEST))
    def begins(self, size: int) -> None:
        self.resize(size)

    # --- what happens by itself ---

    @rule(number=st.integers(0, LARGEST - 1))
    def a_member_dies(self, number: int) -> None:
        if voters := self.world.etcd.voters:
            self.world.etcd.down.add(voters[number % len(voters)].id)

    @rule(number=st.integers(0, LARGEST - 1), after=st.integers(0, 12))
    def a_member_will_die_during_a_resize(self, number: int, after: int) -> None:
        self.changes_left, self.interruption = after, lambda: self.a_member_dies(number)

    @rule()
    def a_member_comes_back(self) -> None:
        if self.world.etcd.down:
            self.world.etcd.down.pop()

    @rule(after=st.integers(0, 12))
    def the_function_will_be_killed(self, after: int) -> None:
        self.changes_left, self.interruption = after, self._kill

    @rule()
    def the_next_answer_will_be_lost(self) -> None:
        """The function has then done its work, but CloudFormation rolls back because it got no answer."""
        self.answer_is_lost = True

    @rule()
    def time_passes(self) -> None:
        self.world.clock.sleep(10)

    @rule()
    def the_schedule_comes(self) -> None:
        """Every database has much free space, so the function defragments the members if it may."""
        etcd = self.world.etcd
        etcd.sizes, before = {member.id: (10**9, 0) for member in etcd.members}, etcd.versions
        etcd.versions = dict.fromkeys(etcd.sizes, "3.6.17")
        with suppress(EtcdResizeError):
            maintain(self.world.stack(), {"action": "tidy"}, 60.0)
        etcd.sizes, etcd.versions = {}, before

    @rule(after=st.integers(0, 12))
    def the_schedule_will_come_during_a_resize(self, after: int) -> None:
        self.changes_left, self.interruption = after, self.the_schedule_comes

    @rule(dead=MEMBERS, unseen=MEMBERS, minutes=st.integers(1, 12), helps=st.booleans())
    def nobody_comes(self, dead: set[int], unseen: set[int], minutes: int, helps: bool) -> None:  # noqa: FBT001
        """Members die, and the function does not reach others, which are healthy. The report runs every minute.

        ``helps``: a restart of its instance makes a member healthy again.
        """
        voters = self.world.etcd.voters
        self.world.etcd.down |= {voters[number % len(voters)].id for number in dead if voters}
        self.world.etcd.hidden = {voters[number % len(voters)].id for number in unseen if voters}
        for _ in range(minutes):
            self.world.clock.sleep(60)
            self.the_report_comes(helps=helps)

    @rule(after=st.integers(0, 12))
    def the_report_will_come_during_a_resize(self, after: int) -> None:
        self.changes_left, self.interruption = after, self.the_report_comes

    def the_report_comes(self, *, helps: bool = False) -> None:
        """Run ``ClusterHealth`` with HealAfterMinutes=5. EC2 and CloudFormation do at once what it asks for."""
        world, restarts, updates = self.world, self.world.instances.power_actions, self.world.stacks.updates
        status = "UPDATE_IN_PROGRESS" if self.resizing else self.status
        world.stacks.stack = dataclasses.replace(world.stacks.stack, status=status)
        report = examine(world.stack())
        healing = heal(world.stack(), report, 300.0).now if report else ""
        if not (restarts or updates):
            return
        assert status == "UPDATE_COMPLETE" or not updates, f"{healing} in {status}"
        assert not self.resizing, f"{healing} during a resize"
        if restarts:
            address = world.machines[restarts.pop().rpartition(" ")[2]].identity.peer_url
            (member,) = (listed for listed in world.etcd.members if address in listed.peer_urls)
            assert not world.etcd.serving(member) or member.id in world.etcd.hidden, (
                f"{healing}, which serves"
            )
            rest = [voter for voter in world.etcd.up if voter != member]
            assert len(rest) >= quorum(len(world.etcd.voters)), f"{healing} takes the quorum away"
            world.etcd.down -= {member.id} if helps else set()
        if updates:
            (value,) = updates.pop().values()
            name = f"etcd-{value.partition('-')[2]}"
            assert all(
                map(world.etcd.serving, (voter for voter in world.etcd.voters if voter.name != name))
            ), healing
            self.replace({int(name.rpartition("-")[2]) - 1})

    @rule()
    def a_newer_image_is_published(self) -> None:
        """With RefreshDays, either all members get the image in one update, or none does. There is no second try."""
        world, updates = self.world, self.world.stacks.updates
        world.images.current = f"ami-{next(self.events):017x}"
        world.images.dates[world.images.current] = world.clock.now
        status = "UPDATE_IN_PROGRESS" if self.resizing else self.status
        world.stacks.stack = dataclasses.replace(world.stacks.stack, status=status)
        if report := examine(world.stack()):
            hour = time.strftime("%a-%H", time.gmtime(world.clock.now))
            results = [refresh(world.stack(), report, 0, hour).now for _ in range(2)]
        if not updates:
            return
        assert [[*update] for update in updates] == [["AutomaticReplacement"]], results
        updates.clear()
        assert status == "UPDATE_COMPLETE", f"{results} in {status}"
        assert all(map(world.etcd.serving, world.etcd.members)), results
        assert len(world.etcd.voters) == len(self.members), results
        self.replace(set(range(len(self.members))))

    @rule(after=st.integers(0, 12))
    def a_newer_image_will_be_published_during_a_resize(self, after: int) -> None:
        self.changes_left, self.interruption = after, self.a_newer_image_is_published

    # --- what the user does ---

    @rule(size=st.integers(1, LARGEST))
    def resize(self, size: int) -> None:
        new = [self.world.launch(f"etcd-{number}") for number in range(len(self.members) + 1, size + 1)]
        self.deploy([*self.members[:size], *new])

    @rule(numbers=st.sets(st.integers(0, LARGEST - 1), min_size=1))
    def replace(self, numbers: set[int]) -> None:
        self.deploy(
            [
                self.world.launch(f"etcd-{number + 1}") if number in numbers else entry
                for number, entry in enumerate(self.members)
            ]
        )

    @rule(size=st.integers(1, LARGEST), after=st.integers(0, 12))
    def resize_and_cancel(self, size: int, after: int) -> None:
        """The rollback begins and ends while the function of the update is paused. Then the update goes on."""
        before = self.members

        def rolls_back() -> None:
            assert self.send(before), "a rollback was refused"

        self.changes_left, self.interruption = after, rolls_back
        new = [self.world.launch(f"etcd-{number}") for number in range(len(before) + 1, size + 1)]
        resized = [*before[:size], *new]
        try:
            self.world.send(resized, f"event-{next(self.events)}")
        except Overtaken:
            self.clean_up(before, resized)
        except (Refused, Unfinished):
            assert self.send(before), "a rollback was refused"
            self.clean_up(before, resized)
        else:
            self.clean_up(resized, before)
        self.changes_left = self.interruption = None

    @rule(
        size=st.integers(1, LARGEST),
        begin=st.integers(1, 120),
        runs=st.lists(st.integers(1, 20), max_size=8),
    )
    def resize_and_cancel_while_it_runs(self, size: int, begin: int, runs: list[int]) -> None:
        """The functions of the update and of its rollback run at the same time."""
        before = self.members
        ended: list[list[str]] = []
        new = [self.world.launch(f"etcd-{number}") for number in range(len(before) + 1, size + 1)]
        resized = [*before[:size], *new]

        def update() -> None:
            try:
                self.world.send(resized, event)
            except (Overtaken, Refused, Unfinished, Killed):
                return
            ended.append(resized)

        def rolls_back() -> None:
            if not ended:
                assert self.send(before), "a rollback was refused"

        event = f"event-{next(self.events)}"
        healthy = not self.world.etcd.down and len(self.world.names()) == len(before)
        self.duet = Duet([begin, *runs])
        self.duet.play(update, rolls_back)
        self.duet = None
        self.clean_up(ended[0] if ended else before, resized if not ended else before)
        if healthy and not self.world.etcd.down:
            assert self.world.names() == sorted(entry.partition("@")[0] for entry in self.members)
            assert len(self.world.etcd.members) == len(self.members)

    # --- CloudFormation and Lambda ---

    def deploy(self, entries: list[str]) -> bool:
        succeeded = self._deploy(entries)
        self.status = "UPDATE_COMPLETE" if succeeded else "UPDATE_ROLLBACK_COMPLETE"
        return succeeded

    def _deploy(self, entries: list[str]) -> bool:
        before = self.members
        if self.send(entries):
            if not self.answer_is_lost:
                self.clean_up(entries, before)
                return True
            self.answer_is_lost = False
            if not self.send(
                before
            ):  # refused, like an unsafe shrink: a person repairs the members, and continues the rollback
                self._all_is_well()
        assert self.send(before), "a rollback was refused"
        self.clean_up(before, entries)
        return False

    def send(self, entries: list[str]) -> bool:
        """Send one event. Lambda runs it up to three times. Returns whether it has succeeded."""
        event = f"event-{next(self.events)}"
        action = "Update" if self.members else "Create"
        for _ in range(LIVES):
            try:
                self.world.send(entries, event, action)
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

    # --- what must never happen ---

    @invariant()
    def no_learner_waits_for_long(self) -> None:
        assert self.world.longest_unstarted <= 60 + 10  # Lambda runs a killed function again after a minute

    def teardown(self) -> None:
        """All members are healthy again. Lost ones are replaced, and one deploy reaches each size."""
        self.changes_left, self.answer_is_lost = None, False
        self._all_is_well()
        lost = {
            number for number in range(1, len(self.members) + 1) if f"etcd-{number}" not in self.world.names()
        }
        if lost:
            self.replace({number - 1 for number in lost})
        for size in (3, 1):
            self.world.clock.sleep(10)
            new = [self.world.launch(f"etcd-{number}") for number in range(len(self.members) + 1, size + 1)]
            assert self.deploy([*self.members[:size], *new])
            assert self.world.names() == [f"etcd-{number}" for number in range(1, size + 1)]
            assert self.world.instances.protected == {entry.rpartition("/")[2] for entry in self.members}
            if size > 1:
                self._dies_and_nobody_comes()
                before = {*self.members}
                self.a_newer_image_is_published()
                assert not before & {*self.members}, "somebody has the old image"

    def _all_is_well(self) -> None:
        self.world.etcd.down.clear()
        self.world.etcd.hidden.clear()

    def _dies_and_nobody_comes(self) -> None:
        dead = self.world.etcd.voters[-1]
        self.world.etcd.down.add(dead.id)
        for _ in range(7):
            self.world.clock.sleep(60)
            self.the_report_comes()
        assert dead not in self.world.etcd.members, "it was not replaced"
        assert self.world.names() == ["etcd-1", "etcd-2", "etcd-3"]

    # --- how the cluster is watched ---

    def _moment(self) -> None:
        if self.duet:
            self.duet.moment()

    def _kill(self) -> None:
        raise Killed

    def _watch(self) -> None:
        """Check that every change keeps the quorum. Before one of the changes, ``interruption`` may run."""
        connect = self.world.etcd.connect

        def watched(*arguments: Any) -> Any:
            gateway = connect(*arguments)
            for name in ("add_learner", "promote", "remove", "move_leader"):
                setattr(gateway, name, self._changing(getattr(gateway, name)))
            gateway.defragment = self._alone(gateway.defragment)  # type: ignore[method-assign, assignment]
            return gateway

        self.world.etcd.connect = watched  # type: ignore[method-assign, assignment]

    def _alone(self, defragment: Callable[[Member], None]) -> Callable[[Member], None]:
        """A member does not answer while it defragments. So all others must be healthy, and no resize may run."""

        def defragmented(member: Member) -> None:
            etcd = self.world.etcd
            assert not self.resizing, "defragmented during a resize"
            assert len(etcd.up) == len(etcd.members), "defragmented while a member was missing"
            defragment(member)

        return defragmented

    def _changing(self, change: Callable[..., None]) -> Callable[..., None]:
        def changed(**arguments: Any) -> None:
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
            change(**arguments)
            if had:
                assert len(etcd.up) >= quorum(len(etcd.voters)), f"{change} took the quorum away"
            self._moment()

        return changed


@pytest.mark.timeout(600)
@pytest.mark.hypothesis
def test_random_sequences() -> None:
    run_state_machine_as_test(
        Stack,
        settings=settings(
            stateful_step_count=10,
            phases=(
                Phase.explicit,
                Phase.reuse,
                Phase.generate,
            ),  # not Phase.shrink, which would take minutes
            suppress_health_check=[HealthCheck.too_slow, HealthCheck.filter_too_much],
        ),
    )
