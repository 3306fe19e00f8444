"""Run the programs in examples/clients and Patroni's client as the manual configures them, until a write fails."""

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
from scripts.tools.debian import UnavailableError, run_command
from scripts.tools.etcd import ensure_go_installed, run_go_build
from tests.support.checkout.doc_pages import read_patroni_samples

GO, PYTHON, JAVA, NODE = (
    (tools.ROOT / "examples/clients" / name).read_text(encoding="utf-8")
    for name in ("client.go", "client.py", "Etcd.java", "client.js")
)
DOCUMENTED_BUNDLE_FOLDER = "/etc/etcd-client"
"""The folder in which the examples expect the certificates."""

GO_WRITER_SOURCE = """package main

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
GO_LEASE_KEEPER_SOURCE = """package main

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
"""A service registry that keeps 50 leases of 10 seconds alive on one stream, and exits when it loses one."""
PYTHON_WRITER_SOURCE = """
while True:
    put("/app/python", str(time.time()))
    print("written", flush=True)
    time.sleep(0.05)
"""
JAVA_WRITER_SOURCE = """
class Writer {
  public static void main(String[] arguments) {
    try {
      Client client = Etcd.connect();
      while (true) {
        Etcd.put(client, "/app/java", "value");
        System.out.println("written");
        Thread.sleep(50);
      }
    } catch (Exception error) {
      error.printStackTrace();
      System.exit(1); // The client's threads would keep the JVM running.
    }
  }
}
"""
NODE_WRITER_SOURCE = """
const counts = Array(Number(process.argv[2])).fill(0);
counts.map(loadExample).forEach(async (put, index) => {
  for (;;) {
    await put("/app/node", "value");
    if (++counts[index] === Math.min(...counts)) {
      console.log("written");
    }
    await require("node:timers/promises").setTimeout(50);
  }
});
"""
CORPORATE_CA_ENVIRONMENT = {"REQUESTS_CA_BUNDLE": os.devnull, "CURL_CA_BUNDLE": os.devnull}
"""Variables that are common on corporate computers. Python's requests prefers them to the CA that it is given."""
PATRONI_WRITER_PATH = Path(__file__).parents[1] / "patroni/patroni_writes.py"


def require_client_program(name: str, patroni: str = tools.DEFAULT_PATRONI_VERSION) -> Path:
    """Return the path of a client program, or skip the test if it is not installed."""
    try:
        return tools.find_client_program(name, patroni)
    except tools.ToolMissing as reason:
        pytest.skip(str(reason))


def build_go_client(folder: Path, text: str, main: str = GO_WRITER_SOURCE) -> Path:
    """Build the example's Go code with the given main program, or skip the test if Go cannot be installed."""
    shutil.copytree(tools.ROOT / "requirements/etcd-client", folder)
    (folder / "client.go").write_text(text, encoding="utf-8")
    (folder / "main.go").write_text(main, encoding="utf-8")
    try:
        ensure_go_installed()
    except UnavailableError as reason:
        pytest.skip(str(reason))
    run_go_build(folder, "-o", "client", ".")
    return folder / "client"


def build_java_client(folder: Path, text: str) -> list[str]:
    """Compile the example's Java code with a main program, and return its command. Skip the test without jetcd."""
    try:
        class_path = os.pathsep.join([tools.find_jetcd_class_path(), str(folder)])
    except tools.ToolMissing as reason:
        pytest.skip(str(reason))
    source = folder / "Writer.java"
    source.write_text(text + JAVA_WRITER_SOURCE, encoding="utf-8")
    run_command(["javac", "-cp", class_path, "-d", folder, source])
    return ["java", "-cp", class_path, "Writer"]


def build_node_client(folder: Path, text: str, client_count: int = 1) -> list[str]:
    """Save the example's JavaScript with a main program, and return its command. Skip the test without etcd3.

    The program runs ``client_count`` independent clients, and reports the writes of the slowest one.
    """
    try:
        modules = tools.find_node_modules()
    except tools.ToolMissing as reason:
        pytest.skip(str(reason))
    source = folder / "writer.js"
    source.write_text(
        f"function loadExample() {{\n{text}\nreturn put;\n}}{NODE_WRITER_SOURCE}", encoding="utf-8"
    )
    return ["env", f"NODE_PATH={modules}", "node", str(source), str(client_count)]


class ClientProgram:
    """A client process that prints a line after each write, and exits when a write fails."""

    def __init__(
        self, log: Path, command: Sequence[str | Path], environment: Mapping[str, str] = MappingProxyType({})
    ) -> None:
        self._log, self._command, self._environment = log, command, environment
        self._process: subprocess.Popen[bytes] | None = None

    def start(self, **environment: str) -> None:
        """Start the process with additional environment variables, and wait until it writes."""
        self._environment = {**self._environment, **environment}
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(
                self._command,
                env={**os.environ, **CORPORATE_CA_ENVIRONMENT, **self._environment},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        self.assert_still_writing()

    def restart(self, **environment: str) -> None:
        """Kill the process, and start it again with additional environment variables."""
        self.tear_down()
        self.start(**environment)

    def assert_still_writing(self, count: int = 1) -> None:
        """Assert that no write has failed so far, and that the process makes ``count`` further writes."""
        expected = self._count_writes() + count
        wait_until(
            lambda: self._count_writes() >= expected or not self._is_running, f"a write, see {self._log}"
        )
        assert self._is_running, self._log.read_text(encoding="utf-8")[-2000:]

    def send_signal(self, number: int) -> None:
        """Send a signal to the process, for example to make it reload its configuration."""
        assert self._process
        self._process.send_signal(number)

    def tear_down(self) -> None:
        """Kill the process, and wait until it has exited."""
        if self._process:
            self._process.kill()
            self._process.wait()

    @property
    def _is_running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    def _count_writes(self) -> int:
        return len(re.findall(b"^written$", self._log.read_bytes(), re.MULTILINE))


class DocumentedClients:
    """The Go and Python examples and Patroni's own client, all of which write continuously.

    ``substitute`` replaces their names and paths. ``command_prefix`` is prepended to each command.
    """

    def __init__(
        self,
        folder: Path,
        substitute: Callable[[str], str],
        environment: Mapping[str, str] = MappingProxyType({}),
        command_prefix: Sequence[str] = (),
    ) -> None:
        python, self._patroni = folder / "client.py", folder / "patroni.yml"
        # These clients also use clusters that have no DNS name.
        self._etcd3 = substitute(read_patroni_samples().by_name.replace("[etcd.internal:2379, ", "["))
        python.write_text(substitute(PYTHON) + PYTHON_WRITER_SOURCE, encoding="utf-8")
        self._patroni.write_text(self._etcd3, encoding="utf-8")
        self.go = ClientProgram(
            folder / "go.log", [*command_prefix, build_go_client(folder / "go", substitute(GO))], environment
        )
        self.python = ClientProgram(
            folder / "python.log", [*command_prefix, require_client_program("python"), python], environment
        )
        patroni: Sequence[str | Path] = (
            require_client_program("python"),
            "-P",
            PATRONI_WRITER_PATH,
            self._patroni,
        )
        self.patroni = ClientProgram(folder / "patroni.log", [*command_prefix, *patroni], environment)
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
            client.tear_down()

    def assert_still_writing(self) -> None:
        """Assert that no write has failed so far, and that all clients are still writing."""
        for client in self._all:
            client.assert_still_writing()

    def log_in(self, user: str, password: str) -> None:
        """Give all clients a user as documented: Patroni reloads its configuration, and the others restart."""
        for client in (self.go, self.python):
            client.restart(ETCD_USER=user, ETCD_PASSWORD=password)
        self.log_in_patroni(user, password)

    def log_in_patroni(self, user: str, password: str) -> None:
        """Write another user into Patroni's configuration, and make Patroni reload it."""
        login = f"  username: {user}\n  password: {password}\n"
        self._patroni.write_text(self._etcd3 + login, encoding="utf-8")
        self.patroni.send_signal(signal.SIGHUP)
