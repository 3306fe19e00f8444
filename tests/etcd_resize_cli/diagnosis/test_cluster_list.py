"""Test `etcd-resize list`, and that both `list` and `status` call AWS concurrently.

The Terraform test in tests/stack lists a real cluster.
"""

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

from etcd_resize_cli import release_files
from etcd_resize_cli.__main__ import build_parser
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.diagnosis import cluster_list
from etcd_resize_cli.subcommands import list as list_command
from etcd_resize_cli.subcommands import status as status_command
from playground.host.waiting import wait_until
from scripts.release import read_version

LATENCY_SECONDS = 0.05
NOW, TEMPLATE = datetime.now(UTC), release_files.read_template_text("template.yaml")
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
ACCESS_DENIED = ClientError({"Error": {"Code": "AccessDenied", "Message": "not here"}}, "DescribeStacks")


class FakeAccount:
    """A fake account that supports only read calls, each of which takes ``LATENCY_SECONDS``."""

    exceptions = SimpleNamespace(ResourceNotFoundException=LookupError)

    def __init__(self, *names: str, region: str = "eu-west-1") -> None:
        self.names, self.region = names, region
        self.calls: list[tuple[float, float]] = []
        self.before_call: Callable[[str, dict[str, Any]], object] = lambda *_: None

    def client(self, _: str) -> FakeAccount:
        return self

    def with_region(self, region: str) -> FakeAccount:
        return FakeAccount("far", region=region)

    def get_paginator(self, operation: str) -> Any:
        return SimpleNamespace(paginate=lambda **request: [self._call(operation, **request)])

    def __getattr__(self, operation: str) -> Any:
        return partial(self._call, operation)

    def _call(self, operation: str, **request: Any) -> Any:
        started_at = time.monotonic()
        self.before_call(operation, request)
        time.sleep(LATENCY_SECONDS)
        self.calls.append((started_at, time.monotonic()))
        if self.region == "forbidden":
            raise ACCESS_DENIED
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
                "TemplateBody": {"Resources": {}} if request.get("StackName") == "parent" else TEMPLATE
            },
            "get_template_summary": {"ResourceTypes": ["Custom::EtcdCluster"]},
            "invoke": {"Payload": SimpleNamespace(read=lambda: json.dumps(REPORT))},
            "describe_instances": {"Reservations": [{"Instances": [INSTANCE]}]},
            "describe_alarms": {"MetricAlarms": []},
            "list_rules": {"Rules": []},
            "list_stack_resources": {"StackResourceSummaries": []},
        }[operation]

    def run_command(self, *arguments: str) -> int:
        command = status_command.run if arguments[0] == "status" else list_command.run
        return command(cast("Account", self), "etcd", build_parser().parse_args(arguments))


def test_list_prints_each_cluster_but_not_its_parent_stack(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert FakeAccount("orders", "parent", "etcd").run_command("list") == 0
    assert [line.split() for line in capsys.readouterr().out.splitlines()[1:]] == [
        [name, "eu-west-1", "1", "healthy", "3.6.17", read_version(), "10", "minutes"]
        for name in ("etcd", "orders")
    ]
    assert FakeAccount().run_command("list") == 0
    assert capsys.readouterr().out == "There is no cluster in eu-west-1.\n"


def test_denied_region_does_not_hide_other_regions(capsys: pytest.CaptureFixture[str]) -> None:
    assert FakeAccount("etcd").run_command("list", "--all-regions", "--json") == 1
    printed = capsys.readouterr()
    rows = [(row["region"], row["stack"], row["snapshot_age"]) for row in json.loads(printed.out)]
    assert rows == [("eu-west-1", "etcd", 600), ("us-west-2", "far", 600)]
    assert "cannot list the stacks of forbidden" in printed.err


def test_unresponsive_cluster_does_not_delay_other_clusters(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cluster_list, "FIRST_BATCH_TIMEOUT_SECONDS", 0.2)
    cloud, printed = FakeAccount("dead", "etcd"), list[str]()

    def hang(_: str, request: dict[str, Any]) -> None:
        if request.get("FunctionName") == "dead-etcd-health":
            wait_until(
                lambda: printed.append(capsys.readouterr().out) or "healthy" in "".join(printed),
                "the other line",
            )
            raise ACCESS_DENIED

    cloud.before_call = hang
    assert cloud.run_command("list", "--profile", "work") == 1
    (line,) = capsys.readouterr().out.splitlines()
    assert line.split()[:4] == ["dead", "eu-west-1", "1", "unknown"]
    assert line.endswith("etcd-resize --stack dead --profile work status")
    assert line.index("etcd-resize") == "".join(printed).index("next")


def make_row(name: str, status: str = "CREATE_COMPLETE") -> cluster_list.ClusterRow:
    return cluster_list.ClusterRow("eu-west-1", name, status, 3, "unknown", (), "", None, "command")


def test_a_late_row_is_aligned_with_the_heading_above_it() -> None:
    table = cluster_list.Table(["eu-west-1"])
    heading, _ = table.render_rows([make_row("a")], ["a", "announced"])
    (late,) = table.render_rows([make_row("announced", "ROLLBACK_COMPLETE")], ["a", "announced"])
    assert late.index("command") == heading.index("next")
    blank, heading, late = table.render_rows([make_row("from-a-slow-region")], [])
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
    assert make_row("etcd", status).table_cells[cluster_list.TABLE_HEADER.index("health")] == shown


@pytest.mark.parametrize(("command", "clusters", "first"), [("list", 10, 11), ("status", 1, 1)])
def test_calls_for_all_clusters_run_concurrently(command: str, clusters: int, first: int) -> None:
    """``first`` is the number of calls that discover the clusters. All other calls block until all have started."""
    cloud = FakeAccount(*(f"etcd-{number}" for number in range(clusters)))
    concurrent_calls = 4 * clusters if command == "list" else 6
    barrier = threading.Barrier(concurrent_calls, timeout=30)
    cloud.before_call = lambda operation, _: (
        operation in {"describe_stacks", "get_template"} or barrier.wait()
    )
    assert cloud.run_command(command) == 0
    assert len(cloud.calls) == first + concurrent_calls + (command == "status"), (
        "and the template, for its uploads"
    )
