"""Store a snapshot of a member in the bucket, even if the response of the proxy function is lost."""

from __future__ import annotations

import logging

from etcd_resize.engine.services import Services
from etcd_resize.engine.stack import ManagedStack
from etcd_resize.errors import Refused, Unanswered
from etcd_resize.etcd import releases
from etcd_resize.etcd.proxy_client import ProxyGateway
from etcd_resize.etcd.proxy_operations import SNAPSHOT_TIMEOUT_SECONDS
from etcd_resize.model.formats.s3_uris import get_file_name
from etcd_resize.model.instance_status import DATABASE_FILE
from etcd_resize.model.membership import Member
from etcd_resize.model.recovery import snapshot_names

logger = logging.getLogger(__name__)

SNAPSHOT_POLL_INTERVAL_SECONDS = 5.0
"""How often the bucket is polled for a snapshot after the proxy function's response was lost."""


def take_snapshot(
    stack: ManagedStack,
    gateway: ProxyGateway,
    source: Member,
    *,
    last: bool = False,
    comparable: bool = False,
) -> str:
    """Store a snapshot of the member ``source`` in the bucket, and return its URI.

    With ``last``, it is a final snapshot, which never expires. It is marked as partial if the member does not serve.
    With ``comparable``, the member also counts its keys, so that the snapshot check can compare them. If the response
    of the proxy function is lost, this waits for the snapshot to appear in the bucket.
    """
    _check_snapshot_cannot_crash_member(stack, source)

    clock = stack.services.clock
    deadline = min(clock.monotonic() + SNAPSHOT_TIMEOUT_SECONDS, gateway.long_call_deadline)
    name_prefix = snapshot_names.format_name_prefix(clock.time(), last=last)
    may_be_behind = source.is_learner or not source.health.serving
    if last and may_be_behind:
        name_prefix = snapshot_names.format_partial_name_prefix(clock.time())

    try:
        uri = gateway.copy(stack.cluster, name_prefix, source, comparable=comparable)
    except Unanswered:
        found_uri = _wait_for_snapshot(stack.services, stack.cluster, name_prefix, deadline)
        if not found_uri:
            raise
        uri = found_uri
    logger.info("snapshot from %s: %s", source.label, uri)
    return uri


def _check_snapshot_cannot_crash_member(stack: ManagedStack, source: Member) -> None:
    """Raise Refused if the member's database file was deleted, and its version of etcd cannot send such a file.

    The request can make that etcd panic, which would destroy the data that it still has.
    """
    if releases.can_copy_deleted_database(source.health.version):
        return
    identities = [
        managed.identity for managed in stack.state.members if managed.identity.address in source.hosts
    ]
    statuses = stack.services.proxy.get_instance_statuses(identities) if identities else {}
    if any(DATABASE_FILE in status.deleted_files for status in statuses.values()):
        raise Refused(
            f"the database file of {source.label} was deleted, and a snapshot could crash its version of etcd",
            "run etcd-resize defragment first, which writes the file again",
        )


def _wait_for_snapshot(services: Services, cluster: str, name_prefix: str, deadline: float) -> str:
    """Wait for the snapshot with this name prefix, and return its URI, or an empty string after the deadline.

    The proxy function may still be uploading the snapshot.
    """
    while True:
        newest = services.snapshots.find_newest_snapshot(cluster)
        if newest and get_file_name(newest[1]).startswith(f"{name_prefix}-"):
            return newest[1]
        if services.clock.monotonic() >= deadline:
            return ""
        services.clock.sleep(SNAPSHOT_POLL_INTERVAL_SECONDS)
