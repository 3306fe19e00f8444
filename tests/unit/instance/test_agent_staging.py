"""Test when the agent uses staged data, and when it deletes that data. etcdutl and curl are stubs."""

from __future__ import annotations

import hashlib
import os
import time
from collections.abc import Callable

import pytest

from etcd_resize.errors import Retryable
from etcd_resize.instance.agent import (
    AgentClient,
    build_join_command,
    build_stage_command,
    build_stop_command,
)
from etcd_resize.model.instance_status import STAGING_FAILED, STAGING_READY, STAGING_RUNNING, StagingResult
from playground.host.waiting import wait_until
from tests.support.fakes.instance import BUCKET_URL, IDENTITY, FakeInstance, fetch_status

INITIAL_CLUSTER = f"etcd-1={IDENTITY.peer_url}"
SOURCE = f"{BUCKET_URL}snapshot.db?signature=a*b {hashlib.sha256(b'snapshot').hexdigest()} 1000"
ETCDUTL_STUB = """[ "$2" = restore ] && [ "$3" != --help ] || exit 0
{before}
mkdir -p "${{4#*=}}/member/wal" && echo "$3" >"${{4#*=}}/member/origin"
"""
"""A stub whose data records the path of the download, which shows whether the data was staged."""


@pytest.fixture(autouse=True)
def _run_member(instance: FakeInstance) -> None:
    instance.mark_installed()
    (instance.data / "member/wal").mkdir(parents=True)
    (instance.folder / "join").write_text("ETCD_INITIAL_CLUSTER=old\n")
    instance.stub_command("curl", 'until [ "$1" = -o ]; do shift; done; printf snapshot >"$2"')
    instance.stub_command("etcdutl", ETCDUTL_STUB.format(before=""))


def send_stage_command(name: str = "first") -> None:
    AgentClient().send_command(IDENTITY, build_stage_command(name, INITIAL_CLUSTER, "token", SOURCE))


def wait_for_result() -> StagingResult:
    wait_until(
        lambda: fetch_status().staging != StagingResult("first", STAGING_RUNNING), "the staging has ended"
    )
    result = fetch_status().staging
    assert result
    return result


def stop_and_restore(
    instance: FakeInstance, initial_cluster: str = INITIAL_CLUSTER, token: str = "token", source: str = SOURCE
) -> str:
    """Stop etcd and restore the snapshot. Return the name of the directory in which the data was built."""
    instance.run("sh", "./agent.sh", stdin=build_stop_command())
    instance.run("sh", "./agent.sh", stdin=build_join_command(initial_cluster, "new", "", source, token))
    assert (instance.folder / "join").exists()
    return (instance.data / "member/origin").read_text().split("/")[-2]


def list_data(instance: FakeInstance) -> set[str]:
    return {path.name for path in instance.data.iterdir()}


def test_staging_changes_neither_etcd_nor_its_data_and_the_restore_uses_its_result(
    instance: FakeInstance,
) -> None:
    assert fetch_status().staging == StagingResult()
    instance.stub_command("sync", f"[ $# != 0 ] || ls {instance.runtime_dir} >>{instance.folder}/before-sync")
    send_stage_command()
    assert wait_for_result() == StagingResult("first", STAGING_READY)
    assert "staging-marker" not in (instance.folder / "before-sync").read_text()
    assert not instance.list_unit_changes()
    assert [path.name for path in (instance.data / "member").iterdir()] == ["wal"]
    assert (stop_and_restore(instance), list_data(instance)) == ("staged", {"member"})


@pytest.mark.parametrize(
    "values",
    [{"token": "other"}, {"source": f"{SOURCE}1"}, {"initial_cluster": f"other={IDENTITY.peer_url}"}],
)
def test_data_that_was_staged_with_other_values_is_built_again(
    instance: FakeInstance, values: dict[str, str]
) -> None:
    send_stage_command()
    wait_for_result()
    assert (stop_and_restore(instance, **values), list_data(instance)) == ("draft", {"member"})


def test_data_that_was_staged_from_another_snapshot_is_built_again(instance: FakeInstance) -> None:
    send_stage_command()
    wait_for_result()
    instance.stub_command("curl", 'until [ "$1" = -o ]; do shift; done; printf other >"$2"')
    source = f"{BUCKET_URL}snapshot.db?signature=a*b {hashlib.sha256(b'other').hexdigest()} 1000"
    assert stop_and_restore(instance, source=source) == "draft"


def reboot(instance: FakeInstance) -> None:
    for path in instance.runtime_dir.glob("staging-*"):
        path.unlink()


def expire_staged_data(instance: FakeInstance) -> None:
    os.utime(instance.runtime_dir / "staging-marker", (0, time.time() - 16 * 60))


@pytest.mark.parametrize(
    "event", [reboot, lambda instance: (instance.data / "staged/new/member/origin").unlink()]
)
def test_staged_data_that_may_be_incomplete_is_built_again(
    instance: FakeInstance, event: Callable[[FakeInstance], None]
) -> None:
    send_stage_command()
    wait_for_result()
    event(instance)
    assert (stop_and_restore(instance), list_data(instance)) == ("draft", {"member"})


@pytest.mark.parametrize("event", [reboot, expire_staged_data])
def test_timer_deletes_staged_data_once_it_is_abandoned(
    instance: FakeInstance, event: Callable[[FakeInstance], None]
) -> None:
    send_stage_command()
    wait_for_result()
    instance.run("sh", "./limit_logs.sh")
    assert list_data(instance) == {"member", "staged"}
    event(instance)
    instance.run("sh", "./limit_logs.sh")
    assert list_data(instance) == {"member"}


@pytest.mark.parametrize(
    ("failure", "state", "problem"),
    [
        ("echo Error: invalid database; exit 1", STAGING_FAILED, "Error: invalid database"),
        ("kill -KILL $$", "interrupted", ""),
    ],
)
def test_failed_staging_is_reported_and_leaves_nothing(
    instance: FakeInstance, failure: str, state: str, problem: str
) -> None:
    instance.stub_command("etcdutl", ETCDUTL_STUB.format(before=failure))
    send_stage_command()
    assert (wait_for_result(), list_data(instance)) == (StagingResult("first", state, problem), {"member"})


def test_staging_whose_script_was_killed_is_not_reported_as_running(instance: FakeInstance) -> None:
    instance.runtime_dir.mkdir()
    (instance.runtime_dir / "staging-result").write_text("first running\n")
    assert fetch_status().staging == StagingResult("first", "interrupted")


@pytest.mark.ci
def test_staging_that_hangs_blocks_only_another_staging(instance: FakeInstance) -> None:
    hold = instance.folder / "hold"
    hold.touch()
    wait = f"case $3 in */staged/*) while [ -e {hold} ]; do sleep 0.1; done ;; esac"
    instance.stub_command("etcdutl", ETCDUTL_STUB.format(before=wait))
    try:
        for _ in range(2):  # The response to the first command may have been lost.
            send_stage_command()
        with pytest.raises(Retryable, match="another snapshot is being staged"):
            send_stage_command("second")
        instance.run("sh", "./limit_logs.sh")
        assert (stop_and_restore(instance), list_data(instance)) == ("draft", {"member", "staged"})
        assert fetch_status().staging == StagingResult("first", STAGING_RUNNING)
    finally:
        hold.unlink()


@pytest.mark.parametrize("source", [SOURCE.replace("https", "http"), "data - 1000", f"{SOURCE}; reboot"])
def test_malformed_stage_command_is_refused(source: str) -> None:
    with pytest.raises(Retryable, match="the command does not say what to stage"):
        AgentClient().send_command(IDENTITY, build_stage_command("first", INITIAL_CLUSTER, "token", source))


@pytest.mark.parametrize(
    ("is_serving", "last_event", "waits"),
    [(True, "ready to serve", False), (True, "starting etcd server", True), (False, "ready to serve", True)],
)
def test_stop_waits_for_a_quiet_database_unless_etcd_is_known_to_serve(
    instance: FakeInstance, last_event: str, *, is_serving: bool, waits: bool
) -> None:
    database = instance.data / "member/snap/db"
    database.parent.mkdir()
    database.touch()
    os.utime(database, (0, time.time() + 3600))
    instance.set_unit_properties(ActiveState="active", NRestarts=0)
    instance.set_log(last_event)
    instance.stub_command("sleep", f"touch {instance.folder}/waited")
    instance.run("sh", "./agent.sh", stdin=build_stop_command(is_serving=is_serving))
    assert (fetch_status().stopped, (instance.folder / "waited").exists()) == (True, waits)
