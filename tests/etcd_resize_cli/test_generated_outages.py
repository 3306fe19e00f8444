"""Break clusters in several ways at once, run commands, and then follow the advice of ``status``.

The real commands and functions run against a simulated stack, which knows the truth that they cannot see. Four
properties must hold:

- No action takes a working quorum away, unless the user was told.
- Each ``Next:`` parses, and its command does not refuse it.
- Within four commands the cluster is healthy, or ``status`` names what a person must do. A stack that can only be
  deleted ends deleted.
- Each acknowledged write is served or saved, as ``WriteLedger`` checks. Clients write whenever there is a quorum.

The cases of three members are enumerated: every pair of faults against every command, every command between the check
and the step of another, every fault of a hidden cluster whose members start slowly, and every failed status of the
stack beside stopped and terminated members. Other sizes, failed updates, missed requests and failed starts are drawn.
CI runs the first shard of each kind.
"""

from __future__ import annotations

import math
import random
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from itertools import combinations, combinations_with_replacement, count, product
from typing import Any, TypeVar

import pytest

from etcd_resize.model.restart_lock import RestartLock
from etcd_resize.planning.disruptions import Disruption, Effect
from etcd_resize.planning.health import startup
from etcd_resize.planning.safety import Verdict
from etcd_resize_cli.repair.revival import try_regain_quorum
from tests.support.account.terminal import Terminal
from tests.support.fakes.builders.events import STATE_PREFIX
from tests.support.fakes.recovery.interleaving import Interleaving
from tests.support.fakes.recovery.mishaps import Mishap
from tests.support.fakes.recovery.outage_scenario import FAILED_STATUSES, Scenario
from tests.support.fakes.recovery.recovery_steps import open_operations

Fault = tuple[Any, ...]
"""The arguments of ``Scenario.inject_fault``."""
CaseT = TypeVar("CaseT")

NUMBERS = (1, 2, 3)
FAULTS: tuple[Fault, ...] = (
    *product(("hidden", "stopped", "crashed", "terminated", "slow", "removed"), NUMBERS),
    *(("cut", *pair) for pair in combinations(NUMBERS, 2)),
    *product(("all hidden", "added voter", "added learner", "unfinished change")),
)
UPDATES = (*(f"replace etcd-{number}" for number in NUMBERS), "resize 1", "resize 2", "resize 5")
COMMANDS = (
    *UPDATES,
    *(f"{verb} etcd-{number}" for verb in ("restart", "adopt") for number in NUMBERS),
    *("restart etcd-1 etcd-2 etcd-3", "repair", "repair --dry-run", "schedules", "disconnect"),
    *("defragment small", "defragment large", "client revoke orders --disconnect"),
)
OUTAGES = [*product((*combinations(FAULTS, 1), *combinations(FAULTS, 2)), COMMANDS)]
BLIND_OUTAGES = [
    ((("slow starts",), ("all hidden",), *faults), command)
    for faults in ((), *combinations((*FAULTS, *product(["rebooted"], NUMBERS)), 1))
    for command in ("repair --yes", "restart etcd-1 etcd-2 etcd-3")
]
# CloudFormation itself refuses a second update.
RACES = [pair for pair in product(COMMANDS, COMMANDS) if not {*pair} <= {*UPDATES}]
MEMBER_STATES = [*combinations_with_replacement(("healthy", "stopped", "terminated"), len(NUMBERS))]


def list_shards(total: int) -> list[object]:
    """Return the shards as pytest parameters. The first runs in CI, and the others in the long tests."""
    return [
        pytest.param(shard, marks=pytest.mark.long if shard else pytest.mark.ci) for shard in range(total)
    ]


def select_shard(cases: Sequence[CaseT], shard: int, total: int) -> list[CaseT]:
    """Return one of ``total`` equal parts of the cases. They are shuffled, so that each part has all kinds."""
    return random.Random(0).sample(cases, len(cases))[shard::total]  # noqa: S311


@contextmanager
def create_scenario(seed: int = 0, size: int = 0, commands: Sequence[str] = ()) -> Iterator[Scenario]:
    with pytest.MonkeyPatch.context() as patch:
        scenario = Scenario(seed, patch, size, tls=any("disconnect" in command for command in commands))
        try:
            with scenario.account.replace_edges():
                yield scenario
        except BaseException as error:
            error.add_note("\n".join(scenario.transcript))
            raise


def check_outage(faults: Sequence[Fault], command: str) -> None:
    with create_scenario(size=3, commands=[command]) as scenario:
        for fault in faults:
            scenario.inject_fault(*fault)
        scenario.check_status()
        scenario.try_run(command)
        scenario.follow_advice()


def check_race(first: str, second: str) -> None:
    """Run the second command at each point between a check and a step of the first."""
    for point in count():
        with create_scenario(size=3, commands=[first, second]) as scenario:
            if not Interleaving(scenario, first, second, point).run():
                return
            scenario.follow_advice()


@pytest.mark.parametrize("shard", list_shards(80))
def test_every_pair_of_faults_against_every_command(shard: int) -> None:
    for faults, command in select_shard(OUTAGES, shard, 80):
        check_outage(faults, command)


@pytest.mark.parametrize("shard", list_shards(10))
def test_every_fault_of_a_hidden_cluster_with_slow_starts_against_each_series_of_restarts(shard: int) -> None:
    for faults, command in select_shard(BLIND_OUTAGES, shard, 10):
        check_outage(faults, command)


@pytest.mark.parametrize("shard", list_shards(10))
def test_every_command_between_the_check_and_the_step_of_another(shard: int) -> None:
    for first, second in select_shard(RACES, shard, 10):
        check_race(first, second)


@pytest.mark.parametrize("shard", list_shards(5))
@pytest.mark.parametrize("status", FAILED_STATUSES)
def test_advice_leads_out_of_every_failed_status(status: str, shard: int) -> None:
    for states, is_protected in product(select_shard(MEMBER_STATES, shard, 5), (False, True)):
        with create_scenario(size=3) as scenario:
            for number, state in enumerate(states, 1):
                scenario.inject_fault(state, number)
            scenario.fail_stack(status, is_protected=is_protected)
            scenario.follow_advice()
            if status.startswith(("CREATE_", "ROLLBACK_", "DELETE_")):
                assert scenario.stack.status == "DELETE_COMPLETE"
            elif status == "IMPORT_ROLLBACK_FAILED":
                assert "AWS Support" in "".join(scenario.transcript)
            else:
                assert scenario.check_status()[0].is_healthy
                statuses = [event["ResourceStatus"] for event in scenario.stack.events]
                assert any(status.endswith("ROLLBACK_COMPLETE") for status in statuses)
                has_replaced_members = bool(scenario.account.list_requests("execute_change_set"))
                assert statuses[-1].endswith(
                    "UPDATE_COMPLETE" if has_replaced_members else "ROLLBACK_COMPLETE"
                )
                assert scenario.stack.is_protected == is_protected


@pytest.mark.parametrize("shard", list_shards(30))
def test_commands_keep_the_quorum_and_the_advice_leads_out(shard: int) -> None:
    for seed in range(shard * 40, (shard + 1) * 40):
        with create_scenario(seed) as scenario:
            scenario.break_cluster()
            scenario.check_status()
            scenario.run_arbitrary_command()
            scenario.follow_advice()


@pytest.mark.parametrize("shard", list_shards(20))
def test_missed_requests_and_failed_starts_cost_no_write(shard: int) -> None:
    for seed in range(shard * 15, (shard + 1) * 15):
        with create_scenario(seed, size=3) as scenario:
            generator = scenario.random
            # The clients write between the faults, so the member that fails last has the newest data.
            for number in generator.sample(NUMBERS, generator.randint(2, 3)):
                scenario.inject_fault(generator.choice(("stopped", "crashed", "terminated")), number)
                scenario.world.write()

            restore = f"restore {scenario.world.bucket.snapshots[0]}"
            scenario.run_with_mishap(
                generator.choice(("repair", "repair", restore)),
                generator.choice(list(Mishap)),
                generator.choice(NUMBERS),
                skip=generator.choice((0, 0, generator.randrange(15))),
                times=generator.choice((1, 2, math.inf)),
            )
            scenario.follow_advice()


@pytest.mark.parametrize(
    ("size", "faults"),
    [
        (5, [("hidden", 1), ("slow", 3)]),
        (4, [("added voter", 4), ("slow", 1), ("hidden", 2)]),
        (5, [("hidden", 1), ("hidden", 2), ("cut", 2, 4)]),
    ],
    ids=[
        "slow follower of a hidden leader",
        "foreign member beside a slow leader",
        "hidden leader and a hidden follower with a broken link",
    ],
)
def test_advice_is_not_refused_while_a_member_is_hidden(size: int, faults: Sequence[Fault]) -> None:
    with create_scenario(size=size) as scenario:
        for fault in faults:
            scenario.inject_fault(*fault)
        scenario.follow_advice()


@pytest.mark.parametrize(
    "faults",
    [
        [("stopped", 2)],
        [("crashed", 2)],
        [("stopped", 2), ("crashed", 3)],
        [("terminated", 2), ("terminated", 3)],
    ],
    ids=["stopped member", "crashed member", "lost quorum", "rebuild"],
)
def test_stale_lock_blocks_neither_a_recovery_nor_the_start_of_a_dead_member(faults: Sequence[Fault]) -> None:
    with create_scenario(size=3) as scenario:
        world = scenario.world
        world.bucket.write_restart_lock(STATE_PREFIX, RestartLock(world.clock.now + 86400))
        for fault in faults:
            scenario.inject_fault(*fault)
        scenario.follow_advice()
        assert scenario.check_status()[0].is_healthy


def test_instances_of_a_large_cluster_have_the_type_that_its_stack_asks_for() -> None:
    with create_scenario(seed=65) as scenario:
        situation, _ = scenario.check_status()
        assert {instance.instance_type for instance in situation.instances} == {"t4g.xlarge"}


def test_revocation_reaches_the_restarts_in_a_healthy_cluster() -> None:
    """A refusal is a valid outcome of an outage, so this shows that the command can get further."""
    command = "client revoke orders --disconnect"
    with create_scenario(size=3, commands=[command]) as scenario:
        scenario.run(command, confirms=False)
        assert "Restarted etcd-" in scenario.transcript[-1]


@pytest.mark.parametrize(
    "faults",
    [[("terminated", 1), ("slow", 2)], [("hidden", 1), ("cut", 1, 2)]],
    ids=["terminated", "hidden"],
)
def test_advice_does_not_insist_on_a_revocation_list_for_a_silent_member(faults: Sequence[Fault]) -> None:
    check_outage(faults, "client revoke orders --disconnect")


def test_stale_lock_does_not_block_the_restarts_of_a_repair_without_sight() -> None:
    with create_scenario(size=3) as scenario:
        world = scenario.world
        world.bucket.write_restart_lock(STATE_PREFIX, RestartLock(world.clock.now + 86400))
        scenario.inject_fault("all hidden")
        with open_operations(world, terminal := Terminal()) as operations:
            assert not try_regain_quorum(operations)
        assert terminal.output.count("Restarting") == 3


def skip_links_before_removals(patch: pytest.MonkeyPatch) -> None:
    needs_links = vars(Disruption)["needs_links"].fget
    patch.setattr(
        Disruption, "needs_links", property(lambda step: step.effect != Effect.REMOVE and needs_links(step))
    )


def skip_lock(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Disruption, "needs_lock", False)


def skip_rule_before_pauses(patch: pytest.MonkeyPatch) -> None:
    judge = Disruption.judge
    patch.setattr(Disruption, "judge", lambda step: Verdict() if step.effect == Effect.STOP else judge(step))


def skip_wait_for_unseen_starts(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(startup, "may_work_unseen_without", lambda *_: False)


@pytest.mark.parametrize(
    ("remove_fix", "case"),
    [
        (skip_links_before_removals, ((("hidden", 1), ("cut", 2, 3)), "replace etcd-1")),
        (skip_lock, ("restart etcd-2", "resize 2")),
        (skip_rule_before_pauses, ((("cut", 2, 3), ("unfinished change",)), "defragment large")),
        (skip_wait_for_unseen_starts, ((("slow starts",), ("all hidden",)), "repair --yes")),
        (skip_wait_for_unseen_starts, ((("slow starts",), ("all hidden",)), "restart etcd-1 etcd-2 etcd-3")),
    ],
    ids=[
        "replacement of a hidden leader",
        "restart during a shrink",
        "defragmentation in an unfinished change",
        "repair beside a hidden start",
        "restart beside a hidden start",
    ],
)
def test_enumeration_finds_a_past_bypass_when_its_fix_is_removed(
    remove_fix: Callable[[pytest.MonkeyPatch], None], case: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert case in [*OUTAGES, *BLIND_OUTAGES, *RACES]
    check = check_race if case in RACES else check_outage
    check(*case)
    remove_fix(monkeypatch)
    with pytest.raises(AssertionError, match="the quorum was lost without a warning"):
        check(*case)
