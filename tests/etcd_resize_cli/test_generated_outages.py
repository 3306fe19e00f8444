"""Break generated clusters in several ways at once, run a command, and then follow the advice of ``status``.

The real commands and functions run against a simulated stack, which knows the truth that they cannot see. Three
properties must hold:

- No action takes a working quorum away, unless the user was told.
- Each ``Next:`` parses, and its command does not refuse it.
- Within four commands the cluster is healthy, or ``status`` names what a person must do.
"""

from __future__ import annotations

import random
import shlex
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from types import SimpleNamespace
from typing import Any

import pytest

from etcd_resize.errors import EtcdResizeError
from etcd_resize.handlers.health import check_cluster_health
from etcd_resize.maintenance.context import MaintenanceContext
from etcd_resize.maintenance.defragmentation import auto_defragment
from etcd_resize.maintenance.healing import heal_dead_member
from etcd_resize.model.membership import TIMEOUT_PROBLEM, Health, Identity, Member
from etcd_resize.planning.health.assessment import Quorum
from etcd_resize_cli.__main__ import build_parser
from etcd_resize_cli.diagnosis.findings import choose_next_command
from etcd_resize_cli.diagnosis.ranking import diagnose_problems
from etcd_resize_cli.diagnosis.situation import Situation
from etcd_resize_cli.diagnosis.summary import format_health_headline
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.repair import cluster_repair
from etcd_resize_cli.repair.workflow import RepairWorkflow
from etcd_resize_cli.restart import procedure
from tests.support.fakes.cloudformation import get_entry_instance
from tests.support.fakes.etcd import FakeGateway
from tests.support.fakes.simulated_recovery import SimulatedOperations, SimulatedStack

pytestmark = pytest.mark.usefixtures("fast_fake_stacks")

MAX_ADVISED_COMMANDS = 4
SEEDS_PER_TEST = 40
FAULTS = (
    *["hidden", "cut", "stopped"] * 3,
    *("all hidden", "crashed", "terminated", "slow", "removed", "added voter", "added learner"),
)
WARNINGS = ("Clients cannot write meanwhile", "may still serve clients, and will be stopped")
"""What a command must have printed before it may interrupt a working cluster."""
BLIND_RESTART_WARNINGS = ("without a check that the others keep the quorum", "so the quorum is unknown")
"""These excuse the restart of a single member, if a fault that the functions cannot see has used up the spare vote."""


@dataclass
class WatchedStack(SimulatedStack):
    """A simulated stack that fails the test if an action takes its quorum away without a warning."""

    operations: Any = None
    """The operations of the command that is running, or None while the test itself breaks the cluster."""
    stopped_by_command: set[str] = field(default_factory=set)
    unannounced_outages: list[str] = field(default_factory=list)

    @contextmanager
    def watch_quorum(self, action: str) -> Iterator[None]:
        had_quorum = self.etcd.has_quorum
        yield
        if self.operations and had_quorum and not self.etcd.has_quorum:
            excuses = WARNINGS + (BLIND_RESTART_WARNINGS if len(self.stopped_by_command) == 1 else ())
            if not any(text in self.operations.output.getvalue() for text in excuses):
                self.unannounced_outages.append(action)

    def set_power(self, instance: str, *, is_powered: bool) -> None:
        (self.stopped_by_command.discard if is_powered else self.stopped_by_command.add)(instance)
        with self.watch_quorum(f"stop {instance}"):
            super().set_power(instance, is_powered=is_powered)

    def send_command(self, identity: Identity, text: str) -> None:
        with self.watch_quorum(f"{text.split(maxsplit=1)[0]} {identity.name}"):
            super().send_command(identity, text)
            if text.startswith("DRAIN"):  # A drained etcd restarts, unless it is removed first.
                self.etcd.down |= {voter.id for voter in self.etcd.voters if identity.address in voter.hosts}
        self.synchronize()


class Scenario:
    """One generated cluster, and the commands that a user runs on it."""

    def __init__(self, seed: int, patch: pytest.MonkeyPatch) -> None:
        self.random, self.transcript = random.Random(seed), [f"seed {seed}"]  # noqa: S311
        self.world = world = WatchedStack()
        self.slow_ids: set[int] = set()
        world.resize(self.random.choice((1, 2, 3, 3, 3, 3, 5)))
        world.write()
        world.take_snapshot()
        get_health, remove, move_leader = world.etcd.get_health, FakeGateway.remove, FakeGateway.move_leader

        def get_delayed_health(member: Member) -> Health:
            health = get_health(member)
            is_slow = member.id in self.slow_ids and health.serving
            if is_slow and len(self.slow_ids) > 1:  # Without evidence, two slow members cannot be told apart.
                world.etcd.metrics[member.id] = {"started_at": world.clock.now, "slow_fsyncs": 70}
            if is_slow and member.id == world.etcd.leader:
                return replace(health, read_seconds=0.9)
            return replace(health, serving=False, problem=TIMEOUT_PROBLEM) if is_slow else health

        def watch_removal(gateway: FakeGateway, member: Member) -> None:
            with world.watch_quorum(f"remove {member.name}"):
                remove(gateway, member)

        def watch_transfer(gateway: FakeGateway, leader: Member, target: Member) -> None:
            """Count the leader as stopped if a schedule deposes it, because that only ever prepares its restart."""
            with world.watch_quorum(f"depose {leader.name}"):
                move_leader(gateway, leader, target)
                world.etcd.down |= {leader.id} if self.transcript[-1] == "$ schedules" else set()
            world.synchronize()

        patch.setattr(FakeGateway, "move_leader", watch_transfer)
        connection = SimpleNamespace(connect_to_cluster=lambda: world.stack().connect(world.state))
        patch.setattr(world.etcd, "get_health", get_delayed_health)
        patch.setattr(world.instances, "reboot", lambda instance: self.restart_instances([instance]))
        patch.setattr(FakeGateway, "remove", watch_removal)
        patch.setattr(cluster_repair, "ClusterConnection", lambda *_: connection)
        patch.setattr(cluster_repair, "poll_until", lambda condition, _: condition())
        patch.setattr(
            cluster_repair,
            "_delete_orphaned_instances_and_their_stacks",
            lambda _, __, ids: [*map(world.destroy, ids)],
        )
        patch.setattr(procedure, "poll_until", lambda condition, _: condition())
        patch.setattr(procedure, "_restart_instances", lambda _, ids, __: self.restart_instances(ids))
        patch.setattr(
            procedure.members,
            "list_instances",
            lambda *_, managed: world.operations.instances.list_instances(managed),
        )

    def restart_instances(self, instances: list[str]) -> None:
        for is_powered in (False, True):
            for instance in instances:
                self.world.set_power(instance, is_powered=is_powered)

    # --- Faults ---

    def break_cluster(self) -> None:
        count = self.random.randint(1, 3)
        if self.random.random() < 0.15:
            self.fail_resize()
            count -= 1
        for fault in self.random.choices(FAULTS, k=count):
            instance = get_entry_instance(self.random.choice(self.world.member_entries))
            if instance in self.world.hosts:
                self.transcript.append(
                    f"{fault}: {self.world.hosts[instance].name} of {len(self.world.member_entries)}"
                )
                self.break_instance(fault, instance)
                self.break_etcd(fault, self.world.hosts.get(instance))
                self.world.synchronize()

    def fail_resize(self) -> None:
        """Grow the cluster or replace a member, and lose an instance just after the first promotion."""
        world, size = self.world, len(self.world.member_entries)
        is_growth, fault = self.random.random() < 0.7, self.random.choice(("terminated", "crashed", "hidden"))
        name = f"etcd-{size + 1 if is_growth else 1}"

        def lose_new_member() -> None:
            self.break_instance(fault, max(key for key, host in world.hosts.items() if host.name == name))
            world.synchronize()

        world.call_after_change(f"promote {name}", lose_new_member)
        result = world.deploy(size + 2) if is_growth else world.deploy(size, Replace1="new")
        world.etcd.history = []
        self.transcript.append(f"new {name} of {size} {fault}: {result.reason}")

    def break_instance(self, fault: str, instance: str) -> None:
        world, host = self.world, self.world.hosts[instance]
        host.has_crashed |= fault == "crashed"
        for other in world.hosts.values():
            other.is_firewalled |= fault == "all hidden" or (fault == "hidden" and other is host)
        if fault == "stopped":
            world.set_power(instance, is_powered=False)
        elif fault == "terminated":
            world.destroy(instance)

    def break_etcd(self, fault: str, host: Any) -> None:
        etcd = self.world.etcd
        member = next(
            (voter for voter in etcd.voters if host and host.machine.identity.address in voter.hosts), None
        )
        others = [voter for voter in etcd.voters if voter != member]
        if member and fault == "slow":
            self.slow_ids.add(member.id)
        elif member and others and fault == "cut":
            peer = self.random.choice(others)
            self.transcript.append(f"  from {peer.name}")
            etcd.broken_links |= {(member.id, peer.id), (peer.id, member.id)}
        elif member and others and fault == "removed" and etcd.has_quorum:
            etcd.members.remove(member)
        elif (
            fault.startswith("added") and etcd.has_quorum and all(listed.id != 99 for listed in etcd.members)
        ):
            etcd.members.append(
                Member(99, "", ("http://10.0.9.9:2380",), is_learner=fault == "added learner")
            )

    # --- Commands ---

    def run_arbitrary_command(self) -> None:
        """Do what a user or a schedule might do without asking ``status``. A refusal is a valid outcome."""
        size = len(self.world.member_entries)
        names = [
            f"etcd-{number}"
            for number in self.random.sample(range(1, size + 1), self.random.randint(1, size))
        ]
        commands = (
            *[f"restart {' '.join(names)}", f"restart {names[0]}", "schedules"] * 2,
            *(f"replace {names[0]}", f"resize {self.random.randint(1, 5)}", "repair", "repair --dry-run"),
        )
        for command in ("schedules",) * bool(self.world.etcd.broken_links) + (self.random.choice(commands),):
            with suppress(CommandError, EtcdResizeError):
                self.run(command, confirms=False)

    def run(self, command: str, *, confirms: bool) -> None:
        world = self.world
        world.operations = SimulatedOperations(world, lambda _: confirms)
        world.stopped_by_command.clear()
        self.transcript.append(f"$ {command}")
        try:
            if command == "schedules":
                self.run_schedules()
            else:
                self.dispatch(build_parser().parse_args(shlex.split(command)), world.operations)
        except (CommandError, EtcdResizeError) as error:
            world.operations.console.print(f"error: {error}")
            raise
        finally:
            self.transcript.append(world.operations.output.getvalue())
            world.operations = None
            world.clock.sleep(300)
            assert not world.unannounced_outages

    def dispatch(self, arguments: Any, operations: SimulatedOperations) -> None:
        world = self.world
        if arguments.command == "restart":
            procedure.restart_members(
                operations.account, operations.stack, arguments.members, None, operations.console
            )
        elif arguments.command == "replace":
            operations.update_stack(", ".join(word for word in arguments.words if "=" not in word) or "all")
        elif arguments.command == "resize":
            operations.console.print(world.deploy(arguments.size).reason)
        elif arguments.dry_run:
            before = repr((world.hosts, world.state, world.etcd.history))
            operations.console.print(*RepairWorkflow(operations).describe_next_steps())
            assert repr((world.hosts, world.state, world.etcd.history)) == before
        else:
            assert arguments.command == "repair"
            RepairWorkflow(operations).run()

    def run_schedules(self) -> None:
        """Run the automatic healing for three minutes, and then the defragmentation of large databases."""
        world = self.world
        for _ in range(2):
            heal_dead_member(world.stack(), check_cluster_health(world.stack()), 600.0)
            world.clock.sleep(180)
        world.etcd.sizes = {member.id: (900 * 10**6, 400 * 10**6) for member in world.etcd.members}
        world.etcd.versions = dict.fromkeys(world.etcd.sizes, "3.6.17")
        stack = world.stack()
        try:
            auto_defragment(
                MaintenanceContext(stack, stack.connect(world.state), world.clock.monotonic() + 800)
            )
        finally:
            world.etcd.sizes, world.etcd.versions = {}, {}

    def check_status(self) -> tuple[Situation, str]:
        """Check that ``status`` claims nothing that is false, and return its situation and its next command."""
        self.world.synchronize()
        situation = SimulatedOperations(self.world).observe_cluster()
        findings = diagnose_problems(situation)
        headline, command = format_health_headline("etcd", situation, findings), choose_next_command(findings)
        self.transcript += [headline, *(f"- {finding} [{finding.obstacle}]" for finding in findings)]
        assert situation.assessment.quorum != (Quorum.LOST if self.world.etcd.has_quorum else Quorum.PRESENT)
        assert not ("is fine" in headline and (command or not situation.is_healthy))
        if not (command or situation.is_healthy):
            etcd = self.world.etcd
            assert etcd.hidden or etcd.broken_links or self.slow_ids, "a command could have fixed this"
            assert any(finding.remedy for finding in findings), "nothing says what a person must do"
        return situation, command.removeprefix("etcd-resize ")

    def follow_advice(self) -> None:
        for _ in range(MAX_ADVISED_COMMANDS):
            if not (command := self.check_status()[1]):
                return
            try:
                self.run(command, confirms=True)
            except CommandError as error:
                # A restart may turn out not to help. Only a person may then decide to give up data.
                if "--give-up" in str(error) and "Restarting" in self.transcript[-1]:
                    return
                if "not healthy yet" not in str(error):
                    pytest.fail(f"the advised command was refused: {error}")
        assert not self.check_status()[1], "the advice does not end"


@pytest.mark.parametrize(
    "batch", [*range(5), *(pytest.param(batch, marks=pytest.mark.long) for batch in range(5, 30))]
)
def test_commands_keep_the_quorum_and_the_advice_leads_out(batch: int) -> None:
    for seed in range(batch * SEEDS_PER_TEST, (batch + 1) * SEEDS_PER_TEST):
        run_scenario(seed)


def run_scenario(seed: int) -> None:
    with pytest.MonkeyPatch.context() as patch:
        scenario = Scenario(seed, patch)
        try:
            scenario.break_cluster()
            scenario.check_status()
            scenario.run_arbitrary_command()
            scenario.follow_advice()
        except BaseException as error:
            error.add_note("\n".join(scenario.transcript))
            raise
