"""With which data a repair begins, what it and a restore say before they ask, and what a refusal leaves behind."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from etcd_resize import recovery
from etcd_resize.model.membership import Identity, Member, User
from etcd_resize.model.outlook import Leased, Outlook, Survey
from etcd_resize.model.records import State
from etcd_resize.model.serialization import from_dict
from etcd_resize.planning.anew import time_of
from etcd_resize.planning.leases import plan_revocation
from etcd_resize_cli.repair import confirmation
from tests.support import events
from tests.support.fake_stack import FakeStack
from tests.support.recovering import SNAPSHOT, lose, machine, recovered, stack_of, taken, with_snapshot

LOCKS = Survey(2, 1, (Leased("/service/orders/", 2, 0), Leased("/flannel/", 0, 1)), ("/service/orders/",))


def outlook(world: FakeStack, **asked: Any) -> Outlook:
    """The answer to a check, which changes nothing."""
    before, history = world.bucket.states[events.PREFIX], [*world.etcd.history]
    answer = recovered(world, "check", check=True, **asked)
    assert (world.bucket.states[events.PREFIX], world.etcd.history) == (before, history)
    return from_dict(Outlook, answer["Outlook"])


def said(world: FakeStack) -> str:
    return "\n".join(confirmation.of_repair(outlook(world), "auto"))


def state(world: FakeStack) -> State:
    return world.bucket.states[events.PREFIX][0]


def began(world: FakeStack) -> str:
    """The source of the last member that has begun: ``data``, or the URL of a snapshot."""
    return next(line for line in reversed(world.etcd.history) if line.startswith("begin ")).split()[2]


def name(uri: str) -> str:
    return uri.rpartition("/")[2]


def test_newer_snapshot_wins_over_a_stale_member() -> None:
    world = stack_of(3, gone=(1, 2))
    older, newer = taken(world, 90), taken(world, 105)
    first, rival, *_ = outlook(world).sources
    assert (first.uri, first.until) == (newer, time_of(newer))
    assert (rival.member, rival.revision, rival.until) == ("etcd-3", 100, time_of(older))
    assert f"goes on:\n  the snapshot {newer}, revision 105" in said(world)
    assert "\n  not the member etcd-3, revision 100" in said(world)
    assert recovered(world, least=105) == {"Replace": "etcd-1, etcd-2"}
    assert name(newer) in began(world)


def test_a_file_whose_name_has_no_real_date_does_not_stop_a_repair() -> None:
    world = stack_of(3, gone=(1, 2))
    newer = taken(world, 105)
    world.bucket.snapshots.append("s3://bucket/etcd/snapshots/20261345T000000Z-r999-mine.db")
    recovered(world, least=105)
    assert name(newer) in began(world)


def test_member_wins_at_the_same_revision_and_its_health_report_says_until_when_it_has_all() -> None:
    world = stack_of(3, gone=(1, 2))
    assert "Writes of any age may be lost." in said(world)
    snapshot = taken(world, 100)
    machine(world, 3).survey = Survey(reported=2_000_000_000)
    assert f"not the snapshot {snapshot}" in said(world)
    assert "Writes after 2033-05-18 03:33:20 UTC may be lost." in said(world)
    recovered(world, least=100)
    assert began(world) == "data"


def test_snapshot_that_cannot_be_restored_gives_way_and_is_named() -> None:
    world = stack_of(3, gone=(1, 2))
    good, unfit, unreadable = taken(world, 105), taken(world, 110, version="3.9.0"), taken(world, 120)
    del world.bucket.restorations[unreadable]
    assert all(f"not the snapshot {uri}" in said(world) for uri in (unfit, unreadable))
    recovered(world, least=105)
    assert name(good) in began(world)


@pytest.mark.parametrize("stored_by", ["0.6", "0.5", "0.5 after a refusal"])
def test_repair_never_undoes_a_restore(stored_by: str) -> None:
    """etcd 3.4 gets no higher revisions by a restore, so the discarded data has the highest one."""
    world = stack_of(3)
    wanted = taken(world, 50)
    taken(world, 100)
    recovered(world, snapshot=wanted)
    with_snapshot(world, world.bucket.snapshots[-1], revision=100)
    if stored_by != "0.6":
        now, version = world.bucket.states[events.PREFIX]
        seen = 0.0 if "refusal" in stored_by else now.recovery.seen
        earlier = replace(now.recovery, since=0.0, origin="", seen=seen)
        world.bucket.states[events.PREFIX] = (replace(now, recovery=earlier), version)
    lose(world, 1, 2)
    machine(world, 3).revision = 55
    assert [source.member or source.uri for source in outlook(world).sources] == ["etcd-3", wanted]
    lose(world, 3)
    assert recovered(world, "run-2", least=50) == {"Replace": "all"}
    assert state(world).recovery.restoration.uri == wanted


def test_member_that_missed_a_restore_does_not_bring_the_discarded_data_back() -> None:
    world = stack_of(3)
    instance, absent = [*world.machines.items()][2]
    lose(world, 3)
    assert recovered(world, snapshot=taken(world, 50)) == {"Replace": "etcd-3"}
    lose(world, 1)
    machine(world, 2).revision = 55
    world.machines[instance] = absent
    assert [source.member for source in outlook(world).sources if source.member] == ["etcd-2"]
    absent.resting = True  # the fake has no second cluster
    recovered(world, "run-2", least=55)
    assert "begin etcd-2 data" in world.etcd.history
    assert (world.names(), state(world).recovery.discarded) == (["etcd-2", "etcd-3"], ())


def test_interrupted_repair_still_begins_with_its_snapshot(monkeypatch: pytest.MonkeyPatch) -> None:
    world = stack_of(3, gone=(1, 2))
    newer = taken(world, 105)
    interrupt(world, monkeypatch, "RESTORE=", least=105)
    recovered(world, "run-2", least=105)
    assert name(newer) in began(world)


def interrupt(world: FakeStack, monkeypatch: pytest.MonkeyPatch, at: str, **asked: Any) -> None:
    """The function ends before it sends the order that has ``at`` in it."""
    order = FakeStack.order

    def dies(self: FakeStack, identity: Identity, text: str) -> None:
        if at in text:
            raise KeyboardInterrupt
        order(self, identity, text)

    monkeypatch.setattr(FakeStack, "order", dies)
    with pytest.raises(KeyboardInterrupt):
        recovered(world, **asked)
    monkeypatch.undo()
    world.clock.sleep(recovery.ALIVE_SECONDS)


def test_repair_wakes_the_cluster_that_an_interrupted_restore_has_stopped(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = stack_of(3)
    cluster_id = world.etcd.cluster_id
    interrupt(world, monkeypatch, "SEND=", snapshot=taken(world, 50))
    assert outlook(world).has_quorum
    assert recovered(world, "run-2", lossless=True) == {"Replace": ""}
    assert (world.etcd.cluster_id, state(world).recovery.unfinished) == (cluster_id, False)


@pytest.mark.parametrize(("leases", "revokes"), [("auto", True), ("keep", False)])
@pytest.mark.parametrize("source", ["restore", "snapshot", "member"])
def test_data_begins_without_its_locks(source: str, leases: str, *, revokes: bool) -> None:
    world = stack_of(3, gone=() if source == "restore" else (1, 2))
    snapshot = taken(world, 50 if source == "member" else 105)
    world.bucket.surveys[snapshot] = machine(world, 3).survey = LOCKS
    asked = {"snapshot": snapshot} if source == "restore" else {"least": 100}
    assert (outlook(world, leases=leases, **asked).survey == LOCKS) == revokes
    assert "Refused" not in recovered(world, leases=leases, **asked)
    assert ("/restore/revoked/" in began(world)) == revokes


@pytest.mark.parametrize("patroni", [LOCKS.patroni, ()])
def test_restore_outlasts_the_demotion_of_patronis_primaries(patroni: tuple[str, ...]) -> None:
    world = stack_of(1)
    snapshot = taken(world, 50)
    world.bucket.surveys[snapshot] = replace(LOCKS, patroni=patroni)
    begin = world.clock.monotonic()
    assert recovered(world, snapshot=snapshot) == {"Replace": ""}
    assert (world.clock.monotonic() - begin >= 45) == bool(patroni)


@pytest.mark.parametrize(("leases", "revokes"), [({}, True), ({"RestoreLeases": "keep"}, False)])
def test_new_stack_begins_without_the_locks_of_its_snapshot(leases: dict[str, str], *, revokes: bool) -> None:
    old = stack_of(1)
    with_snapshot(old)
    bucket = type(old.bucket)(restorations=old.bucket.restorations, surveys={SNAPSHOT: LOCKS})
    world = FakeStack(settings={"RestoreFrom": SNAPSHOT, **leases}, bucket=bucket)
    world.grown(1)
    assert ("/restore/revoked/" in began(world)) == revokes


def test_instances_of_release_0_5_say_what_they_cannot_do_and_still_work() -> None:
    world = stack_of(3)
    for etcd in world.machines.values():
        etcd.upload = None
    snapshot = taken(world, 50)
    world.bucket.surveys[snapshot] = LOCKS
    text = "\n".join(confirmation.of_restore(outlook(world, snapshot=snapshot), "", "auto"))
    assert "has made etcd-1, etcd-2, etcd-3, so the last snapshot is taken while clients still write" in text
    assert recovered(world, snapshot=snapshot) == {"Replace": ""}
    assert world.etcd.history[0].startswith("snapshot ")
    assert "/restore/revoked/" in began(world)
    lose(world, 1, 2)
    assert "If etcd-3 goes on, no lease can be revoked, because an earlier release has made it" in said(world)
    assert recovered(world, "run-2", least=50) == {"Replace": "etcd-1, etcd-2"}
    assert began(world) == "data"


def test_member_that_cannot_upload_says_so_and_goes_on() -> None:
    world = stack_of(3, gone=(1, 2))
    machine(world, 3).unsendable = True
    assert "no lease can be revoked, because its data cannot be read" in said(world)
    assert recovered(world, least=100, own_data="etcd-3") == {"Replace": "etcd-1, etcd-2"}


@pytest.mark.parametrize("uploads", [True, False])
def test_restore_without_a_quorum_says_so_and_works(*, uploads: bool) -> None:
    world = stack_of(3, gone=(1, 2))
    machine(world, 3).unsendable, snapshot = not uploads, taken(world, 50)
    assert "has no quorum" in "".join(confirmation.of_restore(outlook(world, snapshot=snapshot), "", "auto"))
    assert recovered(world, snapshot=snapshot) == {"Replace": "etcd-1, etcd-2"}
    assert ("last-" in world.bucket.snapshots[-1]) == uploads


def test_restore_promises_no_last_snapshot_of_a_member_whose_instance_it_must_stop() -> None:
    world = stack_of(1)
    snapshot = taken(world, 50)
    world.machines.clear()  # its etcd serves, and its agent does not answer
    assert not outlook(world, snapshot=snapshot).has_quorum


def each(attribute: str) -> Callable[[FakeStack], None]:
    def change(world: FakeStack) -> None:
        for etcd in world.machines.values():
            setattr(etcd, attribute, True)

    return change


def of_release_0_4(world: FakeStack) -> None:
    now, version = world.bucket.states[events.PREFIX]
    members = tuple(replace(managed, settings=(("Release", "0.4.0"),)) for managed in now.members)
    world.bucket.states[events.PREFIX] = (replace(now, members=members), version)


STRANGER = Member(1, "more-1", ("http://10.9.9.1:2380",), ("http://10.9.9.1:2379",))
REFUSALS: dict[str, tuple[bool, Callable[[FakeStack], object]]] = {
    "run etcd-resize replace --all first": (True, of_release_0_4),
    "cannot read": (True, lambda world: world.bucket.restorations.clear()),
    "is of another cluster": (True, lambda world: with_snapshot(world, members=("other-1@10.9.9.9",))),
    "too new": (True, lambda world: with_snapshot(world, version="3.9.0")),
    "QuotaBackendBytes": (True, lambda world: with_snapshot(world, size=10**10)),
    "asks for a user": (True, lambda world: setattr(world.etcd, "root", User("root", "other"))),
    "needs the role root": (True, lambda world: setattr(world.etcd, "forbidden", "needs the role root")),
    "others have members": (True, lambda world: world.etcd.members.append(STRANGER)),
    "unchanged: cannot take the last snapshot": (False, each("unsendable")),
    "unchanged: etcd-3 cannot restore": (False, each("unrestorable")),
}
"""Whether a check knows of it, and its cause, by a part of the message."""


@pytest.mark.parametrize("message", REFUSALS)
def test_refused_restore_changes_nothing(message: str) -> None:
    world, (is_known, cause) = stack_of(3), REFUSALS[message]
    with_snapshot(world)
    cause(world)
    before, cluster_id = state(world), world.etcd.cluster_id
    assert (message in recovered(world, snapshot=SNAPSHOT, check=True).get("Refused", "")) == is_known
    assert message in recovered(world, snapshot=SNAPSHOT)["Refused"]
    assert state(world) == replace(before, turn=before.turn if is_known else state(world).turn)
    assert (world.etcd.cluster_id, world.etcd.down) == (cluster_id, set())
    world.etcd.root, world.etcd.forbidden = None, ""
    world.etcd.members = [member for member in world.etcd.members if member != STRANGER]
    world.send([*world.listed, world.launch("etcd-4")], "grow")
    assert len(world.names()) == 4


@pytest.mark.parametrize(
    ("message", "asked", "cause"),
    [
        ("of an older release", {}, of_release_0_4),
        ("revision 105 is no longer there", {"least": 105}, lambda _: None),
        ("has just lost its quorum", {"lossless": True}, lambda _: None),
        ("cannot upload its data", {"least": 100}, each("unsendable")),
        ("cannot restore", {"least": 100}, each("unrestorable")),
    ],
)
def test_refused_repair_changes_nothing(
    message: str, asked: dict[str, Any], cause: Callable[..., None]
) -> None:
    """If a lost member comes back, the cluster has its quorum again."""
    world = stack_of(3)
    away = dict(world.machines)
    lose(world, 1, 2)
    cause(world)
    before = state(world)
    assert message in recovered(world, **asked)["Refused"]
    assert state(world) == replace(before, turn=state(world).turn)
    world.machines |= away
    world.instances.terminated.clear()
    world.restart(1)
    world.restart(2)
    world.send([*world.listed, world.launch("etcd-4")], "grow")
    assert len(world.names()) == 4


def test_keys_of_users_do_not_control_the_terminal_and_long_lists_are_cut() -> None:
    changes = [(b"/a\x1b[2J\xff/%d/lock" % number, b"", number) for number in range(1, 31)]
    changes += [
        (b"/db/%d/%s" % (number, end), b"1", 0) for number in range(25) for end in (b"config", b"initialize")
    ]
    survey = plan_revocation(dict.fromkeys(range(1, 31), 30), changes, "auto").survey
    text = "\n".join(confirmation.of_data(survey, "auto"))
    assert "Leases: 30 are revoked with their keys, 0 stay." in text
    assert "1          0  /a\\x1b[2J\\xff/1/\n" in text
    assert "10          0  10 more prefixes" in text
    assert " and 5 more.\nAn outdated PostgreSQL" in text
