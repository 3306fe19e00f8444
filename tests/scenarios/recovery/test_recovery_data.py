"""Test which data a repair starts from, what the previews show, and that a refusal changes nothing."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any
from unittest.mock import Mock

import pytest

from etcd_resize.errors import Refused, Unreached
from etcd_resize.etcd.proxy_client import ProxyGateway
from etcd_resize.handlers.maintenance import run_maintenance_action
from etcd_resize.model.credentials import User
from etcd_resize.model.formats.serialization import from_dict
from etcd_resize.model.identity import Identity
from etcd_resize.model.membership import Member
from etcd_resize.model.records import REPLACING, State
from etcd_resize.model.recovery.patroni import PatroniHandling
from etcd_resize.model.recovery.preview import LeaseSummary, PrefixLeaseCount, RecoveryPreview
from etcd_resize.planning.recovery.plans import parse_snapshot_time
from etcd_resize.planning.recovery.snapshot_edit import plan_snapshot_edit
from etcd_resize.recovery import procedure
from etcd_resize_cli.repair.messages import confirmation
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
from tests.support.fakes.stacks.stack import FakeStack

LOCK_LEASES = LeaseSummary(
    2,
    1,
    (PrefixLeaseCount("/service/orders/", 2, 0), PrefixLeaseCount("/flannel/", 0, 1)),
    ("/service/orders/",),
)


def fetch_preview(world: FakeStack, **options: Any) -> RecoveryPreview:
    """Request the preview of a recovery, and assert that the request changes nothing."""
    before, history = world.bucket.states[events.STATE_PREFIX], [*world.etcd.history]
    answer = request_recovery(world, "check", check=True, **options)
    assert (world.bucket.states[events.STATE_PREFIX], world.etcd.history) == (before, history)
    return from_dict(RecoveryPreview, answer["Outlook"])


def format_repair_prompt(world: FakeStack) -> str:
    return "\n".join(confirmation.describe_quorum_recovery(fetch_preview(world), "auto"))


def get_state(world: FakeStack) -> State:
    return world.bucket.states[events.STATE_PREFIX][0]


def get_bootstrap_source(world: FakeStack) -> str:
    """Return the source of the latest bootstrap: ``data`` for a member's own data, or a snapshot URL."""
    return next(line for line in reversed(world.etcd.history) if line.startswith("begin ")).split()[2]


def get_file_name(uri: str) -> str:
    return uri.rpartition("/")[2]


def test_newer_snapshot_wins_over_a_stale_member() -> None:
    world = create_damaged_stack(3, gone=(1, 2))
    older, newer = take_fake_snapshot(world, 90), take_fake_snapshot(world, 105)
    first, rival, *_ = fetch_preview(world).sources
    assert (first.uri, first.complete_until) == (newer, parse_snapshot_time(newer))
    assert (rival.member, rival.revision, rival.complete_until) == ("etcd-3", 100, parse_snapshot_time(older))
    assert f"the newest data:\n  the snapshot {newer}, revision 105" in format_repair_prompt(world)
    assert "\n  not the member etcd-3, revision 100" in format_repair_prompt(world)
    assert request_recovery(world, least=105) == {"Replace": "etcd-1, etcd-2"}
    assert get_file_name(newer) in get_bootstrap_source(world)


def test_snapshot_name_with_invalid_date_does_not_block_repair() -> None:
    world = create_damaged_stack(3, gone=(1, 2))
    newer = take_fake_snapshot(world, 105)
    world.bucket.snapshots.append("s3://bucket/etcd/snapshots/20261345T000000Z-r999-mine.db")
    request_recovery(world, least=105)
    assert get_file_name(newer) in get_bootstrap_source(world)


def test_member_wins_at_equal_revision_and_last_health_check_bounds_data_loss() -> None:
    world = create_damaged_stack(3, gone=(1, 2))
    assert "Writes of any age may be lost." in format_repair_prompt(world)
    assert "If etcd is older than 3.5.10, restart the clients that watch keys." in format_repair_prompt(world)
    snapshot = take_fake_snapshot(world, 100)
    get_member_machine(world, 3).survey = LeaseSummary(last_report_time=2_000_000_000)
    assert f"not the snapshot {snapshot}" in format_repair_prompt(world)
    assert "Writes after 2033-05-18 03:33:20 UTC may be lost." in format_repair_prompt(world)
    request_recovery(world, least=100)
    assert get_bootstrap_source(world) == "data"


def test_absent_snapshot_is_skipped_but_an_intact_one_must_be_given_up() -> None:
    world = create_damaged_stack(3, gone=(1, 2))
    good, unfit, unreadable = (
        take_fake_snapshot(world, 105),
        take_fake_snapshot(world, 110, version="3.9.0"),
        take_fake_snapshot(world, 120),
    )
    del world.bucket.restorations[unreadable]
    assert request_recovery(world, least=105)["Refused"].endswith(f"--give-up {unfit}")

    sources = fetch_preview(world, give_up=[unfit]).sources
    assert {source.uri for source in sources if source.problem} == {unfit, unreadable}
    request_recovery(world, least=105, give_up=[unfit])
    assert get_file_name(good) in get_bootstrap_source(world)


@pytest.mark.parametrize("stored_by", ["0.6", "0.5", "0.5 after a refusal"])
def test_repair_never_undoes_a_restore(stored_by: str) -> None:
    """With etcd 3.4, a restore does not bump the revision, so the discarded data has the highest revision."""
    world = create_damaged_stack(3)
    wanted = take_fake_snapshot(world, 50)
    take_fake_snapshot(world, 100)
    request_recovery(world, snapshot=wanted)
    add_readable_snapshot(world, world.bucket.snapshots[-1], revision=100)
    if stored_by != "0.6":
        now, version = world.bucket.states[events.STATE_PREFIX]
        heartbeat = 0.0 if "refusal" in stored_by else now.recovery.last_heartbeat
        earlier = replace(now.recovery, started_at=0.0, snapshot_uri="", last_heartbeat=heartbeat)
        world.bucket.states[events.STATE_PREFIX] = (replace(now, recovery=earlier), version)
    terminate_members(world, 1, 2)
    get_member_machine(world, 3).revision = 55
    assert [source.member or source.uri for source in fetch_preview(world).sources] == ["etcd-3", wanted]
    terminate_members(world, 3)
    assert request_recovery(world, "run-2", least=50) == {"Replace": "all"}
    assert get_state(world).recovery.snapshot.uri == wanted


def test_member_that_missed_a_restore_does_not_bring_the_discarded_data_back() -> None:
    world = create_damaged_stack(3)
    instance, absent = [*world.machines.items()][2]
    terminate_members(world, 3)
    assert request_recovery(world, snapshot=take_fake_snapshot(world, 50)) == {"Replace": "etcd-3"}
    terminate_members(world, 1)
    get_member_machine(world, 2).revision = 55
    world.machines[instance] = absent
    world.instances.terminated.remove(instance)  # The instance was only cut off.
    assert [source.member for source in fetch_preview(world).sources if source.member] == ["etcd-2"]
    absent.stopped = True  # the fake has no second cluster
    request_recovery(world, "run-2", least=55)
    assert "begin etcd-2 data" in world.etcd.history
    assert (world.list_member_names(), get_state(world).recovery.stale_addresses) == (
        ["etcd-2", "etcd-3"],
        (),
    )


def test_interrupted_repair_resumes_with_same_snapshot(monkeypatch: pytest.MonkeyPatch) -> None:
    world = create_damaged_stack(3, gone=(1, 2))
    newer = take_fake_snapshot(world, 105)
    interrupt_recovery(world, monkeypatch, "RESTORE=", least=105)
    request_recovery(world, "run-2", least=105)
    assert get_file_name(newer) in get_bootstrap_source(world)


def interrupt_recovery(
    world: FakeStack, monkeypatch: pytest.MonkeyPatch, fragment: str, **options: Any
) -> None:
    """Start a recovery, and crash the function before it sends the command that contains ``fragment``."""
    order = FakeStack.send_command

    def send_or_crash(self: FakeStack, identity: Identity, text: str) -> None:
        if fragment in text:
            raise KeyboardInterrupt
        order(self, identity, text)

    monkeypatch.setattr(FakeStack, "send_command", send_or_crash)
    with pytest.raises(KeyboardInterrupt):
        request_recovery(world, **options)
    monkeypatch.undo()
    world.clock.sleep(procedure.HEARTBEAT_TIMEOUT_SECONDS)


def test_repair_restarts_cluster_stopped_by_interrupted_restore(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = create_damaged_stack(3)
    cluster_id = world.etcd.cluster_id
    interrupt_recovery(world, monkeypatch, "SEND=", snapshot=take_fake_snapshot(world, 50))
    assert fetch_preview(world).has_quorum
    assert request_recovery(world, "run-2", lossless=True) == {"Replace": ""}
    assert (world.etcd.cluster_id, get_state(world).recovery.unfinished) == (cluster_id, False)


@pytest.mark.parametrize(("leases", "revokes"), [("auto", True), ("keep", False)])
@pytest.mark.parametrize("source", ["restore", "snapshot", "member"])
def test_recovery_revokes_leases_unless_told_to_keep_them(source: str, leases: str, *, revokes: bool) -> None:
    world = create_damaged_stack(3, gone=() if source == "restore" else (1, 2))
    snapshot = take_fake_snapshot(world, 50 if source == "member" else 105)
    world.bucket.surveys[snapshot] = get_member_machine(world, 3).survey = LOCK_LEASES
    asked = {"snapshot": snapshot} if source == "restore" else {"least": 100}
    summary = fetch_preview(world, leases=leases, **asked).lease_summary
    assert (summary.revoked if summary else 0) == (LOCK_LEASES.revoked if revokes else 0)
    assert "Refused" not in request_recovery(world, leases=leases, **asked)
    assert ("/restore/revoked/" in get_bootstrap_source(world)) == revokes


@pytest.mark.parametrize(("leases", "revokes"), [({}, True), ({"RestoreLeases": "keep"}, False)])
def test_new_stack_revokes_leases_of_its_snapshot(leases: dict[str, str], *, revokes: bool) -> None:
    old = create_damaged_stack(1)
    add_readable_snapshot(old)
    bucket = type(old.bucket)(restorations=old.bucket.restorations, surveys={SNAPSHOT_URI: LOCK_LEASES})
    world = FakeStack(settings={"RestoreFrom": SNAPSHOT_URI, **leases}, bucket=bucket)
    world.create_cluster(1)
    assert ("/restore/revoked/" in get_bootstrap_source(world)) == revokes


def test_failed_upload_is_reported_and_repair_can_use_local_data() -> None:
    world = create_damaged_stack(3, gone=(1, 2))
    get_member_machine(world, 3).unsendable = True
    assert "no lease can be revoked, because its data cannot be read" in format_repair_prompt(world)
    assert request_recovery(world, least=100, own_data="etcd-3") == {"Replace": "etcd-1, etcd-2"}


@pytest.mark.parametrize("uploads", [True, False])
def test_restore_without_quorum_warns_and_succeeds(*, uploads: bool) -> None:
    world = create_damaged_stack(3, gone=(1, 2))
    get_member_machine(world, 3).unsendable, snapshot = not uploads, take_fake_snapshot(world, 50)
    assert "has no quorum" in "".join(
        confirmation.describe_restore(fetch_preview(world, snapshot=snapshot), "", "auto")
    )
    if not uploads:
        assert request_recovery(world, snapshot=snapshot)["Refused"].endswith("--give-up etcd-3")
    assert request_recovery(world, snapshot=snapshot, give_up=["etcd-3"]) == {"Replace": "etcd-1, etcd-2"}
    assert ("last-" in world.bucket.snapshots[-1]) == uploads


def test_preview_promises_no_last_snapshot_if_instance_must_be_stopped() -> None:
    world = create_damaged_stack(1)
    snapshot = take_fake_snapshot(world, 50)
    world.machines.clear()  # its etcd serves, and its agent does not answer
    assert not fetch_preview(world, snapshot=snapshot).has_quorum


def set_on_all_instances(attribute: str) -> Callable[[FakeStack], None]:
    """Return a function that sets this attribute to True on every fake instance."""

    def change(world: FakeStack) -> None:
        for etcd in world.machines.values():
            setattr(etcd, attribute, True)

    return change


FOREIGN_MEMBER = Member(1, "more-1", ("http://10.9.9.1:2380",), ("http://10.9.9.1:2379",))
REFUSALS: dict[str, tuple[bool, Callable[[FakeStack], object]]] = {
    "cannot read": (True, lambda world: world.bucket.restorations.clear()),
    "is a snapshot of another cluster": (
        True,
        lambda world: add_readable_snapshot(world, members=("other-1@10.9.9.9",)),
    ),
    "too new": (True, lambda world: add_readable_snapshot(world, version="3.9.0")),
    "QuotaBackendBytes": (True, lambda world: add_readable_snapshot(world, size=10**10)),
    "asks for a user": (True, lambda world: setattr(world.etcd, "root", User("root", "other"))),
    "needs the role root": (True, lambda world: setattr(world.etcd, "forbidden", "needs the role root")),
    "has members outside this stack": (True, lambda world: world.etcd.members.append(FOREIGN_MEMBER)),
    "unchanged: cannot take the last snapshot": (False, set_on_all_instances("unsendable")),
    "unchanged: etcd-1 cannot restore": (False, set_on_all_instances("unrestorable")),
}
"""For each message fragment: whether the preview detects the problem, and a function that causes it."""


@pytest.mark.parametrize("message", REFUSALS)
def test_refused_restore_changes_nothing(message: str) -> None:
    world, (is_known, cause) = create_damaged_stack(3), REFUSALS[message]
    add_readable_snapshot(world)
    cause(world)
    before, cluster_id = get_state(world), world.etcd.cluster_id
    assert (
        message in request_recovery(world, snapshot=SNAPSHOT_URI, check=True).get("Refused", "")
    ) == is_known
    assert message in request_recovery(world, snapshot=SNAPSHOT_URI)["Refused"]

    after = get_state(world)
    assert set(after.members) == set(before.members)  # They are listed in the order of their last change.
    assert after == replace(before, members=after.members, lock=before.lock if is_known else after.lock)
    assert (world.etcd.cluster_id, world.etcd.down) == (cluster_id, set())
    world.etcd.root, world.etcd.forbidden = None, ""
    world.etcd.members = [member for member in world.etcd.members if member != FOREIGN_MEMBER]
    world.send_cluster_event([*world.member_entries, world.launch_member("etcd-4")], "grow")
    assert len(world.list_member_names()) == 4


@pytest.mark.parametrize(
    ("message", "asked", "cause"),
    [
        ("revision 105 is no longer there", {"least": 105}, lambda _: None),
        ("has just lost its quorum", {"lossless": True}, lambda _: None),
        ("cannot upload its data", {"least": 100}, set_on_all_instances("unsendable")),
        ("cannot restore", {"least": 100}, set_on_all_instances("unrestorable")),
    ],
)
def test_refused_repair_changes_nothing(
    message: str, asked: dict[str, Any], cause: Callable[..., None]
) -> None:
    """If a lost member comes back, the cluster has its quorum again."""
    world = create_damaged_stack(3)
    away = dict(world.machines)
    terminate_members(world, 1, 2)
    cause(world)
    before = get_state(world)
    assert message in request_recovery(world, **asked)["Refused"]
    assert get_state(world) == replace(before, lock=get_state(world).lock)
    world.machines |= away
    world.instances.terminated.clear()
    world.restart(1)
    world.restart(2)
    world.send_cluster_event([*world.member_entries, world.launch_member("etcd-4")], "grow")
    assert len(world.list_member_names()) == 4


def test_preview_escapes_control_characters_and_truncates_long_lists() -> None:
    changes = [(b"/a\x1b[2J\xff/%d/lock" % number, b"", number) for number in range(1, 31)]
    survey = plan_snapshot_edit(dict.fromkeys(range(1, 31), 30), changes, "auto", PatroniHandling()).summary
    text = "\n".join(confirmation.describe_leases(survey, "auto"))
    assert "Leases: 30 are revoked with their keys, 0 stay." in text
    assert "1          0  /a\\x1b[2J\\xff/1/\n" in text
    assert "10          0  10 more prefixes" in text


def test_quorum_of_another_cluster_does_not_count_as_a_working_cluster() -> None:
    world = create_damaged_stack(3)
    snapshot = take_fake_snapshot(world, 50)
    world.etcd.cluster_id += 1
    assert not fetch_preview(world).has_quorum
    assert not fetch_preview(world, snapshot=snapshot).has_quorum


def create_stack_with_abandoned_member() -> FakeStack:
    """Repair a cluster without etcd-3, whose instance then answers again with the highest revision."""
    world = create_damaged_stack(3)
    instance, abandoned = [*world.machines.items()][2]
    terminate_members(world, 2, 3)
    request_recovery(world, least=100)
    world.instances.terminated.remove(instance)
    world.machines[instance], abandoned.revision = abandoned, 2 * 10**9
    world.kill(1)
    return world


def test_abandoned_member_replaces_unknown_data_only_if_that_is_given_up() -> None:
    world = create_stack_with_abandoned_member()
    del world.machines[next(iter(world.machines))]
    assert request_recovery(world, "run-2", check=True)["Refused"].endswith("--give-up etcd-1")
    assert fetch_preview(world, give_up=["etcd-1"]).sources[0].member == "etcd-3"


def test_abandoned_member_does_not_win_over_a_member_of_the_current_cluster() -> None:
    assert fetch_preview(create_stack_with_abandoned_member()).sources[0].member == "etcd-1"


def test_last_snapshot_does_not_come_from_an_abandoned_member() -> None:
    world = create_stack_with_abandoned_member()
    request_recovery(world, "run-2", snapshot=take_fake_snapshot(world, 50))
    assert world.bucket.snapshots[-1].endswith("-etcd-1")


def test_failed_invocation_of_the_proxy_is_not_taken_for_a_lost_quorum(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = create_damaged_stack(3)

    def fail(_: ProxyGateway) -> None:
        raise Unreached("the function is throttled")

    monkeypatch.setattr(ProxyGateway, "view", fail)
    assert request_recovery(world, snapshot=take_fake_snapshot(world, 50)) == {
        "Refused": "the function is throttled"
    }
    assert not world.etcd.history


def create_stack_whose_old_cluster_returns_before_the_replacement() -> FakeStack:
    """Restore a snapshot while all instances are stopped, and start them again before they are replaced."""
    world = create_damaged_stack(3, dead=(1, 2, 3))
    snapshot, machines = take_fake_snapshot(world, 50), world.machines
    world.machines, world.instances.stopped = {}, set(machines)
    give_up = ["etcd-1", "etcd-2", "etcd-3"]
    assert request_recovery(world, snapshot=snapshot, give_up=give_up) == {"Replace": "all"}
    world.machines, world.instances.stopped, world.etcd.down = machines, set(), set()
    return world


def test_old_cluster_does_not_count_as_working_while_new_instances_are_awaited() -> None:
    world = create_stack_whose_old_cluster_returns_before_the_replacement()
    assert not fetch_preview(world).has_quorum
    assert not fetch_preview(world, snapshot=world.bucket.snapshots[0]).has_quorum
    assert "lost its quorum" in request_recovery(world, "run-2", lossless=True)["Refused"]


def test_stack_update_does_not_adopt_the_old_cluster_instead_of_the_restored_one() -> None:
    world = create_stack_whose_old_cluster_returns_before_the_replacement()
    with pytest.raises(Refused, match="has replaced still answers: run etcd-resize repair"):
        world.send_cluster_event([world.launch_member(f"etcd-{number}") for number in (1, 2, 3)], "replace")
    assert (get_state(world).recovery.phase, get_state(world).cluster_id) == (REPLACING, 0)


def test_scheduled_snapshot_is_not_taken_from_the_old_cluster() -> None:
    world = create_stack_whose_old_cluster_returns_before_the_replacement()
    with pytest.raises(Refused, match="has replaced still answers"):
        run_maintenance_action(world.stack(), {"action": "snapshot"}, 800)


def test_preview_of_a_repair_lists_the_snapshots_once(monkeypatch: pytest.MonkeyPatch) -> None:
    world = create_damaged_stack(3, gone=(1, 2))
    list_snapshot_uris = Mock(wraps=world.bucket.list_snapshot_uris)
    monkeypatch.setattr(world.bucket, "list_snapshot_uris", list_snapshot_uris)
    fetch_preview(world)
    list_snapshot_uris.assert_called_once()
