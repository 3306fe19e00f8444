"""Test that the fake CloudFormation sends ``OldResourceProperties`` as AWS does, because rollbacks depend on them."""

from __future__ import annotations

from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any

import pytest

from etcd_resize.engine.services import Attributes
from tests.support.fakes.stacks.stack import FakeStack


@dataclass
class EventRecordingStack(FakeStack):
    """A stack that keeps the events of each logical ID."""

    sent_events: dict[str, list[dict[str, Any]]] = field(default_factory=dict)

    def dispatch_event(self, event: dict[str, Any], budget: float = 0) -> Attributes:
        self.sent_events.setdefault(event["LogicalResourceId"], []).append(event)
        return super().dispatch_event(event, budget)


@pytest.mark.parametrize("logical_id", ["Settings", "Cluster"])
def test_each_update_and_rollback_has_the_properties_of_the_previous_event(logical_id: str) -> None:
    world = EventRecordingStack()
    world.resize(1)
    world.install_error = "no such package"
    assert not world.deploy(3).ok
    world.install_error = ""
    world.resize(2)
    world.delete()
    creation, *updates, deletion = world.sent_events[logical_id]
    assert "OldResourceProperties" not in creation | deletion
    assert len(updates) >= 3
    for previous, update in pairwise([creation, *updates]):
        assert update["OldResourceProperties"] == previous["ResourceProperties"]


def test_replacement_has_the_properties_of_the_replaced_member() -> None:
    world = EventRecordingStack()
    world.resize(1)
    world.resize(1, Replace1="green")
    creation, replacement, _ = world.sent_events["Member"]
    assert replacement["OldResourceProperties"] == creation["ResourceProperties"]


def test_retry_by_lambda_has_the_same_old_properties() -> None:
    world = EventRecordingStack()
    members = world.create_cluster(2)
    for _ in range(2):
        world.send_cluster_event(members[:1], "shrink")
    _, shrink, retry = world.sent_events["Cluster"]
    assert shrink["OldResourceProperties"]["Members"] == retry["OldResourceProperties"]["Members"] == members
