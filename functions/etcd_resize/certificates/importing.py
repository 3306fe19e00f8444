"""Create or import a cluster's CAs, record which of them it trusts, and export them for another cluster."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from etcd_resize.certificates.authority import (
    CA_DOCUMENT,
    FUNCTION_DOCUMENT,
    REVOKED_DOCUMENT,
    CertificateAuthority,
    deserialize_ca,
    encode_json,
    parse_ca_document,
)
from etcd_resize.certificates.issuing import read_renewed_serials
from etcd_resize.certificates.lazy_import import pki
from etcd_resize.certificates.revocation import CRL_CUTOFF_KEY, add_revoked_serials, read_revoked_serials
from etcd_resize.errors import Missing, Refused
from etcd_resize.model.certificates.client_registry import ClientRegistry
from etcd_resize.model.formats.serialization import from_dict, to_dict
from etcd_resize.model.records import ManagedMember
from etcd_resize.planning.access.ca_change import CaHistory, check_is_single_step

NEVER_SIGNED_KEY = "never_signed"
"""The field of the CA document that lists the CAs which have never signed. Release 0.20 neither writes nor keeps it."""


def ensure_authorities(authority: CertificateAuthority) -> None:
    """Create any missing CAs, and record which CAs the cluster trusts, as set by the parameter TlsAuthorities.

    A restored cluster first imports the CAs that it inherits. Two events can safely call this function
    concurrently.

    Raise Refused if the change would leave some members or clients unable to trust each other. Raise Missing if
    the CA of an existing cluster has been deleted from the bucket.
    """
    numbers = list(authority.tls_settings.authorities)
    while True:
        stored = authority.key_store.read_pki_object(authority.cluster, CA_DOCUMENT)
        if not stored and _has_issued_function_certificate(authority):
            raise Missing(f"{authority.cluster}/{CA_DOCUMENT}")

        record = json.loads(stored) if stored else _read_inherited_cas_and_store_revocations(authority)
        trusted = record.get("trusted", [1]) if record else numbers
        if trusted == numbers and stored:
            return
        check_is_single_step(trusted, numbers)

        authorities = record.get("authorities") or (
            {"1": {name: record[name] for name in ("certificate", "key", "crl") if name in record}}
            if record
            else {}
        )
        signers = {*(list_signers(record) if record else ()), numbers[0]}
        for number in numbers:
            if str(number) not in authorities:
                new = pki.create_ca(authority.cluster, authority.clock.time(), number)
                authorities[str(number)] = {"certificate": new.certificate, "key": new.key}

        # In the stored form of every release, the signing CA is also at the top level.
        document = {**authorities[str(numbers[0])], "authorities": authorities, "trusted": numbers}
        if never_signed := sorted(set(list_ca_numbers(document)) - signers):
            document[NEVER_SIGNED_KEY] = never_signed
        if trusted == numbers and CRL_CUTOFF_KEY in record:  # The CAs are inherited.
            document[CRL_CUTOFF_KEY] = record[CRL_CUTOFF_KEY]
        # This refuses an order in which an expired CA would sign.
        authority.load_authorities(f"{authority.cluster}/{CA_DOCUMENT}", document)

        if authority.key_store.replace_pki_object_if_unchanged(
            authority.cluster, CA_DOCUMENT, encode_json(_normalize_ca_document(CA_DOCUMENT, document))
        ):
            return


def read_ca_history(authority: CertificateAuthority, trusted_by_members: Sequence[int]) -> CaHistory | None:
    """Read the numbers of the CAs that the cluster has, or will inherit. Return None if it gets its first CA."""
    location = authority.tls_settings.inherited_ca_location
    if stored := authority.key_store.read_pki_object(authority.cluster, CA_DOCUMENT):
        document = json.loads(stored)
    elif location and not _has_issued_function_certificate(authority):
        document = parse_ca_document(location, authority.key_store.read_object_from_other_bucket(location))
    else:
        return None

    return CaHistory(
        document.get("trusted", [1]), list_ca_numbers(document), trusted_by_members, list_signers(document)
    )


def list_ca_numbers(document: Mapping[str, Any]) -> list[int]:
    """Return the numbers of all CAs in a CA document, including those that are no longer trusted."""
    return sorted(map(int, document.get("authorities", [1])))


def list_signers(document: Mapping[str, Any]) -> list[int]:
    """Return the numbers of the CAs in a CA document that may have signed certificates at some time."""
    never_signed = document.get(NEVER_SIGNED_KEY, ())
    return [number for number in list_ca_numbers(document) if number not in never_signed]


def import_adopted_authority(authority: CertificateAuthority) -> None:
    """Store the CA of an existing cluster as this cluster's CA number 1, with its chain and its revocation list.

    The user's object is not read again, so the stored CA is the one that this event has verified. If the object
    is a stack's export, its field ``revoked`` is ignored, because it lists members that may still be running.
    """
    if len(authority.trusted_authorities) > 1:
        raise Refused(
            f"{authority.tls_settings.adopted_ca_location} holds two certificate authorities",
            "upload only the certificate and the key of the one that signs",
        )
    record = _serialize_ca(authority.signing_ca)
    authority.key_store.write_encrypted_pki_object(
        authority.cluster, CA_DOCUMENT, encode_json({**record, "authorities": {"1": record}, "trusted": [1]})
    )


def inherits_user_authority(authority: CertificateAuthority) -> bool:
    """Return whether a new cluster starts with a CA that the user has uploaded, and no stack has exported."""
    location = authority.tls_settings.inherited_ca_location
    return bool(location) and "authorities" not in parse_ca_document(
        location, authority.key_store.read_object_from_other_bucket(location)
    )


def export_authorities(
    authority: CertificateAuthority, members: Iterable[ManagedMember], clients: ClientRegistry
) -> bytes:
    """Serialize the CAs and their private keys as JSON, so that a restored cluster can accept the same clients.

    The document also contains ``clients`` and the revoked certificates. The certificates of ``members`` are
    added to the revoked ones, so that the new cluster rejects the old members.
    """
    managed = tuple(members)
    serials = dict(certificate for member in managed for certificate in member.certificates)
    serials |= (
        read_renewed_serials(authority, (member.identity for member in managed)) | clients.revoked_serials
    )
    revoked = add_revoked_serials(read_revoked_serials(authority), serials, authority.clock.time())

    return encode_json(
        {
            **_normalize_ca_document(authority.location, authority.document),
            "revoked": revoked,
            "clients": to_dict(ClientRegistry(clients.certificates)),
        }
    )


def read_inherited_clients(authority: CertificateAuthority) -> ClientRegistry | None:
    """Read the registry of client certificates that an earlier cluster has exported together with its CAs.

    Return None if this cluster inherits no CAs, or if ``ensure_authorities`` has already imported them.
    """
    location = authority.tls_settings.inherited_ca_location
    if not location or authority.key_store.read_pki_object(authority.cluster, CA_DOCUMENT):
        return None
    return from_dict(
        ClientRegistry,
        parse_ca_document(location, authority.key_store.read_object_from_other_bucket(location)).get(
            "clients", {}
        ),
    )


def _read_inherited_cas_and_store_revocations(authority: CertificateAuthority) -> dict[str, Any]:
    """Read the CAs that an earlier cluster has exported, and copy their revocations to this cluster's bucket.

    Return the validated CA document, which the caller must store. The result is empty if this cluster gets new
    CAs.
    """
    location = authority.tls_settings.inherited_ca_location
    if not location:
        return {}
    record = dict(parse_ca_document(location, authority.key_store.read_object_from_other_bucket(location)))
    authority.load_authorities(location, record)
    authority.key_store.write_encrypted_pki_object(
        authority.cluster, REVOKED_DOCUMENT, encode_json(record.pop("revoked", {}))
    )
    return record


def _has_issued_function_certificate(authority: CertificateAuthority) -> bool:
    """Return whether the cluster's own CA has issued a client certificate to the Lambda function.

    If so, the CA must not be recreated, because no member would accept certificates from a new CA.
    """
    stored = authority.key_store.read_pki_object(authority.cluster, FUNCTION_DOCUMENT)
    return stored is not None and not json.loads(stored).get("adopted")


def _serialize_ca(authority: pki.CaKeyPair) -> dict[str, str]:
    """Return the fields with which a document stores one CA."""
    record = {"certificate": authority.certificate, "key": authority.key}
    return {**record, "crl": authority.crl} if authority.crl else record


def _normalize_ca_document(location: str, document: Mapping[str, Any]) -> dict[str, Any]:
    """Return a copy of a CA document in which every CA is encoded again, so that it has no text of the user."""
    normalized = {**document, **_serialize_ca(deserialize_ca(location, document))}
    if "authorities" in document:
        normalized["authorities"] = {
            number: _serialize_ca(deserialize_ca(location, record))
            for number, record in document["authorities"].items()
        }
    return normalized
