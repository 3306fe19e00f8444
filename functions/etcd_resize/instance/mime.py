"""Build the MIME multipart documents that cloud-init reads."""

from __future__ import annotations

import base64
import hashlib
import re

_MULTIPART_PATTERN = re.compile(
    rb"(?is)\A\s*[a-z-]+:.{0,4000}?^mime-version:|\A\s*mime-version:", re.MULTILINE
)
"""Matches the beginning of a multipart document. Other documents may have such a line further down."""
_PLAIN_ASCII_PATTERN = re.compile(rb"[\t\n -~]*")


def build_mime_part(content_type: str, text: bytes) -> bytes:
    """Wrap a document in a MIME part.

    A document with non-ASCII characters or carriage returns is encoded in base64, because cloud-init would damage
    those. For the content type text/plain, cloud-init detects the format from the first line.
    """
    if _PLAIN_ASCII_PATTERN.fullmatch(text):
        return b"Content-Type: %b\n\n%b" % (content_type.encode(), text)
    return b"Content-Type: %b\nContent-Transfer-Encoding: base64\n\n%b" % (
        content_type.encode(),
        base64.encodebytes(text),
    )


def is_multipart(base: bytes) -> bool:
    """Return whether cloud-init treats the document as a multipart document."""
    return bool(_MULTIPART_PATTERN.match(base))


def wrap_as_mime_part(base: bytes) -> bytes:
    """Wrap the user's UserData in a MIME part, without changing its content.

    A multipart document is returned as it is, because cloud-init finds nested parts.
    """
    return base if is_multipart(base) else build_mime_part("text/plain", base)


def build_multipart(*parts: bytes) -> bytes:
    """Join the parts into a MIME multipart document. The same parts always give the same bytes."""
    boundary = b"etcd-resize-" + hashlib.sha256(b"\0".join(parts)).hexdigest()[:16].encode()
    header = b'MIME-Version: 1.0\nContent-Type: multipart/mixed; boundary="%b"\n\n' % boundary
    return (
        header
        + b"".join(b"--%b\n%b\n" % (boundary, mime_part) for mime_part in parts)
        + b"--%b--\n" % boundary
    )
