"""Move the running members from one certificate authority to another."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from dataclasses import replace

from etcd_resize import change_log
from etcd_resize.certificates import issuing, revocation
from etcd_resize.certificates.authority import CertificateAuthority
from etcd_resize.engine.executor import StepExecutor
from etcd_resize.engine.plan_gate import PlanDisruptionGate
from etcd_resize.engine.stack import ManagedStack
from etcd_resize.errors import OutOfTime, Refused, Retryable, Unreached, before_disruption
from etcd_resize.etcd.proxy_client import ProxyGateway
from etcd_resize.maintenance.certificate_delivery import build_member_identity
from etcd_resize.maintenance.offsite_copies import try_copy_parameters_and_ca_offsite
from etcd_resize.model.certificates.pem import have_same_certificates
from etcd_resize.model.membership import ClusterView, Member
from etcd_resize.model.plan import Plan, RenewMemberCertificate, RestartMember
from etcd_resize.planning.change_descriptions import Change
from etcd_resize.planning.maintenance.housekeeping import MemberTrust, has_restart_begun, plan_ca_rotation
from etcd_resize.planning.rules import Progress

logger = logging.getLogger(__name__)


def rotate_certificate_authority(executor: StepExecutor) -> None:
    """Switch all members to the certificate authorities in the settings, if those have changed.

    The members get new certificates, and restart one at a time. A rollback is never refused. If a rollback leaves
    the rotation unfinished, the next update completes it.
    """
    stack = executor.stack
    lock = executor.stack.lock
    tls = stack.settings.tls_settings
    authority = stack.authority
    state = lock.state
    if (
        tls is None
        or authority is None
        or (tls.authorities == state.authorities and not state.ca_rotation_pending)
    ):
        return

    lock.write_state(replace(state, settled=False, ca_rotation_pending=True))
    gateway = stack.connect_to_endpoints(state.endpoints)
    is_rollback = bool(executor.request.verdict.rolls_back)
    gate = executor.open_gate(gateway, is_rollback=is_rollback)
    rotation = AuthorityRotation(stack, authority, gateway, gate)
    loop = executor.create_loop(
        gateway,
        {
            RenewMemberCertificate: rotation.send_new_certificate,
            RestartMember: rotation.restart_with_new_authorities,
        },
        gate,
    )
    loop.is_undoing = is_rollback

    change = Change("rotate CA", ",".join(map(str, tls.authorities)))
    try:
        with change_log.log_attempt(change), gate:
            executor.run_loop_until_done_or_out_of_time(
                loop,
                rotation.observe_cluster_and_member_trust,
                lambda trusts, progress: rotation.plan_next_steps(*trusts, progress),
                "replace the members with an InstanceType that has more memory, or lower StabilizationSeconds",
            )
    except Refused as reason:
        must_finish = tls.authorities != state.authorities or isinstance(reason, OutOfTime)
        if must_finish and not is_rollback:
            raise
        logger.warning("the rollback leaves some members with different certificate authorities: %s", reason)
        return

    lock.write_state(
        replace(lock.state, settled=True, authorities=tls.authorities, ca_rotation_pending=False)
    )
    revocation.prune_crl(authority, tls.authorities)
    try_copy_parameters_and_ca_offsite(stack)


class AuthorityRotation:
    """The observation and the steps for moving the members from one certificate authority to another."""

    def __init__(
        self,
        stack: ManagedStack,
        authority: CertificateAuthority,
        gateway: ProxyGateway,
        gate: PlanDisruptionGate,
    ) -> None:
        self._stack = stack
        self._proxy = stack.services.proxy
        self._cluster = stack.cluster
        self._authority = authority
        self._gateway = gateway
        self._gate = gate

    def observe_cluster_and_member_trust(self) -> tuple[ClusterView, dict[int, MemberTrust]]:
        """Return the cluster's status, and whether each member has a current certificate and CA bundle.

        The second value is a dictionary by member ID. It omits the members whose instances report no certificate.
        """
        view = self._gateway.view()
        members = {member.id: build_member_identity(self._cluster, member) for member in view.members}
        statuses = self._proxy.get_instance_statuses(members.values())
        expected_authorities = self._authority.get_ca_bundle()
        return view, {
            member: MemberTrust(
                not issuing.needs_renewal(self._authority, status.certificate),
                have_same_certificates(status.authorities, expected_authorities),
                has_deleted_files=bool(status.deleted_files),
            )
            for member, identity in members.items()
            if (status := statuses[identity]).certificate
        }

    def plan_next_steps(
        self, view: ClusterView, trusts: Mapping[int, MemberTrust], progress: Progress
    ) -> Plan:
        """Plan the renewals and restarts that remain."""
        stabilization = self._stack.settings.stabilization_seconds
        return self._gate.review(view, lambda view: plan_ca_rotation(view, trusts, stabilization, progress))

    def send_new_certificate(self, step: RenewMemberCertificate) -> None:
        """Send a member a new certificate, which etcd uses for all new connections."""
        self._send_certificate_crl_and_ca_bundle(step.member, "")

    def restart_with_new_authorities(self, step: RestartMember) -> None:
        """Send the new CA bundle to a member's instance, and return once its etcd is known to restart."""
        self._gate.admit(step)
        self._stack.record_planned_restart(step.member)
        sent_at = self._stack.services.clock.monotonic()
        try:
            self._send_certificate_crl_and_ca_bundle(step.member, self._authority.build_signed_ca_bundle())
        except Retryable as error:
            # The agent responds only when etcd serves again, which can take longer than the function waits.
            if not (error.may_have_disrupted and self._has_restart_begun(step.member, sent_at)):
                raise

    def _has_restart_begun(self, member: Member, sent_at: float) -> bool:
        """Observe a member, and return whether it is known to have acted on the command of this monotonic time."""
        identity = build_member_identity(self._cluster, member)
        responding = set()
        try:
            status = self._proxy.get_instance_statuses([identity])[identity]
        except Retryable:
            return False

        elapsed_seconds = self._stack.services.clock.monotonic() - sent_at
        try:
            responding = {current.id for current in self._gateway.view().members if current.health.reachable}
        except Unreached:
            return False
        except Retryable as error:
            logger.info("no member responds during the restart of %s: %s", member.label, error)

        return has_restart_begun(status, elapsed_seconds, is_responding=member.id in responding)

    def _send_certificate_crl_and_ca_bundle(self, member: Member, authorities: str) -> None:
        """Send a member its certificate, the revocation list, and the CA bundle ``authorities``, if any.

        The certificate is renewed first if that is due.
        """
        identity = build_member_identity(self._cluster, member)
        with before_disruption():
            current_certificate = self._proxy.get_instance_statuses([identity])[identity].certificate
        certificate = issuing.renew_member_certificate(self._authority, identity, current_certificate)
        self._stack.send_agent_command_unless_overtaken(
            identity, certificate + revocation.build_crl(self._authority) + authorities
        )
