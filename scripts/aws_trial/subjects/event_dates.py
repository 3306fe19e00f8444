"""Cancel and repeat an update, and measure the distance between each event's date and its turn.

The stack is that of ``descriptions.yaml``. Its function writes a receipt for each event to a bucket.
"""

from __future__ import annotations

import json
from typing import Any

from etcd_resize.aws import paginate
from etcd_resize.aws.queries import list_stack_history
from etcd_resize.cloudformation.request import parse_signing_time
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize.planning.admission import MAX_SIGNING_DELAY_SECONDS, MAX_SIGNING_LEAD_SECONDS, list_turns
from etcd_resize_cli.cloud.cloudformation.stacks import get_stack
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.cloud.stack_watcher import StackWatcher
from playground.host.waiting import SLOW_POLL_INTERVAL_SECONDS, wait_until
from scripts.aws_trial.checks import CheckResult
from scripts.aws_trial.observations import DatedEvent, TrialObservations
from scripts.aws_trial.subjects import descriptions

DELIVERY_TIMEOUT_SECONDS = 180


def probe_event_dates(account: Account, stack: str, bucket: str) -> list[DatedEvent]:
    """Return the events of a cancelled update, of its rollback and of its repetition. The stack must be new."""
    client = account.client("cloudformation")
    for is_cancelled in (True, False):
        watcher = StackWatcher(account, get_stack(account, stack))
        descriptions.start_update(client, stack, "slow")
        if is_cancelled:
            wait_until(
                lambda: _read_receipts(account, bucket),
                "the event arrives",
                DELIVERY_TIMEOUT_SECONDS,
                interval=SLOW_POLL_INTERVAL_SECONDS,
            )
            client.cancel_update_stack(StackName=stack)
        watcher.wait_for_completion()
    history = list_stack_history(client, get_stack(account, stack).id, since=0)
    # The events are matched by their order, because their dates are in question. The first turn is the creation.
    turns, events = iter(list_turns(history, "Slow")[1:]), []
    for receipt in _read_receipts(account, bucket):
        turn, date = next(turns, None), parse_signing_time(f"?{receipt['query']}")
        events.append(
            DatedEvent(turn.stack_status if turn else "", date - turn.began_at if turn and date else None)
        )
    return events


def _read_receipts(account: Account, bucket: str) -> list[dict[str, Any]]:
    """Return one receipt for each response URL, in the order of arrival."""
    s3 = account.client("s3")
    receipts = [
        json.load(s3.get_object(Bucket=bucket, Key=entry["Key"])["Body"])
        for entry in paginate(s3, "list_objects_v2", "Contents", Bucket=bucket, Prefix="receipts/")
    ]
    return sorted(receipts, key=lambda receipt: receipt["arrived_at"])


def check_event_dates_fit_their_turns(facts: TrialObservations) -> CheckResult | None:
    if (events := facts.dated_events) is None:
        return None
    has_all_turns = [event.stack_status for event in events] == [
        StackStatus.UPDATE_IN_PROGRESS,
        StackStatus.UPDATE_ROLLBACK_IN_PROGRESS,
        StackStatus.UPDATE_IN_PROGRESS,
    ]
    are_dates_near = all(
        event.distance is not None
        and -MAX_SIGNING_LEAD_SECONDS <= event.distance < MAX_SIGNING_DELAY_SECONDS - 1
        for event in events
    )
    return (
        has_all_turns and are_dates_near,
        f"from the turn's start to the date: {', '.join(map(str, events))}",
    )


def check_no_event_needs_fallback(facts: TrialObservations) -> CheckResult | None:
    count = facts.fallback_count
    return None if count is None else (count == 0, f"events without an open turn: {count}")
