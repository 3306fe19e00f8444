"""Keep a stack from giving up its cluster because an outdated ``ExistingEndpoints`` is deployed again."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace

from etcd_resize.cloudformation.stored_settings import parse_stored_settings
from etcd_resize.engine.stack import ManagedStack
from etcd_resize.errors import Refused, Retryable
from etcd_resize.model.membership import ClusterView
from etcd_resize.model.records import State, StoredSettings

_CLEAR_REMEDY = 'set ExistingEndpoints=""'


def check_existing_endpoints_are_other_voters(
    stack: ManagedStack, state: State, previous: StoredSettings | None
) -> None:
    """Raise Refused if a stack that owns its cluster gets ``ExistingEndpoints`` that are not voters of that cluster.

    Only the stack's own members are asked. A former member that has started again without its data can have the
    same cluster ID, so its answer proves nothing. A stack that has only joined its cluster may name any endpoints,
    except those of another cluster.

    Call this before the stack uses the certificate authority that the new settings name.
    """
    if not (stack.settings.endpoints and state.members and previous):
        return

    before = parse_stored_settings(dict(previous.properties), previous.documents)
    verifier = ManagedStack(
        stack.services, stack.prefix, replace(stack.settings, endpoints=(), tls_settings=before.tls_settings)
    )
    if before.endpoints:
        if before.endpoints != stack.settings.endpoints:
            with suppress(Retryable):  # Endpoints of another cluster raise Refused.
                verifier.connect_to_endpoints((*state.endpoints, *stack.settings.endpoints)).view()
        return

    try:
        view = verifier.connect_to_endpoints(state.endpoints).view()
    except Retryable as reason:
        text = f"the stack owns its cluster, and cannot verify ExistingEndpoints: {reason.problem.text}"
        raise Refused(text, _CLEAR_REMEDY) from reason

    other_urls = [
        url for voter in view.voters if not voter.hosts & state.addresses for url in voter.client_urls
    ]
    if unlisted := [url for url in stack.settings.endpoints if url.lower() not in map(str.lower, other_urls)]:
        hand_over = f". To hand the cluster over, set it to {','.join(other_urls)}" if other_urls else ""
        raise Refused(
            f"the stack owns its cluster, and {unlisted[0]} in ExistingEndpoints is not among its other voters",
            _CLEAR_REMEDY + hand_over,
        )


def format_disowned_cluster_warning(stack: ManagedStack, state: State, view: ClusterView) -> str:
    """Return a warning if the stack keeps ``ExistingEndpoints`` without any other members, or an empty string."""
    if not stack.settings.endpoints or not all(member.hosts & state.addresses for member in view.members):
        return ""
    return (
        "the stack has ExistingEndpoints, although its cluster has no other members, so it refuses to repair or"
        f" restore the cluster: {_CLEAR_REMEDY}. Run: etcd-resize deploy ExistingEndpoints= --stack {stack.name}"
    )
