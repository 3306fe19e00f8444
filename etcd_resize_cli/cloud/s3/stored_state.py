"""Open the stack's stored state with the user's permissions, through the store that the functions use."""

from __future__ import annotations

from etcd_resize.aws.bucket.state import StateStore
from etcd_resize.errors import Missing
from etcd_resize.model.records import State
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.session.account import Account


def open_state_store(account: Account, stack: Stack) -> StateStore:
    """Return the store in the stack's bucket. Raise CommandError if the stack does not name its bucket."""
    return StateStore(stack.get_output("SnapshotsBucket"), client=account.client("s3"))


def read_state(account: Account, stack: Stack) -> State:
    """Return the cluster's stored state. Raise Refused if it is inaccessible, damaged or missing."""
    state, version = open_state_store(account, stack).read_state(stack.state_prefix)
    if not version:
        raise Missing(f"{stack.state_prefix}/state.json")
    return state
