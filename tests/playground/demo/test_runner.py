"""Test complete runs of the demo on real etcd, without CloudFormation."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any, cast

import pytest

from etcd_resize.model.urls import build_client_url
from playground.client.local import Playground
from playground.demo import report
from playground.demo.progress import render_dashboard
from playground.demo.runner import Demo
from playground.host.waiting import wait_until
from playground.load.connections import Connections
from playground.load.writer import WriterTiming
from playground.machines.machines import Machine
from tests.playground.demo.fake_playground import FakePlayground, JournalingStack

pytestmark = [pytest.mark.long, pytest.mark.integration]


class DemoHarness:
    """A harness that runs the demo on a fake playground. Each deployment waits until clients have written."""

    def __init__(self, stack: JournalingStack) -> None:
        self.cloud = FakePlayground(stack, after_deploy=lambda _: self.wait_for_writes())
        self.demo: Demo

    def __call__(self, *sizes: int, **options: Any) -> dict[str, Any]:
        """Run the demo through these cluster sizes, and return its result."""
        self.demo = Demo(cast("Playground", self.cloud), sizes, **options)
        return self.demo.run()

    def wait_for_writes(self) -> None:
        expected = self.demo.capture_display_state().writes.acked + 50
        wait_until(lambda: self.demo.capture_display_state().writes.acked >= expected, "50 more writes")

    def set_after_deploy_action(self, action: Callable[[], object]) -> None:
        """Call ``action`` at the end of each deployment, after clients have written."""

        def act(_: FakePlayground) -> None:
            self.wait_for_writes()
            action()

        self.cloud.after_deploy = act


@pytest.fixture
def run(etcd: Path, addresses: list[str], tmp_path: Path) -> Iterator[DemoHarness]:
    with ExitStack() as cleanup:
        stack = JournalingStack(etcd, tmp_path / "etcd", addresses)
        cleanup.callback(stack.stop)
        yield DemoHarness(stack)


def test_run_in_which_the_leader_leaves_succeeds_and_is_reported(run: DemoHarness, tmp_path: Path) -> None:
    result = run(1, 2, 1, leader_leaves=True)
    assert (result["ok"], result["problems"]) == (True, [])
    assert run.cloud.deployed == [
        {
            "VpcId": "vpc-1",
            "Tls": "off",
            "CloudWatchMetrics": "all",
            "StabilizationSeconds": "0",
            "ClusterSize": "1",
        },
        {"ClusterSize": "2"},
        {"ClusterSize": "1"},
    ]
    assert run.cloud.leaders == ["etcd-1", "etcd-2"]
    assert [(row["from"], row["to"], row["members"]) for row in result["steps"]] == [
        (0, 1, ["etcd-1"]),
        (1, 2, ["etcd-1", "etcd-2"]),
        (2, 1, ["etcd-1"]),
        (1, 0, []),
    ]
    assert [row["leader_moves"] for row in result["steps"]][2] >= 1
    writes = result["writes"]
    assert (writes["failed"], writes["lost"]) == (0, 0)
    assert writes["acked"] == sum(row["acked"] for row in result["steps"]) >= 150
    machines = [event["what"] for event in result["events"] if event["kind"] == "machine"]
    assert machines == ["start", "start", "stop", "stop"]
    roles = {(bar["name"], bar["role"]) for bar in result["members"]}
    # Its time as a learner may fall between two polls.
    assert roles >= {("etcd-2", "booting"), ("etcd-2", "leader")}
    assert [change["what"] for change in result["changes"]][-2:] == [
        "etcd-1 took over the leadership from etcd-2",
        "etcd-2 left the cluster",
    ]
    assert result["etcd"].startswith("3.")

    report.write_report_files(
        result, tmp_path / "demo/result.json", render_dashboard(run.demo.capture_display_state())
    )
    assert json.loads((tmp_path / "demo/result.json").read_text()) == result
    text = (tmp_path / "demo/summary.txt").read_text()
    assert "Step 4 of 4: delete the stack" in text
    assert "no write failed, and nothing was lost." in text
    assert "\x1b" not in text
    assert "An etcd cluster resized: 1 → 2 → 1" in (tmp_path / "demo/report.html").read_text()


def test_a_leader_dies_and_is_replaced(run: DemoHarness) -> None:
    result = run(3, kind="replace")
    assert result["problems"] == []
    assert [step["Replace1"] for step in run.cloud.deployed if "Replace1" in step] == ["green"]
    assert result["writes"]["retried"] > 0, "no write has noticed the dead member"
    assert (result["demo"], result["steps"][1]["members"]) == ("replace", ["etcd-1", "etcd-2", "etcd-3"])
    assert "etcd-1 left the cluster" in [change["what"] for change in result["changes"]]


def test_a_failed_deployment_ends_the_run_and_remaining_machines_are_reported(run: DemoHarness) -> None:
    run.cloud.failures = {3: "etcd-2 never started"}
    machine = Machine("i-1", "", "etcd-1", None, "running", protected=True, user_data=b"", image="")
    run.cloud.remaining_machines = [machine]
    result = run(1, 3, 5)
    assert [(row["from"], row["to"], row["ok"]) for row in result["steps"]] == [
        *((0, 1, True), (1, 3, False), (1, 0, True)),
    ]
    assert result["problems"] == [
        "The step 'grow 1 → 3' failed: etcd-2 never started",
        "1 of 4 steps were not run.",
        "The machine etcd-1 is still there (running, and protected).",
    ]
    assert result["writes"]["lost"] == 0, "the acknowledged keys are read back nevertheless"


def test_a_lost_key_is_reported(run: DemoHarness, addresses: list[str]) -> None:
    def delete_key() -> None:
        connections = Connections()
        connections._get_or_create_client(build_client_url(addresses[0])).delete(
            run.demo._writer.keys.build_key(3)
        )
        connections.close()

    run.set_after_deploy_action(delete_key)
    problems = run(1)["problems"]
    assert any(problem.startswith("1 acknowledged keys are lost, the first: /demo/") for problem in problems)


def test_a_dead_cluster_is_reported(run: DemoHarness) -> None:
    def kill() -> None:
        run.cloud.kill_member("etcd-1")
        wait_until(lambda: run.demo.capture_display_state().writes.failed > 0, "a failed write")

    run.set_after_deploy_action(kill)
    problems = "\n".join(
        run(1, timing=WriterTiming(attempt_timeout=0.2, total_timeout=0.5), settle_timeout=0.5)["problems"]
    )
    assert "there should be 1 healthy voters" in problems
    assert "acknowledged by no endpoint in time" in problems
    assert "could not be read back" in problems
