"""Promote, drain and remove members.

The planner has judged each change on an earlier view, so the quorum is checked again right before the change.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

from etcd_resize.errors import Retryable, before_disruption
from etcd_resize.etcd import proxy_operations as operations
from etcd_resize.instance import agent
from etcd_resize.model.identity import Identity
from etcd_resize.model.membership import ClusterView, Member
from etcd_resize.planning.health.assessment import assess_view
from etcd_resize.planning.rules import can_drain_member
from etcd_resize.planning.safety import judge_promotion, judge_removal
from etcd_resize.proxy.instances import create_signer
from etcd_resize.proxy.invocation import MAX_VIEW_AGE_SECONDS, Invocation

DRAIN_GRACE_SECONDS = 0.3
"""How long a member that accepts no new requests may finish its pending ones, before it is removed."""
SHUTDOWN_TIMEOUT_SECONDS = 2.0
"""How long a drained etcd may take to begin its shutdown, and to exit after its removal."""
POLL_INTERVAL_SECONDS = 0.05

logger = logging.getLogger(__name__)


def promote_learner(invocation: Invocation, request: operations.PromoteLearner) -> None:
    """Promote a learner. The deadline and the quorum are checked both before and after the wait for it."""

    def check_preconditions() -> None:
        view = invocation.proxy.read_view(invocation.etcd, MAX_VIEW_AGE_SECONDS)
        invocation.check_deadline()
        _check_change_would_keep_quorum(view, "promote", request.member)

    try:
        check_preconditions()
        invocation.etcd.promote(request.member, request.required_index, check_preconditions)
    finally:
        invocation.proxy.expire_view()


def remove_member(invocation: Invocation, request: operations.Remove) -> None:
    """Remove a member from the cluster, after a graceful shutdown of its etcd if that is requested and safe.

    A removed member fails its pending requests, and a client must not retry a write that may have been applied.
    An etcd that is shutting down finishes its pending requests instead, and accepts no new ones.
    """
    member = request.member
    view = invocation.read_view_before_change()
    _check_change_would_keep_quorum(view, "remove", member)
    if not (request.drain and can_drain_member(view, member)):
        invocation.etcd.remove(member)
        return

    with invocation.etcd.hold_watch_stream(member) as has_ended:
        _shut_down_gracefully(invocation, member, request.drain)

        # The drain takes seconds, in which another voter may have failed, so the first check is out of date. If
        # this one fails, the member stays in the cluster, and its instance restarts etcd.
        _check_change_would_keep_quorum(invocation.etcd.observe_cluster(), "remove", member)
        invocation.check_deadline()

        try:
            invocation.etcd.remove(member)
        except Retryable as error:
            error.may_have_disrupted = True  # Even if etcd has refused the removal, the member was drained.
            raise
        # If etcd exits before it learns of its removal, the instance restarts it.
        _wait_until_true_or_timeout(invocation, has_ended)


def drain_member(invocation: Invocation, request: operations.DrainMember) -> None:
    """Shut a member's etcd down gracefully. Raises Retryable if that is not safe now."""
    member = request.member
    with before_disruption():
        if not can_drain_member(invocation.read_view_before_change(), member):
            raise Retryable(f"{member.label} cannot restart now: it is the leader, or a member is down")
    _shut_down_gracefully(invocation, member, request.identity)


def _shut_down_gracefully(invocation: Invocation, member: Member, identity: Identity) -> None:
    """Tell the member's instance to shut etcd down gracefully, and wait until etcd stops responding.

    The wait has a short timeout. If the instance does not accept the command, the failure is logged and is not
    raised.
    """
    try:
        invocation.agents.send_command(identity, _build_drain_command(invocation, identity))
    except Retryable as reason:
        logger.warning("%s could not be drained, so its clients may stay connected: %s", member.label, reason)
    else:
        _wait_until_true_or_timeout(invocation, lambda: not invocation.etcd.is_responding(member))
        invocation.clock.sleep(DRAIN_GRACE_SECONDS)


def _build_drain_command(invocation: Invocation, identity: Identity) -> str:
    """Build the command to drain a member. With TLS, it is signed with the functions' key."""
    if not (credentials := invocation.access.credentials):
        return agent.build_graceful_shutdown_command()
    return agent.sign_command(
        agent.build_graceful_shutdown_command(credentials.certificate),
        identity,
        invocation.agents.request_challenge(identity),
        create_signer(credentials),
    )


def _wait_until_true_or_timeout(invocation: Invocation, condition: Callable[[], bool]) -> None:
    """Poll until ``condition`` is true, for at most ``SHUTDOWN_TIMEOUT_SECONDS``. A timeout is not an error."""
    deadline = invocation.clock.monotonic() + SHUTDOWN_TIMEOUT_SECONDS
    while not condition() and invocation.clock.monotonic() < deadline:
        invocation.clock.sleep(POLL_INTERVAL_SECONDS)


def _check_change_would_keep_quorum(view: ClusterView, action: str, member: Member) -> None:
    """Raise Retryable if too few voters would be healthy for a quorum after this promotion or removal.

    etcd's own check is not enough, because etcd reports a hanging member as connected for five seconds.
    """
    assessment = assess_view(view)
    judge = judge_promotion if action == "promote" else judge_removal
    if (verdict := judge(assessment, assessment.select(member))).is_unsafe:
        raise Retryable(f"cannot {action} a member: {verdict.reason}", verdict.remedy)
