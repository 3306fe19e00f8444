"""Measure what client libraries with default settings see while the cluster changes: ``make bench-clients``.

The programs in ``bench.libraries.client_programs`` keep running from one step to the next, as applications do. After a
step, only a program that has lost its lease or its watch is restarted, so that the next step can measure both again.

The history is compacted before each step, as it would be for an application that has been running for hours.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import TypeAlias

from rich.console import Console

from bench.__main__ import make_progress_printer
from bench.host import add_directory_option, create_working_folder, describe_host_hardware
from bench.libraries.client_results import (
    MAX_GAP_SECONDS,
    Event,
    Measurement,
    parse_events,
    render_table,
    summarize_writes,
)
from playground.client import commands
from playground.client.account import PlaygroundError
from playground.client.local import Playground
from playground.host import tools
from playground.host.waiting import SLOW_POLL_INTERVAL_SECONDS, wait_until
from playground.load import client_bundle
from playground.load.world import PRODUCTION_PARAMETERS, World
from scripts.release import read_version
from scripts.tools.debian import UnavailableError, run_command
from scripts.tools.etcd import run_go_build

Command: TypeAlias = Sequence[str | Path]

PROGRAMS_DIR = tools.ROOT / "bench/libraries/client_programs"
STACK_NAME, INITIAL_SIZE = "etcd", 3
REPLACE_STEP = "replace"
DEFAULT_STEPS = ("5", "3", "2", "1", "3", REPLACE_STEP)
"""The cluster shrinks to one member in two updates, so that the second removal can be reported separately."""
MEMBER_NAMES, CLUSTER_NAME = "three members' names", "`etcd.internal`"
URLS_BY_ENDPOINTS = {
    MEMBER_NAMES: ",".join(f"https://etcd-{number}.etcd.internal:2379" for number in (1, 2, 3)),
    CLUSTER_NAME: "https://etcd.internal:2379",
}
JVM_DNS_CACHE_SECONDS = 30
SETTLE_SECONDS = JVM_DNS_CACHE_SECONDS + 5
"""How long the clients run before the first step and after each step, so that delayed effects are measured, too."""
START_TIMEOUT_SECONDS = 120
WATCH_TIMEOUT_SECONDS = 5
STEP_TIMEOUT_SECONDS = 900


@dataclass(frozen=True)
class Library:
    """A client library, and the program that uses it."""

    title: str
    build: Callable[[Path], Command]
    """A function that builds the program in a folder, and returns its command."""
    endpoints: tuple[str, ...] = (MEMBER_NAMES, CLUSTER_NAME)


def _build_go_program(folder: Path) -> Command:
    program = folder / "go-client"
    run_go_build(tools.ROOT / "requirements/etcd-client", "-o", str(program), str(PROGRAMS_DIR / "client.go"))
    return [program]


def _build_java_program(folder: Path) -> Command:
    class_path = os.pathsep.join([tools.find_jetcd_class_path(), str(folder)])
    run_command(["javac", "-cp", class_path, "-d", folder, PROGRAMS_DIR / "JetcdClient.java"])
    # The optimizing compiler would take CPU time from etcd, which shares this computer.
    return ["java", "-XX:TieredStopAtLevel=1", "-cp", class_path, "JetcdClient"]


def _get_node_command(_folder: Path) -> Command:
    return ["env", f"NODE_PATH={tools.find_node_modules()}", "node", PROGRAMS_DIR / "client.js"]


def _get_etcd3_command(_folder: Path) -> Command:
    # The protobuf code of etcd3 is too old for the default implementation.
    protobuf = "PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION=python"
    return ["env", protobuf, sys.executable, "-m", "bench.libraries.client_programs.with_etcd3"]


def _get_etcd3gw_command(_folder: Path) -> Command:
    return [tools.find_client_program("python"), "-m", "bench.libraries.client_programs.with_etcd3gw"]


LIBRARIES = {
    "go": Library("Go: clientv3", _build_go_program),
    "java": Library("Java: jetcd", _build_java_program),
    "node": Library("Node: etcd3", _get_node_command),
    "python-etcd3": Library("Python: etcd3", _get_etcd3_command, (CLUSTER_NAME,)),
    "python-etcd3gw": Library("Python: etcd3gw", _get_etcd3gw_command, (CLUSTER_NAME,)),
}


class Client:
    """A process that runs a library's program with one kind of endpoints."""

    def __init__(self, name: str, library: Library, endpoints: str, command: Command, folder: Path) -> None:
        self.name, self.library, self.endpoints = name, library, endpoints
        self._command = command
        self._output, self.log = folder / f"{name}.events", folder / f"{name}.log"
        self._process: subprocess.Popen[bytes] | None = None

    def restart(self) -> None:
        """Kill the process if it is running, and start it."""
        self.stop()
        # Proxies and certificate authorities in the environment would change the library's settings.
        environment = {name: value for name, value in os.environ.items() if name in {"PATH", "HOME"}}
        with self._output.open("ab") as output, self.log.open("ab") as log:
            self._process = subprocess.Popen(
                self._command,
                cwd=tools.ROOT,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=log,
            )

    def stop(self) -> None:
        """Kill the process, and wait until it has exited."""
        if self._process:
            self._process.kill()
            self._process.wait()

    def read_events(self, since: float) -> list[Event]:
        """Return the events that the program has printed after this time."""
        events = parse_events(self._output.read_text(encoding="utf-8", errors="replace"))
        return [event for event in events if event.at > since]

    def has_written_or_raise(self, since: float) -> bool:
        """Return whether a write has succeeded after this time. Raise PlaygroundError if the process has exited."""
        if self._process and self._process.poll() is not None:
            raise PlaygroundError(f"the client {self.name} has exited: see {self.log}")
        return any(event.kind == "written" for event in self.read_events(since))


class Scenario:
    """A stack with the default parameters, and the clients that use its cluster."""

    def __init__(self, world: World, clients: Sequence[Client], echo: Callable[[str], None]) -> None:
        self._world, self._clients, self._echo = world, clients, echo
        self._size = INITIAL_SIZE

    def run_round(self, steps: Sequence[str]) -> Iterator[Measurement]:
        """Start all clients anew, apply the steps, and yield what each client has seen in each step."""
        to_restart = self._clients
        for step in steps:
            self._restart_clients(to_restart)
            self._compact_history()
            measurements = self._measure_step(step)
            yield from measurements
            to_restart = [
                client
                for client, result in zip(self._clients, measurements, strict=True)
                if result.lost_lease or result.ended_watch
            ]

    def _restart_clients(self, clients: Sequence[Client]) -> None:
        """Restart these clients, and wait until they write, and until a new JVM has forgotten its first lookup."""
        for client in clients:
            client.restart()
        restarted_at = time.time()
        for client in clients:
            try:
                has_written = partial(client.has_written_or_raise, restarted_at)
                wait_until(has_written, "a write", START_TIMEOUT_SECONDS, interval=SLOW_POLL_INTERVAL_SECONDS)
            except TimeoutError as error:
                raise PlaygroundError(f"the client {client.name} does not write: see {client.log}") from error
        if any(client.library is LIBRARIES["java"] for client in clients):
            self._echo(f"waiting {SETTLE_SECONDS} s, until the new JVM has forgotten its first DNS lookup")
            time.sleep(SETTLE_SECONDS)

    def _compact_history(self) -> None:
        """Compact away the revision from which an idle watch would resume, which is the one after its last event."""
        self._run_etcdctl("put", "/compaction", "first")
        response = json.loads(self._run_etcdctl("put", "/compaction", "second", "--write-out=json"))
        self._run_etcdctl("compaction", "--physical", str(response["header"]["revision"]))

    def _measure_step(self, step: str) -> list[Measurement]:
        """Run ``etcd-resize resize`` or ``etcd-resize replace``, and return each client's result."""
        previous_size = self._size
        if step == REPLACE_STEP:
            title, arguments = "replace --all", ("replace", "--all")
        else:
            title, arguments, self._size = f"{previous_size} → {step}", ("resize", step), int(step)
        self._echo(f"{title}: updating the stack")
        started_at = time.time()
        self._world.playground.run_command("etcd-resize", *arguments, timeout=STEP_TIMEOUT_SECONDS)
        self._echo(
            f"{title}: done after {time.time() - started_at:.0f} s; observing for {SETTLE_SECONDS} s more"
        )
        time.sleep(SETTLE_SECONDS)
        finished_at = time.time()
        watching, leaseholders = self._find_watching_clients(), self._find_leaseholders()
        leader_changes = read_leader_changes(self._world.playground)
        measurements = [
            Measurement(
                client.library.title,
                client.endpoints,
                can_drain=not self._size == 1 < previous_size,
                writes=summarize_writes(
                    client.read_events(started_at), started_at, finished_at, leader_changes
                ),
                lost_lease=client.name not in leaseholders,
                ended_watch=client not in watching,
            )
            for client in self._clients
        ]
        lines = [f"{'MISSED' if result.misses_goal else '':14} {result}" for result in measurements]
        self._echo("\n".join([f"{title}:", *lines]))
        return measurements

    def _find_watching_clients(self) -> list[Client]:
        """Change the watched key, and return the clients that receive the change."""
        changed_at = time.time() - 0.001  # The programs round their times down to milliseconds.
        self._run_etcdctl("put", "/tick", str(changed_at))

        def list_notified_clients() -> list[Client]:
            return [
                client
                for client in self._clients
                if any(event.kind == "watched" for event in client.read_events(changed_at))
            ]

        with suppress(TimeoutError):
            wait_until(
                lambda: len(list_notified_clients()) == len(self._clients),
                "all clients are notified",
                WATCH_TIMEOUT_SECONDS,
                interval=SLOW_POLL_INTERVAL_SECONDS,
            )
        return list_notified_clients()

    def _find_leaseholders(self) -> set[str]:
        """Return the names of the clients whose leased key still exists."""
        keys = self._run_etcdctl("get", "--prefix", "--keys-only", "/lease/")
        return {key.removeprefix("/lease/") for key in keys.split()}

    def _run_etcdctl(self, *arguments: str) -> str:
        """Run etcdctl with the members' addresses, so that it neither needs nor fills the resolver's cache."""
        world = self._world
        variables = _write_client_bundle(world) | {"ETCDCTL_ENDPOINTS": ",".join(world.endpoints)}
        return run_command([tools.find_etcd().with_name("etcdctl"), *arguments], environment=variables)


def read_leader_changes(playground: Playground) -> list[float]:
    """Return the times at which a member became the leader, from the JSON logs of all past and present members."""
    return [
        datetime.fromisoformat(json.loads(line)["ts"]).timestamp()
        for log in playground.directory.glob("machines/*/etcd.log")
        for line in log.read_text(encoding="utf-8", errors="replace").splitlines()
        if " became leader at term " in line and line.startswith("{")
    ]


def _get_bundle_folder(playground: Playground) -> Path:
    return playground.directory / "etcd-client"


def _write_client_bundle(world: World) -> dict[str, str]:
    """Write the shared client certificate into its folder, and return the environment variables for etcdctl."""
    if not (bundle := world.client_bundle()):
        raise PlaygroundError(f"{world.stack} has no client certificate")
    return client_bundle.write_bundle_files(bundle, _get_bundle_folder(world.playground))


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the benchmark. Ctrl-C and SIGTERM stop all processes that it has started."""
    return commands.run_with_error_handling(partial(run_benchmark, _parse_options(arguments)))


def run_benchmark(options: argparse.Namespace, console: Console) -> int:
    """Run the clients through all rounds, print the table, and return 0 if the goal is reached, or else 1."""
    echo = make_progress_printer(console)
    folder = create_working_folder(options.directory)
    echo("building the clients and the stack")
    programs = {name: _build_program(name, folder) for name in options.libraries}
    measurements = list[Measurement]()
    with Playground(folder / "aws", port=options.port) as playground, ExitStack() as cleanup:
        if not playground.in_vpc_prefix:
            raise PlaygroundError("The clients must resolve the VPC's DNS names, which needs root.")
        playground.build()
        playground.package()
        world, clients = World(playground, STACK_NAME), list[Client]()
        world.resize(INITIAL_SIZE, **PRODUCTION_PARAMETERS)
        _write_client_bundle(world)
        for name, program in programs.items():
            for number, endpoints in enumerate(LIBRARIES[name].endpoints, 1):
                arguments = f"{name}-{number}", URLS_BY_ENDPOINTS[endpoints], _get_bundle_folder(playground)
                command = [*playground.in_vpc_prefix, *program, *arguments]
                clients.append(Client(arguments[0], LIBRARIES[name], endpoints, command, folder))
                cleanup.callback(clients[-1].stop)
        scenario = Scenario(world, clients, echo)
        for number in range(1, options.rounds + 1):
            echo(f"round {number} of {options.rounds}, with {len(clients)} clients")
            # This empties the resolver's cache.
            with world.inject_fault("slow-dns", str(options.pending_seconds)):
                measurements += scenario.run_round(options.steps)
        report = _render_report(measurements, options, playground.default_etcd_version)
    console.print("", *report, "", sep="\n", highlight=False, markup=False, soft_wrap=True)
    misses = sum(result.misses_goal for result in measurements)
    echo(f"{misses} of {len(measurements)} measurements miss the goal. The clients' logs are in {folder}")
    return 1 if misses else 0


def _build_program(name: str, folder: Path) -> Command:
    """Build a library's program and return its command. Raise PlaygroundError if its toolchain is unavailable."""
    try:
        return LIBRARIES[name].build(folder)
    except (UnavailableError, tools.ToolMissing) as error:
        raise PlaygroundError(
            f"{name}: {error}. To measure other libraries only, use --libraries."
        ) from error


def _render_report(measurements: Sequence[Measurement], options: argparse.Namespace, etcd: str) -> list[str]:
    """Return the table of the results, after the sentences that say how they were measured."""
    steps = " → ".join("`replace --all`" if step == REPLACE_STEP else step for step in options.steps)
    return [
        f"Measured with release {read_version()} and etcd {etcd}, on {describe_host_hardware()}.",
        f"The figures are totals of {options.rounds} round{'s' * (options.rounds > 1)} of {INITIAL_SIZE} → {steps}.",
        f"Each change of DNS was pending for {options.pending_seconds} seconds.",
        "The history was compacted before each step.",
        "",
        *render_table(measurements),
    ]


def _parse_options(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m bench.libraries.client_libraries",
        description="Measure what client libraries with default settings see while the cluster changes.",
        epilog=f"Exit status: 0 if no lease was lost, no write failed and no gap exceeded {MAX_GAP_SECONDS:g} s, 1"
        " otherwise. The exceptions are a write that etcd drops when the leadership moves, and a step to one member.",
        formatter_class=argparse.ArgumentDefaultsHelpFormatter,
    )
    parser.add_argument("--rounds", type=_parse_count, default=3, help="how often the steps are repeated")
    parser.add_argument(
        "--steps",
        nargs="+",
        choices=[*"1234567", REPLACE_STEP],
        default=DEFAULT_STEPS,
        help=f"the sizes to resize to, starting from {INITIAL_SIZE}, or {REPLACE_STEP} for replace --all",
    )
    parser.add_argument(
        "--libraries", nargs="+", choices=LIBRARIES, default=[*LIBRARIES], help="the libraries to measure"
    )
    parser.add_argument(
        "--pending-seconds", type=_parse_count, default=30, help="how long a change in Route 53 is pending"
    )
    parser.add_argument("--port", type=int, default=0, help="the playground's port, or 0 for a free one")
    add_directory_option(parser, tools.ROOT / "build/bench/clients")
    return parser.parse_args(arguments)


def _parse_count(text: str) -> int:
    if not text.isdecimal() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text!r} must be a whole number of at least 1")
    return int(text)


if __name__ == "__main__":
    sys.exit(main())
