"""Observe the cluster's DNS names as a new client sees them, for the health report.

Resolvers cache a miss for minutes, so a name is looked up only if Route 53 lists its records, and has had the time to
serve them. The history remembers when each name has appeared. ``planning.health.dns_check`` makes the decisions.
"""

from __future__ import annotations

import logging
from collections.abc import Collection
from dataclasses import replace

from etcd_resize.aws import get_error_code
from etcd_resize.aws.queries import ZONE_NOT_FOUND_CODE
from etcd_resize.cloudformation.response import derive_client_endpoints
from etcd_resize.engine.stack import ManagedStack
from etcd_resize.errors import EtcdResizeError, Refused, Unavailable, describe_bug
from etcd_resize.maintenance.deadline import BackgroundRead, Deadline
from etcd_resize.maintenance.report.results import Observations, Topic
from etcd_resize.model.health.dns_check import NameHistory
from etcd_resize.planning.health import dns_check

logger = logging.getLogger(__name__)


class NameCheck:
    """One check of the names. It runs in the background while the members are tested, and never raises an error."""

    def __init__(
        self, stack: ManagedStack, observed: Observations, description: BackgroundRead, deadline: Deadline
    ) -> None:
        """Start the check, unless the stack has no names. ``description`` reads the stack from CloudFormation."""
        self._stack = stack
        self._state = observed.state
        self._clock = stack.services.clock
        self._deadline = deadline
        self._evidence: dns_check.NameEvidence | None = None
        """The evidence so far. The background task replaces it after each step."""
        self._previous = NameHistory()
        self._failure = ""
        self._task = None

        if not observed.state.dns_names:
            return
        try:
            # The store remembers the version that it has read, so only the thread that writes the history may read it.
            self._previous = stack.services.state_store.read_health_history(stack.prefix).names
        except Refused as error:
            self._failure = error.problem.text
        self._task = stack.services.run_in_background(
            lambda: self._observe(description.merge_into(observed, deadline))
        )

    def _select_names(self, observed: Observations) -> dns_check.NameEvidence | None:
        """Return the names to check with their history, or None if the stack may be changing them."""
        domain = self._stack.settings.domain
        tls = self._stack.settings.tls_settings is not None
        endpoints = derive_client_endpoints(self._state, domain, tls=tls)
        evidence = dns_check.select_names_to_check(
            self._state, observed.deployed, domain, endpoints, observed.now
        )
        return replace(evidence, history=self._previous) if evidence and evidence.endpoint_names else evidence

    def _observe(self, observed: Observations) -> None:
        """List the records, and look up the names that Route 53 serves."""
        try:
            evidence = self._evidence = self._select_names(observed)
            if self._failure or not (evidence and evidence.endpoint_names):
                return
            if evidence.offers_addresses and not evidence.is_applicable:
                return  # No client was ever given these names.

            evidence = self._evidence = self._add_records(evidence)
            served = dns_check.select_names_to_look_up(evidence, self._clock.time())
            # Lambda resumes an abandoned task in a later invocation, when its list of records is outdated.
            if served and self._deadline.remaining_seconds:
                self._evidence = dns_check.add_lookups(
                    evidence, self._stack.services.proxy.resolve_names(served)
                )
        except EtcdResizeError as error:
            self._failure = error.problem.text
        except Exception as bug:  # The health report must not depend on this check.
            logger.exception("the check of the names has failed")
            self._failure = f"the check has a bug: {describe_bug(bug)}"

    def _add_records(self, evidence: dns_check.NameEvidence) -> dns_check.NameEvidence:
        zone = self._stack.services.open_hosted_zone(self._state.dns_names[0].zone)
        try:
            records = zone.list_records(evidence.domain)
        except Refused as error:
            if get_error_code(error) != ZONE_NOT_FOUND_CODE:
                raise
            records = []
            evidence = replace(evidence, is_zone_deleted=True)
        return dns_check.add_records(evidence, self._state, records, self._clock.time())

    def finish(self, observed: Observations) -> Observations:
        """Wait for the check, store its history, and return a copy of the observations with its evidence.

        The history is stored even by a check on demand. ``repair`` writes a missing record right after such a check,
        and the next check must know that this record is new.
        """
        if not (self._task and observed.deployed):
            return observed
        try:
            self._deadline.wait_for(self._task, "Route 53 or the proxy function")
            failure = self._failure
        except Unavailable as error:
            failure = error.problem.text
        if (evidence := self._evidence) and evidence.endpoint_names:
            _store_history(self._stack, self._previous, evidence.history)
        observed = replace(observed, names=evidence)
        return observed.with_unknown(Topic.NAMES, failure) if failure else observed


def record_published_names(stack: ManagedStack, served_names: Collection[str], *, has_resolved: bool) -> None:
    """Tell the health check which names an event of ``Cluster`` has left, so that it can judge them at once.

    ``served_names`` are those that Route 53 is known to serve, and ``has_resolved`` says whether the VPC has resolved
    one. Every other name may have been deleted and created again since the last health check, so it counts as new.
    """
    state = stack.state
    now = stack.services.clock.time()
    if not state.dns_names:
        return

    zone, domain = state.dns_names[0].place
    try:
        previous = stack.services.state_store.read_health_history(stack.prefix).names
    except Refused as error:
        logger.warning("cannot read the history of the names: %s", error)
        return

    history = replace(
        previous.with_resolved_domain(domain) if has_resolved else previous,
        listed={name: entry for name, entry in previous.listed.items() if name in served_names},
    )
    addresses = dns_check.list_expected_addresses(state, domain)
    _store_history(
        stack, previous, dns_check.update_listed_names(history, zone, addresses, now, served_names)
    )


def _store_history(stack: ManagedStack, previous: NameHistory, history: NameHistory) -> None:
    """Store the history of the names, unless another function has replaced ``previous``. A failure is only logged."""
    if history == previous:
        return
    store = stack.services.state_store
    try:
        if (stored := store.read_health_history(stack.prefix)).names == previous:
            store.write_health_history(stack.prefix, replace(stored, names=history))
    except Refused as error:
        logger.warning("cannot store the history of the names: %s", error)
