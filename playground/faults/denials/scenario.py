"""Deny one call during one phase, check that a failure names its cause, and follow the advice word for word."""

from __future__ import annotations

import re
from itertools import takewhile

from playground.client.advice import NEXT_COMMAND_PATTERN
from playground.faults.denials.cases import SERVICE_ROLE_CALLER, DenialCase, Phase, generate_cases
from playground.faults.denials.lifecycle import SIZE_BY_PHASE, Lifecycle
from playground.faults.histories.advice import follow_advice
from playground.faults.mailbox import ResponseMailbox
from playground.faults.world import FaultWorld

FORBIDDEN_TEXTS = ("Encoded authorization failure message", "X-Amz-Signature", "has a bug")
"""The texts that no explanation of a denial may contain."""
MANUAL_STEP_PATTERN = re.compile(r"^\d\. (?!Only if).*\n((?: {5}.*\n)+)", re.MULTILINE)
"""The commands of a numbered step that a refused ``delete`` prints, unless the step is only for an outage."""


def record_calls_and_generate_cases(world: FaultWorld, _: ResponseMailbox) -> None:
    """Run all phases without a denial, and generate the sweep's cases from the calls of the functions."""
    lifecycle, calls_by_phase = Lifecycle(world), {}
    for phase in Phase:
        lifecycle.complete_phase(phase)
        calls_by_phase[phase] = {call for call, _record in lifecycle.list_calls()}
        world.expect(calls_by_phase[phase], f"no call was recorded in the {phase}")
    world.generated_faults = tuple(case.name for case in generate_cases(calls_by_phase))


def check_denial(case: DenialCase, world: FaultWorld, _: ResponseMailbox) -> None:
    """Check that a phase succeeds despite a denial, or that it fails with the cause and the advice leads out."""
    lifecycle, is_deletion = Lifecycle(world), case.phase is Phase.DELETION
    for phase in [Phase.CREATION] if is_deletion else takewhile(lambda phase: phase is not case.phase, Phase):
        lifecycle.complete_phase(phase)

    world.write_control_file("denied", " ".join((*case.call, case.policy_type)))
    has_succeeded = lifecycle.attempt_phase(case.phase)
    world.outcome = world.status, world.failure_reason
    if case.call.caller == SERVICE_ROLE_CALLER:
        role = "" if has_succeeded else "etcd-resize/AWSCloudFormation"
    else:
        records = (record for call, record in lifecycle.list_calls() if call == case.call)
        role = next((record["role"] for record in records if record["denial"]), "")
    world.expect(role, f"the {case.phase} has not made the denied call")
    explanation = "" if has_succeeded else _check_explanation(world, case, role)
    world.remove_control_files("denied")

    if not has_succeeded:
        _run_next_command(world, explanation)
    if case.phase is Phase.CREATION and not world.exists:  # The advice has finished a failed rollback.
        lifecycle.attempt_phase(Phase.CREATION)
    if not is_deletion:
        follow_advice(world, log=lambda _: None)
        if case.phase is not Phase.CREATION:
            world.resize(SIZE_BY_PHASE[case.phase])
    lifecycle.verify_phase(case.phase)
    if not is_deletion:
        lifecycle.complete_phase(Phase.DELETION)


def _check_explanation(world: FaultWorld, case: DenialCase, role: str) -> str:
    """Check that the stack's events and ``why`` name the cause of a failure, and return the output of ``why``."""
    explanation = world.run_shell_line(f"etcd-resize --stack {world.stack} why").stdout
    for source, text in {"the first failure": world.failure_reason, "why": explanation}.items():
        missing = [fact for fact in (case.call.action, role, case.policy_type) if fact not in text]
        world.expect(not missing, f"{source} does not name {missing}")
        world.problems += (f"{source} contains {part!r}" for part in FORBIDDEN_TEXTS if part in text)
    world.expect("missing-permission" in explanation, "why does not link to the page on missing permissions")
    if world.status.endswith("ROLLBACK_FAILED"):
        _check_rollback_was_denied(world, case)
    return explanation


def _check_rollback_was_denied(world: FaultWorld, case: DenialCase) -> None:
    """Check that a reason of a failed rollback names the denied action, which is its only acceptable cause."""
    records = takewhile(
        lambda record: (
            record.get("stack") != world.stack or "ROLLBACK_IN_PROGRESS" not in record.get("status", "")
        ),
        reversed(world.journal_records),
    )
    reasons = [record["reason"] for record in records if record.get("reason")]
    world.expect(
        any(case.call.action in reason for reason in reasons),
        f"the rollback has failed without naming the denial: {reasons}",
    )


def _run_next_command(world: FaultWorld, explanation: str) -> None:
    """Run the command that ``why`` advises, if any. If it refuses and prints numbered steps, follow those."""
    for command in NEXT_COMMAND_PATTERN.findall(explanation):
        result = world.run_shell_line(command)
        if result.returncode and (steps := MANUAL_STEP_PATTERN.findall(result.stdout)):
            result = world.run_shell_line("".join(("set -e\n", *steps)))
        world.expect(not result.returncode, f"the advice `{command}` fails: {result.stdout[-300:]}")
