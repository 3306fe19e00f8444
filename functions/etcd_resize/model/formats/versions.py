"""Parse the version numbers of etcd and the release numbers of etcd-resize, so that they can be compared.

As text, ``0.10.0`` would sort before ``0.9.0``.
"""

from __future__ import annotations

import re
from typing import TypeAlias

Version: TypeAlias = tuple[int, int, int]

_VERSION_PATTERN = re.compile(r"(?<![0-9.])v?([0-9]+)\.([0-9]+)\.([0-9]+)")


def parse_version(text: str) -> Version | None:
    """Parse a version such as ``3.5.16``. Return None if the text does not start with a version."""
    match = _VERSION_PATTERN.match(text)
    return (int(match[1]), int(match[2]), int(match[3])) if match else None


def parse_minor_version(text: str) -> tuple[int, int] | None:
    """Parse a version such as ``3.5.16`` into ``(3, 5)``. Return None if the text does not start with a version."""
    version = parse_version(text)
    return version[:2] if version else None


def parse_release_number(text: str) -> tuple[int, ...]:
    """Parse a release of etcd-resize, such as ``0.10.0``, and ignore a suffix such as ``-rc1``.

    Early releases did not record their number, so an empty text sorts before every release. Raise ValueError if the
    text is no number.
    """
    return tuple(map(int, re.split("[-+]", text)[0].split("."))) if text else ()
