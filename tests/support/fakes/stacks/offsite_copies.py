"""Create a fake stack that copies its snapshots to another bucket."""

from __future__ import annotations

from tests.support.fakes.clock import FakeClock
from tests.support.fakes.stacks.stack import FakeStack

COPY_PREFIX = "000000000000/eu-west-1/etcd/"
COPY_SETTINGS = {
    "SnapshotCopyBucket": "copies",
    "SnapshotCopyKeyArn": "arn:aws:kms:eu-west-2:000000000000:key/copies",
}


def create_stack_with_copy_bucket(**settings: str) -> FakeStack:
    clock = FakeClock(now=1_795_000_000.0)
    return FakeStack(clock=clock, settings={"Tls": "on", **COPY_SETTINGS, **settings})
