"""Run the real agent in a directory, with stubs for systemd, and talk to it as the functions do."""

from __future__ import annotations

import os
import shutil
import socketserver
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from etcd_resize.certificates import pki
from etcd_resize.instance.agent import AgentClient, sign_command
from etcd_resize.instance.on_instance import list_agent_programs, read_program
from etcd_resize.model.identity import Identity
from etcd_resize.model.instance_status import InstanceStatus

IDENTITY = Identity("etcd", "etcd-1", "127.0.0.1")
JOIN_COMMAND = "ETCD_INITIAL_CLUSTER=etcd-1=http://127.0.0.1:2380\nETCD_INITIAL_CLUSTER_STATE={}\n"
BUCKET_URL = "https://bucket.invalid/"
_SYSTEMCTL_STUB = """echo "$*" >>{calls}
[ "$1" != show ] || for name; do grep -s "^$name=" {properties}; done
exit 0"""


def install_agent(folder: Path) -> None:
    """Write the agent's programs into a directory, as the UserData does.

    They see that directory in place of the host's system directories, and find no obstacle to joining.
    """
    for name in list_agent_programs():
        text = "" if name == "check.sh" else read_program(name)
        for system_dir in ("/etc/", "/run/", "/var/"):
            text = text.replace(f" {system_dir}", f" {folder}{system_dir}").replace(
                f'"{system_dir}', f'"{folder}{system_dir}'
            )
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_text(text)


class FakeInstance:
    """A directory with the agent's scripts and stubs for system commands.

    The file ``calls`` records the arguments of each call of systemctl.
    """

    finished_connections = 0
    """The number of connections that the agent has finished handling."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.data, self.calls = folder / "etc", folder / "data", folder / "calls"
        self.runtime_dir = folder / "run"
        for created in (self.folder, self.data, folder / "bin"):
            created.mkdir()
        install_agent(self.folder)
        self.add_settings(
            UNIT="etcd.service",
            DATA=self.data,
            VERSION="3.6.17",
            RUNTIME_DIR=self.runtime_dir,
            ADDRESS=IDENTITY.address,
            UPLOADS=f"{BUCKET_URL}etcd/restore/",
            LOG_UPLOADS=f"{BUCKET_URL}_logs/",
        )
        self._properties = folder / "properties"
        self.stub_command("systemctl", _SYSTEMCTL_STUB.format(calls=self.calls, properties=self._properties))
        self.stub_command("journalctl", "echo error validating peerURLs: member count is unequal")
        self.stub_command("sync", "")
        self.stub_command("id", "exit 1")
        self.stub_command("curl", f"cat >{folder}/uploaded")
        self.variables = {"PATH": f"{folder}/bin:{os.environ['PATH']}"}

    def add_settings(self, **settings: object) -> None:
        with (self.folder / "settings").open("a") as file:
            file.writelines(f"{name}={value}\n" for name, value in settings.items())

    def set_unit_properties(self, **properties: object) -> None:
        """Set what ``systemctl show`` reports."""
        self._properties.write_text("".join(f"{name}={value}\n" for name, value in properties.items()))

    def set_log(self, text: str) -> None:
        """Set what ``journalctl`` prints. It honours the options -n and --reverse."""
        log = self.folder.parent / "journal"
        log.write_text(f"{text}\n")
        self.stub_command(
            "journalctl",
            f'case $* in *" -n "*) tail -n "$4" {log} ;; *--reverse*) tac {log} ;; *) cat {log} ;; esac',
        )

    def mark_installed(self) -> None:
        (self.folder / "state").write_text("ready 3.6.17\n")

    def list_unit_changes(self) -> list[str]:
        """Return the calls of systemctl that do not only read."""
        calls = self.calls.read_text().splitlines() if self.calls.exists() else []
        return [call for call in calls if not call.startswith("show ")]

    def stub_command(self, name: str, script: str) -> None:
        path = self.folder.parent / "bin" / name
        path.write_text(f"#!/bin/sh\n{script}\n")
        path.chmod(0o755)

    def fail_command(self, name: str, arguments: str = "*") -> None:
        """Make a command fail if its arguments match a shell pattern. Its other calls work as before."""
        stub = self.folder.parent / "bin" / name
        otherwise = stub.read_text() if stub.exists() else f'exec {shutil.which(name)} "$@"'
        self.stub_command(name, f"case $* in {arguments}) exit 1 ;; esac\n{otherwise}")

    def run(self, *command: str, stdin: str = "") -> str:
        process = subprocess.run(
            command,
            cwd=self.folder,
            env=self.variables,
            input=stdin,
            capture_output=True,
            text=True,
            check=True,
        )
        return process.stdout


@contextmanager
def serve_agent(instance: FakeInstance, port: int) -> Iterator[None]:
    """Run the agent once for each connection, as systemd does with ``Accept=yes``."""

    class Connection(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            command = ["sh", str(instance.folder / "agent.sh")]
            subprocess.run(
                command, stdin=self.request, stdout=self.request, env=instance.variables, check=False
            )
            instance.finished_connections += 1

    with socketserver.ThreadingTCPServer((IDENTITY.address, port), Connection) as server:
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
        thread.start()
        try:
            yield
        finally:
            server.shutdown()
            thread.join()


def fetch_status() -> InstanceStatus:
    return AgentClient().get_statuses([IDENTITY])[IDENTITY]


def build_signed_command(identity: Identity, text: str, key: str) -> str:
    """Fetch a challenge from an agent, and sign a command with a private key."""
    return sign_command(
        text, identity, AgentClient().request_challenge(identity), partial(pki.sign_message, key)
    )


def send_signed_command(identity: Identity, text: str, key: str) -> None:
    """Sign a command with a private key, and send it. Raises Retryable unless the agent accepts it."""
    AgentClient().send_command(identity, build_signed_command(identity, text, key))
