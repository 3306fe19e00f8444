"""docs/costs.md agrees with the templates and the code, and the default stays cheap."""

from __future__ import annotations

from collections import Counter

import pytest
import yaml

from etcd_resize.upkeep.health import examine
from etcd_resize.upkeep.report import HEALTHY
from etcd_resize_cli.deployment import costs as model
from etcd_resize_cli.templates import Loader
from playground.host.tools import ROOT
from scripts.pages import costs
from tests.support.fake_bucket import FakeBucket
from tests.support.fake_stack import FakeStack

MOST = 4.0
"""The most that monitoring three members may cost by default, in dollars a month."""


def test_the_page_is_what_the_template_and_the_code_make_of_it() -> None:
    assert costs.PAGE.read_text() == costs.page(), "run make costs"


def test_the_cluster_of_the_page_is_healthy() -> None:
    assert all(model.healthy(size).state == HEALTHY for size in costs.SIZES)


def test_three_members_are_monitored_for_less_than_four_dollars_a_month_by_default() -> None:
    def monitoring(metrics: str) -> float:
        rows = costs.rows(3, CloudWatchMetrics=metrics)
        return sum(dollars for _, dollars in rows[5:])

    assert monitoring("alarms") < MOST < monitoring("all")


def test_alarms_of_automatic_replacements_are_counted_only_if_these_are_on() -> None:
    def alarms(**parameters: str) -> float:
        return dict(costs.rows(3, **parameters))["alarms, $0.10 each"]

    assert alarms(HealAfterMinutes="10", RefreshDays="30") == pytest.approx(alarms() + 2 * model.ALARM)


def test_the_readme_has_the_sum() -> None:
    total = sum(dollars for _, dollars in costs.rows(3))
    assert f"about ${round(total, -1):.0f} a month" in (ROOT / "README.md").read_text()


@pytest.mark.parametrize(
    ("instance_type", "price"),
    [
        ("t4g.small", 0.0168),
        ("m7g.xlarge", 0.1632),
        ("r6i.2xlarge", 0.504),
        ("x9.large", None),
        ("t4g", None),
    ],
)
def test_the_price_of_an_instance(instance_type: str, price: float | None) -> None:
    hourly = model.hourly(instance_type)
    assert hourly == (price if price is None else pytest.approx(price))


@pytest.mark.parametrize(("rate", "count"), [("rate(1 day)", 21), ("off", 0), ("cron(0 3 * * ? *)", 0)])
def test_only_snapshots_at_a_known_rate_are_counted(rate: str, count: int) -> None:
    assert f"{count} scheduled snapshots of 1 GB" in dict(costs.rows(3, SnapshotRate=rate))


def test_hourly_snapshots_pay_for_traffic_between_zones_and_for_their_parts() -> None:
    (dollars,) = [dollars for purpose, dollars in costs.rows(3) if "between zones" in purpose]
    assert dollars == pytest.approx(9.73 + 0.47, abs=0.02)


def test_no_metric_is_sent_for_what_did_not_happen() -> None:
    """With a DefaultValue, CloudWatch charges for each zero. The page does not count these."""
    resources = yaml.load((ROOT / "watch.yaml").read_text(), Loader)["Resources"].values()  # noqa: S506 - a safe one
    (filtered,) = [
        resource["Properties"] for resource in resources if resource["Type"] == "AWS::Logs::MetricFilter"
    ]
    assert [
        transformation
        for transformation in filtered["MetricTransformations"]
        if "DefaultValue" in transformation
    ] == []


def test_a_report_asks_for_no_more_than_the_page_says(monkeypatch: pytest.MonkeyPatch) -> None:
    world = FakeStack(settings={"Tls": "on"})
    world.grown(3)
    requests: Counter[str] = Counter()
    for name in ("state", "settings", "checked", "newest", "read"):
        real = getattr(FakeBucket, name)

        def counted(self: FakeBucket, *of: str, name: str = name, real: object = real) -> object:
            requests[name] += 1
            return real(self, *of)  # type: ignore[operator]

        monkeypatch.setattr(FakeBucket, name, counted)
    assert examine(world.stack(), check_limit=1.0)
    assert requests["newest"] == model.LISTS
    assert requests["read"] == model.DECRYPTS
    assert requests.total() == model.READS + model.LISTS
