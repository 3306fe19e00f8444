"""Test the two formats that the function writes and that are parsed later: snapshot names and logged plans."""

from __future__ import annotations

import logging
from dataclasses import replace
from datetime import UTC, datetime

import pytest

from etcd_resize.engine.control_loop import ControlLoop
from etcd_resize.model.plan import MoveLeader, Plan, Promote, Wait, parse_first_step_from_log_line
from etcd_resize.model.recovery import snapshot_names
from etcd_resize.model.recovery.snapshot_names import SnapshotName
from etcd_resize.planning.recovery.plans import parse_snapshot_time
from tests.support.fakes.clock import FakeClock
from tests.support.fakes.services.etcd import FakeCluster, FakeGateway

NOON = datetime(2026, 12, 20, 12, 0, 3, tzinfo=UTC)


@pytest.mark.parametrize(("last", "mark"), [(False, ""), (True, "last-")])
@pytest.mark.parametrize("member", ["etcd-1", "last-1", "20260101T000000Z-r7-1"])
def test_snapshot_name_format_is_stable_across_releases(member: str, mark: str, *, last: bool) -> None:
    name = snapshot_names.format_name(
        snapshot_names.format_name_prefix(NOON.timestamp(), last=last), 42, member
    )
    assert name == f"{mark}20261220T120003Z-r42-{member}"
    assert snapshot_names.parse_name(f"s3://last-bucket/last-etcd/snapshots/{name}.db") == SnapshotName(
        last, NOON, 42
    )


def test_snapshot_of_a_foreign_member_with_a_slash_in_its_name_is_found() -> None:
    name = snapshot_names.format_name("20261220T120003Z", 42, "zone/a\x1b")
    assert name == "20261220T120003Z-r42-zone_a_"
    assert snapshot_names.parse_name(f"s3://bucket/etcd/snapshots/{name}.db")


@pytest.mark.parametrize(
    "name", ["monday.db", "last.db", "20261345T000000Z-r1-a.db", "20261220T120003Z-r1-a/b.db"]
)
def test_user_file_is_not_parsed_as_snapshot_name(name: str) -> None:
    assert snapshot_names.parse_name(f"s3://bucket/etcd/snapshots/{name}") is None


def test_a_repair_does_not_rely_on_a_name_without_a_revision() -> None:
    uri = "s3://bucket/etcd/snapshots/20261220T120003Z-manual.db"
    assert snapshot_names.extract_timestamp(uri) == "20261220T120003Z"
    assert snapshot_names.parse_name(uri) is None
    assert parse_snapshot_time(uri) == 0


@pytest.mark.parametrize("wording", [Wait.text, "not yet, since {reason}"])
def test_next_step_is_parsed_from_logged_plan(
    wording: str, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Wait, "text", wording)
    cluster = FakeCluster.bootstrap(FakeClock(), ["10.0.0.1"])
    (member,) = FakeGateway(cluster, cluster.members[0].client_urls).observe_cluster().members
    old, new = (
        replace(member, name="etcd-3", id=number) for number in (0xB6ACAC34EA9356D2, 0x8E4A9D1C2C6F1B7D)
    )
    steps = [Wait("start", f"without {old.label}, start {old.label}"), Promote(new), MoveLeader(old, new)]
    plans = (Plan("3 → 5 members (etcd-1, etcd-2)", tuple(steps[done:])) for done in range(len(steps) + 1))
    with caplog.at_level(logging.INFO):
        loop = ControlLoop(dict.fromkeys((Promote, MoveLeader), lambda _: None), FakeClock(), float("inf"))
        loop.run(lambda: None, lambda *_: next(plans))
    assert [step for step in map(parse_first_step_from_log_line, caplog.messages) if step[0]] == [
        ("without etcd-3, start etcd-3", True),
        ("promote etcd-3", False),
        ("move the leadership from the old etcd-3 to the new one", False),
    ]


def test_log_line_of_earlier_release_is_parsed() -> None:
    line = "[INFO]\t2026-12-20T15:55:03Z\tid\tplan: 3 → 5 members: wait: etcd-4 is still installing etcd; promote"
    assert parse_first_step_from_log_line(line) == ("etcd-4 is still installing etcd", True)


@pytest.mark.parametrize(
    ("original", "copy"),
    [
        ("20261220T120002Z-r7-etcd-1.db", "last-20261220T120002Z-r7-etcd-1"),
        ("20261220T120003Z-r7-etcd-1.db", "last-partial-20261220T120003Z-r7-etcd-1"),
        ("20261201T000000Z-manual.db", "last-partial-20261201T000000Z-r7-copy"),
        ("backup.db", "last-partial-19700101T000000Z-r7-copy"),
    ],
)
def test_copy_never_passes_for_a_snapshot_that_its_deletion_has_taken(original: str, copy: str) -> None:
    assert snapshot_names.format_copy_name(f"s3://b/etcd/snapshots/{original}", 7, 1797768003.5) == copy


@pytest.mark.parametrize(
    ("names", "newest"),
    [
        ("{1}-r9-a {2}-r5-a", 1),
        ("{1}-r5-a last-partial-{2}-r9-a last-partial-{2}-r7-b", 1),
        ("{1}-r5-a last-partial-{2}-r5-a", 1),
        ("{1}-r9-a last-partial-{2}-r5-a", 0),
        ("last-{2}-manual.db last-partial-{2}-r5-a", 0),
        ("last-{1}-manual.db last-partial-{2}-r5-a", 1),
        ("last-partial-{2}-r9-a last-partial-{2}-r5-b", 0),
    ],
)
def test_partial_snapshot_is_newest_only_by_its_revision(names: str, newest: int) -> None:
    uris = names.format("", "20261220T110000Z", "20261220T120000Z").split()
    assert snapshot_names.choose_newest(uris) == uris[newest]
