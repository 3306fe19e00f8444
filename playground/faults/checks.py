"""What must hold after every fault."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from urllib.parse import urlsplit

from etcd_resize.errors import EtcdResizeError
from etcd_resize.model.membership import Member, quorum
from playground.faults.world import Breakable
from playground.load.world import Record
from playground.machines.machines import Machine

UNSTARTED_SECONDS = 10.0
"""How long a learner may be unstarted. Its etcd has 5 seconds to join. After that, the function gives it up when it has
stopped three times, which takes 3 seconds. Then the function needs time to remove the learner."""
FINAL = (
    "CREATE_COMPLETE",
    "UPDATE_COMPLETE",
    "UPDATE_ROLLBACK_COMPLETE",
    "ROLLBACK_COMPLETE",
    "DELETE_COMPLETE",
    "DELETE_FAILED",
    "UPDATE_ROLLBACK_FAILED",
)


def standing(world: Breakable) -> Iterator[str]:
    """What is wrong with the stack and its cluster now, one sentence each."""
    if world.status not in FINAL:
        yield f"the stack is in {world.status}, which is no final state"
    machines = world.machines
    running = [machine for machine in machines if machine.state == "running"]
    try:
        view = world.view()
    except EtcdResizeError as problem:
        if running:
            yield f"{len(running)} machines are up, but: {problem}"
        return
    voters = view.voters
    up = [voter for voter in voters if _machine_of(voter, running) or not _own(world, voter)]
    if len(up) >= quorum(len(voters)) and not view.has_quorum:
        yield f"{len(up)} of {len(voters)} voters' machines are up, and there is no quorum"
    for member in view.members:
        if _own(world, member) and not _machine_of(member, machines) and not is_reported(world, member.name):
            yield f"{member.label} is a member without a machine, and no event of the stack reports it"
    for machine in machines:
        if not any(_machine_of(member, [machine]) for member in view.members) and not is_reported(
            world, machine.name
        ):
            yield f"{machine.name} ({machine.instance}) has no member, and no event of the stack reports it"


def _own(world: Breakable, member: Member) -> bool:
    """Whether the member is of this stack, and not of the existing cluster that the stack has joined."""
    seeds = {urlsplit(url).hostname for url in world.seeds}
    return not any(urlsplit(url).hostname in seeds for url in member.peer_urls)


def _machine_of(member: Member, machines: Sequence[Machine]) -> bool:
    addresses = {urlsplit(url).hostname for url in member.peer_urls}
    return any(machine.address in addresses for machine in machines)


def is_reported(world: Breakable, name: str) -> bool:
    """Whether the stack's events say that an instance could not be deleted."""
    number = name.rpartition("-")[2]
    return any(
        record.get("stack", "").startswith(f"{world.stack}-Member{number}-")
        and record.get("what") == "delete"
        and record.get("phase") == "failed"
        for record in world.records
    )


def all_the_while(world: Breakable) -> Iterator[str]:
    """What was wrong at any time during the fault, even if it is right now."""
    unstarted: dict[int, list[float]] = {}
    for at, view, until in world.seen:
        for member in view.members:
            if not member.started:
                unstarted.setdefault(member.id, []).extend((at, until))
    for times in unstarted.values():
        if (lasted := max(times) - times[0]) > UNSTARTED_SECONDS:
            yield f"a learner was unstarted for {lasted:.1f} s"
    for record in world.records:
        if record["kind"] == "machine" and record["what"] == "stop" and _votes(world, record):
            yield f"the instance of {record['name']} was terminated while its member voted"


def _votes(world: Breakable, record: Record) -> bool:
    """Whether the member of a terminated instance was still a voter at the first look after the termination."""
    view = next((look.view for look in world.seen if look.until > record["at"]), None)
    return view is not None and any(
        record["address"] == urlsplit(url).hostname for voter in view.voters for url in voter.peer_urls
    )


def left_over(world: Breakable) -> list[Machine]:
    """The machines that have no member. An operator must terminate them."""
    view = world.view()
    return [
        machine
        for machine in world.machines
        if not any(_machine_of(member, [machine]) for member in view.members)
    ]
