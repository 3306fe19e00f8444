"""Test that a stack imports only the CA that its members trust, and only after all checks."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path

import pytest

from etcd_resize.certificates import importing, pki
from etcd_resize.errors import Refused
from etcd_resize.model.maintenance.adoption import SHARED_CA_WARNING
from etcd_resize.model.membership import Member
from tests.support.fakes.clock import FakeClock
from tests.support.fakes.services.bucket import FakeBucket
from tests.support.fakes.stacks.stack import FakeStack
from tests.support.processes.installers import IS_CA, issue_certificate

LOCATION, OWN_CA = "theirs/authority.json", "etcd/pki/authority"
SETTINGS = {"Tls": "on", "ExistingTlsBucketKey": LOCATION, "Replacements": " ".join(["blue"] * 8)}
HEIR = Member(7, "heir", ("https://10.9.0.7:2380",), ("https://10.9.0.7:2379",))
"""A voter to which a stack can hand its cluster over."""


def create_ca_document() -> bytes:
    authority = pki.create_ca("theirs", FakeClock().time())
    return json.dumps({"certificate": authority.certificate, "key": authority.key}).encode()


@pytest.fixture
def joined() -> FakeStack:
    """Return a stack whose three members have joined the member ``old``."""
    bucket = FakeBucket(key_store={LOCATION: create_ca_document()})
    world = FakeStack(existing={"old": "10.9.0.1"}, settings=dict(SETTINGS), bucket=bucket)
    world.resize(3)
    return world


@pytest.fixture
def migrated(joined: FakeStack) -> FakeStack:
    """Return the joined stack after the member ``old`` has been removed."""
    del joined.etcd.members[0]
    joined.etcd.leader = joined.etcd.members[0].id
    return joined


def assert_refused_without_changing_keys(world: FakeStack, message: str, **changes: str) -> None:
    before = dict(world.bucket.key_store)
    assert message in world.deploy(3, **changes).reason
    assert world.bucket.key_store == before


@pytest.mark.parametrize("empty", ["", " "])
def test_import_keeps_the_instances_and_allows_a_change_of_the_ca(migrated: FakeStack, empty: str) -> None:
    entries, keys = migrated.member_entries, migrated.bucket.key_store
    assert migrated.send_settings_event(ExistingEndpoints=empty)["Warnings"] == SHARED_CA_WARNING
    assert json.loads(keys.pop(LOCATION)).items() <= json.loads(keys[OWN_CA]).items()
    for numbers in ("1", "1,2", "2,1", "2"):
        migrated.resize(3, TlsAuthorities=numbers)
    migrated.resize(3, ExistingTlsBucketKey="")
    assert migrated.member_entries == entries


@pytest.mark.parametrize("is_learner", [False, True])
def test_nothing_is_imported_while_another_member_is_left(joined: FakeStack, *, is_learner: bool) -> None:
    joined.etcd.members[0] = replace(joined.etcd.members[0], is_learner=is_learner)
    joined.etcd.leader = joined.etcd.members[1].id
    assert_refused_without_changing_keys(joined, "run etcd-resize adopt", ExistingEndpoints="")


def test_nothing_is_imported_if_a_late_check_fails(migrated: FakeStack) -> None:
    migrated.unreachable_url_parts = ("",)
    assert_refused_without_changing_keys(migrated, "cannot reach", ExistingEndpoints="", EtcdVersion="3.5.37")


def test_overwritten_object_is_not_imported(migrated: FakeStack) -> None:
    migrated.bucket.key_store[LOCATION] = create_ca_document()
    assert_refused_without_changing_keys(migrated, "has not signed", ExistingEndpoints="")


def test_ca_is_not_imported_without_evidence(migrated: FakeStack) -> None:
    migrated.machines.clear()
    assert_refused_without_changing_keys(migrated, "cannot be verified", ExistingEndpoints="")


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"ExistingTlsBucketKey": "theirs/other"}, f"signed by the CA at {LOCATION}"),
        ({"ExistingTlsBucketKey": "theirs/other", "ExistingEndpoints": ""}, "signed by the CA"),
        ({"ExistingTlsBucketKey": "", "ExistingEndpoints": ""}, "signed by the CA"),
        ({"TlsAuthorities": "1,2", "ExistingEndpoints": ""}, "set TlsAuthorities=1"),
    ],
)
def test_risky_changes_must_wait_for_the_import(
    migrated: FakeStack, changes: dict[str, str], message: str
) -> None:
    migrated.bucket.key_store["theirs/other"] = create_ca_document()
    assert_refused_without_changing_keys(migrated, message, **changes)


def test_import_can_be_rolled_back_and_repeated(migrated: FakeStack) -> None:
    migrated.install_error = "no package"
    assert "no package" in migrated.deploy(4, ExistingEndpoints="").reason
    assert migrated.stack().settings.endpoints
    migrated.install_error = ""
    migrated.resize(4)
    migrated.resize(5, ExistingEndpoints="")
    assert len({machine.authorities for machine in migrated.machines.values()}) == 1


def test_import_neither_adds_nor_drops_revocations(migrated: FakeStack) -> None:
    migrated.resize(3, Replace1="green")
    keys, stack = migrated.bucket.key_store, migrated.stack()
    revoked = keys["etcd/pki/revoked"]
    assert stack.authority
    # An export lists the certificates of the running members as revoked.
    clients = migrated.bucket.read_client_certificate_registry(stack.prefix)
    keys[LOCATION] = importing.export_authorities(stack.authority, stack.state.members, clients)
    migrated.resize(3, ExistingEndpoints="")
    assert keys["etcd/pki/revoked"] == revoked != b"{}"


def test_members_that_accept_any_peer_are_outdated_until_replaced(migrated: FakeStack) -> None:
    assert migrated.send_cluster_event(migrated.member_entries)["Outdated"] == "none"
    migrated.resize(3, ExistingEndpoints="", Replace1="green")
    migrated.resize(3, ExistingTlsBucketKey="", Replace2="green")
    assert migrated.send_cluster_event(migrated.member_entries)["Outdated"] == "etcd-3 (PeerNameCheck)"


@pytest.mark.ci
def test_chain_and_revocation_list_of_an_intermediate_ca_survive_the_import(tmp_path: Path) -> None:
    for name in ("root", "ca"):
        issue_certificate(tmp_path, name, "root", IS_CA)
    root, certificate, key = ((tmp_path / f"{name}.pem").read_text() for name in ("root", "ca", "ca-key"))
    crl = pki.build_crl(pki.CaKeyPair(certificate, key), {"abc": 1.0}, FakeClock().time())
    document = json.dumps({"certificate": root + certificate, "key": key, "crl": crl}).encode()
    world = FakeStack(
        existing={"old": "10.9.0.1"},
        settings=dict(SETTINGS),
        bucket=FakeBucket(key_store={LOCATION: document}),
    )
    world.resize(1)
    del world.etcd.members[0]
    world.etcd.leader = world.etcd.members[0].id
    world.resize(1, ExistingEndpoints="")
    world.resize(2, ExistingTlsBucketKey="")
    before, after = world.machines.values()
    assert root in after.authorities == before.authorities
    assert "abc" in pki.parse_revoked_serials(after.revoked, certificate)


def test_new_cluster_imports_the_users_ca_with_a_warning() -> None:
    document = create_ca_document()
    world = FakeStack(settings=dict(SETTINGS), bucket=FakeBucket(key_store={LOCATION: document}))
    assert world.stack().stored_settings.warnings == (SHARED_CA_WARNING,)
    del world.bucket.key_store[LOCATION]
    world.resize(3)
    assert {machine.authorities for machine in world.machines.values()} == {
        json.loads(document)["certificate"]
    }


@pytest.mark.parametrize(
    ("endpoints", "message"),
    [("", "already has a certificate authority"), (HEIR.client_urls[0], "has not signed")],
)
def test_running_cluster_refuses_another_ca(endpoints: str, message: str) -> None:
    world = FakeStack(settings={"Tls": "on"}, bucket=FakeBucket(key_store={LOCATION: create_ca_document()}))
    world.resize(3)
    world.etcd.members.append(HEIR)
    assert_refused_without_changing_keys(
        world, message, ExistingTlsBucketKey=LOCATION, ExistingEndpoints=endpoints
    )


def test_stack_can_give_up_its_cluster_after_a_change_of_the_ca() -> None:
    world = FakeStack(settings={"Tls": "on"})
    for numbers in ("1", "1,2", "2,1", "2"):
        world.resize(3, TlsAuthorities=numbers)
    world.etcd.members.append(HEIR)
    world.resize(3, ExistingEndpoints=HEIR.client_urls[0])
    with pytest.raises(Refused, match=r"set TlsAuthorities=2$"):
        world.send_settings_event(TlsAuthorities="2,3")
