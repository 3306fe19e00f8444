"""Test how a snapshot relates to the last recovery, which decides whether a repair may use it."""

from __future__ import annotations

from dataclasses import replace

import pytest

from etcd_resize.model.records import RecoveryRecord
from etcd_resize.model.recovery import snapshot_names
from etcd_resize.planning.recovery.snapshot_lineage import (
    Lineage,
    backfill_recovery_record,
    classify_snapshot,
    replace_expired_origin,
)

DISCARDED, ORIGINAL, LATER = (
    f"s3://bucket/etcd/snapshots/2026120{day}T120000Z-r{day}-etcd-1.db" for day in (2, 1, 4)
)
COPY = ORIGINAL.replace("/snapshots/", "/restore/")
RESTORE = RecoveryRecord(1, started_at=snapshot_names.extract_time(DISCARDED) + 3600, snapshot_uri=COPY)


@pytest.mark.parametrize(
    ("uri", "lineage"),
    [
        (LATER, Lineage.CURRENT),
        (COPY, Lineage.ORIGIN),
        (ORIGINAL, Lineage.ORIGIN),
        (DISCARDED, Lineage.OBSOLETE),
    ],
)
def test_only_the_restored_snapshot_and_later_ones_belong_to_the_cluster(uri: str, lineage: Lineage) -> None:
    assert classify_snapshot(uri, RESTORE) == lineage


def test_name_without_a_time_identifies_the_origin_only_in_its_own_folder() -> None:
    record = replace(RESTORE, snapshot_uri="s3://bucket/etcd/restore/backup.db")
    assert classify_snapshot(record.snapshot_uri, record) == Lineage.ORIGIN
    assert classify_snapshot("s3://bucket/etcd/snapshots/backup.db", record) == Lineage.UNKNOWN


def test_expired_copy_is_replaced_only_by_its_original() -> None:
    assert replace_expired_origin(RESTORE, [ORIGINAL, DISCARDED]).snapshot_uri == ORIGINAL
    assert replace_expired_origin(RESTORE, [DISCARDED]) == RESTORE


@pytest.mark.parametrize("record", [RESTORE, RecoveryRecord()], ids=["complete", "no recovery"])
def test_record_that_lacks_nothing_is_not_backfilled(record: RecoveryRecord) -> None:
    assert backfill_recovery_record(record, [DISCARDED, LATER], 2e9) == record
