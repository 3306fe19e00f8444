"""Certificates of running members: renewal, revocation, new names, and a change of the certificate authority.

The provider calls this hourly, and for each event of ``Cluster``. An instance takes a certificate and the revocation
list at port 2378, and etcd reads them at each new connection, so no member restarts. Renewal does not ask etcd: it
works without a quorum, and for a member whose certificate has expired.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace

from etcd_resize.certificates.authority import CertificateAuthority
from etcd_resize.errors import EtcdResizeError, OutOfTime, Problem, Refused, Retryable
from etcd_resize.model.issued import Clients
from etcd_resize.model.membership import ClusterView, Identity, Member, host_of
from etcd_resize.model.plan import Certify, Restart
from etcd_resize.model.specs import REVOKED_KEY
from etcd_resize.planning import clients as decisions
from etcd_resize.planning.housekeeping import MemberTrust, plan_authorities
from etcd_resize.services import Answer, Gateway, Services
from etcd_resize.stack import Stack, rolls_back
from etcd_resize.steps import Actions
from etcd_resize.upkeep import copies

EVENT_SECONDS = 3600.0
"""CloudFormation waits so long for an event of ``Cluster``, which may be changing the members meanwhile."""

logger = logging.getLogger(__name__)


def renew(services: Services) -> Answer:
    """Renew the certificates that are due, for every stack that uses this function; who got a new one, by stack.

    The copies in another region get the newest authorities, too. A lifecycle rule may have deleted the last ones.

    After an error it goes on with the next stack, and raises the first error at the end. The next try is within the
    hour.
    """
    problems, renewed = [], {}
    for prefix in services.state_store.prefixes():
        stack = Stack(services, prefix)
        try:
            renewed[prefix] = ", ".join(_renew(stack))
            _keep_clients(stack)
            _copy(stack)
        except EtcdResizeError as problem:
            logger.warning("the certificates of %s are not renewed or not copied: %s", prefix, problem)
            problems.append(problem)
    if problems:
        raise problems[0]
    return renewed


def _copy(stack: Stack) -> None:
    if (state := stack.state).accepted and not state.deleting:
        copies.write_identity(stack, state)


def try_copy(stack: Stack) -> bool:
    """Copy the authorities and the clients now, because the region may be lost within the hour; False if that fails."""
    try:
        _copy(stack)
    except EtcdResizeError as problem:
        logger.warning("the authorities and the clients are not copied yet: %s", problem)
        return False
    return True


def _renew(stack: Stack) -> list[str]:
    services, prefix = stack.services, stack.prefix
    state, version = services.state_store.state(prefix)
    if not state.members or state.deleting:
        return []
    if not state.settled and services.clock.time() - state.turn.since < EVENT_SECONDS:
        logger.info("%s is being changed: its certificates are for the next hour", prefix)
        return []
    if not (authority := stack.authority):
        return []
    authority.credentials(renew=True)
    shown = _shown(services, (managed.identity for managed in state.members))
    certificates = _renewed(authority, shown)
    # if a resize has begun, send nothing: removed members must get no new certificate
    if services.state_store.state(prefix)[1] != version:
        return []
    received = _hand_out(services, authority.revoked(), certificates)
    return [identity.name for identity in received if certificates[identity] != shown[identity]]


def change_clients(stack: Stack, change: Callable[[Clients], Clients]) -> Clients:
    """Change the record of the client certificates. If another command was faster, ``change`` gets its result."""
    store = stack.services.state_store
    while True:
        before = store.clients(stack.prefix)
        if (after := change(before)) == before or store.write_clients(stack.prefix, after):
            return after


def note_shared(stack: Stack, authority: CertificateAuthority, *, everywhere: bool = False) -> Clients:
    """Write down the shared bundle: clients keep it after the bucket has a newer one. See ``with_shared``."""
    bundle, now = authority.shared(), stack.services.clock.time()
    return change_clients(
        stack,
        lambda clients: (
            decisions.with_shared(clients, bundle, now, everywhere=everywhere) if bundle else clients
        ),
    )


def _keep_clients(stack: Stack) -> None:
    """Note the shared bundle, and finish a revocation. This may run in a resize: no member gets a new certificate."""
    state = stack.state
    if not state.accepted or state.deleting or not stack.authority:
        return
    clients = note_shared(stack, stack.authority)
    if clients.uninformed or clients.uncopied:
        for problem in spread(stack, stack.authority):
            logger.warning("%s", problem)


def spread(stack: Stack, authority: CertificateAuthority, *, is_new: bool = False) -> list[Problem]:
    """Send the revoked certificates of clients to the members and to the other region; where that has failed.

    ``is_new``: no member has the list yet, also none of another stack.
    """
    services, bucket = stack.services, stack.settings.copy_bucket
    before = services.state_store.clients(stack.prefix)
    revoked = authority.revoke(before.revoked)
    state = stack.state  # a member that joins later gets the new list with its order
    members = {managed.identity.address: managed.identity for managed in state.members}
    received = _hand_out(services, revoked, _shown(services, members.values()))
    try:
        listed = [identity_of(stack.cluster, member) for member in stack.gateway(state).view().members]
    except (Refused, Retryable):
        listed = [Identity(stack.cluster, host, host, tls=True) for host in map(host_of, state.others)]
    others = {identity.address: identity for identity in listed if identity.address not in members}
    received += _hand_out(services, revoked, _shown(services, others.values()))
    members |= others
    lacking = members.keys() if is_new else members.keys() & before.uninformed
    missed = tuple(sorted(lacking - {identity.address for identity in received}))
    uncopied = not try_copy(stack) and before.uncopied

    def noted(clients: Clients) -> Clients:
        """After a later revocation, that command writes down who has its list."""
        is_last = clients.revoked.keys() <= before.revoked.keys()
        return replace(clients, uninformed=missed, uncopied=uncopied) if is_last else clients

    change_clients(stack, noted)
    names = {address: identity.name or address for address, identity in members.items()}
    return [*decisions.unfinished(noted(before), names, bucket, state.members)]


def revoke(stack: Stack, gateway: Gateway, view: ClusterView) -> None:
    """Revoke the certificates of members that ``view`` does not have any more.

    An instance that does not take the list now gets it within the hour.
    """
    out = [managed for managed in stack.state.members if view.at(managed.identity.peer_url) is None]
    certificates = dict(certificate for managed in out for certificate in managed.certificates)
    services, authority = stack.services, stack.authority
    if not authority or not certificates:
        return
    try:
        revoked = authority.revoke(certificates | authority.renewals(managed.identity for managed in out))
        members = [identity_of(stack.cluster, member) for member in view.members]
        _hand_out(services, revoked, _shown(services, members))
        gateway.publish(REVOKED_KEY, revoked)
    except (Refused, Retryable) as reason:
        logger.warning("not every member knows yet whose certificates are revoked: %s", reason)


def identity_of(cluster: str, member: Member) -> Identity:
    """The member's identity. Another stack may have added it, by this function."""
    return Identity(cluster, member.name, host_of(member.peer_urls[0]), tls=True)


def _shown(services: Services, members: Iterable[Identity]) -> dict[Identity, str]:
    """The certificates that the members use, in PEM. An instance that is down, or from release 0.2, says nothing."""
    statuses = services.members.ask(members)
    return {identity: status.certificate for identity, status in statuses.items() if status.certificate}


def _renewed(authority: CertificateAuthority, shown: Mapping[Identity, str]) -> dict[Identity, str]:
    """The certificates that the members are to use from now on."""
    certificates = {}
    for identity, certificate in shown.items():
        try:
            certificates[identity] = authority.renewed(identity, certificate)
        except Refused as reason:
            logger.warning("%s", reason)
    return certificates


def _hand_out(services: Services, revoked: str, certificates: Mapping[Identity, str]) -> list[Identity]:
    """Send the certificates, and the list of revoked ones; the members that have taken them."""
    received = []
    for identity, certificate in certificates.items():
        try:
            services.members.order(identity, certificate + revoked)
        except Retryable as reason:
            logger.warning("%s; the next try is within the hour", reason)
        else:
            received.append(identity)
    return received


def change_authority(actions: Actions) -> None:
    """Let all members go over to the certificate authorities that the settings have.

    Nothing refuses a rollback. What it leaves half done, the next update does.
    """
    stack, lock = actions.stack, actions.stack.lock
    trust, authority, state = stack.settings.trust, stack.authority, lock.state
    if trust is None or authority is None or (trust.authorities == state.authorities and not state.between):
        return
    lock.write(replace(state, settled=False, between=True))
    gateway = stack.connected(state.endpoints)
    change = AuthorityChange(stack, authority, gateway)
    loop = actions.loop(gateway, {Certify: change.certify, Restart: change.restart})
    stabilization = stack.settings.stabilization
    try:
        actions.run(
            loop, change.look, lambda trusts, progress: plan_authorities(*trusts, stabilization, progress)
        )
    except OutOfTime:
        raise
    except Refused as reason:
        if trust.authorities != state.authorities and not rolls_back(stack.services, actions.request, None):
            raise
        logger.warning("the rollback leaves some members with other authorities: %s", reason)
        return
    lock.write(replace(lock.state, settled=True, authorities=trust.authorities, between=False))
    try_copy(stack)


class AuthorityChange:
    """The change from one certificate authority to another."""

    def __init__(self, stack: Stack, authority: CertificateAuthority, gateway: Gateway) -> None:
        self._members, self._cluster = stack.services.members, stack.cluster
        self._authority, self._gateway = authority, gateway

    def look(self) -> tuple[ClusterView, dict[int, MemberTrust]]:
        """The cluster, and what the instances say of their members' certificates, by the ID of the member."""
        view = self._gateway.view()
        members = {member.id: identity_of(self._cluster, member) for member in view.members}
        statuses = self._members.ask(members.values())
        expected = self._authority.certificate()
        return view, {
            member: MemberTrust(
                not self._authority.is_due(certificate.certificate), certificate.authorities == expected
            )
            for member, identity in members.items()
            if (certificate := statuses[identity]).certificate
        }

    def certify(self, step: Certify) -> None:
        """Send a new certificate. etcd uses it from the next connection on."""
        self._order(step.member, "")

    def restart(self, step: Restart) -> None:
        """Send the new authorities. When the instance answers, it has restarted etcd."""
        self._order(step.member, self._authority.vouched())

    def _order(self, member: Member, authorities: str) -> None:
        identity = identity_of(self._cluster, member)
        shown = self._members.ask([identity])[identity].certificate
        certificate = self._authority.renewed(identity, shown)
        self._members.order(identity, certificate + self._authority.revoked() + authorities)


def name_members(stack: Stack) -> bool:
    """Renew the certificates that lack the members' names in DNS; whether all have them then.

    Such a member is one of release 0.2, or was down at the last update.
    """
    state, domain, authority = stack.state, stack.settings.domain, stack.authority
    lacking = [managed.identity for managed in state.members if managed.made_with["Domain"] != domain]
    if not authority or not lacking:
        return True
    certificates = _renewed(authority, _shown(stack.services, lacking))
    named = _hand_out(stack.services, authority.revoked(), certificates) if certificates else []
    members = tuple(
        replace(managed, settings=tuple({**managed.made_with, "Domain": domain}.items()))
        if managed.identity in named
        else managed
        for managed in state.members
    )
    if named:
        stack.lock.write(replace(state, members=members))
    return len(named) == len(lacking)
