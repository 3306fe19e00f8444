"""Decide whose data a repair can use, and whether it may go on without the data of the others.

A member's data is usable, known to be lost, or unknown. Only evidence makes it lost: EC2 has terminated the instance,
the agent finds no data, or the database is damaged. This module does no I/O.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Sequence
from dataclasses import replace

from etcd_resize.errors import REPAIR_COMMAND, Refused
from etcd_resize.model.membership import ClusterView, DesiredMember, compute_quorum_size
from etcd_resize.model.records import ManagedMember, RecoveryRecord, State
from etcd_resize.model.recovery_preview import RecoverySource
from etcd_resize.model.specs import READY, UNREACHABLE
from etcd_resize.planning.recovery import SurvivingMembers

_DAMAGE_PATTERN = re.compile(
    r"panic|goroutine \d+|\.go:\d+|bbolt|invalid database|checksum error|corrupt|unexpected fault address",
    re.IGNORECASE,
)
"""Matches what etcd and etcdutl print for a damaged database. Older agents send only a line of the stack trace."""
_HOST_PROBLEM_PATTERN = re.compile(
    r"no space left|quota exceeded|read-only file system|input/output error|permission denied|out of memory"
    r"|cannot allocate memory|address already in use",
    re.IGNORECASE,
)
"""Matches the errors of the operating system, which can make etcd panic although its data is intact."""


def indicates_damaged_data(output: str) -> bool:
    """Return whether the last output of etcd or etcdutl shows that the database itself is damaged."""
    return bool(_DAMAGE_PATTERN.search(output)) and not indicates_host_problem(output)


def indicates_host_problem(output: str) -> bool:
    """Return whether the last output of etcd or etcdutl shows a problem of the instance, such as a full disk."""
    return bool(_HOST_PROBLEM_PATTERN.search(output))


def get_last_effective_recovery(state: State) -> RecoveryRecord:
    """Return the record that says which snapshots and which members have discarded data.

    A recovery discards nothing until its cluster has answered. Until then, the record of the previous one applies.
    """
    if state.checkpoint:
        return state.checkpoint.recovery
    return (
        state.recovery
        if state.cluster_id
        else replace(state.recovery, stale_addresses=(), abandoned_addresses=())
    )


def find_members_with_data(state: State, survivors: SurvivingMembers) -> dict[str, DesiredMember]:
    """Map the name of each responding member that still has the cluster's data on disk to that member.

    Members that missed a restore are skipped, because their data is stale.
    """
    stale_addresses = get_last_effective_recovery(state).stale_addresses
    return {
        managed.name: managed.desired
        for managed in survivors.responding_members
        if managed.identity.address not in stale_addresses
        and (status.revision if (status := survivors.get_instance_status(managed)).stopped else status.joined)
    }


def find_members_with_unknown_data(state: State, survivors: SurvivingMembers) -> list[RecoverySource]:
    """Return the members whose instances still exist, but do not say what data they have.

    Members whose data an earlier recovery has already given up are skipped.
    """
    recovery = get_last_effective_recovery(state)
    return [
        RecoverySource(managed.name, problem=_describe_silence(survivors, managed))
        for managed in survivors.members
        if survivors.get_instance_status(managed).state != READY
        and not survivors.is_instance_terminated(managed)
        and managed.identity.address not in {*recovery.stale_addresses, *recovery.abandoned_addresses}
    ]


def _describe_silence(survivors: SurvivingMembers, managed: ManagedMember) -> str:
    """Say what is known about an instance that does not report its data."""
    status = survivors.get_instance_status(managed)
    if survivors.is_instance_stopped(managed):
        return f"its instance {managed.instance} is stopped"
    if status.state == UNREACHABLE:
        return f"its instance {managed.instance} does not answer"
    details = f" ({status.last_message})" if status.last_message else ""
    return f"its instance {managed.instance} answers, but does not report its data{details}"


def check_unknown_data_is_given_up(
    source: RecoverySource | None, unusable_members: Iterable[RecoverySource], give_up: Collection[str]
) -> None:
    """Raise Refused if a repair would discard data that may be intact, without the data of any member in its place.

    ``source`` is what the repair would start from, or None if there is nothing. A repair that starts from a member
    needs no such consent. ``give_up`` names the members whose data the user has given up.
    """
    unknown = [member for member in unusable_members if not member.is_damaged]
    if (source and source.member) or all(member.member in give_up for member in unknown):
        return
    reasons = "; ".join(f"{member.member}: {member.problem}" for member in unknown)
    remedy = (
        "check these instances for a full disk and their security group for the ports 2378 to 2380, and run"
        f" {REPAIR_COMMAND} again. "
    )
    if source:
        names = ",".join(sorted({*give_up, *(member.member for member in unknown)}))
        remedy += (
            f"To go back to {source.label} instead, and lose all later writes,"
            f" run {REPAIR_COMMAND} --give-up {names}"
        )
    else:
        remedy += (
            "There is no usable snapshot since the last restore or repair. To give up the data of these members,"
            " choose an older one with etcd-resize snapshot --list, and run etcd-resize restore with it"
        )
    raise Refused(f"the newest data may still be on members that the repair cannot use ({reasons})", remedy)


def find_intact_majority_error(
    view: ClusterView | None, survivors: SurvivingMembers, give_up: Sequence[str]
) -> Refused | None:
    """Return an error if a majority of the members runs with its data, although the cluster has no quorum.

    A rebuild would not help such members, because they would still not reach each other. Members in ``give_up`` do not
    count.
    """
    if view is None or view.has_quorum:
        return None
    running = sorted(
        member.name for member in view.voters if member.health.reachable and member.name not in give_up
    )
    quorum_size = compute_quorum_size(len(view.voters))
    if len(running) < max(quorum_size, 2):
        return None
    del survivors
    return Refused(
        f"{', '.join(running)} are running and have their data, but do not form a quorum, so nothing was rebuilt",
        "check that they can reach each other on port 2380: their security group, the network ACLs and the firewalls"
        f" of the instances. To rebuild the cluster without some of them, run {REPAIR_COMMAND} --give-up"
        f" {','.join(running[quorum_size - 1 :])}",
    )
