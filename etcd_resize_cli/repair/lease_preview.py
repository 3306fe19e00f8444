"""Count the leases in a snapshot locally, because a new stack has no Lambda function yet that could do it."""

from __future__ import annotations

import tempfile
from collections.abc import Callable

from botocore.exceptions import BotoCoreError, ClientError

from etcd_resize.errors import Refused
from etcd_resize.etcd import bolt, snapshot_file
from etcd_resize.planning.leases import plan_lease_revocation
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.repair import confirmation


def download_snapshot_and_print_lease_preview(
    account: Account, uri: str, leases: str, echo: Callable[[str], None]
) -> None:
    """Download a snapshot, and print which of its leases will be revoked or kept.

    If the snapshot cannot be read here, only print a note, and leave the decision to the stack's provider function.
    """
    bucket, _, key = uri.removeprefix("s3://").partition("/")
    echo("Reading the snapshot, for its leases.")
    try:
        with tempfile.TemporaryFile() as file:
            account.client("s3").download_fileobj(bucket, key, file)
            with bolt.open_mmap_reader(file) as read:
                revocation = plan_lease_revocation(
                    snapshot_file.read_lease_ttls(read), snapshot_file.iter_key_changes(read), leases
                )
    except (BotoCoreError, ClientError, OSError, ValueError, Refused) as error:
        echo(
            f"Its leases cannot be counted here ({error}). The stack treats them as RestoreLeases={leases} says."
        )
        return
    for line in confirmation.describe_leases(revocation.summary, leases):
        echo(line)
