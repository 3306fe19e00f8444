"""The stored state of a stack: the objects that the bucket has from the stack's beginning to its end.

An object that is missing is not taken for empty: ``read`` and the checks raise Missing, and nothing is changed.
``Access`` is what a function needs to reach the cluster: the stored settings, certificates and a connection.

Release 0.2 had other objects. They are only read: if the update from 0.2 is rolled back, its function finds them as
they were.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import cached_property
from typing import Any

from etcd_resize.authority import AUTHORITY, FUNCTION, CertificateAuthority
from etcd_resize.cloudformation.request import Request, Settings, settings_of
from etcd_resize.errors import Missing, Overtaken, Refused, Retryable
from etcd_resize.etcd.releases import DISTRIBUTION
from etcd_resize.model.cluster import ClusterView, DesiredMember, Identity, User, is_tls
from etcd_resize.model.instance import UNTUNED, Archives
from etcd_resize.model.records import Deployed, KeptSettings, ManagedMember, State, child_of, stack_name
from etcd_resize.planning.replacing import next_replacement
from etcd_resize.services import Gateway, Services

logger = logging.getLogger(__name__)


def kept_settings(services: Services, prefix: str) -> KeptSettings:
    """What the stored state has of a stack's settings. Raises Missing if there is nothing."""
    stored = services.state_store.settings(prefix)
    if stored is None:
        raise Missing(f"{prefix}/settings.json")
    return stored


def automatic_replacement(services: Services, prefix: str, stack: Deployed, *members: int) -> dict[str, str]:
    """The changed parameter with which ``stack`` replaces the members of these numbers, or all if there are none."""
    return next_replacement(stack.parameters, kept_settings(services, prefix).markers, members)


def rolls_back(services: Services, request: Request, last: KeptSettings | None) -> bool:
    """Whether the Update is part of a rollback, which the function never refuses. ``last``: the settings until now.

    The function may not look up a stack that uses it from outside, as ``examples/one-more-member.yaml`` does. Such an
    Update is taken for a rollback if it goes back to the settings before the last ones.
    """
    try:
        return "ROLLBACK" in services.stacks.deployed(request.stack_id).status
    except Refused as reason:
        logger.warning("whether the stack is rolled back is not known: %s", reason)
        return last is not None and last.before == request.raw


def with_published(settings: Settings, published: Archives) -> Settings:
    """The same settings, for which newer releases of etcd are known."""
    return replace(settings, version=replace(settings.version, published=published))


class Access:
    """A cluster, by the settings of its stack."""

    def __init__(self, services: Services, settings: Settings) -> None:
        self.settings = settings
        self._services = services

    @classmethod
    def kept(cls, services: Services, prefix: str) -> Access:
        """By the settings that the stored state has. Raises Refused if there are none."""
        return cls.by(services, kept_settings(services, prefix))

    @classmethod
    def by(cls, services: Services, stored: KeptSettings) -> Access:
        """By settings that were read from the stored state."""
        settings = settings_of(dict(stored.properties), stored.documents)
        return cls(services, with_published(settings, stored.published))

    @cached_property
    def authority(self) -> CertificateAuthority | None:
        """The certificates of the cluster; None without TLS."""
        trust = self.settings.trust
        if trust is None:
            return None
        return CertificateAuthority(
            self._services.key_store, self._services.clock, self.settings.cluster, trust
        )

    def serving(self, state: State) -> tuple[str, ...]:
        """Client URLs that lead to the cluster: of the stack's members, or if none answers, of the others in it.

        The others leave without an event, and another cluster may have their addresses then.
        """
        for endpoints in (state.endpoints, state.others) if state.others else ():
            with suppress(Refused, Retryable):
                if self.connected(endpoints).view().cluster_id == state.cluster_id:
                    return endpoints
        return state.endpoints

    def connected(
        self, endpoints: Iterable[str], *, renew: bool = False, user: User | None = None
    ) -> Gateway:
        """A gateway to the members at these client URLs, and to all others that they know.

        ``renew``: whether the function's own certificate is renewed if that is due. ``user``: in place of EtcdUser.
        """
        settings, authority = self.settings, self.authority

        def read_user() -> User | None:
            if user or not settings.user:
                return user
            return User(settings.user, self._services.secrets.secret(settings.secret))

        return self._services.members.connect(
            tuple(dict.fromkeys((*endpoints, *settings.endpoints))),
            authority.credentials(renew=renew) if authority else None,
            read_user(),
            read_user,
        )


def begin(services: Services, prefix: str, stack_id: str) -> None:
    """Write the first state of a stack, unless it has one. It says nothing yet."""
    _, version = services.state_store.state(prefix)
    if not version:
        with suppress(Overtaken):  # then another event has written one
            services.state_store.write_state(prefix, State(stack_id=stack_id), version)


def read(services: Services, prefix: str) -> tuple[State, KeptSettings]:
    """What is needed to ask the members. Raises Missing, with the names of all objects that somebody has deleted."""
    (state, version), stored = services.state_store.state(prefix), services.state_store.settings(prefix)
    if version and stored:
        return state, stored
    names = {"state.json": version, "settings.json": stored}
    raise Missing(*(f"{prefix}/{name}" for name, stored_object in names.items() if not stored_object))


def check_for_change(services: Services, prefix: str, *, recovers: bool = False) -> None:
    """Raise Missing also for objects that only a change needs: the authority, and the records of the members.

    Raise Refused if the cluster has not ended to begin anew, unless this change does that (``recovers``).
    """
    state, stored = read(services, prefix)
    if lacking := [*_lacking_for_change(services, prefix, state, stored)]:
        raise Missing(*lacking)
    if state.recovery.unfinished and not recovers:
        raise Refused(
            "the cluster was stopped to bring it back, and that has not ended", "run etcd-resize repair"
        )


def check_for_snapshot(services: Services, prefix: str) -> None:
    """The same for the last snapshot, which needs the settings, and with TLS a certificate of the functions."""
    stored = services.state_store.settings(prefix)
    if stored is None:
        raise Missing(f"{prefix}/settings.json")
    cluster, settings = prefix.partition("/")[0], Access.by(services, stored).settings
    keys = (FUNCTION, AUTHORITY) if _has_authority(settings) else ()
    if keys and not any(_has(services, cluster, key) for key in keys):
        raise Missing(*(f"{cluster}/{key}" for key in keys))


def _has_authority(settings: Settings) -> bool:
    """Whether the cluster has a certificate authority of its own."""
    return bool(settings.trust and not settings.trust.adopted and not settings.endpoints)


def record_key(identity: Identity) -> str:
    """The object with the record of a member."""
    return f"{identity.cluster}/members/{identity.name}@{identity.address}.json"


def _has(services: Services, cluster: str, name: str) -> bool:
    try:
        return services.key_store.read(cluster, name) is not None
    except Missing:
        return False


def _lacking_for_change(services: Services, prefix: str, state: State, stored: KeptSettings) -> Iterator[str]:
    cluster = prefix.partition("/")[0]
    if _has_authority(Access.by(services, stored).settings) and not _has(services, cluster, AUTHORITY):
        yield f"{cluster}/{AUTHORITY}"
    for managed in state.members:
        identity = managed.listed.identity
        if services.state_store.member(identity) is None:
            yield record_key(identity)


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
        if managed.listed.instance
        else replace(managed, listed=by_identity.get(managed.listed.identity, managed.listed))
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
