"""Load a cluster's certificate authorities. ``importing``, ``issuing`` and ``revocation`` work with them.

The bucket contains these documents under ``<cluster>/pki/``:

- ``authority``: the CAs, with the only copy of their private keys.
- ``function``: the function's own certificate.
- ``renewed``: the serial number and expiry of each renewed member certificate.
- ``revoked``: the revoked serial numbers, and how long each stays on the revocation list.

The shared client bundle is stored under ``<cluster>/client/``. docs/reference/security.md describes who can read each
document.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from functools import cached_property
from typing import Any

from etcd_resize.aws.bucket.keys import KeyStore
from etcd_resize.certificates.lazy_import import pki
from etcd_resize.cloudformation.properties import TlsSettings
from etcd_resize.errors import InvalidRequest, Refused
from etcd_resize.model.plan import Clock
from etcd_resize.model.specs import CA_FILE
from etcd_resize.planning.access.clients import format_date
from etcd_resize.planning.health.authorities import EXPIRED_CA_HELP

CA_DOCUMENT = "pki/authority"
FUNCTION_DOCUMENT = "pki/function"
REVOKED_DOCUMENT = "pki/revoked"
RENEWED_DOCUMENT = "pki/renewed"
OWN_CA_HELP = "docs/guides/tls.md#use-your-own-ca"
CLIENT_BUNDLE_PREFIX = "client"
CLIENT_BUNDLE_FILES = (CA_FILE, "client.pem", "client-key.pem")


class CertificateAuthority:
    """The CAs of one cluster, for use during one event.

    ``tls_settings`` determines whether the stack's own CA signs, or the CA of an existing cluster.
    """

    def __init__(self, key_store: KeyStore, clock: Clock, cluster: str, tls_settings: TlsSettings) -> None:
        self.key_store = key_store
        self.clock = clock
        self.cluster = cluster
        self.tls_settings = tls_settings
        self.location = tls_settings.adopted_ca_location or f"{cluster}/{CA_DOCUMENT}"

    def check_can_sign(self) -> None:
        """Raise Refused if the CA is missing or invalid, or has expired."""
        _ = self.signing_ca  # Loading the CA validates it.

    def has_signed(self, certificate_pem: str) -> bool:
        """Return whether the CA that signs new certificates has also signed this one."""
        return pki.is_issued_by(self.signing_ca, certificate_pem)

    @property
    def trusted_ca_numbers(self) -> tuple[int, ...]:
        """Return the numbers of the CAs that the members trust. The first CA signs the certificates."""
        return tuple(self.document.get("trusted", self.tls_settings.authorities))

    def sign_message(self, message: bytes) -> bytes:
        """Sign a command for an instance's agent with the CA's private key."""
        return pki.sign_message(self.signing_ca.key, message)

    def get_ca_bundle(self) -> str:
        """Return the certificates of all CAs that the members trust, as one PEM bundle."""
        return "".join(sorted(authority.certificate for authority in self.trusted_authorities))

    def build_strict_tls_verification_warning(self) -> str:
        """Return a warning if clients with strict X.509 verification would reject this CA, or else an empty string."""
        missing_extensions = pki.find_missing_strict_extensions(self.signing_ca.certificate)
        if not missing_extensions:
            return ""
        return (
            f"clients on Python 3.13 or later refuse the members, because the certificate authority lacks"
            f" {', '.join(missing_extensions)}: issue its certificate again with the same key,"
            " see docs/guides/migrating.md#clients-on-python-313"
        )

    def build_signed_ca_bundle(self) -> str:
        """Return the trusted CA certificates in PEM, followed by a signed proof that they are authentic.

        The proof, called a voucher, is a certificate that contains the hash of the CA bundle. A CA that the
        members' instances already trust signs the voucher, so that they accept the new bundle. The PEM blocks are
        labelled ``AUTHORITY`` and ``VOUCHER``.
        """
        bundle = self.get_ca_bundle()
        voucher = pki.sign_ca_bundle(self.signing_ca, bundle, self.clock.time())
        return bundle.replace("CERTIFICATE", "AUTHORITY") + voucher.replace("CERTIFICATE", "VOUCHER")

    def get_peer_common_name(self) -> str:
        """Return the common name that the members require in the certificates of their peers.

        Return an empty string, which allows any name, if the stack uses the CA of an existing cluster.
        """
        return "" if self.tls_settings.adopted_ca_location else pki.build_peer_common_name(self.cluster)

    def read_pki_document(self, name: str) -> dict[str, Any]:
        """Read one of the cluster's JSON documents, which is empty if it has never been written."""
        return dict(json.loads(self.key_store.read_pki_object(self.cluster, name) or "{}"))

    @property
    def signing_ca(self) -> pki.CaKeyPair:
        """Return the CA that signs new certificates."""
        return self.trusted_authorities[0]

    @cached_property
    def document(self) -> Mapping[str, Any]:
        """Return the stored CA document. It is read once per event, because each joining member needs it twice."""
        adopted = (
            self.key_store.read_object_from_other_bucket(self.tls_settings.adopted_ca_location)
            if self.tls_settings.adopted_ca_location
            else None
        )
        return parse_ca_document(
            self.location, adopted or self.key_store.read_pki_object(self.cluster, CA_DOCUMENT)
        )

    @cached_property
    def trusted_authorities(self) -> list[pki.CaKeyPair]:
        """Return the CAs that the members trust. The first CA signs the certificates."""
        return self.load_authorities(self.location, self.document)

    def load_authorities(self, location: str, document: Mapping[str, Any]) -> list[pki.CaKeyPair]:
        """Load the trusted CAs from a document. Raise Refused if one is invalid, or if the first one has expired.

        Only the first CA signs. Another one may have expired, and the members then reject its certificates.
        """
        additional = [document["authorities"][str(number)] for number in document.get("trusted", [])[1:]]
        authorities = [deserialize_ca(location, record) for record in (document, *additional)]
        if (expires := pki.parse_certificate(authorities[0].certificate).expires) <= self.clock.time():
            raise Refused(
                f"the certificate authority at {location} expired on {format_date(expires)}",
                f"see {EXPIRED_CA_HELP}",
            )
        return authorities


def deserialize_ca(location: str, record: Mapping[str, Any]) -> pki.CaKeyPair:
    """Parse one CA of the document at ``location``. Raise Refused if it is invalid."""
    try:
        return pki.load_ca(record.get("certificate"), record.get("key"), record.get("crl"))
    except InvalidRequest as problem:
        raise Refused(
            f"the certificate authority at {location} cannot be used: {problem}", f"see {OWN_CA_HELP}"
        ) from problem


def parse_ca_document(location: str, stored: bytes | None) -> Mapping[str, Any]:
    """Parse a CA document. Raise Refused if it is missing, or if it is not a JSON object."""
    if stored is None:
        raise Refused(
            f"there is no certificate authority at {location}",
            "set ExistingTlsBucketKey to that of the existing cluster, or Tls=off if it has no TLS",
        )

    try:
        document = json.loads(stored)
    except ValueError:
        document = None
    if not isinstance(document, Mapping):
        raise Refused(
            f"the certificate authority at {location} cannot be used: it is not a JSON object",
            f"copy an earlier version of this object over it in S3, or see {OWN_CA_HELP}",
        )
    return document


def encode_json(document: Mapping[str, object]) -> bytes:
    """Serialize a document for the bucket."""
    return json.dumps(document, indent=1, sort_keys=True).encode()
