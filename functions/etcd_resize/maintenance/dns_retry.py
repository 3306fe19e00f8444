"""Retry a publication of the voters' addresses that has failed in an update or a recovery.

The health function does this every minute. It never writes the stored state, because that would take the lock from an
event.
"""

from __future__ import annotations

import logging

from etcd_resize.engine.stack import ManagedStack
from etcd_resize.errors import Refused
from etcd_resize.model.dns import PublicationRecord
from etcd_resize.model.membership import ClusterView
from etcd_resize.model.records import State
from etcd_resize.planning.network import dns

logger = logging.getLogger(__name__)


def retry_failed_publication(stack: ManagedStack, state: State, view: ClusterView | None) -> None:
    """Make the names lead to the voters in ``view``, if the last publication has failed and nothing else is running.

    ``state`` must have been read before the view. A failure is only logged, because the next health check tries again.
    """
    if not (state.dns_names and view and view.has_quorum) or state.deleting or state.recovery.unfinished:
        return
    store = stack.services.state_store
    try:
        if store.read_publication(stack.prefix).problem and _publish_voters(stack, state, view):
            store.write_publication(stack.prefix, PublicationRecord())
    except Refused as reason:
        logger.warning("cannot publish the voters' addresses: %s", reason)


def _publish_voters(stack: ManagedStack, state: State, view: ClusterView) -> bool:
    """Correct the records that nobody has edited. Return False, and change nothing, if the view may be outdated."""
    members = state.dns_names
    tls = stack.settings.tls_settings is not None
    zone = stack.services.open_hosted_zone(members[0].zone)
    existing = zone.list_records(members[0].domain)

    # Each event and each recovery writes the state before it changes anything.
    if stack.services.stacks.describe(stack.name).status.is_changing or stack.state != state:
        return False

    staying_names = [entry.partition("@")[0] for entry in state.reconciled_member_lists[0]]
    addresses = view.voter_hosts & state.addresses
    changes = dns.exclude_edited_records(
        dns.plan_record_changes(members, existing, addresses, staying_names, tls=tls),
        members,
        existing,
        tls=tls,
    )

    if changes.missing or changes.wrong or changes.obsolete:
        logger.info("publishing %s, because an earlier attempt has failed", ", ".join(sorted(addresses)))
        zone.change_records((*changes.missing, *changes.wrong), changes.obsolete)
    return True
