"""Open the gate for the disruptive steps that the command takes with the user's permissions."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from botocore.exceptions import BotoCoreError, ClientError

from etcd_resize.aws import get_error_code
from etcd_resize.errors import Refused, Retryable
from etcd_resize.gate import Gate, LockHeld
from etcd_resize.model.restart_lock import RESTART_LOCK_OBJECT_NAME, RestartLock
from etcd_resize.model.serialization import from_dict, parse_json_object, to_json
from etcd_resize_cli.cloud import denials
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stacks import Stack
from etcd_resize_cli.errors import CommandError

_CONFLICT_CODES = frozenset({"PreconditionFailed", "ConditionalRequestConflict"})
"""The errors with which S3 rejects a conditional write because of another writer."""


@contextmanager
def open_gate(
    account: Account, stack: Stack, command: str, warn: Callable[[str], None], *, may_overtake: bool = False
) -> Iterator[Gate]:
    """Yield the gate for a subcommand, and turn the gate's refusals into CommandError.

    An inaccessible lock only results in a warning, because a user who has no access to the bucket must still be able
    to restart a member.
    """

    def warn_without_lock(error: Refused) -> None:
        warn(
            "Warning: the lock for restarts is not available, so make sure that nothing else restarts or removes a"
            f" member meanwhile: {error.problem.text}"
        )

    gate = Gate(
        BucketLockStore(account, stack),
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
        raise CommandError(error.full_message) from error


class BucketLockStore:
    """The lock in the stack's bucket, which is the same object that the stack's functions use."""

    def __init__(self, account: Account, stack: Stack) -> None:
        self._account, self._stack = account, stack
        self._condition = {"IfNoneMatch": "*"}
        """The precondition under which the object is still as it was last read."""

    def read_restart_lock(self, prefix: str) -> RestartLock:
        """Return the stored lock. Raise MalformedRecord if it is damaged."""
        key = f"{prefix}/{RESTART_LOCK_OBJECT_NAME}"
        try:
            bucket = self._stack.get_output("SnapshotsBucket")
            response = self._account.client("s3").get_object(Bucket=bucket, Key=key)
            body = response["Body"].read()
        except (BotoCoreError, ClientError, CommandError) as error:
            if get_error_code(error) != "NoSuchKey":
                raise _convert_to_refusal(error) from error
            self._condition = {"IfNoneMatch": "*"}
            return RestartLock()
        self._condition = {"IfMatch": response["ETag"]}
        return from_dict(RestartLock, parse_json_object(body, key), key)

    def write_restart_lock(self, prefix: str, lock: RestartLock) -> bool:
        """Store the lock, unless it has changed since it was last read, and return whether it was stored."""
        try:
            self._account.client("s3").put_object(
                Bucket=self._stack.get_output("SnapshotsBucket"),
                Key=f"{prefix}/{RESTART_LOCK_OBJECT_NAME}",
                Body=to_json(lock).encode(),
                ContentType="application/json",
                **self._condition,
            )
        except (BotoCoreError, ClientError) as error:
            if get_error_code(error) not in _CONFLICT_CODES:
                raise _convert_to_refusal(error) from error
            # If a response was lost, boto3 has repeated the write, which then conflicts with itself.
            return self.read_restart_lock(prefix) == lock
        return True


def _convert_to_refusal(error: Exception) -> Refused:
    denials.dismiss(error)
    return Refused(str(error), "")
