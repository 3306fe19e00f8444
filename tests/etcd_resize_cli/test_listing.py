"""`etcd-resize list` and `status` ask AWS side by side. tests/stack/test_terraform.py lists a real cluster."""

from __future__ import annotations

import json
import threading
import time
from collections.abc import Callable
from datetime import UTC, datetime
from functools import partial
from types import SimpleNamespace
from typing import Any, cast

import pytest
from botocore.exceptions import ClientError

from etcd_resize_cli import commands, files
from etcd_resize_cli.__main__ import parser
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.diagnosis import listing
from playground.host.waiting import wait_until
from scripts.release import version

SECONDS = 0.05
NOW, TEMPLATE = datetime.now(UTC), files.text("template.yaml")
REPORT = {
    "state": "healthy",
    "has_quorum": True,
    "wanted": 1,
    "snapshot_age": 600,
    "alarms": [],
    "managed": [{"name": "etcd-1", "address": "10.0.0.1", "instance": "i-1"}],
    "members": [
        {"id": "1", "name": "etcd-1", "endpoint": "https://10.0.0.1:2379", "version": "3.6.17"}
        | {
            "healthy": True,
            "leader": True,
            "learner": False,
            "db_size": 0,
            "quota_used": 0,
            "read_seconds": 0,
        }
    ],
}
INSTANCE = {
    "InstanceId": "i-1",
    "PrivateIpAddress": "10.0.0.1",
    "State": {"Name": "running"},
    "LaunchTime": NOW,
}
DENIED = ClientError({"Error": {"Code": "AccessDenied", "Message": "not here"}}, "DescribeStacks")


class Cloud:
    """An account that has only calls that read. Each answer takes ``SECONDS``."""

    exceptions = SimpleNamespace(ResourceNotFoundException=LookupError)

    def __init__(self, *names: str, region: str = "eu-west-1") -> None:
        self.names, self.region = names, region
        self.calls: list[tuple[float, float]] = []
        self.before: Callable[[str, dict[str, Any]], object] = lambda *_: None

    def client(self, _: str) -> Cloud:
        return self

    def in_region(self, region: str) -> Cloud:
        return Cloud("far", region=region)

    def get_paginator(self, operation: str) -> Any:
        return SimpleNamespace(paginate=lambda **asked: [self._call(operation, **asked)])

    def __getattr__(self, operation: str) -> Any:
        return partial(self._call, operation)

    def _call(self, operation: str, **asked: Any) -> Any:
        begun = time.monotonic()
        self.before(operation, asked)
        time.sleep(SECONDS)
        self.calls.append((begun, time.monotonic()))
        if self.region == "forbidden":
            raise DENIED
        stack = {
            "StackStatus": "CREATE_COMPLETE",
            "Parameters": [{"ParameterKey": "ClusterSize", "ParameterValue": "1"}],
            "Outputs": [{"OutputKey": "Provider", "OutputValue": "arn:provider"}],
        }
        return {
            "describe_regions": {
                "Regions": [{"RegionName": name} for name in (self.region, "us-west-2", "forbidden")]
            },
            "describe_stacks": {
                "Stacks": [stack | {"StackName": name, "StackId": name} for name in self.names]
            },
            "get_template": {
                "TemplateBody": {"Resources": {}} if asked.get("StackName") == "parent" else TEMPLATE
            },
            "get_template_summary": {"ResourceTypes": ["Custom::EtcdCluster"]},
            "invoke": {"Payload": SimpleNamespace(read=lambda: json.dumps(REPORT))},
            "describe_instances": {"Reservations": [{"Instances": [INSTANCE]}]},
            "describe_alarms": {"MetricAlarms": []},
            "list_rules": {"Rules": []},
            "list_stack_resources": {"StackResourceSummaries": []},
        }[operation]

    def run(self, *words: str) -> int:
        command = commands.status if words[0] == "status" else commands.list_clusters
        return command(cast("Account", self), "etcd", parser().parse_args(words))


def test_a_line_for_each_cluster_and_none_for_a_stack_that_nests_one(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert Cloud("orders", "parent", "etcd").run("list") == 0
    assert [line.split() for line in capsys.readouterr().out.splitlines()[1:]] == [
        [name, "eu-west-1", "1", "healthy", "3.6.17", version(), "10", "minutes"]
        for name in ("etcd", "orders")
    ]
    assert Cloud().run("list") == 0
    assert capsys.readouterr().out == "There is no cluster in eu-west-1.\n"


def test_a_forbidden_region_hides_no_other(capsys: pytest.CaptureFixture[str]) -> None:
    assert Cloud("etcd").run("list", "--all-regions", "--json") == 1
    printed = capsys.readouterr()
    rows = [(row["region"], row["stack"], row["snapshot_age"]) for row in json.loads(printed.out)]
    assert rows == [("eu-west-1", "etcd", 600), ("us-west-2", "far", 600)]
    assert "cannot list the stacks of forbidden" in printed.err


def test_a_cluster_that_does_not_answer_delays_no_other(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listing, "SORTING_SECONDS", 0.2)
    cloud, printed = Cloud("dead", "etcd"), list[str]()

    def hang(_: str, asked: dict[str, Any]) -> None:
        if asked.get("FunctionName") == "dead-etcd-health":
            wait_until(
                lambda: printed.append(capsys.readouterr().out) or "healthy" in "".join(printed),
                "the other line",
            )
            raise DENIED

    cloud.before = hang
    assert cloud.run("list", "--profile", "work") == 1
    (line,) = capsys.readouterr().out.splitlines()
    assert line.split()[:4] == ["dead", "eu-west-1", "1", "unknown"]
    assert line.endswith("etcd-resize --stack dead --profile work status")
    assert line.index("etcd-resize") == "".join(printed).index("next")


def make_row(name: str, status: str = "CREATE_COMPLETE") -> listing.Row:
    return listing.Row("eu-west-1", name, status, 3, "unknown", (), "", None, "command")


def test_a_late_row_is_aligned_with_the_heading_above_it() -> None:
    table = listing.Table(["eu-west-1"])
    heading, _ = table.render([make_row("a")], ["a", "announced"])
    (late,) = table.render([make_row("announced", "ROLLBACK_COMPLETE")], ["a", "announced"])
    assert late.index("command") == heading.index("next")
    blank, heading, late = table.render([make_row("from-a-slow-region")], [])
    assert (blank, late.index("command")) == ("", heading.index("next"))


@pytest.mark.parametrize(
    ("status", "shown"),
    [
        ("ROLLBACK_COMPLETE", "create-failed"),
        ("CREATE_IN_PROGRESS", "creating"),
        ("UPDATE_COMPLETE", "unknown"),
    ],
)
def test_a_stack_without_a_cluster_shows_its_state(status: str, shown: str) -> None:
    assert make_row("etcd", status).texts[listing.HEAD.index("health")] == shown


@pytest.mark.parametrize(("command", "clusters", "first"), [("list", 10, 11), ("status", 1, 1)])
def test_all_calls_about_all_clusters_are_under_way_together(command: str, clusters: int, first: int) -> None:
    """``first``: the calls that find the clusters. Each other call is answered only when all of them have begun."""
    cloud = Cloud(*(f"etcd-{number}" for number in range(clusters)))
    together = 4 * clusters if command == "list" else 6
    barrier = threading.Barrier(together, timeout=30)
    cloud.before = lambda operation, _: operation in {"describe_stacks", "get_template"} or barrier.wait()
    assert cloud.run(command) == 0
    assert len(cloud.calls) == first + together + (command == "status"), "and the template, for its uploads"
