"""Test ``restore --before`` with the whole command, the real handlers and a real etcd.

The account and its clock are fake, so that hours of history take a moment.
"""

from __future__ import annotations

import random
import re
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

import pytest

from etcd_resize.etcd import snapshot_file
from etcd_resize.etcd.bolt import open_mmap_reader
from etcd_resize.model.probes.key_values import HEALTH_KEY
from playground.host.waiting import wait_until
from tests.support.account.terminal import Terminal
from tests.support.processes.key_history import RESTORE, Cluster, list_commands
from tests.support.processes.prefix_restore import (
    PREFIX,
)

pytestmark = pytest.mark.integration

KEY, OTHER_KEY = PREFIX + b"a", PREFIX + b"b"


@pytest.fixture
def cluster(etcd: Path, tmp_path: Path, addresses: list[str]) -> Iterator[Cluster]:
    with closing(Cluster(etcd, tmp_path, addresses[0])) as created:
        created.create_stack()
        yield created


def make_mistake(cluster: Cluster) -> float:
    """Write a key that the only snapshot lacks, delete it two minutes later, and return the time of the deletion."""
    cluster.put(KEY, b"in the snapshot")
    cluster.take_snapshot()
    cluster.pass_minutes(10)
    cluster.put(KEY, b"latest")
    cluster.pass_minutes(2)

    mistake = cluster.clock.now
    cluster.client.delete_prefix(PREFIX)
    cluster.pass_minutes(3)
    return mistake


def test_dry_run_takes_the_missing_snapshot_and_prints_a_command_for_the_same_state(cluster: Cluster) -> None:
    make_mistake(cluster)

    printed = cluster.account.run(f"{RESTORE} --before 3m --dry-run --stack etcd").output
    assert "Taking a new snapshot" in printed
    assert re.search(r"The keys are those of .*08:10:30 UTC\)?, at revision 14\.", printed)
    assert printed.endswith("a snapshot was taken, and no key has changed.\n")
    assert cluster.read_keys() == {}

    cluster.pass_minutes(20)
    printed_again = cluster.account.run(f"{RESTORE} --before 23m --dry-run").stdout
    assert printed_again.endswith("nothing has changed.\n")
    (command,) = list_commands(printed)
    assert command.startswith("etcd-resize --stack etcd restore ")
    assert cluster.follow(command) == {KEY: b"latest"}
    assert len(cluster.snapshots) == 2


def test_confirmation_holds_for_the_shown_state_although_the_age_has_grown(cluster: Cluster) -> None:
    make_mistake(cluster)

    def answer_late(_: str) -> str:
        cluster.put(KEY, b"later")
        cluster.client.delete(KEY)
        cluster.pass_minutes(20)
        return "etcd"

    cluster.account.run(f"{RESTORE} --before 3m", Terminal(answer_late))
    assert cluster.read_keys() == {KEY: b"latest"}


def test_rules_for_leases_and_present_keys_apply_to_the_past_state(cluster: Cluster) -> None:
    cluster.client.put(PREFIX + b"lock", b"held", lease=cluster.client.lease(3600))
    cluster.put(OTHER_KEY, b"old")
    mistake = make_mistake(cluster)
    present = {OTHER_KEY: b"new", PREFIX + b"added": b"new"}
    cluster.member.put(present)

    assert "1  skipped: a key with a lease" in cluster.restore(mistake).stdout
    assert cluster.read_keys() == present | {KEY: b"latest"}


def test_compaction_is_refused_with_a_command_for_the_last_snapshot_before(cluster: Cluster) -> None:
    mistake = make_mistake(cluster)
    cluster.compact()

    for options in ("--yes", "--yes {}"):
        terminal = cluster.restore(mistake, options.format(cluster.snapshots[-1]))
        assert (terminal.exit_status, "a compaction has removed" in terminal.stderr) == (1, True)
        assert cluster.read_keys() == {}

    (command,) = list_commands(terminal.stderr)
    assert cluster.follow(command) == {KEY: b"in the snapshot"}


def test_unfinished_compaction_is_refused(etcd: Path, tmp_path: Path, addresses: list[str]) -> None:
    slow_compaction = {"ETCD_COMPACTION_BATCH_LIMIT": "4", "ETCD_COMPACTION_SLEEP_INTERVAL": "1h"}
    with closing(Cluster(etcd, tmp_path, addresses[0], **slow_compaction)) as cluster:
        cluster.create_stack()
        cluster.put(OTHER_KEY, b"lost in the first batch")
        mistake = make_mistake(cluster)
        cluster.client.compact(cluster.put(b"/other", b""))

        def read_history(key: bytes) -> list[tuple[int, bytes]]:
            with cluster.member.save_snapshot().open("rb") as file, open_mmap_reader(file) as read:
                return list(snapshot_file.iter_key_history(read, key))

        wait_until(lambda: len(read_history(OTHER_KEY)) == 1, "the compaction has begun", 30)
        assert len(read_history(HEALTH_KEY.encode())) > 10
        assert "a compaction has removed" in cluster.restore(mistake).stderr
        assert cluster.read_keys() == {}


def test_preceding_snapshot_is_used_if_the_following_one_is_compacted(cluster: Cluster) -> None:
    cluster.put(KEY, b"latest")
    cluster.pass_minutes(2)
    cluster.take_snapshot()
    cluster.pass_minutes(1)
    mistake = cluster.clock.now
    cluster.client.delete(KEY)
    cluster.compact()
    for _ in range(4):
        cluster.pass_minutes(1)
        cluster.take_snapshot()

    assert cluster.restore(mistake).exit_status == 0
    assert cluster.read_keys() == {KEY: b"latest"}
    assert len(cluster.account.list_requests("copy_object")) == 2


def test_gap_in_the_recorded_times_is_refused_with_an_earlier_time_that_works(cluster: Cluster) -> None:
    cluster.put(KEY, b"before the gap")
    cluster.pass_minutes(1)
    cluster.put(KEY, b"within the gap")
    for junk in (b"", b"noon", b"9" * 5000):
        cluster.put(HEALTH_KEY.encode(), junk)
    cluster.put(b"/imitation", b"\n\x13/etcd-resize/health*\n1800000400")
    cluster.put(f"{HEALTH_KEY}2".encode(), b"1800000400")
    cluster.clock.now += 480

    terminal = cluster.restore(cluster.clock.now, "--yes --overwrite")
    assert (terminal.exit_status, "has no recorded time" in terminal.stderr) == (1, True)
    assert cluster.read_keys() == {KEY: b"within the gap"}
    (command,) = list_commands(terminal.stderr)
    assert cluster.follow(command) == {KEY: b"before the gap"}


def test_snapshot_beyond_a_recovery_is_used_only_if_the_user_names_it(cluster: Cluster) -> None:
    mistake = make_mistake(cluster)
    cluster.put(OTHER_KEY, b"discarded by the recovery")
    cluster.pass_minutes(1)
    cluster.record_recovery()
    cluster.client.delete(OTHER_KEY)
    cluster.pass_minutes(1)

    assert "separates that time" in cluster.restore(mistake).stderr
    assert len(cluster.snapshots) == 1

    assert "begins at a repair" in cluster.restore(cluster.clock.now - 10, "--yes").stderr
    assert "separates that time" in cluster.restore(mistake).stderr
    assert cluster.read_keys() == {}

    cluster.account.s3.add_object("elsewhere", "monday.db", cluster.member.save_snapshot().read_bytes())
    assert cluster.restore(mistake, "--yes s3://elsewhere/monday.db").exit_status == 0
    assert (cluster.read_keys(), len(cluster.snapshots)) == ({KEY: b"latest"}, 2)


def test_named_snapshot_without_times_is_not_replaced_by_one_of_the_stack(cluster: Cluster) -> None:
    cluster.put(KEY, b"foreign")
    cluster.account.s3.add_object("elsewhere", "monday.db", cluster.member.save_snapshot().read_bytes())
    mistake = make_mistake(cluster)

    terminal = cluster.restore(mistake, "--yes s3://elsewhere/monday.db")
    assert "s3://elsewhere/monday.db has no recorded time" in terminal.stderr
    assert "s3://bucket" not in terminal.stderr
    assert (cluster.read_keys(), len(cluster.snapshots)) == ({}, 1)


def test_named_snapshot_from_before_the_mistake_is_refused_with_the_command_without_it(
    cluster: Cluster,
) -> None:
    mistake = make_mistake(cluster)

    terminal = cluster.restore(mistake, f"--yes {cluster.snapshots[0]}")

    assert (terminal.exit_status, cluster.read_keys()) == (1, {})
    (command,) = list_commands(terminal.stderr)
    assert cluster.follow(command) == {KEY: b"latest"}


def test_time_that_finds_nothing_or_is_refused_leads_to_history(cluster: Cluster) -> None:
    cluster.put(PREFIX + b"z", b"")
    mistake = make_mistake(cluster)
    cluster.put(OTHER_KEY, b"written after the mistake")
    cluster.pass_minutes(3)

    for before, status in (
        (cluster.clock.now, 0),
        (mistake + 120, 1),
        (mistake - 7200, 1),
        (mistake + 7200, 1),
    ):
        terminal = cluster.restore(before, "--yes --stack etcd")
        (command,) = re.findall(r"run (etcd-resize .*history.*)", terminal.output)
        assert terminal.exit_status == status
        assert command == "etcd-resize --stack etcd history --prefix /config/orders/"

    (command,) = list_commands(cluster.account.run(command).stdout.partition("Run only the commands")[0])
    assert cluster.follow(command) == {KEY: b"latest", PREFIX + b"z": b""}


# --- Random histories ---


@dataclass(frozen=True)
class Moment:
    """The keys that the cluster had from a time on, until the next moment."""

    time: float
    revision: int
    keys: dict[bytes, bytes]


def record_random_history(cluster: Cluster, generator: random.Random, *, has_faults: bool) -> list[Moment]:
    """Run an hour of puts, deletions, health checks, compactions and snapshots, and return the state after each.

    A slow health check writes its time through each of three voters, for up to a minute. With ``has_faults``, checks
    are also missing, a frozen member delivers a write minutes late, and compactions are frequent and reach the present.
    """
    start = cluster.clock.now
    events = [(generator.uniform(0, 3600), "change", 0.0) for _ in range(200)]
    events += [(time, "snapshot", 0.0) for time in range(900, 3600, 900)]
    events += [(generator.uniform(0, 3600), "compact", 0.0) for _ in range(4)]
    for time in range(0, 3600, 60):
        if has_faults and 1500 < time < 2000:
            continue
        delay = generator.choice([0.1, 30, 59])
        events += [(time + generator.uniform(delay * 0.9, delay), "check", time) for _ in range(3)]
        if has_faults and generator.random() < 0.2:
            events.append((time + generator.uniform(60, 400), "check", time))

    cluster.put(PREFIX + b"constant", b"")
    history = [Moment(start, 0, cluster.read_keys())]
    compacted = 0
    for time, kind, check_time in sorted(events):
        cluster.clock.now = start + time
        if kind == "check":
            cluster.record_time(start + check_time)
        elif kind == "change":
            change_random_keys(cluster, generator)
        elif kind == "snapshot":
            cluster.take_snapshot()
        else:
            retention = generator.choice([0, 300]) if has_faults else 1100
            revision = find_moment(history, cluster.clock.now - retention).revision
            if revision > compacted:
                cluster.client.compact(revision, physical=True)
                compacted = revision

        revision = cluster.client.get_response("/").header.revision
        history.append(Moment(cluster.clock.now, revision, cluster.read_keys()))

    return history


def change_random_keys(cluster: Cluster, generator: random.Random) -> None:
    keys = [PREFIX + b"key-%d" % number for number in generator.sample(range(6), 2)]
    value = generator.randbytes(generator.choice([1, 20, 5000]))
    match generator.choice(["put", "put", "transaction", "delete", "delete all"]):
        case "put":
            cluster.put(keys[0], value)
        case "transaction":
            cluster.member.put(dict.fromkeys(keys, value))
        case "delete":
            cluster.client.delete(keys[0])
        case _:
            cluster.client.delete_prefix(PREFIX + b"key-")


def find_moment(history: list[Moment], time: float) -> Moment:
    return next((moment for moment in reversed(history) if moment.time <= time), history[0])


@pytest.mark.parametrize("has_faults", [False, True])
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 10))])
def test_result_is_a_state_that_the_keys_had_shortly_before(
    cluster: Cluster, seed: int, *, has_faults: bool
) -> None:
    generator = random.Random(seed)  # noqa: S311 - It is seeded on purpose.
    history = record_random_history(cluster, generator, has_faults=has_faults)
    cluster.take_snapshot()

    outcomes = Counter[str]()
    for _ in range(25):
        before = generator.randrange(int(history[0].time) + 120, int(history[-1].time))
        cluster.client.delete_prefix(PREFIX)
        terminal = cluster.restore(before)
        outcomes["refused" if terminal.exit_status else "restored"] += 1
        if terminal.exit_status:
            assert re.search("compaction|no recorded time", terminal.stderr), terminal.stderr
            assert cluster.read_keys() == {}
            continue

        (revision,) = map(int, re.findall(r"at revision (\d+)", terminal.stdout))
        moment = next(moment for moment in history if moment.revision == revision)
        assert cluster.read_keys() == moment.keys
        assert before - (300 if has_faults else 120) <= moment.time < before

    assert outcomes["restored"]
    assert bool(outcomes["refused"]) == has_faults
