"""Two texts that leave the function are read again: the name of a snapshot, and the plan in the log."""

from __future__ import annotations

import logging
from dataclasses import replace
from datetime import UTC, datetime

import pytest

from etcd_resize.model import snapshot_names
from etcd_resize.model.plan import MoveLeader, Plan, Promote, Wait, first_step
from etcd_resize.model.snapshot_names import SnapshotName
from etcd_resize.planning.anew import time_of
from etcd_resize.steps import Loop
from tests.support.fake_clock import FakeClock
from tests.support.fake_etcd import FakeCluster, FakeGateway

NOON = datetime(2026, 12, 20, 12, 0, 3, tzinfo=UTC)


@pytest.mark.parametrize(("last", "mark"), [(False, ""), (True, "last-")])
@pytest.mark.parametrize("member", ["etcd-1", "last-1", "20260101T000000Z-r7-1"])
def test_a_snapshot_has_the_name_that_all_releases_give_it(member: str, mark: str, *, last: bool) -> None:
    name = snapshot_names.complete(snapshot_names.beginning(NOON.timestamp(), last=last), 42, member)
    assert name == f"{mark}20261220T120003Z-r42-{member}"
    assert snapshot_names.parse(f"s3://last-bucket/last-etcd/snapshots/{name}.db") == SnapshotName(
        last, NOON, 42
    )


@pytest.mark.parametrize(
    "name", ["monday.db", "last.db", "20261345T000000Z-r1-a.db", "20261220T120003Z-r1-a/b.db"]
)
def test_a_file_of_the_user_has_no_such_name(name: str) -> None:
    assert snapshot_names.parse(f"s3://bucket/etcd/snapshots/{name}") is None


def test_a_repair_does_not_rely_on_a_name_without_a_revision() -> None:
    uri = "s3://bucket/etcd/snapshots/20261220T120003Z-manual.db"
    assert snapshot_names.extract_timestamp(uri) == "20261220T120003Z"
    assert snapshot_names.parse(uri) is None
    assert time_of(uri) == 0


@pytest.mark.parametrize("wording", [Wait.text, "not yet, since {reason}"])
def test_the_log_says_what_the_function_does_next(
    wording: str, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Wait, "text", wording)
    cluster = FakeCluster.bootstrapped(FakeClock(), ["10.0.0.1"])
    (member,) = FakeGateway(cluster, cluster.members[0].client_urls).view().members
    old, new = (
        replace(member, name="etcd-3", id=number) for number in (0xB6ACAC34EA9356D2, 0x8E4A9D1C2C6F1B7D)
    )
    steps = [Wait("start", f"without {old.label}, start {old.label}"), Promote(new), MoveLeader(old, new)]
    plans = (Plan("3 → 5 members (etcd-1, etcd-2)", tuple(steps[done:])) for done in range(len(steps) + 1))
    with caplog.at_level(logging.INFO):
        loop = Loop(dict.fromkeys((Promote, MoveLeader), lambda _: None), FakeClock(), float("inf"))
        loop.run(lambda: None, lambda *_: next(plans))
    assert [step for step in map(first_step, caplog.messages) if step[0]] == [
        ("without etcd-3, start etcd-3", True),
        ("promote etcd-3", False),
        ("move the leadership from the old etcd-3 to the new one", False),
    ]


def test_the_line_of_an_earlier_release_is_understood() -> None:
    line = "[INFO]\t2026-12-20T15:55:03Z\tid\tplan: 3 → 5 members: wait: etcd-4 is still installing etcd; promote"
    assert first_step(line) == ("etcd-4 is still installing etcd", True)
