"""Test which snapshots are worth keeping when the lifecycle rule is about to delete them."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest

from etcd_resize.model.records import RecoveryRecord
from etcd_resize.planning.maintenance.snapshot_expiry import select_expiring_snapshots

NOW = datetime(2027, 1, 15, tzinfo=UTC).timestamp()
OLDER = "20270101T010000Z-r5-etcd-1.db"
NEWER = "20270101T020000Z-r9-etcd-1.db"


@pytest.mark.parametrize(
    ("names", "expected"),
    [
        pytest.param([], [], id="no snapshot"),
        pytest.param([OLDER, NEWER], [NEWER, OLDER], id="newest first"),
        pytest.param([OLDER, "20270102T000001Z-r9-etcd-1.db"], [], id="more than a day left"),
        pytest.param([OLDER, NEWER, f"last-{NEWER}"], [], id="already kept"),
        pytest.param([OLDER, NEWER, f"last-{OLDER}"], [NEWER], id="later copy of an older one"),
        pytest.param([NEWER, "recovered.db"], [NEWER], id="file of a user"),
        pytest.param([NEWER, "last-20270103T000000Z-manual.db"], [], id="newer data that a user has kept"),
        pytest.param([NEWER, "last-partial-20270103T000000Z-r9-etcd-2.db"], [], id="partial with all writes"),
        pytest.param([NEWER, "last-partial-20270103T000000Z-r8-etcd-2.db"], [NEWER], id="partial that lags"),
    ],
)
def test_newest_data_is_selected_unless_it_is_safe(names: list[str], expected: list[str]) -> None:
    folder = "s3://bucket/etcd/snapshots/"

    selected = select_expiring_snapshots([folder + name for name in names], RecoveryRecord(), 14, NOW)

    assert selected == [folder + name for name in expected]
