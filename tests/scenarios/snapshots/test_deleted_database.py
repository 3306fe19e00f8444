"""Test that a snapshot does not crash an etcd that holds the only copy of a deleted database file."""

from __future__ import annotations

from dataclasses import replace

import pytest

from etcd_resize.errors import Refused
from etcd_resize.handlers.maintenance import run_maintenance_action
from etcd_resize.model.instance_status import DATABASE_FILE
from tests.support.fakes.stacks.stack import FakeStack


def test_snapshot_of_a_deleted_database_is_requested_only_from_a_version_that_survives_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = FakeStack()
    world.create_cluster(1)
    build_status = world._build_status
    monkeypatch.setattr(
        world,
        "_build_status",
        lambda identity: replace(build_status(identity), deleted_files=(DATABASE_FILE,)),
    )
    with pytest.raises(Refused, match="a snapshot could crash"):
        run_maintenance_action(world.stack(), {"action": "snapshot"}, world.budget)
    assert world.etcd.history == []
    world.etcd.versions[world.etcd.leader] = "3.6.17"
    run_maintenance_action(world.stack(), {"action": "snapshot"}, world.budget)
    assert world.etcd.history == ["snapshot etcd-1"]
