"""Test the recovery of a cluster on its own instances, after a lost quorum or to restore a snapshot."""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Any
from unittest.mock import Mock

import bcrypt
import pytest
from cryptography import x509

from etcd_resize.engine.recovery.member_data import MemberDataClient
from etcd_resize.errors import Refused, Retryable, Unfinished
from etcd_resize.etcd.proxy_client import ProxyGateway
from etcd_resize.handlers import health
from etcd_resize.maintenance import healing
from etcd_resize.model.aws.instances import Ec2Status
from etcd_resize.model.credentials import User
from etcd_resize.model.etcd_options import ETCD_DEFAULTS
from etcd_resize.model.formats.serialization import from_dict, to_dict
from etcd_resize.model.identity import Identity
from etcd_resize.model.instance_status import InstanceStatus
from etcd_resize.model.membership import Member
from etcd_resize.model.records import State
from etcd_resize.model.recovery.preview import LeaseSummary, RecoveryPreview, RecoverySource
from etcd_resize.recovery import procedure
from tests.support.fakes.builders import events
from tests.support.fakes.recovery.recovery_stacks import (
    SNAPSHOT_URI,
    add_readable_snapshot,
    create_damaged_stack,
    get_member_machine,
    request_recovery,
    take_fake_snapshot,
    terminate_members,
)
from tests.support.fakes.recovery.simulated_recovery import DAMAGED_DATA_OUTPUT
from tests.support.fakes.stacks.certificates import TlsCluster
from tests.support.fakes.stacks.stack import FakeStack


def test_survivor_with_newest_data_bootstraps_and_others_join() -> None:
    world = create_damaged_stack(5, gone=(1, 2, 3))
    get_member_machine(world, 5).revision += 7
    before = world.bucket.states[events.STATE_PREFIX][0]
    assert request_recovery(world) == {"Replace": "etcd-1, etcd-2, etcd-3"}
    assert world.etcd.history[:3] == ["rest etcd-4", "rest etcd-5", "begin etcd-5 data"]
    assert world.list_member_names() == ["etcd-4", "etcd-5"]
    state = world.bucket.states[events.STATE_PREFIX][0]
    assert (state.reconciled_member_lists, state.settled, state.recovery.unfinished) == (
        before.reconciled_member_lists,
        False,
        False,
    )
    assert state.cluster_id == world.etcd.cluster_id != before.cluster_id
    assert state.recovery.revision == 107 + 10**9
    assert request_recovery(world, "run-2") == {"Replace": "etcd-1, etcd-2, etcd-3"}


def test_next_update_replaces_lost_members_and_releases_their_instances() -> None:
    world = create_damaged_stack(3, gone=(1, 3))
    request_recovery(world)
    survivor = next(entry for entry in world.member_entries if entry.startswith("etcd-2"))
    world.send_cluster_event(
        [world.launch_member("etcd-1"), survivor, world.launch_member("etcd-3")], "replace"
    )
    assert world.list_member_names() == ["etcd-1", "etcd-2", "etcd-3"]


def test_repair_is_refused_while_unreachable_instance_may_still_run_etcd() -> None:
    world = create_damaged_stack(3, dead=(1, 2))
    silent = get_member_machine(world, 1)
    world.machines = {name: etcd for name, etcd in world.machines.items() if etcd is not silent}
    assert (
        "etcd-1 may still run, and does not answer: stop the instance i-"
        in request_recovery(world)["Refused"]
    )
    assert not world.etcd.history
    assert not world.bucket.states[events.STATE_PREFIX][0].recovery.unfinished


def deny_uploads(monkeypatch: pytest.MonkeyPatch, world: FakeStack) -> None:
    """Let both the test of the permission and the uploads themselves fail."""

    def deny(*_: object) -> None:
        raise Refused("cannot write to etcd/restore/", "allow it")

    monkeypatch.setattr(world.bucket, "check_writable", deny)
    monkeypatch.setattr(MemberDataClient, "upload_database", deny)


@pytest.mark.parametrize("check", [True, False])
def test_working_cluster_is_not_stopped_if_its_last_snapshot_cannot_be_uploaded(
    monkeypatch: pytest.MonkeyPatch, *, check: bool
) -> None:
    world = create_damaged_stack(3)
    add_readable_snapshot(world)
    deny_uploads(monkeypatch, world)
    refusal = request_recovery(world, check=check, snapshot=SNAPSHOT_URI)["Refused"]
    assert refusal.endswith("cannot write to etcd/restore/: allow it")
    assert not world.etcd.history


def test_repair_that_needs_a_denied_upload_stops_nothing_and_names_the_way_out(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = create_damaged_stack(3, gone=(1, 2))
    deny_uploads(monkeypatch, world)
    assert "allow it. With --leases keep" in request_recovery(world)["Refused"]
    assert not world.etcd.history
    assert request_recovery(world, "run-2", leases="keep") == {"Replace": "etcd-1, etcd-2"}


@pytest.mark.parametrize(
    "asked", [{"snapshot": SNAPSHOT_URI, "leases": "keep", "give_up": ["etcd-3"]}, {"own_data": "etcd-3"}]
)
def test_cluster_without_a_quorum_comes_back_if_the_denied_upload_is_optional(
    monkeypatch: pytest.MonkeyPatch, asked: dict[str, Any]
) -> None:
    world = create_damaged_stack(3, gone=(1, 2))
    add_readable_snapshot(world)
    deny_uploads(monkeypatch, world)
    assert "Outlook" in request_recovery(world, check=True, **asked)
    assert request_recovery(world, **asked) == {"Replace": "etcd-1, etcd-2"}


def test_repair_wakes_the_members_of_an_interrupted_restore_although_uploads_are_denied(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def interrupt(*_: object) -> None:
        raise Unfinished("Lambda's time is over")

    world = create_damaged_stack(3)
    add_readable_snapshot(world)
    monkeypatch.setattr(MemberDataClient, "upload_database", interrupt)
    assert "Unfinished" in request_recovery(world, snapshot=SNAPSHOT_URI)
    assert world.bucket.states[events.STATE_PREFIX][0].recovery.paused_instances
    deny_uploads(monkeypatch, world)
    assert request_recovery(world, check=True)["Outlook"]["has_quorum"]
    assert request_recovery(world, lossless=True) == {"Replace": ""}


def test_cluster_with_quorum_is_left_alone() -> None:
    world = create_damaged_stack(3, dead=(3,))
    assert request_recovery(world) == {"Replace": "etcd-3"}
    assert not world.etcd.history


def test_cluster_that_rejects_etcd_user_is_not_stopped() -> None:
    """The cluster works, so a repair would harm it, and a restore could not take a last snapshot."""
    world = create_damaged_stack(3)
    add_readable_snapshot(world)
    world.etcd.root = User("resizer", "changed")
    for asked in ({}, {"snapshot": SNAPSHOT_URI}):
        assert request_recovery(world, **asked) == {
            "Refused": "etcd asks for a user and a password: set EtcdUser and EtcdPasswordSecret"
        }
    assert not world.etcd.history


def test_cluster_with_foreign_members_is_not_stopped() -> None:
    """The foreign members would continue as the old cluster. They joined after this stack's last event."""
    world = create_damaged_stack(1)
    add_readable_snapshot(world)
    world.etcd.members += [
        Member(number, f"more-{number}", (f"http://10.9.9.{number}:2380",), (f"http://10.9.9.{number}:2379",))
        for number in (1, 2)
    ]
    reason = "the cluster has members outside this stack (more-1"
    assert request_recovery(world, snapshot=SNAPSHOT_URI, check=True)["Refused"].startswith(reason)
    assert request_recovery(world, snapshot=SNAPSHOT_URI)["Refused"].startswith(reason)
    assert request_recovery(world)["Refused"].startswith(reason)
    address = next(iter(world.bucket.members)).partition("@")[2]
    add_readable_snapshot(world, members=(f"etcd-1@{address}", "more-1@10.9.9.1"))
    world.kill(1)  # Now only the snapshot reveals the foreign members.
    assert request_recovery(world, "run-2", snapshot=SNAPSHOT_URI)["Refused"].startswith(reason)
    assert not world.etcd.history


def test_lost_members_are_replaced_if_foreign_members_keep_quorum() -> None:
    """Regression test: after the repair, the stack refused all changes and advised removing the last members."""
    world = create_damaged_stack(1)
    more = [
        Member(number, f"more-{number}", (f"http://10.9.9.{number}:2380",), (f"http://10.9.9.{number}:2379",))
        for number in (1, 2)
    ]
    world.etcd.members += more
    world.etcd.started_at |= {member.id: world.clock.now - 60 for member in more}
    address = next(iter(world.bucket.members)).partition("@")[2]
    add_readable_snapshot(world, members=(f"etcd-1@{address}", "more-1@10.9.9.1"))
    world.kill(1)
    get_member_machine(world, 1).has_data = False
    world.bucket.snapshots.append(SNAPSHOT_URI)
    for is_preview in (True, False):
        reply = request_recovery(world, snapshot=SNAPSHOT_URI, check=is_preview)
        assert reply["Refused"].endswith("run etcd-resize repair")
    assert request_recovery(world, check=True)["Outlook"]["has_quorum"]
    assert request_recovery(world, lossless=True) == {"Replace": "etcd-1"}
    report = health.check_cluster_health(world.stack())
    assert report
    assert report.view
    world.resize(1, Replace1="green")
    assert world.list_member_names() == ["etcd-1", "more-1", "more-2"]
    assert {member.id for member in more} <= {member.id for member in world.etcd.members}


def test_foreign_members_block_repair_only_while_they_are_in_member_list() -> None:
    world = create_damaged_stack(3, dead=(1, 2))
    state, version = world.bucket.states[events.STATE_PREFIX]
    answer = {**dict(state.response), "Endpoints": ",".join([*state.endpoints, "http://10.9.9.1:2379"])}
    world.bucket.states[events.STATE_PREFIX] = (replace(state, response=tuple(answer.items())), version)
    more = Member(1, "more-1", ("http://10.9.9.1:2380",), ("http://10.9.9.1:2379",))
    world.etcd.members.append(more)
    world.etcd.down.add(more.id)
    assert "(http://10.9.9.1:2379): start them again, or restore" in request_recovery(world)["Refused"]
    world.etcd.members.remove(more)
    assert "Refused" not in request_recovery(world, "run-2")


def test_only_one_member_bootstraps_if_recovered_etcd_rejects_user() -> None:
    world = create_damaged_stack(5, gone=(1, 2, 3))
    world.etcd.root = User("resizer", "changed")
    assert request_recovery(world) == {
        "Refused": "etcd asks for a user and a password: set EtcdUser and EtcdPasswordSecret"
    }
    assert [line for line in world.etcd.history if line.startswith("begin")] == ["begin etcd-4 data"]
    world.etcd.root = None
    assert request_recovery(world, "run-2") == {"Replace": "etcd-1, etcd-2, etcd-3"}
    assert world.list_member_names() == ["etcd-4", "etcd-5"]


def test_next_member_bootstraps_if_first_has_full_disk() -> None:
    world = create_damaged_stack(5, gone=(1, 2, 3))
    get_member_machine(world, 5).revision += 7
    get_member_machine(world, 5).unrestorable = True
    assert "etcd-4" not in request_recovery(world)["Replace"]
    assert world.bucket.states[events.STATE_PREFIX][0].recovery.snapshot.revision == 107, (
        "with the data of etcd-5"
    )
    assert world.bucket.states[events.STATE_PREFIX][0].recovery.revision == 107 + 2 * 10**9


def test_bootstrap_gets_full_timeout_after_slow_shutdown(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    order = FakeStack.send_command

    def send_slowly(world: FakeStack, identity: Identity, text: str) -> None:
        order(world, identity, text)
        if text.startswith("REST\n"):
            world.clock.sleep(220)
        elif "STATE=new" in text:
            started_at = world.clock.now + 10
            world.etcd.hidden = {member.id for member in world.etcd.members}
            world.clock.ticks.append(
                lambda: world.etcd.hidden.clear() if world.clock.now >= started_at else None
            )

    monkeypatch.setattr(FakeStack, "send_command", send_slowly)
    world = create_damaged_stack(3)
    add_readable_snapshot(world)
    assert request_recovery(world, snapshot=SNAPSHOT_URI) == {"Replace": ""}


def test_last_snapshot_of_a_restore_is_not_from_the_corrupt_member() -> None:
    world = create_damaged_stack(3)
    add_readable_snapshot(world)
    get_member_machine(world, 2).revision = 103
    world.etcd.alarms = (f"CORRUPT on {world.etcd.members[1].label}",)
    world.call_after_change("rest etcd-1", lambda: setattr(world.etcd, "alarms", ()))
    request_recovery(world, snapshot=SNAPSHOT_URI)
    assert re.fullmatch(r"etcd/last-\w+-r100-etcd-1", world.bucket.snapshots[-1])


def test_restore_keeps_the_newest_data_in_a_last_snapshot() -> None:
    world = create_damaged_stack(3)
    for machine in world.machines.values():
        machine.free_bytes = 1024**3  # Without room for staging, the revisions come from the stopped members.
    add_readable_snapshot(world)
    world.call_after_change(
        "rest etcd-1", lambda: setattr(get_member_machine(world, 2), "revision", 103)
    )  # clients still write
    assert (
        request_recovery(world, snapshot=SNAPSHOT_URI, check=True).items()
        >= {"Revision": "50", "Users": ""}.items()
    )
    assert not world.etcd.history
    assert request_recovery(world, snapshot=SNAPSHOT_URI) == {"Replace": ""}
    assert re.fullmatch(r"etcd/last-\w+-r103-etcd-2", world.bucket.snapshots[-1])
    state = world.bucket.states[events.STATE_PREFIX][0]
    assert (state.recovery.revision, state.recovery.revision_bump) == (103 + 10**9, 53 + 10**9)
    request_recovery(world, "run-2", snapshot=SNAPSHOT_URI)
    assert world.bucket.states[events.STATE_PREFIX][0].recovery.revision > 2 * 10**9


QUOTA_BYTES = int(ETCD_DEFAULTS["QuotaBackendBytes"])


@pytest.mark.parametrize(
    ("size", "alarms"), [(QUOTA_BYTES - 1, ("NOSPACE on etcd-1",)), (QUOTA_BYTES + 1, ())]
)
def test_all_members_rejoin_after_restore_of_full_database(size: int, alarms: tuple[str, ...]) -> None:
    """Regression test: the snapshot contains the alarm, so only one member returned and the rest were not replaced."""
    world = create_damaged_stack(3)
    add_readable_snapshot(world)
    world.etcd.size, world.etcd.alarms = size, alarms
    assert request_recovery(world, snapshot=SNAPSHOT_URI) == {"Replace": ""}
    assert world.list_member_names() == ["etcd-1", "etcd-2", "etcd-3"]


def test_same_snapshot_is_restored_again_if_last_attempt_crashed_before_stopping_etcd(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = create_damaged_stack(3)
    add_readable_snapshot(world)
    request_recovery(world, snapshot=SNAPSHOT_URI)

    def crash(*_: Any) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(FakeStack, "send_command", crash)
    with pytest.raises(KeyboardInterrupt):
        request_recovery(world, "run-2", snapshot=SNAPSHOT_URI)
    monkeypatch.undo()
    world.clock.sleep(procedure.HEARTBEAT_TIMEOUT_SECONDS)
    world.etcd.history.clear()
    assert request_recovery(world, "run-3", snapshot=SNAPSHOT_URI) == {"Replace": ""}
    assert any(line.startswith("begin ") for line in world.etcd.history)


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"members": ("orders-1@10.9.9.9",)}, "is a snapshot of another cluster, whose members are orders-1"),
        ({"members": ("@10.9.9.9",)}, "is a snapshot of another cluster, whose members are 10.9.9.9"),
        ({"version": "3.7.0"}, "3.7"),
        ({"size": 10**10}, "QuotaBackendBytes"),
        ({"admins": ("root",), "passwords": (("root", ""),)}, "it has authentication enabled"),
    ],
)
def test_unfit_snapshot_is_refused_before_anything_stops(changes: dict[str, Any], reason: str) -> None:
    world = create_damaged_stack(3)
    add_readable_snapshot(world, **changes)
    assert reason in request_recovery(world, snapshot=SNAPSHOT_URI)["Refused"]
    assert not world.etcd.history


def test_own_snapshot_is_recognized_without_the_names_of_its_members() -> None:
    world = create_damaged_stack(3)
    add_readable_snapshot(world, members=("@" + [*world.bucket.members][1].partition("@")[2],))
    assert request_recovery(world, snapshot=SNAPSHOT_URI) == {"Replace": ""}


def test_snapshot_with_another_password_is_refused() -> None:
    world = create_damaged_stack(3)
    world.secrets.texts["etcd/root"] = "now"
    world.settings |= {"EtcdUser": "root", "EtcdPasswordSecret": "etcd/root"}
    world.send_settings_event("Update")
    hashes = {
        password: bcrypt.hashpw(password.encode(), bcrypt.gensalt(4)).decode() for password in ("now", "then")
    }
    add_readable_snapshot(world, admins=("root",), passwords=(("root", hashes["then"]),))
    reason = "its user root has another password: store the snapshot's password in the secret"
    assert reason in request_recovery(world, snapshot=SNAPSHOT_URI)["Refused"]
    add_readable_snapshot(world, admins=("root",), passwords=(("root", hashes["now"]),))
    assert request_recovery(world, snapshot=SNAPSHOT_URI) == {"Replace": ""}
    assert "$2b$" not in str(world.bucket.states[events.STATE_PREFIX])


def test_preview_shows_effect_of_restore_on_etcd_users() -> None:
    world = create_damaged_stack(3)
    world.secrets.texts["etcd/root"] = "now"
    world.settings |= {"EtcdUser": "root", "EtcdPasswordSecret": "etcd/root"}
    world.send_settings_event("Update")
    world.etcd.root = User("root", "now")
    add_readable_snapshot(world)
    assert request_recovery(world, snapshot=SNAPSHOT_URI, check=True)["Users"] == "disabled"
    world.etcd.root = None
    assert request_recovery(world, snapshot=SNAPSHOT_URI, check=True)["Users"] == ""
    hashed = bcrypt.hashpw(b"now", bcrypt.gensalt(4)).decode()
    add_readable_snapshot(world, admins=("root",), passwords=(("root", hashed),))
    assert request_recovery(world, snapshot=SNAPSHOT_URI, check=True)["Users"] == "replaced"


def test_second_repair_is_refused_until_the_first_has_ended() -> None:
    world = create_damaged_stack(3, gone=(1, 3))
    state, version = world.bucket.states[events.STATE_PREFIX]
    unfinished = replace(state.recovery, unfinished=True, run_id="run-1", last_heartbeat=world.clock.time())
    world.bucket.states[events.STATE_PREFIX] = (replace(state, recovery=unfinished), version)
    assert "another etcd-resize repair or restore is running" in request_recovery(world, "run-2")["Refused"]
    world.clock.sleep(procedure.HEARTBEAT_TIMEOUT_SECONDS)
    assert request_recovery(world, "run-2") == {"Replace": "etcd-1, etcd-3"}


def test_stack_without_data_and_snapshots_can_be_deleted() -> None:
    """Regression test: the deletion demanded a repair, but the repair had nothing to offer."""
    world = create_damaged_stack(1, gone=(1,))
    assert request_recovery(world) == {"NoData": ""}
    world.send_cluster_event(world.member_entries, action="Delete")


def test_repair_that_finds_no_data_ends_and_resumes_the_members() -> None:
    """A member whose volume is only unmounted must be able to start once the volume is back."""
    world = create_damaged_stack(1, dead=(1,))
    machine = get_member_machine(world, 1)
    machine.has_data = False
    assert request_recovery(world) == {"NoData": ""}
    assert world.etcd.history == ["rest etcd-1", "wake etcd-1"]
    assert not world.stack().state.recovery.unfinished


def test_members_stay_stopped_while_the_user_is_asked_about_a_snapshot() -> None:
    world = create_damaged_stack(1, dead=(1,))
    get_member_machine(world, 1).has_data = False
    world.bucket.snapshots.append(SNAPSHOT_URI)
    add_readable_snapshot(world)
    assert request_recovery(world) == {"NoData": SNAPSHOT_URI}
    assert world.etcd.history == ["rest etcd-1"]
    assert world.stack().state.recovery.unfinished


def test_new_instances_restore_snapshot_if_no_member_has_data() -> None:
    world = create_damaged_stack(3, gone=(1, 2, 3))
    world.bucket.snapshots.append(SNAPSHOT_URI)
    add_readable_snapshot(world)
    assert request_recovery(world) == {"NoData": SNAPSHOT_URI}
    assert request_recovery(world, snapshot=SNAPSHOT_URI) == {"Replace": "all"}
    world.send_settings_event("Update")
    world.send_cluster_event([world.launch_member(f"etcd-{number}") for number in (1, 2, 3)], "replace all")
    assert world.list_member_names() == ["etcd-1", "etcd-2", "etcd-3"]
    assert (
        "begin etcd-1 https://archive/bucket/etcd/snapshots/20261221T000000Z-r50-etcd-1.db?signed="
        in "".join(world.etcd.history)
    )


def test_new_instances_restore_snapshot_of_full_cluster() -> None:
    """Regression test: only the first instance joined, the rollback terminated it, and every later repair failed."""
    world = create_damaged_stack(3, gone=(1, 2, 3))
    add_readable_snapshot(world, size=QUOTA_BYTES - 1)
    request_recovery(world, snapshot=SNAPSHOT_URI)
    world.etcd.size, world.etcd.alarms = QUOTA_BYTES - 1, ("NOSPACE on 7",)
    world.send_settings_event("Update")
    world.send_cluster_event([world.launch_member(f"etcd-{number}") for number in (1, 2, 3)], "replace all")
    assert world.list_member_names() == ["etcd-1", "etcd-2", "etcd-3"]


@pytest.mark.parametrize("step", range(1, 9))
def test_interrupted_repair_can_be_resumed(step: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """The function crashes before the state write with this number, and the same command is then run again."""
    world = create_damaged_stack(5, gone=(1, 2, 3))
    write, steps = world.bucket.write_state, iter(range(1, 100))

    def write_or_crash(*arguments: Any) -> str:
        if next(steps) == step:
            raise KeyboardInterrupt
        return write(*arguments)

    monkeypatch.setattr(world.bucket, "write_state", write_or_crash)
    with pytest.raises(KeyboardInterrupt):
        request_recovery(world)
    monkeypatch.undo()
    world.clock.sleep(procedure.HEARTBEAT_TIMEOUT_SECONDS)
    assert request_recovery(world, "run-2") == {"Replace": "etcd-1, etcd-2, etcd-3"}
    assert world.list_member_names() == ["etcd-4", "etcd-5"]
    assert not world.bucket.states[events.STATE_PREFIX][0].recovery.unfinished


def test_rollback_during_a_repair_changes_no_member_and_stops_the_repair() -> None:
    world = create_damaged_stack(3, gone=(1, 3))
    listed, write = world.member_entries, world.bucket.write_state
    monkeypatch = pytest.MonkeyPatch()

    def write_after_rollback(home: str, state: State, version: str) -> str:
        if state.recovery.unfinished and "rest etcd-2" in world.etcd.history:
            monkeypatch.undo()
            world.stacks.stack = replace(world.stacks.stack, status="UPDATE_ROLLBACK_IN_PROGRESS")
            world.send_cluster_event(listed, "rollback")
        return write(home, state, version)

    monkeypatch.setattr(world.bucket, "write_state", write_after_rollback)
    assert "Refused" in request_recovery(world)
    assert world.etcd.history == ["rest etcd-2"]
    world.clock.sleep(procedure.HEARTBEAT_TIMEOUT_SECONDS)
    assert request_recovery(world, "run-2") == {"Replace": "etcd-1, etcd-3"}


@pytest.mark.parametrize("do", ["rest", "begin"])
def test_lost_agent_response_does_not_affect_repair(do: str, monkeypatch: pytest.MonkeyPatch) -> None:
    world, lost = create_damaged_stack(3, gone=(1, 3)), list[str]()
    order = FakeStack.send_command

    def send_and_lose_response(self: FakeStack, identity: Identity, text: str) -> None:
        order(self, identity, text)
        if not lost and ("REST\n" if do == "rest" else "RESTORE=") in text:
            lost.append(text)
            raise Retryable(f"cannot configure {identity.name}: no answer in time")

    monkeypatch.setattr(FakeStack, "send_command", send_and_lose_response)
    assert request_recovery(world) == {"Replace": "etcd-1, etcd-3"}
    assert lost
    assert world.list_member_names() == ["etcd-2"]


def test_nothing_is_replaced_automatically_during_a_repair() -> None:
    world = create_damaged_stack(3)
    state, version = world.bucket.states[events.STATE_PREFIX]
    unfinished = replace(state, recovery=replace(state.recovery, unfinished=True))
    world.bucket.states[events.STATE_PREFIX] = (unfinished, version)
    report = health.check_cluster_health(world.stack())
    assert report
    waits = "etcd-resize repair has not finished"
    assert waits in healing.heal_dead_member(world.stack(), report, 300).step_text
    assert waits in healing.replace_outdated_members_if_due(world.stack(), report, 30, "Tue-03:00").step_text


def test_each_stop_command_has_the_certificate_of_its_own_member() -> None:
    world, certificates = TlsCluster(2), dict[str, x509.Certificate]()
    terminate_members(world, 1)
    world.call_after_change("rest etcd-2", lambda: certificates.update(world.read_certificates()))
    request_recovery(world)
    names = certificates["etcd-2"].extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert world.find_instance(2).identity.address in map(str, names.get_values_for_type(x509.IPAddress))


def test_unreadable_snapshot_is_not_taken_for_the_absence_of_data() -> None:
    world = create_damaged_stack(1, gone=(1,))
    world.bucket.snapshots.append(SNAPSHOT_URI)
    assert f"cannot read {SNAPSHOT_URI}" in request_recovery(world)["Refused"]


def test_preview_does_not_offer_the_data_of_a_member_that_is_given_up() -> None:
    world = create_damaged_stack(3, dead=(1, 2))
    get_member_machine(world, 1).revision += 7
    preview = from_dict(RecoveryPreview, request_recovery(world, check=True, give_up=["etcd-1"])["Outlook"])
    assert {source.member for source in preview.sources} == {"etcd-2", "etcd-3"}


def test_preview_refuses_to_rebuild_a_majority_that_only_lacks_a_leader() -> None:
    world = create_damaged_stack(3)
    world.etcd.elects_at = float("inf")
    assert "--give-up" in request_recovery(world, check=True)["Refused"]


def test_earlier_crash_of_etcd_does_not_make_a_full_disk_count_as_damaged_data(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = create_damaged_stack(1, dead=(1,))
    get_member_machine(world, 1).unrestorable, get_statuses = True, world.get_statuses

    def report_earlier_crash(identities: list[Identity]) -> dict[Identity, InstanceStatus]:
        statuses = get_statuses(identities).items()
        return {identity: replace(status, fatal_error=DAMAGED_DATA_OUTPUT) for identity, status in statuses}

    monkeypatch.setattr(world, "get_statuses", report_earlier_crash)
    reply = request_recovery(world)
    assert "correct this on an instance" in reply["Refused"]
    assert "FailedSource" not in reply


def test_resumed_cluster_is_given_time_to_elect_a_leader() -> None:
    world = create_damaged_stack(3)
    add_readable_snapshot(world)
    for machine in world.machines.values():
        machine.unsendable = True
    world.call_after_change("wake etcd-3", lambda: setattr(world.etcd, "elects_at", world.clock.now + 10))
    assert "the cluster is unchanged" in request_recovery(world, snapshot=SNAPSHOT_URI)["Refused"]
    assert world.etcd.has_quorum


def test_snapshot_of_another_cluster_at_the_same_address_is_refused() -> None:
    world = create_damaged_stack(1)
    add_readable_snapshot(world, members=(f"orders-1@{get_member_machine(world, 1).identity.address}",))
    assert "is a snapshot of another cluster" in request_recovery(world, snapshot=SNAPSHOT_URI)["Refused"]
    assert not world.etcd.history


def test_snapshot_that_has_failed_gives_way_to_an_older_one() -> None:
    world = create_damaged_stack(1, gone=(1,))
    older, failed = (take_fake_snapshot(world, revision) for revision in (50, 60))
    failed_sources = [to_dict(RecoverySource(uri=failed, problem="it is damaged", is_damaged=True))]
    assert request_recovery(world, failed_sources=failed_sources) == {"NoData": older}


def test_update_that_hangs_without_a_quorum_does_not_block_the_repair() -> None:
    world = create_damaged_stack(3, gone=(1, 3))
    with world.sending_events():
        assert request_recovery(world) == {"Replace": "etcd-1, etcd-3"}


def test_preview_names_the_users_that_a_restore_deletes(monkeypatch: pytest.MonkeyPatch) -> None:
    world = create_damaged_stack(1)
    add_readable_snapshot(world)
    prepared = world.bucket.restorations[SNAPSHOT_URI], LeaseSummary(users=("billing",))
    monkeypatch.setattr(world.bucket, "join_snapshot_parts_and_revoke_leases", Mock(return_value=prepared))
    monkeypatch.setattr(ProxyGateway, "auth", Mock(return_value=[{"users": ["billing", "orders"]}]))
    reply = request_recovery(world, snapshot=SNAPSHOT_URI, check=True)
    assert from_dict(RecoveryPreview, reply["Outlook"]).vanishing_users == ("orders",)


def test_snapshot_must_fit_the_version_that_the_members_actually_run() -> None:
    world = FakeStack()
    members = [world.launch_member("etcd-1")]
    get_member_machine(world, 1).version = "3.5.16"
    world.reconcile(members)
    add_readable_snapshot(world, version="3.6.0")
    assert "3.5" in request_recovery(world, snapshot=SNAPSHOT_URI)["Refused"]
    assert not get_member_machine(world, 1).stopped


def test_member_that_rejoins_keeps_the_record_of_its_earlier_certificates() -> None:
    """A certificate without a record would not be revoked when its member leaves."""
    world = TlsCluster(1)
    (before,) = world.stack().state.members
    add_readable_snapshot(world)
    request_recovery(world, snapshot=SNAPSHOT_URI)
    (after,) = world.stack().state.members
    assert {*before.certificates} < {*after.certificates}


def test_instance_that_is_still_shutting_down_is_recorded_for_fencing(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = create_damaged_stack(3, gone=(1, 2))
    get_state = world.instances.get_state_and_scheduled_stop

    def report_shutdown(instance: str) -> Ec2Status:
        return replace(get_state(instance), is_shutting_down=instance in world.instances.terminated)

    monkeypatch.setattr(world.instances, "get_state_and_scheduled_stop", report_shutdown)
    assert request_recovery(world) == {"Replace": "etcd-1, etcd-2"}
    assert {*world.stack().state.recovery.unstopped_instances} == world.instances.terminated
