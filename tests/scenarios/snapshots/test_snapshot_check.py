"""Test the snapshot check: which etcd reads a snapshot, which differences are errors, and how they are reported."""

from __future__ import annotations

import errno
import gzip
import time
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from etcd_resize.errors import Missing, Refused
from etcd_resize.etcd import releases
from etcd_resize.handlers import snapshot_check
from etcd_resize.handlers.health import check_cluster_health
from etcd_resize.handlers.snapshot_check import verify_newest_snapshot_and_store_result
from etcd_resize.maintenance.report.metrics import build_metrics, select_metrics_needed_by_alarms
from etcd_resize.maintenance.report.results import HealthCheck
from etcd_resize.maintenance.report.warnings import MAX_CHECK_AGE_HOURS
from etcd_resize.model.recovery.snapshots import KeyspaceSummary, SnapshotCheckResult, StoredSnapshot
from etcd_resize.model.specs import EtcdVersion
from etcd_resize.planning.maintenance import check_memory, housekeeping
from tests.support.fakes.builders.events import STATE_PREFIX
from tests.support.fakes.stacks.failure_scenarios import format_problems
from tests.support.fakes.stacks.stack import FakeStack

MEMBER_CONTENTS = KeyspaceSummary(revision=100, keys=7)
MAX_CHECK_AGE_SECONDS = MAX_CHECK_AGE_HOURS * 3600.0
USER_CHECKSUM = "ab" * 32


@pytest.mark.parametrize(
    ("changed", "message"),
    [
        ({}, ""),
        ({"keys": 6}, "it has 6 keys at revision 100, and its member had 7"),
        ({"revision": 99, "keys": 6}, "it ends at revision 99, and its member had reached 100"),
    ],
)
def test_snapshot_with_different_revision_or_key_count_is_reported(
    changed: dict[str, int], message: str
) -> None:
    difference = housekeeping.describe_snapshot_mismatch(MEMBER_CONTENTS, replace(MEMBER_CONTENTS, **changed))
    assert difference.startswith(message)
    assert bool(difference) == bool(message)


@pytest.mark.parametrize(
    ("written_by", "configured", "version"),
    [
        ("3.6.14", EtcdVersion(), "3.6.14"),
        ("3.5.16", EtcdVersion(), "3.5.37"),
        ("3.4.45", EtcdVersion(), "3.5.37"),
        ("3.4.45", EtcdVersion("3.4.45", "ab" * 32), "3.5.37"),  # The archives of 3.4 have no etcdutl.
        ("3.9.1", EtcdVersion("3.9.2", USER_CHECKSUM), "3.9.2"),
        ("", EtcdVersion(), "3.5.37"),
        ("3.7.9", EtcdVersion("3.7.9", USER_CHECKSUM), "3.7.9"),
        ("3.6.17", EtcdVersion("3.7.9", USER_CHECKSUM), "3.6.17"),
    ],
)
def test_snapshot_is_read_by_same_or_next_known_etcd_release(
    written_by: str, configured: EtcdVersion, version: str
) -> None:
    release = releases.choose_release_for_snapshot(written_by, configured, "archive")
    assert f"/v{version}/" in release.url
    assert (release.checksums == (USER_CHECKSUM,)) == (configured.name == version)


def test_checksums_of_all_architectures_are_used_if_user_gives_only_one() -> None:
    published = {"3.7.9": {"amd64": "a" * 64, "arm64": USER_CHECKSUM}}
    release = releases.choose_release_for_snapshot(
        "3.7.9", EtcdVersion("3.7.9", USER_CHECKSUM, published), "archive"
    )
    assert release.checksums == ("a" * 64, USER_CHECKSUM)


def test_snapshot_of_unknown_newer_etcd_is_reported_as_uncheckable() -> None:
    with pytest.raises(Refused, match=r"cannot be checked, because the sha256 of etcd 3\.9\.1 is not known"):
        releases.choose_release_for_snapshot("3.9.1", EtcdVersion("3.9.1", USER_CHECKSUM), "image")


def test_image_digest_is_not_used_as_archive_checksum() -> None:
    assert (
        USER_CHECKSUM
        not in releases.choose_release_for_snapshot(
            "3.6.17", EtcdVersion("3.6.17", USER_CHECKSUM), "image"
        ).checksums
    )


def test_a_cluster_without_a_snapshot_has_nothing_to_check() -> None:
    world = FakeStack()
    world.create_cluster(1)
    assert verify_newest_snapshot_and_store_result(world.stack(), 60.0, 512) == {
        "Nothing": "there is no snapshot yet"
    }
    assert world.bucket.checks == {}


@pytest.mark.parametrize(
    ("size", "download_error", "reason"),
    [
        (10**18, None, "it has 1000000000000000000 bytes, and"),
        (1, Refused("cannot fetch it", "try again later"), "cannot fetch it: try again later"),
        (1, OSError(errno.ENOSPC, "No space left on device"), "[Errno 28] No space left on device"),
    ],
)
def test_check_that_could_not_run_does_not_call_the_snapshot_bad(
    monkeypatch: pytest.MonkeyPatch, size: int, download_error: Exception | None, reason: str
) -> None:
    world = FakeStack()
    world.create_cluster(1)
    world.bucket.stored["etcd"] = StoredSnapshot(
        "s3://b/etcd/snapshots/1.db", size, "3.6.17", MEMBER_CONTENTS
    )
    monkeypatch.setattr(world.bucket, "download_snapshot", Mock(side_effect=download_error))
    with pytest.raises(Refused, match=r"^s3://b/etcd/snapshots/1.db: the snapshot may be intact"):
        verify_newest_snapshot_and_store_result(world.stack(), 60.0, 512)
    assert world.bucket.checks[STATE_PREFIX].problem.startswith(
        f"the snapshot may be intact, but could not be checked: {reason}"
    )


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        (bytes(544), "the snapshot is incomplete or damaged: the sha256 of its 544 bytes is wrong"),
        (gzip.compress(bytes(544)), "it looks like a gzip file"),
    ],
    ids=["damaged", "compressed"],
)
def test_wrong_checksum_is_reported_without_downloading_etcd(
    monkeypatch: pytest.MonkeyPatch, content: bytes, reason: str
) -> None:
    world = FakeStack()
    world.create_cluster(1)
    world.bucket.stored["etcd"] = StoredSnapshot("s3://b/etcd/snapshots/1.db", 1, "9.9.9", MEMBER_CONTENTS)
    monkeypatch.setattr(world.bucket, "download_snapshot", lambda _, path: Path(path).write_bytes(content))
    with pytest.raises(Refused, match=reason):
        verify_newest_snapshot_and_store_result(world.stack(), 60.0, 512)
    assert world.bucket.checks[STATE_PREFIX].problem.startswith(reason)


def test_lower_revision_is_reported_before_last_good_snapshot_expires(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A member of an older release may have started without its data. All later snapshots look healthy."""
    world = FakeStack()
    world.create_cluster(1)
    before, good, empty = (
        f"etcd/snapshots/2026122{day}T090000Z-r{n}-etcd-1.db" for day, n in ((0, 7), (1, 900), (2, 4))
    )
    world.bucket.snapshots += [before, good]
    world.bucket.stored["etcd"] = StoredSnapshot(good, 1, "3.6.17", MEMBER_CONTENTS)
    monkeypatch.setattr(snapshot_check, "_download_and_verify_snapshot", lambda *_: 7)
    assert verify_newest_snapshot_and_store_result(world.stack(), 60.0, 512)["Keys"] == "7"
    world.bucket.snapshots.append(empty)
    with pytest.raises(Refused, match=rf"the cluster has lost data that {good} still has"):
        verify_newest_snapshot_and_store_result(world.stack(), 60.0, 512)
    assert "still has: move that snapshot" in world.bucket.checks[STATE_PREFIX].problem


def test_snapshot_of_deleted_cluster_is_not_compared() -> None:
    names = ("20261220T000000Z-r90", "last-20261221T000000Z-r91", "20261222T000000Z-r3")
    old, last, new = (f"etcd/snapshots/{name}-etcd-r5-1.db" for name in names)
    assert housekeeping.find_revision_regression([old, last, new]) == ""
    assert housekeeping.find_revision_regression([old, new]) == old
    assert (
        housekeeping.find_revision_regression([old, last]) == housekeeping.find_revision_regression([]) == ""
    )


def test_report_warns_about_failed_or_overdue_check() -> None:
    world = FakeStack()
    world.create_cluster(3)

    def report(limit: float | None = MAX_CHECK_AGE_SECONDS) -> HealthCheck:
        report = check_cluster_health(world.stack(), max_check_age=limit)
        assert report
        return report

    def collect_sent_metrics() -> set[str]:
        return {metric.name for metric in select_metrics_needed_by_alarms(build_metrics(report()))}

    world.clock.now = world.bucket.states[STATE_PREFIX][0].lock.started_at + MAX_CHECK_AGE_SECONDS
    assert format_problems(report().warnings) == ()
    world.clock.now += 1
    assert format_problems(report().warnings) == (
        f"no snapshot was checked in the last {MAX_CHECK_AGE_HOURS} hours",
    )
    assert "SnapshotUnchecked" in collect_sent_metrics()
    assert format_problems(report(None).warnings) == ()
    world.bucket.checks[STATE_PREFIX] = SnapshotCheckResult(world.clock.now, "s3://b/k", keys=7)
    assert (format_problems(report().warnings), collect_sent_metrics()) == ((), {"HasLeader", "DnsFailed"})
    world.bucket.checks[STATE_PREFIX] = SnapshotCheckResult(
        world.clock.now, "s3://b/k", problem="its keys differ"
    )
    assert format_problems(report().warnings) == ("the check of s3://b/k failed: its keys differ",)
    assert "SnapshotUnchecked" in collect_sent_metrics()


@pytest.mark.parametrize(
    ("memory_mb", "parameter"),
    [(512, "SnapshotCheckMemory=1024"), (3008, "SnapshotCheckMemory=6144"), (10240, "SnapshotCheck=off")],
)
def test_shortage_names_the_parameter_and_a_larger_value(memory_mb: int, parameter: str) -> None:
    problem = check_memory.build_resource_shortage_problem("memory", memory_mb)
    assert problem.remedy == f"run etcd-resize deploy {parameter}"


@pytest.mark.parametrize(("seconds", "memory_mb", "resource"), [(0, 10240, "time"), (60, 128, "memory")])
def test_summing_up_prefixes_stops_before_lambda_kills_the_function(
    seconds: int, memory_mb: int, resource: str
) -> None:
    ample = snapshot_check.Limits(time.monotonic() + 60, 10240)
    assert list(snapshot_check.iterate_with_time_and_memory_checks("abc", ample)) == ["a", "b", "c"]
    limits = snapshot_check.Limits(time.monotonic() + seconds, memory_mb)
    with pytest.raises(Refused, match=f"ran out of {resource} with {memory_mb} MB"):
        list(snapshot_check.iterate_with_time_and_memory_checks("abc", limits))


@pytest.mark.parametrize(
    ("error", "memory_mb", "command"),
    [
        (
            snapshot_check.Limits(0, 512).build_limit_exceeded_error("memory"),
            512,
            "deploy SnapshotCheckMemory=1024",
        ),
        (
            snapshot_check.Limits(0, 512).build_limit_exceeded_error("time"),
            512,
            "deploy SnapshotCheckMemory=1024",
        ),
        (snapshot_check.Limits(0, 512).build_limit_exceeded_error("memory"), 1024, "snapshot --check"),
        (Missing("etcd/settings.json"), 512, "snapshot --check"),
    ],
)
def test_report_advises_more_memory_until_it_has_been_raised(
    monkeypatch: pytest.MonkeyPatch, error: Refused, memory_mb: int, command: str
) -> None:
    world = FakeStack()
    world.create_cluster(1)
    world.bucket.stored["etcd"] = StoredSnapshot("s3://b/etcd/snapshots/1.db", 1, "3.6.17", MEMBER_CONTENTS)
    monkeypatch.setattr(snapshot_check, "_download_and_verify_snapshot", Mock(side_effect=error))
    with pytest.raises(Refused):
        verify_newest_snapshot_and_store_result(world.stack(), 60.0, 512)
    report = check_cluster_health(
        world.stack(), max_check_age=MAX_CHECK_AGE_SECONDS, check_memory_mb=memory_mb
    )
    assert report
    assert [warning.command for warning in report.warnings] == [f"etcd-resize {command}"]
