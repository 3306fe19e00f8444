"""How an event of ``Cluster`` ends when members die, or when the cluster or its stack no longer exists."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from unittest.mock import Mock

import pytest

from etcd_resize.cloudformation.request import CLUSTER
from etcd_resize.errors import Missing, Overtaken, Refused, Retryable, Unfinished
from etcd_resize.model.membership import MISTRUSTED, Identity, newest_list
from etcd_resize.model.records import CLEAN_UP, Deployed
from etcd_resize.services import Gateway
from etcd_resize.upkeep import health
from tests.support import events
from tests.support.cloudformation import identity_of
from tests.support.events import event
from tests.support.fake_stack import FakeStack


def die(world: FakeStack) -> None:
    """Let all members fail at once."""
    world.etcd.down.update(member.id for member in world.etcd.members)


def test_update_and_rollback_fail_fast_if_all_members_die() -> None:
    world = FakeStack()
    members = world.grown(1)
    new = world.launch("etcd-2")
    world.after("add http://10.0.0.3:2380", lambda: die(world))
    begin = world.clock.now
    with pytest.raises(Refused, match="no endpoint answers"):
        world.send([*members, new], "grow")
    world.send(members, "back")
    assert world.clock.now - begin <= world.boot_seconds + 90


def test_voter_that_dies_during_promotion_keeps_its_instance() -> None:
    """``make faults`` found this bug: the rollback terminated it, and the cluster never had a quorum again."""
    world = FakeStack(boot_seconds=5)
    members = world.grown(1)
    new = world.launch("etcd-2")
    world.after("promote etcd-2", lambda: world.etcd.down.add(world.etcd.voters[-1].id))
    with pytest.raises(Refused):
        world.send([*members, new], "grow")
    world.send(members, "back")
    world.terminate(new)
    assert new.rpartition("/")[2] in world.machines
    world.etcd.down.clear()
    world.send(members, "again")
    assert world.names() == ["etcd-1"]


@pytest.mark.parametrize("allowed", [True, False])
def test_rollback_that_would_lose_quorum_protects_the_new_voter_or_fails(
    monkeypatch: pytest.MonkeyPatch, *, allowed: bool
) -> None:
    """CloudFormation would terminate it next. If the old voter is lost for ever, the new one has the only data."""
    world = FakeStack(boot_seconds=5, settings={"ProtectMachines": "false"})
    members = world.grown(1)
    new = world.launch("etcd-2")
    world.after("promote etcd-2", lambda: world.etcd.down.add(world.etcd.voters[0].id))
    with pytest.raises(Refused):
        world.send([*members, new], "grow")
    if allowed:
        world.send(members, "back")
        world.terminate(new)
        assert world.names() == ["etcd-1", "etcd-2"]
    else:
        monkeypatch.setattr(world.instances, "protect", Mock(side_effect=Refused("EC2 is away", remedy="")))
        with pytest.raises(Refused, match=r"etcd-2 may still vote: fix this, then run etcd-resize repair$"):
            world.send(members, "back")
    world.etcd.down.clear()
    world.send(members, "next")
    world.terminate(new)
    assert world.names() == ["etcd-1"]
    assert not world.instances.protected


SMALL, LARGE = 10**8, 2 * 10**8


def replaced_in_full_cluster(size: int, ends: str = "") -> tuple[FakeStack, list[str]]:
    """All members of a full cluster are replaced with a larger quota, and then the update is rolled back.

    ``size``: of the database. ``ends``: the change after which the update is cancelled, if not after the last one.
    Also returns the list from before.
    """
    world = FakeStack()
    world.resize(3, QuotaBackendBytes=str(SMALL))
    world.etcd.size, world.etcd.alarms = size, ("NOSPACE on etcd-1",)
    before, settings = world.listed, world.settings
    world.set(QuotaBackendBytes=str(LARGE))
    new = [world.create(number, before) for number in (1, 2, 3)]
    world.after(ends, Mock(side_effect=KeyboardInterrupt))
    with suppress(KeyboardInterrupt):
        world.reach_list(new)
    world.etcd.history = []
    world.roll_back_to(settings)
    world.reach_list(before)
    world.clean_up(new)
    return world, before


def test_members_that_have_left_a_full_cluster_come_back() -> None:
    """The alarm kept them out, and the stack did not know most members of its cluster."""
    world, before = replaced_in_full_cluster(SMALL - 1, "remove etcd-2")
    assert {member.peer_urls[0] for member in world.etcd.members} == {
        identity_of(entry).peer_url for entry in before
    }


def test_members_that_a_rollback_could_not_bring_back_join_in_the_next_update() -> None:
    world = FakeStack()
    world.resize(3)
    before = world.listed
    new = [world.create(number, before) for number in (1, 2, 3)]
    world.reach_list(new)
    world.etcd.alarms = ("CORRUPT on etcd-1",)
    world.reach_list(before)
    world.etcd.alarms = ()
    world.reach_list(before)
    assert {member.peer_urls[0] for member in world.etcd.members} == {
        identity_of(entry).peer_url for entry in before
    }


def test_members_with_a_small_quota_stay_out_of_a_larger_cluster() -> None:
    """After the rollback, the next update replaced the members by the old ones, and etcd refused all writes."""
    world, _ = replaced_in_full_cluster(SMALL + 1)
    members = [*world.etcd.members]
    report = health.examine(world.stack())
    assert report
    assert len(report.unlisted) == 3
    refused = world.deploy(4)
    assert "increase it for all members" in refused.reason
    assert "start 4" not in world.story
    refused = world.deploy(4, QuotaBackendBytes=str(LARGE))
    assert f"QuotaBackendBytes is {SMALL}, so etcd would stop all writes" in refused.reason
    assert world.etcd.members == members
    world.resize(3, QuotaBackendBytes=str(LARGE), Replace1="green", Replace2="green", Replace3="green")
    assert not {member.id for member in members} & {member.id for member in world.etcd.members}


def test_foreign_cluster_at_same_addresses_is_not_changed() -> None:
    world = FakeStack()
    members = world.grown(1)
    world.etcd.cluster_id = 0xABC
    with pytest.raises(Refused, match=r"^the endpoints belong to the cluster abc, but etcd is "):
        world.send([*members, world.launch("etcd-2")], "grow")
    assert len(world.etcd.members) == 1


@pytest.mark.parametrize("url", ["http://10.0.0.2:2379", "http://etcd-1.example.org:2379"])
def test_member_with_changed_peer_port_keeps_its_data(url: str) -> None:
    """Somebody has typed ``etcdctl member update``. A resize took it for a new member, and moved its data away."""
    world = FakeStack()
    members = world.grown(1)
    (member,) = world.etcd.members
    world.etcd.members = [replace(member, peer_urls=(url,))]
    machine = world.machines[members[0].partition("/")[2]]
    order = machine.order
    update = f"etcdctl member update {member.id:x} --peer-urls=http://10.0.0.2:2380$"
    with pytest.raises(Refused, match=update):
        world.send([*members, world.launch("etcd-2")], "grow")
    assert machine.order == order
    world.send(members, "back")
    world.settings["ClusterSize"] = "2"
    with pytest.raises(Refused, match=update):
        world.set("Update")
    world.etcd.members = [member]
    world.settings["ClusterSize"] = "1"
    world.resize(2)


def test_only_one_instance_bootstraps_the_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    """The first instance was told to start the cluster, and nobody knows whether it has data."""
    world = FakeStack(boot_seconds=5)
    first, other = world.launch("etcd-1"), world.launch("etcd-1")
    machine = world.machines[first.rpartition("/")[2]]

    def refuse_order(identity: Identity, _: str) -> None:
        del world.machines[first.rpartition("/")[2]]
        raise Retryable(f"cannot configure {identity.name}: no answer in time")

    monkeypatch.setattr(world, "order", refuse_order)
    with pytest.raises(Refused, match=r"^etcd-1 does not answer yet"):
        world.send([first], "create", "Create")
    monkeypatch.undo()
    with pytest.raises(Refused, match=rf"^{first} may have started this cluster already"):
        world.send([other], "again")
    world.machines[first.rpartition("/")[2]] = machine
    world.send([first], "back")
    assert world.names() == ["etcd-1"]


def test_update_ends_soon_if_quorum_is_lost_while_a_learner_receives_its_data() -> None:
    """It ended after an hour, and nothing could repair the cluster before that."""
    world = FakeStack(boot_seconds=5)
    members = world.grown(3)
    world.data_seconds = 10_000
    world.after("add http://10.0.0.5:2380", lambda: (world.kill(1), world.kill(2)))
    begin = world.clock.now
    with pytest.raises(Refused, match="the cluster has no quorum: 1 of 3 voting members answer"):
        world.send([*members, world.launch("etcd-4")], "grow")
    world.send(members, "back")
    assert world.clock.now - begin < 120


def test_slow_data_transfer_is_awaited_without_second_join() -> None:
    """Also if this takes longer than the function may run. Lambda then runs the event again."""
    world = FakeStack(boot_seconds=5, data_seconds=1000)
    members = world.grown(1)
    grown = [*members, world.launch("etcd-2")]
    with pytest.raises(Unfinished, match="etcd-2 has joined, and is receiving its data"):
        world.send(grown, "grow")
    world.clock.sleep(60)
    world.send(grown, "grow")
    assert world.names() == ["etcd-1", "etcd-2"]
    assert [line.split()[0] for line in world.etcd.history] == ["add", "promote"]


def test_rejected_join_command_fails_update_with_its_reason(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = FakeStack()
    members = world.grown(1)

    def refuse(identity: Identity, _: str) -> None:
        raise Retryable(f"cannot configure {identity.name}: refused: the old data cannot be moved away")

    monkeypatch.setattr(world, "order", refuse)
    begin = world.clock.now
    with pytest.raises(
        Refused,
        match=r"^cannot configure etcd-2: refused: the old data cannot be moved away",
    ):
        world.send([*members, world.launch("etcd-2")], "grow")
    assert world.clock.now - begin <= world.boot_seconds + 40
    assert world.etcd.members == world.etcd.voters


def test_flapping_members_are_awaited() -> None:
    world = FakeStack(boot_seconds=5, settings={"StabilizationSeconds": "40"})
    members = world.grown(2)
    away = world.etcd.voters[0].id
    begin = world.clock.now

    def tick() -> None:
        seconds = world.clock.now - begin
        world.etcd.down = {away} if seconds < 100 and seconds % 35 < 1 else set()

    world.clock.ticks.append(tick)
    world.send([*members, world.launch("etcd-3")], "grow")
    assert world.names() == ["etcd-1", "etcd-2", "etcd-3"]


def test_members_leave_one_after_another_with_time_for_their_clients() -> None:
    world = FakeStack(settings={"StabilizationSeconds": "5"})
    members = world.grown(4)
    since = dict[int, float]()
    world.clock.ticks.append(lambda: since.setdefault(len(world.etcd.voters), world.clock.now))
    world.send(members[:1], "shrink")
    assert since[2] - since[3] >= 5
    assert world.clock.now - since[2] < 10, "nobody waits after the last removal"


def test_missing_state_refuses_changes() -> None:
    world = FakeStack()
    world.grown(2)
    lost = world.bucket.states.pop(events.PREFIX)
    advice = "the bucket has no etcd/stacks/etcd/state.json: run etcd-resize repair"
    with pytest.raises(Refused, match=advice):
        world.send([*world.listed, world.launch("etcd-3")], "grow")
    assert world.bucket.states == {}
    world.bucket.states[events.PREFIX] = lost
    world.resize(3)


def test_delete_without_state_takes_last_snapshot() -> None:
    """The function took the cluster for an empty one, and reported success."""
    world = FakeStack()
    members = world.grown(3)
    del world.bucket.states[events.PREFIX]
    world.send(members, "delete", "Delete")
    assert world.bucket.snapshots[-1].startswith("etcd/last-")
    assert world.instances.protected == set()


def test_delete_without_last_snapshot_keeps_instances_protected() -> None:
    world = FakeStack(settings={"ProtectMachines": "false"})
    members = world.grown(3)
    assert world.instances.protected == set()
    world.bucket.states.clear()
    world.bucket.kept_settings.clear()
    with pytest.raises(
        Missing, match=r"^the bucket has no etcd/stacks/etcd/settings\.json: run etcd-resize repair"
    ):
        world.send(members, "delete", "Delete")
    assert len(world.instances.protected) == 3


def test_update_to_foreign_template_keeps_cluster() -> None:
    """CloudFormation sends the Delete in the clean-up of the update, and would terminate all members next."""
    world = FakeStack()
    members = world.grown(3)
    protected = set(world.instances.protected)
    world.stacks.stack = replace(world.stacks.stack, status=CLEAN_UP)
    for number in (1, 2, 3):  # CloudFormation tries it three times
        with pytest.raises(Refused, match=r"create a new stack with RestoreFrom=etcd/last-"):
            world.send(members, f"clean-up {number}", "Delete")
    assert world.instances.protected == protected
    world.stacks.stack = replace(world.stacks.stack, status="DELETE_IN_PROGRESS")
    world.send(members, "delete", "Delete")
    assert world.instances.protected == set()


def test_delete_works_if_cloudformation_denies_access(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = FakeStack()
    members = world.grown(1)

    def refuse(name: str) -> Deployed:
        raise Refused(f"cannot look up the stack {name}: AccessDenied", remedy="")

    monkeypatch.setattr(world.stacks, "deployed", refuse)
    world.send(members, "delete", "Delete")
    assert world.instances.protected == set()


def test_delete_needs_snapshot_if_only_certificate_is_rejected(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = FakeStack()
    members = world.grown(3)
    problem = f"{MISTRUSTED}the member does not accept the function's certificate"

    def reject(*_: object) -> None:
        newest_list({"https://10.0.0.2:2379": problem})

    with monkeypatch.context() as rejecting:
        rejecting.setattr(Gateway, "view", reject)
        with pytest.raises(
            Refused, match=r"^cannot take the last snapshot: .* accept the function's certificate: check "
        ):
            world.send(members, "delete", "Delete")
    assert len(world.instances.protected) == 3
    world.send(members, "again", "Delete")
    assert world.bucket.snapshots[-1].startswith("etcd/last-")


@pytest.mark.parametrize("answering", [1, 0])
def test_delete_needs_snapshot_while_instances_are_stopped(answering: int) -> None:
    """Somebody has stopped them for the night, and the hourly snapshot lacks what was written since."""
    world = FakeStack()
    members = world.grown(3)
    stopped = [member.partition("/")[2] for member in members[answering:]]
    world.instances.stopped.update(stopped)
    world.etcd.down.update(member.id for member in world.etcd.members[answering:])
    with pytest.raises(Refused, match=f"instances are stopped: start {', '.join(stopped)}$"):
        world.send(members, "delete", "Delete")
    assert len(world.instances.protected) == 3
    world.instances.stopped.clear()
    world.etcd.down.clear()
    world.send(members, "again", "Delete")
    assert world.bucket.snapshots[-1].startswith("etcd/last-")


def test_delete_removes_members_from_existing_cluster() -> None:
    world = FakeStack(existing={"m1": "10.9.0.1", "m2": "10.9.0.2"})
    members = world.grown(2)
    assert len(world.names()) == 4
    world.send(members, "delete", "Delete")
    assert world.names() == ["m1", "m2"]
    assert world.instances.protected == set()


def test_delete_is_refused_if_existing_cluster_is_unreachable() -> None:
    """The deletion terminates this stack's members. Without them, the others might have no quorum later."""
    world = FakeStack(existing={"m1": "10.9.0.1", "m2": "10.9.0.2"})
    members = world.grown(1)
    die(world)
    with pytest.raises(Refused, match="no endpoint answers"):
        world.send(members, "delete", "Delete")
    assert world.instances.protected
    world.etcd.down.clear()
    world.send(members, "again", "Delete")
    assert world.names() == ["m1", "m2"]


def test_repeated_event_of_deleted_namesake_changes_nothing() -> None:
    """Lambda may run an event twice."""
    world = FakeStack()
    members = world.grown(1)
    world.send(members, "delete", "Delete")
    later = events.STACK.replace("4f2f7e10", "5f2f7e10")
    request = event(
        "Create", CLUSTER, events.cluster_properties(members), physical_id="etcd/cluster", stack_id=later
    )
    world.handle(request)
    state = world.bucket.states[events.PREFIX]
    with pytest.raises(Overtaken):
        world.send(members, "delete", "Delete")
    assert world.bucket.states[events.PREFIX] == state


@pytest.mark.parametrize("made_up", ["stack-Cluster-1RXMQ5GKK8CDT", "etcd/cluster"])
def test_delete_of_never_created_cluster_succeeds(made_up: str) -> None:
    sent = event("Delete", CLUSTER, {"ClusterName": "etcd", "Endpoints": "of 0.1"}, physical_id=made_up)
    assert FakeStack().handle(sent) == {}
