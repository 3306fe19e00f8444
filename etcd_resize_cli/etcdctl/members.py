"""Find the members to which etcdctl's calls may go."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from urllib.parse import urlsplit

from etcd_resize.errors import Refused, Retryable
from etcd_resize.model.records import State
from etcd_resize.model.urls import parse_host
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.s3.stored_state import read_state
from etcd_resize_cli.cloud.session.account import Account


def fetch_member_urls(account: Account, stack: Stack) -> dict[str, str]:
    """Return the client URL of each member, by the member's name.

    The stored state is preferred, because it follows a running update, and does not depend on DNS. If it cannot be
    read, the stack's output has the endpoints of the last update.
    """
    with suppress(Refused, Retryable):
        if urls := list_member_urls(read_state(account, stack)):
            return urls

    endpoints = stack.get_output("ClientEndpoints").split(",")
    return _index_by_unique_name((parse_host(url), url) for url in endpoints)


def list_member_urls(state: State) -> dict[str, str]:
    """Return the client URLs in a stored state by name. A member outside the stack is named after its host.

    The members that a recovery has left behind are omitted, because they may still serve the old cluster.
    """
    members = [(managed.name, managed.identity.client_url) for managed in state.members]
    members += [(parse_host(url), url) for url in state.external_endpoints]

    left_behind = {*state.recovery.stale_addresses, *state.recovery.abandoned_addresses}
    return _index_by_unique_name((name, url) for name, url in members if parse_host(url) not in left_behind)


def _index_by_unique_name(members: Iterable[tuple[str, str]]) -> dict[str, str]:
    """Index URLs by name. During a replacement, two members have the same name, and their addresses are added."""
    ordered = sorted(members)
    counts = Counter(name for name, _ in ordered)
    return {name if counts[name] == 1 else f"{name}-{urlsplit(url).netloc}": url for name, url in ordered}
