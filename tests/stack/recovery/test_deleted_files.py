"""Test that the advice of ``status`` saves the data after files were deleted under running members."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from playground.client.local import Playground
from playground.host.tools import ROOT
from tests.support.stacks.on_call import OnCallSession

pytestmark = [pytest.mark.stack, pytest.mark.long, pytest.mark.timeout(900)]

DELETED_FILES = {1: "snap/db", 2: "snap/db wal/*", 3: "wal/*"}


def test_advice_saves_the_data_of_deleted_files(
    playground_containers: Playground, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    night = OnCallSession(playground_containers, tmp_path)
    request.addfinalizer(night.world.tear_down)
    for number, files in DELETED_FILES.items():
        shell = (
            sys.executable,
            "-m",
            "playground",
            "shell",
            "--directory",
            str(playground_containers.directory),
        )
        script = f"cd /var/lib/etcd/default/member && rm {files}"
        subprocess.run(
            [*shell, night.world.get_machine(number).instance, "sh", "-c", script], cwd=ROOT, check=True
        )
    night.desk.run_commands(["etcdctl put written later"])
    assert (
        "the database file of night-1, night-2 and the write-ahead log of night-2, night-3 were deleted"
        in (night.run_status())
    )
    assert "a restart would lose its data" in night.desk.run_commands(["! etcd-resize restart night-1"])
    assert night.follow_advice() == ["etcd-resize snapshot && etcd-resize replace night-1 night-2 night-3"]
    assert night.run_status().startswith("night is fine")
    assert "later" in night.desk.run_commands(['eval "$(etcd-resize connect)"', "etcdctl get written"])
