"""Find the snapshots that the deleted stacks of one name have left in their buckets."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime

from botocore.exceptions import ClientError

from etcd_resize.aws import get_error_code
from etcd_resize.aws.queries import list_deleted_stacks_that_ran
from etcd_resize.model.recovery import snapshot_names
from etcd_resize.planning.recovery import recreation
from etcd_resize_cli.cloud.cloudformation.stacks import Stack, iter_deleted_stacks
from etcd_resize_cli.cloud.s3 import snapshots
from etcd_resize_cli.cloud.s3.uploads import NOT_FOUND_CODES
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.stack_parameters import StackParameters

MAX_EARLIER_STACKS = 5
"""The number of earlier stacks that are examined. A pipeline can leave hundreds of the same name."""
_LOOKUP_PURPOSE = "find the snapshots of earlier stacks"


@dataclass(frozen=True)
class EarlierStack:
    """A deleted stack whose bucket still has snapshots."""

    stack: Stack
    snapshots: dict[str, str]
    """The time and size of each snapshot by its URI, oldest first."""

    @property
    def newest(self) -> str:
        """Return the URI of the snapshot that has the newest data, judging by the names."""
        return snapshot_names.choose_newest(list(self.snapshots))

    def describe(self) -> str:
        """Say where the stack's snapshots are, and which one is the newest."""
        created_at = datetime.fromtimestamp(self.stack.created_at, UTC)
        folder = self.newest.rpartition("/")[0]
        return (
            f"An earlier stack {self.stack.name}, created at {created_at:%Y-%m-%d %H:%M} UTC, has left its snapshots"
            f" in {folder}/. The newest is:\n  {self.newest}"
        )


def list_earlier_stacks(account: Account, name: str, limit: int = MAX_EARLIER_STACKS) -> list[EarlierStack]:
    """Return the deleted stacks of this name that have left snapshots, newest first.

    If a call fails, the list ends there, so that an older stack never passes for the newest one.
    """
    earlier_stacks: list[EarlierStack] = []
    with denials.skip_on_error(_LOOKUP_PURPOSE, CommandError):
        for stack in iter_deleted_stacks(account, name):
            if remaining := _list_remaining_snapshots(account, stack):
                earlier_stacks.append(EarlierStack(stack, remaining))
            if len(earlier_stacks) == limit:
                break

    return earlier_stacks


def _list_remaining_snapshots(account: Account, stack: Stack) -> dict[str, str]:
    """Return the snapshots of a deleted stack. There are none if it never had a bucket, or if that is deleted, too."""
    if "SnapshotsBucket" not in stack.outputs:
        return {}

    try:
        return snapshots.list_snapshots(account, stack)
    except ClientError as error:
        if get_error_code(error) in NOT_FOUND_CODES:
            return {}
        raise


def describe_unrestored_data(account: Account, name: str, parameters: StackParameters) -> Iterator[str]:
    """Yield a warning if a new stack does not start from the newest snapshot of the last stack of its name."""
    restore_from = parameters.restore_from
    if restore_from == "off" or parameters.existing_endpoints:
        return

    for earlier in list_earlier_stacks(account, name, limit=1):
        if not snapshot_names.is_same_or_copy(earlier.newest, restore_from):
            origin = "from another snapshot" if restore_from else "without data"
            yield f"Warning: the new cluster starts {origin}. {earlier.describe()}"
            yield f"To get that cluster back, see etcd-resize help {recreation.DELETED_STACK_PAGE}"


def confirm_repeated_snapshot(account: Account, name: str, uri: str) -> str:
    """Return the value of ``RestoreFrom`` with which a new stack accepts a snapshot that the user has just named."""
    with denials.skip_on_error(_LOOKUP_PURPOSE, CommandError, warn_if_denied=False):
        deleted = list_deleted_stacks_that_ran(account.client("cloudformation"), name)
        if recreation.is_unconfirmed_repetition(uri, deleted):
            return deleted[0].add_confirmation(uri)
    return uri
