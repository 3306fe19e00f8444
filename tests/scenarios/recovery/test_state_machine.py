"""Test random sequences of outages, repairs, restores, interruptions, surprises, revocations, resizes and pauses.

The real command and the real functions run against a simulated stack.
After each sequence, a user follows the advice of ``etcd-resize status`` until the cluster is healthy, and the checks of
``epilogue`` run. Throughout:

- There are never two clusters. ``SimulatedStack.synchronize`` checks this after every change.
- Each acknowledged write is served or saved, as ``WriteLedger`` checks. Clients write whenever there is a quorum.
- A write is no longer served only after a confirmation that said so.
- A repair falls back to a snapshot only if no instance has newer, intact data that the user has not given up.
- A revoked client stays out after ``repair`` has exited with 0.
- The advice ends within four commands.
"""

from __future__ import annotations

import itertools
import math
import re
from collections.abc import Callable, Collection
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from unittest.mock import patch

import pytest
from cryptography import x509
from hypothesis import HealthCheck, Phase, seed, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule, run_state_machine_as_test

from etcd_resize.model.records import BOOTSTRAPPING, JOINING, REPLACING, RESUMING, STOPPED, STOPPING
from etcd_resize.model.recovery.request import RecoveryReply, RecoveryRequest
from etcd_resize.planning.recovery.data_loss import EXPIRED_SNAPSHOT_ADVICE
from etcd_resize.planning.recovery.plans import parse_snapshot_time
from etcd_resize.recovery.procedure import HEARTBEAT_TIMEOUT_SECONDS
from etcd_resize_cli.repair.operations import StackOperations
from etcd_resize_cli.repair.workflow import RepairOutcome
from tests.support.account import advice
from tests.support.account.damaged_cluster import DamagedCluster
from tests.support.account.fake_account import FakeAccount
from tests.support.account.terminal import create_terminal
from tests.support.checkout.templates import TEMPLATE_DEFAULTS
from tests.support.fakes.durations import Durations, draw_durations
from tests.support.fakes.recovery.mishaps import Mishap
from tests.support.fakes.recovery.simulated_recovery import (
    DAMAGED_DATA_OUTPUT,
    DELETED_ALARM,
    MEMORY_FAULT_OUTPUT,
    SimulatedStack,
    build_member_stack,
)
from tests.support.fakes.recovery.write_ledger import WriteLedger
from tests.support.fakes.speedups import poll_rarely
from tests.support.fakes.stacks.ageing import ORIGIN_URI, AgeingBucket, AgeingInstances, pass_days
from tests.support.fakes.stacks.certificates import invoke_action
from tests.support.fakes.stacks.cloudformation import get_entry_instance
from tests.support.fakes.stacks.crashes import Killed
from tests.support.fakes.updates import epilogue
from tests.support.fakes.updates.epilogue import TotalLoss
from tests.support.fakes.updates.instrumentation import watch_etcd_changes
from tests.support.fakes.updates.schedules import run_schedule

MAX_CLUSTER_SIZE = 5
FIREWALL_ADVICE = "let the functions reach the TCP ports"
SEED, EXAMPLES = 1, 80
PARAMETERS = TEMPLATE_DEFAULTS | {"HealAfterMinutes": "5", "RefreshDays": "1"}
"""The parameters with which the schedules run."""
FAULTS = ("crash", "stop", "terminate", "firewall", "fill disk", "damage", "delete stack")
PHASES = (STOPPING, STOPPED, BOOTSTRAPPING, JOINING, RESUMING, REPLACING)

Outage = list[str | None]
"""The fault of each member, or None for a member that is spared."""
Interruption = tuple[str, int, str] | None
"""The phase, the number of side effects that still succeed in it, and what then happens to the function or a member."""

# Hypothesis prefers simple values, and these would rarely cost a quorum. So it draws only the seeds of these values.
RANDOMS = st.randoms(use_true_random=True)
OUTAGES = RANDOMS.map(lambda random: random.choices((None, None, "damage", *FAULTS), k=5))
INTERRUPTIONS = RANDOMS.map(
    lambda random: (
        random.choice(PHASES),
        random.choice((0, 0, 1, 2)),
        random.choice(("kill", "kill", "kill and drop the phase", "crash", "stop", "terminate")),
    )
)


@dataclass(frozen=True)
class Surprise:
    """What happens to one member during a command."""

    event: str
    """A ``Mishap``, or what happens during the first question: one of ``FAULTS``, a cure, or a colleague's repair."""
    number: int
    skip: int
    times: float


SURPRISES = RANDOMS.map(
    lambda random: Surprise(
        random.choice((*Mishap, *Mishap, *FAULTS, "cure", "cure", "other repair", "other repair")),
        random.randint(1, MAX_CLUSTER_SIZE),
        random.choice((0, 0, random.randrange(15))),
        random.choice((1, 2, math.inf)),
    )
)


class RecoveryStateMachine(RuleBasedStateMachine):
    """A stack with TLS, whose members lose their quorum or their data."""

    world: SimulatedStack
    ledger: WriteLedger

    def __init__(self) -> None:
        super().__init__()
        self.total_loss: TotalLoss | None = None
        """How the epilogue ends, or None if the sequence has no epilogue."""
        self.client_numbers = itertools.count(1)
        self.acknowledged_writes: set[float] = set()
        self.accepted_loss_after = float("inf")
        """The user has confirmed that writes after this time may be lost."""
        self.accepted_loss_by_snapshot: dict[str, float] = {}
        """For each snapshot that lacks earlier writes, the loss that was confirmed then. A restore repeats it."""
        self.revoked_serials: list[int] = []
        self.transcript: list[str] = []

    @property
    def members(self) -> list[str]:
        return self.world.member_entries

    @initialize(
        size=st.sampled_from((1, 2, 3, 3, 3, 5)),
        damaged_data_output=st.sampled_from((DAMAGED_DATA_OUTPUT, MEMORY_FAULT_OUTPUT)),
        restore_from=st.sampled_from(("", ORIGIN_URI)),
        total_loss=RANDOMS.map(epilogue.draw_total_loss),
        durations=RANDOMS.map(draw_durations),
    )
    def create_stack(
        self,
        size: int,
        damaged_data_output: str = DAMAGED_DATA_OUTPUT,
        restore_from: str = "",
        total_loss: TotalLoss | None = None,
        durations: Durations | None = None,
    ) -> None:
        sizing = durations.build_settings() if durations else {}
        self.total_loss = total_loss
        self.world = SimulatedStack(
            settings={"Tls": "on", "EtcdVersion": "3.6.17", "RestoreFrom": restore_from, **sizing},
            bucket=AgeingBucket(on_snapshot=self.record_snapshot),
            instances=AgeingInstances(),
            damaged_data_output=damaged_data_output,
        )
        watch_etcd_changes(self.world)
        self.world.resize(size)
        if durations:
            self.transcript.append(repr(durations))
            self.world.set_durations(durations)
            self.world.enforce_lambda_limit()
        self.ledger = WriteLedger(self.world)
        self.write_around_a_snapshot(is_damaged=False)
        self.world.has_busy_clients = True

    def record_snapshot(self, uri: str, content: bytes) -> None:
        """Record the data of a snapshot that a function has taken, from an uploaded database or from the cluster."""
        files = self.world.files
        database = files.get(content.decode("latin-1").rpartition("/")[2]) or self.world.read_database()
        assert database
        files[uri.rpartition("/")[2]] = database
        if database.is_damaged:  # Like an old agent, the simulated one does not report why etcd fails.
            self.ledger.excuse_unnoticed_damage(database)
        if self.acknowledged_writes - database.writes:
            self.accepted_loss_by_snapshot[uri] = self.accepted_loss_after

    def list_intact_snapshots(self) -> list[str]:
        world = self.world
        return [uri for uri in world.bucket.snapshots if not world.files[uri.rpartition("/")[2]].is_damaged]

    @rule(days=st.sampled_from(epilogue.PAUSE_DAYS))
    def pause(self, days: int) -> None:
        """Let days pass, and run the last snapshot, defragmentation and renewal of that time."""
        self.transcript.append(f"pause for {days} days")
        with self.ledger.excuse_destruction():  # Snapshots expire.
            pass_days(self.world, days, PARAMETERS)
        run_schedule(self.world, "upkeep", PARAMETERS)
        run_schedule(self.world, "renewal", PARAMETERS)

    # --- Updates ---

    @rule(size=st.integers(1, MAX_CLUSTER_SIZE))
    def resize(self, size: int) -> None:
        if size != len(self.members):
            self.deploy(size)

    @rule(numbers=st.sets(st.integers(0, MAX_CLUSTER_SIZE - 1), min_size=1))
    def replace(self, numbers: set[int]) -> None:
        if replacements := {
            f"Replace{number + 1}": "new" for number in numbers if number < len(self.members)
        }:
            self.deploy(len(self.members), **replacements)

    def deploy(self, size: int, **parameters: str) -> None:
        """Update the stack. A member stack that was deleted by hand is no longer missing once its member has left."""
        world, old_entries = self.world, self.members
        world.deploy(size, **parameters)
        replaced = {
            build_member_stack(number)
            for number, entry in enumerate(old_entries, 1)
            if entry not in self.members
        }
        world.deleted_resources = [item for item in world.deleted_resources if item not in replaced]

    @rule()
    def run_scheduled_defragmentation(self) -> None:
        run_schedule(self.world, "upkeep", PARAMETERS | {"SnapshotRate": "off"})

    # --- Clients ---

    @rule(is_damaged=st.booleans())
    def write_around_a_snapshot(self, *, is_damaged: bool) -> None:
        self.write()
        self.world.take_snapshot(is_damaged=is_damaged)
        self.write()

    def write(self) -> None:
        self.assert_only_confirmed_writes_are_lost()
        if written_at := self.world.write():
            self.acknowledged_writes.add(written_at)

    @rule()
    def revoke_client(self) -> None:
        name = f"client-{next(self.client_numbers)}"
        serial = invoke_action(self.world, "add", name).get("Serial")
        if serial and "Refused" not in invoke_action(self.world, "revoke", name):
            self.revoked_serials.append(int(serial, 16))

    # --- Outages ---

    @rule(outage=OUTAGES, deletes_alarm=st.booleans(), revokes=st.booleans())
    def cause_outage(self, outage: Outage, *, deletes_alarm: bool = False, revokes: bool = False) -> None:
        """Break members one after the other while a client writes, so that they have different data."""
        for number, fault in enumerate(outage[: len(self.members)], 1):
            if fault:
                self.break_member(number, fault)
                self.write()
        if deletes_alarm and DELETED_ALARM not in self.world.deleted_resources:
            self.world.deleted_resources.append(DELETED_ALARM)
        if revokes:
            self.revoke_client()

    def break_member(self, number: int, fault: str) -> None:
        world, instance = self.world, get_entry_instance(self.members[number - 1])
        if (host := world.hosts.get(instance)) is None:
            return
        self.transcript.append(f"{fault} etcd-{number}")
        host.has_crashed |= fault == "crash"
        host.is_firewalled |= fault == "firewall"
        host.is_disk_full |= fault == "fill disk"
        if fault == "stop":
            world.set_power(instance, is_powered=False)
        with self.ledger.excuse_destruction():
            if fault == "damage" and host.database.cluster_id:
                host.database = replace(host.database, is_damaged=True)
            if fault in {"terminate", "delete stack"}:
                world.destroy(instance)
        if fault == "delete stack":
            world.deleted_resources.append(build_member_stack(number))
        world.synchronize()

    @rule()
    def fix_disks_and_firewalls(self) -> None:
        """Remove the causes that only the user can remove."""
        self.transcript.append("fix the disks and the firewalls")
        for host in self.world.hosts.values():
            host.is_firewalled = host.is_disk_full = False
        self.world.synchronize()

    # --- Commands ---

    @rule(outage=OUTAGES, interruption=INTERRUPTIONS, deletes_alarm=st.booleans(), gives_up=st.booleans())
    def cause_outage_and_repair(
        self, outage: Outage, interruption: Interruption, *, deletes_alarm: bool, gives_up: bool
    ) -> None:
        self.cause_outage(outage, deletes_alarm=deletes_alarm)
        error = self.run_command("etcd-resize repair", interruption)
        if gives_up and (offer := find_command_that_gives_up(error)):
            self.run_command(offer, interruption)

    @rule(outage=OUTAGES, surprise=SURPRISES, restores=st.booleans())
    def cause_outage_and_meet_a_surprise(self, outage: Outage, surprise: Surprise, *, restores: bool) -> None:
        """Run a repair or a restore, and then the command that its refusal prints. Both meet the surprise."""
        self.cause_outage(outage)
        snapshots = self.world.bucket.snapshots
        line = f"etcd-resize restore {snapshots[0]}" if restores and snapshots else "etcd-resize repair"
        error = self.run_command_with_surprise(line, surprise)
        if offer := find_command_that_gives_up(error):
            self.run_command_with_surprise(offer, surprise)

    def run_command_with_surprise(self, line: str, surprise: Surprise) -> str:
        self.transcript.append(repr(surprise))
        number = min(surprise.number, len(self.members))
        if not isinstance(surprise.event, Mishap):
            return self.run_command(line, before_answer=lambda: self.change_world(surprise.event, number))

        instance = get_entry_instance(self.members[number - 1])
        self.world.mishaps.add(surprise.event, instance, skip=surprise.skip, times=surprise.times)
        error = self.run_command(line)
        self.world.mishaps.clear()
        return error

    def change_world(self, event: str, number: int) -> None:
        """Change the world while a question waits for its answer."""
        if event == "cure":
            self.fix_disks_and_firewalls()
        elif event == "other repair":
            self.run_command("etcd-resize repair")
        else:
            self.break_member(number, event)
        self.world.clock.sleep(60)
        self.ledger.withdraw_consent_for_returned_members()

    @rule(outage=OUTAGES)
    def cause_outage_and_fail_to_repair(self, outage: Outage) -> None:
        """Run a repair whose new instances cannot install etcd."""
        self.cause_outage(outage)
        with patch.object(self.world, "install_error", epilogue.INSTALL_ERROR):
            self.run_command("etcd-resize repair")

    @rule(interruption=INTERRUPTIONS, confirms=st.booleans())
    def repair_and_maybe_decline(self, interruption: Interruption, *, confirms: bool) -> None:
        self.run_command("etcd-resize repair", interruption, confirms=confirms)

    @rule(interruption=INTERRUPTIONS, index=st.integers(0, 3), can_stage=st.sampled_from((True, True, False)))
    def restore_snapshot(self, interruption: Interruption, index: int, *, can_stage: bool = False) -> None:
        for host in self.world.hosts.values():
            host.machine.free_bytes = 50 * 1024**3 if can_stage else 1024**3
        if not (uris := self.world.bucket.snapshots):
            return
        self.run_command(f"etcd-resize restore {uris[index % len(uris)]}", interruption)

    def run_command(
        self,
        line: str,
        interruption: Interruption = None,
        *,
        confirms: bool = True,
        account: FakeAccount | None = None,
        before_answer: Callable[[], None] | None = None,
    ) -> str:
        """Run a command line, and return its error message, if any. A given ``account`` remembers the command."""
        account = account or DamagedCluster(self.world).account
        pending_changes = [before_answer] if before_answer else []

        def answer(prompt: str) -> bool:
            is_accepted = confirms and self.accept_prompt(prompt, find_members_to_give_up(line))
            if pending_changes:
                accepted_loss_after = self.accepted_loss_after
                pending_changes.pop()()
                self.accepted_loss_after = min(self.accepted_loss_after, accepted_loss_after)
            return is_accepted

        terminal = create_terminal(answer)
        self.transcript.append(f"$ {line}")
        self.world.before_side_effect = (
            self.build_interruption(*interruption) if interruption else lambda: None
        )
        try:
            with self.ledger.watch_command(line, terminal):
                error = account.run(line, terminal).error
        except Killed:
            error = "killed"
            self.world.delete_obsolete_members(
                f"{host.machine.identity.name}@{host.machine.identity.address}/{instance}"
                for instance, host in [*self.world.hosts.items()]
                if not host.machine.join_command
                and not host.machine.has_data
                and not host.machine.certificate
            )
        finally:
            self.world.before_side_effect = lambda: None
            self.transcript.append(terminal.output)
        self.ledger.check()
        if line.startswith("etcd-resize repair") and terminal.exit_status == 0:
            self.assert_revoked_clients_stay_out()
        self.world.clock.sleep(HEARTBEAT_TIMEOUT_SECONDS)
        return error

    def build_interruption(self, phase: str, successes: int, event: str) -> Callable[[], None]:
        """Return a hook that kills the function, or breaks the bootstrapping or the first member, in this phase."""
        remaining = (
            0 if phase == REPLACING else successes
        )  # A killed stack update is CloudFormation's to finish.

        def interrupt() -> None:
            nonlocal remaining
            if self.world.state.recovery.phase != phase:
                return
            remaining -= 1
            if remaining != -1:
                return
            self.transcript.append(f"{event} in the phase {phase}")
            if event == "kill and drop the phase":
                self.world.store_recovery_without_phase()
                self.ledger.keep_consent_after_recovery()
            if event.startswith("kill"):
                raise Killed
            name = self.world.state.bootstrap_member.partition("@")[0] or "etcd-1"
            self.break_member(min(int(name[-1]), len(self.members)), event)

        return interrupt

    def accept_prompt(self, prompt: str, give_up: Collection[str]) -> bool:
        """Record which loss the user accepts with this prompt, and check a fallback to a snapshot."""
        if match := re.search(r"Writes after (.+) UTC may be lost", prompt):
            accepted = datetime.strptime(match[1], "%Y-%m-%d %H:%M:%S").replace(tzinfo=UTC).timestamp()
        elif "Writes of any age may be lost" in prompt:
            accepted = 0.0
        elif "All writes since" in prompt:
            uri = re.findall(r"s3://\S+", prompt)[0]
            accepted = min(parse_snapshot_time(uri), self.accepted_loss_by_snapshot.get(uri, float("inf")))
        else:
            return True
        self.accepted_loss_after = min(self.accepted_loss_after, accepted)
        if not self.world.state.cluster_id and not any(host.is_powered for host in self.world.hosts.values()):
            return True  # An earlier confirmation has given up all instances.
        if match := re.search(r"the newest data:\n  the snapshot \S+/([^/,]+),", prompt):
            snapshot = self.world.files[match[1]]
            for host in self.world.hosts.values():
                is_intact = (
                    host.database.cluster_id == self.world.etcd.cluster_id and not host.database.is_damaged
                )
                assert not (is_intact and host.database.writes - snapshot.writes) or host.name in give_up, (
                    f"the repair offers a snapshot, although {host.name} has newer data"
                )
        return True

    # --- Invariants ---

    @invariant()
    def assert_only_confirmed_writes_are_lost(self) -> None:
        self.ledger.check()
        if (database := self.world.read_database()) is None:
            return
        lost_writes = self.acknowledged_writes - database.writes
        assert all(written_at >= self.accepted_loss_after for written_at in lost_writes), (
            "an unconfirmed loss"
        )
        self.acknowledged_writes -= lost_writes
        if not self.world.state.recovery.unfinished:
            self.accepted_loss_after = float("inf")

    def assert_revoked_clients_stay_out(self) -> None:
        for host in self.world.list_serving_hosts():
            crl = x509.load_pem_x509_crl(host.machine.revoked.encode())
            assert all(
                crl.get_revoked_certificate_by_serial_number(serial) is not None
                for serial in self.revoked_serials
            ), f"a revoked client gets in on {host.name}"

    def teardown(self) -> None:
        """Follow the advice until the cluster is healthy, check the data, and run the epilogue."""
        try:
            # Hypothesis also calls this if it has abandoned a sequence before its first step.
            if not hasattr(self, "world") or not self.follow_advice():
                return
            self.assert_only_confirmed_writes_are_lost()
            self.assert_revoked_clients_stay_out()
            assert self.world.write(), "the healthy cluster accepts no write"
            if self.total_loss:
                self.run_epilogue(self.total_loss)
        except AssertionError as error:
            error.add_note("\n".join(self.transcript))
            raise

    def run_epilogue(self, loss: TotalLoss) -> None:
        world = self.world
        self.transcript.append(f"a month later: {loss}")
        world.has_busy_clients = False
        epilogue.check_scheduled_work_after_a_month(world, PARAMETERS)
        for instance in [*world.hosts]:
            world.destroy(instance)
        if uri := epilogue.check_repair_after_total_loss(DamagedCluster(world), PARAMETERS, loss):
            database = world.read_database()
            assert database
            assert database.writes == world.files[uri.rpartition("/")[2]].writes
            self.assert_revoked_clients_stay_out()

    def follow_advice(self) -> bool:
        """Run the command that ``status`` suggests, or the one that the last command's error message suggests.

        No command can free a disk or open a firewall. The user does that only if ``status`` names no command, or if
        the last command has asked for nothing else. The commands before and after this manual step count together.

        Return False if the data is lost for good, because the outage has outlasted all intact snapshots.
        """
        account, error = DamagedCluster(self.world).account, ""

        def is_data_lost() -> bool:
            return "etcd-resize snapshot --list" in error and not self.list_intact_snapshots()

        def read_advice() -> str:
            nonlocal error
            terminal, verdict = advice.run_status(account)
            self.transcript += ["$ status", terminal.output]
            situation, command = verdict.situation, advice.find_advice(terminal.stdout)
            if RepairOutcome(situation, has_acted=False).is_complete and not situation.report.recovering:
                return ""
            needs_user = any(host.is_firewalled or host.is_disk_full for host in self.world.hosts.values())
            if needs_user and (not command or FIREWALL_ADVICE in error):
                self.fix_disks_and_firewalls()
                error = ""
                return read_advice()
            if offer := find_command_that_gives_up(error):
                return f"Next: {offer}"
            if "etcd-resize snapshot --list" in error:
                return f"Next: etcd-resize restore {self.list_intact_snapshots()[-1]}"
            assert command, "status gives no advice"
            return terminal.stdout

        def run_command(line: str) -> bool:
            nonlocal error
            error = self.run_command(line, account=account)
            return not is_data_lost()

        advice.follow_advice(read_advice, run_command)
        assert not is_data_lost() or EXPIRED_SNAPSHOT_ADVICE in error, (
            "the repair does not name the expired snapshots"
        )
        return not is_data_lost()


def find_command_that_gives_up(error: str) -> str:
    """Return the command with which a refusal ends, or an empty string."""
    match = re.search(r".*run (etcd-resize .*--give-up .*)$", error, re.MULTILINE)
    return match[1] if match else ""


def find_members_to_give_up(line: str) -> list[str]:
    """Return the members that a command line gives up."""
    match = re.search(r"--give-up (\S+)", line)
    return match[1].split(",") if match else []


@poll_rarely()
def run_random_sequences(examples: int = EXAMPLES, seed_value: int = SEED) -> None:
    run_state_machine_as_test(
        seed(seed_value)(lambda: RecoveryStateMachine()),  # noqa: PLW0108 - The seed must not stick to the class.
        settings=settings(
            max_examples=examples,
            stateful_step_count=5,
            deadline=None,
            database=None,
            derandomize=False,
            report_multiple_bugs=False,
            phases=(Phase.generate,),  # Shrinking would take minutes.
            suppress_health_check=list(HealthCheck),
        ),
    )


@pytest.mark.hypothesis
@pytest.mark.parametrize(
    ("seed_value", "examples"),
    [
        pytest.param(SEED, EXAMPLES // 2, marks=pytest.mark.ci),
        *(pytest.param(SEED + step, EXAMPLES, marks=pytest.mark.long) for step in (1, 2, 3)),
    ],
)
def test_random_sequences(seed_value: int, examples: int) -> None:
    run_random_sequences(examples, seed_value)


@pytest.mark.ci
@pytest.mark.parametrize("event", ["kill", "kill and drop the phase", "stop"])
@pytest.mark.parametrize("phase", PHASES)
def test_advice_leads_out_of_an_interruption_in_each_phase(phase: str, event: str) -> None:
    """The random sequences reach some phases only rarely, so this test interrupts each of them."""
    machine = RecoveryStateMachine()
    machine.create_stack(3)
    if phase == RESUMING:  # A restore is undone if its snapshot is damaged.
        machine.write_around_a_snapshot(is_damaged=True)
        machine.restore_snapshot((phase, 1, event), 1)
    else:
        machine.cause_outage(["terminate", "terminate", "terminate" if phase == REPLACING else None])
        machine.repair_and_maybe_decline((phase, 0, event), confirms=True)
    assert f"{event} in the phase {phase}" in machine.transcript
    machine.teardown()


@pytest.mark.parametrize("event", ["kill", "kill and drop the phase"])
def test_advice_leads_out_if_only_a_given_up_member_outlives_an_interrupted_repair(event: str) -> None:
    machine = RecoveryStateMachine()
    machine.create_stack(3)
    machine.cause_outage_and_repair(
        outage=["terminate", "crash", "fill disk"],
        interruption=(BOOTSTRAPPING, 0, event),
        deletes_alarm=False,
        gives_up=True,
    )
    assert f"{event} in the phase {BOOTSTRAPPING}" in machine.transcript

    machine.cause_outage([None, "terminate"])
    machine.teardown()


def test_last_snapshots_undo_and_redo_an_interrupted_restore() -> None:
    machine = RecoveryStateMachine()
    machine.create_stack(3)
    first_write, last_write = sorted(machine.acknowledged_writes)
    machine.restore_snapshot((JOINING, 1, "crash"), 0, can_stage=True)
    for index, writes in ((1, {first_write, last_write}), (2, {first_write})):
        machine.restore_snapshot(None, index, can_stage=True)
        database = machine.world.read_database()
        assert database
        assert database.writes & {first_write, last_write} == writes
        machine.assert_only_confirmed_writes_are_lost()


@pytest.mark.parametrize(
    ("restore_from", "loss"),
    [(ORIGIN_URI, TotalLoss()), ("", TotalLoss(has_failed_repair=True, days=2)), ("", TotalLoss(days=20))],
    ids=["the snapshot of RestoreFrom", "the copy that a failed repair has prepared", "all snapshots"],
)
def test_repair_after_files_have_expired(restore_from: str, loss: TotalLoss) -> None:
    machine = RecoveryStateMachine()
    machine.create_stack(1, restore_from=restore_from, total_loss=loss)
    machine.teardown()
    assert bool(machine.world.read_database()) == (loss.days < int(PARAMETERS["SnapshotRetentionDays"]))


@pytest.mark.long
@pytest.mark.parametrize(("target", "faulty_version", "failure"), epilogue.EARLIER_FAULTS)
def test_epilogue_finds_an_earlier_fault(target: str, faulty_version: object, failure: str) -> None:
    with patch(target, faulty_version), pytest.raises(AssertionError, match=failure):
        run_random_sequences()


@pytest.mark.long
def test_sequences_find_a_repair_that_insists_on_a_damaged_source(monkeypatch: pytest.MonkeyPatch) -> None:
    """Remove the fix: the command does not learn which source has failed, so it chooses that source again."""
    send_request = StackOperations.send_recovery_request

    def hide_failed_source(operations: StackOperations, request: RecoveryRequest) -> RecoveryReply:
        reply = send_request(operations, request)
        reply.pop("FailedSource", None)
        return reply

    monkeypatch.setattr(StackOperations, "send_recovery_request", hide_failed_source)
    with pytest.raises(AssertionError, match=r"(?s)the advice does not end.*cannot restore data"):
        run_random_sequences(5 * EXAMPLES)


@pytest.mark.long
def test_sequences_find_a_deleted_alarm_that_blocks_a_recovery(monkeypatch: pytest.MonkeyPatch) -> None:
    """Remove the fix: the update that recreates the alarm also recreates the deleted member stacks."""
    update_stack = StackOperations.update_stack
    monkeypatch.setattr(
        StackOperations,
        "update_stack",
        lambda operations, members, **_: update_stack(operations, members),
    )
    with pytest.raises(AssertionError, match=r"(?s)the advice does not end.*create the .*NoLeaderAlarm"):
        run_random_sequences(5 * EXAMPLES)
