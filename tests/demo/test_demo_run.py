"""Whole runs of the demo on real etcd, without CloudFormation."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any, cast

import pytest

from etcd_resize.model.membership import client_url
from playground.client.local import Playground
from playground.demo import report
from playground.demo.run import Demo
from playground.demo.view import draw
from playground.host.waiting import wait_until
from playground.load.connections import Connections
from playground.load.writer import Timing
from playground.machines.machines import Machine
from tests.demo.hand_made_cloud import HandMadeCloud, RecordedStack

pytestmark = pytest.mark.integration


class Run:
    """A demo on a hand-made cloud. Each deployment waits until clients have written."""

    def __init__(self, stack: RecordedStack) -> None:
        self.cloud = HandMadeCloud(stack, before_answer=lambda _: self.wait_for_writes())
        self.demo: Demo

    def __call__(self, *sizes: int, **options: Any) -> dict[str, Any]:
        """The result of a run through these sizes."""
        self.demo = Demo(cast("Playground", self.cloud), sizes, **options)
        return self.demo.run()

    def wait_for_writes(self) -> None:
        expected = self.demo.frame().writes.acked + 50
        wait_until(lambda: self.demo.frame().writes.acked >= expected, "50 more writes")

    def before_answer(self, action: Callable[[], object]) -> None:
        """Do this at the end of each deployment, after clients have written."""

        def act(_: HandMadeCloud) -> None:
            self.wait_for_writes()
            action()

        self.cloud.before_answer = act


@pytest.fixture
def run(etcd: Path, addresses: list[str], tmp_path: Path) -> Iterator[Run]:
    with ExitStack() as ending:
        stack = RecordedStack(etcd, tmp_path / "etcd", addresses)
        ending.callback(stack.stop)
        yield Run(stack)


def test_a_successful_run_with_a_leader_that_leaves(run: Run, tmp_path: Path) -> None:
    result = run(1, 2, 1, leader_leaves=True)
    assert (result["ok"], result["problems"]) == (True, [])
    assert run.cloud.deployed == [
        {"VpcId": "vpc-1", "Tls": "off", "CloudWatchMetrics": "all", "ClusterSize": "1"},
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
    assert roles >= {("etcd-2", "booting"), ("etcd-2", "leader")}  # it can be a learner between two looks
    assert result["etcd"].startswith("3.")

    report.write(result, tmp_path / "demo/result.json", draw(run.demo.frame()))
    assert json.loads((tmp_path / "demo/result.json").read_text()) == result
    text = (tmp_path / "demo/summary.txt").read_text()
    assert "Step 4 of 4: delete the stack" in text
    assert "no write failed, and nothing was lost." in text
    assert "\x1b" not in text
    assert "An etcd cluster resized: 1 → 2 → 1" in (tmp_path / "demo/report.html").read_text()


@pytest.mark.ci
def test_a_leader_dies_and_is_replaced(run: Run) -> None:
    result = run(3, kind="replace")
    assert result["problems"] == []
    assert [step["Replace1"] for step in run.cloud.deployed if "Replace1" in step] == ["green"]
    assert result["writes"]["retried"] > 0, "no write has noticed the dead member"
    assert (result["demo"], result["steps"][1]["members"]) == ("replace", ["etcd-1", "etcd-2", "etcd-3"])


def test_a_failed_deployment_ends_the_run_and_remaining_machines_are_reported(run: Run) -> None:
    run.cloud.failures = {3: "etcd-2 never started"}
    machine = Machine("i-1", "", "etcd-1", None, "running", protected=True, user_data=b"", image="")
    run.cloud.remaining = [machine]
    result = run(1, 3, 5)
    assert [(row["from"], row["to"], row["ok"]) for row in result["steps"]] == [
        *((0, 1, True), (1, 3, False), (1, 0, True)),
    ]
    assert result["problems"] == [
        "The step 'grow 1 → 3' failed: etcd-2 never started",
        "1 of 4 steps were not made.",
        "The machine etcd-1 is still there (running, and protected).",
    ]
    assert result["writes"]["lost"] == 0, "the acknowledged keys are read back nevertheless"


def test_a_lost_key_is_reported(run: Run, addresses: list[str]) -> None:
    def delete_key() -> None:
        connections = Connections()
        connections._client(client_url(addresses[0])).delete(run.demo._writer.keys.key(3))
        connections.close()

    run.before_answer(delete_key)
    problems = run(1)["problems"]
    assert any(problem.startswith("1 acknowledged keys are lost, the first: /demo/") for problem in problems)


def test_a_dead_cluster_is_reported(run: Run) -> None:
    def kill() -> None:
        run.cloud.kill_member("etcd-1")
        wait_until(lambda: run.demo.frame().writes.failed > 0, "a failed write")

    run.before_answer(kill)
    problems = "\n".join(run(1, timing=Timing(attempt=0.2, patience=0.5), settle=0.5)["problems"])
    assert "there should be 1 healthy voters" in problems
    assert "acknowledged by no endpoint in time" in problems
    assert "could not be read back" in problems
