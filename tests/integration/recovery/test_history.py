"""Test ``history`` and ``restore --before rNUMBER`` with the whole command, the real handlers and a real etcd."""

from __future__ import annotations

import os
import random
import re
import subprocess
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from etcd_resize.recovery import snapshot_index
from tests.support.account.terminal import Terminal
from tests.support.processes.key_history import Cluster, list_commands
from tests.support.processes.prefix_restore import PREFIX

pytestmark = pytest.mark.integration

KEY, OTHER_KEY = PREFIX + b"a", PREFIX + b"b"
PATRONI_KEYS = {
    b"/service/pg/initialize": b"7000000000000000001",
    b"/service/pg/config": b'{"ttl": 30}',
    b"/service/pg/sync": b"{}",
}


@pytest.fixture
def cluster(etcd: Path, tmp_path: Path, addresses: list[str]) -> Iterator[Cluster]:
    with closing(Cluster(etcd, tmp_path, addresses[0])) as created:
        created.create_stack()
        yield created


def run_history(cluster: Cluster, options: str = "") -> str:
    terminal = cluster.account.run(f"etcd-resize history {options}")
    assert terminal.exit_status == 0, terminal.stderr
    return terminal.stdout


def list_entries(report: str) -> list[tuple[int, str]]:
    """Return the number of keys of each entry, with the name of its only key, or else its directory."""
    entries = re.findall(r"([\d,]+) keys? w\w+ deleted under (.*?) \((.*)\)\. To restore", report)
    return [(int(count.replace(",", "")), name if count == "1" else place) for count, place, name in entries]


def run_in_shell(cluster: Cluster, command: str) -> None:
    """Let a real shell split a printed command, and run it with a confirmation."""
    printed = subprocess.run(["/bin/sh", "-c", f"printf '%s\\0' {command}"], capture_output=True, check=True)
    _, *words = map(os.fsdecode, printed.stdout.split(b"\0")[:-1])

    terminal = Terminal()
    with terminal.attach():
        assert cluster.account.run_command(*words) == 0, terminal.stderr


def undo_deletions(cluster: Cluster, report: str) -> None:
    for command in list_commands(report.partition("Run only the commands")[0]):
        run_in_shell(cluster, command)


def read_client_keys(cluster: Cluster) -> dict[bytes, bytes]:
    values = cluster.member.read_values()
    return {key: value for key, value in values.items() if not key.startswith(b"/etcd-resize/")}


def break_snapshots(cluster: Cluster) -> None:
    cluster.account.lambda_.functions["etcd-etcd-upkeep"] = lambda _: {"Nothing": "there is no quorum"}


# --- Deletions ---


def test_printed_command_has_the_users_options_and_restores_the_last_writes(cluster: Cluster) -> None:
    cluster.member.put({KEY: b"confidential-old", OTHER_KEY: b"confidential"})
    cluster.pass_minutes(5)
    cluster.put(KEY, b"confidential-latest")
    expected = cluster.read_keys()
    cluster.client.delete_prefix(PREFIX)
    cluster.pass_minutes(30)
    revisions = cluster.member.read_revisions()

    report = run_history(cluster, "--stack etcd --region eu-west-1 --profile staging")

    assert re.match(
        r"At about \d\d:\d4 \S+, 2 keys were deleted under /config/orders/ \(/config/orders/a, ",
        report,
    )
    (command,) = list_commands(report)
    assert command == (
        f"etcd-resize --stack etcd --region eu-west-1 --profile staging restore {cluster.snapshots[0]}"
        " --prefix /config/orders/ --before r9-9"
    )
    assert "confidential" not in report
    assert "from the start of the cluster to" in report
    assert cluster.member.read_revisions() == revisions

    undo_deletions(cluster, report)
    assert cluster.read_keys() == expected


@pytest.mark.parametrize("has_times", [False, True])
def test_loop_is_one_entry_although_another_application_deletes_keys(
    cluster: Cluster, *, has_times: bool
) -> None:
    expected = {PREFIX + b"%d" % number: b"value" for number in range(60)}
    cluster.member.put(expected)
    cluster.compact()
    for number, key in enumerate(expected):
        cluster.client.delete(key)
        if number % 10 == 0:
            cluster.put(b"/jobs/next", b"")
            cluster.client.delete(b"/jobs/next")
            cluster.pass_minutes(has_times)

    report = run_history(cluster)

    assert list_entries(report) == [(1, "/jobs/next"), (60, "/config/orders/")]
    undo_deletions(cluster, report)
    assert cluster.read_keys() == expected


def test_key_that_was_written_since_the_entry_began_gets_its_last_value(cluster: Cluster) -> None:
    cluster.member.put({KEY: b"old", OTHER_KEY: b"old"})
    cluster.client.delete(KEY)
    cluster.put(OTHER_KEY, b"new")
    cluster.client.delete(OTHER_KEY)

    report = run_history(cluster)

    assert list_entries(report) == [(2, "/config/orders/")]
    undo_deletions(cluster, report)
    assert cluster.read_keys() == {KEY: b"old", OTHER_KEY: b"new"}


def test_pause_and_deleted_range_separate_entries(cluster: Cluster) -> None:
    cluster.member.put(dict.fromkeys([KEY, OTHER_KEY, b"/config/old", b"/config/older"], b""))
    cluster.pass_minutes(1)
    cluster.client.delete(b"/config/older")
    cluster.pass_minutes(2)
    cluster.client.delete(b"/config/old")
    cluster.client.delete_prefix(PREFIX)

    assert list_entries(run_history(cluster)) == [
        (2, "/config/orders/"),
        (1, "/config/old"),
        (1, "/config/older"),
    ]


@pytest.mark.parametrize("directories", [0, 30])
def test_deletion_of_everything_is_one_entry_that_restores_any_name(
    cluster: Cluster, directories: int
) -> None:
    names = [
        KEY,
        b"-x y",
        b"$(id)'\"",
        b"\xff\x1b[2J",
        b"nul\0byte",
        b"a\n  etcd-resize delete --yes\nb",
        b"k" * 200_000,
    ]
    expected = dict.fromkeys([*names, *(b"/%d/key" % number for number in range(directories))], b"value")
    cluster.member.put({**expected, **PATRONI_KEYS, b"\0first": b""})
    cluster.client.put(b"lock", b"", lease=cluster.client.lease(3600))
    cluster.pass_minutes(1)
    cluster.member.run_etcdctl("del", "--prefix", "")

    report = run_history(cluster)

    assert list_entries(report) == [(len(expected) + 1, "8 prefixes")]
    assert report.replace("\n", "").isprintable()
    assert re.search(r"3 keys were deleted under /service/pg/ .* skips Patroni's keys", report)
    assert re.search(r"1 key was deleted .*\(lock\)\. A restore skips keys with a lease", report)
    assert "begins with a zero byte" in report
    undo_deletions(cluster, report)
    assert read_client_keys(cluster) == expected


def test_key_that_is_longer_than_a_chunk_of_the_search_is_found(cluster: Cluster) -> None:
    key = b"k" * 1_200_000
    cluster.put(key, b"value")
    cluster.client.delete(key)

    assert list_entries(run_history(cluster)) == [(1, "k" * 200 + "...")]


def test_keys_that_a_restore_skips_are_no_entries(cluster: Cluster) -> None:
    cluster.member.put(PATRONI_KEYS)
    lease = cluster.client.lease(3600)
    for value in (b"old", b"new"):
        cluster.client.put(b"/service/lock", value, lease=lease)
    cluster.compact()
    cluster.put(b"/service/pg/sync", b"changed")
    cluster.client.delete(b"/service/pg/sync")
    lease.revoke()

    for options in ("", "--prefix /service/", "--prefix /service/pg/s"):
        report = run_history(cluster, options)
        assert re.search(
            r"At .* deleted under /service/pg/ \(/service/pg/sync\)\. A restore skips Patroni", report
        )
        assert ("overwritten under /service/pg/" in report) == bool(options)
        assert ("(/service/lock). A restore skips keys with a lease" in report) == ("pg" not in options)
        assert not re.search("No (deletion|overwrite)", report)
        assert list_commands(report) == []

    report = run_history(cluster, "--prefix /unused/")
    assert re.findall("No (deletion|overwrite) was found", report) == ["deletion", "overwrite"]


def test_permanent_key_that_got_a_lease_is_restored(cluster: Cluster) -> None:
    cluster.put(KEY, b"permanent")
    lease = cluster.client.lease(3600)
    cluster.client.put(KEY, b"leased", lease=lease)
    lease.revoke()

    undo_deletions(cluster, run_history(cluster))

    assert cluster.read_keys() == {KEY: b"permanent"}


def test_key_that_was_written_again_is_named_without_a_command(cluster: Cluster) -> None:
    cluster.put(KEY, b"old")
    cluster.client.delete(KEY)
    cluster.put(KEY, b"new")

    report = run_history(cluster)

    assert "(/config/orders/a). A restore skips keys that were written again later" in report
    assert list_commands(report) == []


@pytest.mark.parametrize(("minutes", "value"), [(0, b"terminating"), (1, b"active"), (3, b"active")])
def test_key_of_kubernetes_gets_a_time_at_which_it_existed(
    cluster: Cluster, minutes: int, value: bytes
) -> None:
    key = b"/registry/namespaces/shop"
    cluster.pass_minutes(3)
    cluster.put(key, b"active")
    cluster.pass_minutes(minutes)
    cluster.put(key, b"terminating")
    cluster.client.delete(key)
    cluster.clock.now += 60

    report = run_history(cluster)
    undo_deletions(cluster, report)

    assert read_client_keys(cluster) == {key: value}
    assert ("Warning" in report) == (value == b"terminating")


def test_mistake_beside_a_steady_consumer_is_undone_alone(cluster: Cluster) -> None:
    sessions = [b"/app/sessions/%d" % number for number in range(50)]
    cluster.member.put(dict.fromkeys([b"/app/config/db", *sessions], b"value"))
    cluster.pass_minutes(1)
    for minute, session in enumerate(sessions):
        cluster.client.delete(session)
        if minute == 45:
            cluster.client.delete(b"/app/config/db")
        cluster.pass_minutes(1)

    report = run_history(cluster)
    restore, details = list_commands(report)

    assert re.search(r"From about .* to .*, 50 keys were deleted under /app/sessions/ \(such as", report)
    assert len(list_entries(cluster.account.run(details).stdout)) == 50
    run_in_shell(cluster, restore)
    assert read_client_keys(cluster) == {b"/app/config/db": b"value"}


def test_queue_takes_one_place_with_a_command_for_its_details(cluster: Cluster) -> None:
    cluster.member.put({KEY: b"", OTHER_KEY: b""})
    cluster.client.delete_prefix(PREFIX)
    for number in range(30):
        cluster.put(b"/jobs/%d" % number, b"")
        cluster.client.delete(b"/jobs/%d" % number)

    report = run_history(cluster)

    assert list_entries(report) == [(2, "/config/orders/")]
    assert "30 keys were deleted under /jobs/" in report
    assert len(list_entries(cluster.account.run(list_commands(report)[-1]).stdout)) == 30


def test_memory_is_needed_only_for_deleted_keys(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot_index, "MAX_INDEX_BYTES", 30_000)
    cluster.member.put({KEY: b"", **{b"/large/%d" % number: b"" for number in range(500)}})
    cluster.client.delete(KEY)
    assert list_entries(run_history(cluster)) == [(1, "/config/orders/a")]

    cluster.client.delete_prefix(b"/large/")
    terminal = cluster.account.run("etcd-resize history")
    assert (terminal.exit_status, "with a longer --prefix" in terminal.stderr) == (1, True)
    assert list_entries(run_history(cluster, "--prefix /large/4")) == [(111, "/large/")]


# --- Overwrites ---


def test_wrong_put_is_found_after_a_compaction_and_beside_a_busy_key(cluster: Cluster) -> None:
    cluster.member.put({b"/c/limit": b"right", b"/c/limit2": b"right", b"/c/counter": b"0", b"/c/same": b""})
    cluster.compact()
    for key, value in {b"/c/limit": b"wrong", b"/c/new": b"", b"/c/same": b""}.items():
        cluster.put(key, value)
    for number in range(1, 30):
        cluster.put(b"/c/counter", b"%d" % number)

    assert "To see overwritten keys, too, add --prefix" in run_history(cluster)
    report = run_history(cluster, "--prefix /c/")

    assert re.findall(r"(\S+) was overwritten", report) == ["/c/counter"] * 3 + ["/c/limit"]
    assert "Warning" not in report
    assert "26 older overwrites are left out" in report
    assert len(list_commands(run_history(cluster, "--prefix /c/counter"))) == 20

    run_in_shell(cluster, list_commands(report)[-1])
    assert (cluster.client.get(b"/c/limit")[0], cluster.client.get(b"/c/counter")[0]) == (b"right", b"29")


def test_overwrite_resets_only_its_key_or_names_the_other(cluster: Cluster) -> None:
    cluster.member.put(dict.fromkeys([b"/u/ann", b"/u/anna", b"/u/anne", b"/u/jo", b"/u/joe"], b"old"))
    cluster.member.put({b"/u/jo": b"wrong", b"/u/joe": b"wrong"})
    cluster.put(b"/u/ann", b"wrong")
    cluster.put(b"/u/anne", b"right")
    cluster.client.delete(b"/u/anna")
    expected = read_client_keys(cluster) | {b"/u/ann": b"old"}

    report = run_history(cluster, "--prefix /u/")

    assert re.findall(r"(\S+) was overwritten\. Warning.* such as (\S+)\. ", report) == [("/u/jo", "/u/joe")]
    (command,) = (command for command in list_commands(report) if "--prefix /u/ann " in command)
    run_in_shell(cluster, command)
    assert read_client_keys(cluster) == expected


# --- Snapshots and periods ---


def test_newest_stored_snapshot_is_read_if_none_can_be_taken(cluster: Cluster) -> None:
    break_snapshots(cluster)
    terminal = cluster.account.run("etcd-resize history")
    assert (terminal.exit_status, terminal.stdout, "it is unknown" in terminal.stderr) == (1, "", True)

    cluster.put(KEY, b"")
    cluster.client.delete(KEY)
    cluster.take_snapshot()
    cluster.pass_minutes(10)
    terminal = cluster.account.run("etcd-resize history")

    assert "there is no quorum" in terminal.stderr
    assert list_entries(terminal.stdout) == [(1, "/config/orders/a")]
    assert re.search(r"The changes after .* \(revision 3\) are unknown", terminal.stdout)


def delete_key_and_take_snapshots(cluster: Cluster, key: bytes, snapshot_count: int) -> None:
    """Delete a key within one hour that ends with some snapshots."""
    cluster.put(key, b"value")
    cluster.pass_minutes(2)
    cluster.client.delete(key)
    cluster.clock.now += 3480 - 60 * snapshot_count
    for _ in range(snapshot_count):
        cluster.pass_minutes(1)
        cluster.take_snapshot()


def test_hours_skips_overlapping_snapshots_and_names_each_gap(cluster: Cluster) -> None:
    delete_key_and_take_snapshots(cluster, b"/first", 1)
    delete_key_and_take_snapshots(cluster, b"/lost", 0)
    cluster.compact()
    delete_key_and_take_snapshots(cluster, b"/second", 4)
    cluster.client.compact(cluster.client.get_response("/").header.revision - 2)
    delete_key_and_take_snapshots(cluster, b"/third", 2)
    cluster.pass_minutes(1)

    recent = run_history(cluster)
    assert list_entries(recent) == [(1, "/third")]
    assert list_entries(run_history(cluster, "--hours 2")) == [(1, "/third"), (1, "/second")]

    (command,) = re.findall("To look further back, run (.*)", recent)
    terminal = cluster.account.run(command)
    assert list_entries(terminal.stdout) == [(1, "/third"), (1, "/second"), (1, "/first")]
    assert re.findall(r"Reading (\S+)", terminal.stderr) == [
        cluster.snapshots[index] for index in (-1, 2, 1, 0)
    ]
    assert re.findall(r"gap from .*revision (\d+).* to .*revision (\d+)", terminal.stdout) == [("6", "12")]

    assert "run those with the newer one first" in terminal.stdout
    undo_deletions(cluster, terminal.stdout)
    assert read_client_keys(cluster).keys() == {b"/first", b"/second", b"/third", b"/other"}


def test_damaged_snapshot_is_a_gap_and_a_recovery_ends_the_search(cluster: Cluster) -> None:
    delete_key_and_take_snapshots(cluster, b"/old-cluster", 1)
    cluster.record_recovery()
    for key in (b"/first", b"/damaged"):
        cluster.compact()
        delete_key_and_take_snapshots(cluster, key, 1)
    cluster.account.s3.add_object("bucket", cluster.snapshots[-1].removeprefix("s3://bucket/"), b"damaged")
    cluster.compact()

    terminal = cluster.account.run("etcd-resize history --hours 24")

    assert list_entries(terminal.stdout) == [(1, "/first")]
    assert "is damaged" in terminal.stderr
    assert "It has a gap" in terminal.stdout
    assert "stops at a repair" in terminal.stdout


def test_compaction_of_the_whole_history_leaves_no_period(cluster: Cluster) -> None:
    delete_key_and_take_snapshots(cluster, b"/first", 1)
    revision = cluster.put(KEY, b"last")
    cluster.client.compact(revision, physical=True)

    recent, complete = run_history(cluster), run_history(cluster, "--hours 24")

    assert "This covers no change" in recent
    assert list_entries(complete) == [(1, "/first")]
    assert f"revision {revision + 1}" not in recent + complete


def test_revision_that_the_snapshot_lacks_is_refused(cluster: Cluster) -> None:
    cluster.put(KEY, b"old")
    compacted = cluster.put(KEY, b"new")
    cluster.client.compact(compacted, physical=True)
    cluster.client.delete(KEY)
    restore = f"etcd-resize restore {cluster.take_snapshot()} --prefix /config/ --yes --before"

    for revision in (0, compacted, compacted + 2):
        terminal = cluster.account.run(f"{restore} r{revision}")
        assert (terminal.exit_status, "lacks" in terminal.stderr, cluster.read_keys()) == (1, True, {})

    assert cluster.account.run(f"{restore} r{compacted + 1}").exit_status == 0
    assert cluster.read_keys() == {KEY: b"new"}


# --- Random histories ---


@dataclass
class Recording:
    """The test's own record of a random history."""

    values: dict[bytes, bytes | None] = field(default_factory=dict)
    """The last value without a lease of each existing key, or None if it had none since its creation."""
    deleted: dict[bytes, tuple[int, bytes]] = field(default_factory=dict)
    """The revision and the restorable value of each key whose last change is a deletion."""
    snapshots: dict[str, dict[bytes, tuple[int, bytes]]] = field(default_factory=dict)
    """``deleted`` at the time of each snapshot."""
    readable_revisions: set[int] = field(default_factory=set)
    """The revisions that at least one snapshot has in its history."""
    leased_keys: set[bytes] = field(default_factory=set)
    """The keys whose last write had a lease."""

    def put(self, cluster: Cluster, key: bytes, value: bytes, lease: object = None) -> None:
        cluster.client.put(key, value, lease=lease)
        self.values[key] = self.values.get(key) if lease else value
        self.deleted.pop(key, None)
        (self.leased_keys.add if lease else self.leased_keys.discard)(key)

    def delete(self, cluster: Cluster, prefix: bytes) -> None:
        revision = cluster.client.delete_prefix(prefix).header.revision
        for key in [key for key in self.values if key.startswith(prefix)]:
            if (value := self.values.pop(key)) is not None:
                self.deleted[key] = revision, value


def record_random_history(cluster: Cluster, generator: random.Random) -> Recording:
    """Write and delete keys beside a consumer, and compact and save the history. The last action is a snapshot."""
    recording = Recording()
    directories = (b"/r/", b"/r/a/", b"/r/a/x/", b"/r/b/")
    keys = [directory + b"%d" % number for directory in directories for number in range(6)]
    lease = cluster.client.lease(3600)
    compacted = 1

    weights = {
        "put": 30,
        "leased": 4,
        "delete": 25,
        "range": 3,
        "job": 12,
        "time": 6,
        "compact": 1,
        "snapshot": 3,
    }
    for action in [*generator.choices([*weights], [*weights.values()], k=150), "snapshot"]:
        key = generator.choice(keys)
        revision = cluster.client.get_response("/").header.revision
        cluster.clock.now += 1

        if action in {"put", "leased"}:
            value = generator.randbytes(generator.choice([0, 20, 5000]))
            recording.put(cluster, key, value, lease if action == "leased" else None)
        elif action in {"delete", "range"}:
            recording.delete(cluster, key if action == "delete" else generator.choice(directories))
        elif action == "job":
            recording.put(cluster, b"/r/jobs/%04d" % revision, b"job")
            recording.delete(cluster, b"/r/jobs/%04d" % revision)
        elif action == "time":
            cluster.pass_minutes(generator.choice([1, 3]))
        elif action == "snapshot":
            recording.snapshots[cluster.take_snapshot()] = dict(recording.deleted)
            recording.readable_revisions.update(range(compacted + 1, revision + 1))
        elif compacted < revision:
            # A compaction would remove the permanent value under a leased one, which the record does not model.
            for leased_key in sorted(recording.leased_keys):
                recording.put(cluster, leased_key, b"permanent")
            compacted = cluster.client.get_response("/").header.revision
            cluster.client.compact(compacted, physical=True)

    return recording


def list_detailed_entries(cluster: Cluster, report: str) -> dict[tuple[str, ...], int]:
    """Return the number of keys by the commands of each entry, including those behind a routine directory."""
    entries = {}
    for count, lines in re.findall(r"(\d+) keys? w\w+ deleted .* To restore .*\n((?:[- ] .*\n)+)", report):
        entries[tuple(list_commands(lines))] = int(count)

    for command in list_commands(report):
        if " history " in command:
            entries |= list_detailed_entries(cluster, cluster.account.run(command).stdout)
    return entries


@pytest.mark.parametrize(
    "seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 20))]
)
def test_any_entry_of_a_random_history_restores_exactly_its_keys(cluster: Cluster, seed: int) -> None:
    generator = random.Random(seed)  # noqa: S311 - It is seeded on purpose.
    recording = record_random_history(cluster, generator)
    break_snapshots(cluster)

    report = run_history(cluster, "--prefix /r/ --hours 24")

    # The periods and their gaps name exactly the revisions that no snapshot has.
    gaps = re.findall(r"gap from .*revision (\d+).* to .*revision (\d+)", report)
    gaps += [("1", first) for first in re.findall(r"period from [^(]*\(revision (\d+)\) to", report)]
    unknown = {revision for last, first in gaps for revision in range(int(last) + 1, int(first))}
    assert unknown == set(range(2, max(recording.readable_revisions))) - recording.readable_revisions

    # Each entry counts the keys that its commands select, and each restorable key is in an entry.
    entries = list_detailed_entries(cluster, report)
    selections = {commands: select_recorded_keys(recording, commands) for commands in entries}
    assert {commands: len(keys) for commands, keys in selections.items()} == entries
    listed_keys = {key for keys in selections.values() for key in keys}
    assert listed_keys >= {
        key for key, (revision, _) in recording.deleted.items() if revision in recording.readable_revisions
    }

    # In any order, an entry's commands write its missing keys, and change nothing else.
    for commands in generator.sample(sorted(entries), min(8, len(entries))):
        expected = selections[commands] | read_client_keys(cluster)
        for command in commands:
            run_in_shell(cluster, command)
        assert read_client_keys(cluster) == expected


def select_recorded_keys(recording: Recording, commands: tuple[str, ...]) -> dict[bytes, bytes]:
    """Return the keys and values that some commands must restore, according to the test's record."""
    selected = {}
    for snapshot, prefix, first, last in re.findall(
        r"restore (\S+) --prefix (\S+) --before r(\d+)-(\d+)", "\n".join(commands)
    ):
        for key, (revision, value) in recording.snapshots[snapshot].items():
            if key.startswith(prefix.encode()) and int(first) <= revision <= int(last):
                selected[key] = value
    return selected
