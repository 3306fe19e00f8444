"""Test when the function issues and revokes certificates, who receives them, and what it refuses."""

from __future__ import annotations

import base64
import gzip
import json
import re
import time
from dataclasses import replace
from pathlib import Path
from typing import Any
from urllib.parse import unquote

import pytest
from cryptography import x509

from etcd_resize.certificates import importing, issuing, pki, revocation
from etcd_resize.certificates.authority import CLIENT_BUNDLE_FILES, CertificateAuthority
from etcd_resize.cloudformation.properties import TlsSettings
from etcd_resize.errors import EtcdResizeError, InvalidRequest, Missing, Refused
from etcd_resize.instance.userdata import RENDERERS
from etcd_resize.model.identity import Identity
from tests.support.fakes.clock import FakeClock
from tests.support.fakes.services.bucket import FakeBucket
from tests.support.fakes.stacks.cloudformation import get_entry_instance
from tests.support.fakes.stacks.stack import FakeStack
from tests.support.processes.installers import IS_CA, issue_certificate
from tests.support.processes.tls import generate_key_pair

IDENTITY = Identity("etcd", "etcd-9", "10.0.0.9")


class Killed(BaseException):
    """A simulated crash of the function. No code catches it, and no response is sent."""


def create_tls_stack(**settings: str) -> FakeStack:
    return FakeStack(clock=FakeClock(now=1_795_000_000.0), settings={"Tls": "on", **settings})


def read_stored_json(world: FakeStack, name: str) -> dict[str, Any]:
    content: dict[str, Any] = json.loads(world.bucket.key_store[f"etcd/{name}"])
    return content


def read_member_serials(world: FakeStack) -> dict[str, str]:
    """Return the serial number of each member's newest certificate, keyed by the member's name."""
    state, _ = world.bucket.read_state("etcd/stacks/etcd")
    return {member.name: member.certificates[-1][0] for member in state.members}


@pytest.mark.parametrize("dialect", RENDERERS)
def test_user_data_contains_ca_certificate_but_no_private_key(dialect: str) -> None:
    world = create_tls_stack(Dialect=dialect)
    document = world.render_user_data(IDENTITY)
    packed = re.findall('data:;base64,([^"]+)', document)  # what Ignition merges
    document += "".join(gzip.decompress(base64.b64decode(text)).decode() for text in packed)
    assert "BEGIN CERTIFICATE" in unquote(document)
    assert "PRIVATE KEY" not in document + repr(world.bucket.members) + repr(world.bucket.states)


def test_each_member_gets_a_certificate_of_the_authority_for_its_own_key() -> None:
    world = create_tls_stack()
    world.create_cluster(2)
    authority = x509.load_pem_x509_certificate(
        read_stored_json(world, "pki/authority")["certificate"].encode()
    )
    for machine in world.machines.values():
        assert machine.join_command.count("BEGIN CERTIFICATE") == 1
        signed = x509.load_pem_x509_certificate(
            machine.join_command[machine.join_command.index("-----BEGIN") :].encode()
        )
        signed.verify_directly_issued_by(authority)
        names = signed.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        assert machine.identity.name in names.get_values_for_type(x509.DNSName)


def test_no_certificate_is_issued_for_foreign_instance() -> None:
    """Anyone who may invoke the function could otherwise obtain a certificate for their own instance."""
    world = create_tls_stack()
    members = world.create_cluster(1)
    forged = world.launch_member("etcd-2")
    world.instances.foreign_instances.add(forged.rpartition("/")[2])
    with pytest.raises(Refused, match=r"^etcd-2: this stack did not create that instance"):
        world.send_cluster_event([*members, forged], "forged")
    assert world.machines[forged.rpartition("/")[2]].join_command == ""
    assert world.list_member_names() == ["etcd-1"]


def test_authority_is_created_only_once() -> None:
    world = create_tls_stack()
    before = world.bucket.key_store["etcd/pki/authority"]
    world.send_settings_event(StabilizationSeconds="6")
    assert world.bucket.key_store["etcd/pki/authority"] == before


def test_deleted_authority_is_not_replaced_by_untrusted_one() -> None:
    world = FakeStack(settings={"Tls": "on"})
    world.create_cluster(1)
    before = dict(world.bucket.key_store)
    authority = world.bucket.key_store.pop("etcd/pki/authority")
    advice = "the bucket has no etcd/pki/authority: run etcd-resize repair, then try again"
    with pytest.raises(Missing, match=advice):
        world.send_settings_event(StabilizationSeconds="6")
    world.stacks.stack = replace(world.stacks.stack, status="UPDATE_ROLLBACK_IN_PROGRESS")
    world.send_settings_event(StabilizationSeconds="5")
    assert "etcd/pki/authority" not in world.bucket.key_store
    world.bucket.key_store["etcd/pki/authority"] = authority
    world.resize(1, StabilizationSeconds="6")
    assert world.bucket.key_store == before


def test_function_uses_own_certificate_and_user_gets_separate_bundle() -> None:
    world = create_tls_stack()
    world.create_cluster(1)
    shown = world.etcd.presented_credentials[-1]
    assert shown
    assert shown.authority == read_stored_json(world, "pki/authority")["certificate"]
    assert {f"etcd/client/{name}" for name in CLIENT_BUNDLE_FILES} <= set(world.bucket.key_store)
    assert world.bucket.key_store["etcd/client/client-key.pem"].decode() != shown.key


def test_removed_member_is_on_the_crl_of_the_remaining_members() -> None:
    world = create_tls_stack()
    members = world.create_cluster(3)
    had = read_member_serials(world)
    world.send_cluster_event(members[:2], "shrink")
    assert set(read_stored_json(world, "pki/revoked")) == {had["etcd-3"]}
    assert parse_crl(world.machines[get_entry_instance(members[0])].revoked)[1] == {had["etcd-3"]}


def test_removed_member_is_revoked_after_crash_following_removal() -> None:
    world = create_tls_stack()
    members = world.create_cluster(3)
    had = read_member_serials(world)

    def crash() -> None:
        raise Killed

    world.call_after_change("remove etcd-3", crash)
    with pytest.raises(Killed):
        world.send_cluster_event(members[:2], "shrink")
    assert "etcd/pki/revoked" not in world.bucket.key_store
    world.send_cluster_event(members[:2], "shrink")
    assert parse_crl(world.machines[get_entry_instance(members[0])].revoked)[1] == {had["etcd-3"]}


def test_rollback_revokes_certificate_of_member_that_failed_to_join() -> None:
    world = create_tls_stack()
    members = world.create_cluster(1)
    new = world.launch_member("etcd-2")
    world.call_after_change("add https://10.0.0.3:2380", lambda: world.machines.pop(new.rpartition("/")[2]))
    with pytest.raises(EtcdResizeError):
        world.send_cluster_event([*members, new], "grow", budget=100)
    had = read_member_serials(world)
    world.send_cluster_event(members, "back")
    assert set(read_stored_json(world, "pki/revoked")) == {had["etcd-2"]}


def parse_crl(text: str) -> tuple[int, set[str]]:
    """Return the number of a revocation list and the serial numbers that it contains."""
    crl = x509.load_pem_x509_crl(text.encode())
    number = crl.extensions.get_extension_for_class(x509.CRLNumber).value.crl_number
    return number, {f"{entry.serial_number:x}" for entry in crl}


def test_crl_number_increases_even_if_clock_goes_back() -> None:
    key_store, clock = FakeBucket(), FakeClock(now=1_795_000_000.0)
    authority = CertificateAuthority(key_store, clock, "etcd", TlsSettings(""))
    importing.ensure_authorities(authority)
    end = clock.now + 1000
    key_store.key_store["etcd/pki/revoked"] = json.dumps(
        {"a": end}
    ).encode()  # This is the older format, which stores the expiry of the certificate itself.
    lists = [
        parse_crl(revocation.revoke_certificates(authority, {serial: end})) for serial in ("a", "b", "c")
    ]
    clock.now -= 60
    lists.append(parse_crl(revocation.revoke_certificates(authority, {"d": end})))
    assert [serials for _, serials in lists] == [{"a"}, {"a", "b"}, {"a", "b", "c"}, {"a", "b", "c", "d"}]
    numbers = [number for number, _ in lists]
    assert numbers == sorted(set(numbers))


def test_concurrent_revocations_are_both_kept() -> None:
    key_store, clock = FakeBucket(), FakeClock(now=1_795_000_000.0)
    first, second = (
        CertificateAuthority(key_store.open_store(), clock, "etcd", TlsSettings("")) for _ in range(2)
    )
    importing.ensure_authorities(first)
    end, concurrent = clock.now + 1000, []
    key_store.s3.before_next_write = lambda: concurrent.append(
        parse_crl(revocation.revoke_certificates(second, {"b": end}))
    )
    number, serials = parse_crl(revocation.revoke_certificates(first, {"a": end}))
    assert serials == {"a", "b"}
    assert [number > before for before, _ in concurrent] == [True]


def test_tls_cannot_be_changed_for_existing_cluster() -> None:
    world = create_tls_stack()
    world.create_cluster(1)
    with pytest.raises(Refused, match=r"^Tls cannot be changed: set Tls=on again"):
        world.send_settings_event(Tls="off")


def test_join_without_authority_is_refused_with_expected_location() -> None:
    with pytest.raises(
        Refused, match=r"^there is no certificate authority at etcd/pki/authority: set ExistingTlsBucketKey"
    ):
        FakeStack(existing={"m1": "10.9.0.1"}, settings={"Tls": "on"})
    where = "theirs/etcd/authority.json"
    joining = {"Tls": "on", "ExistingTlsBucketKey": where}
    with pytest.raises(
        Refused, match=rf"^there is no certificate authority at {where}: set ExistingTlsBucketKey"
    ):
        FakeStack(existing={"m1": "10.9.0.1"}, settings=joining)
    with pytest.raises(
        Refused,
        match=rf"^the certificate authority at {where} cannot be used: it must be JSON with the strings",
    ):
        FakeStack(existing={"m1": "10.9.0.1"}, settings=joining, bucket=FakeBucket(key_store={where: b"{}"}))


def test_adopted_authority_does_not_restrict_peer_common_name() -> None:
    own = create_tls_stack()
    assert "ETCD_PEER_CERT_ALLOWED_CN" in own.render_user_data(IDENTITY)
    adopted = FakeStack(
        clock=own.clock,
        existing={"m1": "10.9.0.1"},
        settings={"Tls": "on", "ExistingTlsBucketKey": "theirs/authority"},
        bucket=FakeBucket(key_store={"theirs/authority": own.bucket.key_store["etcd/pki/authority"]}),
    )
    assert "ETCD_PEER_CERT_ALLOWED_CN" not in adopted.render_user_data(IDENTITY)


def test_bucket_error_for_keys_is_reported_before_instances_are_created() -> None:
    with pytest.raises(EtcdResizeError, match="AccessDenied"):
        FakeStack(settings={"Tls": "on"}, bucket=FakeBucket(broken="AccessDenied"))


def test_only_the_verified_certificate_is_returned_for_a_signed_command() -> None:
    world = create_tls_stack()
    world.create_cluster(1)
    stack = world.stack()
    identity = stack.reload().members[0].identity
    certificate = stack.services.proxy.get_instance_statuses([identity])[identity].certificate
    assert stack.authority
    assert (
        issuing.renew_member_certificate(stack.authority, identity, f"REST\n{certificate}more\n")
        == certificate
    )


# Test the revocation list and the chain that come with the CA of an existing cluster.


NOW = time.time()
CA = pki.create_ca("theirs", NOW)
CRL = pki.build_crl(CA, {"abc": NOW}, NOW)


def test_imported_entries_last_until_no_member_trusts_their_ca() -> None:
    document = json.dumps({"certificate": CA.certificate, "key": CA.key, "crl": CRL}).encode()
    bucket, clock = FakeBucket(key_store={"theirs/ca": document}), FakeClock(now=NOW)

    def list_revoked(numbers: tuple[int, ...], in_use: tuple[int, ...]) -> list[int]:
        authority = CertificateAuthority(bucket, clock, "etcd", TlsSettings("", numbers, "", "theirs/ca"))
        importing.ensure_authorities(authority)
        revocation.prune_crl(authority, in_use)
        return [
            entry.serial_number for entry in x509.load_pem_x509_crl(revocation.build_crl(authority).encode())
        ]

    for numbers in ((1,), (1,), (1, 2), (2, 1)):
        assert list_revoked(numbers, in_use=numbers) == [0xABC]
        clock.now += (pki.CERTIFICATE_VALIDITY_DAYS + 1) * 86400
    assert list_revoked((2,), in_use=(2, 1)) == [0xABC]
    assert list_revoked((2,), in_use=(2,)) == []
    assert list_revoked((2, 1), in_use=(2,)) == [0xABC]


def test_unusable_list_is_refused() -> None:
    foreign = pki.build_crl(pki.create_ca("theirs", NOW), {}, NOW)
    for crl, message in (("text", "in PEM"), (foreign, "not signed by this CA"), (CRL + foreign, "several")):
        with pytest.raises(InvalidRequest, match=message):
            pki.load_ca(CA.certificate, CA.key, crl)


def test_member_keeps_its_chain_unless_etcd_would_take_it_as_revoked(tmp_path: Path) -> None:
    issue_certificate(tmp_path, "root", "root", IS_CA)
    issue_certificate(tmp_path, "ca", "root", IS_CA, serial=0x1000)
    certificate, key = ((tmp_path / name).read_text() for name in ("ca.pem", "ca-key.pem"))
    bucket = FakeBucket(
        key_store={"theirs/ca": json.dumps({"certificate": certificate, "key": key}).encode()}
    )
    authority = CertificateAuthority(bucket, FakeClock(now=NOW), "etcd", TlsSettings("theirs/ca"))
    identity = Identity("etcd", "etcd-1", "10.0.0.1")
    issued = issuing.issue_member_certificate(authority, identity, generate_key_pair()[0]).certificate
    assert issued.endswith(certificate)
    assert issuing.renew_member_certificate(authority, identity, issued) == issued
    crl = pki.build_crl(pki.CaKeyPair(certificate, key), {"1000": NOW}, NOW)
    assert pki.load_ca(certificate, key, crl).chain == ""
