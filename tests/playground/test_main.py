"""Test that `python -m playground` prints working commands and leaves nothing behind."""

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

from playground.__main__ import _format_instructions
from playground.client.account import DEFAULT_PORT, SERVER_HOST
from playground.client.local import Playground, read_state
from playground.host import tools
from playground.host.processes import read_start_time
from playground.machines import machines
from tests.playground.stack_client import SINGLE_MEMBER_TEMPLATE, StackClient
from tests.support.checkout.doc_pages import read_commands_inline
from tests.support.processes.addresses import COMMAND_NETWORK, find_free_port


def run_playground_command(*arguments: object) -> subprocess.CompletedProcess[str]:
    command_line = [sys.executable, "-m", "playground", *map(str, arguments)]
    return subprocess.run(
        command_line, cwd=tools.ROOT, capture_output=True, text=True, timeout=60, check=False
    )


@pytest.fixture
def others() -> Iterator[None]:
    """Occupy the port that a playground tries first."""
    with ExitStack() as cleanup:
        with suppress(OSError):  # Another program already listens on that port.
            cleanup.enter_context(socket.create_server((SERVER_HOST, DEFAULT_PORT)))
        yield


@pytest.fixture
def up(tmp_path: Path, others: None) -> Iterator[subprocess.Popen[str]]:
    """Start `up` in ``tmp_path``, and yield its process as soon as the playground is ready."""
    command_line = [
        sys.executable,
        "-m",
        "playground",
        "up",
        "--directory",
        str(tmp_path),
        "--network",
        COMMAND_NETWORK,
    ]
    process = subprocess.Popen(
        command_line, cwd=tools.ROOT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    )
    assert process.stdout
    printed: list[str] = []
    for text in process.stdout:
        printed.append(text)
        if "Ctrl-C stops everything" in text:
            break
    else:
        pytest.fail("".join(printed))
    (tmp_path / "printed").write_text("".join(printed))
    yield process
    run_playground_command("down", "--directory", tmp_path)
    process.kill()
    process.wait()
    process.stdout.close()


@pytest.mark.parametrize(
    ("version", "create"),
    [
        (tools.DEFAULT_ETCD_VERSION, "  etcd-resize deploy ClusterSize=1\n"),
        ("3.5.30", "  etcd-resize deploy ClusterSize=1 EtcdVersion=3.5.30#sha256=ab\n"),
    ],
)
def test_instructions_name_an_etcd_version_that_the_machines_can_install(
    version: str, create: str, tmp_path: Path
) -> None:
    stub_playground = SimpleNamespace(
        etcd_binaries={version: tmp_path},
        default_etcd_version=version,
        format_etcd_version_parameter=lambda candidate: f"{candidate}#sha256=ab",
        directory=tmp_path,
        in_vpc_prefix=[],
    )
    assert create in _format_instructions(cast("Playground", stub_playground), "http://127.0.0.1:1/")
    # etcdctl can resolve the members' DNS names only through this program.
    stub_playground.in_vpc_prefix = ["/a b/in-vpc"]
    assert "&& '/a b/in-vpc' etcdctl put" in _format_instructions(
        cast("Playground", stub_playground), "http://127.0.0.1:1/"
    )


@pytest.mark.long
@pytest.mark.stack
def test_down_cleans_up_after_an_up_that_was_killed(up: subprocess.Popen[str], tmp_path: Path) -> None:
    (source_command,) = read_commands_inline("docs/guides/playground.md", "source")
    playground = Playground.attach(tmp_path)
    assert playground.port != DEFAULT_PORT
    cloud = StackClient(playground, "")
    assert (
        cloud.create("alone", SINGLE_MEMBER_TEMPLATE, **cloud.build_single_member_parameters())
        == "CREATE_COMPLETE"
    )
    machine = cloud.wait_for_machine()
    assert machine.pid

    shell_command = f"{source_command} && aws cloudformation describe-stack-events --stack-name alone"
    shell_command = shell_command.replace(".playground/", f"{tmp_path}/")
    events = subprocess.run(
        ["bash", "-c", shell_command], capture_output=True, text=True, timeout=60, check=True
    )
    assert "CREATE_COMPLETE" in events.stdout

    listening = subprocess.run(["ss", "-ltnp"], capture_output=True, text=True, check=True).stdout
    cloud_pid = read_state(tmp_path)["cloud_pid"]
    sockets = [row.split()[3] for row in listening.splitlines() if f"pid={cloud_pid}," in row]
    names = [playground.name_server] if playground.in_vpc_prefix else []
    assert sorted(sockets) == sorted([f"127.0.0.1:{playground.port}", f"{machine.address}:2378", *names])

    status_output = run_playground_command("status", "--directory", tmp_path).stdout
    assert "CREATE_COMPLETE" in status_output
    assert f"{machine.address}" in status_output
    (page,) = re.findall(r"live page: (http://\S+)", status_output)
    assert page in (tmp_path / "printed").read_text()
    assert (tmp_path / "page").stat().st_mode & 0o077 == 0

    second = run_playground_command("up", "--directory", tmp_path, "--port", find_free_port())
    assert (second.returncode, "is already running in" in second.stderr) == (1, True)

    up.kill()
    up.wait()
    assert read_start_time(machine.pid)
    assert run_playground_command("down", "--directory", tmp_path).stdout == "The playground is down.\n"
    assert read_start_time(machine.pid) is None
    assert read_start_time(cloud_pid) is None
    assert "No playground is running in" in run_playground_command("status", "--directory", tmp_path).stderr


@pytest.mark.long
@pytest.mark.stack
def test_ctrl_c_stops_all_processes(up: subprocess.Popen[str], tmp_path: Path) -> None:
    cloud_pid = read_state(tmp_path)["cloud_pid"]
    page = re.findall(r"http://127\.0\.0\.1:\S+", (tmp_path / "printed").read_text())[0]
    with urllib.request.urlopen(page, timeout=5) as response:  # noqa: S310 - http, by the pattern
        assert b"The playground" in response.read()
    up.send_signal(signal.SIGINT)
    assert up.wait(timeout=30) == 0
    with pytest.raises(urllib.error.URLError):
        urllib.request.urlopen(page, timeout=5)  # noqa: S310 - the same
    assert read_start_time(cloud_pid) is None
    assert not (tmp_path / "state.json").exists()


def test_an_error_is_one_sentence(tmp_path: Path) -> None:
    result = run_playground_command("status", "--directory", tmp_path)
    assert (result.returncode, result.stderr) == (1, f"No playground is running in {tmp_path}.\n")


def test_a_network_must_be_loopback(tmp_path: Path) -> None:
    result = run_playground_command("up", "--directory", tmp_path, "--network", "10.0")
    assert result.returncode == 1
    assert "The network 10.0 is invalid. Give the first two octets of a loopback address" in result.stderr


def test_reused_process_id_is_not_signalled(tmp_path: Path) -> None:
    stale_machine = machines.Machine(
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
    machines.kill(stale_machine)  # A signal would kill this test process.
