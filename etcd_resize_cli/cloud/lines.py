"""Reads the logs of a stack's functions."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from datetime import datetime

from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stacks import Stack
from etcd_resize_cli.problem import Failed

LAMBDAS_OWN = re.compile(r"(?:START|END|INIT_START) ")
"""Lines that Lambda writes around each event."""
PREFIX = re.compile(r"^\[(\w+)\]\t\S+(?: \S+)?\t(?:[0-9a-f-]{36}\t)?")


def logged(account: Account, stack: Stack, function: str, hours: float) -> Iterator[str]:
    """The lines of the last hours, the oldest first."""
    client = account.client("logs")
    query = {
        "logGroupName": f"/aws/lambda/{stack.name}-etcd-{function}",
        "startTime": int((time.time() - hours * 3600) * 1000),
    }
    try:
        for page in client.get_paginator("filter_log_events").paginate(**query):
            for event in page["events"]:
                if not LAMBDAS_OWN.match(event["message"]):
                    at = datetime.fromtimestamp(event["timestamp"] / 1000).astimezone()
                    yield f"{at:%Y-%m-%d %H:%M:%S}  {PREFIX.sub('', event['message'].rstrip())}"
    except client.exceptions.ResourceNotFoundException as missing:
        raise Failed(f"there is no log {query['logGroupName']}") from missing
