"""Writes docs/costs.md: what a cluster costs per month, with the template's defaults.

.venv/bin/python -m scripts.pages.costs
"""

from __future__ import annotations

from collections.abc import Sequence

import yaml

from etcd_resize_cli.deployment import costs
from etcd_resize_cli.templates import Loader
from playground.host.tools import ROOT

PAGE = ROOT / "docs/costs.md"
SIZES = (3, 7)

HEAD = """\
<a id="what-it-costs-to-look-after-a-cluster"></a><a id="what-a-cluster-costs"></a>

# Costs

`make costs` calculates these monthly list prices of us-east-1 from the templates.
"""
NOT_COUNTED = f"""
Not included:

- Each member costs ${costs.ADDRESS:.2f} more if it has a public IPv4 address.
- AWS rotates the KMS key each year. Each of the first two rotations adds ${costs.ROTATION:.2f} a month.
- Traffic between availability zones costs ${costs.BETWEEN_ZONES:.2f} per gigabyte: writes, and reads from another zone.
"""
MORE = """
<a id="cloudwatchmetricsalarms-the-default"></a>\
<a id="cloudwatchmetricsall-also-the-figures-of-each-member-and-a-dashboard"></a>

## CloudWatchMetrics=all

By default, CloudWatch receives a metric only while it can make an alarm fire. With `all`, the metrics and a
dashboard cost ${:.2f} for {} members, and ${:.2f} for {}.
"""


def rows(size: int, **parameters: str) -> list[costs.Row]:
    """What a cluster of this size costs, with these parameters."""
    whole, watch = (
        yaml.load((ROOT / name).read_text(encoding="utf-8"), Loader)  # noqa: S506 - a SafeLoader
        for name in ("template.yaml", "watch.yaml")
    )
    defaults = {name: str(parameter.get("Default", "")) for name, parameter in whole["Parameters"].items()}
    chosen = {**defaults, "ClusterSize": str(size), **parameters}
    return [*costs.members(chosen), *costs.monitoring(chosen, whole["Resources"], watch["Resources"])]


def page() -> str:
    """The whole page."""
    default = [rows(size) for size in SIZES]
    more = [
        [row for row in rows(size, CloudWatchMetrics="all") if row not in rows_of_default]
        for size, rows_of_default in zip(SIZES, default, strict=True)
    ]
    few, many = (sum(dollars for _, dollars in column) for column in more)
    return f"{HEAD}\n{_table(default)}{NOT_COUNTED}{MORE.format(few, SIZES[0], many, SIZES[1])}"


def _table(columns: Sequence[Sequence[costs.Row]]) -> str:
    sums = [("**sum**", sum(dollars for _, dollars in column)) for column in columns]
    lines = [
        ["", *(f"{size} members" for size in SIZES)],
        ["---"] * (len(SIZES) + 1),
        *(
            [row[0][0], *(f"${dollars:.2f}" for _, dollars in row)]
            for row in (*zip(*columns, strict=True), sums)
        ),
    ]
    return "".join(f"| {' | '.join(line)} |\n" for line in lines)


if __name__ == "__main__":
    PAGE.write_text(page(), encoding="utf-8")
