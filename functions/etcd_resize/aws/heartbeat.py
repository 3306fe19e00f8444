"""Keep ``HealthSilentAlarm`` from firing while a stack is being created.

CloudWatch evaluates a new alarm immediately, over the ten minutes before the alarm existed. So the settings
resource, which is created before the alarm, sends the first sample. The health function sends further samples until
there is a cluster to report on.
"""

from __future__ import annotations

import json

METRIC_NAMESPACE = "EtcdResize"
"""The namespace of all metrics. Their dimensions are Stack, or Stack and Member."""
METRIC_NAME = "HasLeader"


def emit_heartbeat_metric(stack: str, now: float) -> None:
    """Publish a sample of the metric ``HasLeader``, so that the stack's alarm for missing data does not fire.

    The sample is logged in CloudWatch's embedded metric format. Its value is 1, because 0 would fire
    ``NoLeaderAlarm``.
    """
    metrics = {
        "Namespace": METRIC_NAMESPACE,
        "Dimensions": [["Stack"]],
        "Metrics": [{"Name": METRIC_NAME, "Unit": "Count"}],
    }
    sample = {
        "_aws": {"Timestamp": int(now * 1000), "CloudWatchMetrics": [metrics]},
        "Stack": stack,
        METRIC_NAME: 1,
    }
    print(json.dumps(sample), flush=True)  # noqa: T201 - a logger would add a prefix to the JSON
