"""Test the renewal of the certificates of running members, including crashes and concurrent resizes."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest
from cryptography import x509

from etcd_resize.certificates import pki
from etcd_resize.certificates.authority import CLIENT_BUNDLE_FILES
from etcd_resize.errors import EtcdResizeError, Overtaken, Refused, Retryable
from etcd_resize.etcd.proxy_client import ProxyClient
from etcd_resize.maintenance.renewal import renew_certificates_of_all_stacks
from etcd_resize.model.identity import Identity
from tests.support.change_log import collect_changes
from tests.support.fakes.builders.events import STATE_PREFIX
from tests.support.fakes.clock import FakeClock
from tests.support.fakes.stacks.certificates import DAY_SECONDS, YEAR_SECONDS, TlsCluster, parse_certificate
from tests.support.fakes.stacks.crashes import CrashableStack, CrashInjector, Killed
from tests.support.fakes.stacks.named_stack import DOMAIN, NamedStack
from tests.support.fakes.stacks.stack import FakeStack
from tests.support.processes.tls import Issuer


def get_alternative_names(certificate: x509.Certificate) -> x509.SubjectAlternativeName:
    return certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value


def test_certificates_are_renewed_after_a_year() -> None:
    world = TlsCluster()
    before, objects_before = world.read_certificates(), dict(world.bucket.key_store)
    world.advance_and_renew(360 * DAY_SECONDS)
    assert (world.read_certificates(), world.bucket.key_store) == (before, objects_before)
    history = list(world.etcd.history)
    world.advance_and_renew(6 * DAY_SECONDS)
    for name, new in world.read_certificates().items():
        old = before[name]
        assert (new.public_key(), get_alternative_names(new)) == (
            old.public_key(),
            get_alternative_names(old),
        )
        assert (new.not_valid_after_utc - old.not_valid_after_utc).days == 366
        assert new.serial_number != old.serial_number
    for name in (*(f"etcd/client/{file}" for file in CLIENT_BUNDLE_FILES[1:]), "etcd/pki/function"):
        assert world.bucket.key_store[name] != objects_before[name], name
    assert world.bucket.key_store["etcd/client/ca.pem"] == objects_before["etcd/client/ca.pem"]
    assert world.etcd.history == history, "no member has left, and no leader was moved"


def test_only_due_renewals_are_logged_as_changes() -> None:
    world = TlsCluster(1)

    with collect_changes() as changes:
        for days in (360, 6, 1):
            world.advance_and_renew(days * DAY_SECONDS)

    assert changes == [
        ("issue shared certificates", "etcd", "done"),
        ("renew member certificate", "etcd-1", "done"),
    ]


def test_expired_member_certificate_is_renewed() -> None:
    world = TlsCluster()
    (instance,) = [name for name, machine in world.machines.items() if machine.identity.name == "etcd-2"]
    away = world.machines.pop(instance)
    world.advance_and_renew(YEAR_SECONDS)
    world.advance_and_renew(3 * YEAR_SECONDS)
    world.machines[instance] = away
    assert parse_certificate(away.certificate).not_valid_after_utc.timestamp() < world.clock.now
    world.advance_and_renew(3600)
    assert (
        parse_certificate(away.certificate).not_valid_after_utc.timestamp()
        > world.clock.now + 2 * YEAR_SECONDS
    )


def test_removal_revokes_all_certificates_of_member() -> None:
    world = TlsCluster()
    had = {world.read_certificates()["etcd-3"].serial_number}
    for _ in range(2):
        world.advance_and_renew(YEAR_SECONDS)
        had.add(world.read_certificates()["etcd-3"].serial_number)
    assert len(had) == 3
    world.send_cluster_event(world.stack_members[:2], "shrink")
    assert set(world.read_stored_json("pki/revoked")) == {f"{serial:x}" for serial in had}
    for number in (1, 2):
        listed = x509.load_pem_x509_crl(world.find_instance(number).revoked.encode())
        assert {entry.serial_number for entry in listed} == had


def test_renewal_completes_after_crash_at_any_change() -> None:
    def renew_with_crash(survived_changes: int) -> int:
        world = TlsCluster(2)
        serials = {world.read_certificates()["etcd-2"].serial_number}
        world.crash_injector = CrashInjector(survived_changes)
        try:
            world.advance_and_renew(YEAR_SECONDS)
        except Killed:
            serials.add(world.read_certificates()["etcd-2"].serial_number)
            world.advance_and_renew(60)
        assert all(
            certificate.not_valid_after_utc.timestamp() > world.clock.now + 2 * YEAR_SECONDS
            for certificate in world.read_certificates().values()
        )
        serials.add(world.read_certificates()["etcd-2"].serial_number)
        changes_made = world.crash_injector.changes_made
        world.send_cluster_event(world.stack_members[:1], "shrink")
        assert {f"{serial:x}" for serial in serials} <= set(world.read_stored_json("pki/revoked"))
        return changes_made

    changes = renew_with_crash(-1)
    assert changes > 5
    for survived_changes in range(1, changes + 1):
        renew_with_crash(survived_changes)


def test_no_renewal_during_resize() -> None:
    world = TlsCluster()
    before = world.read_certificates()
    world.clock.now += YEAR_SECONDS
    state, version = world.bucket.states[STATE_PREFIX]
    changing = replace(state, settled=False, lock=replace(state.lock, started_at=world.clock.now))
    world.bucket.states[STATE_PREFIX] = changing, version
    world.advance_and_renew(60)
    assert world.read_certificates() == before
    world.advance_and_renew(3600)
    assert world.read_certificates() != before


def test_resize_during_renewal_knows_all_certificates(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = TlsCluster()
    before, replaced = world.read_certificates(), world.bucket.replace_pki_object_if_unchanged

    def replace_after_resize(cluster: str, name: str, document: bytes) -> bool:
        monkeypatch.undo()
        world.send_cluster_event(world.stack_members[:2], "shrink")
        world.bucket.read_pki_object(cluster, name)
        return replaced(cluster, name, document)

    monkeypatch.setattr(world.bucket, "replace_pki_object_if_unchanged", replace_after_resize)
    world.advance_and_renew(YEAR_SECONDS)
    assert world.read_certificates() == before


@pytest.mark.parametrize(
    ("shown", "reason"),
    [
        (lambda _, stranger: stranger, "shows a certificate that no authority of its cluster has signed"),
        (lambda world, _: world.find_instance(1).certificate, "shows the certificate of another member"),
        (
            lambda *_: "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n",
            "shows no certificate of a member",
        ),
    ],
    ids=["a stranger's", "another member's", "none"],
)
def test_renewal_needs_own_certificate(
    shown: Callable[[TlsCluster, str], str], reason: str, caplog: pytest.LogCaptureFixture, tmp_path: Any
) -> None:
    world, stranger = TlsCluster(2), Issuer("etcd", tmp_path)
    identity = Identity("etcd", "etcd-2", world.find_instance(2).identity.address)
    signed = pki.issue_member_certificate(
        stranger.authority, identity, world.get_statuses([identity])[identity].public_key, world.clock.now
    )
    forged = world.find_instance(2).certificate = shown(world, signed.certificate)
    world.advance_and_renew(YEAR_SECONDS)
    assert world.find_instance(2).certificate == forged
    assert (
        parse_certificate(world.find_instance(1).certificate).not_valid_after_utc.timestamp()
        > world.clock.now + 2 * YEAR_SECONDS
    )
    assert f"etcd-2 {reason}" in caplog.text


def test_instance_that_rejects_certificate_does_not_block_renewal(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    world = TlsCluster()
    before, order = world.read_certificates(), world.send_command

    def time_out_for_first_member(identity: Identity, text: str) -> None:
        if identity.name == "etcd-1":
            raise Retryable("cannot configure etcd-1: no answer in time")
        order(identity, text)

    monkeypatch.setattr(world, "send_command", time_out_for_first_member)
    world.advance_and_renew(YEAR_SECONDS)
    assert {
        name for name, certificate in world.read_certificates().items() if certificate != before[name]
    } == {
        "etcd-2",
        "etcd-3",
    }
    assert "cannot configure etcd-1: no answer in time; the next attempt is within the hour" in caplog.text
    monkeypatch.undo()
    world.advance_and_renew(3600)
    assert world.read_certificates()["etcd-1"] != before["etcd-1"]


def test_failed_renewal_of_one_stack_does_not_block_others() -> None:
    """One function renews the certificates of several stacks."""
    world = TlsCluster()
    before = world.read_certificates()
    world.bucket.states["etcd/stacks/broken"] = world.bucket.states[STATE_PREFIX]
    with pytest.raises(Refused, match=r"the bucket has no etcd/stacks/broken/settings\.json"):
        world.advance_and_renew(YEAR_SECONDS)
    assert world.read_certificates() != before


def test_expiring_authority_does_not_renew_hourly() -> None:
    world = TlsCluster(1)
    world.advance_and_renew(19 * YEAR_SECONDS)
    before = world.read_certificates()
    assert (
        before["etcd-1"].not_valid_after_utc
        == parse_certificate(world.read_stored_json("pki/authority")["certificate"]).not_valid_after_utc
    )
    world.advance_and_renew(100 * DAY_SECONDS)
    assert world.read_certificates() == before


def test_no_renewal_without_tls() -> None:
    world = CrashableStack()
    world.create_cluster(1)
    renew_certificates_of_all_stacks(world.create_services())
    assert world.bucket.key_store == {}


def test_unreadable_bucket_fails_invocation() -> None:
    world = TlsCluster(1)
    world.bucket.broken = "AccessDenied"
    with pytest.raises(EtcdResizeError, match="AccessDenied"):
        world.advance_and_renew(YEAR_SECONDS)


# --- The names in the certificates ---

OTHER_DOMAIN = "etcd.intrenal"


def create_named_cluster(stack_type: type[FakeStack] = NamedStack) -> FakeStack:
    world = stack_type(clock=FakeClock(now=1_795_000_000.0), settings={"Tls": "on", "Domain": DOMAIN})
    world.resize(2)
    return world


def list_certificate_domains(world: FakeStack) -> list[str]:
    """Return the domain in the certificate of each member."""
    return [
        name
        for machine in world.machines.values()
        for name in get_alternative_names(parse_certificate(machine.certificate)).get_values_for_type(
            x509.DNSName
        )
        if name in {DOMAIN, OTHER_DOMAIN}
    ]


def install_certificate_for_other_domain(world: FakeStack) -> None:
    """Give the first member a certificate for another domain without a record, as release 0.10 could."""
    machine, stored = (
        next(iter(world.machines.values())),
        json.loads(world.bucket.key_store["etcd/pki/authority"]),
    )
    authorities = [pki.CaKeyPair(stored["certificate"], stored["key"])]
    signed = pki.renew_member_certificate(
        authorities, machine.identity, machine.certificate, world.clock.now, OTHER_DOMAIN
    )
    assert signed
    machine.certificate = signed.certificate


@pytest.mark.parametrize(
    ("stack_type", "status"),
    [
        (FakeStack, "UPDATE_IN_PROGRESS"),
        (FakeStack, "UPDATE_ROLLBACK_IN_PROGRESS"),
        (FakeStack, "UPDATE_ROLLBACK_FAILED"),
        (FakeStack, "UPDATE_FAILED"),
        (NamedStack, "UPDATE_COMPLETE"),  # CloudFormation still reports the previous status.
    ],
)
def test_renewal_during_an_unfinished_update_extends_the_certificates_and_keeps_their_names(
    stack_type: type[FakeStack], status: str
) -> None:
    world = create_named_cluster(stack_type)
    world.send_settings_event(Domain=OTHER_DOMAIN)
    world.stacks.stack = replace(world.stacks.stack, status=status)
    assert renew_certificates_of_all_stacks(world.create_services()) == {STATE_PREFIX: ""}
    world.clock.now += YEAR_SECONDS
    assert renew_certificates_of_all_stacks(world.create_services()) == {STATE_PREFIX: "etcd-1, etcd-2"}
    assert list_certificate_domains(world) == [DOMAIN, DOMAIN]


def test_renewal_without_the_stack_status_changes_names_only_an_hour_after_the_settings(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def deny(_: str) -> None:
        raise Refused("AccessDenied", remedy="")

    world = create_named_cluster(FakeStack)
    world.send_settings_event(Domain=OTHER_DOMAIN)
    monkeypatch.setattr(world.stacks, "describe", deny)
    renew_certificates_of_all_stacks(world.create_services())
    assert list_certificate_domains(world) == [DOMAIN, DOMAIN]
    world.clock.now += 3600
    renew_certificates_of_all_stacks(world.create_services())
    assert list_certificate_domains(world) == [OTHER_DOMAIN, OTHER_DOMAIN]


@pytest.mark.parametrize("is_settled", [True, False], ids=["after an update", "after an incomplete rollback"])
def test_hourly_run_renews_a_certificate_that_does_not_fit_the_names(*, is_settled: bool) -> None:
    world = create_named_cluster()
    state, version = world.bucket.states[STATE_PREFIX]
    world.bucket.states[STATE_PREFIX] = replace(state, settled=is_settled), version
    install_certificate_for_other_domain(world)
    assert renew_certificates_of_all_stacks(world.create_services()) == {STATE_PREFIX: "etcd-1"}
    assert list_certificate_domains(world) == [DOMAIN, DOMAIN]


def test_rollback_renews_a_certificate_whose_names_have_changed_without_a_record() -> None:
    world = create_named_cluster()
    settings = dict(world.settings)
    world.send_settings_event(Domain=OTHER_DOMAIN)
    install_certificate_for_other_domain(world)
    world.roll_back_settings(settings)
    world.roll_back_cluster(world.member_entries)
    assert list_certificate_domains(world) == [DOMAIN, DOMAIN]


def test_cancelled_change_of_the_domain_sends_no_certificate_after_its_rollback(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = create_named_cluster()
    settings, send_command = world.settings, world.send_command

    def send_command_and_roll_back(identity: Identity, text: str) -> None:
        send_command(identity, text)
        monkeypatch.undo()
        world.roll_back_settings(settings)
        world.roll_back_cluster(world.member_entries)

    world.send_settings_event(Domain="renamed.internal")
    monkeypatch.setattr(world, "send_command", send_command_and_roll_back)
    with pytest.raises(Overtaken):
        world.reconcile(world.member_entries)
    assert list_certificate_domains(world) == [DOMAIN, DOMAIN]


@pytest.mark.parametrize("error", [Retryable("Rate Exceeded"), Refused("AccessDenied", remedy="")])
def test_update_keeps_the_names_in_its_endpoints_if_the_certificates_cannot_be_read(
    error: EtcdResizeError, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> None:
        raise error

    world = create_named_cluster()
    monkeypatch.setattr(ProxyClient, "get_instance_statuses", fail)
    response = world.send_cluster_event(world.member_entries)
    assert (DOMAIN in response["Endpoints"], response["Warnings"]) == (True, "none")
