"""Check that the alarms notice a timeout, and stay silent while the stack is created."""

from __future__ import annotations

import base64
import json
from typing import Any

from etcd_resize_cli import release_files
from scripts.aws_trial.checks import CheckResult
from scripts.aws_trial.context import TrialContext
from scripts.aws_trial.observations import TrialObservations


def probe_metric_filter_on_lambda_timeout(lambda_: Any, logs: Any, function: str) -> tuple[int, str]:
    """Test whether the metric filter for failures in watch.yaml matches the log of a Lambda timeout.

    The function is invoked so that it times out. Return the number of matching log lines, and the last line of the
    log.
    """
    response = lambda_.invoke(FunctionName=function, Payload=json.dumps({"hang": True}), LogType="Tail")
    log = base64.b64decode(response.get("LogResult", "")).decode(errors="replace")
    lines = [line for line in log.splitlines() if line.strip()]
    if not lines:
        return 0, "Lambda returned no log"
    metric_filter = release_files.load_template("watch.yaml")["Resources"]["FailedSteps"]
    pattern = metric_filter["Properties"]["FilterPattern"]
    tested = logs.test_metric_filter(filterPattern=pattern, logEventMessages=lines)
    return len(tested.get("matches", ())), lines[-1]


def observe_alarm_history(trial: TrialContext, name: str) -> None:
    """Record the state changes of an alarm."""
    history = trial.account.client("cloudwatch").describe_alarm_history(
        AlarmName=name, HistoryItemType="StateUpdate"
    )
    trial.facts.silent_alarm_history = [
        alarm_history_item["HistorySummary"] for alarm_history_item in history["AlarmHistoryItems"]
    ]


def check_silent_alarm_did_not_fire(facts: TrialObservations) -> CheckResult | None:
    if facts.silent_alarm_history is None:
        return None
    has_fired = any("to ALARM" in change for change in facts.silent_alarm_history)
    return (not has_fired, "; ".join(reversed(facts.silent_alarm_history)) or "it did not change")


def check_metric_filter_matches_lambda_timeout(facts: TrialObservations) -> CheckResult | None:
    if facts.timeout_log is None:
        return None
    matches, last_line = facts.timeout_log
    return (matches > 0, f"{matches} lines match; the last line is: {last_line}")
