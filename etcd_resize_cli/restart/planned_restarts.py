"""Tell the stack's health check which members restart on purpose, so that it does not count them as unstable."""

from __future__ import annotations

import time
from collections.abc import Collection

from botocore.exceptions import BotoCoreError, ClientError

from etcd_resize.errors import MalformedRecord
from etcd_resize.model.health_history import PLANNED_RESTARTS_OBJECT_NAME, PlannedRestarts
from etcd_resize.model.serialization import from_dict, parse_json_object, to_json
from etcd_resize.planning.health.trends import add_planned_restarts
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stacks import Stack
from etcd_resize_cli.errors import CommandError


def try_record_planned_restarts(account: Account, stack: Stack, member_ids: Collection[str]) -> bool:
    """Record in the stack's bucket that these members restart now, and return whether that has succeeded.

    No error is raised, because a restart must also work for a user who has no access to the bucket.
    """
    try:
        s3, bucket = account.client("s3"), stack.get_output("SnapshotsBucket")
        key = f"{stack.state_prefix}/{PLANNED_RESTARTS_OBJECT_NAME}"
        try:
            body = s3.get_object(Bucket=bucket, Key=key)["Body"].read()
            restarts = from_dict(PlannedRestarts, parse_json_object(body, key), key)
        except (ClientError, MalformedRecord):
            # The record covers only the last minutes, so little is lost if it starts again.
            restarts = PlannedRestarts()
        body = to_json(add_planned_restarts(restarts, member_ids, time.time())).encode()
        s3.put_object(Bucket=bucket, Key=key, Body=body, ContentType="application/json")
    except (BotoCoreError, ClientError, CommandError):
        return False
    return True
