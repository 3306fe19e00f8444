"""Read the CloudWatch logs of a stack's Lambda functions."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from datetime import datetime
from typing import Any

from etcd_resize.aws import paginate
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stacks import Stack
from etcd_resize_cli.errors import CommandError

RUNTIME_LINE_PATTERN = re.compile(r"(?:START|END|INIT_START) ")
"""The lines that the Lambda runtime writes before and after each invocation."""
LOG_PREFIX_PATTERN = re.compile(r"^\[(\w+)\]\t\S+(?: \S+)?\t(?:[0-9a-f-]{36}\t)?")


def fetch_log_events(
    account: Account, stack: Stack, function: str, since: float, **query: str
) -> Iterator[Any]:
    """Return the CloudWatch log events of one of the stack's Lambda functions, oldest first.

    Events before the time ``since``, in seconds since the epoch, are left out.
    """
    request = {"logGroupName": f"/aws/lambda/{stack.name}-etcd-{function}", "startTime": int(since * 1000)}
    return paginate(account.client("logs"), "filter_log_events", "events", **request, **query)


def read_log_lines(account: Account, stack: Stack, function: str, hours: float) -> Iterator[str]:
    """Yield the lines that a function has logged in the last ``hours``, with local timestamps, oldest first."""
    try:
        for event in fetch_log_events(account, stack, function, time.time() - hours * 3600):
            if not RUNTIME_LINE_PATTERN.match(event["message"]):
                timestamp = datetime.fromtimestamp(event["timestamp"] / 1000).astimezone()
                yield f"{timestamp:%Y-%m-%d %H:%M:%S}  {LOG_PREFIX_PATTERN.sub('', event['message'].rstrip())}"
    except account.client("logs").exceptions.ResourceNotFoundException as error:
        raise CommandError(f"there is no log /aws/lambda/{stack.name}-etcd-{function}") from error
