"""Recognize the cases that have reached the same state, so that only the first of them needs to run on."""

from __future__ import annotations

import re

from tests.support.fakes.recovery.write_ledger import WriteLedger
from tests.support.sweep.stack import SweptCluster

_INCIDENTAL_PATTERN = re.compile(
    r"writes=frozenset\([^)]*\)"
    r"|(?:revision|bump)\"?(?:=|: )\d+|-r\d+-"
    r"|(?<![\w-])\d{9,}(?:\.\d+)?|\d{8}T\d{6}Z|\b[0-9a-f]{32,}"
)
"""Matches writes, revisions, times and random IDs. They differ between cases merely because time has passed."""


def describe_state(cluster: SweptCluster, ledger: WriteLedger) -> str:
    """Describe the state of the fakes apart from the time. Of the data, only the order of the copies counts."""
    world = cluster.world
    stack = cluster.stack
    bucket = (world.bucket.s3.objects, world.bucket.snapshots, list(world.bucket.restorations))
    members = (world.hosts, world.instances, world.etcd.members, world.zone.records)
    cloudformation = (stack.status, stack.parameters, list(stack.resources), world.stacks.updates)

    copies = ledger.list_copies()
    revisions = sorted({database.revision for database in copies.values()})
    ranks = {
        key: (revisions.index(database.revision), database.cluster_id == world.etcd.cluster_id)
        for key, database in copies.items()
    }
    return _INCIDENTAL_PATTERN.sub("", repr((bucket, members, cloudformation, ranks)))
