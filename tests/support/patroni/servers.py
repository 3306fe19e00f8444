"""Run real Patroni nodes, each with its own PostgreSQL."""

from __future__ import annotations

import json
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

from etcd_resize.instance.reachability import close_error_response
from playground.host import tools
from playground.host.waiting import SLOW_POLL_INTERVAL_SECONDS, wait_until
from tests.support.processes.clients import require_client_program

POSTGRES_USER = "postgres"
"""The user that Debian's package creates. It is needed because PostgreSQL refuses to run as root."""
RUN_AS_POSTGRES = (
    *("setpriv", f"--reuid={POSTGRES_USER}", f"--regid={POSTGRES_USER}", "--clear-groups"),
    *("--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search"),
)
"""A command prefix for that user. It allows reading all files: the checkout, the certificates and the test's folder."""
CONFIGURATION_TEMPLATE = """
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
"""The template of patroni.yml. Each node replicates as a role with its own name, so that another node can reject it."""
PATRONI_VERSION_PARAMS = [
    pytest.param(
        version, marks=pytest.mark.ci if version == tools.DEFAULT_PATRONI_VERSION else pytest.mark.long
    )
    for version in tools.TESTED_PATRONI_VERSIONS
]
VERSIONS_WITHOUT_LOGIN_RETRY = ("3.0.2", "4.0.6")
"""The tested versions that do not log in again when etcd rejects their token during the renewal of a lease."""
FAST_LOOP_SETTINGS = {"ttl": 30, "loop_wait": 2, "retry_timeout": 5}
"""The dynamic configuration for tests that wait for many iterations of Patroni's loop."""
STOP_TIMEOUT_SECONDS = 10
"""How long systemd waits for Patroni to stop, and pg_ctl for PostgreSQL."""
LOCK_RENEWED_MESSAGE = "the leader with the lock"
WRITE_LOOP_SQL = "insert into beats select clock_timestamp() \\watch 0.05\n"
END_STREAM_SQL = "select count(pg_terminate_backend(pid)) from pg_stat_replication where usename = '{}'"
MAX_WRITE_GAP_SECONDS = 2.0
"""How long a write may take. If PostgreSQL loses the leadership, it restarts and the writer exits."""
LONGEST_GAP_SQL = (
    "select max(gap) from (select extract(epoch from at - lag(at) over (order by at)) as gap from beats) gaps"
)


def require_postgresql() -> Path:
    """Return the folder of PostgreSQL's programs, or skip the test if they are not installed."""
    if executables := sorted(Path("/usr/lib/postgresql").glob("*/bin/postgres")):
        return executables[-1].parent
    pytest.skip("PostgreSQL is not here: apt install postgresql")


@dataclass(frozen=True)
class Settings:
    """The settings that all nodes of a Patroni cluster share."""

    scope: str
    etcd: str
    """The section of patroni.yml that describes how to reach etcd."""
    version: str = tools.DEFAULT_PATRONI_VERSION
    dynamic: Mapping[str, object] = field(default_factory=dict)
    """The dynamic configuration of a new cluster, as ``patronictl edit-config`` shows it."""
    in_vpc: Sequence[str] = ()
    """The prefix that runs each command inside the VPC."""


class Node:
    """One Patroni node, named after its folder."""

    is_reachable = True
    """Whether an operator can log in to the node."""

    def __init__(self, settings: Settings, folder: Path, address: str) -> None:
        self.name, self.settings, self._folder, self._address = folder.name, settings, folder, address
        self._program, self._programs = (
            require_client_program("patroni", settings.version),
            require_postgresql(),
        )
        folder.mkdir(parents=True)
        subprocess.run(["chown", POSTGRES_USER, folder], check=True)
        self.write_configuration(settings)
        self._process: subprocess.Popen[bytes] | None = None

    def render_configuration(self, settings: Settings, refused: str = "") -> str:
        """Render this node's patroni.yml. ``refused`` lists the nodes that may not replicate from this one."""
        configuration = CONFIGURATION_TEMPLATE.format(
            name=self.name,
            address=self._address,
            folder=self._folder,
            programs=self._programs,
            dynamic=yaml.safe_dump(dict(settings.dynamic), default_flow_style=True, width=1000),
            refused=refused and f"'host replication {refused} all reject', ",
        )
        return f"{settings.etcd}scope: {settings.scope}{configuration}"

    def write_configuration(self, settings: Settings, refused: str = "") -> None:
        """Write patroni.yml."""
        self.settings = settings
        (self._folder / "patroni.yml").write_text(
            self.render_configuration(settings, refused), encoding="utf-8"
        )

    def launch(self) -> None:
        """Start Patroni without waiting for it to become ready."""
        with self._open_log() as log:
            self._process = subprocess.Popen(
                [*self.settings.in_vpc, *RUN_AS_POSTGRES, self._program, self._folder / "patroni.yml"],
                cwd=self._folder,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                # Linux shares the CPU between sessions. In the test's session, a node would starve on a busy machine.
                start_new_session=True,
            )

    @property
    def is_patroni_running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    def send_signal(self, number: int) -> None:
        """Send a signal to Patroni."""
        assert self._process
        self._process.send_signal(number)

    def stop(self) -> None:
        """Stop Patroni as systemd does. Patroni stops PostgreSQL, unless it is paused."""
        assert self._process
        self._process.terminate()
        self._process.wait(60)

    def stop_or_kill(self) -> None:
        """Stop Patroni if it runs, and kill it after a timeout, as systemd does."""
        if self._process:
            self._process.terminate()
            with suppress(subprocess.TimeoutExpired):
                self._process.wait(STOP_TIMEOUT_SECONDS)
            self.kill()

    def kill(self) -> None:
        """Kill Patroni, and leave PostgreSQL running."""
        if self._process:
            self._process.kill()
            self._process.wait()

    def tear_down(self) -> None:
        """Stop Patroni and PostgreSQL immediately."""
        self.kill()
        stop = f"{self._programs}/pg_ctl", "stop", "--mode=immediate", f"--pgdata={self._folder}/data"
        subprocess.run([*RUN_AS_POSTGRES, *stop], capture_output=True, check=False)
        self._kill_all_processes()

    def power_off(self) -> bool:
        """End all processes without a shutdown, and return whether that was possible."""
        self.is_reachable = False
        self.kill()
        self._kill_all_processes()
        # A boot would give the next PostgreSQL a clean table of processes. Here, the old PID can linger as a zombie.
        (self._folder / "data/postmaster.pid").unlink(missing_ok=True)
        return True

    def _kill_all_processes(self) -> None:
        wait_until(
            lambda: not self.signal_all_processes(signal.SIGKILL), f"no process runs in {self._folder}"
        )

    def signal_all_processes(self, number: int) -> bool:
        """Send a signal to the processes that run in the node's folder, and return whether there were any.

        pg_ctl misses the processes that Patroni was just starting.
        """
        found = False
        for directory in Path("/proc").glob("[0-9]*/cwd"):
            with suppress(OSError):  # The process has already exited.
                if directory.readlink().is_relative_to(self._folder):
                    os.kill(int(directory.parent.name), number)
                    found = True
        return found

    def run_commands(self, lines: Sequence[str], answers: str = "") -> str:
        """Run these lines in a shell with this node's patronictl, and return their output."""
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

    def run_as_postgres(self, line: str) -> str:
        """Run a line in a shell of PostgreSQL's user on this node, and return its output even if it fails."""
        return subprocess.run(
            [*RUN_AS_POSTGRES, "sh", "-c", line],
            env={
                "PATH": f"{self._programs}{os.pathsep}{os.environ['PATH']}",
                "PGDATA": str(self._folder / "data"),
                "PGHOST": self._address,
                "PGCTLTIMEOUT": str(STOP_TIMEOUT_SECONDS),
            },
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=120,
            check=False,
        ).stdout

    @property
    def log(self) -> str:
        """Return the combined log of Patroni and PostgreSQL."""
        return (self._folder / "log").read_text(encoding="utf-8")

    def wait_for_log(self, text: str, times: int = 1) -> None:
        """Wait until the log contains ``text`` at least ``times`` times."""
        wait_until(lambda: self.log.count(text) >= times, f"{text}, see {self._folder / 'log'}")

    def _open_log(self) -> IO[bytes]:
        return (self._folder / "log").open("ab")

    def has_role(self, role: str) -> bool:
        """Return whether Patroni's REST API confirms a role: ``primary`` (with the lock), ``replica`` or ``sync``."""
        try:
            with (
                close_error_response(),
                urllib.request.urlopen(f"http://{self._address}:8008/{role}", timeout=5),
            ):
                return True
        except OSError:  # The node has another role, or does not respond yet.
            return False

    def wait_for_role(self, role: str) -> None:
        """Wait until Patroni's REST API confirms the role."""
        wait_until(lambda: self.has_role(role), f"the role {role}, see {self._folder / 'log'}", timeout=120)

    def wait_for_listing(self, text: str) -> str:
        """Wait until the output of ``patronictl list`` contains the text, and return that output."""
        listing = ""

        def is_listed() -> bool:
            nonlocal listing
            listing = self.run_commands(["patronictl list"])
            return text in listing

        wait_until(is_listed, f"{text}, see {self._folder / 'log'}", interval=SLOW_POLL_INTERVAL_SECONDS)
        return listing

    def wait_until_pause_is_saved(self) -> None:
        """Wait until the pause flag is in the file from which a restarted Patroni fills an empty etcd.

        Patroni saves this file a moment after it has confirmed the pause.
        """
        path = self._folder / "data" / "patroni.dynamic.json"
        wait_until(
            lambda: path.exists() and json.loads(path.read_text(encoding="utf-8")).get("pause"),
            f"the pause flag in {path}",
        )

    def run_query(self, query: str) -> str:
        """Run an SQL query, and return its output."""
        command = [*self._build_psql_command(), "--command", query]
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()

    def wait_for_query_result(self, query: str, expected: str) -> None:
        """Wait until an SQL query returns the expected output."""

        def has_expected_result() -> bool:
            with suppress(subprocess.CalledProcessError):  # PostgreSQL is restarting.
                return self.run_query(query) == expected
            return False

        wait_until(
            has_expected_result,
            f"{expected} for {query}, see {self._folder / 'log'}",
            timeout=120,
            interval=SLOW_POLL_INTERVAL_SECONDS,
        )

    def add_replica(self, replica: Node) -> None:
        """Start another node for the first time, and wait until it streams from this one."""
        self.run_query(f'create role "{replica.name}" replication login')
        replica.launch()
        replica.wait_for_query_result("select status from pg_stat_wal_receiver", "streaming")
        replica.wait_for_role("replica")

    def reject_replicas(self, *replicas: Node) -> None:
        """Disconnect these replicas from this node, and reject them from now on."""
        self.write_configuration(self.settings, refused=",".join(replica.name for replica in replicas))
        self.send_signal(signal.SIGHUP)
        self.wait_for_query_result("select count(*) from pg_hba_file_rules where auth_method = 'reject'", "1")
        # Patroni 3.0.2 can keep a replica that it has just lost as the synchronous one, which blocks every commit.
        self.run_query("set synchronous_commit = local; alter role postgres set synchronous_commit = local")
        self.run_query("select pg_reload_conf()")
        for replica in replicas:
            self.wait_for_query_result(END_STREAM_SQL.format(replica.name), "0")

    def accept_replicas(self) -> None:
        """Let all replicas connect to this node again."""
        self.write_configuration(self.settings)
        self.send_signal(signal.SIGHUP)

    def _build_psql_command(self) -> list[str]:
        options = ["--no-psqlrc", "--quiet", "--no-align", "--tuples-only", "--set=ON_ERROR_STOP=1"]
        return ["psql", *options, f"--host={self._address}", "--username=postgres", "postgres"]


class Primary(Node):
    """A node that must remain the primary, with a client that writes to its PostgreSQL continuously."""

    _writer: subprocess.Popen[str] | None = None

    def start(self) -> None:
        """Start Patroni if it is not running, wait until it holds the leader lock, and start the writing client."""
        if not self._process or self._process.poll() is not None:
            self.launch()
        self.wait_for_role("primary")
        if not self._writer:
            self.run_query("create table beats (at timestamptz)")
            with self._open_log() as log:
                self._writer = subprocess.Popen(
                    self._build_psql_command(),
                    stdin=subprocess.PIPE,
                    stdout=subprocess.DEVNULL,
                    stderr=log,
                    text=True,
                )
            assert self._writer.stdin
            self._writer.stdin.write(WRITE_LOOP_SQL)
            self._writer.stdin.close()

    def restart(self) -> None:
        """Kill Patroni and start it again, while PostgreSQL keeps running."""
        self.kill()
        self.start()

    def wait_for_renewal(self) -> None:
        """Wait until Patroni has renewed its lock once more."""
        self.wait_for_log(LOCK_RENEWED_MESSAGE, self.log.count(LOCK_RENEWED_MESSAGE) + 1)

    def was_demoted(self) -> bool:
        """Return whether PostgreSQL was stopped, which ends the writing client, or was promoted again."""
        assert self._writer
        return (
            self._writer.poll() is not None
            or self.run_query("select timeline_id from pg_control_checkpoint()") != "1"
        )

    def assert_still_writing(self) -> None:
        """Assert that PostgreSQL was never demoted, and that it accepted each write in time."""
        assert not self.was_demoted(), f"see {self._folder / 'log'}"
        assert self.has_role("primary"), f"see {self._folder / 'log'}"
        assert float(self.run_query(LONGEST_GAP_SQL)) < MAX_WRITE_GAP_SECONDS

    def tear_down(self) -> None:
        """Stop Patroni and PostgreSQL, and wait until the writing client has exited."""
        super().tear_down()
        if self._writer:
            self._writer.wait()
