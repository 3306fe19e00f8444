"""Apply the steps of a resize in etcd, on the instances, in EC2 and in the bucket.

A recovery starts its new cluster with the same steps, and a stack leaves a joined cluster with them, so some handlers
have a branch for these callers.

Before each step, ``StepExecutor`` stores whatever the next event needs to know.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property, partial

from etcd_resize import change_log
from etcd_resize.certificates import issuing, revocation
from etcd_resize.cloudformation.properties import ClusterProperties
from etcd_resize.cloudformation.request import Request
from etcd_resize.engine.control_loop import ControlLoop, ObservationT, StepHandler
from etcd_resize.engine.plan_gate import PlanDisruptionGate
from etcd_resize.engine.returned_members import check_no_member_has_returned
from etcd_resize.engine.snapshots import take_snapshot
from etcd_resize.engine.stack import ManagedStack
from etcd_resize.engine.startup import explain_pending_start
from etcd_resize.errors import OutOfTime, Overtaken, Refused, Retryable, Unanswered, Unfinished
from etcd_resize.etcd.proxy_client import ProxyGateway
from etcd_resize.instance.agent import (
    OWN_DATA_SOURCE,
    build_join_command,
    build_start_command,
    build_stop_command,
)
from etcd_resize.model.aws.stack_description import build_cluster_token
from etcd_resize.model.change_record import Outcome
from etcd_resize.model.identity import DesiredMember, Identity
from etcd_resize.model.instance_status import InstanceStatus
from etcd_resize.model.membership import Member
from etcd_resize.model.plan import (
    AddLearner,
    DisarmAlarm,
    JoinCommand,
    MoveLeader,
    Plan,
    Promote,
    ProtectInstance,
    RemoveMember,
    StartEtcd,
    StopEtcd,
    TakeSnapshot,
    UnprotectInstance,
)
from etcd_resize.model.records import ManagedMember, RecoveryRecord
from etcd_resize.model.specs import RestoreSnapshot
from etcd_resize.planning.change_descriptions import describe_snapshot_restore
from etcd_resize.planning.rules import Progress

logger = logging.getLogger(__name__)


def find_own_instances(stack: ManagedStack, members: Iterable[Member]) -> dict[int, Identity]:
    """Return the instances of those members that belong to the stack, by member ID."""
    identity_by_address = {managed.identity.address: managed.identity for managed in stack.state.members}
    return {
        member.id: identity_by_address[host]
        for member in members
        for host in member.hosts & identity_by_address.keys()
    }


def _promote_learner(gateway: ProxyGateway, step: Promote) -> None:
    """Promote a learner. If that is not possible yet, raise Retryable with the cause that is known."""
    try:
        gateway.promote(step.member)
    except Retryable as error:
        # A lost response must keep its class, so that a rollback waits for a promotion that may still be running.
        if step.obstacle is None or isinstance(error, Unanswered):
            raise
        raise Retryable(f"{error.problem.text}, and {step.obstacle.text}", step.obstacle.remedy) from error


MAX_ATTEMPTS = 3
"""How often Lambda runs an event that does not finish
(https://docs.aws.amazon.com/lambda/latest/dg/invocation-async-error-handling.html)."""


INTERRUPTED_CHANGE_SECONDS = 11.0
"""How long a change can still run after the function that requested it was interrupted. The change starts within 5
seconds, and etcd has 5 seconds to apply it."""
UNPROTECT_TIMEOUT_SECONDS = 40.0
"""How long EC2 may take to show that an instance is no longer protected. Others have observed 25 seconds."""


@dataclass
class StepExecutor:
    """Applies the steps of a plan on behalf of one event that holds the lock."""

    stack: ManagedStack
    """The stack, whose lock must already be acquired."""
    request: Request
    deadline: float
    """The deadline of this attempt, in monotonic seconds."""
    statuses: dict[Identity, InstanceStatus] = field(default_factory=dict)
    """The last status that each instance reported."""
    last_snapshot_uri: str = "the newest snapshot (it may lack the last writes)"
    """The URI of the last snapshot that this event took, for error messages. It is a description until there is one."""
    _sent_pems: dict[Identity, str] = field(default_factory=dict)
    """The certificate and the revocation list that each instance received with its command."""
    _drained_member_ids: set[int] = field(default_factory=set)
    """The IDs of the members for which a drain was already attempted."""

    @cached_property
    def desired_members(self) -> tuple[DesiredMember, ...]:
        """Return the members that the event lists, or none if the stack is being deleted."""
        properties = self.request.properties
        tls = self.stack.settings.tls_settings is not None
        members = properties.members if isinstance(properties, ClusterProperties) else ()
        return tuple(desired.with_cluster(self.stack.cluster, tls=tls) for desired in members)

    @cached_property
    def instances_with_lifted_protection(self) -> frozenset[str]:
        """Return the desired instances that the stored state records as protected, but that EC2 does not protect.

        A cancelled event can lift a protection without recording that. If a lookup fails, the record stands.
        """
        desired_instances = {desired.instance for desired in self.desired_members}
        lifted = set()
        for managed in self.stack.state.members:
            if managed.protected and managed.instance in desired_instances:
                try:
                    if not self.stack.services.instances.is_fully_protected(managed.instance):
                        lifted.add(managed.instance)
                except (Refused, Retryable) as reason:
                    logger.warning("%s", reason)
        return frozenset(lifted)

    def open_gate(self, gateway: ProxyGateway, *, is_rollback: bool) -> PlanDisruptionGate:
        """Return the gate for this event's disruptive steps.

        An update waits for the lock as long as it has time. A rollback or a recovery overtakes the holder.
        """

        def may_overtake() -> bool:
            return is_rollback or self.stack.state.recovery.unfinished

        return PlanDisruptionGate(
            self.stack, gateway, "a change of the stack", lock_timeout=float("inf"), may_overtake=may_overtake
        )

    def create_loop(
        self,
        gateway: ProxyGateway | None,
        extra_handlers: Mapping[type, StepHandler] | None = None,
        gate: PlanDisruptionGate | None = None,
    ) -> ControlLoop:
        """Create a control loop with the handlers for all resize steps, and with ``extra_handlers``.

        Each handler first verifies that this event still holds the cluster's lock.

        Without a gateway, the loop can only protect and unprotect instances, and apply ``extra_handlers``. Without
        a gate, it can neither remove a member nor move the leadership.
        """
        handlers: dict[type, StepHandler] = {
            ProtectInstance: lambda step: self._set_and_record_termination_protection(
                step.instance, protected=True
            ),
            UnprotectInstance: lambda step: self._set_and_record_termination_protection(
                step.instance, protected=False
            ),
            **(extra_handlers or {}),
        }

        if gateway:
            handlers |= {
                JoinCommand: self._record_member_and_send_join_command,
                AddLearner: lambda step: self._add_learner(gateway, step),
                StartEtcd: self._start_etcd,
                Promote: lambda step: _promote_learner(gateway, step),
                TakeSnapshot: lambda step: self._apply_snapshot_step(gateway, step),
                DisarmAlarm: lambda _: gateway.disarm(),
            }
        if gate:
            handlers |= {
                MoveLeader: gate.move_leader,
                RemoveMember: lambda step: gate.remove_member(
                    step, self._choose_instance_to_drain(step.member)
                ),
            }

        locked_handlers = {
            step_type: self._guard_with_lock_and_record_change(handler)
            for step_type, handler in handlers.items()
        }
        return ControlLoop(
            locked_handlers,
            self.stack.services.clock,
            self.deadline,
            explain_start=partial(explain_pending_start, self.stack),
        )

    def run_loop_until_done_or_out_of_time(
        self,
        loop: ControlLoop,
        observe: Callable[[], ObservationT],
        plan: Callable[[ObservationT, Progress], Plan],
        time_limit_remedy: str = "",
    ) -> ObservationT:
        """Run the control loop until no step is left, and return the last observation of the cluster.

        If the time runs out and Lambda will retry the event, this raises Unfinished. The next attempt then
        continues the work. If the last attempt was still making progress, the error has ``time_limit_remedy``.
        """
        try:
            return loop.run(observe, plan)
        except OutOfTime as reason:
            if not self._is_last_attempt:
                raise Unfinished(str(reason)) from reason
            has_progressed = loop.progress.joined or loop.progress.left
            if not (time_limit_remedy and has_progressed):
                raise
            raise OutOfTime(
                f"the change needs more than the 45 minutes that Lambda allows: {reason.problem.text}",
                time_limit_remedy,
            ) from reason

    @property
    def _is_last_attempt(self) -> bool:
        return self.stack.state.lock.attempt >= MAX_ATTEMPTS

    def wait_for_interrupted_change(self) -> None:
        """Sleep for a few seconds, in case etcd is still applying a change from the previous CloudFormation event.

        This returns immediately if the previous event is known to have ended.
        """
        if self.stack.lock.previous_event_may_be_running:
            self.stack.services.clock.sleep(INTERRUPTED_CHANGE_SECONDS)
            self.stack.lock.previous_event_may_be_running = False

    def wait_until_unprotected(self, instances: Iterable[str]) -> None:
        """Wait until EC2 shows the termination protection of these instances as off, or a timeout expires.

        CloudFormation terminates the instances next. A timeout is not an error, and a failed lookup proves nothing.
        """
        clock = self.stack.services.clock
        deadline = clock.monotonic() + UNPROTECT_TIMEOUT_SECONDS
        for instance in instances:
            while (
                self.stack.services.instances.is_protected(instance) is not False
                and clock.monotonic() < deadline
            ):
                clock.sleep(1)

    def _guard_with_lock_and_record_change(self, handler: StepHandler) -> StepHandler:
        """Wrap a step handler so that it runs only while this event holds the lock.

        Before the first step, the wrapper records in the stored state that a change is in progress.
        """

        def guarded_handler(step: object) -> None:
            if self.stack.state.settled:
                self.stack.lock.write_state(replace(self.stack.state, settled=False))
            else:
                self.stack.lock.check_held()
            try:
                handler(step)
            except Unanswered:
                self.stack.lock.has_lost_response = True
                raise

        return guarded_handler

    def _record_member_and_send_join_command(self, step: JoinCommand) -> None:
        """Record the new member in the stored state, then tell its instance which cluster to join or to start.

        With TLS, a new certificate is issued for the command. Raises Refused if the member should start a new
        cluster, but another member may already have started it, or the members of the old one have returned.
        """
        desired = step.desired
        state = self.stack.state
        if step.state == "new" and state.bootstrap_member not in {"", str(desired)}:
            raise Refused(
                f"{state.bootstrap_member} may have started this cluster already, and have its data",
                "start that instance again",
            )
        if step.state == "new" and not state.bootstrap_member:
            check_no_member_has_returned(self.stack)

        existing = next((managed for managed in state.members if managed.desired == desired), None)
        record = self.stack.services.state_store.read_member_record(desired.identity)
        managed = existing or ManagedMember(desired, settings=record.settings if record else ())
        managed, pem = self._issue_member_certificate_with_crl(managed)

        restore = token = ""
        if step.state == "new":
            restore, token = self._build_restore_source_and_cluster_token(state.recovery)
            state = replace(state, bootstrap_member=str(desired))
        self.stack.lock.write_state(state.with_member(managed))
        if status := self.statuses.get(desired.identity):
            # The message predates this command.
            self.statuses[desired.identity] = replace(status, last_message="")

        command = build_join_command(step.initial_cluster, step.state, pem, restore, token)
        self.stack.send_agent_command_unless_overtaken(desired.identity, command)

        if step.state == "new" and (snapshot := self._get_snapshot_to_restore(state.recovery)):
            change_log.log_change(describe_snapshot_restore(snapshot.uri), Outcome.DONE)

    def _issue_member_certificate_with_crl(self, managed: ManagedMember) -> tuple[ManagedMember, str]:
        """Sign a new TLS certificate for the member, to be sent with the next command to its instance.

        With TLS, every command must contain a certificate.

        Returns the member with the certificate recorded, and the PEM text of the certificate and the revocation
        list. Without TLS, the text is empty.
        """
        authority = self.stack.authority
        desired = managed.desired
        if not authority:
            return managed, ""
        self.stack.services.instances.verify_member_instance(desired, self.request.stack_id)
        signed = issuing.issue_member_certificate(
            authority, desired.identity, self.statuses.get(desired.identity, InstanceStatus()).public_key
        )
        pem = self._sent_pems[desired.identity] = signed.certificate + revocation.build_crl(authority)
        return replace(managed, certificates=(*managed.certificates, (signed.serial, signed.expires))), pem

    def _build_restore_source_and_cluster_token(self, recovery: RecoveryRecord) -> tuple[str, str]:
        """Return the data source and the cluster token with which the first member starts a new cluster.

        Both go into the join command. The source is a snapshot's presigned URL or the instance's own data, and is
        empty for an empty cluster. The token is empty unless this is a recovery.
        """
        snapshot = self._get_snapshot_to_restore(recovery)
        token = ""
        bump = ""

        # A recovery starts its first member through resize_cluster, just as the Create of a stack does.
        if recovery.number:
            token = build_cluster_token(self.stack.cluster, self.request.stack_id, recovery.number)
            bump = f" {recovery.revision_bump}"

        if snapshot:
            return (
                f"{self.stack.services.snapshots.presign_get(snapshot.uri)} {snapshot.sha256}{bump}",
                token,
            )
        return f"{OWN_DATA_SOURCE}{bump}" if recovery.number else "", token

    def _get_snapshot_to_restore(self, recovery: RecoveryRecord) -> RestoreSnapshot | None:
        """Return the snapshot from which the first member starts a new cluster, if it starts from one."""
        return recovery.snapshot if recovery.number else self.stack.stored_settings.restore_snapshot

    def send_stop_command_with_new_certificate(self, step: StopEtcd) -> None:
        """Tell a member's instance to stop etcd.

        With TLS, a new certificate is issued for the command, and is recorded in the stored state.
        """
        state = self.stack.state
        managed, pem = self._issue_member_certificate_with_crl(
            next(managed for managed in state.members if managed.desired == step.desired)
        )
        self.stack.lock.write_state(state.with_member(managed))
        self.stack.send_agent_command_unless_overtaken(
            step.desired.identity, build_stop_command(pem, is_serving=step.is_serving)
        )

    def _add_learner(self, gateway: ProxyGateway, step: AddLearner) -> None:
        """Add a new member to etcd as a learner.

        If a later event has taken the cluster's lock in the meantime, the learner is removed again, and Overtaken
        is raised.
        """
        state = self.stack.state
        # If a recovery has left this member behind, its instance has now moved the discarded data aside.
        rejoined = state.with_rejoined_member(step.identity.address)
        if rejoined != state:
            self.stack.lock.write_state(rejoined)
        gateway.add_learner(step.identity.peer_url)
        try:
            self.stack.lock.check_held()
        except Overtaken:  # The later event may have observed the cluster before the learner was added.
            added = gateway.view().find_member_by_url(step.identity.peer_url)
            if added and added.is_learner:
                gateway.remove(added)
            raise

    def _choose_instance_to_drain(self, member: Member) -> Identity | None:
        """Return the member's instance if its etcd should shut down gracefully before the removal, or else None.

        Only a healthy voter whose instance supports draining is drained. The attempt is remembered, so that no
        member is drained twice. If etcd refuses the removal, the drained member restarts, and that restart may make
        etcd refuse again.
        """
        if member.is_learner or not member.health.serving or member.id in self._drained_member_ids:
            return None
        self._drained_member_ids.add(member.id)
        statuses = self.stack.services.proxy.get_instance_statuses(
            find_own_instances(self.stack, [member]).values()
        )
        return next((identity for identity, status in statuses.items() if status.supports_drain), None)

    def _start_etcd(self, step: StartEtcd) -> None:
        """Tell an instance to start its etcd now.

        This only saves time. An instance that misses the command starts etcd by itself, so a failure is only
        logged.
        """
        identity = step.desired.identity
        try:
            self.stack.send_agent_command(identity, build_start_command(self._sent_pems.get(identity, "")))
        except Retryable as reason:
            logger.info("%s", reason)

    def _apply_snapshot_step(self, gateway: ProxyGateway, step: TakeSnapshot) -> None:
        # If Lambda ended the last attempt, CloudFormation would time out without a reason.
        if self._is_last_attempt:
            gateway.long_call_deadline = self.deadline
        self.last_snapshot_uri = take_snapshot(self.stack, gateway, step.source, last=step.last)

    def _set_and_record_termination_protection(self, instance: str, *, protected: bool) -> None:
        """Turn an instance's stop and termination protection on or off, and record that in the stored state."""
        change = (
            self.stack.services.instances.protect if protected else self.stack.services.instances.unprotect
        )
        change(instance)
        state = self.stack.state
        members = (
            replace(managed, protected=protected) if managed.instance == instance else managed
            for managed in state.members
        )
        self.stack.lock.write_state(replace(state, members=tuple(members)))
