"""Manage a cluster's certificate authority, and the certificates that it has signed.

The bucket contains these documents under ``<cluster>/pki/``:

- ``authority``: the CAs, with the only copy of their private keys.
- ``function``: the function's own certificate.
- ``renewed``: the serial number and expiry of each renewed member certificate.
- ``revoked``: the revoked serial numbers, and how long each stays on the revocation list.

The shared client bundle is stored under ``<cluster>/client/``. docs/reference/security.md describes who can read each
document.
"""

from __future__ import annotations

import hashlib
import hmac
import importlib
import json
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from typing import TYPE_CHECKING, Any

from etcd_resize.aws.bucket import KeyStore
from etcd_resize.cloudformation.request import TlsSettings
from etcd_resize.errors import InvalidRequest, Missing, Refused
from etcd_resize.model.certificate_fields import AuthorityExpiry, parse_authority_expiry
from etcd_resize.model.client_registry import SHARED_CLIENT_NAME, ClientRegistry, IssuedCertificate
from etcd_resize.model.membership import Credentials, Identity
from etcd_resize.model.pem import have_same_certificates, normalize_blocks
from etcd_resize.model.plan import Clock
from etcd_resize.model.records import ManagedMember
from etcd_resize.model.serialization import from_dict, to_dict
from etcd_resize.model.specs import CA_FILE
from etcd_resize.planning.clients import format_date
from etcd_resize.planning.health.authorities import EXPIRED_CA_HELP, find_expiring_ca_warning


class _LazyModule:
    """A proxy that imports a module when one of its attributes is first used."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __getattr__(self, attribute: str) -> object:
        return getattr(importlib.import_module(self._name), attribute)


# Importing ``pki`` takes longer than a whole event that signs nothing, so the import is deferred at run time.
if TYPE_CHECKING:
    from etcd_resize.certificates import pki
else:
    pki = _LazyModule("etcd_resize.certificates.pki")

CA_DOCUMENT = "pki/authority"
FUNCTION_DOCUMENT = "pki/function"
REVOKED_DOCUMENT = "pki/revoked"
RENEWED_DOCUMENT = "pki/renewed"
CRL_CUTOFF_KEY = "crl_cutoff"
"""The key of the CA document under which ``prune_crl`` stores its result. A change of the trusted CAs removes it."""
OWN_CA_HELP = "docs/guides/tls.md#use-your-own-ca"
CLIENT_BUNDLE_PREFIX = "client"
CLIENT_BUNDLE_FILES = (CA_FILE, "client.pem", "client-key.pem")


class CertificateAuthority:
    """The CA and the certificates of one cluster, for use during one event.

    ``tls_settings`` determines whether the stack's own CA signs, or the CA of an existing cluster.
    """

    def __init__(self, key_store: KeyStore, clock: Clock, cluster: str, tls_settings: TlsSettings) -> None:
        self._key_store = key_store
        self._clock = clock
        self._cluster = cluster
        self._tls_settings = tls_settings
        self._location = tls_settings.adopted_ca_location or f"{cluster}/{CA_DOCUMENT}"

    def ensure_authorities(self) -> None:
        """Create any missing CAs, and record which CAs the cluster trusts, as set by the parameter TlsAuthorities.

        A restored cluster first imports the CAs that it inherits. Two events can safely call this method
        concurrently.

        Raise Refused if the change would leave some members or clients unable to trust each other. Raise Missing if
        the CA of an existing cluster has been deleted from the bucket.
        """
        numbers = [*self._tls_settings.authorities]
        while True:
            stored = self._key_store.read_pki_object(self._cluster, CA_DOCUMENT)
            if not stored and self._has_issued_function_certificate():
                raise Missing(f"{self._cluster}/{CA_DOCUMENT}")
            record = json.loads(stored) if stored else self._read_inherited_cas_and_store_revocations()
            trusted = record.get("trusted", [1]) if record else numbers
            if trusted == numbers and stored:
                return
            if numbers[0] not in trusted or trusted[0] not in numbers:
                raise _build_ca_rotation_error(trusted, numbers)
            authorities = record.get("authorities") or (
                {"1": {name: record[name] for name in ("certificate", "key", "crl") if name in record}}
                if record
                else {}
            )
            for number in numbers:
                if str(number) not in authorities:
                    new = pki.create_ca(self._cluster, self._clock.time(), number)
                    authorities[str(number)] = {"certificate": new.certificate, "key": new.key}
            # The signing CA is also stored at the top level, where release 0.2 expects it.
            document = {**authorities[str(numbers[0])], "authorities": authorities, "trusted": numbers}
            if trusted == numbers and CRL_CUTOFF_KEY in record:  # The CAs are inherited.
                document[CRL_CUTOFF_KEY] = record[CRL_CUTOFF_KEY]
            # This refuses an order in which an expired CA would sign.
            self._load_authorities(f"{self._cluster}/{CA_DOCUMENT}", document)
            if self._key_store.replace_pki_object_if_unchanged(
                self._cluster, CA_DOCUMENT, _encode_json(_normalize_ca_document(CA_DOCUMENT, document))
            ):
                return

    def import_adopted_authority(self) -> None:
        """Store the CA of an existing cluster as this cluster's CA number 1, with its chain and its revocation list.

        The user's object is not read again, so the stored CA is the one that this event has verified. If the object
        is a stack's export, its field ``revoked`` is ignored, because it lists members that may still be running.
        """
        if len(self._trusted_authorities) > 1:
            raise Refused(
                f"{self._tls_settings.adopted_ca_location} holds two certificate authorities",
                "upload only the certificate and the key of the one that signs",
            )
        record = _serialize_ca(self._signing_ca)
        self._key_store.write_encrypted_pki_object(
            self._cluster, CA_DOCUMENT, _encode_json({**record, "authorities": {"1": record}, "trusted": [1]})
        )

    def inherits_user_authority(self) -> bool:
        """Return whether a new cluster starts with a CA that the user has uploaded, and no stack has exported."""
        location = self._tls_settings.inherited_ca_location
        return bool(location) and "authorities" not in _parse_ca_document(
            location, self._key_store.read_object_from_other_bucket(location)
        )

    def check_can_sign(self) -> None:
        """Raise Refused if the CA is missing or invalid, or has expired."""
        _ = self._signing_ca  # Loading the CA validates it.

    def has_signed(self, certificate_pem: str) -> bool:
        """Return whether the CA that signs new certificates has also signed this one."""
        return pki.is_issued_by(self._signing_ca, certificate_pem)

    def export_authorities(self, members: Iterable[ManagedMember], clients: ClientRegistry) -> bytes:
        """Serialize the CAs and their private keys as JSON, so that a restored cluster can accept the same clients.

        The document also contains ``clients`` and the revoked certificates. The certificates of ``members`` are
        added to the revoked ones, so that the new cluster rejects the old members.
        """
        managed = tuple(members)
        serials = dict(certificate for member in managed for certificate in member.certificates)
        serials |= self.read_renewed_serials(member.identity for member in managed) | clients.revoked_serials
        revoked = _add_revoked_serials(self._read_revoked_serials(), serials, self._clock.time())
        return _encode_json(
            {
                **_normalize_ca_document(self._location, self._ca_document),
                "revoked": revoked,
                "clients": to_dict(ClientRegistry(clients.certificates)),
            }
        )

    def read_inherited_clients(self) -> ClientRegistry | None:
        """Read the registry of client certificates that an earlier cluster has exported together with its CAs.

        Return None if this cluster inherits no CAs, or if ``ensure_authorities`` has already imported them.
        """
        location = self._tls_settings.inherited_ca_location
        if not location or self._key_store.read_pki_object(self._cluster, CA_DOCUMENT):
            return None
        return from_dict(
            ClientRegistry,
            _parse_ca_document(location, self._key_store.read_object_from_other_bucket(location)).get(
                "clients", {}
            ),
        )

    def _read_inherited_cas_and_store_revocations(self) -> dict[str, Any]:
        """Read the CAs that an earlier cluster has exported, and copy their revocations to this cluster's bucket.

        Return the validated CA document, which the caller must store. The result is empty if this cluster gets new
        CAs.
        """
        location = self._tls_settings.inherited_ca_location
        if not location:
            return {}
        record = dict(_parse_ca_document(location, self._key_store.read_object_from_other_bucket(location)))
        self._load_authorities(location, record)
        self._key_store.write_encrypted_pki_object(
            self._cluster, REVOKED_DOCUMENT, _encode_json(record.pop("revoked", {}))
        )
        return record

    def _has_issued_function_certificate(self) -> bool:
        """Return whether the cluster's own CA has issued a client certificate to the Lambda function.

        If so, the CA must not be recreated, because no member would accept certificates from a new CA.
        """
        stored = self._key_store.read_pki_object(self._cluster, FUNCTION_DOCUMENT)
        return stored is not None and not json.loads(stored).get("adopted")

    def ensure_function_credentials(self, *, renew: bool) -> Credentials:
        """Return the TLS credentials with which the Lambda function connects to etcd.

        Missing credentials are issued and stored first, together with a new shared client bundle.

        If ``renew`` is true, the function's certificate and the shared client certificate are renewed when they are
        due, or when the CA has changed. A Delete must not renew anything, because it carries the settings from
        before the update, which may name a different CA.

        Raise Refused if there is no CA.
        """
        record = self._read_document(FUNCTION_DOCUMENT)
        if not record or (renew and self._needs_new_function_certificate(record)):
            # Keep the other values that release 0.2 stored here, because it needs them if the upgrade is rolled
            # back.
            record = {
                **record,
                **self._issue_function_and_client_certificates(),
                "adopted": self._tls_settings.adopted_ca_location,
            }
            self._key_store.write_encrypted_pki_object(self._cluster, FUNCTION_DOCUMENT, _encode_json(record))
        elif renew:
            if self._has_legacy_client_bundle():
                self._issue_and_store_shared_client_bundle()
            self._normalize_stored_ca_bundles(record)
        return Credentials(normalize_blocks(record["authority"]), record["certificate"], record["key"])

    def _normalize_stored_ca_bundles(self, function_record: Mapping[str, Any]) -> None:
        """Rewrite the clients' and the function's copy of the CA bundle if only their encoding is outdated.

        Up to release 0.12, both had the user's file as it was uploaded, even with a private key in it.
        """
        bundle, name = self.get_ca_bundle(), f"{CLIENT_BUNDLE_PREFIX}/{CA_FILE}"
        if function_record["authority"] != bundle:
            self._key_store.replace_pki_object_if_unchanged(
                self._cluster, FUNCTION_DOCUMENT, _encode_json({**function_record, "authority": bundle})
            )
        with suppress(Missing):  # A deleted file must not block an update.
            stored = (self._key_store.read_pki_object(self._cluster, name) or b"").decode(errors="replace")
            if stored != bundle and have_same_certificates(stored, bundle):
                self._key_store.replace_pki_object_if_unchanged(self._cluster, name, bundle.encode())

    def issue_member_certificate(self, identity: Identity, public_key: str) -> pki.SignedCertificate:
        """Issue a member's certificate for the public key that its instance has generated."""
        now, domain = self._clock.time(), self._tls_settings.domain
        return pki.issue_member_certificate(self._signing_ca, identity, public_key, now, domain)

    def issue_application_certificate(self, name: str, *, is_user: bool) -> pki.SignedCertificate:
        """Generate a key, and issue a client certificate for an application.

        If ``is_user`` is true, etcd authenticates the certificate as the user called ``name``.
        """
        subject = pki.build_application_subject(name, is_user=is_user)
        return pki.issue_client_certificate(self._signing_ca, subject, self._clock.time())

    def issue_peer_probe_credentials(self) -> Credentials:
        """Issue short-lived credentials that show whether existing members would accept a new member as their peer."""
        signed = pki.issue_peer_probe_certificate(self._signing_ca, self._cluster, self._clock.time())
        return Credentials(self.get_ca_bundle(), signed.certificate, signed.key)

    def read_shared_certificate(self) -> IssuedCertificate | None:
        """Return the serial number and expiry of the certificate that clients share, or None if there is none."""
        stored = self._read_shared_certificate_pem()
        if not stored:
            return None
        signed = pki.parse_certificate(stored.decode())
        return IssuedCertificate(SHARED_CLIENT_NAME, signed.serial, signed.expires, self.trusted_ca_numbers)

    def matches_shared_key_checksum(self, sha256: str) -> bool:
        """Return whether ``sha256`` is the checksum of the private key in the shared client bundle."""
        key = self._key_store.read_pki_object(
            self._cluster, f"{CLIENT_BUNDLE_PREFIX}/{CLIENT_BUNDLE_FILES[2]}"
        )
        return bool(key and hmac.compare_digest(hashlib.sha256(key).hexdigest().encode(), sha256.encode()))

    @property
    def trusted_ca_numbers(self) -> tuple[int, ...]:
        """Return the numbers of the CAs that the members trust. The first CA signs the certificates."""
        return tuple(self._ca_document.get("trusted", self._tls_settings.authorities))

    def needs_renewal(self, certificate_pem: str) -> bool:
        """Return whether a certificate must be renewed, because it expires too soon or a different CA signed it."""
        return pki.needs_renewal(self._signing_ca, certificate_pem, self._clock.time())

    def renew_member_certificate(
        self, identity: Identity, certificate_pem: str, *, keep_names: bool = False
    ) -> str:
        """Renew a member's certificate if necessary, and return the certificate that the member must use, in PEM.

        The certificate is renewed if it is due, or if its subject alternative names have changed. With ``keep_names``,
        it keeps its domain, whatever the settings say. The member keeps its key. A new certificate is recorded before
        it is returned, so that it is revoked when the member leaves.

        Raise Refused if ``certificate_pem`` does not belong to this member.
        """
        try:
            now, domain = self._clock.time(), None if keep_names else self._tls_settings.domain
            signed = pki.renew_member_certificate(
                self._trusted_authorities, identity, certificate_pem, now, domain
            )
        except InvalidRequest as problem:
            raise Refused(str(problem), "replace this member") from problem
        if signed is None:
            # The result becomes part of a signed command, so any text around the verified certificate is dropped.
            return pki.parse_certificate(certificate_pem).certificate + self._signing_ca.chain
        while True:
            renewals = self._read_renewed_member_certificates()
            renewals[identity.address] = {**renewals.get(identity.address, {}), signed.serial: signed.expires}
            if self._key_store.replace_pki_object_if_unchanged(
                self._cluster, RENEWED_DOCUMENT, _encode_json(renewals)
            ):
                return signed.certificate

    def read_renewed_serials(self, identities: Iterable[Identity]) -> dict[str, float]:
        """Return the expiry of each renewed certificate of the given members, by serial number."""
        by_address = self._read_renewed_member_certificates()
        return {
            serial: expiry
            for identity in identities
            for serial, expiry in by_address.get(identity.address, {}).items()
        }

    def sign_message(self, message: bytes) -> bytes:
        """Sign a command for an instance's agent with the CA's private key."""
        return pki.sign_message(self._signing_ca.key, message)

    def build_crl(self) -> str:
        """Build the current certificate revocation list in PEM."""
        return pki.build_crl(
            self._signing_ca,
            self._read_revoked_serials(),
            self._clock.time(),
            self._crl_cutoff,
            self._list_imported_serials(),
        )

    def count_revoked_certificates(self) -> int:
        """Return the number of certificates on the revocation list."""
        own_count = sum(until >= self._crl_cutoff for until in self._read_revoked_serials().values())
        return own_count + len(self._list_imported_serials())

    def _list_imported_serials(self) -> set[str]:
        """Return the serial numbers on the revocation lists that came with the CAs.

        The expiry of these certificates is unknown, so they stay until ``prune_crl`` finds that no member trusts
        their CA any more.
        """
        document = self._ca_document
        records = [
            record
            for number, record in document.get("authorities", {}).items()
            if not self._crl_cutoff or int(number) in self.trusted_ca_numbers
        ]
        return {
            serial
            for record in (document, *records)
            for serial in pki.parse_revoked_serials(record.get("crl"), record["certificate"])
        }

    def prune_crl(self, numbers_in_use: Sequence[int]) -> None:
        """Leave the certificates of retired CAs out of future revocation lists.

        ``numbers_in_use`` are the CAs that all members are known to trust. A certificate that was revoked before the
        oldest of them was created belongs to a retired CA, and is rejected anyway. Its entry stays in the bucket, so
        it is on the list again as soon as the trusted CAs change, as they do in a rollback.
        """
        if self._tls_settings.adopted_ca_location or len(self._ca_document.get("authorities", ())) <= 1:
            return
        stored = self._key_store.read_pki_object(self._cluster, CA_DOCUMENT)
        document = dict(_parse_ca_document(CA_DOCUMENT, stored))
        if CRL_CUTOFF_KEY in document or document.get("trusted") != [*numbers_in_use]:
            return
        created = min(map(pki.get_ca_creation_time, self._load_authorities(CA_DOCUMENT, document)))
        # An entry stays on the list for at least the validity of a certificate after its revocation.
        document[CRL_CUTOFF_KEY] = cutoff = created + pki.CERTIFICATE_VALIDITY_DAYS * 86400
        has_retired_entries = any(until < cutoff for until in self._read_revoked_serials().values())
        has_retired_entries |= any("crl" in record for record in document["authorities"].values())
        if has_retired_entries and self._key_store.replace_pki_object_if_unchanged(
            self._cluster, CA_DOCUMENT, _encode_json(document)
        ):
            del self._ca_document  # This discards the cached copy.

    @property
    def _crl_cutoff(self) -> float:
        """Return the time before which the entries of the revocation list are left out. See ``prune_crl``."""
        return (
            0.0
            if self._tls_settings.adopted_ca_location
            else float(self._ca_document.get(CRL_CUTOFF_KEY, 0.0))
        )

    def get_ca_bundle(self) -> str:
        """Return the certificates of all CAs that the members trust, as one PEM bundle."""
        return "".join(sorted(authority.certificate for authority in self._trusted_authorities))

    def build_strict_tls_verification_warning(self) -> str:
        """Return a warning if clients with strict X.509 verification would reject this CA, or else an empty string."""
        missing_extensions = pki.find_missing_strict_extensions(self._signing_ca.certificate)
        if not missing_extensions:
            return ""
        return (
            f"clients on Python 3.13 or later refuse the members, because the certificate authority lacks"
            f" {', '.join(missing_extensions)}: issue its certificate again with the same key,"
            " see docs/guides/migrating.md#clients-on-python-313"
        )

    def build_expiry_warning(self, *, is_joined: bool) -> str:
        """Return the health report's warning about a CA that expires soon, or else an empty string."""
        sample = self.issue_peer_probe_credentials()  # A new cluster has no certificate yet.
        expiry = parse_authority_expiry(sample.certificate, sample.authority)
        numbers, now = self.trusted_ca_numbers, self._clock.time()
        return str((expiry and find_expiring_ca_warning(expiry, numbers, now, is_joined=is_joined)) or "")

    def build_signed_ca_bundle(self) -> str:
        """Return the trusted CA certificates in PEM, followed by a signed proof that they are authentic.

        The proof, called a voucher, is a certificate that contains the hash of the CA bundle. A CA that the
        members' instances already trust signs the voucher, so that they accept the new bundle. The PEM blocks are
        labelled ``AUTHORITY`` and ``VOUCHER``.
        """
        bundle = self.get_ca_bundle()
        voucher = pki.sign_ca_bundle(self._signing_ca, bundle, self._clock.time())
        return bundle.replace("CERTIFICATE", "AUTHORITY") + voucher.replace("CERTIFICATE", "VOUCHER")

    def revoke_certificates(self, serials: Mapping[str, float]) -> str:
        """Revoke the given certificates, and return the updated revocation list in PEM.

        ``serials`` maps each serial number in hexadecimal to its expiry in seconds since the epoch. Certificates
        that have already expired are skipped. Each entry stays on the list for the maximum validity of a
        certificate, and longer than all earlier entries. ``pki.build_crl`` explains why.
        """
        while True:
            now, revoked = self._clock.time(), self._read_revoked_serials()
            extended = _add_revoked_serials(revoked, serials, now)
            if extended == revoked or self._key_store.replace_pki_object_if_unchanged(
                self._cluster, REVOKED_DOCUMENT, _encode_json(extended)
            ):
                return pki.build_crl(
                    self._signing_ca, extended, now, self._crl_cutoff, self._list_imported_serials()
                )

    def get_peer_common_name(self) -> str:
        """Return the common name that the members require in the certificates of their peers.

        Return an empty string, which allows any name, if the stack uses the CA of an existing cluster.
        """
        return "" if self._tls_settings.adopted_ca_location else pki.build_peer_common_name(self._cluster)

    def _needs_new_function_certificate(self, record: Mapping[str, Any]) -> bool:
        """Return whether the Lambda function's certificate is due for renewal, or the CAs have changed."""
        if record["adopted"] != self._tls_settings.adopted_ca_location or not have_same_certificates(
            record["authority"], self.get_ca_bundle()
        ):
            return True
        return self.needs_renewal(record["certificate"])

    def _has_legacy_client_bundle(self) -> bool:
        """Return whether the shared client certificate has a common name, as it did up to release 0.4.

        etcd's JSON gateway rejects such a certificate, so it is replaced. The old certificate stays valid for all
        other uses.
        """
        stored = self._read_shared_certificate_pem()
        return stored is not None and pki.has_common_name(stored.decode())

    def _read_shared_certificate_pem(self) -> bytes | None:
        return self._key_store.read_pki_object(
            self._cluster, f"{CLIENT_BUNDLE_PREFIX}/{CLIENT_BUNDLE_FILES[1]}"
        )

    def _read_renewed_member_certificates(self) -> dict[str, dict[str, float]]:
        """Return the expiry of each renewed member certificate, by member address and then by serial number.

        Expired certificates are left out.
        """
        record, now = self._read_document(RENEWED_DOCUMENT), self._clock.time()
        valid = {
            address: {serial: expiry for serial, expiry in certificates.items() if expiry > now}
            for address, certificates in record.items()
        }
        return {address: certificates for address, certificates in valid.items() if certificates}

    def _read_revoked_serials(self) -> dict[str, float]:
        record, now = self._read_document(REVOKED_DOCUMENT), self._clock.time()
        return {serial: until for serial, until in record.items() if until > now}

    def _read_document(self, name: str) -> dict[str, Any]:
        return dict(json.loads(self._key_store.read_pki_object(self._cluster, name) or "{}"))

    @property
    def _signing_ca(self) -> pki.CaKeyPair:
        return self._trusted_authorities[0]

    @cached_property
    def _ca_document(self) -> Mapping[str, Any]:
        """Return the stored CA document. It is read once per event, because each joining member needs it twice."""
        adopted = (
            self._key_store.read_object_from_other_bucket(self._tls_settings.adopted_ca_location)
            if self._tls_settings.adopted_ca_location
            else None
        )
        return _parse_ca_document(
            self._location, adopted or self._key_store.read_pki_object(self._cluster, CA_DOCUMENT)
        )

    @cached_property
    def _trusted_authorities(self) -> list[pki.CaKeyPair]:
        """Return the CAs that the members trust. The first CA signs the certificates."""
        return self._load_authorities(self._location, self._ca_document)

    def _load_authorities(self, location: str, document: Mapping[str, Any]) -> list[pki.CaKeyPair]:
        """Load the trusted CAs from a document. Raise Refused if one is invalid, or if the first one has expired.

        Only the first CA signs. Another one may have expired, and the members then reject its certificates.
        """
        additional = [document["authorities"][str(number)] for number in document.get("trusted", [])[1:]]
        authorities = [_deserialize_ca(location, record) for record in (document, *additional)]
        if (expires := pki.parse_certificate(authorities[0].certificate).expires) <= self._clock.time():
            raise Refused(
                f"the certificate authority at {location} expired on {format_date(expires)}",
                f"see {EXPIRED_CA_HELP}",
            )
        return authorities

    def _issue_function_and_client_certificates(self) -> dict[str, str]:
        """Issue a new shared client certificate, and a new client certificate for the Lambda function.

        The shared certificate is written to the bucket. The function's certificate and key are returned for the
        caller to store.
        """
        self._issue_and_store_shared_client_bundle()
        function = pki.issue_client_certificate(self._signing_ca, pki.FUNCTION_SUBJECT, self._clock.time())
        return {
            "authority": self.get_ca_bundle(),
            "certificate": function.certificate,
            "key": function.key,
            "expires": str(function.expires),
        }

    def _issue_and_store_shared_client_bundle(self) -> None:
        """Issue a new shared client certificate, and store it in the bucket with its key and the CA certificates.

        The key is written first. If the function is interrupted, the old certificate is still due for renewal, so
        the next attempt writes the bundle again.
        """
        client = pki.issue_client_certificate(self._signing_ca, pki.CLIENT_SUBJECT, self._clock.time())
        contents = (self.get_ca_bundle(), client.certificate, client.key)
        for name, text in reversed([*zip(CLIENT_BUNDLE_FILES, contents, strict=True)]):
            self._key_store.write_encrypted_pki_object(
                self._cluster, f"{CLIENT_BUNDLE_PREFIX}/{name}", text.encode()
            )


def _deserialize_ca(location: str, record: Mapping[str, Any]) -> pki.CaKeyPair:
    """Parse one CA of the document at ``location``. Raise Refused if it is invalid."""
    try:
        return pki.load_ca(record.get("certificate"), record.get("key"), record.get("crl"))
    except InvalidRequest as problem:
        raise Refused(
            f"the certificate authority at {location} cannot be used: {problem}", f"see {OWN_CA_HELP}"
        ) from problem


def _serialize_ca(authority: pki.CaKeyPair) -> dict[str, str]:
    """Return the fields with which a document stores one CA."""
    record = {"certificate": authority.certificate, "key": authority.key}
    return {**record, "crl": authority.crl} if authority.crl else record


def _normalize_ca_document(location: str, document: Mapping[str, Any]) -> dict[str, Any]:
    """Return a copy of a CA document in which every CA is encoded again, so that it has no text of the user."""
    normalized = {**document, **_serialize_ca(_deserialize_ca(location, document))}
    if "authorities" in document:
        normalized["authorities"] = {
            number: _serialize_ca(_deserialize_ca(location, record))
            for number, record in document["authorities"].items()
        }
    return normalized


def _parse_ca_document(location: str, stored: bytes | None) -> Mapping[str, Any]:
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


def _add_revoked_serials(
    revoked: Mapping[str, float], serials: Mapping[str, float], now: float
) -> dict[str, float]:
    """Return a copy of ``revoked`` that also contains the unexpired certificates in ``serials``.

    ``revoked`` and the result map each serial number to the time until which it stays on the revocation list.
    ``serials`` maps each serial number to its certificate's expiry. All times are in seconds since the epoch.
    """
    until = max(now + pki.CERTIFICATE_VALIDITY_DAYS * 86400, max(revoked.values(), default=0) + 1)
    new = {serial: until for serial, expiry in serials.items() if expiry > now and serial not in revoked}
    return {**revoked, **new}


def read_certificate_expiries(key_store: KeyStore, cluster: str) -> tuple[float, AuthorityExpiry | None]:
    """Return the expiry of the function's certificate, or 0 without TLS, and that of the CAs, or None if it is unknown.

    Both come from the function's credentials, because only the provider function may read the CA's document.
    """
    if not (stored := key_store.read_pki_object(cluster, FUNCTION_DOCUMENT)):
        return 0.0, AuthorityExpiry()
    record = json.loads(stored)
    return float(record.get("expires", 0)), parse_authority_expiry(record["certificate"], record["authority"])


def _build_ca_rotation_error(trusted: Sequence[int], requested: Sequence[int]) -> Refused:
    """Build the error for a change of CAs that is impossible in one step. Its remedy lists the necessary steps."""
    old = trusted[0]
    new = requested[0] if requested[0] not in trusted else next(iter(set(requested) - {old}), 0)
    current, goal = (",".join(map(str, numbers)) for numbers in (trusted, requested))
    steps = [numbers for numbers in (f"{old},{new}", f"{new},{old}", str(new)) if numbers != current]
    return Refused(
        f"TlsAuthorities cannot go from {current} to {goal} at once",
        f"deploy {steps[0]} first, then {steps[1]}",
    )


def _encode_json(document: Mapping[str, object]) -> bytes:
    return json.dumps(document, indent=1, sort_keys=True).encode()
