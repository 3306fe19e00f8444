"""Gather the evidence that the comparison of the members needs besides their answers."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace

from etcd_resize.engine.stack import ManagedStack
from etcd_resize.errors import MalformedRecord, Refused, Retryable
from etcd_resize.model.aws.instances import TERMINATED
from etcd_resize.model.health.divergence import Divergence
from etcd_resize.model.membership import ClusterView
from etcd_resize.model.records import State
from etcd_resize.planning.health.comparison import Comparison, ComparisonInput, compare_members

logger = logging.getLogger(__name__)


def compare_and_confirm(stack: ManagedStack, observed: ComparisonInput) -> Comparison:
    """Compare the members, and confirm the results that need further evidence. Without differences, this does no I/O.

    The members answer at slightly different times. One is therefore ahead only if it still is when the cluster is
    asked again. The same holds for the newest snapshot, which may have been taken after the members answered.
    """
    observed = replace(observed, terminated_instances=set(_find_terminated_instances(stack, observed)))
    comparison = compare_members(observed)
    is_member_ahead = any(
        entry.kind == "ahead" and entry not in observed.earlier for entry in comparison.divergences
    )
    if is_member_ahead or any(problem.kind == "rolled-back" for problem in comparison.warnings):
        with suppress(Refused, Retryable):  # The member's data is safer if the result stands.
            later = stack.connect(observed.state).examine(observed.state.cluster_id).view
            if later.cluster_id == observed.state.cluster_id:
                return compare_members(replace(observed, later_revision=later.revision))
    return comparison


def _find_terminated_instances(stack: ManagedStack, observed: ComparisonInput) -> Iterator[str]:
    """Yield the instances of diverged members that EC2 reports as terminated, so that their data no longer exists."""
    diverged = {divergence.instance for divergence in observed.earlier}
    for managed in observed.state.members:
        if managed.instance in diverged and not observed.get_status(managed).is_known:
            try:
                if (
                    stack.services.instances.get_state_and_scheduled_stop(managed.instance).state
                    == TERMINATED
                ):
                    yield managed.instance
            except Refused as error:
                logger.warning("the state of %s is unknown: %s", managed.instance, error)


def find_divergences(stack: ManagedStack, state: State, view: ClusterView | None) -> tuple[Divergence, ...]:
    """Return the members that may have writes which the cluster lacks. If all members serve, this does no I/O."""
    observed = ComparisonInput(state, view)
    suspects = [
        managed.identity
        for managed in state.members
        if not ((listed := observed.find_listed_member(managed)) and listed.health.serving)
    ]
    if not suspects:
        return ()
    observed = replace(observed, statuses=stack.services.proxy.get_instance_statuses(suspects))
    with suppress(MalformedRecord):  # The next health check starts a new history.
        history = stack.services.state_store.read_health_history(stack.prefix)
        observed = replace(observed, earlier=history.get_divergences(state.cluster_id))
    return compare_and_confirm(stack, observed).divergences
