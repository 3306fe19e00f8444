"""Evaluate CloudWatch alarms against Lambda's metrics and the metrics that functions log.

Alarms are only evaluated while the control file `alarms` exists, so that other tests can set an alarm's state by
hand. Metric filters are not applied.
"""

from __future__ import annotations

import json
import operator
import time
from pathlib import Path
from typing import Any

from playground.server import internals, limits
from playground.server.internals import Record

cloudwatch = internals.cloudwatch

COMPARISONS = {"GreaterThanThreshold": operator.gt, "LessThanThreshold": operator.lt}
STATISTICS: dict[str, Any] = {"Maximum": max, "Minimum": min, "Sum": sum, "SampleCount": len}
MISSING_DATA_BREACHES = {"breaching": [True], "notBreaching": [False]}
"""Whether a period without samples breaches the threshold, by TreatMissingData. With any other setting, the period
is ignored."""


def install_alarm_evaluation(control_dir: Path) -> None:
    """Patch ministack to evaluate CloudWatch alarms when they are created, and on every DescribeAlarms call.

    Alarms are evaluated only while the file `alarms` in `control_dir` has a line.
    """
    describe = cloudwatch._describe_alarms

    def evaluate_alarm(alarm: Record) -> None:
        for clock_offset in limits.read_control_lines(control_dir, "alarms"):
            previous_state = alarm["StateValue"]
            alarm["StateValue"] = _compute_alarm_state(alarm, time.time() + float(clock_offset or 0))
            if previous_state != alarm["StateValue"]:
                cloudwatch._record_history(
                    alarm["AlarmName"], previous_state, alarm["StateValue"], "its metric"
                )
                cloudwatch._dispatch_alarm_actions(alarm, previous_state, alarm["StateValue"], "its metric")

    def evaluate_and_describe(*arguments: Any, **keywords: Any) -> Any:
        cloudwatch._evaluate_all_alarms()
        return describe(*arguments, **keywords)

    cloudwatch._evaluate_alarm, cloudwatch._describe_alarms = evaluate_alarm, evaluate_and_describe


def _compute_alarm_state(alarm: Record, now: float) -> str:
    """Return the state of an alarm at the time `now`.

    An alarm fires if all of its evaluation periods breach the threshold, including periods from before its
    creation. With TreatMissingData `ignore`, it keeps its state if the result depends on periods without samples.
    """
    dimensions = cloudwatch._dims_key(cloudwatch._dims_from_list(alarm.get("Dimensions") or []))
    samples = cloudwatch._metric_bucket((alarm["Namespace"], alarm["MetricName"], dimensions))
    breaches = []
    for age in range(alarm["EvaluationPeriods"]):
        if values := [
            sample["Value"] for sample in samples if (now - sample["Timestamp"]) // alarm["Period"] == age
        ]:
            value = STATISTICS[alarm["Statistic"]](values)
            breaches.append(COMPARISONS[alarm["ComparisonOperator"]](value, alarm["Threshold"]))
        else:
            breaches += MISSING_DATA_BREACHES.get(alarm["TreatMissingData"], [])
    if len(breaches) < alarm["EvaluationPeriods"] and all(breaches) and alarm["TreatMissingData"] == "ignore":
        return str(alarm["StateValue"])
    return ("ALARM" if all(breaches) else "OK") if breaches else "INSUFFICIENT_DATA"


def record_embedded_metrics(line: str) -> None:
    """Publish the metrics that a log line contains to CloudWatch.

    The line is ignored unless it is a single JSON object in CloudWatch's embedded metric format.
    """
    try:
        document = json.loads(line)
        groups = document["_aws"]["CloudWatchMetrics"]
    except (ValueError, KeyError, TypeError):
        return
    for group in groups:
        for names in group["Dimensions"]:
            for metric in group["Metrics"]:
                values = document[metric["Name"]]
                for value in values if isinstance(values, list) else [values]:
                    dimensions = {name: document[name] for name in names}
                    cloudwatch.record_metric(group["Namespace"], metric["Name"], value, dimensions=dimensions)
