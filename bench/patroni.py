"""Counts the PostgreSQL primaries that Patroni demotes while the stack changes its etcd: ``make bench-patroni``.

Some of its clusters have Patroni's own code, ``tests/support/patroni_nodes.py``. The others have a program that sends
the same requests, ``patroni_nodes.go``. Both have a stand-in for PostgreSQL. A few nodes with a real one run, too.
"""

from __future__ import annotations

import argparse
import json
import os
import secrets
import shutil
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import asdict, dataclass
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import IO, Any, TypeAlias

import yaml
from rich.console import Console

from bench.__main__ import machine, with_seconds
from playground.client import commands
from playground.client.account import PlaygroundError
from playground.client.local import Playground
from playground.host import tools
from playground.host.waiting import wait_until
from playground.load import client_bundle
from playground.load.world import World
from scripts.tools.etcd import go_build
from tests.support.clients import BUNDLE, BY_NAME
from tests.support.patroni import Primary, Settings

Record: TypeAlias = Mapping[str, Any]
"""A line that ``tests/support/patroni_nodes.py`` prints."""

INTERVALS = {"ttl": 30, "loop_wait": 10, "retry_timeout": 10}
"""Patroni's defaults, in seconds."""
OWN_CODE = 10
"""Each tenth cluster has Patroni's own code. The others have a program that does the same towards etcd."""
START_SECONDS = 300.0
"""How long the clusters may take until each has renewed its lock."""
SETTLE_SECONDS = 60.0
"""How long they may take for that after a change."""
DEFAULTS = {"StabilizationSeconds": "5", "TimeoutSeconds": "600"}
"""Parameters of the stack that have other values in tests."""
WITH_ONE_MEMBER = ("nothing", "1 → 3 members")
"""The changes that begin with one member. Before the others, Patroni restarts, and a third of the clusters begin with
each member."""
NO_QUORUM = "no quorum"
"""The change that demotes primaries, and shows that they are counted."""
OPENSSL_DEFAULTS = {**os.environ, "OPENSSL_CONF": os.devnull}
"""A machine's configuration may choose a curve with which each connection takes three times as long."""
NODES = tools.ROOT / "tests/support/patroni_nodes"
OUTAGE_SECONDS = 60
"""How long etcd is without a quorum. Primaries are demoted after 20 to 30 seconds."""


@dataclass(frozen=True)
class Phase:
    """What happened to the clusters during a change of etcd, and until each of them had renewed its lock again."""

    name: str
    seconds: float
    """How long the change itself took."""
    renewals: int
    longest: float
    """The longest time that Patroni needed to renew a lock, in seconds."""
    gap: float
    """The longest time between two renewals of a lock, in seconds. The lock is lost after Patroni's ``ttl``."""
    late: float
    """How late Patroni's loop began at most, in seconds: this machine was busy."""
    regained: int
    """Locks that were lost, and that the running primary got back before another node did."""
    demotions: int

    def __str__(self) -> str:
        return (
            f"{self.name}: {self.seconds} s, {self.renewals} renewals, the longest {self.longest} s, up to {self.gap} s"
            f" between two, {self.late} s late, {self.regained} locks regained, {self.demotions} demotions"
        )


def phase(name: str, begin: float, changed: float, records: Sequence[Record]) -> Phase:
    """The figures of the time since ``begin``. The change ended at ``changed``. PURE."""
    recent = [record for record in records if record["at"] >= begin]
    attempts = [record for record in recent if "seconds" in record]
    what = Counter(record["what"] for record in recent)
    renewed: dict[str, list[float]] = {}
    for record in records:
        if record["what"] == "renewed":
            renewed.setdefault(record["node"], []).append(record["at"])
    gaps = [
        after - before for times in renewed.values() for before, after in pairwise(times) if after >= begin
    ]
    return Phase(
        name,
        seconds=round(changed - begin, 1),
        renewals=what["renewed"],
        longest=round(max((record["seconds"] for record in attempts), default=0.0), 1),
        gap=round(max(gaps, default=0.0), 1),
        late=round(max((record["late"] for record in attempts), default=0.0), 1),
        regained=what["regained"],
        demotions=what["demoted"],
    )


def table(phases: Iterable[Phase]) -> list[str]:
    """The figures in Markdown."""
    head = (
        *(
            "change",
            "seconds",
            "renewals",
            "longest renewal, s",
            "longest interval, s",
            "latest loop, s",
        ),
        *("locks regained", "demotions"),
    )
    rows = [[str(value) for value in asdict(row).values()] for row in phases]
    return [f"| {' | '.join(row)} |" for row in (head, ["---"] * len(head), *rows)]


class Load:
    """The clusters without PostgreSQL."""

    def __init__(
        self, before: Sequence[str], folder: Path, settings: Mapping[str, Any], clusters: Sequence[str]
    ) -> None:
        """``before`` is the beginning of each command. ``settings`` is for ``tests/support/patroni_nodes.py``."""
        self._clusters = len(clusters)
        pause = INTERVALS["loop_wait"] / len(clusters)
        offsets = {cluster: number * pause for number, cluster in enumerate(clusters)}
        with_patroni = set(clusters[::OWN_CODE])
        go_build(NODES.parent, "-o", str(folder / "patroni-nodes"), f"{NODES.name}.go")
        self._processes = list[subprocess.Popen[bytes]]()
        self._logs, self._records = list[IO[bytes]](), list[Record]()
        for program, command, names in (
            ("patroni", [tools.client("python"), "-P", f"{NODES}.py"], with_patroni),
            ("requests", [folder / "patroni-nodes"], offsets.keys() - with_patroni),
        ):
            file, log = folder / f"{program}.json", folder / f"{program}.jsonl"
            if not names:
                continue
            file.write_text(
                json.dumps({**settings, "clusters": {name: offsets[name] for name in names}}),
                encoding="utf-8",
            )
            with log.open("wb") as records, file.with_suffix(".log").open("wb") as messages:
                self._processes.append(
                    subprocess.Popen(
                        [*before, *command, file],
                        env=OPENSSL_DEFAULTS,
                        stdin=subprocess.DEVNULL,
                        stdout=records,
                        stderr=messages,
                    )
                )
            self._logs.append(log.open("rb"))

    def records(self) -> list[Record]:
        """Everything that the clusters have reported so far."""
        if any(process.poll() is not None for process in self._processes):
            raise PlaygroundError("a process with Patroni clusters has ended: see its log")
        for log in self._logs:
            begin = log.tell()
            while (line := log.readline()).endswith(b"\n"):
                self._records.append(json.loads(line))
                begin = log.tell()
            log.seek(begin)  # the rest of a line may still be written
        return self._records

    def settle(self, seconds: float = SETTLE_SECONDS) -> bool:
        """Wait until each cluster has renewed its lock from now on. Returns whether that happened in time."""
        before = len(self.records())

        def renewed() -> bool:
            recent = self.records()[before:]
            return (
                len({record["cluster"] for record in recent if record["what"] == "renewed"}) == self._clusters
            )

        with suppress(TimeoutError):  # a cluster has no leader any more: its primary was demoted
            wait_until(renewed, "each cluster has renewed its lock", seconds)
            return True
        return False

    def end(self) -> None:
        """End all processes."""
        for process in self._processes:
            process.kill()
            process.wait()
        for log in self._logs:
            log.close()


class Scenario:
    """The changes of etcd, each of which begins and ends with a healthy cluster of three members."""

    def __init__(self, playground: Playground, folder: Path) -> None:
        self.playground, self._bundle = playground, folder / "etcd-client"
        self._world = World(playground, "etcd")  # as on the page
        self._version = playground.etcd_version(tools.SUPPORTED[0])
        self._world.resize(1, EtcdVersion=self._version, **DEFAULTS)
        self.download()

    def download(self) -> None:
        """Download the client bundle into the files that Patroni reads for each new connection."""
        self._world.client_bundle = client_bundle.of_stack(self.playground, self._world.stack)
        if bundle := self._world.client_bundle():
            client_bundle.as_files(bundle, self._bundle)

    @property
    def etcd3(self) -> str:
        """The part of Patroni's configuration on docs/clients.md."""
        return BY_NAME.replace(BUNDLE, str(self._bundle))

    def maintain(self, action: str, **event: str) -> None:
        """Call the function that the command ``etcd-resize user`` calls, and the schedule."""
        self.playground.invoke(self._world.stack, "Watch/ClusterMaintenance", {"action": action, **event})

    def log_in(self, clusters: Sequence[str]) -> dict[str, dict[str, str]]:
        """Turn on etcd's authentication. Returns the login of each cluster: a third have a user of their own."""
        users = ("shared", *clusters[::3])
        logins = {user: {"username": user, "password": secrets.token_hex(24)} for user in users}
        for user, login in logins.items():
            prefix = "/service/" if user == "shared" else f"/service/{user}/"
            self.maintain("add-user", user=user, prefix=prefix, password=login["password"])
        self.maintain("enable-auth")
        return {cluster: logins.get(cluster, logins["shared"]) for cluster in clusters}

    def etcd3_of(self, cluster: int, members: int) -> dict[str, Any]:
        """The page's configuration. If there are ``members``, as many clusters begin with each."""
        configuration: dict[str, Any] = yaml.safe_load(self.etcd3)["etcd3"]
        hosts, first = configuration["hosts"], cluster % members
        return {**configuration, "hosts": [*hosts[first:], *hosts[:first]]}

    def grow(self, members: int) -> None:
        """Have at least so many members."""
        if len(self._health()["members"]) < members:
            self._world.resize(members)

    def changes(self, settle: Callable[[], object]) -> dict[str, Callable[[], object]]:
        """By name. ``settle`` waits until all clusters have renewed their locks."""
        resize, (_, second, third) = self._world.resize, map(self.playground.etcd_version, tools.SUPPORTED)

        def change_authority() -> None:
            for authorities in ("1,2", "2,1", "2"):
                resize(3, TlsAuthorities=authorities)
                self.download()

        def lose(*numbers: int, seconds: int = 0) -> None:
            """These members fall silent, and come back when all clusters have noticed."""
            lost = [self._world.machine(number) for number in numbers]
            for instance in lost:
                self.playground.pause(instance)
            time.sleep(seconds)
            if not seconds:
                settle()
            for instance in lost:
                self.playground.kill(instance)
                self.playground.restart(instance)
            wait_until(lambda: self._health()["state"] == "healthy", "etcd is healthy")

        def lose_zone() -> None:
            leader = self._leader()
            lose(*((2, 5) if leader in {2, 5} else (1, 4)))

        return {
            "nothing": settle,
            "1 → 3 members": partial(resize, 3),
            "3 → 5 members": partial(resize, 5),
            "a zone with two of five members is lost": lose_zone,
            "5 → 3 members": partial(resize, 3),
            "all members are replaced": partial(resize, 3, Members="green"),
            "etcd 3.5 → 3.6": partial(resize, 3, Members="blue", EtcdVersion=second),
            "etcd 3.6 → 3.7": partial(resize, 3, Members="green", EtcdVersion=third),
            "all members are defragmented": partial(self.maintain, "defragment"),
            "the leader loses power": lambda: lose(self._leader()),
            "another certificate authority": change_authority,
            NO_QUORUM: lambda: lose(1, 2, seconds=OUTAGE_SECONDS),
        }

    def _leader(self) -> int:
        """The number of the member that leads."""
        (name,) = (member["name"] for member in self._health()["members"] if member["leader"])
        return int(name.rpartition("-")[2])

    def _health(self) -> dict[str, Any]:
        return self.playground.invoke(self._world.stack, "Watch/ClusterHealth")


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command. Ctrl-C and SIGTERM end everything that it started."""
    return commands.conducted(partial(conduct, _options(arguments)))


def conduct(chosen: argparse.Namespace, console: Console) -> int:
    """Make all changes, and print the figures of each. Returns the exit status."""
    tell = with_seconds(console)
    shutil.rmtree(chosen.directory, ignore_errors=True)
    phases = list[Phase]()
    with ExitStack() as ending:
        playground = ending.enter_context(Playground(chosen.directory / "aws", port=chosen.port))
        if not playground.in_vpc:
            raise PlaygroundError("Patroni needs the names of the VPC, and so root.")
        playground.build()
        playground.package()
        scenario = Scenario(playground, chosen.directory)
        tell("etcd runs")
        clusters = [f"db-{number}" for number in range(chosen.clusters)]
        databases = [f"real-{number}" for number in range(chosen.databases)]
        logins = scenario.log_in([*clusters, *databases]) if chosen.users else {}
        nodes = list[Primary]()
        for number, name in enumerate(databases, 1):
            login = "".join(f"  {key}: {value}\n" for key, value in logins.get(name, {}).items())
            address = f"{playground.network}.249.{number}"
            settings = Settings(name, scenario.etcd3 + login, in_vpc=playground.in_vpc)
            nodes.append(Primary(settings, chosen.directory / name, address))
            ending.callback(nodes[-1].end)
            nodes[-1].start()
        dynamic = {**INTERVALS, "failsafe_mode": chosen.failsafe}
        names = chosen.changes or [name for name in scenario.changes(print) if name != NO_QUORUM]
        for members in (1, 3):
            changes = [name for name in names if (name in WITH_ONE_MEMBER) == (members == 1)]
            if not changes:
                continue
            scenario.grow(members)
            etcd3 = {
                name: {**scenario.etcd3_of(number, members), **logins.get(name, {})}
                for number, name in enumerate(clusters)
            }
            load = Load(playground.in_vpc, chosen.directory, {"dynamic": dynamic, "etcd3": etcd3}, clusters)
            ending.callback(load.end)
            if not load.settle(START_SECONDS):
                raise PlaygroundError("some clusters have not begun: see their logs")
            tell(f"{chosen.clusters} clusters run")
            for name in changes:
                begin = time.time()
                scenario.changes(load.settle)[name]()
                changed = time.time()
                load.settle()
                phases.append(phase(name, begin, changed, load.records()))
                tell(str(phases[-1]))
            load.end()
        demoted = sum(node.was_demoted() for node in nodes)
    console.print(
        "", machine(), "", *table(phases), "", sep="\n", highlight=False, markup=False, soft_wrap=True
    )
    tell(f"{demoted} of {len(nodes)} primaries with PostgreSQL were demoted")
    return 1 if demoted or any(row.demotions for row in phases) else 0


def _options(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m bench.patroni",
        description="Count the primaries that Patroni demotes while the stack changes its etcd.",
        epilog="Exit status: 0 if no primary was demoted, 1 otherwise.",
        formatter_class=argparse.ArgumentDefaultsHelpFormatter,
    )
    parser.add_argument(
        "--clusters", type=int, default=300, help="how many Patroni clusters of three nodes run"
    )
    parser.add_argument(
        "--databases", type=int, default=2, help="how many nodes with PostgreSQL run beside them"
    )
    parser.add_argument("--changes", nargs="+", help=f"only these changes, by name, or also {NO_QUORUM!r}")
    parser.add_argument("--users", action="store_true", help="turn on etcd's authentication")
    parser.add_argument("--failsafe", action="store_true", help="turn on Patroni's failsafe_mode")
    parser.add_argument("--port", type=int, default=0, help="port of the local AWS; 0: a free one")
    built = tools.ROOT / "build/bench"
    parser.add_argument("--directory", type=Path, default=built / "patroni", help="where everything runs")
    return parser.parse_args(arguments)


if __name__ == "__main__":
    sys.exit(main())
