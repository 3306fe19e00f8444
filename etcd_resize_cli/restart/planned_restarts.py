"""Tell the stack's health check which members restart on purpose, so that it does not count them as unstable."""

from __future__ import annotations

import time
from collections.abc import Collection

from etcd_resize.errors import Refused
from etcd_resize.model.health.history import PlannedRestarts
from etcd_resize.planning.health.trends import add_planned_restarts
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.s3.stored_state import open_state_store
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.errors import CommandError


def try_record_planned_restarts(account: Account, stack: Stack, member_ids: Collection[str]) -> bool:
    """Record in the stack's bucket that these members restart now, and return whether that has succeeded.

    No error is raised, because a restart must also work for a user who has no access to the bucket.
    """
    try:
        store = open_state_store(account, stack)
        try:
            restarts = store.read_planned_restarts(stack.state_prefix)
        except Refused:
            # The record covers only the last minutes, so little is lost if it starts again.
            restarts = PlannedRestarts()
        store.write_planned_restarts(
            stack.state_prefix, add_planned_restarts(restarts, member_ids, time.time())
        )
    except (CommandError, Refused):
        return False
    return True
