"""Read an application's own client certificate, and check which members accept it."""

from __future__ import annotations

import stat
from contextlib import closing, suppress
from pathlib import Path

from etcd_resize.certificates.authority import CLIENT_BUNDLE_FILES
from etcd_resize.model.credentials import Credentials
from playground.load.connections import Connections, NoResponseError
from playground.load.world import World
from tests.support.checkout.doc_shell import DocShell


def read_issued_credentials(shell: DocShell, name: str) -> Credentials:
    """Read the files that the command wrote into a client's default folder, and assert that they are private."""
    (folder,) = shell.config_folder.rglob(f"clients/{name}")
    modes = {path.name: stat.S_IMODE(path.stat().st_mode) for path in (folder, *folder.iterdir())}
    assert modes == {name: 0o700, **dict.fromkeys(CLIENT_BUNDLE_FILES, 0o600)}
    return read_credentials(folder)


def read_credentials(folder: Path) -> Credentials:
    """Read a client's CA certificate, certificate and key from a folder."""
    return Credentials(*((folder / file).read_text() for file in CLIENT_BUNDLE_FILES))


def try_write_to_each_member(connections: Connections, world: World) -> list[bool]:
    """Return for each running member whether a write through it succeeds."""

    def try_write(url: str) -> bool:
        with suppress(NoResponseError):
            connections.put(url, b"/service/orders/key", b"value", 10)
            return True
        return False

    return [*map(try_write, world.endpoints)]


def try_credentials_on_each_member(credentials: Credentials, world: World) -> list[bool]:
    """Return for each running member whether it accepts a write over a new connection with these credentials."""
    with closing(Connections(lambda: credentials)) as connections:
        return try_write_to_each_member(connections, world)
