"""Split DER, the binary encoding of certificates. The command and the health function lack ``cryptography``.

All functions raise ValueError if the data is malformed.
"""

from __future__ import annotations

from collections.abc import Iterator

_LONG_LENGTH_FLAG = 0x80
"""If this bit is set in the first length byte, the other bits count the length bytes that follow."""


def split_elements(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the tag and the content of each consecutive element."""
    while data:
        tag, length = data[:2]
        data = data[2:]
        start = 0
        if length >= _LONG_LENGTH_FLAG:
            start = length - _LONG_LENGTH_FLAG
            length = int.from_bytes(data[:start])
        if start + length > len(data):
            raise ValueError("a DER element is truncated")
        yield tag, data[start : start + length]
        data = data[start + length :]


def split_contents(data: bytes) -> list[bytes]:
    """Return the contents of consecutive elements, without their tags."""
    return [content for _, content in split_elements(data)]


def unwrap_sequence(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Return the elements of the only sequence in ``data``."""
    (content,) = split_contents(data)
    return split_elements(content)
