"""Estimates what a cluster costs per month, from the templates and the stack's parameters. PURE.

The alarms, the dashboard and the functions come from the templates. The metrics are those that the health report of a
healthy cluster sends. The prices are AWS's list prices of us-east-1, before its free tier.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, TypeAlias

from etcd_resize.model.membership import ClusterView, DesiredMember, Health, Identity, Member, Tried
from etcd_resize.model.records import ManagedMember, State
from etcd_resize.upkeep.report import (
    INTERVALS,
    Observations,
    Report,
    alarming,
    as_metrics,
    judge,
    snapshot_limit,
)

HOURS = 730
"""Hours of a month, as AWS counts them."""
MINUTES = HOURS * 60

INSTANCES = {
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
"""Price per hour of the size ``large``, by family."""
SIZES = {"nano": 1 / 16, "micro": 1 / 8, "small": 1 / 4, "medium": 1 / 2, "large": 1, "xlarge": 2}
"""Price of a size, as a multiple of ``large``. ``2xlarge`` costs twice as much as ``xlarge``, and so on."""
VOLUME, STORED = 0.08, 0.023
"""Price of a gigabyte per month: on a gp3 volume, and in S3."""
KEY, ZONE = 1.00, 0.50
"""Price per month of a KMS key, and of a hosted zone."""
ROTATION = 1.00
"""What each of the first two yearly rotations adds to the price of a KMS key."""
ADDRESS = 0.005 * HOURS
"""Price per month of a public IPv4 address."""
BETWEEN_ZONES = 0.02
"""Price of a gigabyte that goes from one availability zone to another. Each side pays half of it."""
OTHER_ZONE = 2 / 3
"""How often the member that sends a snapshot is in another zone than the function, with three zones."""
PARTS = 1024 / 8 + 2
"""Requests for an upload of 1 GB: the parts of 8 MiB, the start and the end."""
KEPT_DAYS = 7
"""How many days S3 keeps an expired snapshot as an older version."""
METRIC, ALARM, DASHBOARD = 0.30, 0.10, 3.00
"""Price per month of a custom metric, of each metric that an alarm watches, and of a dashboard."""
GIGABYTE_SECOND = 0.0000133334
"""Price of a gigabyte-second of a function on arm64. An invocation costs as much as 0.015 gigabyte-seconds."""
READ, WRITE, LIST, DECRYPT = 0.0004 / 1000, 0.005 / 1000, 0.005 / 1000, 0.03 / 10_000
"""Price of a request: GetObject, PutObject and ListObjectsV2 of S3, and Decrypt of KMS."""
LOGGED = 0.50 / 10**9
"""Price of a byte in CloudWatch Logs."""

READS, LISTS, DECRYPTS = 5, 1, 2
"""How many of these requests one health report makes. A test counts them."""
REPORT_SECONDS = 1.0
"""How many seconds Lambda charges at most for one report."""
CHECK_GIGABYTE_SECONDS = 180.0
"""What Lambda charges at most for the check of a snapshot of 1 GB. With less memory, the check takes longer."""
REPORT_BYTES, MEMBER_BYTES = 1700, 900
"""How many bytes one report logs at most, and how many each member adds to it. A test measures them."""

Template: TypeAlias = Mapping[str, Any]
Row: TypeAlias = tuple[str, float]
"""What is paid for, and its dollars per month."""


def hourly(instance_type: str) -> float | None:
    """Price of an instance per hour; None if it is not known here."""
    family, _, size = instance_type.strip().partition(".")
    factor = SIZES.get(size)
    if factor is None and size.removesuffix("xlarge").isdecimal():
        factor = 2.0 * int(size.removesuffix("xlarge"))
    return INSTANCES[family] * factor if family in INSTANCES and factor else None


def members(parameters: Mapping[str, str]) -> Iterator[Row]:
    """The costs of the members and their data, with snapshots of 1 GB."""
    size, instance = int(parameters["ClusterSize"]), parameters["InstanceType"]
    price = (hourly(instance) or 0.0) * HOURS
    yield f"instances, `{instance}`, ${price:.2f} each", size * price
    volume = int(parameters["VolumeSize"]) * VOLUME
    yield f"volumes of {parameters['VolumeSize']} GiB, ${volume:.2f} each", size * volume
    limit = snapshot_limit(parameters["SnapshotRate"], 0)
    daily = 86400 * INTERVALS / limit if limit else 0
    count = (int(parameters["SnapshotRetentionDays"]) + KEPT_DAYS) * daily
    yield f"{count:.0f} scheduled snapshots of 1 GB", count * STORED
    sent = daily * HOURS / 24
    yield "their upload to S3, mostly between zones", sent * (OTHER_ZONE * BETWEEN_ZONES + PARTS * WRITE)
    yield "a KMS key and a hosted zone", KEY + ZONE


def monitoring(parameters: Mapping[str, str], whole: Template, watch: Template) -> Iterator[Row]:
    """The costs of monitoring. ``whole`` and ``watch``: the resources of template.yaml and of watch.yaml."""
    size, all_metrics = int(parameters["ClusterSize"]), parameters["CloudWatchMetrics"] == "all"
    automatic = {"Heals": "HealAfterMinutes", "Refreshes": "RefreshDays"}
    off = {condition for condition, name in automatic.items() if parameters.get(name, "0") == "0"}
    kinds = [resource["Type"] for resource in watch.values() if resource.get("Condition") not in off]
    sent = as_metrics(healthy(size))
    yield _counted("custom metrics", METRIC, len(sent if all_metrics else alarming(sent)))
    yield _counted("alarms", ALARM, kinds.count("AWS::CloudWatch::Alarm"))
    if all_metrics:
        yield _counted("dashboard", DASHBOARD, kinds.count("AWS::CloudWatch::Dashboard"))
    yield _function("health report each minute", watch["ClusterHealth"], MINUTES, REPORT_SECONDS)
    yield _function("function in the VPC for this report", whole["Inside"], MINUTES, REPORT_SECONDS)
    check = CHECK_GIGABYTE_SECONDS
    yield f"daily check of a snapshot: {check:g} GB-seconds", 30 * check * GIGABYTE_SECOND
    requests = READS * READ + LISTS * LIST + DECRYPTS * DECRYPT
    yield (
        "requests and logs of the report",
        MINUTES * (requests + (REPORT_BYTES + MEMBER_BYTES * size) * LOGGED),
    )


def healthy(size: int) -> Report:
    """The report of a cluster that has no problems and no unknown values."""
    listed = [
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
        for number, member in enumerate(listed, 1)
    )
    return judge(
        Observations(
            "etcd",
            0.0,
            State(accepted=(tuple(map(str, listed)),), members=tuple(map(ManagedMember, listed))),
            ClusterView(1, view, has_quorum=True),
            tried={member.id: Tried(member.id, 0.002) for member in view},
            snapshot_at=0.0,
            snapshot_limit=7200.0,
            shown_until=1e9,
        )
    )


def _counted(text: str, price: float, count: int) -> Row:
    return f"{text}, ${price:.2f} each", count * price


def _function(text: str, function: Template, times: int, seconds: float) -> Row:
    gigabytes = function["Properties"]["MemorySize"] / 1024
    return f"{text}: {seconds:g} s of {gigabytes:.2g} GB", times * seconds * gigabytes * GIGABYTE_SECOND
