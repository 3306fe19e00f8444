"""Programs that use etcd with the configuration of docs/clients.md, and write until a write fails."""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from types import MappingProxyType
from typing import Self

import pytest

from playground.host import tools
from playground.host.waiting import wait_until
from scripts.tools.debian import Unavailable
from scripts.tools.etcd import go, go_build
from tests.support.pages import blocks, texts

(ETCDCTL,) = blocks("docs/clients.md")["etcdctl"]
BY_NAME, BY_SRV, RECOMMENDED = texts("docs/clients.md", "yaml")
(GO,) = texts("docs/clients.md", "go")
(PYTHON,) = texts("docs/clients.md", "python")
BUNDLE = "/etc/etcd-client"
"""The page has the certificates in this folder."""

GO_WRITES = """package main

import (
	"fmt"
	"time"
)

func main() {
	client, err := connect()
	for err == nil {
		err = put(client, "/app/go", time.Now().String())
		fmt.Println("written")
		time.Sleep(10 * time.Millisecond)
	}
	panic(err)
}
"""
GO_LEASES = """package main

import (
	"context"
	"fmt"
	"os"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func main() {
	client, ctx := must(connect()), context.Background()
	for number := range 50 {
		key, lease := fmt.Sprint("/services/", number), clientv3.NoLease
		if os.Getenv("LEASES") == "continue" {
			lease = clientv3.LeaseID(must(client.Get(ctx, key)).Kvs[0].Lease)
		} else {
			lease = must(client.Grant(ctx, 10)).ID
			must(client.Put(ctx, key, "up", clientv3.WithLease(lease)))
		}
		go func() {
			last := time.Now()
			for range must(client.KeepAlive(ctx, lease)) {
				fmt.Printf("renewed after %.1f\\n", time.Since(last).Seconds())
				if last = time.Now(); number == 49 {
					fmt.Println("written")
				}
			}
			panic("lost the lease of " + key)
		}()
	}
	select {}
}
"""
"""A service registry: it keeps 50 leases of 10 seconds alive on one stream, and ends when one is lost."""
PYTHON_WRITES = """
while True:
    put("/app/python", str(time.time()))
    print("written", flush=True)
    time.sleep(0.01)
"""
OTHER_AUTHORITY = {"REQUESTS_CA_BUNDLE": os.devnull, "CURL_CA_BUNDLE": os.devnull}
"""Variables of a company's computers. Python's requests prefers them to the certificate authority that it is given."""
PATRONI_WRITES = Path(__file__).with_name("patroni_writes.py")


def program(name: str, patroni: str = tools.PATRONI) -> Path:
    """A program that uses etcd. If it is not on this machine, the test is skipped."""
    try:
        return tools.client(name, patroni)
    except tools.ToolMissing as reason:
        pytest.skip(str(reason))


def in_go(folder: Path, text: str, main: str = GO_WRITES) -> Path:
    """Build the page's Go code with this main program. If Go cannot be installed, the test is skipped."""
    shutil.copytree(tools.ROOT / "requirements/etcd-client", folder)
    (folder / "client.go").write_text(text, encoding="utf-8")
    (folder / "main.go").write_text(main, encoding="utf-8")
    try:
        go()
    except Unavailable as reason:
        pytest.skip(str(reason))
    go_build(folder, "-o", "client", ".")
    return folder / "client"


class Program:
    """A program that prints a line after each write, and ends when a write fails."""

    def __init__(
        self, log: Path, command: Sequence[str | Path], environment: Mapping[str, str] = MappingProxyType({})
    ) -> None:
        self._log, self._command, self._environment = log, command, environment
        self._process: subprocess.Popen[bytes] | None = None

    def start(self, **environment: str) -> None:
        """Start it with more variables, and wait until it writes."""
        self._environment = {**self._environment, **environment}
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(
                self._command,
                env={**os.environ, **OTHER_AUTHORITY, **self._environment},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        self.assert_unharmed()

    def restart(self, **environment: str) -> None:
        """End it, and start it again with more variables."""
        self.end()
        self.start(**environment)

    def assert_unharmed(self) -> None:
        """No write has failed so far, and it still writes."""
        before = self._written()
        wait_until(lambda: self._written() > before or not self._runs, f"a write, see {self._log}")
        assert self._runs, self._log.read_text(encoding="utf-8")[-2000:]

    def signal(self, number: int) -> None:
        """Send it a signal, for example to reload its configuration."""
        assert self._process
        self._process.send_signal(number)

    def end(self) -> None:
        """End it."""
        if self._process:
            self._process.kill()
            self._process.wait()

    @property
    def _runs(self) -> bool:
        return self._process is not None and self._process.poll() is None

    def _written(self) -> int:
        return len(re.findall(b"^written$", self._log.read_bytes(), re.MULTILINE))


class Writers:
    """The page's clients in Go and Python, and Patroni's own client, each of which writes all the time.

    ``put_in`` replaces the page's names and paths. ``before`` is the beginning of each command.
    """

    def __init__(
        self,
        folder: Path,
        put_in: Callable[[str], str],
        environment: Mapping[str, str] = MappingProxyType({}),
        before: Sequence[str] = (),
    ) -> None:
        python, self._patroni, self._etcd3 = folder / "client.py", folder / "patroni.yml", put_in(BY_NAME)
        python.write_text(put_in(PYTHON) + PYTHON_WRITES, encoding="utf-8")
        self._patroni.write_text(self._etcd3, encoding="utf-8")
        self.go = Program(folder / "go.log", [*before, in_go(folder / "go", put_in(GO))], environment)
        self.python = Program(folder / "python.log", [*before, program("python"), python], environment)
        patroni: Sequence[str | Path] = (program("python"), "-P", PATRONI_WRITES, self._patroni)
        self.patroni = Program(folder / "patroni.log", [*before, *patroni], environment)
        self._all = self.go, self.python, self.patroni

    def __enter__(self) -> Self:
        try:
            for client in self._all:
                client.start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        for client in self._all:
            client.end()

    def assert_unharmed(self) -> None:
        """No write has failed so far, and all go on."""
        for client in self._all:
            client.assert_unharmed()

    def log_in(self, user: str, password: str) -> None:
        """Give all their user, as the page says: Patroni reloads, the others start again."""
        for client in (self.go, self.python):
            client.restart(ETCD_USER=user, ETCD_PASSWORD=password)
        self.log_in_patroni(user, password)

    def log_in_patroni(self, user: str, password: str) -> None:
        """Give Patroni another user."""
        login = f"  username: {user}\n  password: {password}\n"
        self._patroni.write_text(self._etcd3 + login, encoding="utf-8")
        self.patroni.signal(signal.SIGHUP)
