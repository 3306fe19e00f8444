"""Read the small files that a user names, without running out of memory if one is a snapshot or a device."""

from __future__ import annotations

import errno
from pathlib import Path

MAX_FILE_BYTES = 1024 * 1024
"""The default limit, which is far more than any configuration, certificate or UserData needs."""


def read_small_file(file: Path, max_bytes: int = MAX_FILE_BYTES) -> bytes:
    """Return the content of a file or a pipe. Raise OSError if it is unreadable, or has more than ``max_bytes``."""
    with file.open("rb") as stream:
        content = stream.read(max_bytes + 1)
    if len(content) > max_bytes:
        raise OSError(errno.EFBIG, f"it has more than {max_bytes:,} bytes: choose a smaller file", str(file))
    return content
