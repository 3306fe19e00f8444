"""The command `python -m playground`: what it prints can be typed, and it leaves nothing behind."""

from __future__ import annotations

import os
import re
import signal
import socket
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from types import SimpleNamespace
from typing import cast

import pytest

from playground.__main__ import _instructions
from playground.client.account import HOST, PORT
from playground.client.local import Playground, read_state
from playground.host import tools
from playground.host.processes import start_time
from playground.machines import machines
from tests.playground.client import LONELY, Cloud
from tests.support.addresses import COMMAND, free_port
from tests.support.pages import inline

(SOURCE,) = inline("docs/playground.md", "source")


def command(*arguments: object) -> subprocess.CompletedProcess[str]:
    line = [sys.executable, "-m", "playground", *map(str, arguments)]
    return subprocess.run(line, cwd=tools.ROOT, capture_output=True, text=True, timeout=60, check=False)


@pytest.fixture
def others() -> Iterator[None]:
    """Another program listens at the port that a playground tries first."""
    with ExitStack() as ending:
        with suppress(OSError):  # another program does so already
            ending.enter_context(socket.create_server((HOST, PORT)))
        yield


@pytest.fixture
def up(tmp_path: Path, others: None) -> Iterator[subprocess.Popen[str]]:
    """The process of `up`, when its playground in tmp_path is ready."""
    line = [sys.executable, "-m", "playground", "up", "--directory", str(tmp_path), "--network", COMMAND]
    process = subprocess.Popen(
        line, cwd=tools.ROOT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    )
    assert process.stdout
    printed: list[str] = []
    for text in process.stdout:
        printed.append(text)
        if "Ctrl-C ends everything" in text:
            break
    else:
        pytest.fail("".join(printed))
    (tmp_path / "printed").write_text("".join(printed))
    yield process
    command("down", "--directory", tmp_path)
    process.kill()
    process.wait()
    process.stdout.close()


@pytest.mark.parametrize(
    ("version", "create"),
    [
        (tools.ETCD, "  etcd-resize deploy ClusterSize=1\n"),
        ("3.5.30", "  etcd-resize deploy ClusterSize=1 EtcdVersion=3.5.30#sha256=ab\n"),
    ],
)
def test_the_first_command_names_an_etcd_that_the_machines_can_install(
    version: str, create: str, tmp_path: Path
) -> None:
    here = SimpleNamespace(
        etcds={version: tmp_path},
        version=version,
        etcd_version=lambda candidate: f"{candidate}#sha256=ab",
        directory=tmp_path,
        in_vpc=[],
    )
    assert create in _instructions(cast("Playground", here), "http://127.0.0.1:1/")
    here.in_vpc = ["/a b/in-vpc"]  # with names in DNS, etcdctl finds the members only through this program
    assert "&& '/a b/in-vpc' etcdctl put" in _instructions(cast("Playground", here), "http://127.0.0.1:1/")


@pytest.mark.ci
@pytest.mark.stack
def test_down_cleans_up_after_an_up_that_was_killed(up: subprocess.Popen[str], tmp_path: Path) -> None:
    playground = Playground.running(tmp_path)
    assert playground.port != PORT
    cloud = Cloud(playground, "")
    assert cloud.create("alone", LONELY, **cloud.lonely()) == "CREATE_COMPLETE"
    machine = cloud.machine()
    assert machine.pid

    typed = f"{SOURCE} && aws cloudformation describe-stack-events --stack-name alone"
    typed = typed.replace(".playground/", f"{tmp_path}/")
    events = subprocess.run(["bash", "-c", typed], capture_output=True, text=True, timeout=60, check=True)
    assert "CREATE_COMPLETE" in events.stdout

    listening = subprocess.run(["ss", "-ltnp"], capture_output=True, text=True, check=True).stdout
    cloud_pid = read_state(tmp_path)["cloud_pid"]
    sockets = [row.split()[3] for row in listening.splitlines() if f"pid={cloud_pid}," in row]
    names = [playground.name_server] if playground.in_vpc else []
    assert sorted(sockets) == sorted([f"127.0.0.1:{playground.port}", f"{machine.address}:2378", *names])

    shown = command("status", "--directory", tmp_path).stdout
    assert "CREATE_COMPLETE" in shown
    assert f"{machine.address}" in shown
    (page,) = re.findall(r"live page: (http://\S+)", shown)
    assert page in (tmp_path / "printed").read_text()
    assert (tmp_path / "page").stat().st_mode & 0o077 == 0

    second = command("up", "--directory", tmp_path, "--port", free_port())
    assert (second.returncode, "runs in" in second.stderr) == (1, True)

    up.kill()
    up.wait()
    assert start_time(machine.pid)
    assert command("down", "--directory", tmp_path).stdout == "The playground is down.\n"
    assert start_time(machine.pid) is None
    assert start_time(cloud_pid) is None
    assert "No playground runs in" in command("status", "--directory", tmp_path).stderr


@pytest.mark.ci
@pytest.mark.stack
def test_ctrl_c_ends_everything(up: subprocess.Popen[str], tmp_path: Path) -> None:
    cloud = read_state(tmp_path)["cloud_pid"]
    page = re.findall(r"http://127\.0\.0\.1:\S+", (tmp_path / "printed").read_text())[0]
    with urllib.request.urlopen(page, timeout=5) as answer:  # noqa: S310 - http, by the pattern
        assert b"The playground" in answer.read()
    up.send_signal(signal.SIGINT)
    assert up.wait(timeout=30) == 0
    with pytest.raises(urllib.error.URLError):
        urllib.request.urlopen(page, timeout=5)  # noqa: S310 - the same
    assert start_time(cloud) is None
    assert not (tmp_path / "state.json").exists()


def test_an_error_is_one_sentence(tmp_path: Path) -> None:
    result = command("status", "--directory", tmp_path)
    assert (result.returncode, result.stderr) == (1, f"No playground runs in {tmp_path}.\n")


def test_a_network_must_be_loopback(tmp_path: Path) -> None:
    result = command("up", "--directory", tmp_path, "--network", "10.0")
    assert result.returncode == 1
    assert "The network 10.0 is not like 127.77" in result.stderr


def test_a_process_id_that_was_given_away_again_is_not_signalled(tmp_path: Path) -> None:
    stranger = machines.Machine(
        instance="i-1",
        address="127.0.0.1",
        name="etcd-1",
        pid=os.getpid(),
        state="running",
        protected=False,
        user_data=b"",
        image="ami-1",
        started="0",
        folder=tmp_path,
    )
    machines.kill(stranger)  # a signal would end this process
