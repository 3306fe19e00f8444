"""Reads the snapshot of a new stack, which has no function yet that could say what is in it."""

from __future__ import annotations

import tempfile
from collections.abc import Callable

from botocore.exceptions import BotoCoreError, ClientError

from etcd_resize.errors import Refused
from etcd_resize.etcd import bolt, snapshot_file
from etcd_resize.planning.leases import plan_revocation
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.repair import confirmation


def show(account: Account, uri: str, leases: str, say: Callable[[str], None]) -> None:
    """Say what clients will find. If the snapshot cannot be read here, the stack's function decides about it."""
    bucket, _, key = uri.removeprefix("s3://").partition("/")
    say("Reading the snapshot, for its leases.")
    try:
        with tempfile.TemporaryFile() as file:
            account.client("s3").download_fileobj(bucket, key, file)
            with bolt.mapped(file) as read:
                revocation = plan_revocation(snapshot_file.leases(read), snapshot_file.changes(read), leases)
    except (BotoCoreError, ClientError, OSError, ValueError, Refused) as problem:
        say(
            f"Its leases cannot be counted here ({problem}). The stack treats them as RestoreLeases={leases} says."
        )
        return
    for line in confirmation.of_data(revocation.survey, leases):
        say(line)
