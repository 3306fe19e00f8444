"""Keep the newest snapshot from expiring if the provider function could not do so before it was deleted."""

from __future__ import annotations

from collections.abc import Sequence

from etcd_resize.model.formats.s3_uris import parse_s3_uri
from etcd_resize.model.recovery import snapshot_names
from etcd_resize.model.recovery.snapshots import SNAPSHOTS_PREFIX
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.deletion.saved_data import read_catalog
from etcd_resize_cli.deletion.unsaved_data import read_own_state
from etcd_resize_cli.errors import CommandError


def keep_newest_snapshot(account: Account, stack: Stack) -> None:
    """Copy the newest snapshot to a name that never expires, unless such a snapshot already has its writes.

    Nothing is copied for a failed creation or a joined cluster, whose deletion destroys no data, or after the function
    has accepted the deletion. Raise CommandError, or the error of boto3, if the snapshot may still expire.
    """
    if not stack.was_created or stack.parameters.existing_endpoints:
        return
    if (state := read_own_state(account, stack)) and (state.deleting or not state.has_data):
        return
    if not (state and (catalog := read_catalog(account, stack)) and catalog.last_recovery):
        raise CommandError("the stored state or the list of snapshots cannot be read")
    if uri := choose_snapshot_to_keep(catalog.valid):
        bucket, key = parse_s3_uri(uri)
        name = snapshot_names.format_copy_name(
            uri, snapshot_names.extract_revision(uri), state.lock.started_at
        )
        copy = f"{stack.cluster_name}/{SNAPSHOTS_PREFIX}{name}.db"
        account.client("s3").copy({"Bucket": bucket, "Key": key}, bucket, copy)


def choose_snapshot_to_keep(uris: Sequence[str]) -> str:
    """Return the snapshot with the highest revision, or an empty string if a permanent one has all its writes."""
    newest = max(
        filter(snapshot_names.parse_name, reversed(uris)), key=snapshot_names.extract_revision, default=""
    )
    is_kept = any(_has_writes_of(uri, newest) for uri in uris if snapshot_names.is_permanent(uri))
    return "" if is_kept else newest


def _has_writes_of(uri: str, other: str) -> bool:
    """Compare two snapshots by their names. One that a user has saved from a healthy member has only a time."""
    if (revision := snapshot_names.extract_revision(uri)) or snapshot_names.is_partial(uri):
        return revision >= snapshot_names.extract_revision(other)
    return snapshot_names.extract_time(uri) >= snapshot_names.extract_time(other)
