"""Store a client's certificate files in a folder, and format the settings that refer to them."""

from __future__ import annotations

import fcntl
import math
import os
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory, mkdtemp
from urllib.parse import urlsplit

import yaml

from etcd_resize.model.formats.text import escape_text
from etcd_resize_cli.access.keys import CA_FILE, CERTIFICATE_FILE, KEY_FILE
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.terminal import formatting
from etcd_resize_cli.terminal.output import print_to_stderr

BUNDLE_FILE_NAMES = {"ETCDCTL_CACERT": CA_FILE, "ETCDCTL_CERT": CERTIFICATE_FILE, "ETCDCTL_KEY": KEY_FILE}
DEFAULT_INSTALL_PATH = Path("/etc/etcd-client")
"""The folder in which docs/guides/clients.md tells users to install the certificates."""

KeyCheck = Callable[[Mapping[str, str]], str]
"""A check of stored files that returns whose private key they contain, or an empty string if it may be replaced."""


@dataclass(frozen=True)
class FolderStore:
    """A local folder that stores a client's certificate files."""

    path: Path
    install_path: Path = DEFAULT_INSTALL_PATH
    """The folder from which the application reads the files."""
    remedy: str = f"name another folder with --folder, or move {KEY_FILE} away"
    """What the user can do if the folder has the key of another client."""
    moves_conflicts_aside: bool = False
    """Whether such a key is moved aside instead of refused. This suits only a folder that the command has chosen."""

    @contextmanager
    def reserve(self, find_key_conflict: KeyCheck) -> Iterator[None]:
        """Create the folder if necessary, and lock it against other commands during the ``with`` block.

        If ``find_key_conflict`` reports that the folder has another client's private key, raise CommandError. With
        ``moves_conflicts_aside``, move the files to a backup folder instead. Raise OSError if the folder is not
        writable. A new folder that is still empty afterwards is removed.
        """
        is_new = not self.path.exists()
        with self._create_and_lock_folder():
            try:
                TemporaryDirectory(dir=self.path).cleanup()
                if KEY_FILE in (files := self._read_files()) and (conflict := find_key_conflict(files)):
                    if not self.moves_conflicts_aside:
                        raise CommandError(f"{self.path} has {conflict}: {self.remedy}")
                    backup = self._move_files_to_backup_folder(files)
                    print_to_stderr(f"{self.path} had {conflict}. The old files are now in {backup}.")
                yield
            finally:
                if is_new and not any(self.path.iterdir()):
                    self.path.rmdir()

    @contextmanager
    def _create_and_lock_folder(self) -> Iterator[None]:
        """Create the folder, and hold an exclusive ``flock`` on it during the ``with`` block.

        The previous holder of the lock may remove the folder. In that case, the folder is created and locked again.
        """
        while True:
            self.path.mkdir(mode=0o700, parents=True, exist_ok=True)
            try:
                descriptor = os.open(self.path, os.O_RDONLY)
            except FileNotFoundError:
                continue
            try:
                fcntl.flock(descriptor, fcntl.LOCK_EX)
                if self.path.exists() and os.path.samestat(os.fstat(descriptor), self.path.stat()):
                    yield
                    return
            finally:
                os.close(descriptor)

    def _move_files_to_backup_folder(self, names: Iterable[str]) -> Path:
        """Move the named files into a new private sibling folder, and return the path of that backup folder."""
        backup = Path(mkdtemp(prefix=f"{self.path.name}.old-", dir=self.path.parent))
        for name in names:
            (self.path / name).rename(backup / name)
        return backup

    def _read_files(self) -> dict[str, str]:
        """Return the content of each certificate file that exists in the folder, by file name."""
        files = {}
        for name in BUNDLE_FILE_NAMES.values():
            with suppress(FileNotFoundError):
                files[name] = (self.path / name).read_text(encoding="utf-8", errors="replace")
        return files

    def store_files(self, files: Mapping[str, str]) -> None:
        """Write the files, and preserve the owner and mode of those that already exist.

        All files are staged before the first one is replaced, because a client may be reading them.
        """
        with TemporaryDirectory(dir=self.path) as staging:
            for name, text in files.items():
                staged_file = Path(staging, name)
                staged_file.touch(mode=0o600)
                staged_file.write_text(text, encoding="utf-8")
                with suppress(FileNotFoundError):
                    old_stat = (self.path / name).stat()
                    os.chown(staged_file, old_stat.st_uid, old_stat.st_gid)
                    staged_file.chmod(old_stat.st_mode)
            for name in files:
                Path(staging, name).replace(self.path / name)

    def __str__(self) -> str:
        copy = (
            ""
            if self.install_path == self.path
            else f". Copy them to {self.install_path} on the client's machine"
        )
        return f"The files are in {self.path}{copy}."


def format_connection_details(endpoints: str, folder: Path) -> list[str]:
    """Return a table of the endpoints and the certificate files, which any program needs in some form."""
    paths = _build_certificate_path_settings(("CA certificate", "Client certificate", "Private key"), folder)
    return formatting.format_table([("Endpoints", endpoints), *paths.items()])


def format_patroni_settings(
    endpoints: str, domain: str, folder: Path = DEFAULT_INSTALL_PATH, user: str = "", password: str = ""
) -> Iterator[str]:
    """Yield the YAML lines of the ``etcd3`` section of Patroni's configuration.

    With ``use_proxies``, Patroni starts only if its first host answers, but it tries all addresses of that host.
    The cluster's ``domain`` resolves to all members, so it comes first. It is empty if the stack has no DNS names.

    If there is a ``user`` but no ``password``, a comment takes the place of the password.
    """
    urls = [urlsplit(url) for url in endpoints.split(",")]
    hosts = [url.netloc for url in urls]
    # The endpoints are addresses for as long as a member's certificate lacks the DNS names.
    if domain and all(f".{domain}:" in host for host in hosts):
        hosts.insert(0, f"{domain}:{urls[0].port}")

    settings = {"hosts": hosts, "use_proxies": True, "protocol": urls[0].scheme}
    if user:
        settings["username"] = user
    if password:
        settings["password"] = password
    if urls[0].scheme == "https":
        settings |= _build_certificate_path_settings(("cacert", "cert", "key"), folder)

    for line in _dump_yaml_lines({"etcd3": settings}):
        if line.startswith("  hosts:"):
            yield "  # If Patroni or patronictl cannot start because the first host fails, put a healthy member first."
        yield line
    if user and not password:
        yield f"  # password: add that of {escape_text(user)}"


def format_login(user: str, password: str) -> list[str]:
    """Return the YAML lines with a user's name, and with its password unless that is empty."""
    login = {"username": user, "password": password} if password else {"username": user}
    return yaml.safe_dump(login, sort_keys=False).splitlines()


def format_kubeadm_settings(endpoints: str, folder: Path) -> list[str]:
    """Return the YAML lines of the ``etcd`` section of kubeadm's ``ClusterConfiguration``."""
    paths = _build_certificate_path_settings(("caFile", "certFile", "keyFile"), folder)
    return _dump_yaml_lines({"etcd": {"external": {"endpoints": endpoints.split(","), **paths}}})


def _build_certificate_path_settings(names: tuple[str, ...], folder: Path) -> dict[str, str]:
    """Return the paths of the CA certificate, the client certificate and the key, under these names."""
    return {name: str(folder / file) for name, file in zip(names, BUNDLE_FILE_NAMES.values(), strict=True)}


def _dump_yaml_lines(document: Mapping[str, object]) -> list[str]:
    """Serialize settings with each list on one line. The result is ASCII, so it suits a reader in any locale."""
    return yaml.safe_dump(document, default_flow_style=None, sort_keys=False, width=math.inf).splitlines()
