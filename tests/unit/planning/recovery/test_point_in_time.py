"""Test the choice of the snapshot and the revision for ``restore --before``."""

from __future__ import annotations

import pytest

from etcd_resize.etcd.client.connection import PROBE_TIMEOUT_SECONDS
from etcd_resize.handlers.health import AUTOMATION_TIMEOUT_SECONDS
from etcd_resize.instance.agent import REVISION_BUMP
from etcd_resize.model.recovery import snapshot_names
from etcd_resize.model.recovery.prefix_restore import HistoryGap, RecordedTime
from etcd_resize.model.replacement import MEMBER_NUMBERS
from etcd_resize.planning.recovery.point_in_time import (
    MARGIN_SECONDS,
    WRITE_DEADLINE_SECONDS,
    SnapshotTimeline,
    choose_recorded_time,
)

BEFORE = 1_800_000_000
"""The given time. The tests state all others relative to it."""


def test_margin_outlasts_the_slowest_write_that_the_proxy_function_can_begin() -> None:
    calls = ["refused write", *(f"login at voter {number}" for number in MEMBER_NUMBERS), "second write"]
    rounding_seconds = 0.5
    assert WRITE_DEADLINE_SECONDS + len(calls) * PROBE_TIMEOUT_SECONDS < MARGIN_SECONDS
    assert WRITE_DEADLINE_SECONDS - rounding_seconds > AUTOMATION_TIMEOUT_SECONDS


@pytest.mark.parametrize(
    ("times", "compacted", "expected"),
    [
        pytest.param([-120, -60, 0], 1, 11, id="at-the-margin"),
        pytest.param([-119, -59], 1, 10, id="within-the-margin"),
        pytest.param([-70, -70, -70], 1, 10, id="each-voter"),
        pytest.param([-130, -70, -130], 1, 11, id="overtaken"),
        pytest.param([-130, -10, -70], 1, 10, id="overtaken-within-the-margin"),
        pytest.param([-300, 0], 1, 10, id="oldest"),
        pytest.param([-130, -70], 10, 11, id="compacted-earlier"),
        pytest.param([-301, 0], 1, HistoryGap("no-time", BEFORE - 241), id="too-old"),
        pytest.param([-301, 0], 10, HistoryGap("no-time"), id="too-old-and-compacted"),
        pytest.param([], 1, HistoryGap("no-time"), id="no-times"),
        pytest.param([-59], 1, HistoryGap("no-time"), id="new-cluster"),
        pytest.param([-70, -10], 10, HistoryGap("compaction"), id="at-the-compaction"),
        pytest.param([-70, -70], 10, HistoryGap("compaction"), id="first-write-compacted"),
        pytest.param([-130, -70, -10], 11, HistoryGap("compaction"), id="unfinished-compaction"),
        pytest.param([600], 20, HistoryGap("compaction"), id="compacted-later"),
        pytest.param([-70], REVISION_BUMP + 10, HistoryGap("recovery"), id="recovered"),
    ],
)
def test_revision_is_certain_to_precede_the_time(
    times: list[int], compacted: int, expected: int | HistoryGap
) -> None:
    writes = [RecordedTime(BEFORE + time, revision) for revision, time in enumerate(times, 10)]
    choice = choose_recorded_time(writes, compacted, BEFORE)
    assert (choice.revision if isinstance(choice, RecordedTime) else choice) == expected


def build_uri(time: int, recoveries: int = 0, kind: str = "") -> str:
    prefix = kind + snapshot_names.format_name_prefix(BEFORE + time, last=False)
    name = snapshot_names.format_name(prefix, 10_000 + time + recoveries * REVISION_BUMP, "etcd-1")
    return f"s3://bucket/etcd/snapshots/{name}.db"


@pytest.mark.parametrize(
    ("uris", "recovered_at", "expected"),
    [
        pytest.param([build_uri(time) for time in (-3700, -100, 3500, 7100)], None, [2, 1], id="both"),
        pytest.param([build_uri(-301), build_uri(0)], None, [1], id="preceding-too-old"),
        pytest.param([build_uri(-100), build_uri(900, 1)], 500, [0], id="recovery-afterwards"),
        pytest.param([build_uri(-200), build_uri(900, 1)], -100, [1], id="recovery-before"),
        pytest.param([build_uri(-200), build_uri(900)], -100, [1], id="recovery-without-bump"),
        pytest.param([build_uri(-200), build_uri(900, 1)], 5000, [1], id="earlier-recovery"),
        pytest.param([build_uri(-200), build_uri(900, 2)], 500, [], id="two-recoveries"),
        pytest.param([build_uri(-200, 1), build_uri(900)], 5000, [1], id="lower-revision"),
        pytest.param([build_uri(-200, kind="last-"), build_uri(900)], 5000, [1], id="last-before"),
        pytest.param([build_uri(400, kind="last-"), build_uri(900, 1)], 500, [0], id="last-afterwards"),
        pytest.param([build_uri(400, kind="last-partial-")], 500, [0], id="partial"),
        pytest.param([build_uri(400, kind="last-split-"), build_uri(900)], None, [1], id="diverged"),
        pytest.param(["s3://bucket/etcd/snapshots/20270115T090000Z-manual.db"], None, [], id="manual"),
    ],
)
def test_only_the_nearest_snapshots_on_the_same_side_of_each_recovery_are_read(
    uris: list[str], recovered_at: int | None, expected: list[int]
) -> None:
    timeline = SnapshotTimeline.from_uris(
        reversed(uris), BEFORE, BEFORE + recovered_at if recovered_at else 0
    )
    assert timeline.list_candidates() == [uris[index] for index in expected]


@pytest.mark.parametrize(
    ("time", "recovered_at", "expected"), [(-1, -500, True), (0, -500, False), (-1, 500, False)]
)
def test_new_snapshot_is_taken_only_if_it_can_have_the_time(
    time: int, recovered_at: int, *, expected: bool
) -> None:
    timeline = SnapshotTimeline.from_uris([build_uri(time)], BEFORE, BEFORE + recovered_at)
    assert timeline.needs_new_snapshot == expected
