"""A real kube-apiserver with the configuration of docs/kubernetes.md, and clients that write to it and watch it."""

from __future__ import annotations

import json
import os
import shutil
import ssl
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import closing, suppress
from http import HTTPStatus
from http.client import HTTPException, HTTPResponse, HTTPSConnection
from itertools import count
from pathlib import Path
from typing import Any, Self

import pytest
import yaml

from playground.host import tools
from playground.host.waiting import wait_until

CONFIGMAPS = "/api/v1/namespaces/default/configmaps"
IN_ETCD = "/registry/configmaps/default/"
PORT = 6443
TOKEN = "of-the-test"  # noqa: S105 - for a server at a loopback address
COMPACTION_SECONDS = 15
"""Kubernetes compacts every five minutes, to the revision of its compaction before."""
PATIENCE = 180.0
ATTEMPTS, PAUSE_SECONDS = 4, 1.0
"""The retries of the page."""
WRITERS, WRITE_PAUSE_SECONDS = 3, 0.05


def program(name: str) -> str:
    """A program of `make kubernetes`, or else of the PATH. If there is none, the test is skipped."""
    path = shutil.which(name, path=tools.TOOLS / "kubernetes/bin") or shutil.which(name)
    return path or pytest.skip(f"{name} is missing: install micromamba, and run make kubernetes")


def etcd_flags(configuration: str, folder: Path) -> list[str]:
    """The flags for etcd that the real kubeadm gives kube-apiserver with this ``ClusterConfiguration``."""
    kubeadm = program("kubeadm")
    version = subprocess.run([kubeadm, "version", "-o", "short"], capture_output=True, text=True, check=True)
    # without these, kubeadm would ask the internet for the newest version, and look for a container runtime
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
    return [word for word in container["command"] if word.startswith("--etcd-")]


class ApiServer:
    """kube-apiserver at a loopback address, without a kubelet. ``before`` is the beginning of its command."""

    def __init__(self, configuration: str, folder: Path, address: str, before: Sequence[str]) -> None:
        folder.mkdir()
        self._folder, self._address, self._before = folder, address, before
        self._flags = etcd_flags(configuration, folder)
        self._process: subprocess.Popen[bytes] | None = None
        (folder / "tokens").write_text(f"{TOKEN},admin,1,system:masters\n", encoding="utf-8")
        subject = ["-subj", "/CN=kubernetes", "-addext", f"subjectAltName=IP:{address}"]
        request = ["openssl", "req", "-x509", "-nodes", "-newkey", "rsa:2048", *subject]
        subprocess.run(
            [*request, "-keyout", "key", "-out", "crt"], cwd=folder, capture_output=True, check=True
        )
        self._tls = ssl.create_default_context(cafile=folder / "crt")

    def start(self) -> None:
        """Start it, or start it again, and wait until it is ready."""
        self.end()
        flags = {
            "bind-address": self._address,
            "advertise-address": self._address,
            "endpoint-reconciler-type": "none",  # the others refuse a loopback address
            "tls-cert-file": "crt",
            "tls-private-key-file": "key",
            "token-auth-file": "tokens",
            "service-account-issuer": "test",
            "service-account-key-file": "key",
            "service-account-signing-key-file": "key",
            "service-cluster-ip-range": "10.96.0.0/24",
            "etcd-compaction-interval": f"{COMPACTION_SECONDS}s",
        }
        command = [program("kube-apiserver"), *self._flags, *(f"--{name}={flags[name]}" for name in flags)]
        with (self._folder / "log").open("ab") as log:
            self._process = subprocess.Popen(
                [*self._before, *command], cwd=self._folder, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        wait_until(self._is_ready, f"kube-apiserver is ready, see {self._folder}/log", PATIENCE)

    def _is_ready(self) -> bool:
        assert self._process
        assert self._process.poll() is None, self.log[-2000:]
        with suppress(OSError), closing(self.connect()) as connection:
            return all(
                ask(connection, path)[0] == HTTPStatus.OK
                for path in ("/api/v1/namespaces/default", "/readyz")
            )
        return False

    def end(self) -> None:
        if self._process:
            self._process.kill()
            self._process.wait()

    def connect(self) -> HTTPSConnection:
        return HTTPSConnection(self._address, PORT, timeout=PATIENCE, context=self._tls)

    @property
    def log(self) -> str:
        return (self._folder / "log").read_text(encoding="utf-8", errors="replace")

    @property
    def compacted_watches(self) -> int:
        """How often etcd has told one of its watches that the revision to go on from is compacted."""
        return self.log.count("watch chan error: etcdserver: mvcc: required revision has been compacted")

    def stored(self) -> set[str]:
        """The names of the ConfigMaps that etcd has, as etcdctl reads them with the files of kube-apiserver."""
        own = dict(flag.removeprefix("--etcd-").split("=", 1) for flag in self._flags)
        names = {"endpoints": "servers", "cacert": "cafile", "cert": "certfile", "key": "keyfile"}
        etcdctl = [
            tools.etcd().with_name("etcdctl"),
            *(f"--{flag}={own[name]}" for flag, name in names.items()),
        ]
        command = [
            *self._before,
            *etcdctl,
            "--command-timeout=60s",
            "get",
            "--prefix",
            "--keys-only",
            IN_ETCD,
        ]
        keys = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout.split()
        return {key.removeprefix(IN_ETCD) for key in keys}


def send(connection: HTTPSConnection, path: str, body: object = None) -> HTTPResponse:
    headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": "application/json"}
    connection.request("POST" if body else "GET", path, json.dumps(body) if body else None, headers)
    return connection.getresponse()


def ask(connection: HTTPSConnection, path: str, body: object = None) -> tuple[int, bytes]:
    response = send(connection, path, body)
    return response.status, response.read()


class Traffic:
    """During its block, ``WRITERS`` clients create ConfigMaps, and another one keeps a copy of all by a watch."""

    def __init__(self, server: ApiServer, prefix: str) -> None:
        self._server, self._names = server, map(f"{prefix}-{{}}".format, count())
        self.acknowledged: list[str] = []
        self.failed: list[str] = []
        """The error of each write whose first attempt has failed."""
        self.given_up: list[str] = []
        """The writes that have failed with the retries of the page."""
        self.longest = 0.0
        """Seconds of the slowest write, with its retries."""
        self.seen = Counter[str]()
        """How often the watcher has heard of each name, since its last list."""
        self.lists = 0
        """The watcher lists at its start, and whenever Kubernetes cannot continue its watch."""
        self._writing, self._watching = threading.Event(), threading.Event()
        self._writers = [threading.Thread(target=self._write, daemon=True) for _ in range(WRITERS)]
        self._watcher = threading.Thread(target=self._watch, daemon=True)

    def __enter__(self) -> Self:
        self._watching.set()
        self._watcher.start()
        wait_until(lambda: self.lists, "the watcher has its list", PATIENCE)
        self._writing.set()
        for writer in self._writers:
            writer.start()
        self.go_on()
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        try:
            if not failure:
                self.go_on()
            self._writing.clear()
            for writer in self._writers:
                writer.join()
            if not failure:
                stored = self._server.stored()
                wait_until(lambda: set(self.seen) == stored, "the watcher has what etcd has", PATIENCE)
        finally:
            self._writing.clear()
            self._watching.clear()

    def go_on(self) -> None:
        """Wait until more writes are acknowledged."""
        goal = len(self.acknowledged) + 10 * WRITERS
        wait_until(lambda: len(self.acknowledged) >= goal, "Kubernetes takes writes", PATIENCE)

    def __str__(self) -> str:
        return (
            f"{len(self.acknowledged)} acknowledged, {len(self.failed)} failed at first, {len(self.given_up)} with"
            f" retries, longest {self.longest:.1f} s, {self.lists - 1} new lists {dict(Counter(self.failed))}"
        )

    def _write(self) -> None:
        with closing(self._server.connect()) as connection:
            while self._writing.is_set():
                name, begin = next(self._names), time.monotonic()
                (self.acknowledged if self._create(connection, name) else self.given_up).append(name)
                self.longest = max(self.longest, time.monotonic() - begin)
                time.sleep(WRITE_PAUSE_SECONDS)

    def _create(self, connection: HTTPSConnection, name: str) -> bool:
        for attempt in range(ATTEMPTS):
            try:
                status, answer = ask(connection, CONFIGMAPS, {"metadata": {"name": name}})
            except (OSError, HTTPException) as problem:
                connection.close()
                status, answer = 0, json.dumps({"message": repr(problem)}).encode()
            if status == HTTPStatus.CREATED or (attempt and status == HTTPStatus.CONFLICT):
                return True
            if not attempt:
                self.failed.append(json.loads(answer)["message"])
            time.sleep(PAUSE_SECONDS)
        return False

    def _watch(self) -> None:
        """As an informer of client-go: it continues a watch that ends, and lists again after an error."""
        version = ""
        while self._watching.is_set():
            with suppress(OSError, HTTPException), closing(self._server.connect()) as connection:
                version = self._follow(connection, version) if version else self._list(connection)
            time.sleep(WRITE_PAUSE_SECONDS)

    def _list(self, connection: HTTPSConnection) -> str:
        status, answer = ask(connection, CONFIGMAPS)
        if status != HTTPStatus.OK:
            return ""
        listed: dict[str, Any] = json.loads(answer)
        self.seen = Counter(configmap["metadata"]["name"] for configmap in listed["items"])
        self.lists += 1
        return str(listed["metadata"]["resourceVersion"])

    def _follow(self, connection: HTTPSConnection, version: str) -> str:
        for line in send(connection, f"{CONFIGMAPS}?watch=1&resourceVersion={version}"):
            event = json.loads(line)
            if event.get("type") != "ADDED" or not self._watching.is_set():
                return ""
            self.seen[event["object"]["metadata"]["name"]] += 1
            version = event["object"]["metadata"]["resourceVersion"]
        return version
