"""Test the refusals of a restore of a prefix that need no keys. The other tests run against real etcd."""

from __future__ import annotations

from pathlib import Path

import pytest

from etcd_resize.model.recovery.prefix_restore import PrefixRestorePlan
from tests.support.fakes.stacks.stack import FakeStack
from tests.support.processes.prefix_restore import RefusalError, RestoreRun


@pytest.fixture
def world() -> FakeStack:
    world = FakeStack()
    world.resize(1)
    return world


@pytest.fixture
def run(world: FakeStack, tmp_path: Path) -> RestoreRun:
    return RestoreRun(world.create_services(), tmp_path, tmp_path / "snapshot.db", b"/config/")


def test_plan_whose_comparison_is_unfinished_is_not_written(world: FakeStack, run: RestoreRun) -> None:
    run.plan = PrefixRestorePlan(world.etcd.cluster_id, 1, next_key=run.arguments["prefix"])
    with pytest.raises(RefusalError, match="do not understand this request"):
        run.write_once()


def test_silent_cluster_is_reported_before_lambda_ends_the_function(
    world: FakeStack, run: RestoreRun
) -> None:
    world.kill(1)
    world.enforce_lambda_limit()
    with world.lambda_limit.limit_invocation(), pytest.raises(RefusalError, match="no endpoint answers"):
        run.begin()
