"""Test ``etcd-resize completion`` by pressing Tab in real shells."""

from __future__ import annotations

import os
import select
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from etcd_resize_cli.subcommands.catalog import SUBCOMMANDS
from playground.host.tools import ROOT
from tests.support.checkout.doc_pages import read_command_blocks

SHELL_COMMANDS = {"bash": ["bash", "--norc", "--noprofile", "-i"], "zsh": ["zsh", "--no-rcs", "-i"]}
PROGRAM_FOLDER = ".venvs/etcd-resize/bin"
PROMPT = "ready> "
OUTPUT_TIMEOUT_SECONDS = 60
COMPLETIONS = {
    "defr\t": "defragment",
    "--stack deploy resi\t--dry\t": "--stack deploy resize --dry-run",
    "client rev\torders --disc\t": "client revoke orders --disconnect",
    "help lost-q\t": "help lost-quorum",
    "deploy ClusterS\t5 --yes Tls=of\t": "deploy ClusterSize=5 --yes Tls=off",
    "role Upl\tb": "role UploadBucket=b",
    "user-data cloud-c\t": "user-data cloud-config.yaml",
    "status --config-file cloud-c\t": "status --config-file cloud-config.yaml",
    "resize cloud-c\t": "resize cloud-c",
    "logs cloud-c\t": "logs cloud-c",
    "--stack cloud-c\t": "--stack cloud-c",
    "role --template < cloud-c\t": "role --template",
}
"""The command line that results from each sequence of keys."""
SLOW_PACKAGES = {"boto3", "botocore.client", "cryptography", "grpc", "rich", "etcd_resize.model.specs"}
LIST_IMPORTS_SCRIPT = """
import os, sys
from etcd_resize_cli.__main__ import main

# argcomplete ends the process with os._exit.
exit_process = os._exit
os._exit = lambda status: (print(*sys.modules, file=sys.__stdout__, flush=True), exit_process(status))
main()
"""


class InteractiveShell:
    """A shell that reads keys from a pseudo-terminal."""

    def __init__(self, screen: int) -> None:
        self._screen = screen

    def read_until_prompt(self) -> str:
        output = b""
        while not output.rpartition(b"\n")[2].count(PROMPT.encode()) or b"\n" not in output:
            assert select.select([self._screen], [], [], OUTPUT_TIMEOUT_SECONDS)[0], output
            output += os.read(self._screen, 4096)
        return output.decode()

    def type_line(self, keys: str) -> str:
        """Type the keys and Enter, and return what the shell prints until its next prompt."""
        os.write(self._screen, f"{keys}\n".encode())
        return self.read_until_prompt()


@contextmanager
def open_shell(name: str, home: Path, aws_endpoint: str) -> Iterator[InteractiveShell]:
    """Start a shell in which ``etcd-resize`` is installed as in the README, but not yet on the PATH."""
    program = home / PROGRAM_FOLDER / "etcd-resize"
    program.parent.mkdir(parents=True)
    program.write_text(f'#!/bin/sh\nexec "{sys.executable}" -m etcd_resize_cli "$@"\n')
    program.chmod(0o755)
    environment = {
        "HOME": str(home),
        "PATH": os.environ["PATH"],
        "PYTHONPATH": f"{ROOT}:{ROOT / 'functions'}",
        "TERM": "dumb",
        "COLUMNS": "200",
        "PS1": f"\n{PROMPT}",
        "AWS_ENDPOINT_URL": aws_endpoint,
        "AWS_DEFAULT_REGION": "us-east-1",
        "AWS_ACCESS_KEY_ID": "testing",
        "AWS_SECRET_ACCESS_KEY": "testing",
        "AWS_EC2_METADATA_DISABLED": "true",
    }
    screen, terminal = os.openpty()
    command = ["setsid", "--ctty", *SHELL_COMMANDS[name]]
    with subprocess.Popen(
        command, stdin=terminal, stdout=terminal, stderr=terminal, cwd=home, env=environment
    ) as process:
        os.close(terminal)
        try:
            shell = InteractiveShell(screen)
            shell.read_until_prompt()
            yield shell
        finally:
            process.kill()
            os.close(screen)


@pytest.mark.parametrize("name", ["bash", pytest.param("zsh", marks=pytest.mark.ci)])
def test_tab_completes_subcommands_options_topics_and_parameters_without_aws(
    name: str, tmp_path: Path
) -> None:
    assert shutil.which(name), "run .ci/install-packages"
    (tmp_path / "cloud-config.yaml").touch()
    (lines,) = read_command_blocks("docs/reference/commands.md")["completion"]
    (setup_line,) = (line for line in lines if f"completion {name}" in line)
    with (
        socket.create_server(("127.0.0.1", 0)) as aws,
        open_shell(name, tmp_path, f"http://127.0.0.1:{aws.getsockname()[1]}") as shell,
    ):
        shell.type_line(setup_line)
        shell.type_line(f"PATH=~/{PROGRAM_FOLDER}:$PATH")
        for keys, expected in COMPLETIONS.items():
            # Ctrl-A moves to the start of the line, so that the completed command is recorded and does not run.
            output = shell.type_line(f"etcd-resize {keys}\x01echo >line ")
            assert (tmp_path / "line").read_text() == f"etcd-resize {expected}\n", output
        assert not select.select([aws], [], [], 0)[0], "the completion has connected to AWS"


@pytest.mark.parametrize(
    ("command", "unused_packages"),
    [
        ("--help", {"argcomplete", "boto3", "rich"}),
        ("restore --help", {"argcomplete", "boto3", "rich"}),
        ("completion bash", {"boto3", "cryptography", "rich", "yaml"}),
    ],
)
def test_command_does_not_wait_for_packages_that_it_does_not_use(
    command: str, unused_packages: set[str]
) -> None:
    process = subprocess.run(
        [sys.executable, "-X", "importtime", "-m", "etcd_resize_cli", *command.split()],
        capture_output=True,
        text=True,
        check=True,
        cwd=ROOT,
    )
    imported = {line.rpartition("|")[2].strip() for line in process.stderr.splitlines()}
    assert imported & {"argparse", *unused_packages} == {"argparse"}


def press_tab(words: str, folder: Path) -> tuple[list[str], set[str]]:
    """Complete a command line in a new process, and return the completions and the imported modules."""
    line = f"etcd-resize {words}"
    completions_file = folder / "completions"
    environment = {
        **os.environ,
        "_ARGCOMPLETE": "1",
        "_ARGCOMPLETE_STDOUT_FILENAME": str(completions_file),
        "COMP_LINE": line,
        "COMP_POINT": str(len(line)),
    }

    output = subprocess.check_output(
        [sys.executable, "-c", LIST_IMPORTS_SCRIPT], text=True, cwd=ROOT, env=environment
    )
    return completions_file.read_text().split(), set(output.split())


@pytest.mark.parametrize(
    ("words", "completion"),
    [
        *((f"{name} --stack orders --", "--region") for name in SUBCOMMANDS),
        ("client add --", "--kubernetes"),
        ("deploy --yes Cluster", "ClusterSize="),
        ("restore s3://copies/ Tls=", "off"),
        ("role --policy ", "on-call"),
        ("role Upl", "UploadBucket="),
        ("user-data Cluster", "ClusterSize="),
    ],
)
def test_tab_imports_no_slow_package(words: str, completion: str, tmp_path: Path) -> None:
    completions, modules = press_tab(words, tmp_path)

    assert any(offered.endswith(completion) for offered in completions), completions
    assert modules & {"argcomplete", *SLOW_PACKAGES} == {"argcomplete"}
