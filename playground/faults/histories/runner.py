"""Run one history on a new stack, and apply the checks of the fault table after each step."""

from __future__ import annotations

import time
import traceback
from collections.abc import Callable, Collection, Mapping
from contextlib import closing, nullcontext
from dataclasses import dataclass
from functools import partial

from playground.faults import checks
from playground.faults.histories import changes, injections
from playground.faults.histories.advice import follow_advice
from playground.faults.histories.generation import History, Step
from playground.faults.histories.replacements import REFUSAL_TEXT, ReplacementLedger, StackState
from playground.faults.histories.schedules import start_update_and_fire_schedules
from playground.faults.names import NameCheck, NameExemption
from playground.faults.runner import WRITE_PAUSE_SECONDS
from playground.faults.world import FaultWorld
from playground.load.client_bundle import get_bucket_name
from playground.load.write_stream import WriteStream
from playground.load.writer import WriterTiming

TIMEOUT_SECONDS = 40
"""The TimeoutSeconds of the stacks. Any update may meet a timeout, but an upgrade must boot up to five machines."""
MIN_REDUNDANT_SIZE = 3
"""A smaller cluster loses its quorum with any machine."""
DESCRIPTION_DELAY_SECONDS = 10
"""How outdated the awkward CloudFormation's descriptions are. This is shorter than the time in which checks settle."""
UNREADABLE_STATE = NameExemption(
    (NameCheck.VOTERS_PUBLISHED, NameCheck.NO_STALE_RECORDS),
    "Without its state, the function changes no record, and the cleanup follows only when the rollback is continued.",
)


@dataclass(frozen=True)
class HistoryResult:
    """What a history has done and found. It stops at the first step that has a problem."""

    seconds: float
    steps: int
    """The number of updates that were begun."""
    faults: int
    """The number of faults that have struck."""
    acked: int
    transcript: tuple[str, ...]
    problems: tuple[str, ...]


class HistoryRunner:
    """A runner for one history. ``on_progress`` receives each line of the transcript as soon as it is known."""

    def __init__(self, world: FaultWorld, on_progress: Callable[[str], None]) -> None:
        self._world, self._on_progress = world, on_progress
        self._transcript: list[str] = []
        self._step_count = self._fault_count = 0
        self._launches = ReplacementLedger()
        self._names: tuple[str, ...] = ()
        """The endpoints of the writer. While the stack has no DNS names, it uses the members' addresses."""
        self._stream = WriteStream(
            lambda: world.endpoints,
            world.client_bundle,
            world.stack,
            WriterTiming(pause=WRITE_PAUSE_SECONDS),
        )
        self._stream.write_through_names(lambda: self._names, world.playground.name_server)

    def run(self, history: History) -> HistoryResult:
        """Run the history, and return its result. An exception counts as a problem. The stack is not cleaned up."""
        world, started_at = self._world, time.monotonic()
        awkwardness = world.inject_fault("eventual-consistency", str(DESCRIPTION_DELAY_SECONDS))
        try:
            with awkwardness if history.is_awkward else nullcontext():
                self._run_steps(history)
                if not world.problems:
                    self._delete_stack(history)
        except Exception as error:  # noqa: BLE001 - a history that raises counts as failed
            frame = traceback.extract_tb(error.__traceback__)[-1]
            world.problems.append(f"{type(error).__name__}: {error} ({frame.name}, line {frame.lineno})")
        return HistoryResult(
            seconds=round(time.monotonic() - started_at, 1),
            steps=self._step_count,
            faults=self._fault_count,
            acked=len(self._stream.ledger.acked_numbers),
            transcript=tuple(self._transcript),
            problems=tuple(world.problems),
        )

    def _log(self, line: str) -> None:
        self._transcript.append(line)
        self._on_progress(line)

    def _log_detail(self, line: str) -> None:
        self._log(f"    {line}")

    def _run_steps(self, history: History) -> None:
        with closing(self._stream):
            self._create_stack(history)
            for number, step in enumerate(history.steps, 1):
                is_last = number == len(history.steps)
                if not self._world.problems:
                    self._run_step(step, repairs=not (is_last and history.is_deleted_unrepaired))

    def _create_stack(self, history: History) -> None:
        world = self._world
        self._log(history.creation_text)
        version = world.playground.format_etcd_version_parameter(history.version)
        parameters = history.creation_parameters | {
            "EtcdVersion": version,
            "TimeoutSeconds": str(TIMEOUT_SECONDS),
        }
        world.resize(history.size, **parameters)
        self._names = world.playground.get_dns_endpoints(world.stack)
        self._stream.start()

    def _run_step(self, step: Step, *, repairs: bool) -> None:
        """Run the step's update, and check the stack. With ``repairs``, follow the advice, and check it again."""
        world, ledger = self._world, self._stream.ledger
        self._step_count += 1
        self._log(str(step))
        world.skip_past_journal_records()
        first_observation, first_failure = len(self._stream.observer.history), len(ledger.failures)
        initial_size = world.size
        parameters = {
            name: value for change in step.changes for name, value in change.build_parameters(world).items()
        }
        # The user has asked for the old names to go, so the client must not need them.
        if "Domain" in parameters:
            self._names = ()
        has_struck = self._run_update(step, parameters)
        smallest_size = min(initial_size, int(parameters.get("ClusterSize", initial_size)))
        breaks_machine = has_struck and isinstance(step.injection, injections.BreakMachine)
        # A change of the certificate authorities restarts each member.
        is_outage = (breaks_machine or "TlsAuthorities" in parameters) and smallest_size < MIN_REDUNDANT_SIZE
        # The advice could hide the damage, so clients must be able to find the cluster before anybody follows it.
        if not is_outage or world.has_quorum():
            world.run_health_check()
            checks.check_names(world, UNREADABLE_STATE if self._has_rollback_lacked_state(step) else None)
        if repairs and not world.problems:
            follow_advice(world, self._log_detail)
        if repairs and not world.problems:
            checks.check_members_and_machines(world)
            checks.check_names(world)
            self._names = world.playground.get_dns_endpoints(world.stack)
            lost, failures = self._stream.find_lost_writes(), ledger.failures[first_failure:]
            checks.check_writes(world, lost, failures, is_outage=is_outage)
        world.observations = self._stream.observer.history[max(first_observation - 1, 0) :]
        checks.check_past_events(world, pauses=has_struck)

    def _has_rollback_lacked_state(self, step: Step) -> bool:
        """Return whether the rollback has failed while the function could not read the stored state."""
        injection = step.injection
        is_unreadable = isinstance(injection, injections.FailAwsCalls) and "state.json" in injection.match
        return is_unreadable and self._world.status == "UPDATE_ROLLBACK_FAILED"

    def _run_update(self, step: Step, parameters: Mapping[str, str]) -> bool:
        """Run the update, remove its fault afterwards, and return whether that fault has struck.

        An update must complete unless a fault strikes it, its domain is mistyped, or it must name the members. A
        rollback must say why.
        """
        world = self._world
        old = self._describe_stack()
        self._launches.record_stack(old)

        start_update: injections.StartUpdate = partial(
            world.playground.start_stack_update,
            world.stack,
            parameters,
            DisableRollback=step.disables_rollback,
        )
        if step.fires_schedules:
            start_update = partial(start_update_and_fire_schedules, world, start_update)
        if step.injection:
            has_struck = step.injection.run_update(world, start_update)
        else:
            has_struck = False
            start_update()
        status, reason = world.wait_for_stack_operation(), world.failure_reason
        world.reset_control_files()
        if status == "UPDATE_FAILED":
            status = self._roll_back()

        self._fault_count += has_struck
        is_fault = step.injection and not isinstance(step.injection, injections.FireSchedules)
        remark = " (the fault did not strike)" if is_fault and not has_struck else ""
        self._log_detail(f"{status}{remark}{f': {reason}' if reason else ''}")
        if not has_struck and changes.SetDomain("mistyped") not in step.changes:
            if self._launches.must_name_members(old, {**old.parameters, **parameters}):
                world.expect(REFUSAL_TEXT in reason, "the update did not have to name the members")
            else:
                world.expect_stack_status("UPDATE_COMPLETE")
        is_cancelled = isinstance(step.injection, injections.CancelUpdate)
        world.expect(status == "UPDATE_COMPLETE" or reason or is_cancelled, f"{status} has no reason")

        if status == "UPDATE_COMPLETE":
            new = self._describe_stack(old.instances)
            world.problems += self._launches.find_violations(old, new)
            self._launches.record_stack(new)
        self._launches.record_attempt({**old.parameters, **parameters})
        return has_struck

    def _roll_back(self) -> str:
        """Roll back an update that has failed without a rollback, and return the stack's status."""
        world = self._world
        world.playground.client("cloudformation").rollback_stack(StackName=world.stack)

        deadline = time.monotonic() + 2 * DESCRIPTION_DELAY_SECONDS
        while world.status == "UPDATE_FAILED" and time.monotonic() < deadline:
            time.sleep(0.2)
        return world.wait_for_stack_operation()

    def _describe_stack(self, old_instances: Collection[str] = ()) -> StackState:
        """Return the stack's parameters and instances. If a cleanup has left an old instance, its successor counts."""
        world = self._world
        parameters = world.playground.get_stack_parameters(world.id)
        machines = sorted(world.machines, key=lambda machine: machine.instance not in old_instances)
        instances = {machine.name: machine.instance for machine in machines}
        numbers = range(1, int(parameters["ClusterSize"]) + 1)
        return StackState(parameters, [instances[f"{world.stack}-{number}"] for number in numbers])

    def _delete_stack(self, history: History) -> None:
        """Delete the stack, and check that nothing remains but a last snapshot, if the cluster had a quorum.

        A deletion that fails has reported what it has left. It is then finished as the manual says. The command may
        refuse to delete an unrepaired stack, but must then change nothing, and must work after the advised repair.
        """
        world = self._world
        self._log(history.deletion_text)
        bucket = get_bucket_name(world.playground, world.stack)
        snapshots, had_quorum = self._list_snapshots(bucket), world.has_quorum()
        machine_count = len(world.machines)
        self._try_to_delete_stack(history)
        if history.is_deleted_unrepaired and not world.status.startswith("DELETE_"):
            world.expect(len(world.machines) == machine_count, "a refused deletion has terminated instances")
            follow_advice(world, self._log_detail)
            snapshots, had_quorum = self._list_snapshots(bucket), True
            self._try_to_delete_stack(history)
        if had_quorum and not self._list_snapshots(bucket) - snapshots:
            world.expect(
                world.has_quorum(), "the deletion has ended a working cluster without a last snapshot"
            )
        if world.status == "DELETE_FAILED":
            world.finish_failed_deletion()
        world.expect_stack_status("DELETE_COMPLETE")
        checks.check_members_and_machines(world)
        checks.check_names(world)

    def _try_to_delete_stack(self, history: History) -> None:
        """Delete the stack in the way that the history names, and wait until that has ended or is refused."""
        world = self._world
        if history.deleted_by == "etcd-resize":
            world.run_shell_line(f"etcd-resize --stack {world.stack} delete")
        else:
            world.try_delete()
        self._log_detail(f"{world.status}{f': {world.failure_reason}' if world.exists else ''}")

    def _list_snapshots(self, bucket: str) -> set[str]:
        pages = self._world.playground.client("s3").get_paginator("list_objects_v2")
        keys = pages.paginate(Bucket=bucket, Prefix=f"{self._world.stack}/snapshots/").search(
            "Contents[].Key"
        )
        return {key for key in keys if key}
