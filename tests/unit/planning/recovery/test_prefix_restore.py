"""Test the decisions of ``etcd-resize restore --prefix`` that a real etcd is too slow to provoke."""

from __future__ import annotations

import hashlib
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcd_resize.errors import Refused, Retryable
from etcd_resize.model.membership import (
    Alarm,
    ClusterView,
    Health,
    Member,
)
from etcd_resize.model.probes.key_values import (
    GuardedWrite,
    LiveKey,
    deserialize_writes,
    group_writes,
    serialize_writes,
)
from etcd_resize.model.recovery.prefix_restore import Batch, KeyTally
from etcd_resize.planning.recovery import prefix_restore

EDGE_BYTES = st.lists(st.sampled_from([0, 1, 47, 254, 255]), min_size=1, max_size=4).map(bytes)
WRITES = st.lists(st.builds(GuardedWrite, EDGE_BYTES, st.binary(), st.integers(0, 2**63 - 1)))


def build_view(size: int, in_use: int, *alarms: str) -> ClusterView:
    """Build a cluster whose second member has a database of this size, and whose first member is empty."""
    members = (
        Member(1, "etcd-1", ("http://10.0.0.1:2380",), health=Health(serving=True, reachable=True)),
        Member(
            2,
            "etcd-2",
            ("http://10.0.0.2:2380",),
            health=Health(serving=True, reachable=True, db_size=size, db_in_use=in_use),
        ),
    )
    return ClusterView(1, members, has_quorum=True, alarms=tuple(map(Alarm.parse, alarms)))


@pytest.mark.parametrize(
    ("size", "in_use", "fits"),
    [(400, 400, True), (500, 500, False), (800, 400, True), (900, 100, False), (500, 0, False)],
    ids=["room", "full", "free pages", "only free pages", "use unknown"],
)
def test_every_member_needs_room_within_its_own_quota(size: int, in_use: int, *, fits: bool) -> None:
    batches = [Batch("", 1, 100)] * 5
    obstacle = prefix_restore.find_write_obstacle(
        build_view(size, in_use), batches, {"10.0.0.2": 1000}, 10**6
    )
    assert (obstacle is None) == fits


@pytest.mark.parametrize("alarm", ["NOSPACE on etcd-2", "CORRUPT on etcd-2"])
def test_alarm_is_an_obstacle_only_if_there_is_something_to_write(alarm: str) -> None:
    view = build_view(1, 1, alarm)
    assert alarm in str(prefix_restore.find_write_obstacle(view, [Batch("", 1, 1)], {}, 1000))
    assert prefix_restore.find_write_obstacle(view, [], {}, 1000) is None


def test_refusal_without_a_visible_quorum_advises_status_before_a_repair() -> None:
    """A blocked port looks like a lost quorum, but a repair does not help with it."""
    view = build_view(1, 1)
    hidden_members = tuple(replace(member, health=Health(serving=False)) for member in view.members)
    with pytest.raises(Retryable) as refusal:
        prefix_restore.check_quorum(replace(view, members=hidden_members, has_quorum=False))
    assert refusal.value.problem.remedy.startswith("run etcd-resize status")


def test_tally_names_only_the_first_keys_and_truncates_long_names() -> None:
    tally = prefix_restore.add_to_tally(KeyTally(), ["/größe\n".encode(), b"x" * 1000])
    tally = prefix_restore.add_to_tally(tally, [b"a"] * 10)
    assert tally == KeyTally(12, ("/größe\\n", "x" * 200 + "...", "a", "a", "a"))


@given(EDGE_BYTES, EDGE_BYTES)
def test_range_contains_exactly_the_keys_with_the_prefix(prefix: bytes, suffix: bytes) -> None:
    end = prefix_restore.compute_range_end(prefix)
    for key in (suffix, prefix + suffix, prefix[:-1] + suffix):
        assert (prefix <= key and (end == b"\0" or key < end)) == key.startswith(prefix)


@given(WRITES)
def test_batches_keep_their_limits_and_lose_no_write(writes: list[GuardedWrite]) -> None:
    groups = [*group_writes(writes, 3, 20)]
    assert [write for group in groups for write in deserialize_writes(serialize_writes(group))] == writes
    assert all(len(group) <= 3 for group in groups)
    assert all(len(group) == 1 or sum(write.size for write in group) <= 20 for group in groups)


RULES = prefix_restore.RestoreRules(
    overwrite=False, start_revision=10, max_request_bytes=1000, patroni_prefixes={b"/service/orders/"}
)
DIFFERENT = LiveKey("0" * 64, mod_revision=10, lease=0)


@pytest.mark.parametrize(
    ("key", "lease", "live", "category"),
    [
        (b"/etcd-resize/health", 0, None, "reserved"),
        (b"/service/orders/members/a", 0, None, "patroni"),
        (b"/a", 7, None, "leased"),
        (b"/a", 0, DIFFERENT._replace(lease=7), "leased"),
        (b"/a", 0, DIFFERENT._replace(sha256=hashlib.sha256(b"value").hexdigest()), "equal"),
        (b"/a", 0, DIFFERENT._replace(mod_revision=11), "changed"),
        (b"/" + b"a" * 1000, 0, None, "too-large"),
    ],
    ids=["reserved", "patroni", "leased", "leased in the cluster", "equal", "changed", "too large"],
)
def test_key_is_not_written_even_with_overwrite(
    key: bytes, lease: int, live: LiveKey | None, category: str
) -> None:
    assert replace(RULES, overwrite=True).plan_key(key, b"value", lease, live) == (category, None)


def test_existing_key_is_written_only_with_overwrite_and_each_write_is_guarded_by_its_revision() -> None:
    assert RULES.plan_key(b"/a", b"value", 0, None) == ("missing", GuardedWrite(b"/a", b"value", 0))
    assert RULES.plan_key(b"/a", b"value", 0, DIFFERENT) == ("different", None)
    overwriting = replace(RULES, overwrite=True)
    assert overwriting.plan_key(b"/a", b"value", 0, DIFFERENT) == (
        "different",
        GuardedWrite(b"/a", b"value", 10),
    )


def test_patroni_cluster_is_recognized_by_the_values_of_both_marker_keys() -> None:
    values = {
        b"/service/orders/initialize": b"7000000001",
        b"/service/orders/config": b"{}",
        b"/other/initialize": b"yes",
        b"/other/config": b"{}",
        b"/half/initialize": b"7000000002",
    }
    assert prefix_restore.find_patroni_prefixes(values, values.get) == {b"/service/orders/"}


def test_markers_of_patroni_are_looked_up_around_both_ends_of_a_range() -> None:
    markers = prefix_restore.list_boundary_patroni_markers([b"a/1", b"b/1", b"c/1"])
    assert markers == [b"a/initialize", b"a/config", b"c/initialize", b"c/config"]


def test_plan_for_another_cluster_is_refused() -> None:
    prefix_restore.check_same_cluster(7, 7)
    with pytest.raises(Refused, match="restored or repaired"):
        prefix_restore.check_same_cluster(8, 7)


@pytest.mark.parametrize("value_bytes", [100, 3000, 10**6])
def test_estimated_growth_covers_at_least_the_keys_and_values(value_bytes: int) -> None:
    assert prefix_restore.estimate_growth([GuardedWrite(b"k" * 50, bytes(value_bytes), 0)]) > 50 + value_bytes


@pytest.mark.parametrize(("growths", "fits"), [((200, 10, 10), False), ((10, 200, 200), True)])
def test_only_the_next_batch_must_fit_without_the_free_pages(growths: tuple[int, ...], *, fits: bool) -> None:
    batches = [Batch("", 1, growth) for growth in growths]
    assert (prefix_restore.find_write_obstacle(build_view(800, 100), batches, {}, 1000) is None) == fits


@pytest.mark.parametrize(("prefix", "end"), [(b"/a/", b"/a0"), (b"a\xff", b"b"), (b"\xff", b"\0")])
def test_range_ends_right_after_the_keys_of_its_prefix(prefix: bytes, end: bytes) -> None:
    assert prefix_restore.compute_range_end(prefix) == end
