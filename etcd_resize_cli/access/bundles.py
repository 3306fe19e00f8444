"""Where the files of a client go, a folder or a secret, and the settings that name them."""

from __future__ import annotations

import fcntl
import json
import os
import shlex
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from urllib.parse import urlsplit

from etcd_resize_cli.problem import Failed

FILES = {"ETCDCTL_CACERT": "ca.pem", "ETCDCTL_CERT": "client.pem", "ETCDCTL_KEY": "client-key.pem"}
BUNDLE = Path("/etc/etcd-client")
"""Where docs/clients.md puts the certificates."""
OWNER = "client"
"""The key in a secret's JSON that says whose files it has."""


@dataclass(frozen=True)
class Folder:
    """A folder on this machine."""

    path: Path
    installed: Path = BUNDLE
    """Where the application reads the files."""

    @contextmanager
    def reserved(self) -> Iterator[None]:
        """Raises OSError if nothing can be stored. Another command for this folder waits until the end."""
        is_new = not self.path.exists()
        self.path.mkdir(mode=0o700, parents=True, exist_ok=True)
        TemporaryDirectory(dir=self.path).cleanup()
        folder = os.open(self.path, os.O_RDONLY)
        try:
            fcntl.flock(folder, fcntl.LOCK_EX)
            yield
        finally:
            if is_new and not any(self.path.iterdir()):
                self.path.rmdir()
            os.close(folder)

    def store(self, files: Mapping[str, str]) -> None:
        """Write all files before one is replaced, because a client may be reading them. Owner and mode stay."""
        with TemporaryDirectory(dir=self.path) as staging:
            for name, text in files.items():
                new = Path(staging, name)
                new.touch(mode=0o600)
                new.write_text(text, encoding="utf-8")
                with suppress(FileNotFoundError):
                    old = (self.path / name).stat()
                    os.chown(new, old.st_uid, old.st_gid)
                    new.chmod(old.st_mode)
            for name in files:
                Path(staging, name).replace(self.path / name)

    def __str__(self) -> str:
        copy = (
            "" if self.installed == self.path else f". Copy them to {self.installed} on the client's machine"
        )
        return f"The files are in {self.path}{copy}."


@dataclass(frozen=True)
class Secret:
    """A secret in Secrets Manager: JSON with a text for each file."""

    manager: Any
    name: str
    owner: str
    """The stack and the client."""
    installed: Path = BUNDLE

    @contextmanager
    def reserved(self) -> Iterator[None]:
        """Raises Failed if the secret has something else. One that is created here is deleted after an error."""
        if self._content() is not None:
            yield
            return
        self.manager.create_secret(Name=self.name, SecretString=json.dumps({OWNER: self.owner}))
        try:
            yield
        except BaseException:
            if self._content() == {OWNER: self.owner}:  # another command may have stored its files
                self.manager.delete_secret(SecretId=self.name, ForceDeleteWithoutRecovery=True)
            raise

    def store(self, files: Mapping[str, str]) -> None:
        """Its other keys stay, such as the password."""
        content = {**(self._content() or {}), **files}
        self.manager.put_secret_value(SecretId=self.name, SecretString=json.dumps(content))

    def _content(self) -> dict[str, str] | None:
        try:
            text = self.manager.get_secret_value(SecretId=self.name).get("SecretString", "")
        except self.manager.exceptions.ResourceNotFoundException:
            return None
        with suppress(ValueError):
            if isinstance(content := json.loads(text), dict) and content.get(OWNER) == self.owner:
                return content
        raise Failed(f"the secret {self.name} exists, and is not that of this client: choose another name")

    def __str__(self) -> str:
        read = f"get-secret-value --secret-id {shlex.quote(self.name)} --query SecretString --output text"
        write = f"""printf %s "$json" | jq -j --arg file $file '.[$file]' > {self.installed}/$file"""
        return (
            f"The files are in the secret {self.name}. This installs them on the client's machine:\n(umask 077;"
            f" json=$(aws secretsmanager {read}) && for file in {' '.join(FILES.values())}; do {write}; done)"
        )


def patroni(endpoints: str, folder: Path = BUNDLE, user: str = "", password: str = "") -> Iterator[str]:
    """The settings of Patroni, as in docs/clients.md. ``password``: empty if it is in a secret."""
    urls = [urlsplit(url) for url in endpoints.split(",")]
    yield "etcd3:"
    yield f"  hosts: [{', '.join(url.netloc for url in urls)}]"
    yield "  use_proxies: true"
    yield f"  protocol: {urls[0].scheme}"
    if user:
        yield f"  username: {user}"
    if password:
        yield f"  password: {password}"
    if urls[0].scheme == "https":
        yield from _paths("  ", ("cacert", "cert", "key"), folder)


def kubeadm(endpoints: str, folder: Path) -> Iterator[str]:
    """The settings in kubeadm's ``ClusterConfiguration``."""
    yield "etcd:"
    yield "  external:"
    yield f"    endpoints: {json.dumps(endpoints.split(','))}"
    yield from _paths("    ", ("caFile", "certFile", "keyFile"), folder)


def _paths(indent: str, settings: tuple[str, ...], folder: Path) -> Iterator[str]:
    for setting, file in zip(settings, FILES.values(), strict=True):
        yield f"{indent}{setting}: {folder / file}"
