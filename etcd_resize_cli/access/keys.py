"""Identify the certificate that a stored private key belongs to. This module does no I/O.

It verifies no signature: the result guards against mistakes, and grants no access.
"""

from __future__ import annotations

import re
import warnings
from collections.abc import Mapping
from dataclasses import dataclass

from etcd_resize.model.certificates.certificate_fields import load_certificate
from etcd_resize.model.certificates.pem import extract_blocks

CA_FILE = "ca.pem"
CERTIFICATE_FILE = "client.pem"
KEY_FILE = "client-key.pem"

_KEY_HEADER_PATTERN = re.compile("-----BEGIN [A-Z ]*PRIVATE KEY-----")
_SHARED_SUBJECTS = ("O=client", "CN=client")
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

    Return None if a file is missing or malformed, if the certificate is for another key, or if the files are not of
    the kind that the functions issue. Other tools also name a certificate ``CN=client``, and its key must be kept.
    """
    from cryptography import exceptions, x509  # noqa: PLC0415 - The import is slow, and few commands need it.
    from cryptography.hazmat.primitives.asymmetric import ec  # noqa: PLC0415
    from cryptography.hazmat.primitives.serialization import load_pem_private_key  # noqa: PLC0415

    key_file = files.get(KEY_FILE, "")
    keys = extract_blocks(key_file, "PRIVATE KEY") or extract_blocks(key_file, "EC PRIVATE KEY")
    if not keys or len(_KEY_HEADER_PATTERN.findall(key_file)) > 1:
        return None

    # The library warns of flaws in the certificates of other tools, such as the serial number 0.
    with warnings.catch_warnings(action="ignore"):
        certificate = load_certificate(files.get(CERTIFICATE_FILE, ""))
        if not certificate or certificate.version != x509.Version.v3:
            return None

        try:
            key = load_pem_private_key(keys[0].encode(), password=None).public_key()
            if not isinstance(key, ec.EllipticCurvePublicKey) or key != certificate.public_key():
                return None
            is_shared = certificate.subject.rfc4514_string() in _SHARED_SUBJECTS
        except (TypeError, ValueError, exceptions.UnsupportedAlgorithm):
            return None
        return Certificate(f"{certificate.serial_number:x}", is_shared)
