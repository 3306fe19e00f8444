"""Estimate the monthly cost of a cluster from the templates and the stack's parameters.

The alarms, the dashboard and the functions are counted in the templates. The metrics are those that the health
report of a healthy cluster sends. Prices are AWS's list prices in dollars for us-east-1, without the free tier.
This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, TypeAlias

from etcd_resize.maintenance.report.metrics import build_metrics, select_metrics_needed_by_alarms
from etcd_resize.maintenance.report.results import HealthCheck, Observations
from etcd_resize.maintenance.report.verdict import build_report
from etcd_resize.maintenance.report.warnings import MAX_SNAPSHOT_AGE_INTERVALS, compute_max_snapshot_age
from etcd_resize.model.identity import DesiredMember, Identity
from etcd_resize.model.membership import ClusterView, Health, Member
from etcd_resize.model.probes.endpoints import VoterCheck
from etcd_resize.model.records import ManagedMember, State
from etcd_resize_cli.stack_parameters import StackParameters

HOURS_PER_MONTH = 730
"""The number of hours that AWS counts as one month."""
MINUTES_PER_MONTH = HOURS_PER_MONTH * 60

LARGE_INSTANCE_HOURLY_PRICES = {
    "t3": 0.0832,
    "t3a": 0.0752,
    "t4g": 0.0672,
    "m5": 0.096,
    "m6i": 0.096,
    "m6g": 0.077,
    "m7i": 0.1008,
    "m7g": 0.0816,
    "c5": 0.085,
    "c6i": 0.085,
    "c6g": 0.068,
    "c7i": 0.08925,
    "c7g": 0.0725,
    "r5": 0.126,
    "r6i": 0.126,
    "r6g": 0.1008,
    "r7i": 0.1323,
    "r7g": 0.1071,
}
"""The hourly price of the size ``large``, by instance family."""
SIZE_PRICE_FACTORS = {
    "nano": 1 / 16,
    "micro": 1 / 8,
    "small": 1 / 4,
    "medium": 1 / 2,
    "large": 1,
    "xlarge": 2,
}
"""The price of each size as a multiple of ``large``. ``2xlarge`` costs twice as much as ``xlarge``, and so on."""
VOLUME_GB_PRICE = 0.08
"""The monthly price of a gigabyte on a gp3 volume."""
S3_GB_PRICE = 0.023
"""The monthly price of a gigabyte in S3."""
HOSTED_ZONE_PRICE = 0.50
"""The monthly price of a hosted zone."""
KMS_KEY_PRICE = 1.00
"""The monthly price of a KMS key."""
KMS_ROTATION_PRICE = 1.00
"""The amount that each of the first two yearly rotations adds to the monthly price of a KMS key."""
PUBLIC_IPV4_PRICE = 0.005 * HOURS_PER_MONTH
"""The monthly price of a public IPv4 address."""
CROSS_ZONE_GB_PRICE = 0.02
"""The price of transferring a gigabyte between availability zones. Each side pays half of it."""
CROSS_ZONE_PROBABILITY = 2 / 3
"""The probability that the member which sends a snapshot and the function are in different zones, out of three."""
UPLOAD_REQUESTS_PER_GB = 1024 / 8 + 2
"""The requests in a multipart upload of 1 GB: one per part of 8 MiB, one to start it and one to complete it."""
NONCURRENT_VERSION_DAYS = 7
"""The number of days for which S3 keeps an expired snapshot as a noncurrent version."""
METRIC_PRICE = 0.30
"""The monthly price of a custom metric."""
ALARM_PRICE = 0.10
"""The monthly price of each metric that an alarm watches."""
DASHBOARD_PRICE = 3.00
"""The monthly price of a dashboard."""
LAMBDA_GB_SECOND_PRICE = 0.0000133334
"""The price of a gigabyte-second of Lambda on arm64. An invocation costs as much as 0.015 gigabyte-seconds."""
S3_GET_PRICE = 0.0004 / 1000
"""The price of one GetObject request to S3."""
S3_PUT_PRICE = 0.005 / 1000
"""The price of one PutObject request to S3."""
S3_LIST_PRICE = 0.005 / 1000
"""The price of one ListObjectsV2 request to S3."""
KMS_DECRYPT_PRICE = 0.03 / 10_000
"""The price of one Decrypt request to KMS."""
LOG_BYTE_PRICE = 0.50 / 10**9
"""The price of ingesting one byte into CloudWatch Logs."""

GETS_PER_REPORT = 9
"""The number of GetObject requests that one health report makes. A test verifies it."""
LISTS_PER_REPORT = 1
"""The number of ListObjectsV2 requests that one health report makes. A test verifies it."""
DECRYPTS_PER_REPORT = 2
"""The number of Decrypt requests that one health report makes. A test verifies it."""
REPORT_BILLED_SECONDS = 1.0
"""The maximum duration that Lambda bills for one health report."""
CHECK_GIGABYTE_SECONDS = 180.0
"""The maximum that Lambda bills for checking a snapshot of 1 GB. With less memory, the check takes longer."""
LOG_BYTES_PER_REPORT = 2200
"""The maximum number of bytes that one health report logs, apart from its members. A test verifies it."""
LOG_BYTES_PER_MEMBER = 950
"""The maximum number of bytes that each member adds to the log of a health report. A test verifies it."""

Template: TypeAlias = Mapping[str, Any]
CostItem: TypeAlias = tuple[str, float]
"""The description of an item, and its cost in dollars per month."""


def get_hourly_price(instance_type: str) -> float | None:
    """Return the hourly price of an instance type in dollars, or None if the type is not in the price table."""
    family, _, size = instance_type.strip().partition(".")
    factor = SIZE_PRICE_FACTORS.get(size)
    if factor is None and size.removesuffix("xlarge").isdecimal():
        factor = 2.0 * int(size.removesuffix("xlarge"))
    return (
        LARGE_INSTANCE_HOURLY_PRICES[family] * factor
        if family in LARGE_INSTANCE_HOURLY_PRICES and factor
        else None
    )


def estimate_member_and_snapshot_costs(
    parameters: StackParameters, database_gb: float = 1
) -> Iterator[CostItem]:
    """Yield the monthly costs of the instances, volumes, public addresses, snapshots, KMS keys and hosted zone.

    The snapshots of a ``cron`` schedule are left out.
    """
    size = parameters.size
    instance = parameters.instance_type
    price = (get_hourly_price(instance) or 0.0) * HOURS_PER_MONTH
    yield f"instances, `{instance}`, ${price:.2f} each", size * price

    volume = parameters.volume_gib * VOLUME_GB_PRICE
    yield f"volumes of {parameters.volume_gib} GiB, ${volume:.2f} each", size * volume
    if parameters.public_addresses == "on":
        yield _build_unit_cost_item("public addresses", PUBLIC_IPV4_PRICE, size)

    limit = compute_max_snapshot_age(parameters.snapshot_rate, 0)
    snapshots_per_day = 86400 * MAX_SNAPSHOT_AGE_INTERVALS / limit if limit else 0
    yield from estimate_snapshot_costs(parameters, snapshots_per_day, database_gb)
    if not parameters.is_snapshot_key_off:
        key_price = (
            0.0 if parameters.snapshot_key else KMS_KEY_PRICE
        )  # The user's key is not the stack's cost.
        requests = estimate_snapshot_key_cost(snapshots_per_day, database_gb)
        yield "the snapshots' KMS key, and its requests", key_price + requests

    has_own_zone = parameters.domain != "off" and not parameters.hosted_zone_id
    yield (
        "the certificates' KMS key, and a hosted zone",
        KMS_KEY_PRICE * parameters.has_tls + HOSTED_ZONE_PRICE * has_own_zone,
    )


def estimate_snapshot_costs(
    parameters: StackParameters, snapshots_per_day: float, database_gb: float = 1
) -> Iterator[CostItem]:
    """Yield the monthly costs of storing and uploading this many snapshots a day."""
    count = (parameters.snapshot_retention_days + NONCURRENT_VERSION_DAYS) * snapshots_per_day
    yield f"{count:.0f} scheduled snapshots of {database_gb:g} GB", count * database_gb * S3_GB_PRICE
    snapshots_per_month = snapshots_per_day * HOURS_PER_MONTH / 24
    price_per_gb = CROSS_ZONE_PROBABILITY * CROSS_ZONE_GB_PRICE + UPLOAD_REQUESTS_PER_GB * S3_PUT_PRICE
    yield (
        "upload of the snapshots to S3, mostly between zones",
        snapshots_per_month * database_gb * price_per_gb,
    )


def estimate_snapshot_key_cost(snapshots_per_day: float, database_gb: float = 1) -> float:
    """Return the monthly cost of the requests with which a stack tests and uses the snapshots' KMS key.

    Each health report uploads one part, and each part of a snapshot needs a request to KMS.
    """
    parts = snapshots_per_day * HOURS_PER_MONTH / 24 * database_gb * UPLOAD_REQUESTS_PER_GB
    return MINUTES_PER_MONTH * 2 * (S3_PUT_PRICE + KMS_DECRYPT_PRICE) + parts * KMS_DECRYPT_PRICE


def estimate_monitoring_costs(parameters: StackParameters, watch_resources: Template) -> Iterator[CostItem]:
    """Yield the monthly costs of metrics, alarms, the dashboard and the scheduled functions.

    ``watch_resources`` are the resources of watch.yaml.
    """
    size = parameters.size
    all_metrics = parameters.cloudwatch_metrics == "all"
    conditions = {
        "Heals": parameters.heals_members,
        "Refreshes": parameters.refreshes_members,
        "Restarts": parameters.restarts_members,
    }
    resource_types = [
        resource["Type"]
        for resource in watch_resources.values()
        if conditions.get(resource.get("Condition"), True)
    ]

    metrics = build_metrics(build_sample_health_report(size))
    yield _build_unit_cost_item(
        "custom metrics",
        METRIC_PRICE,
        len(metrics if all_metrics else select_metrics_needed_by_alarms(metrics)),
    )
    yield _build_unit_cost_item("alarms", ALARM_PRICE, resource_types.count("AWS::CloudWatch::Alarm"))
    if all_metrics:
        yield _build_unit_cost_item(
            "dashboard", DASHBOARD_PRICE, resource_types.count("AWS::CloudWatch::Dashboard")
        )

    yield _estimate_function_cost(
        "the health function, once a minute",
        watch_resources["ClusterHealth"]["Properties"]["MemorySize"],
        MINUTES_PER_MONTH,
        REPORT_BILLED_SECONDS,
    )
    yield _estimate_function_cost(
        "the proxy function, which the health function calls",
        parameters.proxy_memory_mb,
        MINUTES_PER_MONTH,
        REPORT_BILLED_SECONDS,
    )

    check = CHECK_GIGABYTE_SECONDS
    yield (
        f"the snapshot check function, once a day: {check:g} GB-seconds",
        30 * check * LAMBDA_GB_SECOND_PRICE,
    )

    requests = (
        GETS_PER_REPORT * S3_GET_PRICE
        + LISTS_PER_REPORT * S3_LIST_PRICE
        + DECRYPTS_PER_REPORT * KMS_DECRYPT_PRICE
    )
    yield (
        "requests to S3 and KMS, and logs, of the health function",
        MINUTES_PER_MONTH
        * (requests + (LOG_BYTES_PER_REPORT + LOG_BYTES_PER_MEMBER * size) * LOG_BYTE_PRICE),
    )


def build_sample_health_report(size: int) -> HealthCheck:
    """Build a sample health report of a cluster with ``size`` members, no problems and no unknown values."""
    desired_members = [
        DesiredMember(Identity("etcd", f"etcd-{number}", f"10.0.0.{number}"), f"i-{number}")
        for number in range(1, size + 1)
    ]

    health = Health(serving=True, reachable=True, leader=1, read_seconds=0.001)
    view = tuple(
        Member(
            number,
            member.identity.name,
            (member.identity.peer_url,),
            (member.identity.client_url,),
            health=health,
        )
        for number, member in enumerate(desired_members, 1)
    )

    return build_report(
        Observations(
            "etcd",
            0.0,
            State(
                reconciled_member_lists=(tuple(map(str, desired_members)),),
                members=tuple(map(ManagedMember, desired_members)),
            ),
            ClusterView(1, view, has_quorum=True),
            voter_tests={member.id: VoterCheck(member.id, 0.002) for member in view},
            snapshot_at=0.0,
            max_snapshot_age=7200.0,
            certificate_expiry=1e9,
        )
    )


def _build_unit_cost_item(text: str, price: float, count: int) -> CostItem:
    """Build the cost item for ``count`` units at ``price`` each."""
    return f"{text}, ${price:.2f} each", count * price


def _estimate_function_cost(text: str, memory_mb: int, invocations: int, seconds: float) -> CostItem:
    """Build the cost item for a Lambda function that runs ``invocations`` times a month for ``seconds`` each."""
    gigabytes = memory_mb / 1024
    return (
        f"{text}: {seconds:g} s with {gigabytes:.2g} GB of memory",
        invocations * seconds * gigabytes * LAMBDA_GB_SECOND_PRICE,
    )
