"""An application with a certificate of its own: its files, and which members accept them."""

from __future__ import annotations

import stat
from contextlib import closing, suppress
from pathlib import Path

from etcd_resize.certificates.authority import CLIENT_FILES
from etcd_resize.model.membership import Credentials
from playground.load.connections import Connections, NoAnswerError
from playground.load.world import World
from tests.support.desk import Desk


def files_of(desk: Desk, name: str) -> Credentials:
    """What the command has written into the default folder of a client."""
    (folder,) = desk.settings.rglob(f"clients/{name}")
    modes = {path.name: stat.S_IMODE(path.stat().st_mode) for path in (folder, *folder.iterdir())}
    assert modes == {name: 0o700, **dict.fromkeys(CLIENT_FILES, 0o600)}
    return in_folder(folder)


def in_folder(folder: Path) -> Credentials:
    """The three files of a client."""
    return Credentials(*((folder / file).read_text() for file in CLIENT_FILES))


def writes(connections: Connections, world: World) -> list[bool]:
    """Whether a write succeeds, through each member that runs."""

    def through(url: str) -> bool:
        with suppress(NoAnswerError):
            connections.put(url, b"/service/orders/key", b"value", 10)
            return True
        return False

    return [*map(through, world.endpoints)]


def accepted(shown: Credentials, world: World) -> list[bool]:
    """The same with new connections."""
    with closing(Connections(lambda: shown)) as connections:
        return writes(connections, world)
