"""Test `etcd-resize list`, and that both `list` and `status` call AWS concurrently.

The Terraform test in tests/stack lists a real cluster.
"""

from __future__ import annotations

import json
import threading
from typing import Any

import pytest

from etcd_resize_cli.diagnosis.output import cluster_list
from playground.host.waiting import wait_until
from scripts.release import read_version
from tests.support.account.clusters import add_cluster, create_account
from tests.support.account.services import ACCESS_DENIED


def test_list_prints_each_cluster_but_not_its_parent_stack(
    capsys: pytest.CaptureFixture[str],
) -> None:
    account = create_account("orders", "etcd")
    add_cluster(account, "parent").template = {"Resources": {}}
    assert account.run_command("list") == 0
    assert [line.split() for line in capsys.readouterr().out.splitlines()[1:]] == [
        [name, "eu-west-1", "1", "healthy", "3.6.17", read_version(), "10", "minutes"]
        for name in ("etcd", "orders")
    ]
    assert create_account().run_command("list") == 0
    assert capsys.readouterr().out == "There is no cluster in eu-west-1.\n"


def test_denied_region_does_not_hide_other_regions(capsys: pytest.CaptureFixture[str]) -> None:
    account = create_account("etcd")
    account.regions |= {region: create_account("far", region=region) for region in ("us-west-2", "forbidden")}
    account.regions["forbidden"].responses["describe_stacks"] = ACCESS_DENIED
    assert account.run_command("list", "--all-regions", "--json") == 1
    printed = capsys.readouterr()
    rows = [(row["region"], row["stack"], row["snapshot_age"]) for row in json.loads(printed.out)]
    assert rows == [("eu-west-1", "etcd", 600), ("us-west-2", "far", 600)]
    assert "cannot list the stacks of forbidden" in printed.err


def test_unresponsive_cluster_does_not_delay_other_clusters(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cluster_list, "FIRST_BATCH_TIMEOUT_SECONDS", 0.2)
    cloud, printed = create_account("dead", "etcd"), list[str]()

    def hang(_: str, request: dict[str, Any]) -> None:
        if request.get("FunctionName") == "dead-etcd-health":
            wait_until(
                lambda: printed.append(capsys.readouterr().out) or "healthy" in "".join(printed),
                "the other line",
            )
            raise ACCESS_DENIED

    cloud.uses_threads = True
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


@pytest.mark.parametrize(("command", "clusters", "first"), [("list", 10, 11), ("status", 1, 2)])
def test_calls_for_all_clusters_run_concurrently(command: str, clusters: int, first: int) -> None:
    """``first`` is the number of calls that discover the clusters. All other calls block until all have started."""
    cloud = create_account("etcd", *(f"etcd-{number}" for number in range(1, clusters)))
    concurrent_calls = 5 * clusters if command == "list" else 7
    barrier = threading.Barrier(concurrent_calls, timeout=30)
    cloud.uses_threads = True
    cloud.before_call = lambda operation, _: (
        operation in {"describe_stacks", "describe_stack_events", "get_template"} or barrier.wait()
    )
    assert cloud.run_command(command) == 0
    assert len(cloud.calls) == first + concurrent_calls + 2 * (command == "status"), (
        "and the template, for its kind and for its uploads"
    )
