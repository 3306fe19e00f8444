"""Publish the addresses of the stack's voters in Route 53, and withdraw them before their members leave.

``planning.network.dns`` decides on the records, and ``planning.resize`` on the moment. A failure stops only the removal
of a healthy member, a new cluster, and a move to another domain or zone. In all other cases, it results in a warning
and is stored, so that ``maintenance.dns_retry`` tries again.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import cached_property

from etcd_resize.aws import call_with_retries, get_error_code
from etcd_resize.aws.queries import ZONE_NOT_FOUND_CODE
from etcd_resize.aws.route53 import HostedZone
from etcd_resize.cloudformation.properties import ClusterProperties
from etcd_resize.cloudformation.request import Request
from etcd_resize.cloudformation.stored_settings import parse_setting
from etcd_resize.engine.control_loop import StepHandler
from etcd_resize.engine.dns.removal import delete_member_records
from etcd_resize.engine.stack import ManagedStack
from etcd_resize.errors import REPAIR_COMMAND, RETRY_LATER_REMEDY, EtcdResizeError, Refused, Retryable
from etcd_resize.model.aws.instances import TERMINATED
from etcd_resize.model.dns import MemberNames, PublicationRecord, get_record_key, get_record_values
from etcd_resize.model.membership import ClusterView
from etcd_resize.model.plan import PLAN_LOG_PREFIX, PublishAddresses, Refuse, Wait, WithdrawAddresses
from etcd_resize.planning.network import dns
from etcd_resize.planning.resize import Publication

RETRY_TIMEOUT_SECONDS = 20.0
"""How long a change that an update depends on is retried. A new permission takes a few seconds to apply."""
POLL_INTERVAL_SECONDS = 1.0
"""The pause between two calls. Route 53 allows each account five calls a second."""
LOOKUP_ROUNDS = 2
"""How often each name must be missed before the names count as unresolvable."""
PROPAGATION_REASON = "Route 53 is sending the changed DNS records to its name servers"
PENDING_NAMES_WARNING = (
    "Route 53 may not serve the new DNS names yet, so wait a few minutes before a client looks them up"
)

logger = logging.getLogger(__name__)


@dataclass
class _Change:
    """A change that Route 53 has accepted. All times are in monotonic seconds."""

    id: str
    submitted_at: float
    polled_at: float = -math.inf
    in_sync_at: float | None = None


class DnsPublisher:
    """Reconciles the DNS records of the members in ``State.dns_names``, on behalf of one event that holds the lock."""

    def __init__(self, stack: ManagedStack, request: Request) -> None:
        self._stack = stack
        self._request = request
        self._clock = stack.services.clock
        self._properties = request.properties if isinstance(request.properties, ClusterProperties) else None
        self._requested = self._properties.dns_names if self._properties else ()
        self._publication = Publication()
        self._error: Refused | None = None
        """The reason why the last attempt has failed."""
        self._last_change: _Change | None = None
        self._withdrawal: _Change | None = None
        self._must_withdraw = False
        """Whether a withdrawal that fails or stays pending must stop the update."""
        self._initial_names: set[str] | None = None
        """The names that had an address before this invocation changed anything, or None if that is unknown."""
        self._listed_addresses: set[str] | None = None
        """The addresses in the domain before the last attempt, or None if Route 53 has not listed them."""
        self._is_domain_established = False
        """Whether an earlier event has published the domain."""
        self._must_finish = False
        """Whether the event must fail if its last publication does."""
        self._is_move = False
        """Whether the event is an update that moves the names to another domain or zone."""
        self._is_move_served = False
        """Whether Route 53 is known to serve the names in their new place."""
        self.served_names: Sequence[str] = ()
        """The names that Route 53 is known to serve, whether or not the VPC resolves them."""
        self.has_resolved_name = False

    @cached_property
    def _zone(self) -> HostedZone:
        names = self._requested or self._stack.state.dns_names
        return self._stack.services.open_hosted_zone(names[0].zone)

    @property
    def warning(self) -> str:
        """Return a warning if the records may be wrong, or otherwise an empty string."""
        if not self._error:
            return PENDING_NAMES_WARNING if self._is_move and not self._is_move_served else ""
        return f"the DNS records may be out of date ({self._error.problem.text}), so run {REPAIR_COMMAND}"

    def begin(self) -> None:
        """Store the names that the event lists, because the rollback of this event must withdraw them.

        Raises Refused if they are in a new domain or zone, and cannot be published. Nothing has changed by then.
        """
        state = self._stack.state
        desired = self._properties.members if self._properties else ()
        desired_addresses = {member.identity.address for member in desired}
        depends_on_new_names = self._depends_on_new_names()
        # An earlier attempt of this event may have stored the new names already.
        self._is_move = self._request.action == "Update" and (
            depends_on_new_names or (state.lock.attempt > 1 and self._is_update_of_domain_or_zone())
        )

        if depends_on_new_names:
            self._publish_new_names()
            # After members have left, a rollback may be unable to bring them back.
            self._must_finish = state.addresses <= desired_addresses

        updated = dns.with_requested_names(
            state, self._requested, desired_addresses, self._stack.settings.domain
        )
        self._is_domain_established = state.lock.attempt == 1 and not set(updated.dns_names).isdisjoint(
            state.dns_names
        )
        if self._is_domain_established and state.settled:  # Route 53 is not needed until the voters change.
            self._publication = Publication(state.addresses)
        if updated != state:
            self._stack.lock.write_state(updated)

    def _depends_on_new_names(self) -> bool:
        """Return whether the event creates an empty cluster, or certainly moves one to another domain or zone.

        A cluster that is restored, recovered or joined is worth more without names than not at all.
        """
        stack = self._stack
        state = self._stack.state
        if not self._requested or state.recovery.unfinished or state.restarts_on_new_instances:
            return False
        if self._request.action == "Create":
            return not (state.has_data or stack.settings.restore_from or stack.settings.endpoints)
        is_stored = any(member.place == self._requested[0].place for member in state.dns_names)
        return not is_stored and self._is_update_of_domain_or_zone()

    def _is_update_of_domain_or_zone(self) -> bool:
        """Return whether the last settings have changed the place of the names, and the stack is not rolling back."""
        stack = self._stack
        before = dict(stack.stored_settings.previous_properties)
        after = dict(stack.stored_settings.properties)
        if not self._requested or all(
            parse_setting(before, name) == parse_setting(after, name) for name in ("Domain", "HostedZoneId")
        ):
            return False
        return self._request.verdict.rolls_back is False

    def _publish_new_names(self) -> None:
        """Write the first records in a new domain, and raise Refused if Route 53 does not accept them.

        They lead to the members that stay, or else to the first new one. No client uses them yet. They are written
        before the names are stored, so that another attempt of this event repeats the check.
        """
        requested = [member.address for member in self._requested]
        addresses = frozenset(requested) & self._stack.state.addresses or frozenset(requested[:1])
        self._change_records(self._requested, addresses, timeout=RETRY_TIMEOUT_SECONDS, rewrite=True)
        self._refuse_if_unpublished()

    def _refuse_if_unpublished(self) -> None:
        if self._error and get_error_code(self._error) == "InvalidChangeBatch":
            raise self._error.with_remedy("check that Domain lies in the zone HostedZoneId") from self._error
        if self._error:
            raise self._error

    # --- Changes ---

    def build_step_handlers(self, *, is_rollback: bool) -> dict[type, StepHandler]:
        """Return the handlers with which the control loop applies the planner's changes of DNS."""
        return {
            PublishAddresses: lambda step: self.publish(step.addresses),
            WithdrawAddresses: lambda step: self.withdraw(step, is_rollback=is_rollback),
        }

    def publish(self, addresses: frozenset[str]) -> None:
        """Try once to make the names lead to these addresses."""
        self._reconcile_records(addresses, timeout=0.0)

    def withdraw(self, step: WithdrawAddresses, *, is_rollback: bool) -> None:
        """Take the leaving addresses out of DNS. ``observe`` then reports whether their members have to wait."""
        self._must_withdraw = self._request.action != "Delete" and not is_rollback
        self._last_change = None
        # The records are written even if an earlier attempt has done so, because the ID of its change is unknown.
        self._reconcile_records(
            step.remaining, timeout=RETRY_TIMEOUT_SECONDS if self._must_withdraw else 0.0, rewrite=True
        )

        is_managed = any(member.address in step.leaving for member in self._stack.state.dns_names)
        self._withdrawal = self._last_change if is_managed and not self._error else None
        self._publication = replace(self._publication, withdrawn=self._publication.withdrawn | step.leaving)

        # In a domain that Route 53 has always refused, there is nothing to withdraw.
        may_be_listed = self._listed_addresses is None or not step.leaving.isdisjoint(self._listed_addresses)
        is_zone_deleted = get_error_code(self._error) == ZONE_NOT_FOUND_CODE
        if self._error and self._must_withdraw and may_be_listed and not is_zone_deleted:
            reason = f"the leaving members' addresses are still in DNS: {self._error.problem.text}"
            self._publication = replace(self._publication, blocker=Refuse(reason, self._error.problem.remedy))

    def finish(self, view: ClusterView | None) -> None:
        """Publish the stack's voters unless that has just been done, and forget the members that have left.

        The voters are unknown without a ``view`` that has a quorum. Records are then written only into an empty domain.
        Raises Refused if the event depends on the names, and can still be rolled back safely.
        """
        state = self._stack.state
        if view and view.has_quorum:
            addresses = view.voter_hosts & state.addresses
            if self._error or self._initial_names is None or addresses != self._publication.addresses:
                self._reconcile_records(addresses, timeout=RETRY_TIMEOUT_SECONDS)
        else:
            self._reconcile_records(state.addresses, timeout=0.0, is_guess=True)

        if self._must_finish:
            self._refuse_if_unpublished()

        names = tuple(
            member
            for member in state.dns_names
            if member in self._requested or member.address in state.addresses
        )
        if not self._error and names != state.dns_names:
            self._stack.lock.write_state(replace(state, dns_names=names))

    def release(self) -> None:
        """Let the members' stacks delete their records, once nothing can refuse the deletion of the whole stack.

        A member that a rollback has left behind has no such stack. Its records are deleted here, unless its instance
        still exists. That instance makes the deletion fail, and ``etcd-resize delete`` then removes both.
        """
        state = self._stack.state
        tls = self._stack.settings.tls_settings is not None
        if not state.dns_names:
            return
        self._stack.lock.write_state(replace(state, dns_names_released=True))
        listed = dict(self._request.raw_properties).get("Members", ())

        def delete_records_of_departed_members() -> None:
            remaining = {
                managed.identity.address
                for managed in state.members
                if str(managed.desired) in listed
                or self._stack.services.instances.get_state_and_scheduled_stop(managed.instance).state
                != TERMINATED
            }
            departed = [member for member in state.dns_names if member.address not in remaining]
            delete_member_records(self._zone, departed, tls=tls)

        try:
            call_with_retries(
                delete_records_of_departed_members,
                (Refused,),
                RETRY_TIMEOUT_SECONDS,
                POLL_INTERVAL_SECONDS,
                self._clock,
            )
        except Refused as reason:
            logger.warning("%s", reason)

    def _reconcile_records(
        self, addresses: frozenset[str], *, timeout: float, rewrite: bool = False, is_guess: bool = False
    ) -> None:
        """Change the records of the stored names, and store whether that has failed."""
        members = self._stack.state.dns_names
        if not members:
            return
        self._change_records(members, addresses, timeout=timeout, rewrite=rewrite, is_guess=is_guess)

        store = self._stack.services.state_store
        prefix = self._stack.prefix
        outcome = PublicationRecord(self._error.problem.text if self._error else "")
        try:
            if store.read_publication(prefix) != outcome:
                store.write_publication(prefix, outcome)
        except EtcdResizeError as reason:
            logger.warning("cannot store the outcome of the publication: %s", reason)

    def _change_records(
        self,
        members: Sequence[MemberNames],
        addresses: frozenset[str],
        *,
        timeout: float,
        rewrite: bool,
        is_guess: bool = False,
    ) -> None:
        """Change the records, and retry for ``timeout`` seconds. A failure is remembered and is not raised."""
        deadline = self._clock.monotonic() + timeout
        while True:
            error = self._try_to_change_records(members, addresses, rewrite=rewrite, is_guess=is_guess)
            if not error:
                break
            logger.warning("%s", error)
            if self._clock.monotonic() >= deadline or get_error_code(error) == ZONE_NOT_FOUND_CODE:
                break
            self._clock.sleep(POLL_INTERVAL_SECONDS)

        self._error = error
        self._publication = replace(self._publication, addresses=addresses, has_failed=bool(error))

    def _try_to_change_records(
        self, members: Sequence[MemberNames], addresses: frozenset[str], *, rewrite: bool, is_guess: bool
    ) -> Refused | None:
        """Read the records, apply the differences in one change, and return the reason for a failure, if any."""
        try:
            existing = self._zone.list_records(members[0].domain)
        except Refused as error:
            self._listed_addresses = None
            return error

        self._listed_addresses = {value for record in existing for value in get_record_values(record)}
        names = {get_record_key(record)[0] for record in existing if record["Type"] == "A"}
        if self._initial_names is None:
            self._initial_names = names

        staying_names = [desired.name for desired in self._properties.members] if self._properties else []
        changes = dns.plan_record_changes(
            members, existing, addresses, staying_names, tls=self._stack.settings.tls_settings is not None
        )
        upserts = (*changes.missing, *changes.wrong, *(changes.correct if rewrite else ()))
        if not (upserts or changes.obsolete):
            return None

        # The first records of a new domain lead to a requested member, which may never have joined.
        is_placeholder = members[0].domain not in self._initial_names and addresses.isdisjoint(
            self._listed_addresses
        )
        if is_guess and members[0].domain in names and not is_placeholder:
            return Refused("no quorum has answered, so the voters are unknown", RETRY_LATER_REMEDY)

        self._stack.lock.check_held()  # Route 53 can take seconds to list the records.
        try:
            change_id = self._zone.change_records(upserts, changes.obsolete)
        except Refused as error:
            return error
        self._last_change = _Change(change_id, self._clock.monotonic())
        return None

    # --- Waits ---

    def observe(self) -> Publication | None:
        """Return the progress for the planner, or None if it must leave the records alone.

        A recovery publishes only at its end, because its members leave and rejoin.
        """
        if not self._stack.state.dns_names or self._stack.state.recovery.unfinished:
            return None
        if self._withdrawal:
            return replace(self._publication, blocker=self._find_blocker(self._withdrawal))
        return self._publication

    def _find_blocker(self, withdrawal: _Change) -> Wait | Refuse | None:
        """Return the step that holds the leaving members back while clients may still look up their addresses."""
        self._poll_change(withdrawal)
        now = self._clock.monotonic()
        if withdrawal.in_sync_at is None:
            waited = now - withdrawal.submitted_at
            awaits_confirmation = self._must_withdraw and waited < dns.PROPAGATION_TIMEOUT_SECONDS
            if waited < dns.PROPAGATION_SECONDS or awaits_confirmation:
                return Wait(
                    "propagation", PROPAGATION_REASON, poll_quickly=True, restarts_stabilization=False
                )
            if self._must_withdraw:
                reason = f"Route 53 has not withdrawn the leaving members' addresses after {waited:.0f} s"
                return Refuse(reason, RETRY_LATER_REMEDY)
            withdrawal.in_sync_at = now

        seconds = dns.CLIENT_CACHE_SECONDS if self._stack.settings.stabilization_seconds else 0
        if now < withdrawal.in_sync_at + seconds:
            reason = f"clients may have cached the leaving members' addresses for up to {seconds} s"
            return Wait("caches", reason, poll_quickly=True, restarts_stabilization=False)
        return None

    def wait_for_moved_names(self, deadline: float) -> None:
        """Wait until Route 53 serves the names, if the event has moved them. ``warning`` reports a timeout.

        The cleanup deletes the old names next, and a client that came too early would make the resolver cache a miss.
        """
        self._is_move_served = self._is_move and self._wait_until_published(deadline)

    def _poll_change(self, change: _Change) -> None:
        """Record when a change is in sync. If Route 53 does not tell, that is assumed after the documented time."""
        now = self._clock.monotonic()
        if change.in_sync_at is not None or now - change.polled_at < POLL_INTERVAL_SECONDS:
            return
        try:
            is_in_sync = self._zone.is_in_sync(change.id)
        except Refused as reason:
            is_in_sync = now - change.submitted_at >= dns.PROPAGATION_SECONDS
            if is_in_sync:
                logger.warning("the change counts as complete after a fixed time: %s", reason)
        change.polled_at = self._clock.monotonic()
        change.in_sync_at = change.polled_at if is_in_sync else None

    # --- Lookups ---

    def are_names_unresolvable(self, deadline: float, *, is_rollback: bool) -> bool:
        """Return whether there is evidence that the VPC does not resolve the cluster's names.

        That takes repeated misses of several names, because a lookup can get lost, and because a client may have made
        the resolver cache the miss of one name. The wait for new names ends at the monotonic time ``deadline``.
        If no name can be looked up, the result of the previous event stands.
        """
        names = self.served_names = self._list_propagated_names(-math.inf if is_rollback else deadline)
        were_unresolvable = self._stack.state.dns_names_unresolvable
        # A new zone hides the old one while it is still empty, so clients may have caused a miss of every name.
        cached_rounds = math.ceil(dns.NEGATIVE_TTL_SECONDS / POLL_INTERVAL_SECONDS) if self._is_move else 0

        for number in range(cached_rounds + LOOKUP_ROUNDS if names else 0):
            self._clock.sleep(POLL_INTERVAL_SECONDS if number else 0.0)
            try:
                if any(map(self._stack.services.proxy.can_resolve, names)):
                    self.has_resolved_name = True
                    return False
            except Retryable as reason:
                logger.warning("cannot check whether the VPC resolves %s: %s", names[0], reason)
                return were_unresolvable
        return bool(names) or were_unresolvable

    def _list_propagated_names(self, deadline: float) -> list[str]:
        """Return the names that are safe to look up. A resolver would cache the miss of any other name for minutes.

        If the stack is new, this waits until Route 53 serves the new records.
        """
        state = self._stack.state
        domain = self._stack.settings.domain
        names = [domain, *(f"{managed.name}.{domain}".lower() for managed in state.members)]
        if not state.dns_names:  # The members' stacks have written the records.
            return names
        if self._is_move:
            return names if self._is_move_served else []
        if self._initial_names is None and self._is_domain_established:
            return [domain]

        # An earlier attempt of this event may have written the records only moments ago.
        is_first_update_attempt = self._request.action == "Update" and state.lock.attempt == 1
        old_names = [name for name in names if name in (self._initial_names or ())]
        if is_first_update_attempt and old_names:
            return old_names
        return names if self._wait_until_published(deadline) else []

    def _wait_until_published(self, deadline: float) -> bool:
        """Wait until Route 53 serves the last publication, and return whether it has confirmed that in time."""
        if self._error or self._publication.addresses is None or self._clock.monotonic() >= deadline:
            return False
        if not self._last_change:
            self._reconcile_records(self._publication.addresses, timeout=0.0, rewrite=True)
        return self._last_change is not None and self._wait_until_in_sync(self._last_change, deadline)

    def _wait_until_in_sync(self, change: _Change, deadline: float) -> bool:
        """Wait until a change has reached all name servers, and return whether that happened in time."""
        deadline = min(deadline, change.submitted_at + dns.PROPAGATION_TIMEOUT_SECONDS)
        self._poll_change(change)
        if change.in_sync_at is None:
            logger.info("%spublish the names: %s", PLAN_LOG_PREFIX, Wait("propagation", PROPAGATION_REASON))
        while change.in_sync_at is None and self._clock.monotonic() < deadline:
            self._clock.sleep(POLL_INTERVAL_SECONDS)
            self._poll_change(change)
        return change.in_sync_at is not None
