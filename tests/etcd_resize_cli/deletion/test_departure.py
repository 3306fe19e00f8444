"""Test that ``delete`` foresees how a stack leaves a joined cluster, and that its advice keeps the quorum."""

from __future__ import annotations

import re
from dataclasses import replace

import pytest

from etcd_resize.errors import Refused
from etcd_resize.model.health.history import HealthHistory, MemberHistory
from etcd_resize.model.membership import format_hex_id
from etcd_resize_cli.deletion.manual_removal import COST_OF_REMAINING_VOTERS
from tests.support.account.deletable_cluster import DeletableCluster
from tests.support.account.terminal import CommandFailedError
from tests.support.fakes.stacks.cloudformation import get_entry_instance
from tests.support.fakes.stacks.stack import FakeStack

FORCE = "--without-snapshot"


def join_cluster(old: int, own: int, down: str = "") -> FakeStack:
    """Return a stack whose last member leads the members m1, m2 and so on. ``down`` has names with spaces between."""
    existing = {f"m{number}": f"10.9.0.{number}" for number in range(1, old + 1)}
    world = FakeStack(existing=existing, settings={"StabilizationSeconds": "1"})
    world.resize(own)
    world.etcd.leader = world.etcd.members[-1].id
    world.etcd.down |= {member.id for member in world.etcd.members if member.name in down.split()}
    return world


def read_refusal(cluster: DeletableCluster, *options: str) -> str:
    with pytest.raises(CommandFailedError) as refusal:
        cluster.run_delete(*options)
    assert cluster.deletion_modes == []
    return str(refusal.value)


def remove_members_as_printed(world: FakeStack, refusal: str) -> None:
    for member_id in re.findall(r"^ +etcdctl member remove (\w+)$", refusal, re.MULTILINE):
        world.etcd.members = [
            member for member in world.etcd.members if format_hex_id(member.id) != member_id
        ]
        world.etcd.elect_leader()
        assert world.etcd.has_quorum


@pytest.mark.parametrize(
    ("old", "own", "down"), [(1, 2, ""), (3, 1, "m3"), (3, 3, "m3 etcd-2"), (5, 2, "m4 m5")]
)
def test_stack_leaves_if_each_removal_is_safe(old: int, own: int, down: str) -> None:
    world = join_cluster(old, own, down)
    cluster = DeletableCluster.observe(world)
    prompt = cluster.read_prompt()
    assert "The cluster keeps running on m1" in prompt
    assert "gets a last snapshot" not in prompt
    assert ("are not healthy: m" in prompt) == bool(down)
    assert read_refusal(cluster, FORCE).startswith(f"{FORCE} is only for")
    world.delete()
    assert (world.list_member_names(), world.etcd.has_quorum) == ([*world.existing], True)


@pytest.mark.parametrize("status", ["UPDATE_COMPLETE", "DELETE_FAILED"])
@pytest.mark.parametrize(("old", "own", "down"), [(2, 1, "m2"), (3, 3, "m2 m3")])
def test_cluster_that_needs_our_votes_is_not_left(old: int, own: int, down: str, status: str) -> None:
    world = join_cluster(old, own, down)
    cluster = DeletableCluster.observe(world)
    assert read_refusal(cluster, FORCE).startswith(f"{FORCE} is only for")
    cluster.status, cluster.resources = status, ("Cluster", "Provider", "Inside", "Watch")
    refusal = read_refusal(cluster)
    assert re.findall(r"(m\d) \(", refusal) == down.split()
    assert FORCE not in refusal
    cluster.trial_error = "S3 denies it"
    assert "will lose the quorum" in cluster.read_prompt(FORCE)
    with pytest.raises(Refused, match=r"would have no quorum .* not healthy: m2"):
        world.send_cluster_event(world.member_entries, action="Delete")
    assert len(world.etcd.members) == old + own

    world.etcd.members = [member for member in world.etcd.members if format_hex_id(member.id) not in refusal]
    assert "The cluster keeps running on m1." in DeletableCluster.observe(world).read_prompt()
    world.delete()
    assert world.list_member_names() == ["m1"]


@pytest.mark.parametrize("case", ["corrupt", "partition", "only a learner"])
def test_command_foresees_the_other_refusals_beside_a_quorum(case: str) -> None:
    world = join_cluster(1 if case == "only a learner" else 2, 1)
    first, second, *_ = world.etcd.members
    if case == "corrupt":
        world.etcd.alarms = (f"CORRUPT on {first.label}",)
    elif case == "partition":
        world.etcd.broken_links |= {(first.id, second.id), (second.id, first.id)}
    else:
        world.etcd.members[0] = replace(first, is_learner=True)
    assert FORCE not in read_refusal(DeletableCluster.observe(world))
    with pytest.raises(Refused):
        world.send_cluster_event(world.member_entries, action="Delete")
    assert "etcd-1" in world.list_member_names()


@pytest.mark.parametrize(
    ("case", "needs_removal"),
    [("hidden", True), ("stopped", True), ("terminated", False), ("others down", False)],
)
def test_without_a_quorum_the_forced_deletion_is_advised_with_its_cost(
    case: str, *, needs_removal: bool
) -> None:
    world = join_cluster(1, 1, {"hidden": "", "others down": "m1"}.get(case, "etcd-1"))
    if case == "hidden":
        world.etcd.hidden |= {member.id for member in world.etcd.members}
    elif case != "others down":
        getattr(world.instances, case).update(map(get_entry_instance, world.member_entries))
    cluster = DeletableCluster.observe(world)
    refusal = read_refusal(cluster)
    assert COST_OF_REMAINING_VOTERS in refusal
    assert refusal.endswith(f"etcd-resize delete {FORCE}")
    assert ("     etcdctl member remove " in refusal) == needs_removal
    assert re.search("may lose its quorum|may be left without a quorum", cluster.read_prompt(FORCE))
    with pytest.raises(Refused):
        world.send_cluster_event(world.member_entries, action="Delete")
    cluster.run_delete(FORCE)
    assert cluster.status == "DELETE_COMPLETE"


@pytest.mark.parametrize("case", ["no snapshot", "no functions", "no functions and no instance"])
def test_removal_cannot_be_skipped_if_the_function_cannot_do_it(case: str) -> None:
    """Regression test: the advice was to take only the last step, which cost the other members their quorum."""
    cluster = replace(DeletableCluster.observe(join_cluster(3, 1, "m3")), trial_error="S3 denies it")
    if case != "no snapshot":
        cluster.status, cluster.report, cluster.resources = "DELETE_FAILED", None, ("Cluster",)
    if case.endswith("no instance"):
        cluster.instances.clear()
    introduction, *steps = re.split(r"^\d\. ", read_refusal(cluster), flags=re.MULTILINE)
    assert "only the last step" not in introduction
    skipped = re.findall(r"step (\d)", introduction)
    removal, deletion = (step for number, step in enumerate(steps, 1) if str(number) not in skipped)
    assert re.search(r"(?s)Do not skip this step.*\n +etcdctl member remove ", removal)
    assert deletion.endswith(FORCE)
    assert re.search("(will lose the|may lose its) quorum", cluster.read_prompt(FORCE))


def test_member_that_fails_during_the_confirmation_stops_the_deletion() -> None:
    world = join_cluster(2, 1)
    cluster = DeletableCluster.observe(world)
    world.etcd.down.add(world.etcd.members[0].id)
    with pytest.raises(CommandFailedError, match=r"^nothing was deleted, .* not healthy: m1"):
        cluster.run_delete(confirm=lambda: setattr(cluster, "report", DeletableCluster.observe(world).report))


def test_cluster_without_other_members_is_deleted_as_a_whole() -> None:
    world = join_cluster(1, 1)
    del world.etcd.members[0]
    assert "gets a last snapshot" in DeletableCluster.observe(world).read_prompt()


@pytest.mark.parametrize("voters", [["own"], ["own", "foreign"]])
def test_members_that_have_joined_our_cluster_are_not_forgotten_after_a_failed_deletion(
    voters: list[str],
) -> None:
    history = HealthHistory(members=dict.fromkeys(voters, MemberHistory()))
    cluster = DeletableCluster("DELETE_FAILED", report=None, history=history)
    assert ("take only the last step" in read_refusal(cluster)) == ("foreign" not in voters)
    assert ("may lose its quorum" in cluster.read_prompt(FORCE)) == ("foreign" in voters)


@pytest.mark.parametrize("record", ["history", "state"])
def test_unreadable_record_does_not_prove_that_no_other_member_has_joined(record: str) -> None:
    cluster = replace(DeletableCluster("DELETE_FAILED", report=None), **{record: None})
    assert re.search("may lose their quorum.*member remove.*skip to the last step", read_refusal(cluster))
    assert "may lose its quorum" in cluster.read_prompt(FORCE)


@pytest.mark.parametrize("status", ["ROLLBACK_FAILED", "ROLLBACK_COMPLETE"])
def test_failed_join_warns_unless_its_rollback_has_removed_the_members(status: str) -> None:
    cluster = DeletableCluster(status, {"ExistingEndpoints": "http://10.9.0.1:2379"}, state=None, report=None)
    assert ("may lose its quorum" in cluster.read_prompt(FORCE)) == (status == "ROLLBACK_FAILED")


@pytest.mark.parametrize(
    ("case", "conclusion"),
    [
        ("left", "keeps running on its other members"),
        ("no report", "Restore a snapshot only if it is lost"),
        ("forced", "Restore a snapshot only if it is lost"),
        ("no other member", "This creates the cluster again"),
    ],
)
def test_cluster_that_keeps_running_is_not_created_again(case: str, conclusion: str) -> None:
    world = join_cluster(1, 1)
    if case == "no other member":
        del world.etcd.members[0]
    cluster = replace(DeletableCluster.observe(world), instances={})
    cluster.store_last_snapshot()
    if case == "no report":
        cluster.status, cluster.report = "DELETE_FAILED", None
    elif case == "forced":
        cluster.trial_error = "S3 denies it"
    cluster.run_delete(*([FORCE] if case == "forced" else []))
    output = cluster.terminal.stdout
    assert conclusion in output
    assert ("etcd-resize restore" in output) == (case != "left")
