"""Generate docs/reference/costs.md, which lists the monthly costs of a cluster with the template's defaults.

.venv/bin/python -m scripts.pages.costs
"""

from __future__ import annotations

from collections.abc import Sequence

import yaml

from etcd_resize_cli.deployment.messages import costs
from etcd_resize_cli.stack_parameters import StackParameters
from etcd_resize_cli.templates import TemplateLoader
from playground.host.tools import ROOT

PAGE_FILE = ROOT / "docs/reference/costs.md"
CLUSTER_SIZES = (3, 5, 7)
CROSS_REGION_GB_PRICE, NAT_GB_PRICE = 0.02, 0.045
MAX_KMS_KEY_PRICE = costs.KMS_KEY_PRICE + 2 * costs.KMS_ROTATION_PRICE
"""The monthly price of a key after its second rotation. Later rotations are free."""
COPY_RETENTION_DAYS = 15
"""How long the lifecycle rule in snapshots.md keeps a copy, including a day as a noncurrent version."""
HOURLY_COPIES_PRICE = (
    costs.HOURS_PER_MONTH * CROSS_REGION_GB_PRICE + COPY_RETENTION_DAYS * 24 * costs.S3_GB_PRICE
)

PAGE_HEADER = """\
# Costs

These monthly estimates are for the default parameters and a database of 1 GB, at AWS's list prices for us-east-1
without the free tier. [A preview](../guides/resizing.md#preview-a-change) estimates the costs of your own parameters.
"""
EXCLUDED_COSTS_SECTION = f"""
The number of stored snapshots follows from `SnapshotRate` and `SnapshotRetentionDays`, plus the \
{costs.NONCURRENT_VERSION_DAYS} days for which S3 keeps
an expired snapshot. [The guide](../guides/snapshots.md#take-snapshots-more-often) \
prices other intervals, retentions and sizes.

## What is not included

- Each member costs ${costs.PUBLIC_IPV4_PRICE:.2f} more a month if it has a public IPv4 address.
- With `SnapshotCopyBucket` in another region, copies that are kept for two weeks add ${HOURLY_COPIES_PRICE:.0f}.
- If the snapshots reach S3 through a NAT gateway instead of an endpoint, they add \
${costs.HOURS_PER_MONTH * NAT_GB_PRICE:.0f}.
- A KMS key costs ${costs.KMS_KEY_PRICE:.0f} to ${MAX_KMS_KEY_PRICE:.0f} a month, \
because each of its first two rotations adds ${costs.KMS_ROTATION_PRICE:.0f}. AWS rotates the stack's keys
  each year, and the table has their first year's price. Each key of your own costs extra, and so does the key
  of a deleted stack until you [purge it](../incidents/deleted-stack.md#purge).
- Traffic between availability zones costs ${costs.CROSS_ZONE_GB_PRICE:.2f} per gigabyte. \
This applies to each write, which etcd
  replicates to the other zones, and to each read by a client in another zone.
"""
ALL_METRICS_SECTION = """
## CloudWatchMetrics=all

CloudWatch charges for a custom metric only in the hours in which it receives values. By default, the stack sends
most metrics only while their value can make an alarm fire, so they cost nothing in a healthy cluster.

With `CloudWatchMetrics=all`, the stack always sends all metrics, and creates a dashboard.
Together, they cost ${totals[0]:.2f} a month for {sizes[0]} members, ${totals[1]:.2f} for {sizes[1]}, \
and ${totals[2]:.2f} for {sizes[2]}.
"""


def estimate_costs(size: int, database_gb: float = 1, /, **parameters: str) -> list[costs.CostItem]:
    """Return the monthly cost items of a cluster with this size and these parameters."""
    main_template, watch_template = (
        yaml.load((ROOT / name).read_text(encoding="utf-8"), TemplateLoader)  # noqa: S506 - a SafeLoader
        for name in ("template.yaml", "watch.yaml")
    )
    defaults = {
        name: str(parameter.get("Default", "")) for name, parameter in main_template["Parameters"].items()
    }
    values = StackParameters({**defaults, "ClusterSize": str(size), **parameters})
    return [
        *costs.estimate_member_and_snapshot_costs(values, database_gb),
        *costs.estimate_monitoring_costs(values, watch_template["Resources"]),
    ]


def render_page() -> str:
    """Return the Markdown text of docs/reference/costs.md."""
    default_costs = [estimate_costs(size) for size in CLUSTER_SIZES]
    extra_costs = [
        [row for row in estimate_costs(size, CloudWatchMetrics="all") if row not in rows_of_default]
        for size, rows_of_default in zip(CLUSTER_SIZES, default_costs, strict=True)
    ]
    extra_totals = [sum(dollars for _, dollars in column) for column in extra_costs]
    all_metrics = ALL_METRICS_SECTION.format(totals=extra_totals, sizes=CLUSTER_SIZES)
    return f"{PAGE_HEADER}\n{_render_table(default_costs)}{EXCLUDED_COSTS_SECTION}{all_metrics}"


def _render_table(columns: Sequence[Sequence[costs.CostItem]]) -> str:
    totals = [("**total**", sum(dollars for _, dollars in column)) for column in columns]
    lines = [
        ["Item", *(f"{size} members" for size in CLUSTER_SIZES)],
        ["---"] * (len(CLUSTER_SIZES) + 1),
        *(
            [row[0][0], *(f"${dollars:.2f}" for _, dollars in row)]
            for row in (*zip(*columns, strict=True), totals)
        ),
    ]
    return "".join(f"| {' | '.join(line)} |\n" for line in lines)


if __name__ == "__main__":
    PAGE_FILE.write_text(render_page(), encoding="utf-8")
