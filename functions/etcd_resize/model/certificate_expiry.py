"""Read the expiry of a certificate without the library ``cryptography``, which the health function lacks."""

from __future__ import annotations

import base64
import re
from datetime import UTC, datetime

_TIME = rb"(?:\x17\x0d([0-9]{12})|\x18\x0f([0-9]{14}))Z"
_VALIDITY_PATTERN = re.compile(rb"\x30[\x1e\x20\x22]" + _TIME + _TIME)
"""Matches the DER encoding of a certificate's validity, which is a sequence of two times. The years from 1950 to 2049
have only two digits (RFC 5280, section 4.1.2.5)."""


def parse_certificate_expiry(pem: str) -> float | None:
    """Return the expiry of the first certificate in seconds since the epoch, or None if it is missing or malformed."""
    body = pem.partition("-----BEGIN CERTIFICATE-----")[2].partition("-----END")[0]
    try:
        if not (match := _VALIDITY_PATTERN.search(base64.b64decode(body))):
            return None
        digits = match[4] or (b"19" if match[3] >= b"50" else b"20") + match[3]
        return datetime.strptime(digits.decode(), "%Y%m%d%H%M%S").replace(tzinfo=UTC).timestamp()
    except ValueError:
        return None
