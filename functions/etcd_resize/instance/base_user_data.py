"""Decode the user's ``BaseUserData``, which may be compressed, in base64, or both."""

from __future__ import annotations

import base64
import codecs
import re
import zlib

from etcd_resize.model.formats.text import decode_text

MAX_DOCUMENT_BYTES = 65_536
"""The maximum size after decompression. It is four times EC2's limit, and small enough to be parsed within a second."""
_GENERATED_DOCUMENT_PROBLEM = (
    "is the UserData of an instance that a stack made: pass your own document instead"
)
GENERATED_DOCUMENT_MESSAGE = f"BaseUserData {_GENERATED_DOCUMENT_PROBLEM}"
"""The error message, in every dialect, for a document that already contains the stack's own units."""
SCRIPT_MARKER = "# This part is of etcd-resize."
"""A comment in the stack's script, by which the generated UserData of an instance is recognized."""
GENERATED_PATTERN = re.compile(
    rf"^{SCRIPT_MARKER}|/etcd-talk\.socket\b|^content-type: text/x-etcd-resize", re.IGNORECASE | re.MULTILINE
)
_COMMENT_PATTERN = re.compile(r"^[ \t]*[#;](?!!|cloud-).*\n?", re.MULTILINE)
GZIP_MAGIC = b"\x1f\x8b"
_BASE64_PATTERN = re.compile(rb"[A-Za-z0-9+/\s]{8,}={0,2}\s*")
_PREAMBLE_PATTERN = re.compile(rb"\A\s*(?:---\s*(?=#cloud-config))?")
"""Matches the meaningless text that may precede a document."""
_DESCRIBE_ATTRIBUTE_PATTERN = re.compile(rb"\s*\{\s*\"(?:InstanceId\"\s*:[^{]*,\s*\")?UserData\"\s*:")
_DOCUMENT_PREFIXES = (
    b"#",
    b"{",
    b"content-type:",
    b"mime-version:",
    GZIP_MAGIC,
    codecs.BOM_UTF8,
    codecs.BOM_UTF16_LE,
    codecs.BOM_UTF16_BE,
)
"""The ways in which a document can begin. Text that decodes from base64 to anything else is not an encoded document."""


def decode_document(data: bytes) -> bytes:
    """Convert the user's UserData into plain UTF-8, by undoing any gzip compression and base64 encoding.

    A byte order mark, blank lines and a ``---`` at the start are removed. No reader of UserData needs them, and
    most readers fail on them. Raises ValueError if the document is too large or is not UTF-8. The message has no
    subject, such as "is damaged gzip", so that the caller can put the document's name first.
    """
    for _ in range(3):
        unpacked = gunzip(data) if data.startswith(GZIP_MAGIC) else _decode_if_base64(data)
        if unpacked == data:
            break
        data = unpacked

    if _DESCRIBE_ATTRIBUTE_PATTERN.match(data):
        raise ValueError("is the output of describe-instance-attribute: pass only its UserData.Value")
    if len(data) > MAX_DOCUMENT_BYTES:
        # The stack's own part alone exceeds the limit, so the validators would never see it.
        if GENERATED_PATTERN.search(data[:MAX_DOCUMENT_BYTES].decode(errors="replace")):
            raise ValueError(_GENERATED_DOCUMENT_PROBLEM)
        raise ValueError(f"must have at most {MAX_DOCUMENT_BYTES} bytes when it is unpacked")

    data = decode_text(data).encode()
    if b"\n" not in data:
        data = data.replace(b"\r", b"\n")  # Classic Mac OS ended lines with a carriage return.
    stripped = _PREAMBLE_PATTERN.sub(b"", data)
    return data if stripped.startswith(b"{") else stripped


def _decode_if_base64(data: bytes) -> bytes:
    """Decode ``data`` if it is UserData in base64, and otherwise return it unchanged.

    EC2 shows UserData in base64, so users often pass it in that form.
    """
    if not _BASE64_PATTERN.fullmatch(data):
        return data
    try:
        decoded = base64.b64decode(b"".join(data.split()), validate=True)
    except ValueError:  # This includes binascii.Error.
        return data
    return decoded if decoded.lstrip().lower().startswith(_DOCUMENT_PREFIXES) else data


def gunzip(data: bytes) -> bytes:
    """Decompress gzip data, and stop as soon as the output exceeds ``MAX_DOCUMENT_BYTES``.

    The result then has one byte more than the limit, so that the caller can refuse it. Raises ValueError if the
    data is damaged.
    """
    decompressor = zlib.decompressobj(wbits=31)
    try:
        unpacked = decompressor.decompress(data, MAX_DOCUMENT_BYTES + 1)
    except zlib.error as error:
        raise ValueError(f"is damaged gzip: {error}") from error
    if len(unpacked) <= MAX_DOCUMENT_BYTES and not decompressor.eof:
        raise ValueError("is damaged gzip: it is truncated")
    return unpacked


def strip_comments_and_join_continued_lines(base: bytes) -> str:
    """Return the user's UserData without comment lines, and with backslash-continued lines joined.

    The stack searches this text for etcd settings, proxies and packages.
    """
    return re.sub(r"\\\r?\n", " ", _COMMENT_PATTERN.sub("", base.decode(errors="replace")))
