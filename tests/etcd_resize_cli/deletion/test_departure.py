"""Test that ``delete`` foresees how a stack leaves a joined cluster, and that its advice keeps the quorum."""

from __future__ import annotations

import re
from dataclasses import replace

import pytest

from etcd_resize.errors import Refused
from etcd_resize.model.health_history import HealthHistory, MemberHistory
from etcd_resize.model.membership import format_hex_id
from etcd_resize_cli.deletion.manual_removal import COST_OF_REMAINING_VOTERS
from etcd_resize_cli.errors import CommandError
from tests.support.fakes.cloudformation import get_entry_instance
from tests.support.fakes.deletable_account import DeletableAccount
from tests.support.fakes.stack import FakeStack

FORCE = "--without-snapshot"


def join_cluster(old: int, own: int, down: str = "") -> FakeStack:
    """Return a stack whose last member leads the members m1, m2 and so on. ``down`` has names with spaces between."""
    existing = {f"m{number}": f"10.9.0.{number}" for number in range(1, old + 1)}
    world = FakeStack(existing=existing, settings={"StabilizationSeconds": "1"})
    world.resize(own)
    world.etcd.leader = world.etcd.members[-1].id
    world.etcd.down |= {member.id for member in world.etcd.members if member.name in down.split()}
    return world


def read_refusal(account: DeletableAccount, *options: str) -> str:
    with pytest.raises(CommandError) as refusal:
        account.run_delete(*options)
    assert account.deletion_modes == []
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
    account = DeletableAccount.observe(world)
    prompt = account.read_prompt()
    assert "The cluster keeps running on m1" in prompt
    assert "gets a last snapshot" not in prompt
    assert ("are not healthy: m" in prompt) == bool(down)
    assert read_refusal(account, FORCE).startswith(f"{FORCE} is only for")
    world.delete()
    assert (world.list_member_names(), world.etcd.has_quorum) == ([*world.existing], True)


@pytest.mark.parametrize("status", ["UPDATE_COMPLETE", "DELETE_FAILED"])
@pytest.mark.parametrize(("old", "own", "down"), [(2, 1, "m2"), (3, 3, "m2 m3")])
def test_cluster_that_needs_our_votes_is_not_left(old: int, own: int, down: str, status: str) -> None:
    world = join_cluster(old, own, down)
    account = DeletableAccount.observe(world)
    assert read_refusal(account, FORCE).startswith(f"{FORCE} is only for")
    account.status, account.resources = status, ("Cluster", "Provider", "Inside", "Watch")
    refusal = read_refusal(account)
    assert re.findall(r"(m\d) \(", refusal) == down.split()
    assert FORCE not in refusal
    account.trial_error = "S3 denies it"
    assert "will lose the quorum" in account.read_prompt(FORCE)
    with pytest.raises(Refused, match=r"would have no quorum .* not healthy: m2"):
        world.send_cluster_event(world.member_entries, action="Delete")
    assert len(world.etcd.members) == old + own

    world.etcd.members = [member for member in world.etcd.members if format_hex_id(member.id) not in refusal]
    assert "The cluster keeps running on m1." in DeletableAccount.observe(world).read_prompt()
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
    assert FORCE not in read_refusal(DeletableAccount.observe(world))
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
    account = DeletableAccount.observe(world)
    refusal = read_refusal(account)
    assert COST_OF_REMAINING_VOTERS in refusal
    assert refusal.endswith(f"etcd-resize delete {FORCE}")
    assert ("     etcdctl member remove " in refusal) == needs_removal
    assert re.search("may lose its quorum|may be left without a quorum", account.read_prompt(FORCE))
    with pytest.raises(Refused):
        world.send_cluster_event(world.member_entries, action="Delete")
    account.run_delete(FORCE)
    assert account.status == "DELETE_COMPLETE"


@pytest.mark.parametrize("release", ["0.12.0", "unreadable"])
def test_older_stack_leaves_beside_an_unhealthy_member_by_hand(release: str) -> None:
    world = join_cluster(3, 3, "m3 etcd-2")
    account = replace(DeletableAccount.observe(world), release=release)
    assert read_refusal(account, FORCE).startswith(f"{FORCE} is only for")
    refusal = read_refusal(account)
    assert "ETCDCTL_ENDPOINTS=http://10.9.0.1:2379,http://10.9.0.2:2379\n" in refusal
    assert refusal.endswith("etcd-resize delete")
    remove_members_as_printed(world, refusal)
    assert world.list_member_names() == ["m1", "m2", "m3"]
    account = replace(
        DeletableAccount.observe(world), release=release, trial_error="no member of ours is listed"
    )
    account.handle_delete = lambda: (world.delete(), account.instances.clear())
    account.run_delete()
    assert (account.status, world.instances.protected) == ("DELETE_COMPLETE", set())


@pytest.mark.parametrize("case", ["no snapshot", "no functions", "no functions and no instance"])
def test_removal_cannot_be_skipped_if_the_function_cannot_do_it(case: str) -> None:
    """Regression test: the advice was to take only the last step, which cost the other members their quorum."""
    account = replace(DeletableAccount.observe(join_cluster(3, 1, "m3")), trial_error="S3 denies it")
    if case != "no snapshot":
        account.status, account.report, account.resources = "DELETE_FAILED", None, ("Cluster",)
    if case.endswith("no instance"):
        account.instances.clear()
    introduction, *steps = re.split(r"^\d\. ", read_refusal(account), flags=re.MULTILINE)
    assert "only the last step" not in introduction
    skipped = re.findall(r"step (\d)", introduction)
    removal, deletion = (step for number, step in enumerate(steps, 1) if str(number) not in skipped)
    assert re.search(r"(?s)Do not skip this step.*\n +etcdctl member remove ", removal)
    assert deletion.endswith(FORCE)
    assert re.search("(will lose the|may lose its) quorum", account.read_prompt(FORCE))


def test_member_that_fails_during_the_confirmation_stops_the_deletion() -> None:
    world = join_cluster(2, 1)
    account = DeletableAccount.observe(world)
    world.etcd.down.add(world.etcd.members[0].id)
    with pytest.raises(CommandError, match=r"^nothing was deleted, .* not healthy: m1"):
        account.run_delete(
            confirm=lambda *_: setattr(account, "report", DeletableAccount.observe(world).report)
        )


def test_cluster_without_other_members_is_deleted_as_a_whole() -> None:
    world = join_cluster(1, 1)
    del world.etcd.members[0]
    assert "gets a last snapshot" in DeletableAccount.observe(world).read_prompt()


@pytest.mark.parametrize("voters", [["own"], ["own", "foreign"]])
def test_members_that_have_joined_our_cluster_are_not_forgotten_after_a_failed_deletion(
    voters: list[str],
) -> None:
    history = HealthHistory(members=dict.fromkeys(voters, MemberHistory()))
    account = DeletableAccount("DELETE_FAILED", report=None, history=history)
    assert ("take only the last step" in read_refusal(account)) == ("foreign" not in voters)
    assert ("may lose its quorum" in account.read_prompt(FORCE)) == ("foreign" in voters)


@pytest.mark.parametrize("record", ["history", "state"])
def test_unreadable_record_does_not_prove_that_no_other_member_has_joined(record: str) -> None:
    account = replace(DeletableAccount("DELETE_FAILED", report=None), **{record: None})
    assert re.search("may lose their quorum.*member remove.*skip to the last step", read_refusal(account))
    assert "may lose its quorum" in account.read_prompt(FORCE)


@pytest.mark.parametrize("status", ["ROLLBACK_FAILED", "ROLLBACK_COMPLETE"])
def test_failed_join_warns_unless_its_rollback_has_removed_the_members(status: str) -> None:
    account = DeletableAccount(status, {"ExistingEndpoints": "http://10.9.0.1:2379"}, state=None, report=None)
    assert ("may lose its quorum" in account.read_prompt(FORCE)) == (status == "ROLLBACK_FAILED")


@pytest.mark.parametrize(
    ("case", "conclusion"),
    [
        ("left", "keeps running on its other members"),
        ("no report", "Restore a snapshot only if it is lost"),
        ("forced", "Restore a snapshot only if it is lost"),
        ("no other member", "This creates the cluster again"),
    ],
)
def test_cluster_that_keeps_running_is_not_created_again(
    case: str, conclusion: str, capsys: pytest.CaptureFixture[str]
) -> None:
    world = join_cluster(1, 1)
    if case == "no other member":
        del world.etcd.members[0]
    account = replace(DeletableAccount.observe(world), instances={})
    account.store_last_snapshot()
    if case == "no report":
        account.status, account.report = "DELETE_FAILED", None
    elif case == "forced":
        account.trial_error = "S3 denies it"
    account.run_delete(*([FORCE] if case == "forced" else []))
    output = capsys.readouterr().out
    assert conclusion in output
    assert ("etcd-resize restore" in output) == (case != "left")
