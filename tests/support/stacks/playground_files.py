"""Search the files of a playground for secrets."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress

from playground.client.local import Playground

FILE_CLOCK_TOLERANCE_SECONDS = 2.0
"""How far a file's timestamp may lag behind the system clock."""


def find_files_containing(playground: Playground, secrets: Collection[str], since: float) -> list[str]:
    """Return the playground's files that contain one of the secrets, including its journal, logs and machines.

    ``since`` is a time before the secrets existed, in seconds since the epoch. Older files cannot contain them and
    are not read, because the machines of earlier tests have left gigabytes of data.
    """
    needles, found = [secret.encode() for secret in secrets], []
    for path in playground.directory.rglob("*"):
        with suppress(FileNotFoundError):  # A running etcd deletes temporary files.
            if path.is_file() and path.stat().st_ctime >= since - FILE_CLOCK_TOLERANCE_SECONDS:
                content = path.read_bytes()
                if any(needle in content for needle in needles):
                    found.append(str(path))
    return found
