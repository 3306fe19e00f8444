"""Test the entries of ``history`` in a large history, and its choice of snapshots."""

from __future__ import annotations

import random
from collections.abc import Sequence

import pytest

from etcd_resize.instance.agent import REVISION_BUMP
from etcd_resize.model.probes.key_values import decode_key
from etcd_resize.model.recovery import snapshot_names
from etcd_resize.model.recovery.key_history import KeyChanges, SnapshotHistory
from etcd_resize.planning.recovery.deletion_entries import DeleteRequest, group_deletions
from etcd_resize.planning.recovery.deletion_loops import DeletionLoops
from etcd_resize.planning.recovery.history_search import Period, SnapshotChain, list_periods, trace_lineage
from etcd_resize.planning.recovery.key_history import HistoryClock

NOW = 1_800_000_000


class History:
    """The deletions of a cluster whose health check records a time every minute."""

    def __init__(self) -> None:
        self.requests = list[DeleteRequest]()
        self._clock = HistoryClock()
        self._revision = 10
        self._time = NOW
        self.pass_minute()

    def pass_minute(self) -> None:
        self._revision += 1
        self._time += 60
        self._clock.record(self._time, self._revision)

    def delete(self, *keys: bytes, is_new: bool = False) -> None:
        """Delete keys in one request. If they are new, the revision before it has created them."""
        self._revision += 2
        self.requests.append(DeleteRequest(self._revision, keys, self._revision - 1 if is_new else 2))

    def group(self, prefix: bytes = b"") -> KeyChanges:
        """Return the entries, and assert that the commands of each select as many keys as it counts."""
        loops = DeletionLoops(((request.revision, request.keys[0]) for request in self.requests), self._clock)
        changes = group_deletions(self.requests, loops, self._clock, prefix)

        all_selected = list[bytes]()
        for deletion in changes.deletions:
            selected = {
                key
                for group in deletion.groups
                for request in self.requests
                if group.first_revision <= request.revision <= group.last_revision
                for key in request.keys
                if key.startswith(decode_key(group.prefix))
            }
            assert len(selected) == deletion.count
            all_selected += selected

        assert len(all_selected) == len(set(all_selected))
        return changes


def list_entries(changes: KeyChanges) -> list[tuple[int, str]]:
    return [(deletion.count, deletion.names[0]) for deletion in changes.deletions]


def list_routines(changes: KeyChanges) -> list[tuple[int, bytes]]:
    return [(routine.count, decode_key(routine.directory)) for routine in changes.routines]


def name_snapshot(age: int, revision: int, *, last: bool = False) -> str:
    prefix = snapshot_names.format_name_prefix(NOW - age, last=last)
    return f"s3://bucket/{snapshot_names.format_name(prefix, revision, 'etcd-1')}.db"


def test_slow_loop_stays_one_entry_beside_a_busy_queue() -> None:
    history = History()
    for number in range(10_000):
        if number % 100 == 0:
            history.delete(b"/config/%d" % number)
        history.delete(b"/jobs/%d" % number, is_new=True)

    changes = history.group()

    assert list_entries(changes) == [(100, "/config/0")]
    assert list_routines(changes) == [(10_000, b"/jobs/")]


@pytest.mark.parametrize("names", [[b"key"], [b"a", b"b", b"c/d"]])
@pytest.mark.parametrize("directory", [b"/tenant-%d/", b"/app/tenants/%04d/", b"/app/%x/", b"/%d/", b"%d/"])
def test_loop_over_many_directories_is_one_entry_beside_a_consumer(
    directory: bytes, names: Sequence[bytes]
) -> None:
    history = History()
    for number in range(3000):
        for name in names:
            history.delete(directory % number + name)
        if number % 50 == 0:
            history.delete(b"/app/jobs/%d" % number, is_new=True)
        if number == 1234:
            history.delete(b"/settings/database")
        if number in {5, 2000}:
            history.pass_minute()

    changes = history.group()

    assert [count for count, _ in list_entries(changes)] == [1, 3000 * len(names)]
    assert list_routines(changes) == [(60, b"/app/jobs/")]


def test_loop_of_range_requests_is_one_entry_with_one_command() -> None:
    history = History()
    for number in range(2000):
        history.delete(*(b"/tenants/%d/%d" % (number, index) for index in range(1 + number % 30)))

    (deletion,) = history.group().deletions

    assert [decode_key(group.prefix) for group in deletion.groups] == [b"/tenants/"]


@pytest.mark.parametrize("job", [b"/app/jobs/%d", b"/app/%d", b"/app/jobs/%d/state", b"/app/job-%d/state"])
@pytest.mark.parametrize("jobs_per_minute", [1, 30])
@pytest.mark.parametrize("is_new", [False, True])
def test_consumer_neither_absorbs_a_mistake_nor_pushes_it_off_the_list(
    job: bytes, jobs_per_minute: int, *, is_new: bool
) -> None:
    history = History()
    for number in range(50 * jobs_per_minute):
        history.delete(job % number, is_new=is_new)
        if number == 7:
            history.delete(b"/app/config/db")
        if number % jobs_per_minute == 0:
            history.pass_minute()

    assert (1, "/app/config/db") in list_entries(history.group())


def test_many_consumers_leave_room_for_a_mistake() -> None:
    history = History()
    history.delete(b"/app/config/db")
    for minute in range(15):
        for letter in b"abcdefghijklmnopqrstuvwxyz":
            history.delete(b"/app/%c/%d" % (letter, minute))
        history.pass_minute()

    changes = history.group()

    assert list_entries(changes) == [(1, "/app/config/db")]
    assert (len(changes.routines), changes.omitted_count) == (10, 16)


def test_large_deletion_in_the_directory_of_a_consumer_is_an_entry() -> None:
    history = History()
    for number in range(20):
        history.delete(b"/jobs/%d-a" % number, b"/jobs/%d-b" % number, is_new=True)
    history.delete(*(b"/jobs/waiting-%d" % number for number in range(500)))

    changes = history.group()

    assert list_entries(changes) == [(500, "/jobs/waiting-0")]
    assert list_routines(changes) == [(40, b"/jobs/")]
    assert len(history.group(b"/jobs/").deletions) == 21


@pytest.mark.parametrize(("written_at", "entry_count"), [(9, 1), (10, 2)])
def test_key_that_the_first_request_of_an_entry_has_written_begins_another(
    written_at: int, entry_count: int
) -> None:
    requests = [DeleteRequest(10, [b"/a/1"], 2), DeleteRequest(11, [b"/a/2"], written_at)]

    clock = HistoryClock()
    changes = group_deletions(requests, DeletionLoops([], clock), clock, b"")

    assert len(changes.deletions) == entry_count


@pytest.mark.parametrize("seed", range(30))
def test_commands_select_only_their_own_keys_in_nested_directories(seed: int) -> None:
    generator = random.Random(seed)  # noqa: S311 - It is seeded on purpose.
    history = History()
    for number in range(150):
        keys = [
            bytes(generator.choices(b"ab1//", k=generator.randint(0, 5))) + b"-%d-%d" % (number, index)
            for index in range(generator.choice([1, 1, 1, 2, 5]))
        ]
        history.delete(*(b"/" + key for key in keys))
        if generator.random() < 0.01 * seed:
            history.pass_minute()

    assert history.group(b"/").deletions


def test_copy_from_an_outage_does_not_end_the_lineage() -> None:
    newest, older = name_snapshot(0, 30), name_snapshot(300, 10)
    original, copy = name_snapshot(200, 20), name_snapshot(200, 20, last=True)
    expected = SnapshotChain((newest, copy, older), ends_at_recovery=False)

    assert trace_lineage([newest, original, copy, older], 0, created_at=NOW - 400) == expected
    assert trace_lineage([newest, copy, older], 0, created_at=NOW - 400) == expected
    assert trace_lineage([newest, copy, older], 0, created_at=NOW - 100).snapshots == (newest,)


@pytest.mark.parametrize(
    ("older", "recovered_at"),
    [
        pytest.param(name_snapshot(200, REVISION_BUMP + 10), NOW - 150, id="recorded recovery"),
        pytest.param(name_snapshot(200, REVISION_BUMP + 10, last=True), 0, id="last snapshot"),
        pytest.param(name_snapshot(200, 10), 0, id="raised revision"),
        pytest.param(name_snapshot(200, REVISION_BUMP + 90), 0, id="lowered revision"),
    ],
)
def test_lineage_ends_at_each_sign_of_a_recovery(older: str, recovered_at: float) -> None:
    recent = (name_snapshot(0, REVISION_BUMP + 30), name_snapshot(100, REVISION_BUMP + 20))
    uris = [name_snapshot(300, 5), older, *recent, "s3://bucket/monday.db"]

    assert trace_lineage(uris, recovered_at) == SnapshotChain(recent, ends_at_recovery=True)


@pytest.mark.parametrize(("last_revision", "period_count"), [(49, 2), (50, 1)])
def test_one_missing_revision_is_a_gap(last_revision: int, period_count: int) -> None:
    histories = {
        name_snapshot(0, 90): SnapshotHistory(50, 90, NOW - 60, KeyChanges()),
        name_snapshot(100, 45): SnapshotHistory(10, last_revision, NOW - 500, KeyChanges()),
    }
    assert len(list_periods(histories, recovered_at=0)) == period_count


def test_period_does_not_reach_beyond_a_recovery_that_has_kept_the_history() -> None:
    histories = {name_snapshot(0, 90): SnapshotHistory(50, 90, NOW - 600, KeyChanges())}
    assert list_periods(histories, recovered_at=NOW - 60) == [Period(51, NOW - 60, 90, NOW)]
