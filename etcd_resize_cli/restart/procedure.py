"""Implement ``etcd-resize restart``: observe the cluster, restart the next batch of members, and observe again."""

from __future__ import annotations

import time
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from concurrent.futures import wait as wait_for_futures
from contextlib import contextmanager
from dataclasses import replace
from functools import partial

from rich.console import Console

from etcd_resize.gate import DisruptionGate
from etcd_resize.model.certificates.certificate_operations import RenewStackCertificates
from etcd_resize.model.health.report import HealthReport
from etcd_resize.model.maintenance.maintenance_operations import ReadHealthReport
from etcd_resize.planning.disruptions import Disruption, Effect
from etcd_resize.planning.health.assessment import (
    AssessedMember,
    Assessment,
    Quorum,
    assess_cluster,
    join_names,
)
from etcd_resize.planning.health.startup import (
    START_GRACE_SECONDS,
    PendingStart,
    find_pending_start,
    find_start_beside_unseen_quorum,
)
from etcd_resize.planning.maintenance.restarts import (
    RestartBatch,
    RestartRefusal,
    describe_restart_without_wait,
    explain_wait_for_quorum,
    plan_next_restart,
)
from etcd_resize.planning.safety import is_majority_switched_off
from etcd_resize_cli.cloud.cloudformation.stacks import Stack, get_stack
from etcd_resize_cli.cloud.ec2 import instance_power, power_failures
from etcd_resize_cli.cloud.functions.invocations import fetch_health_report, send_request
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.cloud.session.outages import read_through_outage
from etcd_resize_cli.cloud.stack_watcher import poll_until
from etcd_resize_cli.diagnosis import members
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.restart.gate import open_gate
from etcd_resize_cli.restart.planned_restarts import try_record_planned_restarts
from etcd_resize_cli.restart.starting import (
    BOOT_TIMEOUT_SECONDS,
    measure_seconds_since_boot,
    wait_while_starting,
)
from etcd_resize_cli.terminal.interruptions import report_if_interrupted
from etcd_resize_cli.terminal.output import print_to_stderr

HEALTH_TIMEOUT_SECONDS = 300.0
"""How long a member may take to become healthy after a restart of its instance, unless it is still starting."""
RECONNECT_TIMEOUT_SECONDS = 15.0
"""How long the members may take to connect to a restarted member, or to notice that their leader is dead."""
FINISHING_RESTART_MESSAGE = (
    "\nFinishing the restart that has begun. Another Ctrl-C may leave the instance stopped."
)


def restart_members(
    account: Account, stack: Stack, names: Sequence[str], user_data: bytes | None, console: Console
) -> None:
    """Restart the instances of the named members, and wait until the members are healthy.

    ``user_data`` replaces the UserData of the instances. Raise CommandError if a restart is refused, if a member
    does not become healthy, or if revoked certificates still work afterwards.
    """
    with open_gate(account, stack, "restart", console.print) as gate:
        report = _restart_batches(account, stack, gate, names, user_data, console)
    if report.select_problems("revocation"):
        _check_revocation_list_delivered(fetch_health_report(account, stack), console)


def _restart_batches(
    account: Account,
    stack: Stack,
    gate: DisruptionGate,
    names: Sequence[str],
    user_data: bytes | None,
    console: Console,
) -> HealthReport:
    """Restart the members batch by batch, and return the health report from before the last batch."""
    pending = list(dict.fromkeys(names))
    booted_at = dict[str, float]()
    awaited = list[AssessedMember]()

    while pending:
        with report_if_interrupted(_describe_pending_restarts(pending)):
            batch, assessment = _wait_for_next_batch(account, stack, pending, has_restarted=bool(booted_at))
            # The user has chosen the moment of the first restart, but not that of the following ones.
            if booted_at and _wait_for_unseen_start(account, stack, assessment, batch, booted_at, console):
                continue

        report = assessment.report
        disruption = Disruption(Effect.STOP, tuple(batch.members), assessment)
        if gate.reserve(disruption):
            continue
        gate.admit(disruption)

        awaited += batch.members
        pending = [name for name in pending if all(member.name != name for member in batch.members)]
        console.print(
            f"Restarting {join_names(batch.members)}. This takes one to two minutes, or longer with much data."
            f" {batch.warning}".rstrip()
        )
        _announce_restarts(account, stack, batch.members, console)

        with (
            report_if_interrupted(
                f"The restart of {join_names(batch.members)} may not have finished.",
                _describe_pending_restarts(pending),
            ),
            console.status("restarting"),
        ):
            instances = [member.instance.id for member in batch.members if member.instance]
            with _log_restart(account, stack, batch.members):
                _restart_instances(account, instances, user_data)

            booted_at |= {member.address: time.monotonic() + BOOT_TIMEOUT_SECONDS for member in batch.members}
            if is_majority_switched_off(assessment, names):
                is_healthy = False
                _wait_until_booted(account, stack, batch.members)
            else:
                is_healthy = _wait_until_healthy(account, stack, awaited, console)
            # A member that runs without a quorum accepts connections, too, so it also needs the list.
            if _may_lack_revocation_list(stack, report, batch.members):
                _send_revocation_list(account, stack, console)

        label = join_names(awaited)
        if is_healthy:
            console.print(f"{label}: healthy.")
            awaited.clear()
        elif pending and not report.has_quorum:
            console.print(f"{label}: not seen healthy yet. A quorum may need the next member, too.")
        else:
            _report_undone_starts(account, stack, report, awaited, console)
            raise CommandError(f"{label}: not healthy yet. Run etcd-resize status")

        if pending:  # An update may have begun meanwhile.
            stack = replace(stack, status=get_stack(account, stack.id).status)

    return report


def _report_undone_starts(
    account: Account,
    stack: Stack,
    report: HealthReport,
    restarted: Collection[AssessedMember],
    console: Console,
) -> None:
    """Print which of the restarted instances are stopped again, and record that for the advice of ``status``."""
    restarted_ids = {member.instance.id for member in restarted if member.instance}
    with denials.skip_on_error("look up the instances", CommandError):
        for instance in members.list_instances(account, stack, managed=report.managed):
            if instance.id in restarted_ids and instance.is_stopped:
                power_failures.record_rejected_start(instance.id, instance.state_reason)
                console.print(f"{instance.describe_undone_start()}.")


def _describe_pending_restarts(names: Sequence[str]) -> str:
    """Return the note about the members whose restart has not begun, or an empty string if there are none."""
    return f"These members have not been restarted: {', '.join(names)}." if names else ""


def _wait_for_next_batch(
    account: Account, stack: Stack, names: Sequence[str], *, has_restarted: bool
) -> tuple[RestartBatch, Assessment]:
    """Return the members that restart next, and the assessment on which that decision is based.

    Raise CommandError if the restart is refused. A refusal that may be transient is retried after a restart, and
    while the quorum is unknown, because followers still name a dead leader until their election timeout.
    """
    assessment = assess_cluster(HealthReport())

    def is_decision_final() -> bool:
        nonlocal assessment
        report = fetch_health_report(account, stack)
        listed = members.list_instances(account, stack, managed=report.managed)
        assessment = assess_cluster(report, listed, stack.parameters.member_names)
        for name in names:
            count = sum(instance.member == name and not instance.is_terminated for instance in listed)
            if not count:
                raise CommandError(f"{name} has no instance in this stack: run etcd-resize status")
            if count > 1 and stack.is_changing:
                raise CommandError(f"{name} is being replaced now: wait until that has finished")
        decision = plan_next_restart(assessment, names, stack.status)
        may_change = has_restarted or assessment.quorum == Quorum.UNKNOWN
        return isinstance(decision, RestartBatch) or not (decision.may_be_transient and may_change)

    poll_until(is_decision_final, RECONNECT_TIMEOUT_SECONDS)
    decision = plan_next_restart(assessment, names, stack.status)
    if isinstance(decision, RestartRefusal):
        raise CommandError(decision.reason)
    return decision, assessment


def _wait_for_unseen_start(
    account: Account,
    stack: Stack,
    assessment: Assessment,
    batch: RestartBatch,
    booted_at: Mapping[str, float],
    console: Console,
) -> bool:
    """Wait while another member may be starting in a cluster that may be working unseen.

    Return whether there was such a member, in which case the assessment and the batch are outdated.
    """
    voters = [member for member in batch.members if member.may_vote]

    def find_start(current: Assessment) -> PendingStart | None:
        restarts = measure_seconds_since_boot(current, booted_at)
        return find_start_beside_unseen_quorum(current, restarts, [voter.name for voter in voters])

    if not (voters and find_start(assessment)):
        return False
    assess = partial(_assess_cluster, account, stack)
    wait_while_starting(
        partial(poll_until, lambda: assess().quorum != Quorum.UNKNOWN),
        lambda: find_start(assess()),
        console,
        lambda _: [describe_restart_without_wait(assessment, voters[0])],
    )
    return True


def _assess_cluster(account: Account, stack: Stack) -> Assessment:
    report = fetch_health_report(account, stack)
    return assess_cluster(report, members.list_instances(account, stack, managed=report.managed))


def _announce_restarts(
    account: Account, stack: Stack, restarting: Collection[AssessedMember], console: Console
) -> None:
    """Keep the health check from counting the restarts of healthy members. The others have dropped out already."""
    member_ids = [member.id for member in restarting if member.is_serving]
    if member_ids and not try_record_planned_restarts(account, stack, member_ids):
        console.print(
            "The restart could not be recorded in the stack's bucket, so it counts towards UnstableMembersAlarm."
        )


@contextmanager
def _log_restart(account: Account, stack: Stack, restarting: Collection[AssessedMember]) -> Iterator[None]:
    """Have the health function log the outcome of the block for ``logs --changes``, while the instances boot.

    The restart continues if that fails.
    """
    has_failed = True
    try:
        yield
        has_failed = False
    finally:
        names = [member.name for member in restarting]
        try:
            send_request(account, stack, ReadHealthReport(restarted=names, has_restart_failed=has_failed))
        except denials.CALL_ERRORS as error:
            denials.dismiss(error)


def _restart_instances(account: Account, instances: Collection[str], user_data: bytes | None) -> None:
    """Restart the instances with these IDs concurrently. After Ctrl-C, still wait until they have started again."""
    with ThreadPoolExecutor(len(instances)) as pool:
        restarts = [
            pool.submit(instance_power.stop_and_start_instance, account, instance, user_data)
            for instance in instances
        ]
        try:
            # If Ctrl-C interrupted the pool's own wait, Python 3.11 would abandon the threads.
            wait_for_futures(restarts)
        except KeyboardInterrupt:
            print_to_stderr(FINISHING_RESTART_MESSAGE)
            raise

    for restart in restarts:
        restart.result()


def _wait_until_booted(account: Account, stack: Stack, restarted: Collection[AssessedMember]) -> None:
    """Wait for the agents of members that cannot become healthy, so that a repair or restore can read their data."""
    addresses = {member.address for member in restarted}

    def have_agents_answered() -> bool:
        current = assess_cluster(fetch_health_report(account, stack)).members
        return all(member.figures.has_agent_answered for member in current if member.address in addresses)

    poll_until(have_agents_answered, BOOT_TIMEOUT_SECONDS)


def _wait_until_healthy(
    account: Account, stack: Stack, awaited: Collection[AssessedMember], console: Console
) -> bool:
    """Wait for these members, and return whether they become healthy before the timeout."""

    def are_members_healthy() -> bool:
        healthy = {member.address for member in fetch_health_report(account, stack).members if member.healthy}
        return all(member.address in healthy for member in awaited)

    def find_start() -> PendingStart | None:
        assessment = assess_cluster(fetch_health_report(account, stack))
        # A silent agent shows that the instance has not booted, unless the report has no evidence at all.
        silent = {
            member.address
            for member in assessment.members
            if assessment.report.evidence and not member.figures.has_agent_answered
        }
        addresses = {member.address for member in awaited} - silent
        return find_pending_start(assessment, dict.fromkeys(addresses, time.monotonic() - started_at))

    def explain(pending: PendingStart) -> Iterable[str]:
        assessment = read_through_outage(partial(_assess_cluster, account, stack))
        return () if assessment.quorum == Quorum.PRESENT else explain_wait_for_quorum(assessment, pending)

    wait = partial(poll_until, are_members_healthy)
    started_at = time.monotonic()
    return wait(HEALTH_TIMEOUT_SECONDS - START_GRACE_SECONDS) or wait_while_starting(
        wait, find_start, console, explain, was_starting=True
    )


def _may_lack_revocation_list(
    stack: Stack, report: HealthReport, restarted: Collection[AssessedMember]
) -> bool:
    """Return whether one of these members may have missed a revocation, judging by the report before its restart.

    The report shows only the missed revocations of clients. A member that was down may also have missed the
    revocation of a member that has left.
    """
    was_down = not all(member.is_serving for member in restarted)
    return stack.parameters.has_tls and (was_down or bool(report.select_problems("revocation")))


def _send_revocation_list(account: Account, stack: Stack, console: Console) -> None:
    """Make the provider function send the revocation list to all members now, instead of within the hour.

    A failure is printed and is not raised, because it must not keep the remaining members from restarting.
    """
    try:
        send_request(account, stack, RenewStackCertificates())
    except denials.CALL_ERRORS as error:
        denials.dismiss(error)
        console.print(
            f"The revocation list could not be sent now, so the stack sends it within the hour: {error}"
        )


def _check_revocation_list_delivered(report: HealthReport, console: Console) -> None:
    """Raise CommandError if the revocation list is still missing although all members are healthy.

    While other members are down, they cannot have the list, so the problem is only printed.
    """
    if not (text := "\n".join(map(str, report.select_problems("revocation")))):
        return
    if not assess_cluster(report).unhealthy_voters:
        raise CommandError(text, "revocation")
    console.print(text)
