"""Run a real kube-apiserver configured as in docs/guides/kubernetes.md, with clients that write to it and watch it."""

from __future__ import annotations

import json
import os
import shutil
import ssl
import subprocess
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from http import HTTPStatus
from http.client import HTTPException, HTTPResponse, HTTPSConnection
from itertools import count
from pathlib import Path
from typing import Any, Self

import pytest
import yaml

from playground.host import tools
from playground.host.waiting import SLOW_POLL_INTERVAL_SECONDS, wait_until

CONFIGMAPS_PATH = "/api/v1/namespaces/default/configmaps"
CONFIGMAPS_KEY_PREFIX = "/registry/configmaps/default/"
PORT = 6443
TOKEN = "of-the-test"  # noqa: S105 - for a server at a loopback address
COMPACTION_SECONDS = 15
"""The compaction interval. By default, Kubernetes compacts every five minutes, up to the revision of its previous
run."""
TIMEOUT_SECONDS = 180.0
ATTEMPTS, RETRY_PAUSE_SECONDS = 4, 1.0
"""The retry policy that the page recommends."""
WRITER_COUNT, WRITE_PAUSE_SECONDS = 3, 0.05


def require_kubernetes_program(name: str) -> str:
    """Return the path of a program from `make kubernetes` or from PATH, or skip the test if it is missing."""
    path = shutil.which(name, path=tools.TOOLS_DIR / "kubernetes/bin") or shutil.which(name)
    return path or pytest.skip(f"{name} is missing: install micromamba, and run make kubernetes")


def generate_etcd_flags(configuration: str, folder: Path) -> list[str]:
    """Return the etcd flags that the real kubeadm gives kube-apiserver for this ``ClusterConfiguration``."""
    kubeadm = require_kubernetes_program("kubeadm")
    version = subprocess.run([kubeadm, "version", "-o", "short"], capture_output=True, text=True, check=True)
    # Without these values, kubeadm would look up the newest version online and search for a container runtime.
    cluster = {**yaml.safe_load(configuration), "kubernetesVersion": version.stdout.strip()}
    node = {
        "apiVersion": cluster["apiVersion"],
        "kind": "InitConfiguration",
        "localAPIEndpoint": {"advertiseAddress": "192.0.2.1"},
        "nodeRegistration": {"name": "node", "criSocket": f"unix://{folder}/none"},
    }
    (folder / "kubeadm.yaml").write_text(yaml.safe_dump_all([cluster, node]), encoding="utf-8")
    subprocess.run(
        [kubeadm, "init", "phase", "control-plane", "apiserver", "--dry-run", "--config=kubeadm.yaml"],
        cwd=folder,
        env={**os.environ, "KUBEADM_INIT_DRYRUN_DIR": str(folder)},
        stdout=subprocess.DEVNULL,
        check=True,
    )
    (manifest,) = folder.rglob("kube-apiserver.yaml")
    (container,) = yaml.safe_load(manifest.read_text(encoding="utf-8"))["spec"]["containers"]
    return [argument for argument in container["command"] if argument.startswith("--etcd-")]


class ApiServer:
    """A kube-apiserver on a loopback address, without a kubelet. ``command_prefix`` is prepended to its command."""

    def __init__(self, configuration: str, folder: Path, address: str, command_prefix: Sequence[str]) -> None:
        folder.mkdir()
        self._folder, self._address, self._command_prefix = folder, address, command_prefix
        self.configure(configuration)
        self._process: subprocess.Popen[bytes] | None = None
        (folder / "tokens").write_text(f"{TOKEN},admin,1,system:masters\n", encoding="utf-8")
        subject = ["-subj", "/CN=kubernetes", "-addext", f"subjectAltName=IP:{address}"]
        request = ["openssl", "req", "-x509", "-nodes", "-newkey", "rsa:2048", *subject]
        subprocess.run(
            [*request, "-keyout", "key", "-out", "crt"], cwd=folder, capture_output=True, check=True
        )
        self._tls = ssl.create_default_context(cafile=folder / "crt")

    def configure(self, configuration: str) -> None:
        """Use the flags for this ``ClusterConfiguration`` from the next start on. They override the test's own."""
        self._flags = generate_etcd_flags(configuration, Path(tempfile.mkdtemp(dir=self._folder)))

    def start(self) -> None:
        """Start or restart the server, and wait until it is ready."""
        self.kill()
        flags = {
            "bind-address": self._address,
            "advertise-address": self._address,
            "endpoint-reconciler-type": "none",  # The other reconcilers reject a loopback address.
            "tls-cert-file": "crt",
            "tls-private-key-file": "key",
            "token-auth-file": "tokens",
            "service-account-issuer": "test",
            "service-account-key-file": "key",
            "service-account-signing-key-file": "key",
            "service-cluster-ip-range": "10.96.0.0/24",
            "etcd-compaction-interval": f"{COMPACTION_SECONDS}s",
        }
        command = [
            require_kubernetes_program("kube-apiserver"),
            *(f"--{name}={flags[name]}" for name in flags),
            *self._flags,
        ]
        with (self._folder / "log").open("ab") as log:
            self._process = subprocess.Popen(
                [*self._command_prefix, *command],
                cwd=self._folder,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        wait_until(
            self._is_ready,
            f"kube-apiserver is ready, see {self._folder}/log",
            TIMEOUT_SECONDS,
            interval=SLOW_POLL_INTERVAL_SECONDS,
        )

    def _is_ready(self) -> bool:
        assert self._process
        assert self._process.poll() is None, self.log[-2000:]
        with suppress(OSError), closing(self.connect()) as connection:
            return all(
                fetch_response(connection, path)[0] == HTTPStatus.OK
                for path in ("/api/v1/namespaces/default", "/readyz")
            )
        return False

    def kill(self) -> None:
        if self._process:
            self._process.kill()
            self._process.wait()

    def connect(self) -> HTTPSConnection:
        return HTTPSConnection(self._address, PORT, timeout=TIMEOUT_SECONDS, context=self._tls)

    @property
    def log(self) -> str:
        return (self._folder / "log").read_text(encoding="utf-8", errors="replace")

    @property
    def compacted_watches(self) -> int:
        """Return how often etcd has told one of the server's watches that its start revision was compacted."""
        return self.log.count("watch chan error: etcdserver: mvcc: required revision has been compacted")

    def call_api(self, method: str, path: str, body: object = None) -> dict[str, Any]:
        """Send one request, and return the object in the response, which is a ``Status`` after a failure."""
        with closing(self.connect()) as connection:
            response: dict[str, Any] = json.load(send_request(connection, path, body, method))
        return response

    def read_stored_names(self) -> set[str]:
        """Return the names of the ConfigMaps in etcd, read by etcdctl with the certificates of kube-apiserver."""
        server_flags = dict(flag.removeprefix("--etcd-").split("=", 1) for flag in self._flags)
        names = {"endpoints": "servers", "cacert": "cafile", "cert": "certfile", "key": "keyfile"}
        etcdctl = [
            tools.find_etcd().with_name("etcdctl"),
            *(f"--{flag}={server_flags[name]}" for flag, name in names.items()),
        ]
        command = [
            *self._command_prefix,
            *etcdctl,
            "--command-timeout=60s",
            "get",
            "--prefix",
            "--keys-only",
            CONFIGMAPS_KEY_PREFIX,
        ]
        keys = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout.split()
        return {key.removeprefix(CONFIGMAPS_KEY_PREFIX) for key in keys}


def send_request(
    connection: HTTPSConnection, path: str, body: object = None, method: str = ""
) -> HTTPResponse:
    headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": "application/json"}
    connection.request(
        method or ("POST" if body else "GET"), path, json.dumps(body) if body else None, headers
    )
    return connection.getresponse()


def fetch_response(connection: HTTPSConnection, path: str, body: object = None) -> tuple[int, bytes]:
    """Send a request, and return the status and the body of the response."""
    response = send_request(connection, path, body)
    return response.status, response.read()


@dataclass(frozen=True)
class FailedWrite:
    """The first attempt of a write, if it has failed. The times are seconds since the epoch."""

    message: str
    started_at: float
    failed_at: float


class Traffic:
    """A context manager in which several clients create ConfigMaps, while a watcher keeps a copy of all of them."""

    def __init__(self, server: ApiServer, prefix: str) -> None:
        self._server, self._names = server, map(f"{prefix}-{{}}".format, count())
        self.acknowledged: list[str] = []
        self.failed: list[FailedWrite] = []
        self.given_up: list[str] = []
        """The writes that failed despite the retries that the page recommends."""
        self.longest = 0.0
        """The duration of the slowest write in seconds, including its retries."""
        self.watched_counts = Counter[str]()
        """How often the watcher has received each name since it last listed the ConfigMaps."""
        self.list_count = 0
        """How often the watcher has listed the ConfigMaps: at its start, and whenever its watch could not be
        resumed."""
        self._writing, self._watching = threading.Event(), threading.Event()
        self._writers = [
            threading.Thread(target=self._write_until_stopped, daemon=True) for _ in range(WRITER_COUNT)
        ]
        self._watcher = threading.Thread(target=self._watch_until_stopped, daemon=True)

    def __enter__(self) -> Self:
        self._watching.set()
        self._watcher.start()
        wait_until(lambda: self.list_count, "the watcher has its list", TIMEOUT_SECONDS)
        self._writing.set()
        for writer in self._writers:
            writer.start()
        self.wait_for_more_writes()
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        try:
            if not failure:
                self.wait_for_more_writes()
            self._writing.clear()
            for writer in self._writers:
                writer.join()
            if not failure:
                stored = self._server.read_stored_names()
                wait_until(
                    lambda: set(self.watched_counts) == stored,
                    "the watcher has what etcd has",
                    TIMEOUT_SECONDS,
                )
        finally:
            self._writing.clear()
            self._watching.clear()

    def wait_for_more_writes(self) -> None:
        """Wait until more writes are acknowledged."""
        goal = len(self.acknowledged) + 10 * WRITER_COUNT
        wait_until(lambda: len(self.acknowledged) >= goal, "Kubernetes takes writes", TIMEOUT_SECONDS)

    def __str__(self) -> str:
        errors = Counter(write.message for write in self.failed)
        return (
            f"{len(self.acknowledged)} acknowledged, {len(self.failed)} failed at first, {len(self.given_up)} with"
            f" retries, longest {self.longest:.1f} s, {self.list_count - 1} new lists {dict(errors)}"
        )

    def _write_until_stopped(self) -> None:
        with closing(self._server.connect()) as connection:
            while self._writing.is_set():
                name, begin = next(self._names), time.monotonic()
                (self.acknowledged if self._create_with_retries(connection, name) else self.given_up).append(
                    name
                )
                self.longest = max(self.longest, time.monotonic() - begin)
                time.sleep(WRITE_PAUSE_SECONDS)

    def _create_with_retries(self, connection: HTTPSConnection, name: str) -> bool:
        started_at = time.time()
        for attempt in range(ATTEMPTS):
            try:
                status, body = fetch_response(connection, CONFIGMAPS_PATH, {"metadata": {"name": name}})
            except (OSError, HTTPException) as problem:
                connection.close()
                status, body = 0, json.dumps({"message": repr(problem)}).encode()
            if status == HTTPStatus.CREATED or (attempt and status == HTTPStatus.CONFLICT):
                return True
            if not attempt:
                self.failed.append(FailedWrite(json.loads(body)["message"], started_at, time.time()))
            time.sleep(RETRY_PAUSE_SECONDS)
        return False

    def _watch_until_stopped(self) -> None:
        """Watch like a client-go informer: resume a watch that ends, and list again after an error."""
        version = ""
        while self._watching.is_set():
            with suppress(OSError, HTTPException), closing(self._server.connect()) as connection:
                version = (
                    self._follow_watch(connection, version) if version else self._list_configmaps(connection)
                )
            time.sleep(WRITE_PAUSE_SECONDS)

    def _list_configmaps(self, connection: HTTPSConnection) -> str:
        status, body = fetch_response(connection, CONFIGMAPS_PATH)
        if status != HTTPStatus.OK:
            return ""
        listed: dict[str, Any] = json.loads(body)
        self.watched_counts = Counter(configmap["metadata"]["name"] for configmap in listed["items"])
        self.list_count += 1
        return str(listed["metadata"]["resourceVersion"])

    def _follow_watch(self, connection: HTTPSConnection, version: str) -> str:
        for line in send_request(connection, f"{CONFIGMAPS_PATH}?watch=1&resourceVersion={version}"):
            event = json.loads(line)
            if event.get("type") != "ADDED" or not self._watching.is_set():
                return ""
            self.watched_counts[event["object"]["metadata"]["name"]] += 1
            version = event["object"]["metadata"]["resourceVersion"]
        return version
