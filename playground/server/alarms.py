"""CloudWatch's alarms, judged by the metrics that functions log and by those of Lambda.

Only with the order `alarms`, so that other tests can set an alarm by hand. Metric filters are not applied.
"""

from __future__ import annotations

import json
import operator
import time
from pathlib import Path
from typing import Any

from playground.server import limits, parts
from playground.server.stack import Record

cloudwatch = parts.cloudwatch

COMPARISONS = {"GreaterThanThreshold": operator.gt, "LessThanThreshold": operator.lt}
STATISTICS: dict[str, Any] = {"Maximum": max, "Minimum": min, "Sum": sum, "SampleCount": len}
MISSING = {"breaching": [True], "notBreaching": [False]}
"""By TreatMissingData: whether a period without samples breaches. Otherwise, it does not count."""


def install(control: Path) -> None:
    """Judge each alarm when it is created, and whenever somebody describes the alarms."""
    describe = cloudwatch._describe_alarms

    def judge(alarm: Record) -> None:
        for ahead in limits.lines(control, "alarms"):
            before, alarm["StateValue"] = alarm["StateValue"], _state(alarm, time.time() + float(ahead or 0))
            if before != alarm["StateValue"]:
                cloudwatch._record_history(alarm["AlarmName"], before, alarm["StateValue"], "its metric")

    def describe_judged(*arguments: Any, **named: Any) -> Any:
        cloudwatch._evaluate_all_alarms()
        return describe(*arguments, **named)

    cloudwatch._evaluate_alarm, cloudwatch._describe_alarms = judge, describe_judged


def _state(alarm: Record, now: float) -> str:
    """An alarm fires if each of its last periods breaches, also those from before it was created."""
    dimensions = cloudwatch._dims_key(cloudwatch._dims_from_list(alarm.get("Dimensions") or []))
    samples = cloudwatch._metric_bucket((alarm["Namespace"], alarm["MetricName"], dimensions))
    breaches = []
    for age in range(alarm["EvaluationPeriods"]):
        if values := [it["Value"] for it in samples if (now - it["Timestamp"]) // alarm["Period"] == age]:
            value = STATISTICS[alarm["Statistic"]](values)
            breaches.append(COMPARISONS[alarm["ComparisonOperator"]](value, alarm["Threshold"]))
        else:
            breaches += MISSING.get(alarm["TreatMissingData"], [])
    return ("ALARM" if all(breaches) else "OK") if breaches else "INSUFFICIENT_DATA"


def extract(line: str) -> None:
    """Record the samples of a log line in CloudWatch's embedded metric format. It must be JSON and nothing else."""
    try:
        logged = json.loads(line)
        groups = logged["_aws"]["CloudWatchMetrics"]
    except (ValueError, KeyError, TypeError):
        return
    for group in groups:
        for names in group["Dimensions"]:
            for metric in group["Metrics"]:
                values = logged[metric["Name"]]
                for value in values if isinstance(values, list) else [values]:
                    dimensions = {name: logged[name] for name in names}
                    cloudwatch.record_metric(group["Namespace"], metric["Name"], value, dimensions=dimensions)
