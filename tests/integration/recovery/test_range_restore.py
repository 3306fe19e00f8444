"""Test ``restore --before rA-B`` with the whole command, the real handlers and a real etcd."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing
from itertools import permutations
from pathlib import Path
from typing import Any

import pytest

from etcd_resize.model.recovery.prefix_restore import SNAPSHOT_FILE, format_run_folder
from etcd_resize.recovery import prefix_restore, snapshot_index
from scripts.history import RELEASED_COMMITS, ROOT, require_release
from tests.support.account.stack_kinds import PREVIOUS_RELEASE
from tests.support.account.terminal import Terminal
from tests.support.fakes.builders.events import STATE_PREFIX
from tests.support.processes.key_history import Cluster, list_commands
from tests.support.processes.prefix_restore import PREFIX

pytestmark = pytest.mark.integration

A, B, C, D = (PREFIX + name for name in (b"a", b"b", b"c", b"d"))
PROVIDER = "etcd-etcd-resize"
RUN_RELEASED_FUNCTION = """
import json, pathlib, sys
from etcd_resize.recovery import prefix_restore
from tests.support.processes.etcd import UnmanagedCluster
from tests.support.processes.prefix_restore import LocalRestoreFolder
from tests.support.processes.process_stack import create_services_for_cluster

assert pathlib.Path(prefix_restore.__file__).is_relative_to(pathlib.Path.cwd())
cluster = object.__new__(UnmanagedCluster)
cluster.members, cluster.endpoints = [None], (sys.argv[1],)
services, folder = create_services_for_cluster(cluster), LocalRestoreFolder(pathlib.Path(sys.argv[2]))
print(json.dumps(prefix_restore.handle_prefix_restore_request(services, folder, json.load(sys.stdin), 885)))
"""


@pytest.fixture
def cluster(etcd: Path, tmp_path: Path, addresses: list[str]) -> Iterator[Cluster]:
    with closing(Cluster(etcd, tmp_path, addresses[0])) as created:
        created.create_stack()
        yield created


def read_revision(cluster: Cluster) -> int:
    return int(cluster.client.get_response("/").header.revision)


def delete_keys(cluster: Cluster, *keys: bytes) -> tuple[int, int]:
    """Delete the keys one by one, and return the first and the last revision."""
    first = read_revision(cluster) + 1
    for key in keys:
        assert cluster.client.delete(key)
    return first, read_revision(cluster)


def run_restore(
    cluster: Cluster, revisions: tuple[int, int], options: str = "", prefix: bytes = PREFIX
) -> Terminal:
    """Restore a range of the newest snapshot."""
    selection = f"--prefix {prefix.decode()} --before r{revisions[0]}-{revisions[1]}"
    return cluster.account.run(f"etcd-resize restore {cluster.snapshots[-1]} {selection} --yes {options}")


def restore_range(
    cluster: Cluster, revisions: tuple[int, int], options: str = "", prefix: bytes = PREFIX
) -> str:
    """Restore a range, and return the output with single spaces between its words."""
    terminal = run_restore(cluster, revisions, options, prefix)
    assert terminal.exit_status == 0, terminal.stderr
    return " ".join(terminal.stdout.split())


def test_only_the_keys_that_the_range_has_deleted_get_their_last_values(cluster: Cluster) -> None:
    cluster.member.put(dict.fromkeys([A, B, C, D, PREFIX + b"kept", b"/outside"], b"old"))
    delete_keys(cluster, A)
    first, _ = delete_keys(cluster, B, b"/outside")
    cluster.member.put({C: b"new", PREFIX + b"kept": b"new"})
    _, last = delete_keys(cluster, C)
    delete_keys(cluster, D)
    cluster.take_snapshot()

    output = restore_range(cluster, (first, last))

    assert cluster.member.read_values() == {B: b"old", C: b"new", PREFIX + b"kept": b"new"}
    assert "kept" not in output
    assert "2 equal" in restore_range(cluster, (first, last))


def test_key_that_the_range_has_created_again_is_left_alone(cluster: Cluster) -> None:
    cluster.put(A, b"old")
    first, _ = delete_keys(cluster, A)
    last = cluster.put(A, b"new")
    delete_keys(cluster, A)
    cluster.take_snapshot()

    assert "1 skipped: written again" in restore_range(cluster, (first, last))
    assert cluster.read_keys() == {}


def test_order_of_ranges_does_not_matter(cluster: Cluster) -> None:
    ranges = []
    for value, keys in ((b"1", [A, B]), (b"2", [B, C]), (b"3", [B])):
        cluster.member.put(dict.fromkeys(keys, value))
        ranges.append(delete_keys(cluster, *keys))
    cluster.take_snapshot()

    for order in [*permutations(ranges), [(ranges[0][0], ranges[-1][1])]]:
        cluster.client.delete_prefix(PREFIX)
        for revisions in order:
            restore_range(cluster, revisions)
        assert cluster.read_keys() == {A: b"1", B: b"3", C: b"2"}


@pytest.mark.parametrize("options", ["", "--overwrite"])
def test_deleted_key_that_was_written_again_is_left_alone_and_named(cluster: Cluster, options: str) -> None:
    cluster.member.put(dict.fromkeys([A, B, C, D], b"old"))
    revisions = delete_keys(cluster, A, B, C, D)
    cluster.member.put({A: b"new", B: b"deleted on purpose"})
    delete_keys(cluster, B)
    cluster.take_snapshot()
    cluster.put(C, b"after the snapshot")

    output = restore_range(cluster, revisions, options)

    assert cluster.read_keys() == {A: b"new", C: b"after the snapshot", D: b"old"}
    assert f"3 skipped: written again after the deletion {b' '.join([A, B, C]).decode()}" in output


def test_key_gets_its_last_value_without_a_lease_since_its_creation(cluster: Cluster) -> None:
    cluster.member.put({A: b"first", B: b"of an earlier creation"})
    cluster.put(A, b"last")
    delete_keys(cluster, B)
    lease = cluster.client.lease(600)
    for key in (A, A, B, B):
        cluster.client.put(key, b"leased", lease=lease)
    lease.revoke()
    revision = read_revision(cluster)
    cluster.take_snapshot()

    output = restore_range(cluster, (revision, revision))

    assert cluster.read_keys() == {A: b"last"}
    assert f"which its owner writes again {B.decode()}" in output


def test_overwrite_resets_only_the_keys_that_the_range_has_changed(cluster: Cluster) -> None:
    cluster.member.put(dict.fromkeys([A, A + b"-changed", A + b"-deleted"], b"right"))
    first = cluster.put(A, b"wrong")
    cluster.put(A + b"-created", b"new")
    last = cluster.put(A, b"still wrong")
    cluster.member.put({A: b"wrong again", A + b"-changed": b"newer"})
    delete_keys(cluster, A + b"-deleted")
    cluster.take_snapshot()

    assert "or add --overwrite" in run_restore(cluster, (first, last), prefix=A).stderr
    output = restore_range(cluster, (first, last), "--overwrite", prefix=A)

    assert cluster.read_keys() == {A: b"right", A + b"-changed": b"newer", A + b"-created": b"new"}
    assert "The present values are saved in" in output
    assert f"no earlier value {A.decode()}-created" in output


def test_overwrite_undoes_deletions_and_writes_within_the_range(cluster: Cluster) -> None:
    cluster.member.put({A: b"right", B: b"right"})
    first, _ = delete_keys(cluster, A)
    cluster.member.put({A: b"wrong", B: b"wrong", C: b"only value"})
    _, last = delete_keys(cluster, B, C)
    cluster.take_snapshot()

    restore_range(cluster, (first, last), "--overwrite")

    assert cluster.read_keys() == {A: b"right", B: b"right", C: b"only value"}


def test_keys_of_patroni_are_skipped_although_its_markers_were_deleted_earlier(cluster: Cluster) -> None:
    markers = {b"/service/pg/initialize": b"7000000000000000001", b"/service/pg/config": b'{"ttl": 30}'}
    cluster.member.put({**markers, b"/service/pg/sync": b"{}"})
    delete_keys(cluster, *markers)
    revisions = delete_keys(cluster, b"/service/pg/sync")
    cluster.take_snapshot()

    for prefix in (b"/service/", b"/service/pg/sync"):
        assert "1 skipped: Patroni's keys" in restore_range(cluster, revisions, prefix=prefix)
    assert cluster.member.read_values() == {}


def test_range_must_lie_within_the_history_of_the_snapshot(cluster: Cluster) -> None:
    cluster.member.put({A: b"old", B: b"old"})
    delete_keys(cluster, A)
    cluster.compact()
    revision, _ = delete_keys(cluster, B)
    cluster.take_snapshot()

    refusals = {
        (revision - 1, revision): f"lacks the state before r{revision - 1}",
        (0, revision): "lacks the state before r0",
        (revision, revision + 1): f"it ends at revision {revision}",
    }
    for revisions, message in refusals.items():
        terminal = run_restore(cluster, revisions)
        assert (terminal.exit_status, message in terminal.stderr, cluster.read_keys()) == (1, True, {})

    restore_range(cluster, (revision, revision))
    assert cluster.read_keys() == {B: b"old"}


def test_few_keys_among_many_are_restored_in_several_steps_with_little_memory(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    values = {PREFIX + b"%03d" % number: b"%d" % number for number in range(200)}
    cluster.member.put(values)
    revisions = delete_keys(cluster, *list(values)[5::30])
    cluster.take_snapshot()
    monkeypatch.setattr(prefix_restore, "COMPARE_KEYS", 2)
    monkeypatch.setattr(prefix_restore, "COMPARE_RESERVE_SECONDS", 1000)
    monkeypatch.setattr(snapshot_index, "MAX_INDEX_BYTES", 5000)

    assert "exceeds the function's memory" in run_restore(cluster, revisions, "--overwrite").stderr
    assert "Restored 7 keys." in restore_range(cluster, revisions)
    assert cluster.read_keys() == values


def load_released_function(cluster: Cluster, folder: Path) -> Callable[[Mapping[str, Any]], object]:
    """Return the provider function of the previous release. It runs with that release's test support."""
    require_release(PREVIOUS_RELEASE)
    archive = subprocess.check_output(["git", "archive", RELEASED_COMMITS[PREVIOUS_RELEASE]], cwd=ROOT)
    folder.mkdir()
    subprocess.run(["tar", "-xf", "-", "-C", folder], input=archive, check=True)
    bucket = cluster.member.folder / "bucket"

    def invoke(event: Mapping[str, Any]) -> object:
        request = event["restore_prefix"] | {"stack": STATE_PREFIX}
        run_folder = bucket / format_run_folder("etcd", request["run"])
        run_folder.mkdir(parents=True, exist_ok=True)
        (run_folder / SNAPSHOT_FILE).write_bytes((cluster.member.folder / "monday.db").read_bytes())

        reply = subprocess.check_output(
            [sys.executable, "-c", RUN_RELEASED_FUNCTION, cluster.member.endpoints[0], bucket],
            input=json.dumps(request).encode(),
            cwd=folder,
            env={**os.environ, "PYTHONPATH": str(folder / "functions")},
        )
        return json.loads(reply)

    return invoke


@pytest.mark.long
def test_history_and_its_command_work_with_the_function_of_the_previous_release(
    cluster: Cluster, tmp_path: Path
) -> None:
    cluster.member.put(dict.fromkeys([A, B], b"old"))
    first, last = delete_keys(cluster, A, B)
    cluster.take_snapshot()
    cluster.account.lambda_.functions[PROVIDER] = load_released_function(cluster, tmp_path / "release")

    terminal = cluster.account.run("etcd-resize history")

    (command,) = list_commands(terminal.stdout)
    assert f"--before r{first}-{last}" in command
    assert cluster.account.run(f"{command} --yes").exit_status == 0
    assert cluster.read_keys() == {A: b"old", B: b"old"}
