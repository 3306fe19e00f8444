"""Test the calculation of storage usage per key prefix, and which snapshots are compared for it."""

from __future__ import annotations

import pytest

from etcd_resize.planning.users import (
    PrefixUsage,
    build_usage_rows,
    compute_usage_by_prefix,
    select_snapshots_to_measure_growth,
)
from etcd_resize_cli.diagnosis.prefixes import MIB, format_prefix_table

SNAPSHOT_PREFIX = "s3://bucket/etcd/snapshots"


def test_a_prefix_is_the_first_two_levels_and_a_deleted_key_still_takes_space() -> None:
    revisions = [
        (b"/service/orders/leader", 100, False),
        (b"/service/orders/leader", 100, False),
        (b"/service/orders/members/a", 100, False),
        (b"/service/orders/members/a", 20, True),
        (b"/service/orders2/leader", 50, False),
        (b"/service/initialized", 7, False),
        (b"single", 5, False),
    ]
    assert compute_usage_by_prefix(revisions) == {
        "/service/orders/": PrefixUsage(keys=1, revisions=4, size=320),
        "/service/orders2/": PrefixUsage(keys=1, revisions=1, size=50),
        "/service/": PrefixUsage(keys=1, revisions=1, size=7),
        "": PrefixUsage(keys=1, revisions=1, size=5),
    }


def test_prefixes_are_sorted_by_size_and_show_growth_including_deleted_ones() -> None:
    now = {"/a/": PrefixUsage(1, 1, 2 * MIB), "/b/": PrefixUsage(2, 9, 3 * MIB)}
    earlier = {"/b/": PrefixUsage(1, 1, MIB), "/gone/": PrefixUsage(1, 1, MIB)}
    table_rows = build_usage_rows(now, earlier)
    assert [(row[0], row[4] // MIB) for row in table_rows] == [("/b/", 2), ("/a/", 2), ("/gone/", -1)]
    assert list(format_prefix_table(table_rows, ["today", "yesterday"])) == [
        "prefix  keys  revisions     size    growth",
        "/b/        2          9  3.0 MiB  +2.0 MiB",
        "/a/        1          1  2.0 MiB  +2.0 MiB",
        "/gone/     0          0  0.0 MiB  -1.0 MiB",
        "\nSnapshot of today. The growth is since yesterday.",
    ]


@pytest.mark.parametrize(
    ("names", "compared"),
    [
        ([], []),
        (["20261222T000000Z-r9-a.db"], [0]),
        (["20261220T000000Z-r7-a.db", "20261221T000000Z-r8-a.db", "20261222T000000Z-r9-a.db"], [2, 1]),
        (["20261221T220000Z-r7-a.db", "20261221T230000Z-r8-a.db", "20261222T000000Z-r9-a.db"], [2, 0]),
        (["last-20261220T000000Z-r7-a.db", "20261222T000000Z-r9-a.db"], [1]),
    ],
    ids=["none", "one", "a day before", "the oldest", "of an earlier cluster"],
)
def test_the_newest_snapshot_is_compared_with_one_that_is_a_day_older(
    names: list[str], compared: list[int]
) -> None:
    uris = [f"{SNAPSHOT_PREFIX}/{name}" for name in names]
    assert [uri for _, uri in select_snapshots_to_measure_growth(uris)] == [uris[place] for place in compared]


def test_non_utf_8_prefixes_remain_distinct() -> None:
    assert [*compute_usage_by_prefix([(b"/\xfe/a", 1, False), (b"/\xff/a", 1, False)])] == [
        "/\\xfe/",
        "/\\xff/",
    ]
