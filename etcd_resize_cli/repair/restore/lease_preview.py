"""Preview the restore into a new stack locally, because that stack has no Lambda function yet that could do it."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Callable

from botocore.exceptions import BotoCoreError, ClientError

from etcd_resize.errors import Refused
from etcd_resize.etcd import bolt
from etcd_resize.model.formats.s3_uris import parse_s3_uri
from etcd_resize.model.recovery.patroni import PatroniHandling
from etcd_resize.model.recovery.preview import LeaseSummary
from etcd_resize.planning.recovery.snapshot_edit import read_and_plan_snapshot_edit
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.repair.messages import client_advice, confirmation
from etcd_resize_cli.terminal.activity import report_activity


def download_snapshot_and_print_lease_preview(
    account: Account, uri: str, leases: str, echo: Callable[[str], None]
) -> LeaseSummary | None:
    """Download a snapshot, and print which of its leases will be revoked, and what its clients need.

    Return the summary of the snapshot. If the snapshot cannot be read here, print a note and return None, and leave
    the decision to the stack's provider function.
    """
    bucket, key = parse_s3_uri(uri)
    echo("Reading the snapshot, for its leases.")

    # A new stack replaces no data, so the snapshot is all that has to be searched.
    patroni = PatroniHandling(pause=True, live_clusters=())

    summary = None
    try:
        with report_activity("reading the snapshot"), tempfile.TemporaryFile() as file:
            account.client("s3").download_fileobj(bucket, key, file)
            with bolt.open_mmap_reader(file) as read:
                size = file.seek(0, os.SEEK_END)
                summary = read_and_plan_snapshot_edit(read, size, leases, patroni, summarize=True).summary
    except (BotoCoreError, ClientError, OSError, ValueError, Refused) as error:
        denials.dismiss(error)
        echo(
            f"Its leases cannot be counted here ({error}). The stack treats them as RestoreLeases={leases} says."
        )

    lease_lines = confirmation.describe_leases(summary, leases) if summary else ()
    for line in (*lease_lines, *client_advice.describe_client_steps(summary, is_new_stack=True)):
        echo(line)
    return summary
