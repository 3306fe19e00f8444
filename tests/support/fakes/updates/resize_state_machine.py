"""Generate random sequences of whole stack updates on a fake stack, and check what users rely on.

A failure prints its sequence as Python code, which can be pasted into a test. The package ``updates`` has the parts.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass
from random import Random
from typing import Any, ClassVar

from etcd_resize.cloudformation.stored_settings import hash_properties
from etcd_resize.handlers.maintenance import run_maintenance_action
from etcd_resize.model.replacement import MEMBER_NUMBERS, AutomaticReplacement
from playground.faults.histories.replacements import ReplacementLedger, StackState
from tests.support.account.advice import follow_advice
from tests.support.account.terminal import Terminal
from tests.support.checkout.templates import TEMPLATE_DEFAULTS
from tests.support.fakes.builders import events
from tests.support.fakes.durations import PROFILES, Durations, draw_durations
from tests.support.fakes.speedups import poll_rarely
from tests.support.fakes.stacks.ageing import AgeingBucket, AgeingInstances, pass_days
from tests.support.fakes.stacks.cloudformation import get_entry_address, get_entry_instance, get_entry_number
from tests.support.fakes.stacks.named_stack import NamedStack
from tests.support.fakes.updates import checks, epilogue, generation
from tests.support.fakes.updates.cluster import DeployedCluster
from tests.support.fakes.updates.deployment import (
    NEGATIVE_TTL_SECONDS,
    At,
    Deployer,
    Incident,
    evaluate_stack_settings,
)
from tests.support.fakes.updates.incidents import (
    Cancel,
    DeliverLate,
    FailMember,
    Outage,
    RecoverMembers,
    RunSchedule,
)
from tests.support.fakes.updates.instrumentation import add_checkpoints, watch_etcd_changes
from tests.support.fakes.updates.invocations import SharedClock, get_current_invocation, pass_checkpoint

STEP_COUNT = 6
RECOVERY_PROBABILITY = 0.6
"""How often the failed members recover before an update. Otherwise, most later updates would be refused."""
REPETITION_PROBABILITY = 0.2
ENLARGEMENT_PROBABILITY = 0.2
"""How often an update that makes the members larger precedes a step."""
DISABLED_ROLLBACK_PROBABILITY = 0.4
RESIZE_PROBABILITY = 0.7
"""How often a resize precedes the loss of all instances. It cleans up the state that the repair would have met."""
STEP_WEIGHTS = {"update": 16, "incident": 2, "outage": 2, "image": 1, "pause": 2}
INITIAL_PARAMETERS = TEMPLATE_DEFAULTS | {
    "VpcId": "vpc-1",
    "SubnetIds": generation.SUBNET_LISTS[0],
    "TimeoutSeconds": "60",
}
SIZING_PARAMETERS = ("TimeoutSeconds", "QuotaBackendBytes", "VolumeSize", "InstanceType")
"""The parameters that must fit the durations and the size of the data. A sequence with slow steps keeps them."""


@dataclass(frozen=True)
class Step:
    """A call of one of the machine's steps."""

    name: str
    arguments: tuple[Any, ...] = ()

    def __str__(self) -> str:
        return f"machine.{self.name}({', '.join(map(repr, self.arguments))})"


class ResizeStateMachine:
    """A stack that goes through updates, rollbacks and outages, and is checked after each step.

    The steps take plain values, so hand-written tests call them, too.
    """

    totals: ClassVar[Counter[str]] = Counter()
    """The numbers of sequences, updates, rollbacks, incidents, months and repairs in this process."""

    world: NamedStack
    deployer: Deployer

    def __init__(self) -> None:
        self.steps: list[Step] = []
        self.transcript = ["machine = ResizeStateMachine()"]
        self.exceptions: set[checks.StatedException] = set()
        """The stated exceptions whose causes have occurred since the stack last kept their promises."""
        self._ledger: ReplacementLedger | None = None

    # --- Random sequences ---

    def run_random_sequence(self, seed: int) -> None:
        """Run the sequence of this seed, from the creation of the stack to the final checks."""
        random = Random(seed)  # noqa: S311 - The sequence must be repeatable.
        parameters = generation.draw_initial_parameters(random)
        if durations := draw_durations(Random(f"durations {seed}")):  # noqa: S311
            parameters |= {
                name: TEMPLATE_DEFAULTS[name] for name in SIZING_PARAMETERS
            } | durations.build_settings()
        self.create_stack(parameters)
        self.watch_replacements()
        if durations:
            self.slow_down(durations)

        enlargements = Random(f"larger members {seed}")  # noqa: S311
        for _ in range(STEP_COUNT):
            if self.world.etcd.down and random.random() < RECOVERY_PROBABILITY:
                self.cause_incident(RecoverMembers())
            if not durations and enlargements.random() < ENLARGEMENT_PROBABILITY:
                self._run_random_enlargement(enlargements)
            self._run_random_step(random)

        self.recover_and_wait_a_month()
        if random.random() < RESIZE_PROBABILITY:
            self.recover_and_resize()
        self.lose_all_instances_and_repair(epilogue.draw_total_loss(random))

    def _run_random_step(self, random: Random) -> None:
        (kind,) = random.choices([*STEP_WEIGHTS], [*STEP_WEIGHTS.values()])
        if kind == "incident":
            self.cause_incident(generation.draw_incident(random))
        elif kind == "outage":
            dead, hidden = (random.sample(range(5), random.choice((0, 1, 1, 2))) for _ in range(2))
            self.run_unattended_outage(dead, hidden[1:], random.randint(1, 10), random.random() < 0.3)
        elif kind == "pause":
            self.pause(random.choice(epilogue.PAUSE_DAYS))
        elif kind == "image":
            self.publish_newer_image()
        else:
            self.update_stack(self._draw_changes(random), generation.draw_incidents(random))

    def _run_random_enlargement(self, random: Random) -> None:
        """Make the members larger. If that fails without a rollback, the user retries, reverts or rolls back."""
        current = self.deployer.revision.parameters
        incidents = random.choice(([], generation.draw_incidents(random)))
        if random.random() >= DISABLED_ROLLBACK_PROBABILITY:
            self.update_stack(generation.draw_enlargement(random, current), incidents)
            return

        attempts = generation.draw_failed_attempts(random, current)
        changes = random.choice((*attempts, generation.draw_setting(random, current), {}))
        rollback = [At("start", Cancel())]
        self.update_after_failures(attempts, changes, random.choice((incidents, incidents, rollback)))

    def _draw_changes(self, random: Random) -> Mapping[str, str]:
        """Draw the parameters of an update. After a rollback, the user sometimes tries the same ones again."""
        has_rolled_back = self.deployer.status == "UPDATE_ROLLBACK_COMPLETE"
        if (
            has_rolled_back
            and self.steps[-1].name == "update_stack"
            and random.random() < REPETITION_PROBABILITY
        ):
            return dict(self.steps[-1].arguments[0])
        changes = generation.draw_changes(random, self.deployer.revision.parameters)
        kept = SIZING_PARAMETERS if self.world.durations.database_bytes else ()
        return {name: value for name, value in changes.items() if name not in kept}

    # --- Steps ---

    def create_stack(
        self, changes: Mapping[str, str], prepare: Callable[[Deployer], None] = lambda _: None
    ) -> None:
        """Create the stack with these parameters, and the defaults for all others. ``prepare`` can change the fakes."""
        self.totals["sequences"] += 1
        parameters = INITIAL_PARAMETERS | {**changes}
        self.world = world = NamedStack(
            settings=evaluate_stack_settings(parameters, events.IMAGE_ID),
            clock=SharedClock(now=1_795_000_000.0),
            bucket=AgeingBucket(),
            instances=AgeingInstances(),
        )
        # Without a size, a restarted member would get the time that a full database needs.
        world.etcd.size = PROFILES["tiny"].database_bytes
        for zone_id, name in generation.USER_ZONES.items():
            world.route53.create_zone(zone_id, name).negative_ttl_seconds = NEGATIVE_TTL_SECONDS
        world.route53.create_zone(generation.UNUSED_ZONE_ID, "corp.internal", is_associated=False)
        self.deployer = Deployer(world, parameters, lambda line: self.transcript.append(f"#   {line}"))
        prepare(self.deployer)
        add_checkpoints(world)
        watch_etcd_changes(world, self._pause_before_change, pass_checkpoint)
        with self._run_step("create_stack", changes):
            self.deployer.update_stack({})
            run_maintenance_action(world.stack(), {"action": "snapshot"}, world.budget)

    def watch_replacements(self) -> None:
        """Check which members each update replaces from now on. Nobody may change an instance by hand."""
        with self._run_step("watch_replacements"):
            self._ledger = ReplacementLedger()

    def slow_down(self, durations: Durations) -> None:
        """Let the steps take this long from now on, under Lambda's time limit."""
        with self._run_step("slow_down", durations):
            self.world.set_durations(durations)
            self.world.enforce_lambda_limit()

    def update_stack(self, changes: Mapping[str, str], incidents: Sequence[At] = ()) -> str:
        """Run a whole update, and return the reason of its rollback, if any."""
        with self._run_step("update_stack", changes, incidents):
            reason = self._run_update(changes, incidents)
            self._run_automatic_update()
        return reason

    def update_after_failures(
        self, attempts: Sequence[Mapping[str, str]], changes: Mapping[str, str], incidents: Sequence[At] = ()
    ) -> str:
        """Let some updates fail with ``--disable-rollback``, and then run a whole update."""
        with self._run_step("update_after_failures", attempts, changes, incidents):
            self.totals["disabled rollbacks"] += len(attempts)
            reason = self._run_update(changes, incidents, attempts)
            self._run_automatic_update()
        return reason

    def cause_incident(self, incident: Incident) -> None:
        """Let an incident happen while the stack is at rest."""
        with self._run_step("cause_incident", incident):
            incident.strike(self.deployer)
            self.deployer.end_outages()
            self.deployer.finish_paused_invocations()
            self._run_automatic_update()

    def run_unattended_outage(
        self,
        dead: Sequence[int],
        hidden: Sequence[int],
        minutes: int,
        helps: bool = False,  # noqa: FBT001, FBT002 - A Step has no keywords.
    ) -> None:
        """Fail some members, hide others from the functions, and run the health function every minute.

        If ``helps`` is true, restarting an instance makes its member healthy again.
        """
        with self._run_step("run_unattended_outage", dead, hidden, minutes, helps):
            voters = self.world.etcd.voters
            for index in dead:
                FailMember(index).strike(self.deployer)
            self.world.etcd.hidden = {voters[index % len(voters)].id for index in hidden}
            for _ in range(minutes):
                self.world.clock.sleep(60)
                RunSchedule("health", helps=helps).strike(self.deployer)
                self._run_automatic_update()
            self.world.etcd.hidden.clear()

    def publish_newer_image(self) -> None:
        """Publish an image, and run the health function twice in the next hour in which it may replace members."""
        world = self.world
        with self._run_step("publish_newer_image"):
            epilogue.publish_image_and_wait_for_refresh(world, self.deployer.revision.parameters)
            for _ in range(2):
                RunSchedule("health").strike(self.deployer)
            assert len(world.stacks.updates) <= 1, "the members are replaced twice for one image"
            self._run_automatic_update()

    def pause(self, days: int) -> None:
        """Let days pass, and run the last snapshot, defragmentation and renewal of that time."""
        with self._run_step("pause", days):
            self._deliver_late_events()  # Lambda keeps no event for that long.
            pass_days(self.world, days, self.deployer.revision.parameters)
            for schedule in (RunSchedule("upkeep"), RunSchedule("renewal")):
                schedule.strike(self.deployer)

    def recover_and_resize(self) -> None:
        """End all faults, follow the advice of ``status``, and assert that the stack is whole and can be resized."""
        with self._run_step("recover_and_resize"):
            if not self._recover():
                return
            parameters = self.deployer.revision.parameters
            size = int(parameters["ClusterSize"])
            self._run_update_or_fail({"ClusterSize": str(size - 1 or 2)})
            instances = {*map(get_entry_instance, self.deployer.revision.entries)}
            unprotected = instances - self.world.instances.protected
            assert parameters["ProtectMachines"] == "false" or not unprotected, (
                f"{unprotected} lack protection"
            )

    def recover_and_wait_a_month(self) -> None:
        """End all faults, follow the advice of ``status``, and assert that the schedules still work a month later."""
        with self._run_step("recover_and_wait_a_month"):
            if self._recover():
                self.totals["months"] += 1
                epilogue.check_scheduled_work_after_a_month(self.world, self.deployer.revision.parameters)

    def lose_all_instances_and_repair(self, loss: epilogue.TotalLoss) -> None:
        """Terminate all instances, and assert that ``repair`` restores the newest snapshot, if there is one."""
        world, deployer = self.world, self.deployer
        with self._run_step("lose_all_instances_and_repair", loss):
            world.etcd.down |= {member.id for member in world.etcd.members}
            world.instances.terminated |= {*world.machines}
            world.instances.protected.clear()
            world.machines.clear()
            snapshot = epilogue.check_repair_after_total_loss(
                DeployedCluster(deployer), deployer.revision.parameters, loss
            )
            self.totals["repairs"] += bool(snapshot)

    def _deliver_late_events(self) -> None:
        while self.deployer.delayed:
            DeliverLate().strike(self.deployer)

    def _recover(self) -> bool:
        """End all faults, and follow the advice of ``status``. Return False if these fakes cannot follow it."""
        self._deliver_late_events()
        RecoverMembers().strike(self.deployer)
        self.deployer.delete_leftover_names()
        self.world.clock.sleep(3600)
        RunSchedule("renewal").strike(self.deployer)
        if self._needs_repair():
            return False
        self._follow_advice()
        self.exceptions.clear()
        return True

    @contextmanager
    def _run_step(self, name: str, *arguments: object) -> Iterator[None]:
        """Record a step, check the stack after it, and add the whole sequence to the error of a failure."""
        self.steps.append(Step(name, arguments))
        self.transcript.append(str(self.steps[-1]))
        try:
            with poll_rarely() if self.world.lambda_limit.is_enforced else nullcontext():
                yield
            if self.world.machines:
                self._check_stack_at_rest()
        except Exception as error:
            self.deployer.close()
            error.add_note("\n".join(self.transcript))
            raise

    # --- Updates ---

    def _run_update(
        self,
        changes: Mapping[str, str],
        incidents: Sequence[At] = (),
        failed_attempts: Sequence[Mapping[str, str]] = (),
    ) -> str:
        world, deployer = self.world, self.deployer
        had_failed_member, had_stopped_instance = bool(world.etcd.down), bool(world.instances.stopped)
        had_learner, world.longest_unstarted = world.etcd.members != world.etcd.voters, 0.0
        old = deployer.revision
        with self._check_replacements(changes):
            reason = deployer.update_stack(changes, incidents, failed_attempts)
        new = deployer.revision
        # A zone that a failed cleanup has left can still answer for the names.
        if new.zone_id == generation.UNUSED_ZONE_ID and not (deployer.struck or deployer.uncleaned_revisions):
            assert new.domain != old.domain or new.zone_id == old.zone_id, "the names have left the VPC"
            assert new.cluster == old.cluster or new.cluster_attributes["Warnings"] != "none", (
                "no warning says that the names do not resolve"
            )
        self.totals.update(updates=1, rollbacks=bool(reason), incidents=len(deployer.struck))
        struck = [at.incident for at in deployer.struck]
        has_fault = had_failed_member or any(isinstance(fault, FailMember | Outage) for fault in struck)
        causes = {
            checks.LATE_ROLLBACK_OF_UPGRADE: reason and self._has_newer_voters_than_stack(),
            checks.FAULT_IN_ROLLBACK: reason and has_fault,
            checks.FAILED_ROLLBACK: deployer.has_rollback_failed,
            checks.ROUTE_53_OUTAGE: Outage("Route 53") in struck,
            checks.UNREACHABLE_AGENT: had_stopped_instance
            or Outage("proxy") in struck
            or any(isinstance(fault, FailMember) and fault.stops_instance for fault in struck),
        }
        self.exceptions |= {exception for exception, has_occurred in causes.items() if has_occurred}
        assert struck or had_learner or world.longest_unstarted <= 10, (
            "a learner was added long before it could start"
        )
        return reason

    def _run_update_or_fail(self, changes: Mapping[str, str]) -> str:
        self.deployer.log(f"update {changes}")
        reason = self._run_update(changes)
        assert not reason, f"an update without any fault has rolled back: {reason}"
        return reason

    def _has_newer_voters_than_stack(self) -> bool:
        """Return whether all voters run a newer minor version of etcd than one of the stack's instances."""
        etcd, machines = self.world.etcd, self.world.machines
        oldest = min(machines[get_entry_instance(entry)].version for entry in self.deployer.revision.entries)
        return all(etcd.versions[voter.id][:3] > oldest[:3] for voter in etcd.voters)

    def _run_automatic_update(self) -> None:
        """Carry out the update that the health function has requested, if any."""
        etcd, requests = self.world.etcd, self.world.stacks.updates
        if not requests:
            return
        changes = requests.pop()
        self.deployer.log(f"the stack updates itself with {changes}")
        numbers = AutomaticReplacement.parse(changes["AutomaticReplacement"]).members
        others = [voter for voter in etcd.voters if get_entry_number(voter.name) not in numbers]
        assert all(map(etcd.is_serving, others)), "the stack updates itself while another member is down"
        self.deployer.has_own_update_failed = bool(self._run_update(changes))

    def _needs_repair(self) -> bool:
        """Return whether only ``repair`` can go on, which these sequences leave to the tests of recovery.

        Removals that leave a single voter look like ``--force-new-cluster`` if their event could not record them. A
        learner that a cancelled update has added after its rollback counts as a foreign member.
        """
        etcd = self.world.etcd
        may_need_repair = len(etcd.voters) == 1 < len(self.world.machines) or etcd.voters != etcd.members
        return may_need_repair and any(
            finding.kind in {"split", "foreign"} for finding in checks.run_status(self.deployer)
        )

    def _follow_advice(self) -> None:
        """Let the schedules run, and then run the commands that ``status`` advises until all promises hold."""
        deployer = self.deployer

        def run(line: str) -> Terminal:
            terminal = DeployedCluster(deployer, self._run_update_or_fail).account.run(line)
            for text in (f"$ {line}", *terminal.output.splitlines()):
                deployer.log(text)
            return terminal

        def read_status() -> str:
            if checks.find_broken_promises(deployer):
                for schedule in (RunSchedule("renewal"), RunSchedule("health")):
                    schedule.strike(deployer)
                self._run_automatic_update()
            if not checks.find_broken_promises(deployer):
                return ""
            checks.wait_for_name_check(deployer)
            return run("etcd-resize status").stdout

        def run_advised_command(line: str) -> bool:
            assert not run(line).error or "status --wait" in line, "the advised command was refused"
            return True

        follow_advice(read_status, run_advised_command)
        assert not checks.find_broken_promises(deployer), "the advice ends before all promises hold"

    # --- Checks ---

    def _check_stack_at_rest(self) -> None:
        """Assert that each promise holds, or that the manual states an exception and ``status`` reports it."""
        stored, attributes = self.world.stack().stored_settings, self.deployer.revision.settings_attributes
        assert hash_properties(stored.properties) == attributes["Digest"], "other settings are stored"
        markers = tuple(attributes[f"Marker{number}"] for number in MEMBER_NUMBERS)
        assert stored.markers.current == markers, "other markers are stored"
        broken = checks.find_broken_promises(self.deployer)
        if not self.world.etcd.down:  # The certificate of a member that is down is not checked.
            self.exceptions = {stated for stated in self.exceptions if broken.keys() & {*stated.promises}}
        if self.deployer.uncleaned_revisions:
            self.exceptions.add(checks.FAILED_CLEANUP)
        findings = checks.run_status(self.deployer) if broken else []
        for promise, problems in broken.items():
            assert any(promise in stated.promises for stated in self.exceptions), "; ".join(problems)
            assert checks.is_reported(promise, findings), (
                f"status does not say that {'; '.join(problems)}. It says: {findings}"
            )

    @contextmanager
    def _check_replacements(self, changes: Mapping[str, str]) -> Iterator[None]:
        """Assert that an update replaces no member without a reason, and leaves none without a changed value."""
        if not self._ledger:
            yield
            return

        old = self._describe_stack()
        versions = {instance: machine.version for instance, machine in self.world.machines.items()}
        self._ledger.record_stack(old, versions)
        voters = {host for voter in self.world.etcd.voters for host in voter.hosts}
        absent = [
            get_entry_number(entry)
            for entry in self.deployer.revision.entries
            if get_entry_address(entry) not in voters
        ]

        yield

        violations = [*self._ledger.find_violations(old, self._describe_stack(), absent)]
        assert not violations, "; ".join(violations)
        self._ledger.record_attempt({**old.parameters, **changes})

    def _describe_stack(self) -> StackState:
        revision = self.deployer.revision
        return StackState(revision.parameters, [*map(get_entry_instance, revision.entries)])

    def _pause_before_change(self) -> None:
        """Let the function pause between its last check and a change, and note what has happened meanwhile."""
        awaited, history = self.deployer.awaited, self.world.etcd.history
        history_length, event_count = len(history), len(self.deployer.past_events)
        pass_checkpoint()
        if len(self.deployer.past_events) > event_count:  # CloudFormation has moved on.
            self.exceptions.add(checks.CHANGE_IN_FLIGHT)
        elif awaited and awaited is get_current_invocation() and awaited.event.response is None:
            assert not any(line.startswith("defragment") for line in history[history_length:]), (
                "a member was defragmented during a resize"
            )
