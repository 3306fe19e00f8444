"""Extract the blocks of a PEM file, and compare certificates by content.

Tools put descriptions and private keys around the certificates, and editors change the whitespace (RFC 7468, section
2).
"""

from __future__ import annotations

import re

CERTIFICATE_LABEL = "CERTIFICATE"


def extract_blocks(text: str, label: str = CERTIFICATE_LABEL) -> list[str]:
    """Return the distinct blocks that have this label, in their order and in the strict encoding of RFC 7468.

    All other text is dropped. That includes a block which is incomplete, or which has other characters than base64.
    It also includes OpenSSL's ``TRUSTED CERTIFICATE``, whose trust settings etcd could not enforce.
    """
    boundary = f"(?:X509 )?{label}-----"  # Old versions of OpenSSL write certificates under the longer label.
    blocks = []
    for body in re.findall(rf"-----BEGIN {boundary}([A-Za-z0-9+/=\s]+)-----END {boundary}", text):
        lines = re.findall(".{1,64}", "".join(body.split()))
        blocks.append("\n".join((f"-----BEGIN {label}-----", *lines, f"-----END {label}-----\n")))
    return list(dict.fromkeys(blocks))


def normalize_blocks(text: str, label: str = CERTIFICATE_LABEL) -> str:
    """Return a PEM file that has only the blocks with this label. See ``extract_blocks``."""
    return "".join(extract_blocks(text, label))


def have_same_certificates(first: str, second: str) -> bool:
    """Return whether two PEM files have the same certificates in any order. A file without any matches nothing."""
    certificates = set(extract_blocks(first))
    return bool(certificates) and certificates == set(extract_blocks(second))
