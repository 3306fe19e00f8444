"""Test that an adopted cluster stays the stack's own, and that an old host is never taken for that cluster."""

from __future__ import annotations

from dataclasses import replace

import pytest

from etcd_resize.errors import EtcdResizeError, Retryable
from etcd_resize.handlers.health import check_cluster_health
from etcd_resize.handlers.maintenance import run_maintenance_action
from etcd_resize.model.health.split_brain import choose_reference_probe
from etcd_resize.model.membership import ClusterView, Member
from etcd_resize.model.probes.endpoints import Probe
from tests.support.fakes.services.etcd import SERVING, FakeGateway
from tests.support.fakes.stacks.failure_scenarios import store_properties
from tests.support.fakes.stacks.stack import FakeStack

OLD_URL, OWN_URL = "http://10.9.0.1:2379", "http://10.0.0.2:2379"


class AdoptingStack(FakeStack):
    """A stack whose only member has joined a cluster with one old member."""

    def __init__(self) -> None:
        super().__init__(existing={"old": "10.9.0.1"})
        self.old_member = self.etcd.members[0]
        self.resize(1)

    def remove_old_member(self) -> None:
        self.etcd.members.remove(self.old_member)

    def adopt(self) -> None:
        self.remove_old_member()
        self.resize(1, ExistingEndpoints="")

    def leave_only_the_old_host(self) -> None:
        """Let the old host answer with the cluster's ID, but without the stack's member, which is lost."""
        self.etcd.members = [self.old_member]

    def sees_a_cluster(self) -> bool:
        report = check_cluster_health(self.stack())
        assert report
        return report.view is not None


@pytest.mark.parametrize("urls", [OLD_URL, OWN_URL])
def test_existing_endpoints_is_refused_after_an_adoption(urls: str) -> None:
    world = AdoptingStack()
    world.adopt()
    refused = world.deploy(1, ExistingEndpoints=urls)
    assert refused.status == "UPDATE_ROLLBACK_COMPLETE"
    assert refused.reason.endswith(': set ExistingEndpoints=""')
    assert not world.stack().settings.endpoints


def test_existing_endpoints_is_refused_if_only_the_old_host_answers() -> None:
    world = AdoptingStack()
    world.adopt()
    world.leave_only_the_old_host()
    assert "cannot verify ExistingEndpoints" in world.deploy(1, ExistingEndpoints=OLD_URL).reason


def test_cluster_is_handed_over_only_to_its_other_voters() -> None:
    world = FakeStack()
    world.resize(1)
    heir = Member(7, "heir", ("http://10.9.0.7:2380",), ("http://10.9.0.7:2379",), is_learner=True)
    world.etcd.members.append(heir)
    assert not world.deploy(1, ExistingEndpoints=heir.client_urls[0]).ok
    world.etcd.members[-1] = replace(heir, is_learner=False)
    refused = world.deploy(1, ExistingEndpoints=f"{heir.client_urls[0]},{OLD_URL}")
    assert refused.reason.endswith(f"To hand the cluster over, set it to {heir.client_urls[0]}")
    world.resize(1, ExistingEndpoints=f"{heir.client_urls[0]}/")
    world.delete()
    assert world.list_member_names() == ["heir"]


def test_adoption_rolls_back() -> None:
    world = AdoptingStack()
    world.remove_old_member()
    world.install_error = "no space left"
    assert world.deploy(2, ExistingEndpoints="").status == "UPDATE_ROLLBACK_COMPLETE"
    assert world.stack().settings.endpoints == (OLD_URL,)
    world.resize(1, ExistingEndpoints="")


def test_stack_that_release_0_8_has_disowned_is_updated_with_a_warning() -> None:
    world = AdoptingStack()
    world.adopt()
    store_properties(world, ExistingEndpoints=OLD_URL)
    warnings = world.send_settings_event(Release="99.0.0")["Warnings"]
    assert warnings.endswith("Run: etcd-resize deploy ExistingEndpoints= --stack etcd")
    assert world.send_settings_event(ExistingEndpoints="")["Warnings"] == "none"


@pytest.mark.parametrize("has_adopted", [True, False])
def test_old_host_with_the_same_cluster_id_is_not_taken_for_the_cluster(*, has_adopted: bool) -> None:
    world = AdoptingStack()
    if has_adopted:
        world.adopt()
        store_properties(world, ExistingEndpoints=OLD_URL)
    else:
        world.remove_old_member()
        assert world.sees_a_cluster()
    world.leave_only_the_old_host()
    snapshots = [*world.bucket.snapshots]
    assert not world.sees_a_cluster()
    with pytest.raises(EtcdResizeError):
        run_maintenance_action(world.stack(), {"action": "snapshot"}, 60)
    assert not world.deploy(1, Replace1="green", StabilizationSeconds="6").ok
    assert (world.bucket.snapshots, world.list_member_names()) == (snapshots, ["old"])


def test_member_that_the_owner_of_the_cluster_has_removed_can_be_replaced() -> None:
    world = AdoptingStack()
    assert world.sees_a_cluster()
    world.leave_only_the_old_host()
    assert world.sees_a_cluster()
    with pytest.raises(EtcdResizeError, match="has none of the stack's members"):
        run_maintenance_action(world.stack(), {"action": "snapshot"}, 60)
    world.resize(1, Replace1="green")
    assert world.list_member_names() == ["etcd-1", "old"]


def test_other_cluster_at_the_old_host_is_not_contacted_for_the_stack() -> None:
    world = AdoptingStack()
    world.leave_only_the_old_host()
    world.etcd.cluster_id += 1
    stack = world.stack()
    with pytest.raises(Retryable, match="no endpoint answers"):
        stack.connect(stack.state).view()


def test_joined_stack_cannot_change_its_endpoints_to_another_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    world, foreign_url = AdoptingStack(), "http://10.9.0.2:2379"
    observe_cluster = FakeGateway.observe_cluster

    def observe_both_clusters(gateway: FakeGateway, cluster_id: int = 0) -> ClusterView:
        own = Probe(world.etcd.cluster_id, 0, is_learner=False, health=SERVING, members=(), errors=())
        probes = {
            url: replace(own, cluster_id=0xBAD) if url == foreign_url else own for url in gateway.endpoints
        }
        choose_reference_probe(probes, gateway.endpoints, cluster_id)
        return observe_cluster(gateway, cluster_id)

    monkeypatch.setattr(FakeGateway, "observe_cluster", observe_both_clusters)
    assert "different clusters" in world.deploy(1, ExistingEndpoints=foreign_url).reason


def test_existing_cluster_that_does_not_answer_is_refused_with_the_reason() -> None:
    world = FakeStack(existing={"old": "10.9.0.1"})
    world.etcd.down.add(world.etcd.members[0].id)
    assert "no endpoint answers" in world.deploy(2).reason
