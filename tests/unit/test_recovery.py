"""A cluster without a quorum, or one that goes back to a snapshot, begins anew on one of its own instances."""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Any

import bcrypt
import pytest

from etcd_resize import recovery
from etcd_resize.errors import Refused, Retryable, Unfinished
from etcd_resize.model.membership import Identity, Member, User
from etcd_resize.model.records import State
from etcd_resize.model.specs import UNTUNED
from etcd_resize.restore.member_data import MemberData
from etcd_resize.upkeep import healing, health
from tests.support import events
from tests.support.fake_stack import FakeStack
from tests.support.recovering import SNAPSHOT, machine, recovered, stack_of, with_snapshot


def test_newest_survivor_begins_and_other_survivors_join() -> None:
    world = stack_of(5, gone=(1, 2, 3))
    machine(world, 5).revision += 7
    before = world.bucket.states[events.PREFIX][0]
    assert recovered(world) == {"Replace": "etcd-1, etcd-2, etcd-3"}
    assert world.etcd.history[:3] == ["rest etcd-4", "rest etcd-5", "begin etcd-5 data"]
    assert world.names() == ["etcd-4", "etcd-5"]
    state = world.bucket.states[events.PREFIX][0]
    assert (state.accepted, state.settled, state.recovery.unfinished) == (before.accepted, False, False)
    assert state.cluster_id == world.etcd.cluster_id != before.cluster_id
    assert state.recovery.revision == 107 + 10**9
    assert recovered(world, "run-2") == {"Replace": "etcd-1, etcd-2, etcd-3"}


def test_next_update_replaces_lost_members_and_releases_their_instances() -> None:
    world = stack_of(3, gone=(1, 3))
    recovered(world)
    survivor = next(entry for entry in world.listed if entry.startswith("etcd-2"))
    world.send([world.launch("etcd-1"), survivor, world.launch("etcd-3")], "replace")
    assert world.names() == ["etcd-1", "etcd-2", "etcd-3"]


def test_nothing_stops_while_an_instance_may_still_run_its_member() -> None:
    world = stack_of(3, dead=(1, 2))
    silent = machine(world, 1)
    world.machines = {name: etcd for name, etcd in world.machines.items() if etcd is not silent}
    assert "etcd-1 may still run, and does not answer: stop the instance i-" in recovered(world)["Refused"]
    assert not world.etcd.history
    assert not world.bucket.states[events.PREFIX][0].recovery.unfinished


def deny_uploads(monkeypatch: pytest.MonkeyPatch, world: FakeStack) -> None:
    """Let both the test of the permission and the uploads themselves fail."""

    def deny(*_: object) -> None:
        raise Refused("cannot write to etcd/restore/", "allow it")

    monkeypatch.setattr(world.bucket, "check_writable", deny)
    monkeypatch.setattr(MemberData, "uploaded", deny)


@pytest.mark.parametrize("check", [True, False])
def test_working_cluster_is_not_stopped_if_its_last_snapshot_cannot_be_uploaded(
    monkeypatch: pytest.MonkeyPatch, *, check: bool
) -> None:
    world = stack_of(3)
    with_snapshot(world)
    deny_uploads(monkeypatch, world)
    refusal = recovered(world, check=check, snapshot=SNAPSHOT)["Refused"]
    assert refusal.endswith("cannot write to etcd/restore/: allow it")
    assert not world.etcd.history


def test_repair_that_needs_a_denied_upload_stops_nothing_and_names_the_way_out(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = stack_of(3, gone=(1, 2))
    deny_uploads(monkeypatch, world)
    assert "allow it. With --leases keep" in recovered(world)["Refused"]
    assert not world.etcd.history
    assert recovered(world, "run-2", leases="keep") == {"Replace": "etcd-1, etcd-2"}


@pytest.mark.parametrize("asked", [{"snapshot": SNAPSHOT, "leases": "keep"}, {"own_data": "etcd-3"}])
def test_cluster_without_a_quorum_comes_back_if_the_denied_upload_is_optional(
    monkeypatch: pytest.MonkeyPatch, asked: dict[str, Any]
) -> None:
    world = stack_of(3, gone=(1, 2))
    with_snapshot(world)
    deny_uploads(monkeypatch, world)
    assert "Outlook" in recovered(world, check=True, **asked)
    assert recovered(world, **asked) == {"Replace": "etcd-1, etcd-2"}


def test_repair_wakes_the_members_of_an_interrupted_restore_although_uploads_are_denied(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def interrupt(*_: object) -> None:
        raise Unfinished("Lambda's time is over")

    world = stack_of(3)
    with_snapshot(world)
    monkeypatch.setattr(MemberData, "uploaded", interrupt)
    assert "Unfinished" in recovered(world, snapshot=SNAPSHOT)
    assert world.bucket.states[events.PREFIX][0].recovery.paused
    deny_uploads(monkeypatch, world)
    assert recovered(world, check=True)["Outlook"]["has_quorum"]
    assert recovered(world, lossless=True) == {"Replace": ""}


def test_cluster_with_quorum_is_left_alone() -> None:
    world = stack_of(3, dead=(3,))
    assert recovered(world) == {"Replace": "etcd-3"}
    assert not world.etcd.history


def test_cluster_that_does_not_accept_the_functions_user_is_not_stopped() -> None:
    """It works, so a repair would harm it, and a restore would take no last snapshot."""
    world = stack_of(3)
    with_snapshot(world)
    world.etcd.root = User("resizer", "changed")
    for asked in ({}, {"snapshot": SNAPSHOT}):
        assert recovered(world, **asked) == {
            "Refused": "etcd asks for a user and a password: set EtcdUser and EtcdPasswordSecret"
        }
    assert not world.etcd.history


def test_cluster_in_which_others_have_members_is_not_stopped() -> None:
    """They would go on as the old cluster. They joined after the last event of this stack."""
    world = stack_of(1)
    with_snapshot(world)
    world.etcd.members += [
        Member(number, f"more-{number}", (f"http://10.9.9.{number}:2380",), (f"http://10.9.9.{number}:2379",))
        for number in (1, 2)
    ]
    reason = "others have members in this cluster (more-1"
    assert recovered(world, snapshot=SNAPSHOT, check=True)["Refused"].startswith(reason)
    assert recovered(world, snapshot=SNAPSHOT)["Refused"].startswith(reason)
    address = next(iter(world.bucket.members)).partition("@")[2]
    with_snapshot(world, members=(f"etcd-1@{address}", "more-1@10.9.9.1"))
    world.kill(1)  # only the snapshot tells where the others are
    assert recovered(world, "run-2", snapshot=SNAPSHOT)["Refused"].startswith(reason)
    assert not world.etcd.history


def test_lost_members_are_replaced_in_a_cluster_that_works_with_those_of_others() -> None:
    """The repair left the stack without a way on: it took no change, and the advice was to remove the last members."""
    world = stack_of(1)
    more = [
        Member(number, f"more-{number}", (f"http://10.9.9.{number}:2380",), (f"http://10.9.9.{number}:2379",))
        for number in (1, 2)
    ]
    world.etcd.members += more
    world.etcd.started_at |= {member.id: world.clock.now - 60 for member in more}
    address = next(iter(world.bucket.members)).partition("@")[2]
    with_snapshot(world, members=(f"etcd-1@{address}", "more-1@10.9.9.1"))
    world.kill(1)
    machine(world, 1).has_data = False
    world.bucket.snapshots.append(SNAPSHOT)
    assert recovered(world, snapshot=SNAPSHOT)["Refused"].endswith("run etcd-resize repair")
    assert recovered(world, check=True)["Outlook"]["has_quorum"]
    assert recovered(world, lossless=True) == {"Replace": "etcd-1"}
    report = health.examine(world.stack())
    assert report
    assert report.view
    world.resize(1, Replace1="green")
    assert world.names() == ["etcd-1", "more-1", "more-2"]
    assert {member.id for member in more} <= {member.id for member in world.etcd.members}


def test_members_that_others_had_keep_a_cluster_from_being_repaired_only_as_long_as_it_lists_them() -> None:
    world = stack_of(3, dead=(1, 2))
    state, version = world.bucket.states[events.PREFIX]
    answer = {**dict(state.answer), "Endpoints": ",".join([*state.endpoints, "http://10.9.9.1:2379"])}
    world.bucket.states[events.PREFIX] = (replace(state, answer=tuple(answer.items())), version)
    more = Member(1, "more-1", ("http://10.9.9.1:2380",), ("http://10.9.9.1:2379",))
    world.etcd.members.append(more)
    world.etcd.down.add(more.id)
    assert "(http://10.9.9.1:2379): start them again, or restore" in recovered(world)["Refused"]
    world.etcd.members.remove(more)
    assert "Refused" not in recovered(world, "run-2")


def test_only_one_member_begins_if_etcd_then_does_not_accept_the_functions_user() -> None:
    world = stack_of(5, gone=(1, 2, 3))
    world.etcd.root = User("resizer", "changed")
    assert recovered(world) == {
        "Refused": "etcd asks for a user and a password: set EtcdUser and EtcdPasswordSecret"
    }
    assert [line for line in world.etcd.history if line.startswith("begin")] == ["begin etcd-4 data"]
    world.etcd.root = None
    assert recovered(world, "run-2") == {"Replace": "etcd-1, etcd-2, etcd-3"}
    assert world.names() == ["etcd-4", "etcd-5"]


def test_member_with_full_disk_lets_the_next_one_begin() -> None:
    world = stack_of(5, gone=(1, 2, 3))
    machine(world, 5).revision += 7
    machine(world, 5).unrestorable = True
    assert "etcd-4" not in recovered(world)["Replace"]
    assert world.bucket.states[events.PREFIX][0].recovery.restoration.revision == 107, (
        "with the data of etcd-5"
    )
    assert world.bucket.states[events.PREFIX][0].recovery.revision == 107 + 2 * 10**9


def test_member_has_the_whole_timeout_to_begin_however_long_the_others_took_to_stop(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    order = FakeStack.order

    def order_slowly(world: FakeStack, identity: Identity, text: str) -> None:
        order(world, identity, text)
        if text.startswith("REST\n"):
            world.clock.sleep(220)
        elif "STATE=new" in text:
            started_at = world.clock.now + 10
            world.etcd.hidden = {member.id for member in world.etcd.members}
            world.clock.ticks.append(
                lambda: world.etcd.hidden.clear() if world.clock.now >= started_at else None
            )

    monkeypatch.setattr(FakeStack, "order", order_slowly)
    world = stack_of(3)
    with_snapshot(world)
    assert recovered(world, snapshot=SNAPSHOT) == {"Replace": ""}


def test_restore_keeps_the_newest_data_in_a_last_snapshot() -> None:
    world = stack_of(3)
    with_snapshot(world)
    world.after("rest etcd-1", lambda: setattr(machine(world, 2), "revision", 103))  # clients still write
    assert recovered(world, snapshot=SNAPSHOT, check=True).items() >= {"Revision": "50", "Users": ""}.items()
    assert not world.etcd.history
    assert recovered(world, snapshot=SNAPSHOT) == {"Replace": ""}
    assert re.fullmatch(r"etcd/last-\w+-r103-etcd-2", world.bucket.snapshots[-1])
    state = world.bucket.states[events.PREFIX][0]
    assert (state.recovery.revision, state.recovery.bump) == (103 + 10**9, 53 + 10**9)
    recovered(world, "run-2", snapshot=SNAPSHOT)
    assert world.bucket.states[events.PREFIX][0].recovery.revision > 2 * 10**9


FULL = int(UNTUNED["QuotaBackendBytes"])


@pytest.mark.parametrize(("size", "alarms"), [(FULL - 1, ("NOSPACE on etcd-1",)), (FULL + 1, ())])
def test_all_members_come_back_with_a_database_that_is_full(size: int, alarms: tuple[str, ...]) -> None:
    """Only the first one did, and the stack refused to replace the others. A snapshot contains the alarm."""
    world = stack_of(3)
    with_snapshot(world)
    world.etcd.size, world.etcd.alarms = size, alarms
    assert recovered(world, snapshot=SNAPSHOT) == {"Replace": ""}
    assert world.names() == ["etcd-1", "etcd-2", "etcd-3"]


def test_same_snapshot_is_restored_again_if_the_last_try_ended_before_anything_stopped(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = stack_of(3)
    with_snapshot(world)
    recovered(world, snapshot=SNAPSHOT)

    def dies(*_: Any) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(FakeStack, "order", dies)
    with pytest.raises(KeyboardInterrupt):
        recovered(world, "run-2", snapshot=SNAPSHOT)
    monkeypatch.undo()
    world.clock.sleep(recovery.ALIVE_SECONDS)
    world.etcd.history.clear()
    assert recovered(world, "run-3", snapshot=SNAPSHOT) == {"Replace": ""}
    assert any(line.startswith("begin ") for line in world.etcd.history)


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"members": ("orders-1@10.9.9.9",)}, "is of another cluster, whose members are orders-1"),
        ({"version": "3.7.0"}, "3.7"),
        ({"size": 10**10}, "QuotaBackendBytes"),
        ({"admins": ("root",), "passwords": (("root", ""),)}, "its etcd asks for users"),
    ],
)
def test_unfit_snapshot_is_refused_before_anything_stops(changes: dict[str, Any], reason: str) -> None:
    world = stack_of(3)
    with_snapshot(world, **changes)
    assert reason in recovered(world, snapshot=SNAPSHOT)["Refused"]
    assert not world.etcd.history


def test_snapshot_with_another_password_is_refused() -> None:
    world = stack_of(3)
    world.secrets.texts["etcd/root"] = "now"
    world.settings |= {"EtcdUser": "root", "EtcdPasswordSecret": "etcd/root"}
    world.set("Update")
    hashes = {
        password: bcrypt.hashpw(password.encode(), bcrypt.gensalt(4)).decode() for password in ("now", "then")
    }
    with_snapshot(world, admins=("root",), passwords=(("root", hashes["then"]),))
    reason = "its user root has another password: put that one into the secret again"
    assert reason in recovered(world, snapshot=SNAPSHOT)["Refused"]
    with_snapshot(world, admins=("root",), passwords=(("root", hashes["now"]),))
    assert recovered(world, snapshot=SNAPSHOT) == {"Replace": ""}
    assert "$2b$" not in str(world.bucket.states[events.PREFIX])


def test_user_learns_before_a_restore_what_it_does_to_etcds_users() -> None:
    world = stack_of(3)
    world.secrets.texts["etcd/root"] = "now"
    world.settings |= {"EtcdUser": "root", "EtcdPasswordSecret": "etcd/root"}
    world.set("Update")
    world.etcd.root = User("root", "now")
    with_snapshot(world)
    assert recovered(world, snapshot=SNAPSHOT, check=True)["Users"] == "disabled"
    world.etcd.root = None
    assert recovered(world, snapshot=SNAPSHOT, check=True)["Users"] == ""
    hashed = bcrypt.hashpw(b"now", bcrypt.gensalt(4)).decode()
    with_snapshot(world, admins=("root",), passwords=(("root", hashed),))
    assert recovered(world, snapshot=SNAPSHOT, check=True)["Users"] == "replaced"


def test_second_repair_is_refused_until_the_first_has_ended() -> None:
    world = stack_of(3, gone=(1, 3))
    state, version = world.bucket.states[events.PREFIX]
    unfinished = replace(state.recovery, unfinished=True, run="run-1", seen=world.clock.time())
    world.bucket.states[events.PREFIX] = (replace(state, recovery=unfinished), version)
    assert "another etcd-resize repair or restore runs" in recovered(world, "run-2")["Refused"]
    world.clock.sleep(recovery.ALIVE_SECONDS)
    assert recovered(world, "run-2") == {"Replace": "etcd-1, etcd-3"}


def test_stack_without_data_and_snapshots_can_be_deleted() -> None:
    """The deletion asked for a repair, which asked for nothing."""
    world = stack_of(1, gone=(1,))
    assert recovered(world) == {"NoData": ""}
    world.send(world.listed, action="Delete")


def test_new_instances_begin_with_a_snapshot_if_no_member_has_its_data() -> None:
    world = stack_of(3, gone=(1, 2, 3))
    world.bucket.snapshots.append(SNAPSHOT)
    with_snapshot(world)
    assert recovered(world) == {"NoData": SNAPSHOT}
    assert recovered(world, snapshot=SNAPSHOT) == {"Replace": "all"}
    world.set("Update")
    world.send([world.launch(f"etcd-{number}") for number in (1, 2, 3)], "replace all")
    assert world.names() == ["etcd-1", "etcd-2", "etcd-3"]
    assert (
        "begin etcd-1 https://archive/bucket/etcd/snapshots/20261221T000000Z-r50-etcd-1.db?signed="
        in "".join(world.etcd.history)
    )


def test_new_instances_begin_with_a_snapshot_of_a_full_cluster() -> None:
    """Only the first one joined, the rollback terminated it, and no later repair could succeed."""
    world = stack_of(3, gone=(1, 2, 3))
    with_snapshot(world, size=FULL - 1)
    recovered(world, snapshot=SNAPSHOT)
    world.etcd.size, world.etcd.alarms = FULL - 1, ("NOSPACE on 7",)
    world.set("Update")
    world.send([world.launch(f"etcd-{number}") for number in (1, 2, 3)], "replace all")
    assert world.names() == ["etcd-1", "etcd-2", "etcd-3"]


@pytest.mark.parametrize("step", range(1, 9))
def test_interrupted_repair_goes_on(step: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """The function ends before its step of that number changes something; the same command is run again."""
    world = stack_of(5, gone=(1, 2, 3))
    write, steps = world.bucket.write_state, iter(range(1, 100))

    def dies(*arguments: Any) -> str:
        if next(steps) == step:
            raise KeyboardInterrupt
        return write(*arguments)

    monkeypatch.setattr(world.bucket, "write_state", dies)
    with pytest.raises(KeyboardInterrupt):
        recovered(world)
    monkeypatch.undo()
    world.clock.sleep(recovery.ALIVE_SECONDS)
    assert recovered(world, "run-2") == {"Replace": "etcd-1, etcd-2, etcd-3"}
    assert world.names() == ["etcd-4", "etcd-5"]
    assert not world.bucket.states[events.PREFIX][0].recovery.unfinished


def test_rollback_during_a_repair_changes_no_member_and_stops_the_repair() -> None:
    world = stack_of(3, gone=(1, 3))
    listed, write = world.listed, world.bucket.write_state
    monkeypatch = pytest.MonkeyPatch()

    def cancelled(home: str, state: State, version: str) -> str:
        if state.recovery.unfinished and "rest etcd-2" in world.etcd.history:
            monkeypatch.undo()
            world.stacks.stack = replace(world.stacks.stack, status="UPDATE_ROLLBACK_IN_PROGRESS")
            world.send(listed, "rollback")
        return write(home, state, version)

    monkeypatch.setattr(world.bucket, "write_state", cancelled)
    assert "Refused" in recovered(world)
    assert world.etcd.history == ["rest etcd-2"]
    world.clock.sleep(recovery.ALIVE_SECONDS)
    assert recovered(world, "run-2") == {"Replace": "etcd-1, etcd-3"}


@pytest.mark.parametrize("do", ["rest", "begin"])
def test_lost_answer_of_an_instance_changes_nothing(do: str, monkeypatch: pytest.MonkeyPatch) -> None:
    world, lost = stack_of(3, gone=(1, 3)), list[str]()
    order = FakeStack.order

    def loses(self: FakeStack, identity: Identity, text: str) -> None:
        order(self, identity, text)
        if not lost and ("REST\n" if do == "rest" else "RESTORE=") in text:
            lost.append(text)
            raise Retryable(f"cannot configure {identity.name}: no answer in time")

    monkeypatch.setattr(FakeStack, "order", loses)
    assert recovered(world) == {"Replace": "etcd-1, etcd-3"}
    assert lost
    assert world.names() == ["etcd-2"]


def test_survivor_of_an_older_release_is_left_to_its_manual() -> None:
    world = stack_of(3, gone=(1, 3))
    state, version = world.bucket.states[events.PREFIX]
    members = tuple(replace(managed, settings=(("Release", "0.4.0"),)) for managed in state.members)
    world.bucket.states[events.PREFIX] = (replace(state, members=members), version)
    assert "etcd-2 are of an older release" in recovered(world)["Refused"]
    assert not world.etcd.history


def test_nothing_is_replaced_automatically_during_a_repair() -> None:
    world = stack_of(3)
    state, version = world.bucket.states[events.PREFIX]
    unfinished = replace(state, recovery=replace(state.recovery, unfinished=True))
    world.bucket.states[events.PREFIX] = (unfinished, version)
    report = health.examine(world.stack())
    assert report
    waits = "etcd-resize repair has not ended"
    assert waits in healing.heal(world.stack(), report, 300).now
    assert waits in healing.refresh(world.stack(), report, 30, "Tue-03:00").now
