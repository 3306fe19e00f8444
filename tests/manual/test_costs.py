"""Check that docs/reference/costs.md agrees with the templates and the code, and that the defaults stay cheap."""

from __future__ import annotations

from collections import Counter

import pytest
import yaml

from etcd_resize.handlers.health import check_cluster_health
from etcd_resize.model.health.report import HEALTHY
from etcd_resize_cli.deployment.messages import costs as model
from etcd_resize_cli.templates import TemplateLoader
from playground.host.tools import ROOT
from scripts.pages import costs
from tests.support.fakes.services.bucket import FakeBucket
from tests.support.fakes.stacks.named_stack import NamedStack

MAX_MONITORING_DOLLARS_PER_MONTH = 4.0
"""The most that monitoring three members may cost with the default settings."""


def test_costs_page_is_up_to_date() -> None:
    assert costs.PAGE_FILE.read_text() == costs.render_page(), "run make costs"


def test_cost_model_assumes_a_healthy_cluster() -> None:
    assert all(model.build_sample_health_report(size).state == HEALTHY for size in costs.CLUSTER_SIZES)


def test_three_members_are_monitored_for_less_than_four_dollars_a_month_by_default() -> None:
    def sum_monitoring_cost(metrics: str) -> float:
        rows = costs.estimate_costs(3, CloudWatchMetrics=metrics)
        return sum(dollars for _, dollars in rows[6:])

    assert sum_monitoring_cost("alarms") < MAX_MONITORING_DOLLARS_PER_MONTH < sum_monitoring_cost("all")


def test_automatic_replacement_alarms_are_counted_only_if_enabled() -> None:
    def get_alarm_cost(**parameters: str) -> float:
        return dict(costs.estimate_costs(3, **parameters))["alarms, $0.10 each"]

    assert get_alarm_cost(RestartMembers="off") == pytest.approx(get_alarm_cost() - model.ALARM_PRICE)
    assert get_alarm_cost(HealAfterMinutes="10", RefreshDays="30") == pytest.approx(
        get_alarm_cost() + 2 * model.ALARM_PRICE
    )


def test_readme_states_the_total_cost() -> None:
    total = sum(dollars for _, dollars in costs.estimate_costs(3))
    assert f"about ${total:.0f} a month" in (ROOT / "README.md").read_text()

    small = sum(dollars for _, dollars in costs.estimate_costs(3, 0.02))
    assert f"${small:.0f} with Patroni's 20 MB" in (ROOT / "README.md").read_text()


@pytest.mark.parametrize(("database", "database_gb"), [("20 MB, as with Patroni", 0.02), ("1 GB", 1)])
def test_snapshots_page_states_the_costs_of_each_schedule(database: str, database_gb: float) -> None:
    def estimate_total(rate: str, **parameters: str) -> float:
        items = costs.estimate_costs(3, database_gb, SnapshotRate=rate, **parameters)
        return sum(dollars for _, dollars in items)

    totals = [
        estimate_total("rate(1 hour)"),
        estimate_total("rate(1 hour)", SnapshotRetentionDays="90"),
        estimate_total("rate(1 hour)", SnapshotRetentionDays="365"),
        estimate_total("rate(15 minutes)"),
        estimate_total("rate(5 minutes)"),
        estimate_total("rate(5 minutes)", SnapshotRetentionDays="1"),
    ]
    prices = [total - estimate_total("off") for total in totals]
    cells = [f"${price:.2f}" if price < 10 else f"${price:.0f}" for price in prices]

    assert f"| {database} | {' | '.join(cells)} |" in (ROOT / "docs/guides/snapshots.md").read_text()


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
def test_hourly_price_is_derived_from_instance_type(instance_type: str, price: float | None) -> None:
    hourly = model.get_hourly_price(instance_type)
    assert hourly == (price if price is None else pytest.approx(price))


@pytest.mark.parametrize(("rate", "count"), [("rate(1 day)", 21), ("off", 0), ("cron(0 3 * * ? *)", 0)])
def test_only_snapshots_at_a_known_rate_are_counted(rate: str, count: int) -> None:
    assert f"{count} scheduled snapshots of 1 GB" in dict(costs.estimate_costs(3, SnapshotRate=rate))


def test_hourly_snapshot_cost_includes_cross_zone_traffic_and_upload_parts() -> None:
    (dollars,) = [dollars for purpose, dollars in costs.estimate_costs(3) if "between zones" in purpose]
    assert dollars == pytest.approx(9.73 + 0.47, abs=0.02)


def test_metric_filter_has_no_default_value() -> None:
    """With a DefaultValue, CloudWatch charges for each zero, which the page does not include."""
    resources = yaml.load((ROOT / "watch.yaml").read_text(), TemplateLoader)["Resources"].values()  # noqa: S506 - a safe one
    (filtered,) = [
        resource["Properties"] for resource in resources if resource["Type"] == "AWS::Logs::MetricFilter"
    ]
    assert [
        transformation
        for transformation in filtered["MetricTransformations"]
        if "DefaultValue" in transformation
    ] == []


def test_health_report_makes_as_many_requests_as_the_cost_model_assumes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    stack = NamedStack(settings={"Tls": "on"})
    stack.resize(3)
    requests: Counter[str] = Counter()
    for name in (
        "read_state",
        "read_settings",
        "read_snapshot_check_result",
        "find_newest_snapshot",
        "read_pki_object",
        "read_health_history",
        "read_publication",
    ):
        real = getattr(FakeBucket, name)

        def count_request(self: FakeBucket, *arguments: str, name: str = name, real: object = real) -> object:
            requests[name] += 1
            return real(self, *arguments)  # type: ignore[operator]

        monkeypatch.setattr(FakeBucket, name, count_request)
    assert check_cluster_health(stack.stack(), max_check_age=1.0)
    assert requests["find_newest_snapshot"] == model.LISTS_PER_REPORT
    assert requests["read_pki_object"] == model.DECRYPTS_PER_REPORT
    assert requests.total() == model.GETS_PER_REPORT + model.LISTS_PER_REPORT
