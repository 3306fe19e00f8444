"""The check of a snapshot: which etcd reads it, which differences are errors, and what the health report says."""

from __future__ import annotations

import time
from dataclasses import replace
from unittest.mock import Mock

import pytest

from etcd_resize.errors import Missing, Refused
from etcd_resize.etcd import releases
from etcd_resize.model.records import Checked, Contents, Stored
from etcd_resize.model.specs import EtcdVersion
from etcd_resize.planning import check_memory, housekeeping
from etcd_resize.upkeep import snapshot_check
from etcd_resize.upkeep.health import examine
from etcd_resize.upkeep.report import CHECK_HOURS, Report, alarming, as_metrics
from etcd_resize.upkeep.snapshot_check import check
from tests.support.events import PREFIX
from tests.support.fake_etcd import SERVING
from tests.support.fake_stack import FakeStack
from tests.support.troubles import texts

WRITTEN = Contents(revision=100, keys=7, hash=1234, compacted=50)
LIMIT = CHECK_HOURS * 3600.0
OWN = "ab" * 32


@pytest.mark.parametrize(
    ("changed", "message"),
    [
        ({}, ""),
        ({"hash": 1}, "its keys differ from those of its member at revision 100"),
        ({"hash": 1, "compacted": 60}, ""),
        ({"keys": 6}, "it has 6 keys at revision 100, and its member had 7"),
        ({"revision": 99, "keys": 6}, "it ends at revision 99, and its member had reached 100"),
    ],
)
def test_another_revision_number_or_hash_is_another_snapshot(changed: dict[str, int], message: str) -> None:
    difference = housekeeping.difference(WRITTEN, replace(WRITTEN, **changed))
    assert difference.startswith(message)
    assert bool(difference) == bool(message)


@pytest.mark.parametrize(
    ("written_by", "configured", "version"),
    [
        ("3.6.14", EtcdVersion(), "3.6.14"),
        ("3.5.16", EtcdVersion(), "3.5.36"),
        ("3.4.45", EtcdVersion(), "3.5.36"),
        ("3.9.1", EtcdVersion("3.9.2", OWN), "3.9.2"),
        ("", EtcdVersion(), "3.5.36"),
        ("3.7.9", EtcdVersion("3.7.9", OWN), "3.7.9"),
        ("3.6.17", EtcdVersion("3.7.9", OWN), "3.6.17"),
    ],
)
def test_a_snapshot_is_restored_by_the_release_that_wrote_it_or_the_next_one_that_is_known(
    written_by: str, configured: EtcdVersion, version: str
) -> None:
    release = releases.reading(written_by, configured, "archive")
    assert f"/v{version}/" in release.url
    assert (release.sums == (OWN,)) == (configured.name == version)


def test_the_function_may_have_another_architecture_than_the_members_whose_sum_the_user_gives() -> None:
    published = {"3.7.9": {"amd64": "a" * 64, "arm64": OWN}}
    release = releases.reading("3.7.9", EtcdVersion("3.7.9", OWN, published), "archive")
    assert release.sums == ("a" * 64, OWN)


def test_a_snapshot_of_a_newer_etcd_is_not_called_bad_because_an_older_one_cannot_read_it() -> None:
    with pytest.raises(Refused, match=r"cannot be checked, because the sha256 of etcd 3\.9\.1 is not known"):
        releases.reading("3.9.1", EtcdVersion("3.9.1", OWN), "image")


def test_the_sum_of_an_image_is_none_of_an_archive() -> None:
    assert OWN not in releases.reading("3.6.17", EtcdVersion("3.6.17", OWN), "image").sums


def test_a_lonely_member_with_much_data_is_not_paused_to_compare_it() -> None:
    world = FakeStack()
    world.grown(1)
    (member,) = world.etcd.members
    health = replace(SERVING, leader=member.id, db_in_use=10**9)
    assert not housekeeping.may_pause(replace(member, health=health))
    assert housekeeping.may_pause(replace(member, health=replace(health, db_in_use=10**8)))
    assert housekeeping.may_pause(replace(member, health=replace(health, leader=1)))


def test_a_cluster_without_a_snapshot_has_nothing_to_check() -> None:
    world = FakeStack()
    world.grown(1)
    assert check(world.stack(), 60.0, 512) == {"Nothing": "there is no snapshot yet"}
    assert world.bucket.checks == {}


def test_snapshot_problem_is_stored_and_raised() -> None:
    world = FakeStack()
    world.grown(1)
    world.bucket.stored["etcd"] = Stored("s3://b/etcd/snapshots/1.db", 10**18, "3.6.17", WRITTEN)
    with pytest.raises(Refused, match=r"^s3://b/etcd/snapshots/1.db: it has 1000000000000000000 bytes, and"):
        check(world.stack(), 60.0, 512)
    assert world.bucket.checks[PREFIX].problem.startswith("it has 1000000000000000000 bytes")


def test_lower_revision_is_reported_before_last_good_snapshot_expires(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A member of an older release may have started without its data. All later snapshots look healthy."""
    world = FakeStack()
    world.grown(1)
    before, good, empty = (
        f"etcd/snapshots/2026122{day}T090000Z-r{n}-etcd-1.db" for day, n in ((0, 7), (1, 900), (2, 4))
    )
    world.bucket.snapshots += [before, good]
    world.bucket.stored["etcd"] = Stored(good, 1, "3.6.17", WRITTEN)
    monkeypatch.setattr(snapshot_check, "_keys", lambda *_: 7)
    assert check(world.stack(), 60.0, 512)["Keys"] == "7"
    world.bucket.snapshots.append(empty)
    with pytest.raises(Refused, match=rf"the cluster has lost data that {good} still has"):
        check(world.stack(), 60.0, 512)
    assert "still has: move that snapshot" in world.bucket.checks[PREFIX].problem


def test_a_snapshot_of_a_cluster_that_was_deleted_is_not_compared() -> None:
    names = ("20261220T000000Z-r90", "last-20261221T000000Z-r91", "20261222T000000Z-r3")
    old, last, new = (f"etcd/snapshots/{name}-etcd-r5-1.db" for name in names)
    assert housekeeping.fuller([old, last, new]) == ""
    assert housekeeping.fuller([old, new]) == old
    assert housekeeping.fuller([old, last]) == housekeeping.fuller([]) == ""


def test_the_report_warns_of_a_check_that_failed_or_that_did_not_come() -> None:
    world = FakeStack()
    world.grown(3)

    def report(limit: float | None = LIMIT) -> Report:
        report = examine(world.stack(), check_limit=limit)
        assert report
        return report

    def sent() -> set[str]:
        return {metric.name for metric in alarming(as_metrics(report()))}

    world.clock.now = world.bucket.states[PREFIX][0].turn.since + LIMIT
    assert texts(report().warnings) == ()
    world.clock.now += 1
    assert texts(report().warnings) == (f"no snapshot was checked in the last {CHECK_HOURS} hours",)
    assert "SnapshotUnchecked" in sent()
    assert texts(report(None).warnings) == ()
    world.bucket.checks[PREFIX] = Checked(world.clock.now, "s3://b/k", keys=7)
    assert (texts(report().warnings), sent()) == ((), {"HasLeader"})
    world.bucket.checks[PREFIX] = Checked(world.clock.now, "s3://b/k", problem="its keys differ")
    assert texts(report().warnings) == ("the check of s3://b/k failed: its keys differ",)
    assert "SnapshotUnchecked" in sent()


@pytest.mark.parametrize(
    ("memory_mb", "keys", "parameter"),
    [
        (512, 0, "SnapshotCheckMemory=1024"),
        (512, 6_000_000, "SnapshotCheckMemory=3008"),
        (3008, 10, "SnapshotCheckMemory=6144"),
        (512, 10**9, "SnapshotCheckMemory=10240"),
        (10240, 10**9, "SnapshotCheck=off"),
    ],
)
def test_shortage_names_the_parameter_and_a_larger_value(memory_mb: int, keys: int, parameter: str) -> None:
    problem = check_memory.describe_shortage("memory", memory_mb, keys)
    assert problem.remedy == f"run etcd-resize deploy {parameter}"


@pytest.mark.parametrize(("seconds", "memory_mb", "resource"), [(0, 10240, "time"), (60, 128, "memory")])
def test_summing_up_prefixes_stops_before_lambda_kills_the_function(
    seconds: int, memory_mb: int, resource: str
) -> None:
    ample = snapshot_check.Limits(time.monotonic() + 60, 10240)
    assert list(snapshot_check.enforce_limits("abc", ample)) == ["a", "b", "c"]
    limits = snapshot_check.Limits(time.monotonic() + seconds, memory_mb)
    with pytest.raises(Refused, match=f"ran out of {resource} with {memory_mb} MB"):
        list(snapshot_check.enforce_limits("abc", limits))


@pytest.mark.parametrize(
    ("error", "memory_mb", "command"),
    [
        (snapshot_check.Limits(0, 512).build_error("memory"), 512, "deploy SnapshotCheckMemory=1024"),
        (snapshot_check.Limits(0, 512).build_error("time"), 512, "deploy SnapshotCheckMemory=1024"),
        (snapshot_check.Limits(0, 512).build_error("memory"), 1024, "snapshot --check"),
        (Missing("etcd/settings.json"), 512, "snapshot --check"),
    ],
)
def test_report_advises_more_memory_until_it_has_been_raised(
    monkeypatch: pytest.MonkeyPatch, error: Refused, memory_mb: int, command: str
) -> None:
    world = FakeStack()
    world.grown(1)
    world.bucket.stored["etcd"] = Stored("s3://b/etcd/snapshots/1.db", 1, "3.6.17", WRITTEN)
    monkeypatch.setattr(snapshot_check, "_keys", Mock(side_effect=error))
    with pytest.raises(Refused):
        check(world.stack(), 60.0, 512)
    report = examine(world.stack(), check_limit=LIMIT, check_memory_mb=memory_mb)
    assert report
    assert [warning.command for warning in report.warnings] == [f"etcd-resize {command}"]
