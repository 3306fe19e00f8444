"""Try to bring a quorum back by restarting silent members, which loses no data."""

from __future__ import annotations

from collections.abc import Collection
from functools import partial

from etcd_resize.gate import Gate
from etcd_resize.model.instance_status import UNREACHABLE
from etcd_resize.model.instances import MemberInstance
from etcd_resize.model.membership import compute_quorum_size
from etcd_resize.planning.disruptions import Disruption, Effect
from etcd_resize.planning.health.assessment import (
    Assessment,
    Quorum,
    assess_cluster,
)
from etcd_resize.planning.health.startup import PendingStart, find_pending_start
from etcd_resize.planning.recovery.sources import get_last_effective_recovery, is_unable_to_start
from etcd_resize.planning.restarts import plan_revival
from etcd_resize_cli.repair.operations import StackOperations
from etcd_resize_cli.restart.gate import open_gate
from etcd_resize_cli.restart.starting import wait_while_starting

QUORUM_TIMEOUT_SECONDS = 180.0
"""How long restarted members may take to elect a leader."""
ELECTION_TIMEOUT_SECONDS = 30.0
"""How long members that are already running may take to elect a leader."""
REJOIN_TIMEOUT_SECONDS = 60.0
"""How long a member gets to rejoin after its boot, before the next one restarts, if no quorum can be seen."""
BOOT_TIMEOUT_SECONDS = 120.0
"""How long a restarted instance may take to respond."""


def list_abandoned_addresses(operations: StackOperations) -> set[str]:
    """Return the addresses of the instances that must not start, because they would bring an old cluster back."""
    return {*get_last_effective_recovery(operations.read_state()).abandoned_addresses}


def try_regain_quorum(operations: StackOperations, given_up: Collection[str] = ()) -> bool:
    """Restart the members that do not respond, and return whether the cluster has a quorum again.

    These members may have the newest data. Raise CommandError if the user does not confirm a restart that could
    disturb a working cluster. Members that are still starting are awaited instead, except for those in ``given_up``.
    """
    if not _restart_and_wait_for_quorum(operations, given_up):
        return False

    def find_start(_: float = 0.0) -> PendingStart | None:
        return find_pending_start(operations.assess_cluster(), given_up=given_up)

    def wait(seconds: float) -> bool:
        return operations.wait_until(lambda: not find_start(), seconds, "waiting for the remaining members")

    wait_while_starting(wait, find_start, operations.console)
    return True


def _restart_and_wait_for_quorum(operations: StackOperations, given_up: Collection[str]) -> bool:
    """Restart the silent members unless starting ones bring the quorum back, and return whether there is one."""
    unusable = list_abandoned_addresses(operations)
    # A member that has read its data is silent until the others have, too, and a restart would make it begin again.
    assessment = operations.assess_cluster()
    is_any_stopped = any(voter.instance and voter.instance.is_stopped for voter in assessment.voters)
    if (
        find_pending_start(assessment, given_up=given_up)
        and not is_any_stopped
        and _wait_for_starting_members(operations, given_up)
    ):
        return True
    # This is the first stage of a recovery, which no lock may block.
    with open_gate(
        operations.account, operations.stack, "repair", operations.console.print, may_overtake=True
    ) as gate:
        assessment, restarted = _restart_silent_members(operations, gate, unusable, given_up)
    if assessment.quorum == Quorum.PRESENT:
        operations.wait_until(
            lambda: all(
                member.healthy
                for member in operations.fetch_health_report().members
                if member.address in restarted
            ),
            ELECTION_TIMEOUT_SECONDS,
            "waiting for the restarted members",
        )
        return True
    voters = [
        voter.instance
        for voter in assessment.voters
        if voter.instance and not (voter.instance.is_terminated or voter.address in unusable)
    ]
    quorum_size = compute_quorum_size(assessment.min_voter_count)
    timeout = QUORUM_TIMEOUT_SECONDS if restarted else ELECTION_TIMEOUT_SECONDS
    return len(voters) >= quorum_size and (
        _wait_for_quorum(operations, voters, quorum_size, timeout)
        or _wait_for_starting_members(operations, given_up, restarted)
    )


def _wait_for_starting_members(
    operations: StackOperations, given_up: Collection[str], restarted: Collection[str] = ()
) -> bool:
    """Wait for as long as starting members can bring the quorum back, and return whether they have.

    ``restarted`` has the addresses of the instances for which the repair has already waited after their restart. One
    whose agent is still silent has not even booted, so it gets no more time.
    """

    def find_start(waited: float) -> PendingStart | None:
        assessment = operations.assess_cluster()
        restarts = {
            voter.address: QUORUM_TIMEOUT_SECONDS + waited
            for voter in assessment.voters
            if voter.address in restarted and voter.figures.has_agent_answered
        }
        return find_pending_start(assessment, restarts, given_up=given_up)

    def wait(seconds: float) -> bool:
        return operations.wait_until(partial(_has_quorum, operations), seconds, "waiting for a quorum")

    return wait_while_starting(wait, find_start, operations.console)


def _has_quorum(operations: StackOperations) -> bool:
    return assess_cluster(operations.fetch_health_report()).quorum == Quorum.PRESENT


def _restart_silent_members(
    operations: StackOperations, gate: Gate, unusable: set[str], given_up: Collection[str]
) -> tuple[Assessment, set[str]]:
    """Restart silent members, and return the last assessment and the addresses of the restarted instances.

    The instances at the addresses in ``unusable`` are left alone. Those that EC2 cannot restart are added to it.
    """
    assessment, restarted, is_confirmed = operations.assess_cluster(), set[str](), False
    while (is_confirmed or assessment.quorum != Quorum.PRESENT) and (
        batch := plan_revival(assessment, unusable | restarted)
    ):
        if batch.warning and not is_confirmed:
            operations.print_and_confirm([batch.warning])
            # The user may have taken a long time, for example to open a firewall.
            assessment, is_confirmed = operations.assess_cluster(), True
            continue
        members = batch.members[:1] if is_confirmed else batch.members
        disruption = Disruption(Effect.STOP, tuple(members), assessment)
        if gate.reserve(disruption):
            assessment = operations.assess_cluster()
            continue
        gate.admit(disruption, is_confirmed=is_confirmed)
        instances = [member.instance for member in members if member.instance]
        unusable |= {instance.address for instance in _restart_instances(operations, instances)}
        booted = [instance for instance in instances if instance.address not in unusable]
        restarted |= {instance.address for instance in booted}
        # A member that was down during a revocation accepts the revoked client until it has the list.
        if assessment.report.select_problems("revocation"):
            operations.resend_revocation_list()
        has_next = booted and plan_revival(assessment, unusable | restarted)
        if has_next and not _wait_for_quorum(operations, booted, 1, REJOIN_TIMEOUT_SECONDS):
            # The cluster may be working unseen, so the next member must not go down beside one that is starting.
            _wait_for_starting_members(operations, given_up)
        assessment = operations.assess_cluster()
    return assessment, restarted


def _wait_for_quorum(
    operations: StackOperations,
    instances: Collection[MemberInstance],
    quorum_size: int,
    timeout_seconds: float,
) -> bool:
    """Wait until the members on these instances have a quorum, and return whether they do.

    The wait ends early if the agents report that too many of the members cannot start.
    """
    has_quorum = False

    def is_outcome_known() -> bool:
        nonlocal has_quorum
        if has_quorum := _has_quorum(operations):
            return True
        statuses = operations.instances.read_statuses(instances)
        failing = sorted(
            instance.member for instance, status in statuses.items() if is_unable_to_start(status)
        )
        if len(instances) - len(failing) >= quorum_size:
            return False
        operations.console.print(f"etcd cannot start on {', '.join(failing)}.")
        return True

    operations.wait_until(is_outcome_known, timeout_seconds, "waiting for a quorum")
    return has_quorum


def _restart_instances(
    operations: StackOperations, instances: Collection[MemberInstance]
) -> list[MemberInstance]:
    """Restart these instances, wait until they have booted, and return those that EC2 could not restart."""
    control = operations.instances
    operations.console.print(
        f"Restarting {', '.join(instance.member for instance in instances)}. The data stays."
    )
    failed = control.restart(instances)
    booting = [instance for instance in instances if instance not in failed]
    operations.wait_until(
        lambda: all(status.state != UNREACHABLE for status in control.read_statuses(booting).values()),
        BOOT_TIMEOUT_SECONDS,
        "waiting for the instances to boot",
    )
    return failed
