"""Real nodes of Patroni, each with its PostgreSQL."""

from __future__ import annotations

import os
import signal
import subprocess
import urllib.request
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO

import pytest
import yaml

from playground.host import tools
from playground.host.waiting import wait_until
from tests.support.clients import program

USER = "postgres"
"""PostgreSQL refuses to run as root. Debian's package makes this user."""
AS_USER = (
    *("setpriv", f"--reuid={USER}", f"--regid={USER}", "--clear-groups"),
    *("--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search"),
)
"""This user may read all files, because it needs the checkout, the certificates and the test's folder."""
CONFIGURATION = """
name: {name}
restapi: {{listen: '{address}:8008', connect_address: '{address}:8008'}}
bootstrap:
  dcs: {dynamic}
  initdb: [{{encoding: UTF8}}, {{auth: trust}}, no-sync]
postgresql:
  listen: {address}:5432
  connect_address: {address}:5432
  data_dir: {folder}/data
  bin_dir: {programs}
  pgpass: {folder}/pgpass
  authentication: {{superuser: {{username: postgres}}, replication: {{username: {name}}}}}
  pg_hba: [{refused}host all all 127.0.0.0/8 trust, host replication all 127.0.0.0/8 trust]
  parameters: {{unix_socket_directories: '', fsync: 'off'}}
"""
"""Each node replicates as a role of its own name, so that another node can refuse it."""
VERSIONS = [
    pytest.param(version, marks=pytest.mark.ci if version == tools.PATRONI else pytest.mark.long)
    for version in tools.PATRONIS
]
QUICK = {"ttl": 30, "loop_wait": 2, "retry_timeout": 5}
"""For tests that wait for many of Patroni's loops."""
RENEWED = "the leader with the lock"
WRITES = "insert into beats select clock_timestamp() \\watch 0.05\n"
GAP_SECONDS = 2.0
"""How long a write may take. If PostgreSQL loses the leadership, it restarts, and the writer ends."""
LONGEST_GAP = (
    "select max(gap) from (select extract(epoch from at - lag(at) over (order by at)) as gap from beats) gaps"
)


def postgresql() -> Path:
    """The folder of PostgreSQL's programs. If they are not on this machine, the test is skipped."""
    if actual := sorted(Path("/usr/lib/postgresql").glob("*/bin/postgres")):
        return actual[-1].parent
    pytest.skip("PostgreSQL is not here: apt install postgresql")


@dataclass(frozen=True)
class Settings:
    """What all nodes of a Patroni cluster have in common."""

    scope: str
    etcd: str
    """The part of patroni.yml that says where etcd is."""
    version: str = tools.PATRONI
    dynamic: Mapping[str, object] = field(default_factory=dict)
    """What ``patronictl edit-config`` shows in a new cluster."""
    in_vpc: Sequence[str] = ()
    """The beginning of each command."""


class Node:
    """One node of Patroni. It has the name of its folder."""

    def __init__(self, settings: Settings, folder: Path, address: str) -> None:
        self.name, self.settings, self._folder, self._address = folder.name, settings, folder, address
        self._program, self._programs = program("patroni", settings.version), postgresql()
        folder.mkdir(parents=True)
        subprocess.run(["chown", USER, folder], check=True)
        self.configure(settings)
        self._process: subprocess.Popen[bytes] | None = None

    def configuration(self, settings: Settings, refused: str = "") -> str:
        """This node's patroni.yml. ``refused``: a node that may not replicate from this one."""
        configuration = CONFIGURATION.format(
            name=self.name,
            address=self._address,
            folder=self._folder,
            programs=self._programs,
            dynamic=yaml.safe_dump(dict(settings.dynamic), default_flow_style=True, width=1000),
            refused=refused and f"host replication {refused} all reject, ",
        )
        return f"{settings.etcd}scope: {settings.scope}{configuration}"

    def configure(self, settings: Settings, refused: str = "") -> None:
        """Write patroni.yml."""
        self.settings = settings
        (self._folder / "patroni.yml").write_text(self.configuration(settings, refused), encoding="utf-8")

    def launch(self) -> None:
        """Start Patroni, and do not wait."""
        with self._open_log() as log:
            self._process = subprocess.Popen(
                [*self.settings.in_vpc, *AS_USER, self._program, self._folder / "patroni.yml"],
                cwd=self._folder,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def signal(self, number: int) -> None:
        """Send a signal to Patroni."""
        assert self._process
        self._process.send_signal(number)

    def stop(self) -> None:
        """Stop Patroni as systemd does. Patroni stops PostgreSQL, unless it is paused."""
        assert self._process
        self._process.terminate()
        self._process.wait(60)

    def kill(self) -> None:
        """Kill Patroni. PostgreSQL goes on."""
        if self._process:
            self._process.kill()
            self._process.wait()

    def end(self) -> None:
        """End Patroni and PostgreSQL at once."""
        self.kill()
        stop = f"{self._programs}/pg_ctl", "stop", "--mode=immediate", f"--pgdata={self._folder}/data"
        subprocess.run([*AS_USER, *stop], capture_output=True, check=False)
        wait_until(lambda: not self._kill_the_rest(), f"no process runs in {self._folder}")

    def _kill_the_rest(self) -> bool:
        """pg_ctl misses what Patroni was just starting. Return whether there was such a process."""
        killed = False
        for directory in Path("/proc").glob("[0-9]*/cwd"):
            with suppress(OSError):  # it has ended
                if directory.readlink().is_relative_to(self._folder):
                    os.kill(int(directory.parent.name), signal.SIGKILL)
                    killed = True
        return killed

    def type(self, lines: Sequence[str], answers: str = "") -> str:
        """Run these lines in a shell that has this node's patronictl, and return what they print."""
        process = subprocess.run(
            [*self.settings.in_vpc, "sh", "-euc", "\n".join(lines)],
            env={
                **os.environ,
                "PATH": f"{self._program.parent}{os.pathsep}{os.environ['PATH']}",
                "PATRONICTL_CONFIG_FILE": str(self._folder / "patroni.yml"),
            },
            input=answers,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=120,
            check=False,
        )
        assert process.returncode == 0, process.stdout
        return process.stdout

    @property
    def log(self) -> str:
        """What Patroni and PostgreSQL have logged."""
        return (self._folder / "log").read_text(encoding="utf-8")

    def wait_for_log(self, text: str, times: int = 1) -> None:
        """Wait until the log has a text so often."""
        wait_until(lambda: self.log.count(text) >= times, f"{text}, see {self._folder / 'log'}")

    def _open_log(self) -> IO[bytes]:
        return (self._folder / "log").open("ab")

    def has_role(self, role: str) -> bool:
        """Whether Patroni's REST API confirms a role: ``primary`` (with the lock), ``replica`` or ``sync``."""
        try:
            with urllib.request.urlopen(f"http://{self._address}:8008/{role}", timeout=5):
                return True
        except OSError:  # it has another role, or does not answer yet
            return False

    def wait_for_role(self, role: str) -> None:
        """Wait until ``has_role``."""
        wait_until(lambda: self.has_role(role), f"the role {role}, see {self._folder / 'log'}", patience=120)

    def ask(self, question: str) -> str:
        """PostgreSQL's answer to a query."""
        command = [*self._psql(), "--command", question]
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()

    def wait_for_answer(self, question: str, answer: str) -> None:
        """Wait until PostgreSQL gives this answer to a query."""

        def answers() -> bool:
            with suppress(subprocess.CalledProcessError):  # it restarts
                return self.ask(question) == answer
            return False

        wait_until(answers, f"{answer} for {question}, see {self._folder / 'log'}", patience=120)

    def add_replica(self, replica: Node) -> None:
        """Start another node for the first time, and wait until it streams from this one."""
        self.ask(f'create role "{replica.name}" replication login')
        replica.launch()
        replica.wait_for_answer("select status from pg_stat_wal_receiver", "streaming")
        replica.wait_for_role("replica")

    def _psql(self) -> list[str]:
        options = ["--no-psqlrc", "--quiet", "--no-align", "--tuples-only", "--set=ON_ERROR_STOP=1"]
        return ["psql", *options, f"--host={self._address}", "--username=postgres", "postgres"]


class Primary(Node):
    """A node that must stay the primary. A client writes to its PostgreSQL all the time."""

    _writer: subprocess.Popen[str] | None = None

    def start(self) -> None:
        """Start Patroni unless it runs, and wait until it has the leader's lock."""
        if not self._process or self._process.poll() is not None:
            self.launch()
        self.wait_for_role("primary")
        if not self._writer:
            self.ask("create table beats (at timestamptz)")
            with self._open_log() as log:
                self._writer = subprocess.Popen(
                    self._psql(), stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, stderr=log, text=True
                )
            assert self._writer.stdin
            self._writer.stdin.write(WRITES)
            self._writer.stdin.close()

    def restart(self) -> None:
        """Kill Patroni, and start it again. PostgreSQL goes on."""
        self.kill()
        self.start()

    def wait_for_renewal(self) -> None:
        """Wait until Patroni has renewed its lock once more."""
        self.wait_for_log(RENEWED, self.log.count(RENEWED) + 1)

    def was_demoted(self) -> bool:
        """Whether PostgreSQL was stopped, which ends the client that writes, or was promoted again."""
        assert self._writer
        return (
            self._writer.poll() is not None
            or self.ask("select timeline_id from pg_control_checkpoint()") != "1"
        )

    def assert_unharmed(self) -> None:
        """PostgreSQL was never demoted, and took each write in time."""
        assert not self.was_demoted(), f"see {self._folder / 'log'}"
        assert self.has_role("primary"), f"see {self._folder / 'log'}"
        assert float(self.ask(LONGEST_GAP)) < GAP_SECONDS

    def end(self) -> None:
        """End Patroni and PostgreSQL. This also ends the client that writes."""
        super().end()
        if self._writer:
            self._writer.wait()
