"""Run a real Vault that stores its data in etcd."""

from __future__ import annotations

import json
import shutil
import subprocess
import threading
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest

from playground.host import tools
from playground.host.waiting import wait_until

API_PORT = 8200
REQUEST_TIMEOUT_SECONDS = 30.0
WRITE_PAUSE_SECONDS = 0.2


class VaultError(Exception):
    """Vault has responded with an error."""


def require_vault() -> str:
    """Return the path of Vault from `make vault` or from PATH, or skip the test if it is missing."""
    path = shutil.which("vault", path=tools.TOOLS_DIR / "vault/bin") or shutil.which("vault")
    return path or pytest.skip("vault is missing: install micromamba, and run make vault")


class Vault:
    """A Vault server on a loopback address. ``command_prefix`` is prepended to its command."""

    def __init__(self, folder: Path, address: str, command_prefix: Sequence[str]) -> None:
        self._folder, self._address = folder, address
        self._command = [*command_prefix, require_vault(), "server", f"-config={folder / 'vault.json'}"]
        self._process: subprocess.Popen[bytes] | None = None
        self._unseal_key = self._token = ""
        folder.mkdir()

    def configure(self, endpoints: str, bundle_folder: Path) -> None:
        """Write a configuration with high availability, and otherwise with the default settings for etcd."""
        storage = {
            "address": endpoints,
            "ha_enabled": "true",
            "tls_ca_file": str(bundle_folder / "ca.pem"),
            "tls_cert_file": str(bundle_folder / "client.pem"),
            "tls_key_file": str(bundle_folder / "client-key.pem"),
        }
        configuration = {
            "storage": {"etcd": storage},
            "listener": {"tcp": {"address": f"{self._address}:{API_PORT}", "tls_disable": True}},
            "api_addr": f"http://{self._address}:{API_PORT}",
            "disable_mlock": True,
        }
        (self._folder / "vault.json").write_text(json.dumps(configuration), encoding="utf-8")

    def start(self) -> None:
        """Start and unseal Vault, and wait until it is active. The first start also initializes it."""
        with (self._folder / "log").open("ab") as log:
            self._process = subprocess.Popen(self._command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self._wait_for_success("sys/seal-status")
        if is_new := not self._unseal_key:
            secrets = self.call_api("PUT", "sys/init", {"secret_shares": 1, "secret_threshold": 1})
            self._unseal_key, self._token = secrets["keys"][0], secrets["root_token"]
        self.call_api("PUT", "sys/unseal", {"key": self._unseal_key})
        self._wait_for_success("sys/health")
        if is_new:
            self.call_api("POST", "sys/mounts/kv", {"type": "kv"})

    def kill(self) -> None:
        """Kill Vault if it is running."""
        if self._process:
            self._process.kill()
            self._process.wait()

    def call_api(self, method: str, path: str, body: Mapping[str, Any] | None = None) -> Any:
        """Send a request with the root token, and return the parsed response. Raise VaultError for an error."""
        with closing(HTTPConnection(self._address, API_PORT, timeout=REQUEST_TIMEOUT_SECONDS)) as connection:
            connection.request(
                method, f"/v1/{path}", body and json.dumps(body), {"X-Vault-Token": self._token}
            )
            response = connection.getresponse()
            text = response.read().decode()
        if response.status not in {200, 204}:
            raise VaultError(f"{response.status} {text}")
        return json.loads(text or "{}")

    def _wait_for_success(self, path: str) -> None:
        def succeeds() -> bool:
            with suppress(OSError, VaultError):
                return bool(self.call_api("GET", path))
            return False

        wait_until(succeeds, f"Vault serves {path}, see {self._folder / 'log'}")

    @contextmanager
    def write_secrets_in_background(self) -> Iterator[tuple[list[str], list[str]]]:
        """Write secrets during the block, and yield the names of the stored ones and the errors of the others."""
        names, errors, done = list[str](), list[str](), threading.Event()

        def write_secrets() -> None:
            while not done.wait(WRITE_PAUSE_SECONDS):
                name = f"secret-{len(names)}"
                try:
                    self.call_api("POST", f"kv/{name}", {"value": name})
                except VaultError as error:
                    errors.append(str(error))
                else:
                    names.append(name)

        with ThreadPoolExecutor(1) as pool:
            writer = pool.submit(write_secrets)
            try:
                yield names, errors
            finally:
                done.set()
            writer.result()
