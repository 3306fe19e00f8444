"""Takes over the cluster of a stack of release 0.2.

That release had other objects in the bucket. They are only read: if the update from 0.2 is rolled back, its function
finds them as they were.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any

from etcd_resize.cloudformation.request import Request, Settings
from etcd_resize.errors import Overtaken, Refused
from etcd_resize.etcd.releases import DISTRIBUTION
from etcd_resize.model.membership import ClusterView, DesiredMember, Identity, is_tls
from etcd_resize.model.records import ManagedMember, State, child_of, stack_name
from etcd_resize.model.specs import UNTUNED
from etcd_resize.services import Services

Records = tuple[Mapping[str, Any], Mapping[str, Mapping[str, Any]]]


def earlier_records(services: Services, request: Request, settings: Settings, state: State) -> Records | None:
    """What release 0.2 knew of the stack's cluster; None if this state counts, or there is nothing.

    The records of release 0.2 count until an update from it has succeeded. A rollback deletes the resource of this
    event, and release 0.2 may change the cluster after it. So they count for each Create, whatever the state says.
    """
    if state.accepted and request.action != "Create":
        return None
    records = services.state_store.earlier(settings.cluster)
    size = earlier_size(records, request.stack_id) if records else 0
    if size and size != settings.size:
        raise Refused(
            "an update to another release cannot change the size",
            f"deploy it with ClusterSize={size} first, then change the size",
        )
    return records if size else None


def take_over(services: Services, prefix: str, state: State, version: str) -> None:
    """Write the state that came from release 0.2 over the ``version`` that was read."""
    try:
        services.state_store.write_state(prefix, state, version)
    except Overtaken as other:
        raise Refused("another update is changing the cluster", "deploy again when it has ended") from other


def earlier_size(records: Records, stack_id: str) -> int:
    """How many members the stack's cluster was made to have; 0 if it was never complete, or is another stack's."""
    record, members = records
    made_by = record.get("stack_id")
    if not made_by:  # release 0.1 wrote none
        added_by = (str(record.get("stack_id", "")) for record in members.values())
        made_by = stack_id if any(child_of(stack_id, stack) for stack in added_by) else ""
    accepted = record.get("accepted") or [{}]
    return int(accepted[0].get("size", 0)) if made_by == stack_id else 0


def earlier_state(cluster: str, stack_id: str, records: Records) -> State:
    """The state of the cluster. No list was reached yet."""
    record, members = records
    managed_members = tuple(
        member
        for name, record in members.items()
        if record.get("state") == "added"
        and not _other(stack_id, record)
        and (member := _managed_member(cluster, name, record))
    )
    return State(stack_id=stack_id, cluster_id=int(record["cluster_id"]), members=managed_members)


def with_instances(state: State, listed: Iterable[DesiredMember]) -> State:
    """The state with the instance of each member, by the stack's list. Release 0.2 did not write them down."""
    by_identity = {desired.identity: desired for desired in listed}
    members = tuple(
        managed
        if managed.instance
        else replace(managed, listed=by_identity.get(managed.identity, managed.listed))
        for managed in state.members
    )
    return replace(state, members=members)


def earlier_obstacle(cluster: str, stack_id: str, records: Records, view: ClusterView) -> Refused | None:
    """Why the stack cannot be updated from release 0.2 yet, and what to do; None if it can.

    Another stack may have added a member with ``member.yaml`` of release 0.2. Its events go to the same function, which
    could not take that member out any more.
    """
    for name, record in records[1].items():
        identity = Identity.parse(f"{cluster}/{name}")
        member = identity and record.get("state") != "left" and view.at(identity.peer_url)
        if member and (other := _other(stack_id, record)):
            return Refused(
                f"the stack {other} has added {member.label} with release 0.2",
                "delete that stack first, deploy again,"
                " then add a member as examples/one-more-member.yaml does",
            )
    return None


def _other(stack_id: str, record: Mapping[str, Any]) -> str:
    """The name of the stack that has added the member, if it is another one than ``stack_id``."""
    added_by = str(record.get("stack_id", ""))
    return "" if not added_by or child_of(stack_id, added_by) else stack_name(added_by)


def _managed_member(cluster: str, name: str, record: Mapping[str, Any]) -> ManagedMember | None:
    answer = dict(record["answer"])
    identity = Identity.parse(f"{cluster}/{name}", tls=is_tls(answer.get("ClientURL", "")))
    if identity is None:
        return None
    instance = str(record.get("instance", ""))
    settings = dict(record.get("settings", ()))
    made_with = {"EtcdVersion": DISTRIBUTION, **(UNTUNED if settings else {}), **answer, **settings}
    return ManagedMember(
        DesiredMember(identity, instance),
        protected=bool(instance),
        certificates=((record["serial"], float(record["expires"])),) if record.get("serial") else (),
        settings=tuple((key, str(value)) for key, value in made_with.items() if key != "UserData"),
    )
