"""Keeps ``HealthSilentAlarm`` quiet while a stack is created.

CloudWatch judges a new alarm at once, by the ten minutes before it existed. So the settings, which come before the
alarm, send its first sample, and the health check sends the others until it has a cluster to report on.
"""

from __future__ import annotations

import json

NAMESPACE = "EtcdResize"
"""Of the metrics, whose dimensions are Stack, or Stack and Member."""
METRIC = "HasLeader"


def send(stack: str, now: float) -> None:
    """Log one sample, in CloudWatch's embedded metric format. It is 1, because 0 would fire ``NoLeaderAlarm``."""
    metrics = {
        "Namespace": NAMESPACE,
        "Dimensions": [["Stack"]],
        "Metrics": [{"Name": METRIC, "Unit": "Count"}],
    }
    sample = {
        "_aws": {"Timestamp": int(now * 1000), "CloudWatchMetrics": [metrics]},
        "Stack": stack,
        METRIC: 1,
    }
    print(json.dumps(sample), flush=True)  # noqa: T201 - a logger would put words before it
