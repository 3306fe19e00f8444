"""Test a power loss at every step of an agent command. The agent's scripts run with stubs for system commands."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from etcd_resize.instance.agent import OWN_DATA_SOURCE, build_join_command, build_stop_command
from tests.support.fakes.instance import install_agent

INITIAL_CLUSTER = "etcd-1=http://127.0.0.1:2380"
RESTORE_COMMAND = build_join_command(
    INITIAL_CLUSTER, "new", restore=f"{OWN_DATA_SOURCE} 1000", token="etcd-1"
)
POWER_LOSS_STUB = """#!/bin/sh
{program} "$@"
echo >>steps
echo "${{0##*/}} $*" >>operations
[ $(wc -l <steps) != {step} ] || kill -KILL 0
"""
ETCDUTL_STUB = """#!/bin/sh
case "$*" in
    *--help*) echo "--bump-revision int" ;;
    snapshot*) mkdir -p data/draft/new/member/wal && { cat "$3" && echo "$*"; } >data/draft/new/member/written ;;
esac
"""
"""A stub for etcdutl whose restored data contains the old data."""


class FakePowerLossInstance:
    """A directory with the agent's scripts. The power fails after the file operation with the number ``cut``."""

    def __init__(self, top: Path, cut: int, **files: str) -> None:
        self.root = top
        (top / "bin").mkdir()
        (top / "data/member/wal").mkdir(parents=True)
        (top / "data/member/snap").mkdir()
        (top / "data/member/snap/db").write_text("old\n")
        # The real sync would wait for the files of all other tests, and a kill loses no cached data anyway.
        programs = {"rm": "/bin/rm", "mv": "/bin/mv", "sync": "true"}
        stubs = {name: POWER_LOSS_STUB.format(program=programs[name], step=cut) for name in programs}
        # The check of the data pauses before it fails, only to slow down systemd's restarts.
        stubs |= dict.fromkeys(("systemctl", "sleep"), "#!/bin/sh\n")
        for name, text in {**stubs, "etcdutl": ETCDUTL_STUB}.items():
            (top / "bin" / name).write_text(text)
            (top / "bin" / name).chmod(0o755)
        install_agent(top)
        settings = f"UNIT=etcd\nDATA={top}/data\nRUNTIME_DIR={top}/run\n"
        for name, text in {**files, "settings": settings, "state": "ready 3.6.17\n"}.items():
            (top / name).write_text(text)

    def run(self, *command: str, order: str = "") -> int:
        return subprocess.run(
            ["sh", *command],
            cwd=self.root,
            env={"PATH": f"{self.root}/bin:{os.environ['PATH']}"},
            input=order.encode(),
            check=False,
            start_new_session=True,
        ).returncode

    def count_file_operations(self) -> int:
        return len((self.root / "steps").read_text())

    def list_operations(self) -> list[str]:
        """Return the calls of rm, mv and sync, with paths that are relative to the agent's directory."""
        text = (self.root / "operations").read_text().replace(f"{self.root}/", "")
        return [line.strip() for line in text.splitlines()]

    def list_unsynced_renames(self, before: str = "") -> list[str]:
        """Return the targets of the renames that a power loss could undo at the end, or before this operation."""
        unsynced: list[Path] = []
        for line in (self.root / "operations").read_text().splitlines():
            if before and re.fullmatch(before, line):
                break
            program, *names = line.split()
            paths = [(self.root / name).resolve() for name in names]
            if program == "mv":
                unsynced.append(paths[-1])
            elif program == "sync":  # Without arguments, it syncs all directories.
                unsynced = [target for target in unsynced if paths and target.parent not in paths]
        else:
            assert not before, f"no operation matches {before}"
        return [str(target.relative_to(self.root)) for target in unsynced]

    def read_effective_command(self) -> str:
        """Return the join command with which etcd would start now, or an empty string if etcd would not start."""
        join = self.root / "join"
        return "" if self.run("./data.sh", "check") or not join.exists() else join.read_text()


@pytest.mark.parametrize("step", range(1, 14))
def test_power_loss_during_join_never_bootstraps_empty_cluster(step: int, tmp_path: Path) -> None:
    """The cluster's first member was removed and rejoins. Its previous command says that the cluster is new."""
    instance = FakePowerLossInstance(
        tmp_path, step, joined="0\n", join=build_join_command(INITIAL_CLUSTER, "new")
    )
    instance.run("./agent.sh", order=build_join_command(INITIAL_CLUSTER, "existing"))
    assert instance.count_file_operations() == step
    assert "=new" not in instance.read_effective_command() or (tmp_path / "data/member/wal").exists()


@pytest.mark.ci
@pytest.mark.parametrize("step", range(1, 25))
def test_recovery_command_can_be_repeated_after_power_loss(step: int, tmp_path: Path) -> None:
    instance = FakePowerLossInstance(tmp_path, step, joined="0\n", revision="7\n")
    instance.run("./agent.sh", order=RESTORE_COMMAND)
    assert instance.count_file_operations() == step
    written = tmp_path / "data/member/written"
    assert not instance.read_effective_command() or written.exists(), "etcd would start with its old data"
    for _ in range(2):
        instance.run("./agent.sh", order=RESTORE_COMMAND)
        assert "TOKEN=etcd-1" in instance.read_effective_command()
        assert written.read_text().startswith("old\nsnapshot restore")
        assert (tmp_path / "data.left/snap/db").read_text() == "old\n"
    assert {path.name for path in (tmp_path / "data").iterdir()} == {"member"}


@pytest.mark.parametrize("restore", ["", f"{OWN_DATA_SOURCE} 1000"], ids=["join", "restore"])
def test_data_is_durably_in_place_before_etcd_may_start(restore: str, tmp_path: Path) -> None:
    """The data can be on another volume than the join file, so only a sync keeps their changes in order."""
    instance = FakePowerLossInstance(tmp_path, 0, joined="0\n", revision="7\n")
    state = "new" if restore else "existing"
    instance.run(
        "./agent.sh", order=build_join_command(INITIAL_CLUSTER, state, restore=restore, token="etcd-1")
    )
    assert instance.list_unsynced_renames(before=r"mv \S+ (\S*/)?join") == []
    assert instance.list_unsynced_renames() == []


def test_restore_syncs_before_each_step_that_gives_up_data(tmp_path: Path) -> None:
    """After a power loss, the data of an earlier membership must not pass for the data from before this restore."""
    instance = FakePowerLossInstance(tmp_path, 0, joined="0\n", revision="7\n")
    (tmp_path / "data.left").mkdir()
    instance.run("./agent.sh", order=RESTORE_COMMAND)
    operations = instance.list_operations()
    assert operations[operations.index("rm -rf data.left") + 1] == "sync"
    assert operations[operations.index("mv data/member data.left") - 1] == "sync"


@pytest.mark.ci
def test_stop_syncs_the_database_whose_revision_it_reports(tmp_path: Path) -> None:
    instance = FakePowerLossInstance(tmp_path, 0, joined="0\n")
    instance.run("./agent.sh", order=build_stop_command())
    assert "sync data/member/snap/db" in instance.list_operations()


def test_restore_leaves_the_data_of_a_member_that_was_not_stopped(tmp_path: Path) -> None:
    instance = FakePowerLossInstance(
        tmp_path, 0, joined="0\n", join=build_join_command(INITIAL_CLUSTER, "existing")
    )
    instance.run("./agent.sh", order=RESTORE_COMMAND)
    assert (tmp_path / "data/member/snap/db").read_text() == "old\n"
    assert not (tmp_path / "data.left").exists()


def test_restore_does_not_start_if_the_data_of_the_stopped_member_is_gone(tmp_path: Path) -> None:
    """Its volume may only be unmounted."""
    instance = FakePowerLossInstance(tmp_path, 0, joined="0\n", revision="7\n")
    shutil.rmtree(tmp_path / "data/member")
    instance.run("./agent.sh", order=RESTORE_COMMAND)
    assert "there is no data" in (tmp_path / "run/restore-message").read_text()


def test_join_keeps_the_current_data_rather_than_that_of_an_earlier_membership(tmp_path: Path) -> None:
    instance = FakePowerLossInstance(tmp_path, 0, joined="0\n")
    (tmp_path / "data.left").mkdir()
    instance.run("./agent.sh", order=build_join_command(INITIAL_CLUSTER, "existing"))
    assert (tmp_path / "data.left/snap/db").read_text() == "old\n"


def test_first_mark_of_the_data_is_durable(tmp_path: Path) -> None:
    """Without the mark, a member that has lost its data would start again with an empty directory."""
    instance = FakePowerLossInstance(tmp_path, 0)
    instance.run("./data.sh", "mark")
    assert (tmp_path / "joined").exists()
    assert instance.list_unsynced_renames() == []


@pytest.mark.parametrize(("instance_id", "status"), [("i-1", 0), ("i-2", 1)], ids=["original", "copy"])
def test_copy_of_an_instance_does_not_start_its_member(instance_id: str, status: int, tmp_path: Path) -> None:
    instance = FakePowerLossInstance(tmp_path, 0, joined="0\n")
    with (tmp_path / "settings").open("a") as settings:
        settings.write("INSTANCE=i-1\n")
    (tmp_path / "var/lib/cloud/data").mkdir(parents=True)
    (tmp_path / "var/lib/cloud/data/instance-id").write_text(f"{instance_id}\n")
    (tmp_path / "data/member/wal/0.wal").touch()
    assert instance.run("./data.sh", "check") == status
