"""Check the invariants that must hold after every fault."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from urllib.parse import urlsplit

from etcd_resize.errors import EtcdResizeError
from etcd_resize.model.membership import Member, compute_quorum_size
from playground.faults.world import FaultWorld
from playground.load.world import Record
from playground.machines.machines import Machine

MAX_UNSTARTED_SECONDS = 20.0
"""How long a learner may stay unstarted.

Its etcd has 5 seconds to join, and the function gives up once it has exited three times. The invocations that start
and remove the learner take several more seconds on a busy computer. The limit is still below the function's next
timeout of 30 seconds. The scenarios on the fake clock check the exact time.
"""
FINAL_STACK_STATUSES = (
    "CREATE_COMPLETE",
    "UPDATE_COMPLETE",
    "UPDATE_ROLLBACK_COMPLETE",
    "ROLLBACK_COMPLETE",
    "DELETE_COMPLETE",
    "DELETE_FAILED",
    "UPDATE_ROLLBACK_FAILED",
)


def find_current_invariant_violations(world: FaultWorld) -> Iterator[str]:
    """Yield a message for each inconsistency in the current state of the stack and its etcd cluster.

    The stack must have a final status, and the cluster must have a quorum if enough machines are running. Every
    member must have a machine and every machine a member, unless the stack's events report a failed deletion.
    """
    if world.status not in FINAL_STACK_STATUSES:
        yield f"the stack is in {world.status}, which is not a final status"
    machines = world.machines
    running = [machine for machine in machines if machine.state == "running"]
    try:
        view = world.read_cluster_view()
    except EtcdResizeError as problem:
        if running:
            yield f"{len(running)} machines are up, but: {problem}"
        return
    voters = view.voters
    up = [voter for voter in voters if _has_machine(voter, running) or not _belongs_to_stack(world, voter)]
    if len(up) >= compute_quorum_size(len(voters)) and not view.has_quorum:
        yield f"{len(up)} of {len(voters)} voters' machines are up, and there is no quorum"
    for member in view.members:
        if (
            _belongs_to_stack(world, member)
            and not _has_machine(member, machines)
            and not is_failed_deletion_reported(world, member.name)
        ):
            yield f"{member.label} is a member without a machine, and no event of the stack reports it"
    for machine in machines:
        if not any(
            _has_machine(member, [machine]) for member in view.members
        ) and not is_failed_deletion_reported(world, machine.name):
            yield f"{machine.name} ({machine.instance}) has no member, and no event of the stack reports it"


def _belongs_to_stack(world: FaultWorld, member: Member) -> bool:
    """Return whether this stack created the member.

    The result is False for the original members of an existing cluster that the stack has joined.
    """
    seeds = {urlsplit(url).hostname for url in world.seeds}
    return not any(urlsplit(url).hostname in seeds for url in member.peer_urls)


def _has_machine(member: Member, machines: Sequence[Machine]) -> bool:
    """Return whether one of the machines has the member's address."""
    addresses = {urlsplit(url).hostname for url in member.peer_urls}
    return any(machine.address in addresses for machine in machines)


def is_failed_deletion_reported(world: FaultWorld, name: str) -> bool:
    """Return whether the stack's events report that the named member's instance could not be deleted."""
    number = name.rpartition("-")[2]
    return any(
        record.get("stack", "").startswith(f"{world.stack}-Member{number}-")
        and record.get("what") == "delete"
        and record.get("phase") == "failed"
        for record in world.journal_records
    )


def find_unstarted_learners(world: FaultWorld) -> Iterator[str]:
    """Yield a message for each learner that has stayed unstarted for too long during the fault scenario."""
    unstarted: dict[int, list[float]] = {}
    for at, view, until in world.observations:
        for member in view.members:
            if not member.started:
                unstarted.setdefault(member.id, []).extend((at, until))
    for times in unstarted.values():
        if (duration := max(times) - times[0]) > MAX_UNSTARTED_SECONDS:
            yield f"a learner was unstarted for {duration:.1f} s"


def find_terminated_voters(world: FaultWorld) -> Iterator[str]:
    """Yield a message for each instance that was terminated during the fault scenario while its member was a voter."""
    for record in world.journal_records:
        if (
            record["kind"] == "machine"
            and record["what"] == "stop"
            and _was_voter_when_terminated(world, record)
        ):
            yield f"the instance of {record['name']} was terminated while its member voted"


def _was_voter_when_terminated(world: FaultWorld, record: Record) -> bool:
    """Return whether a terminated instance's member was still a voter at the first poll after the termination."""
    view = next(
        (observation.view for observation in world.observations if observation.until > record["at"]), None
    )
    return view is not None and any(
        record["address"] == urlsplit(url).hostname for voter in view.voters for url in voter.peer_urls
    )


def find_leftover_machines(world: FaultWorld) -> list[Machine]:
    """Return the machines that have no member, which an operator must terminate."""
    view = world.read_cluster_view()
    return [
        machine
        for machine in world.machines
        if not any(_has_machine(member, [machine]) for member in view.members)
    ]
