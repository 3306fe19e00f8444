"""Open the gate for the disruptive steps that the command takes with the user's permissions."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from etcd_resize.aws.bucket.state import StateStore
from etcd_resize.errors import Refused, Retryable
from etcd_resize.gate import DisruptionGate, LockHeld
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.errors import CommandError


@contextmanager
def open_gate(
    account: Account, stack: Stack, command: str, warn: Callable[[str], None], *, may_overtake: bool = False
) -> Iterator[DisruptionGate]:
    """Yield the gate for a subcommand, and turn the gate's refusals into CommandError.

    An inaccessible lock only results in a warning, because a user who has no access to the bucket must still be able
    to restart a member.
    """

    def warn_without_lock(error: Refused) -> None:
        denials.dismiss(error)
        warn(
            "Warning: the lock for restarts is not available, so make sure that nothing else restarts or removes a"
            f" member meanwhile: {error.__cause__ or error.problem.text}"
        )

    gate = DisruptionGate(
        # If the bucket is unknown, the lock is only inaccessible. open_state_store would raise an error instead.
        StateStore(stack.outputs.get("SnapshotsBucket", ""), client=account.client("s3")),
        stack.state_prefix,
        time,
        f"etcd-resize {command}",
        may_overtake=lambda: may_overtake,
        warn_without_lock=warn_without_lock,
    )
    try:
        with gate:
            yield gate
    except (LockHeld, Retryable) as error:
        raise CommandError(str(error)) from error
