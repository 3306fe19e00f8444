"""The function renews the certificates of running members, whatever happens meanwhile."""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization

from etcd_resize.certificates import pki
from etcd_resize.certificates.authority import CLIENT_FILES
from etcd_resize.errors import EtcdResizeError, Refused, Retryable
from etcd_resize.model.membership import Identity
from etcd_resize.upkeep.renewal import renew
from tests.support.events import PREFIX
from tests.support.fake_clock import FakeClock
from tests.support.fake_stack import Etcd
from tests.support.tls import Issuer
from tests.unit.test_killed import Fate, Killed, Mortal

DAY = 86400
YEAR = 366 * DAY


class Cluster(Mortal):
    """A new cluster with TLS."""

    def __init__(self, size: int = 3) -> None:
        super().__init__(clock=FakeClock(now=1_795_000_000.0), settings={"Tls": "on"})
        self.list = self.grown(size)

    def later(self, seconds: float) -> None:
        """Let time pass, then renew certificates as the hourly schedule does."""
        self.clock.now += seconds
        renew(self.services())

    def instance(self, number: int) -> Etcd:
        return next(
            machine for machine in self.machines.values() if machine.identity.name == f"etcd-{number}"
        )

    def shown(self) -> dict[str, x509.Certificate]:
        """The certificate of each member, by the member's name."""
        return {machine.identity.name: read(machine.certificate) for machine in self.machines.values()}

    def stored(self, name: str) -> dict[str, Any]:
        content: dict[str, Any] = json.loads(self.bucket.key_store[f"etcd/{name}"])
        return content


def read(text: str) -> x509.Certificate:
    return x509.load_pem_x509_certificate(text.encode())


def names(certificate: x509.Certificate) -> x509.SubjectAlternativeName:
    return certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value


def test_certificates_are_renewed_after_a_year() -> None:
    world = Cluster()
    before, objects_before = world.shown(), dict(world.bucket.key_store)
    world.later(360 * DAY)
    assert (world.shown(), world.bucket.key_store) == (before, objects_before)
    history = list(world.etcd.history)
    world.later(6 * DAY)
    for name, new in world.shown().items():
        old = before[name]
        assert (new.public_key(), names(new)) == (old.public_key(), names(old))
        assert (new.not_valid_after_utc - old.not_valid_after_utc).days == 366
        assert new.serial_number != old.serial_number
    for name in (*(f"etcd/client/{file}" for file in CLIENT_FILES[1:]), "etcd/pki/function"):
        assert world.bucket.key_store[name] != objects_before[name], name
    assert world.bucket.key_store["etcd/client/ca.pem"] == objects_before["etcd/client/ca.pem"]
    assert world.etcd.history == history, "nobody has left, and no leader was moved"


def test_client_bundle_with_common_name_is_replaced_hourly() -> None:
    """etcd's JSON gateway refuses this bundle of release 0.4 as soon as etcd has users."""

    def bundle(world: Cluster) -> tuple[x509.Certificate, str]:
        certificate, key = (
            world.bucket.key_store[f"etcd/client/{file}"].decode() for file in CLIENT_FILES[1:]
        )
        return read(certificate), key

    def renewed(survived_changes: int) -> int:
        world = Cluster(1)
        authority = pki.Authority(
            **{name: world.stored("pki/authority")[name] for name in ("certificate", "key")}
        )
        old = pki.for_client(authority, x509.Name.from_rfc4514_string("CN=client"), world.clock.now)
        for file, text in zip(CLIENT_FILES[1:], (old.certificate, old.key), strict=True):
            world.bucket.key_store[f"etcd/client/{file}"] = text.encode()
        function, world.fate = world.stored("pki/function"), Fate(survived_changes)
        with suppress(Killed):
            world.later(60)
        changes_made = world.fate.changes_made
        world.later(3600)
        certificate, key = bundle(world)
        private = serialization.load_pem_private_key(key.encode(), None)
        assert certificate.subject.rfc4514_string() == "O=client"
        assert certificate.public_key() == private.public_key()
        assert world.stored("pki/function") == function, (
            "the function's user is the common name of its certificate"
        )
        world.later(3600)
        assert bundle(world) == (certificate, key)
        return changes_made

    changes = renewed(-1)
    assert changes >= len(CLIENT_FILES)
    for survived_changes in range(1, changes + 1):
        renewed(survived_changes)


def test_expired_member_certificate_is_renewed() -> None:
    world = Cluster()
    (instance,) = [name for name, machine in world.machines.items() if machine.identity.name == "etcd-2"]
    away = world.machines.pop(instance)
    world.later(YEAR)
    world.later(3 * YEAR)
    world.machines[instance] = away
    assert read(away.certificate).not_valid_after_utc.timestamp() < world.clock.now
    world.later(3600)
    assert read(away.certificate).not_valid_after_utc.timestamp() > world.clock.now + 2 * YEAR


def test_removal_revokes_all_certificates_of_member() -> None:
    world = Cluster()
    had = {world.shown()["etcd-3"].serial_number}
    for _ in range(2):
        world.later(YEAR)
        had.add(world.shown()["etcd-3"].serial_number)
    assert len(had) == 3
    world.send(world.list[:2], "shrink")
    assert set(world.stored("pki/revoked")) == {f"{serial:x}" for serial in had}
    for number in (1, 2):
        listed = x509.load_pem_x509_crl(world.instance(number).revoked.encode())
        assert {entry.serial_number for entry in listed} == had


def test_renewal_completes_after_crash_at_any_change() -> None:
    def ended(survived_changes: int) -> int:
        world = Cluster(2)
        serials = {world.shown()["etcd-2"].serial_number}
        world.fate = Fate(survived_changes)
        try:
            world.later(YEAR)
        except Killed:
            serials.add(world.shown()["etcd-2"].serial_number)
            world.later(60)
        assert all(
            certificate.not_valid_after_utc.timestamp() > world.clock.now + 2 * YEAR
            for certificate in world.shown().values()
        )
        serials.add(world.shown()["etcd-2"].serial_number)
        changes_made = world.fate.changes_made
        world.send(world.list[:1], "shrink")
        assert {f"{serial:x}" for serial in serials} <= set(world.stored("pki/revoked"))
        return changes_made

    changes = ended(-1)
    assert changes > 5
    for survived_changes in range(1, changes + 1):
        ended(survived_changes)


def test_no_renewal_during_resize() -> None:
    world = Cluster()
    before = world.shown()
    world.clock.now += YEAR
    state, version = world.bucket.states[PREFIX]
    changing = replace(state, settled=False, turn=replace(state.turn, since=world.clock.now))
    world.bucket.states[PREFIX] = changing, version
    world.later(60)
    assert world.shown() == before
    world.later(3600)
    assert world.shown() != before


def test_resize_during_renewal_knows_all_certificates(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = Cluster()
    before, replaced = world.shown(), world.bucket.replace

    def and_a_resize_begins(cluster: str, name: str, document: bytes) -> bool:
        monkeypatch.undo()
        world.send(world.list[:2], "shrink")
        world.bucket.read(cluster, name)
        return replaced(cluster, name, document)

    monkeypatch.setattr(world.bucket, "replace", and_a_resize_begins)
    world.later(YEAR)
    assert world.shown() == before


@pytest.mark.parametrize(
    ("shown", "reason"),
    [
        (lambda _, stranger: stranger, "shows a certificate that no authority of its cluster has signed"),
        (lambda world, _: world.instance(1).certificate, "shows the certificate of another member"),
        (
            lambda *_: "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n",
            "shows no certificate of a member",
        ),
    ],
    ids=["a stranger's", "another member's", "none"],
)
def test_renewal_needs_own_certificate(
    shown: Callable[[Cluster, str], str], reason: str, caplog: pytest.LogCaptureFixture, tmp_path: Any
) -> None:
    world, stranger = Cluster(2), Issuer("etcd", tmp_path)
    identity = Identity("etcd", "etcd-2", world.instance(2).identity.address)
    signed = pki.for_member(
        stranger.authority, identity, world.ask([identity])[identity].key, world.clock.now
    )
    forged = world.instance(2).certificate = shown(world, signed.certificate)
    world.later(YEAR)
    assert world.instance(2).certificate == forged
    assert read(world.instance(1).certificate).not_valid_after_utc.timestamp() > world.clock.now + 2 * YEAR
    assert f"etcd-2 {reason}" in caplog.text


def test_instance_that_rejects_certificate_does_not_block_renewal(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    world = Cluster()
    before, order = world.shown(), world.order

    def refuses(identity: Identity, text: str) -> None:
        if identity.name == "etcd-1":
            raise Retryable("cannot configure etcd-1: no answer in time")
        order(identity, text)

    monkeypatch.setattr(world, "order", refuses)
    world.later(YEAR)
    assert {name for name, certificate in world.shown().items() if certificate != before[name]} == {
        "etcd-2",
        "etcd-3",
    }
    assert "cannot configure etcd-1: no answer in time; the next try is within the hour" in caplog.text
    monkeypatch.undo()
    world.later(3600)
    assert world.shown()["etcd-1"] != before["etcd-1"]


def test_failed_renewal_of_one_stack_does_not_block_others() -> None:
    """One function renews the certificates of several stacks."""
    world = Cluster()
    before = world.shown()
    state, version = world.bucket.states.pop(PREFIX)
    world.bucket.states = {"etcd/stacks/broken": (state, version), PREFIX: (state, version)}
    with pytest.raises(Refused, match=r"the bucket has no etcd/stacks/broken/settings\.json"):
        world.later(YEAR)
    assert world.shown() != before


def test_expiring_authority_does_not_renew_hourly() -> None:
    world = Cluster(1)
    world.later(19 * YEAR)
    before = world.shown()
    assert (
        before["etcd-1"].not_valid_after_utc
        == read(world.stored("pki/authority")["certificate"]).not_valid_after_utc
    )
    world.later(100 * DAY)
    assert world.shown() == before


def test_no_renewal_without_tls() -> None:
    world = Mortal()
    world.grown(1)
    renew(world.services())
    assert world.bucket.key_store == {}


def test_unreadable_bucket_fails_invocation() -> None:
    world = Cluster(1)
    world.bucket.broken = "AccessDenied"
    with pytest.raises(EtcdResizeError, match="AccessDenied"):
        world.later(YEAR)
