"""Test the ``restore`` command with which ``delete`` ends its report."""

from __future__ import annotations

from tests.support.account.fake_account import FakeAccount
from tests.support.fakes.builders.events import STACK_ID

BUCKET = "etcd-snapshots-1"


def test_raised_quota_keeps_the_other_parameters(account: FakeAccount) -> None:
    account.s3.add_object(BUCKET, "etcd/snapshots/last-20270201T120000Z-r9-etcd-1.db", bytes(1000))
    account.lambda_.functions["etcd-etcd-health"] = lambda _: {"state": "healthy", "members": []}
    parameters = {"QuotaBackendBytes": "900", "SnapshotRetentionDays": "365"}
    account.cloudformation.add_stack(STACK_ID, parameters=parameters, outputs={"SnapshotsBucket": BUCKET})

    command = account.run("etcd-resize delete --yes").stdout.splitlines()[-1]

    assert {"QuotaBackendBytes=1250", "SnapshotRetentionDays=365"} <= set(command.split())
