"""Handle ``Custom::EtcdCluster``, which reconciles the cluster with the stack's desired members.

``planning.resize`` decides which members to add and remove, and the executor applies those steps. When the stack is
deleted, ``engine.deletion`` takes a final snapshot and unprotects all instances.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Sequence
from dataclasses import replace
from functools import cached_property

from etcd_resize.cloudformation import response
from etcd_resize.cloudformation.request import ClusterProperties, Request
from etcd_resize.compatibility import takeover
from etcd_resize.engine.ca_import import backfill_peer_name_checks
from etcd_resize.engine.comparison import find_divergences
from etcd_resize.engine.deletion import take_final_snapshot_and_unprotect_instances
from etcd_resize.engine.departure import DepartedMemberAlarms, delete_stack_keys
from etcd_resize.engine.dns import DnsPublisher
from etcd_resize.engine.executor import StepExecutor
from etcd_resize.engine.rollback import is_rollback_of_members
from etcd_resize.engine.services import Attributes, Services
from etcd_resize.engine.stack import Stack
from etcd_resize.errors import REPAIR_COMMAND, GaveUp, OutOfTime, Refused, Retryable, Unreached
from etcd_resize.etcd.proxy_client import Gateway
from etcd_resize.maintenance.fencing import find_terminated_abandoned_instances
from etcd_resize.maintenance.member_logs import LogSaver
from etcd_resize.maintenance.renewal import (
    add_dns_names_to_certificates,
    revoke_certificates_of_removed_members,
    rotate_certificate_authority,
)
from etcd_resize.model.adoption import PEER_NAME_CHECK
from etcd_resize.model.instance_status import READY, UNREACHABLE, InstanceStatus
from etcd_resize.model.membership import ClusterView, DesiredMember, Identity, format_hex_id
from etcd_resize.model.plan import Plan, ProtectInstance, PublishAddresses, WithdrawAddresses
from etcd_resize.model.records import ManagedMember
from etcd_resize.model.specs import AGENT_VERSION
from etcd_resize.planning import resize
from etcd_resize.planning.health.comparison import check_diverged_data_is_saved
from etcd_resize.planning.recovery.fencing import prune_unstopped_instances
from etcd_resize.planning.recovery.sources import check_is_current_cluster
from etcd_resize.planning.resize import DesiredState, ObservedState
from etcd_resize.planning.rules import HEALTH_TIMEOUT_SECONDS, Progress

logger = logging.getLogger(__name__)

STATUS_POLL_INTERVAL_SECONDS = 0.2
"""How often the status of new instances is polled."""
MAX_PENDING_JOINS = 2
"""How many new members have a join command at a time: the member that is joining, and the next one."""


def handle_cluster_resource(services: Services, request: Request, budget: float) -> Attributes:
    """Create, resize or delete the etcd cluster for a CloudFormation event, and return the response attributes.

    This handles ``Custom::EtcdCluster``, and acquires the cluster's lock first. ``budget`` is the number of seconds
    that this attempt may take. Raises Refused with the reason for the stack's events. Raises Overtaken or
    Unfinished if no response must be sent.
    """
    deadline, stack = services.clock.monotonic() + budget, Stack(services, request.prefix)
    lock = stack.acquire_lock(request)
    if request.action == "Delete" and not lock.state.members:
        return {}
    try:
        reconciler = ClusterReconciler(StepExecutor(stack, request, deadline))
        if request.action != "Delete":
            return reconciler.reconcile()
        # The cluster stays, and only this stack's members leave.
        if stack.settings.endpoints and reconciler.may_have_foreign_members():
            reconciler.resize(HEALTH_TIMEOUT_SECONDS)
            delete_stack_keys(stack)
        else:
            take_final_snapshot_and_unprotect_instances(reconciler.executor)
        DnsPublisher(stack, request).release()
    except Refused:
        lock.record_that_event_failed()
        raise
    return {}


class ClusterReconciler:
    """Reconciles the cluster with the desired members, on behalf of one event that holds the lock."""

    def __init__(self, executor: StepExecutor) -> None:
        self.executor, self._stack, self._request = executor, executor.stack, executor.request
        self._services, self._settings = self._stack.services, self._stack.settings
        self._statuses_polled_at = float("-inf")
        self._pending_members: list[Identity] = []
        """The desired members that were not in the cluster at the last observation, or were unhealthy learners."""
        self._unhealthy_since: dict[int, float] = {}
        """When each unhealthy voter was first seen unhealthy in a cluster with a quorum, by member ID."""
        self._is_rollback = not self._stack.state.recovery.unfinished and is_rollback_of_members(
            self._services, self._request, self._stack.state, self._desired_members
        )
        self._last_view: ClusterView | None = None
        self._final_view: ClusterView | None = None
        """The view with which a resize has completed."""
        self._publisher = DnsPublisher(self._stack, self._request)

    def may_have_foreign_members(self) -> bool:
        """Return whether an existing cluster may have members that do not belong to this stack.

        After a completed migration, no such members are left. If the cluster is unreachable or has no quorum, the
        safe answer is True.
        """
        state = self._stack.state
        try:
            view = self._stack.connect(state).view()
        except Retryable:
            return True  # The answer is unknown, and True is the safe assumption.
        return not view.has_quorum or any(not member.hosts & state.quotas.keys() for member in view.members)

    def reconcile(self) -> Attributes:
        """Bring the cluster's members and certificate authorities in line with the CloudFormation stack.

        Returns the attributes for the response. This handles a Create, an Update and a rollback.

        A rollback is never refused. A member that cannot rejoin in time stays out, and the health report shows
        that. CloudFormation terminates instances next, so the instances of members that may still vote are then
        protected, even with ProtectMachines=false.
        """
        self._publisher.begin()
        state, desired_entries = self._stack.state, tuple(map(str, self._desired_members))
        # This must be a rollback. The recovery that stopped the members continues.
        if state.recovery.unfinished:
            logger.warning("the rollback leaves the cluster as it is: its repair or restore has not finished")
            return self._ensure_dns_names_and_build_response()
        if (
            state.reconciled_member_lists[:1] == (desired_entries,)
            and state.settled
            and not (state.external_endpoints or self._settings.endpoints)
        ):
            self.executor.create_loop(None).apply_steps(
                resize.plan_instance_protection_changes(self._build_desired_state(0), Progress())
            )
            self._stack.lock.write_state(
                replace(self._stack.state, settled=True, digest=self._settings_digest)
            )
        else:
            self._resize_ignoring_failure_in_rollback(desired_entries)
        self._publisher.finish(self._final_view or self._try_to_read_view())
        backfill_peer_name_checks(self._stack)
        rotate_certificate_authority(self.executor)
        return self._ensure_dns_names_and_build_response()

    def _try_to_read_view(self) -> ClusterView | None:
        """Return the current view of the cluster, or None if it is unavailable or no DNS record depends on it."""
        state = self._stack.state
        try:
            view = self._stack.connect(state).view() if state.dns_names else None
        except (Refused, Retryable) as reason:
            logger.warning("cannot read the cluster's voters: %s", reason)
            return None
        return view if view and view.cluster_id == state.cluster_id else None

    def _resize_ignoring_failure_in_rollback(self, desired_entries: tuple[str, ...]) -> None:
        """Resize the cluster, and tolerate a failure if CloudFormation is rolling the stack back.

        After such a failure, the cluster stays as it is, and the instances of the leaving members are protected
        from termination.
        """
        try:
            self.resize(HEALTH_TIMEOUT_SECONDS if self._is_rollback else self._settings.timeout)
        except Refused as reason:
            if not self._is_rollback:
                raise
            leaving = [
                managed.desired
                for managed in self._stack.state.members
                if str(managed.desired) not in desired_entries
            ]
            if not self._settings.protect:
                self._protect_leaving_instances(leaving, reason)
            logger.warning("the rollback leaves the cluster as it is: %s", reason)
            # The health report then shows which members differ from the desired ones.
            state = self._stack.state
            accepted = (
                desired_entries,
                *(text for text in state.reconciled_member_lists if text != desired_entries),
            )[:2]
            self._stack.lock.write_state(replace(state, reconciled_member_lists=accepted, settled=False))

    def _protect_leaving_instances(self, leaving: Sequence[DesiredMember], reason: Refused) -> None:
        """Turn on termination protection for the instances of members that a rollback could not remove.

        CloudFormation would terminate these instances next, and they may have the only copy of the data. Raises
        Refused if EC2 rejects the change.
        """
        try:
            self.executor.create_loop(None).apply_steps(
                [ProtectInstance(desired.instance) for desired in leaving]
            )
        except (Refused, Retryable) as error:
            names = ", ".join(desired.name for desired in leaving)
            raise Refused(
                f"{reason}; {names} may still vote", f"fix this, then run {REPAIR_COMMAND}"
            ) from error

    @cached_property
    def _desired_members(self) -> tuple[DesiredMember, ...]:
        """Return the members that the stack wants, or none if the stack is being deleted."""
        properties = self._request.properties
        members = properties.members if isinstance(properties, ClusterProperties) else ()
        return tuple(
            desired.with_cluster(self._stack.cluster, tls=self._settings.tls_settings is not None)
            for desired in members
        )

    @property
    def _settings_digest(self) -> str:
        properties = self._request.properties
        return properties.digest if isinstance(properties, ClusterProperties) else ""

    # --- Membership changes ---

    def resize(self, timeout: float) -> None:
        """Add and remove members until the cluster has the desired members, and record that in the stored state.

        ``timeout`` is the number of seconds that new instances may take, counted from the first attempt of the
        event.
        """
        timeout -= self._services.clock.time() - self._stack.state.lock.started_at
        if (
            completed_state := takeover.fill_in_instance_ids(self._stack.state, self._desired_members)
        ) != self._stack.state:
            self._stack.lock.write_state(completed_state)
        self.executor.wait_for_interrupted_change()
        # A new cluster has no other endpoint.
        bootstrap_endpoints = (desired.identity.client_url for desired in self._desired_members[:1])
        gateway = self._stack.connect(self._stack.state, *bootstrap_endpoints)
        publisher, gate = self._publisher, self.executor.open_gate(gateway, is_rollback=self._is_rollback)
        loop = self.executor.create_loop(
            gateway,
            {
                PublishAddresses: lambda step: publisher.publish(step.addresses),
                WithdrawAddresses: lambda step: publisher.withdraw(step, is_rollback=self._is_rollback),
            },
            gate,
        )
        log_saver = LogSaver(self._stack, self._desired_members)
        alarms = DepartedMemberAlarms(gateway, self._services.clock)

        def observe_and_save_logs() -> ObservedState:
            observed = self._observe_cluster_and_instances(gateway)
            if observed.view:
                self._last_view = observed.view
                log_saver.start_due_uploads(observed.view)
                alarms.disarm_after_departures(observed.view, self._stack.state.quotas)
            # A recovery publishes only at its end, because its members leave and rejoin.
            is_recovery = self._stack.state.recovery.unfinished
            return replace(observed, publication=None if is_recovery else publisher.observe())

        def plan_next_steps(observed: ObservedState, progress: Progress) -> Plan:
            def plan(view: ClusterView | None) -> Plan:
                return resize.plan_reconciliation(
                    self._build_desired_state(timeout), replace(observed, view=view), progress
                )

            return gate.review(observed.view, plan) if observed.view else plan(None)

        try:
            with gate:
                observed = self.executor.run_loop_until_done_or_out_of_time(
                    loop, observe_and_save_logs, plan_next_steps
                )
        except OutOfTime:
            raise
        except GaveUp as reason:
            raise Refused(
                reason.problem.text + self._format_console_output_hint(), reason.problem.remedy
            ) from reason
        if observed.view:  # The view is None if there is no cluster.
            revoke_certificates_of_removed_members(self._stack, gateway, observed.view)
            self._record_reconciliation(observed.view)
            self._final_view = observed.view
        self.executor.wait_until_unprotected(loop.progress.unprotected)
        log_saver.wait_briefly()

    def _build_desired_state(self, timeout: float) -> DesiredState:
        """Build the planner's description of the goal from the desired members, the settings and the stored state."""
        state = self._stack.state
        # Release 0.2 did not protect instances from being stopped, so its members are protected again.
        must_protect_again = state.has_data and not state.reconciled_member_lists and self._settings.protect
        return DesiredState(
            self._desired_members,
            managed_members=tuple(managed.desired for managed in state.members),
            previous_size=len(state.reconciled_member_lists[0]) if state.reconciled_member_lists else 0,
            ready_timeout=timeout,
            stabilization_seconds=self._settings.stabilization_seconds,
            protect=self._settings.protect,
            protected=frozenset(
                managed.instance for managed in state.members if managed.protected and not must_protect_again
            ),
            # In a recovery, the members rejoin with the data that they had, even if it fills their quota.
            quota=float("inf") if state.recovery.unfinished else self._smallest_quota,
            quotas=state.quotas,
            rollback=self._is_rollback,
        )

    @cached_property
    def _smallest_quota(self) -> int:
        """Return the smallest etcd database quota in bytes among the stack's setting and the joining members.

        In a rollback, the joining members can be old instances whose quota is smaller than the stack's current
        setting.
        """
        state = self._stack.state
        joining_quotas = [
            ManagedMember(desired, settings=record.settings).quota
            for desired in self._desired_members
            if desired.identity.address not in state.quotas
            and (record := self._services.state_store.read_member_record(desired.identity))
        ]
        return min([self._settings.quota, *joining_quotas])

    def _observe_cluster_and_instances(self, gateway: Gateway) -> ObservedState:
        """Observe the cluster, and poll the instances whose members have not joined or are not healthy yet."""
        now = self._services.clock.monotonic()
        is_poll_due = now - self._statuses_polled_at >= STATUS_POLL_INTERVAL_SECONDS
        # The status of a ready instance matters only when it is about to join, and so not while a learner is loading.
        learners = self._last_view.learners if self._last_view else ()
        joining_count = MAX_PENDING_JOINS if all(learner.health.serving for learner in learners) else 1
        identities = [
            candidate
            for number, candidate in enumerate(self._pending_members)
            if number < joining_count or self.executor.statuses[candidate].state != READY
        ]
        view = self._read_view_and_verify_cluster_id(gateway, identities if is_poll_due else ())
        # A member can be replaced without a change of the settings, and then no preflight check has compared it.
        if view and not (self._last_view or self._is_rollback) and self._request.action == "Update":
            check_diverged_data_is_saved(find_divergences(self._stack, self._stack.state, view))
        members = {
            desired.identity: view and view.find_member_by_url(desired.identity.peer_url)
            for desired in self._desired_members
        }
        pending = [
            identity
            for identity, member in members.items()
            if not member or (member.is_learner and not member.health.serving)
        ]
        pending.sort(key=lambda identity: not members[identity])  # Put a learner first.
        # A status from the time when the member was healthy is outdated.
        unpolled = (
            pending
            if is_poll_due and view is None
            else [identity for identity in pending if identity not in self._pending_members]
        )
        self.executor.statuses |= self._services.proxy.get_instance_statuses(unpolled)
        self._pending_members = pending
        if is_poll_due:
            self._statuses_polled_at = now
        if view:
            self._unhealthy_since = resize.track_unhealthy_voters(self._unhealthy_since, view, now)
        unhealthy_seconds = {member_id: now - since for member_id, since in self._unhealthy_since.items()}
        return ObservedState(view, self.executor.statuses, unhealthy_seconds=unhealthy_seconds)

    def _read_view_and_verify_cluster_id(
        self, gateway: Gateway, identities: Iterable[Identity]
    ) -> ClusterView | None:
        """Return the current view of the cluster, or None if the cluster has not started yet.

        The instances in ``identities`` are polled in the same request. The cluster ID is stored when it is first
        seen, and a different ID later raises Refused. So does a cluster that a recovery has replaced.
        """
        state = self._stack.state
        try:
            view, statuses = gateway.view_with_statuses(identities)
        except Unreached:
            raise
        except Retryable:
            if state.cluster_id or self._settings.endpoints:
                raise
            return None
        self.executor.statuses |= statuses
        if not state.cluster_id:
            check_is_current_cluster(state, view)
            self._stack.lock.write_state(state.with_cluster_id(view.cluster_id))
        elif state.cluster_id != view.cluster_id:
            raise Refused(
                f"the endpoints belong to the cluster {format_hex_id(view.cluster_id)}, but {self._stack.cluster} is"
                f" {format_hex_id(state.cluster_id)}",
                "correct ExistingEndpoints",
            )
        return view

    def _format_console_output_hint(self) -> str:
        """Quote the most telling line of an unreachable instance's EC2 console, for use in an error message.

        The console is the only place that can show why the instance does not respond. The result is empty if there
        is no such instance or line.
        """
        unreachable_members = [
            desired
            for desired in self._desired_members
            if self.executor.statuses.get(desired.identity, InstanceStatus("")).state == UNREACHABLE
        ]
        lines = [
            (desired.name, self._services.instances.read_console_line(desired.instance))
            for desired in unreachable_members[:1]
        ]
        return "".join(f"; the console of {name} shows: {line}" for name, line in lines if line)

    def _record_reconciliation(self, view: ClusterView) -> None:
        """Record that the cluster has the desired members, and drop the members that have left from the state."""
        state, desired_entries = self._stack.state, tuple(map(str, self._desired_members))
        terminated = find_terminated_abandoned_instances(self._services, state)
        self._stack.lock.write_state(
            replace(
                state,
                recovery=prune_unstopped_instances(state, terminated),
                members=tuple(
                    managed for managed in state.members if view.find_member_by_url(managed.identity.peer_url)
                ),
                reconciled_member_lists=(
                    desired_entries,
                    *(text for text in state.reconciled_member_lists if text != desired_entries),
                )[:2],
                response=tuple(response.build_cluster_attributes(view).items()),
                settled=True,
                digest=self._settings_digest,
            )
        )

    # --- The response ---

    def _ensure_dns_names_and_build_response(self) -> Attributes:
        """Return the attributes for CloudFormation, such as the endpoints and the members with outdated settings.

        The attributes come from the last completed reconciliation. This first renews the member certificates that
        lack their DNS names.
        """
        obstacle = self._add_dns_names_and_find_obstacle()
        state = self._stack.state
        current_settings = {**dict(self._settings.launch_settings), "Release": AGENT_VERSION}
        if self._stack.authority and not self._settings.endpoints:
            current_settings[PEER_NAME_CHECK] = "on"
        attributes = {
            **dict(state.response),
            "Outdated": response.format_outdated_members(state, current_settings),
        }
        if not obstacle:
            attributes["Endpoints"] = response.format_dns_endpoints(state, self._settings.domain)
        warnings = (
            self._publisher.warning,
            response.format_address_warning(attributes.get("Endpoints", ""), obstacle),
            *self._stack.stored_settings.warnings,
        )
        return {**attributes, "Warnings": "; ".join(filter(None, warnings)) or "none"}

    def _add_dns_names_and_find_obstacle(self) -> str:
        """Add missing DNS names to the members' certificates, and return why clients cannot use those names.

        The result is empty if the domain resolves in the VPC, and every member's certificate has its names.
        """
        domain = self._settings.domain
        try:
            has_certificates = add_dns_names_to_certificates(self._stack)
        except Retryable as reason:
            # The membership is correct, so this failure must not roll back the update.
            logger.warning("cannot add the DNS names to the certificates: %s", reason)
            has_certificates = False
        if not domain:
            return "Set Domain to get DNS names"
        if not has_certificates:
            return "Not all members have their DNS names in their certificates, so replace those that Outdated lists"
        if self._publisher.are_names_unresolvable(self.executor.deadline, is_rollback=self._is_rollback):
            return f"{domain} does not resolve in the VPC, so check its DNS settings, and deploy a change"
        return ""
