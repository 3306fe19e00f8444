"""Identify the certificate that a stored private key belongs to. This module does no I/O.

The command does not depend on ``cryptography``, so this module reads the few DER fields that it needs itself (RFC 5280,
section 4.1). It verifies no signature: the result guards against mistakes, and grants no access.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Mapping
from dataclasses import dataclass

from etcd_resize.model.formats import der

CA_FILE = "ca.pem"
CERTIFICATE_FILE = "client.pem"
KEY_FILE = "client-key.pem"

_PEM_BLOCK_PATTERN = re.compile(r"-----BEGIN ([A-Z ]+)-----([^-]+)-----END \1-----")
_ORGANIZATION = b"\x55\x04\x0a"
_COMMON_NAME = b"\x55\x04\x03"
_SHARED_SUBJECTS = ([(_ORGANIZATION, b"client")], [(_COMMON_NAME, b"client")])
"""The subject of the shared bundle is ``O=client``. A bundle stored up to release 0.4 has ``CN=client``."""


@dataclass(frozen=True)
class Certificate:
    """The fields of a certificate that tell which client it was issued to."""

    serial: str
    """In hexadecimal, as ``etcd-resize client list`` prints it."""
    is_shared: bool
    """Whether it is the certificate of a shared bundle, of any stack."""


def find_certificate_of_private_key(files: Mapping[str, str]) -> Certificate | None:
    """Return the serial number and kind of the certificate that matches the private key in a client's files.

    Return None if a file is missing or malformed, or if the certificate is for another key.
    """
    try:
        (certificate, *_) = _decode_pem(files.get(CERTIFICATE_FILE, ""), "CERTIFICATE")
        (private_key,) = _decode_pem(files.get(KEY_FILE, ""), "PRIVATE KEY")
        (envelope,) = der.split_contents(certificate)
        signed_part, _algorithm, _signature = der.split_contents(envelope)
        _version, serial, _algorithm, _issuer, _validity, subject, key_info, *_ = der.split_contents(
            signed_part
        )
        _algorithm, public_key = der.split_contents(key_info)
        attributes = [
            tuple(der.split_contents(pair))
            for part in der.split_contents(subject)
            for pair in der.split_contents(part)
        ]
    except ValueError:
        return None

    # The functions generate elliptic curve keys, whose encoding ends with the public key.
    if not public_key or not private_key.endswith(public_key):
        return None
    return Certificate(f"{int.from_bytes(serial, 'big'):x}", attributes in _SHARED_SUBJECTS)


def _decode_pem(text: str, label: str) -> list[bytes]:
    """Decode the PEM blocks whose label ends with ``label``."""
    return [base64.b64decode(body) for name, body in _PEM_BLOCK_PATTERN.findall(text) if name.endswith(label)]
