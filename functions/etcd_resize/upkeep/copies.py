"""Copies in another region or account, from which ``etcd-resize restore`` creates a lost cluster again.

``SnapshotCopyBucket`` has a folder ``<account>/<region>/<stack>/`` for each stack, so no stack writes over
copies of another one. The function that takes a snapshot copies it there. ``Provider``, which alone can
read the certificate authority, writes the rest.
"""

from __future__ import annotations

import json
import logging
from dataclasses import replace

from etcd_resize.errors import Refused, Retryable
from etcd_resize.etcd import releases
from etcd_resize.member import etcd_of
from etcd_resize.model.records import Copied, State, stack_name
from etcd_resize.stack import Stack

SNAPSHOTS, PARAMETERS, AUTHORITY = "snapshots/", "parameters.json", "authority.json"
"""In the folder of a stack: its snapshots, its parameters, and with TLS the certificate authority."""

logger = logging.getLogger(__name__)


def folder_of(stack_id: str) -> str:
    """The folder of a stack in the bucket. watch.yaml and template.yaml allow no other."""
    _, _, _, region, account, _ = stack_id.split(":")
    return f"{account}/{region}/{stack_name(stack_id)}/"


def write_identity(stack: Stack, state: State) -> None:
    """Write all that a new cluster needs besides a snapshot, to be the same for its clients."""
    services, stored = stack.services, stack.stored
    if not stack.settings.copy_bucket:
        return
    bucket, folder = services.copies(stack.settings.copy_bucket), folder_of(stored.stack_id)
    parameters = services.stacks.deployed(stored.stack_id).parameters
    defaults = {
        "Domain": stack.settings.domain or "off",  # otherwise, it has the name of the stack
        # or an etcd that may not read this data
        "EtcdVersion": _version(stack, state.version),
    }
    missing = {name: value for name, value in defaults.items() if not parameters.get(name)}
    document = json.dumps({**parameters, **missing}, indent=1, sort_keys=True)
    bucket.write(f"{folder}{PARAMETERS}", document.encode())
    written = None
    # a client may be revoked meanwhile, and this write must not be the last one then
    while stack.authority and (clients := services.state_store.clients(stack.prefix)) != written:
        bucket.write(f"{folder}{AUTHORITY}", stack.authority.exported(state.members, clients))
        written = clients


def _version(stack: Stack, voters: str) -> str:
    """The etcd of the next member; empty for that of the image. ``voters``: the version of the cluster."""
    stored = stack.stored
    version = etcd_of(replace(stack.settings, release=None, image=""), voters).version
    architecture = releases.of_machine("{arch}", stored.architecture)
    checksum = stored.published.get(version, {}).get(architecture)
    return f"{version}#sha256={checksum}" if checksum and version not in releases.ARCHIVES else version


def copy_snapshot(stack: Stack, snapshot: str) -> None:
    """Copy the snapshot at this URI. If this fails, the health report says so: the snapshot is good."""
    services, name, begin = stack.services, stack.settings.copy_bucket, stack.services.clock.time()
    if not name:
        return
    key = f"{folder_of(stack.stored.stack_id)}{SNAPSHOTS}{snapshot.rpartition('/')[2]}"
    try:
        services.copies(name).copy(snapshot, key)
        copied = Copied(name, begin)
    except (Refused, Retryable) as problem:
        logger.warning("%s", problem)
        copied = replace(services.state_store.copied(stack.prefix, name), problem=problem.whole)
    services.state_store.write_copied(stack.prefix, copied)
