"""Reads the logs of a stack's functions."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from datetime import datetime
from typing import Any

from etcd_resize.aws import entries
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stacks import Stack
from etcd_resize_cli.problem import Failed

LAMBDAS_OWN = re.compile(r"(?:START|END|INIT_START) ")
"""Lines that Lambda writes around each event."""
PREFIX = re.compile(r"^\[(\w+)\]\t\S+(?: \S+)?\t(?:[0-9a-f-]{36}\t)?")


def log_events(account: Account, stack: Stack, function: str, since: float, **query: str) -> Iterator[Any]:
    """What a function has logged since this time, in seconds since the epoch. The oldest comes first."""
    part = {"logGroupName": f"/aws/lambda/{stack.name}-etcd-{function}", "startTime": int(since * 1000)}
    return entries(account.client("logs"), "filter_log_events", "events", **part, **query)


def logged(account: Account, stack: Stack, function: str, hours: float) -> Iterator[str]:
    """The lines of the last hours, the oldest first."""
    try:
        for event in log_events(account, stack, function, time.time() - hours * 3600):
            if not LAMBDAS_OWN.match(event["message"]):
                at = datetime.fromtimestamp(event["timestamp"] / 1000).astimezone()
                yield f"{at:%Y-%m-%d %H:%M:%S}  {PREFIX.sub('', event['message'].rstrip())}"
    except account.client("logs").exceptions.ResourceNotFoundException as missing:
        raise Failed(f"there is no log /aws/lambda/{stack.name}-etcd-{function}") from missing
