"""The certificate authority of a cluster, and the certificates that it has signed.

The bucket has these documents under ``<cluster>/pki/``: ``authority`` (its key is nowhere else), ``function`` (the
function's own certificate), ``renewed`` (the serials and ends of members' certificates that were renewed) and
``revoked`` (serials, and until when each stays on the list). The shared client bundle is under
``<cluster>/client/``. docs/security.md says who can read what.
"""

from __future__ import annotations

import hashlib
import hmac
import json
from collections.abc import Iterable, Mapping, Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Any

from etcd_resize.aws.bucket import KeyStore
from etcd_resize.cloudformation.request import Trust
from etcd_resize.errors import InvalidRequest, Missing, Refused
from etcd_resize.model.issued import SHARED, Clients, Issued
from etcd_resize.model.membership import Credentials, Identity
from etcd_resize.model.plan import Clock
from etcd_resize.model.records import ManagedMember
from etcd_resize.model.serialization import from_dict, to_dict
from etcd_resize.model.specs import AUTHORITY_FILE

if TYPE_CHECKING:
    from etcd_resize.certificates import pki

AUTHORITY, FUNCTION, REVOKED, CLIENT = "pki/authority", "pki/function", "pki/revoked", "client"
RENEWED = "pki/renewed"
CLIENT_FILES = (AUTHORITY_FILE, "client.pem", "client-key.pem")


class CertificateAuthority:
    """The certificates of one cluster, as one event needs them. ``trust`` says whose authority signs."""

    def __init__(self, key_store: KeyStore, clock: Clock, cluster: str, trust: Trust) -> None:
        self._key_store = key_store
        self._clock = clock
        self._cluster = cluster
        self._trust = trust

    def establish(self) -> None:
        """Create missing authorities, and trust those that the stack names.

        Two events may do this at the same time. Raises Refused for a change after which some members or clients would
        not trust each other, and Missing if somebody has deleted the authority of a cluster that is there.
        """
        pki, numbers = _pki(), [*self._trust.authorities]
        while True:
            stored = self._key_store.read(self._cluster, AUTHORITY)
            if not stored and self._has_signed():
                raise Missing(f"{self._cluster}/{AUTHORITY}")
            record = json.loads(stored) if stored else self._inherit()
            trusted = record.get("trusted", [1]) if record else numbers
            if trusted == numbers and stored:
                return
            if numbers[0] not in trusted or trusted[0] not in numbers:
                raise _too_far(trusted, numbers)
            authorities = record.get("authorities") or (
                {"1": _pair(record["certificate"], record["key"])} if record else {}
            )
            for number in numbers:
                if str(number) not in authorities:
                    new = pki.new_authority(self._cluster, self._clock.time(), number)
                    authorities[str(number)] = _pair(new.certificate, new.key)
            # the authority that signs is also at the top, where release 0.2 looks for it
            now = {**authorities[str(numbers[0])], "authorities": authorities, "trusted": numbers}
            if self._key_store.replace(self._cluster, AUTHORITY, _json(now)):
                return

    def exported(self, members: Iterable[ManagedMember], clients: Clients) -> bytes:
        """The authorities with their keys, for a cluster without these members that takes over the clients; JSON.

        It also has the ``clients``, the revoked certificates, and those of the members, which are to be revoked there.
        """
        managed = tuple(members)
        serials = dict(certificate for member in managed for certificate in member.certificates)
        serials |= self.renewals(member.identity for member in managed) | clients.revoked
        revoked = _extended(self._revoked(), serials, self._clock.time())
        return _json({**self._stored, "revoked": revoked, "clients": to_dict(Clients(clients.certificates))})

    def inherited_clients(self) -> Clients | None:
        """The clients of the other cluster, until ``establish`` has taken over its authorities."""
        where = self._trust.inherited
        if not where or self._key_store.read(self._cluster, AUTHORITY):
            return None
        return from_dict(Clients, _parsed(where, self._key_store.adopted(where)).get("clients", {}))

    def _inherit(self) -> dict[str, Any]:
        """What ``exported`` has made of the authorities of another cluster; empty if this one gets new ones."""
        where = self._trust.inherited
        if not where:
            return {}
        record = dict(_parsed(where, self._key_store.adopted(where)))
        self._usable(where, record)
        self._key_store.write(self._cluster, REVOKED, _json(record.pop("revoked", {})))
        return record

    def _has_signed(self) -> bool:
        """Whether the function has a certificate of the cluster's own authority. Nobody would accept another one's."""
        stored = self._key_store.read(self._cluster, FUNCTION)
        return stored is not None and not json.loads(stored).get("adopted")

    def credentials(self, *, renew: bool) -> Credentials:
        """The function's own certificate, for the members. Raises Refused if there is no authority.

        ``renew``: whether this certificate and the client's are renewed if that is due, or if the authority has
        changed. A Delete renews nothing, because it has the settings of before the update, which may name another
        authority.
        """
        record = self._document(FUNCTION)
        if not record or (renew and self._is_due(record)):
            # if the update from release 0.2 is rolled back, that needs the other values which it wrote there
            record = {**record, **self._sign(), "adopted": self._trust.adopted}
            self._key_store.write(self._cluster, FUNCTION, _json(record))
        elif renew and self._client_has_common_name():
            self._sign_client()
        return Credentials(record["authority"], record["certificate"], record["key"])

    def sign(self, identity: Identity, public_key: str) -> pki.Signed:
        """A certificate for the key that the member's instance has created."""
        now, domain = self._clock.time(), self._trust.domain
        signed: pki.Signed = _pki().for_member(self._signer, identity, public_key, now, domain)
        return signed

    def for_application(self, name: str, *, is_user: bool) -> pki.Signed:
        """A certificate with a new key. ``is_user``: whether etcd takes it for the user of this name."""
        subject = _pki().of_application(name, is_user=is_user)
        signed: pki.Signed = _pki().for_client(self._signer, subject, self._clock.time())
        return signed

    def shared(self) -> Issued | None:
        """The certificate of the shared bundle; None before there is one."""
        if not (stored := self._key_store.read(self._cluster, f"{CLIENT}/{CLIENT_FILES[1]}")):
            return None
        signed = _pki().read(stored.decode())
        return Issued(SHARED, signed.serial, signed.expires, self.numbers)

    def is_shared_key(self, sha256: str) -> bool:
        """Whether the key of the shared bundle has this checksum."""
        key = self._key_store.read(self._cluster, f"{CLIENT}/{CLIENT_FILES[2]}")
        return bool(key and hmac.compare_digest(hashlib.sha256(key).hexdigest().encode(), sha256.encode()))

    @property
    def numbers(self) -> tuple[int, ...]:
        """The numbers of the authorities that members trust. The first one signs."""
        return tuple(self._stored.get("trusted", self._trust.authorities))

    def is_due(self, shown: str) -> bool:
        """Whether a certificate must be renewed: it expires too soon, or another authority has signed it."""
        return bool(_pki().is_due(self._signer, shown, self._clock.time()))

    def renewed(self, identity: Identity, shown: str) -> str:
        """The certificate that a member uses from now on: a new one for the same key if that is due, else the same.

        Raises Refused if ``shown`` is not the certificate of this member. A new one is written down first, so that it
        is revoked when the member leaves.
        """
        try:
            now, domain = self._clock.time(), self._trust.domain
            signed = _pki().renewed(self._authorities, identity, shown, now, domain)
        except InvalidRequest as problem:
            raise Refused(str(problem), "replace this member") from problem
        if signed is None:
            return shown
        while True:
            renewed = self._renewed()
            renewed[identity.address] = {**renewed.get(identity.address, {}), signed.serial: signed.expires}
            if self._key_store.replace(self._cluster, RENEWED, _json(renewed)):
                return str(signed.certificate)

    def renewals(self, identities: Iterable[Identity]) -> dict[str, float]:
        """The serials and ends of all renewed certificates of these members."""
        renewed = self._renewed()
        return {
            serial: end
            for identity in identities
            for serial, end in renewed.get(identity.address, {}).items()
        }

    def revoked(self) -> str:
        """The list of all revoked certificates; PEM."""
        return str(_pki().revocation(self._signer, self._revoked(), self._clock.time()))

    def revoked_count(self) -> int:
        """How many certificates are on that list."""
        return len(self._revoked())

    def certificate(self) -> str:
        """The certificates of the authorities that members trust; PEM."""
        return "".join(sorted(authority.certificate for authority in self._authorities))

    def warning(self) -> str:
        """Why some clients refuse the certificates that this authority signs; empty if none does."""
        flaws = _pki().strict_flaws(self._signer.certificate)
        if not flaws:
            return ""
        return (
            f"clients on Python 3.13 or later refuse the members, because the certificate authority lacks"
            f" {', '.join(flaws)}: issue its certificate again with the same key, see docs/existing-cluster.md"
        )

    def vouched(self) -> str:
        """The same certificates, signed by an authority that the instance trusts already, so that it takes them."""
        voucher: str = _pki().vouch(self._signer, self.certificate(), self._clock.time())
        return self.certificate().replace("CERTIFICATE", "AUTHORITY") + voucher.replace(
            "CERTIFICATE", "VOUCHER"
        )

    def revoke(self, serials: Mapping[str, float]) -> str:
        """Revoke these certificates too; the list of all revoked ones; PEM. It leaves out those that have expired.

        ``serials``: in hexadecimal, with their ends in seconds since the epoch. Each stays on the list for as long as a
        certificate can be valid, and longer than those before it. ``pki.revocation`` says why.
        """
        while True:
            now, revoked = self._clock.time(), self._revoked()
            extended = _extended(revoked, serials, now)
            if extended == revoked or self._key_store.replace(self._cluster, REVOKED, _json(extended)):
                return str(_pki().revocation(self._signer, extended, now))

    def peers(self) -> str:
        """The common name that members demand of each other; empty for the certificates of an existing cluster."""
        return "" if self._trust.adopted else _pki().peers_of(self._cluster)

    def _is_due(self, record: Mapping[str, Any]) -> bool:
        if record["adopted"] != self._trust.adopted or record["authority"] != self.certificate():
            return True
        return self.is_due(record["certificate"])

    def _client_has_common_name(self) -> bool:
        """Whether the client bundle is one that etcd's JSON gateway refuses. The old one stays valid for the rest."""
        stored = self._key_store.read(self._cluster, f"{CLIENT}/{CLIENT_FILES[1]}")
        return stored is not None and bool(_pki().has_common_name(stored.decode()))

    def _renewed(self) -> dict[str, dict[str, float]]:
        """The renewed certificates that have not expired, by the member's address."""
        record, now = self._document(RENEWED), self._clock.time()
        valid = {
            subject: {serial: end for serial, end in its.items() if end > now}
            for subject, its in record.items()
        }
        return {subject: its for subject, its in valid.items() if its}

    def _revoked(self) -> dict[str, float]:
        record, now = self._document(REVOKED), self._clock.time()
        return {serial: until for serial, until in record.items() if until > now}

    def _document(self, name: str) -> dict[str, Any]:
        return dict(json.loads(self._key_store.read(self._cluster, name) or "{}"))

    @property
    def _signer(self) -> pki.Authority:
        return self._authorities[0]

    @cached_property
    def _stored(self) -> Mapping[str, Any]:
        """Read once an event: each member that joins needs it twice."""
        where = self._trust.adopted or f"{self._cluster}/{AUTHORITY}"
        adopted = self._key_store.adopted(self._trust.adopted) if self._trust.adopted else None
        return _parsed(where, adopted or self._key_store.read(self._cluster, AUTHORITY))

    @cached_property
    def _authorities(self) -> list[pki.Authority]:
        """The authorities that members trust. The first one signs."""
        return self._usable(self._trust.adopted or f"{self._cluster}/{AUTHORITY}", self._stored)

    def _usable(self, where: str, stored: Mapping[str, Any]) -> list[pki.Authority]:
        """The authorities in a document. Raises Refused if they cannot sign."""
        now = self._clock.time()
        additional = [stored["authorities"][str(number)] for number in stored.get("trusted", [])[1:]]
        try:
            return [
                _pki().adopt(authority.get("certificate"), authority.get("key"), now)
                for authority in (stored, *additional)
            ]
        except InvalidRequest as problem:
            raise Refused(
                f"the certificate authority at {where} cannot be used: {problem}",
                "see docs/existing-cluster.md#with-tls",
            ) from problem

    def _sign(self) -> dict[str, str]:
        self._sign_client()
        pki = _pki()
        function = pki.for_client(self._signer, pki.FUNCTION, self._clock.time())
        return {
            "authority": self.certificate(),
            "certificate": function.certificate,
            "key": function.key,
            "expires": str(function.expires),
        }

    def _sign_client(self) -> None:
        """Write a new client bundle. Its key comes first: if this is interrupted, the old certificate is still due."""
        pki = _pki()
        client = pki.for_client(self._signer, pki.CLIENT, self._clock.time())
        texts = (self.certificate(), client.certificate, client.key)
        for name, text in reversed([*zip(CLIENT_FILES, texts, strict=True)]):
            self._key_store.write(self._cluster, f"{CLIENT}/{name}", text.encode())


def _parsed(where: str, stored: bytes | None) -> Mapping[str, Any]:
    """The document with the authorities; empty if it is no JSON object. Raises Refused if there is none."""
    if stored is None:
        raise Refused(
            f"there is no certificate authority at {where}",
            "set ExistingTlsBucketKey to that of the existing cluster, or Tls=off if it has no TLS",
        )
    try:
        texts = json.loads(stored)
    except ValueError:
        texts = None
    return texts if isinstance(texts, Mapping) else {}


def _extended(revoked: Mapping[str, float], serials: Mapping[str, float], now: float) -> dict[str, float]:
    """The revoked certificates, and until when each stays on the list. ``serials``: see ``revoke``."""
    until = max(now + _pki().CERTIFICATE_DAYS * 86400, max(revoked.values(), default=0) + 1)
    new = {serial: until for serial, end in serials.items() if end > now and serial not in revoked}
    return {**revoked, **new}


def kept_until(key_store: KeyStore, cluster: str) -> float:
    """When the function's own certificate expires, in seconds since the epoch; 0 without TLS."""
    stored = key_store.read(cluster, FUNCTION)
    return float(json.loads(stored).get("expires", 0)) if stored else 0.0


def _too_far(trusted: Sequence[int], requested: Sequence[int]) -> Refused:
    """Why the authorities cannot be changed in one step, and which steps can do it."""
    old, new = (
        trusted[0],
        requested[0] if requested[0] not in trusted else next(iter(set(requested) - {trusted[0]}), 0),
    )
    now, goal = (",".join(map(str, numbers)) for numbers in (trusted, requested))
    steps = [numbers for numbers in (f"{old},{new}", f"{new},{old}", str(new)) if numbers != now]
    return Refused(
        f"TlsAuthorities cannot go from {now} to {goal} at once", f"deploy {steps[0]} first, then {steps[1]}"
    )


def _pair(certificate: str, key: str) -> dict[str, str]:
    return {"certificate": certificate, "key": key}


def _json(texts: Mapping[str, object]) -> bytes:
    return json.dumps(texts, indent=1, sort_keys=True).encode()


def _pki() -> Any:
    """The module ``pki``.

    It is loaded only when something must be signed, because that takes longer than a whole event that signs nothing.
    """
    from etcd_resize.certificates import pki as loaded  # noqa: PLC0415

    return loaded
