"""Take over the cluster of a stack that release 0.2 created.

That release stored different objects in the bucket. They are only read here, so that the function of release 0.2
finds them unchanged if the upgrade is rolled back.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Any

from etcd_resize.cloudformation.request import Request, Settings
from etcd_resize.engine.services import Services
from etcd_resize.errors import Overtaken, Refused
from etcd_resize.etcd.releases import DISTRIBUTION
from etcd_resize.model.aws.stack_description import is_nested_stack, parse_stack_name
from etcd_resize.model.etcd_options import ETCD_DEFAULTS
from etcd_resize.model.membership import ClusterView, DesiredMember, Identity, is_tls
from etcd_resize.model.records import ManagedMember, State

LegacyRecords = tuple[Mapping[str, Any], Mapping[str, Mapping[str, Any]]]
"""The cluster record of release 0.2, and its member records by ``name@address``."""


@dataclass(frozen=True)
class Takeover:
    """The migration of a cluster of release 0.2. Nothing is stored until ``write_state`` is called."""

    cluster: str
    records: LegacyRecords
    state: State
    """The migrated state."""
    state_version: str
    """The ETag that the stored state must still have."""

    def check_no_foreign_member(self, view: ClusterView) -> None:
        """Raise Refused if another stack has added a member with ``member.yaml`` of release 0.2.

        The events of that stack go to the same function, which could no longer remove the member after the upgrade.
        """
        for name, record in self.records[1].items():
            identity = Identity.parse(f"{self.cluster}/{name}")
            member = identity and record.get("state") != "left" and view.find_member_by_url(identity.peer_url)
            if member and (other_stack := _get_foreign_stack_name(self.state.stack_id, record)):
                raise Refused(
                    f"the stack {other_stack} has added {member.label} with release 0.2",
                    "delete that stack first, deploy again,"
                    " then add a member as examples/one-more-member.yaml does",
                )

    def write_state(self, services: Services, prefix: str) -> None:
        """Store the migrated state. Raise Refused if another update has written the state in the meantime."""
        try:
            services.state_store.write_state(prefix, self.state, self.state_version)
        except Overtaken as error:
            raise Refused(
                "another update is changing the cluster", "deploy again when it has finished"
            ) from error


def read_state_or_prepare_takeover(
    services: Services, request: Request, settings: Settings
) -> tuple[State, Takeover | None]:
    """Return the cluster's state, and the takeover if that state had to be built from the records of release 0.2."""
    stored, version = services.state_store.read_state(request.prefix)
    if not (records := _find_legacy_records(services, request, settings, stored)):
        return stored, None
    state = replace(
        build_state_from_legacy_records(settings.cluster, request.stack_id, records), lock=stored.lock
    )
    return state, Takeover(settings.cluster, records, state, version)


def _find_legacy_records(
    services: Services, request: Request, settings: Settings, state: State
) -> LegacyRecords | None:
    """Return the cluster and member records that etcd-resize 0.2 stored in S3 for this stack.

    The result is None if there are no such records, or if ``state`` supersedes them.

    The records of release 0.2 are authoritative until an upgrade from it has succeeded. A rollback deletes the
    resource of this event, and release 0.2 may change the cluster afterwards. So every Create uses the records,
    regardless of ``state``.

    Raises Refused if the upgrade also changes the size of the cluster.
    """
    if state.reconciled_member_lists and request.action != "Create":
        return None
    records = services.state_store.read_legacy_records(settings.cluster)
    size = get_legacy_cluster_size(records, request.stack_id) if records else 0
    if size and size != settings.size:
        raise Refused(
            "an update to another release cannot change the size",
            f"deploy it with ClusterSize={size} first, then change the size",
        )
    return records if size else None


def get_legacy_cluster_size(records: LegacyRecords, stack_id: str) -> int:
    """Return the cluster size that etcd-resize 0.2 recorded for this stack.

    The result is 0 if the cluster was never complete, or if it belongs to another stack.
    """
    record, members = records
    owner_stack_id = record.get("stack_id")
    if not owner_stack_id:  # Release 0.1 did not record the stack ID.
        member_stack_ids = (str(record.get("stack_id", "")) for record in members.values())
        owner_stack_id = (
            stack_id if any(is_nested_stack(stack_id, stack) for stack in member_stack_ids) else ""
        )
    accepted = record.get("accepted") or [{}]
    return int(accepted[0].get("size", 0)) if owner_stack_id == stack_id else 0


def build_state_from_legacy_records(cluster: str, stack_id: str, records: LegacyRecords) -> State:
    """Convert the S3 records of etcd-resize 0.2 into the current format of the cluster state.

    The new state has no completed reconciliation yet.
    """
    record, members = records
    managed_members = tuple(
        member
        for name, record in members.items()
        if record.get("state") == "added"
        and not _get_foreign_stack_name(stack_id, record)
        and (member := _parse_legacy_member(cluster, name, record))
    )
    return State(stack_id=stack_id, cluster_id=int(record["cluster_id"]), members=managed_members)


def fill_in_instance_ids(state: State, desired_members: Iterable[DesiredMember]) -> State:
    """Return the state with the instance IDs that release 0.2 did not record, taken from the desired members."""
    by_identity = {desired.identity: desired for desired in desired_members}
    members = tuple(
        managed
        if managed.instance
        else replace(managed, desired=by_identity.get(managed.identity, managed.desired))
        for managed in state.members
    )
    return replace(state, members=members)


def _get_foreign_stack_name(stack_id: str, record: Mapping[str, Any]) -> str:
    """Return the name of the other stack that added this member, or an empty string if ``stack_id`` did."""
    added_by = str(record.get("stack_id", ""))
    return "" if not added_by or is_nested_stack(stack_id, added_by) else parse_stack_name(added_by)


def _parse_legacy_member(cluster: str, name: str, record: Mapping[str, Any]) -> ManagedMember | None:
    """Convert a member record of release 0.2, or return None if ``name`` is not of the form ``name@address``."""
    attributes = dict(record["answer"])
    identity = Identity.parse(f"{cluster}/{name}", tls=is_tls(attributes.get("ClientURL", "")))
    if identity is None:
        return None

    instance = str(record.get("instance", ""))
    settings = dict(record.get("settings", ()))
    instance_settings = {
        "EtcdVersion": DISTRIBUTION,
        **(ETCD_DEFAULTS if settings else {}),
        **attributes,
        **settings,
    }
    return ManagedMember(
        DesiredMember(identity, instance),
        protected=bool(instance),
        certificates=((record["serial"], float(record["expires"])),) if record.get("serial") else (),
        settings=tuple((key, str(value)) for key, value in instance_settings.items() if key != "UserData"),
    )
