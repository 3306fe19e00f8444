"""When the function creates and revokes certificates, who gets them, and what it refuses."""

from __future__ import annotations

import base64
import gzip
import json
import re
from dataclasses import replace
from typing import Any
from urllib.parse import unquote

import pytest
from cryptography import x509

from etcd_resize.certificates.authority import CLIENT_FILES, CertificateAuthority
from etcd_resize.cloudformation.request import Trust
from etcd_resize.errors import EtcdResizeError, Missing, Refused
from etcd_resize.instance.userdata import RENDERERS
from etcd_resize.model.membership import Identity
from etcd_resize.model.specs import REVOKED_KEY
from tests.support.fake_bucket import FakeBucket
from tests.support.fake_clock import FakeClock
from tests.support.fake_stack import FakeStack

IDENTITY = Identity("etcd", "etcd-9", "10.0.0.9")


class Killed(BaseException):
    """The function was killed: no code catches this, and nobody gets an answer."""


def with_tls(**settings: str) -> FakeStack:
    return FakeStack(clock=FakeClock(now=1_795_000_000.0), settings={"Tls": "on", **settings})


def stored(world: FakeStack, name: str) -> dict[str, Any]:
    read: dict[str, Any] = json.loads(world.bucket.key_store[f"etcd/{name}"])
    return read


def serials(world: FakeStack) -> dict[str, str]:
    """The serial numbers of the members' certificates, by the member's name."""
    state, _ = world.bucket.state("etcd/stacks/etcd")
    return {member.name: member.certificates[-1][0] for member in state.members}


@pytest.mark.parametrize("dialect", RENDERERS)
def test_an_instance_is_told_the_authority_and_no_key(dialect: str) -> None:
    world = with_tls(Dialect=dialect)
    document = world.user_data(IDENTITY)
    packed = re.findall('data:;base64,([^"]+)', document)  # what Ignition merges
    document += "".join(gzip.decompress(base64.b64decode(text)).decode() for text in packed)
    assert "BEGIN CERTIFICATE" in unquote(document)
    assert "PRIVATE KEY" not in document + repr(world.bucket.members) + repr(world.bucket.states)


def test_each_member_gets_a_certificate_of_the_authority_for_its_own_key() -> None:
    world = with_tls()
    world.grown(2)
    authority = x509.load_pem_x509_certificate(stored(world, "pki/authority")["certificate"].encode())
    for machine in world.machines.values():
        assert machine.order.count("BEGIN CERTIFICATE") == 1
        signed = x509.load_pem_x509_certificate(machine.order[machine.order.index("-----BEGIN") :].encode())
        signed.verify_directly_issued_by(authority)
        names = signed.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        assert machine.identity.name in names.get_values_for_type(x509.DNSName)


def test_nothing_is_signed_for_an_instance_that_the_stack_has_not_made() -> None:
    """Anybody who may invoke the function could name an instance of their own."""
    world = with_tls()
    members = world.grown(1)
    forged = world.launch("etcd-2")
    world.instances.strangers.add(forged.rpartition("/")[2])
    with pytest.raises(Refused, match=r"^etcd-2: this stack did not create that instance"):
        world.send([*members, forged], "forged")
    assert world.machines[forged.rpartition("/")[2]].order == ""
    assert world.names() == ["etcd-1"]


def test_the_authority_of_a_cluster_is_made_once() -> None:
    world = with_tls()
    before = world.bucket.key_store["etcd/pki/authority"]
    world.set(StabilizationSeconds="6")
    assert world.bucket.key_store["etcd/pki/authority"] == before


def test_an_authority_that_somebody_has_deleted_is_not_replaced_by_one_that_no_member_trusts() -> None:
    world = FakeStack(settings={"Tls": "on"})
    world.grown(1)
    before = dict(world.bucket.key_store)
    authority = world.bucket.key_store.pop("etcd/pki/authority")
    advice = "the bucket has no etcd/pki/authority: run etcd-resize repair, then try again"
    with pytest.raises(Missing, match=advice):
        world.set(StabilizationSeconds="6")
    world.stacks.stack = replace(world.stacks.stack, status="UPDATE_ROLLBACK_IN_PROGRESS")
    world.set(StabilizationSeconds="5")
    assert "etcd/pki/authority" not in world.bucket.key_store
    world.bucket.key_store["etcd/pki/authority"] = authority
    world.resize(1, StabilizationSeconds="6")
    assert world.bucket.key_store == before


def test_the_function_shows_a_certificate_of_the_authority_and_the_user_gets_a_bundle() -> None:
    world = with_tls()
    world.grown(1)
    shown = world.etcd.shown[-1]
    assert shown
    assert shown.authority == stored(world, "pki/authority")["certificate"]
    assert {f"etcd/client/{name}" for name in CLIENT_FILES} <= set(world.bucket.key_store)
    assert world.bucket.key_store["etcd/client/client-key.pem"].decode() != shown.key


def test_who_has_left_is_on_the_list_that_the_instances_take() -> None:
    world = with_tls()
    members = world.grown(3)
    had = serials(world)
    world.send(members[:2], "shrink")
    assert set(stored(world, "pki/revoked")) == {had["etcd-3"]}
    assert listed(world.etcd.published[REVOKED_KEY])[1] == {had["etcd-3"]}


def test_who_has_left_is_revoked_also_if_the_function_was_killed_right_after_the_removal() -> None:
    world = with_tls()
    members = world.grown(3)
    had = serials(world)

    def die() -> None:
        raise Killed

    world.after("remove etcd-3", die)
    with pytest.raises(Killed):
        world.send(members[:2], "shrink")
    assert "etcd/pki/revoked" not in world.bucket.key_store
    world.send(members[:2], "shrink")
    assert listed(world.etcd.published[REVOKED_KEY])[1] == {had["etcd-3"]}


def test_who_was_given_a_certificate_and_did_not_get_in_is_revoked_by_the_rollback() -> None:
    world = with_tls()
    members = world.grown(1)
    new = world.launch("etcd-2")
    world.after("add https://10.0.0.3:2380", lambda: world.machines.pop(new.rpartition("/")[2]))
    with pytest.raises(EtcdResizeError):
        world.send([*members, new], "grow", budget=100)
    had = serials(world)
    world.send(members, "back")
    assert set(stored(world, "pki/revoked")) == {had["etcd-2"]}


def listed(text: str) -> tuple[int, set[str]]:
    """The number of a revocation list, and the serial numbers of its certificates."""
    read = x509.load_pem_x509_crl(text.encode())
    number = read.extensions.get_extension_for_class(x509.CRLNumber).value.crl_number
    return number, {f"{entry.serial_number:x}" for entry in read}


def test_each_list_has_a_higher_number_than_those_before_it_whatever_the_clock_says() -> None:
    key_store, clock = FakeBucket(), FakeClock(now=1_795_000_000.0)
    authority = CertificateAuthority(key_store, clock, "etcd", Trust(""))
    authority.establish()
    end = clock.now + 1000
    key_store.key_store["etcd/pki/revoked"] = json.dumps(
        {"a": end}
    ).encode()  # an older form, with the end of the certificate itself
    lists = [listed(authority.revoke({serial: end})) for serial in ("a", "b", "c")]
    clock.now -= 60
    lists.append(listed(authority.revoke({"d": end})))
    assert [serials for _, serials in lists] == [{"a"}, {"a", "b"}, {"a", "b", "c"}, {"a", "b", "c", "d"}]
    numbers = [number for number, _ in lists]
    assert numbers == sorted(set(numbers))


def test_of_two_events_that_revoke_at_once_none_forgets_the_other_s(monkeypatch: pytest.MonkeyPatch) -> None:
    key_store, clock = FakeBucket(), FakeClock(now=1_795_000_000.0)
    first, second = (CertificateAuthority(key_store, clock, "etcd", Trust("")) for _ in range(2))
    first.establish()
    end, replace, concurrent = clock.now + 1000, key_store.replace, []

    def revoked_just_then(cluster: str, name: str, document: bytes) -> bool:
        monkeypatch.undo()
        before = dict(key_store.vault_reads)
        concurrent.append(listed(second.revoke({"b": end})))
        key_store.vault_reads = before  # each event has read the list itself
        return replace(cluster, name, document)

    monkeypatch.setattr(key_store, "replace", revoked_just_then)
    number, serials = listed(first.revoke({"a": end}))
    assert serials == {"a", "b"}
    assert [number > before for before, _ in concurrent] == [True]


def test_tls_cannot_be_switched_under_a_cluster_that_is_there() -> None:
    world = with_tls()
    world.grown(1)
    with pytest.raises(Refused, match=r"^Tls cannot be changed: set Tls=on again"):
        world.set(Tls="off")


def test_without_the_authority_of_the_cluster_nobody_joins_it_and_the_sentence_says_where_it_was_looked_for() -> (
    None
):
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
        match=rf"^the certificate authority at {where} cannot be used: it must be JSON with the texts",
    ):
        FakeStack(existing={"m1": "10.9.0.1"}, settings=joining, bucket=FakeBucket(key_store={where: b"{}"}))


def test_members_of_an_adopted_authority_demand_no_common_name_of_their_peers() -> None:
    own = with_tls()
    assert "ETCD_PEER_CERT_ALLOWED_CN" in own.user_data(IDENTITY)
    adopted = FakeStack(
        clock=own.clock,
        existing={"m1": "10.9.0.1"},
        settings={"Tls": "on", "ExistingTlsBucketKey": "theirs/authority"},
        bucket=FakeBucket(key_store={"theirs/authority": own.bucket.key_store["etcd/pki/authority"]}),
    )
    assert "ETCD_PEER_CERT_ALLOWED_CN" not in adopted.user_data(IDENTITY)


def test_a_stack_that_has_joined_keeps_the_authority_of_the_cluster() -> None:
    """Also when all other members have left. A new authority would not be trusted by any member."""
    own = with_tls()
    world = FakeStack(
        clock=own.clock,
        existing={"m1": "10.9.0.1"},
        settings={"Tls": "on", "ExistingTlsBucketKey": "theirs/authority"},
        bucket=FakeBucket(key_store={"theirs/authority": own.bucket.key_store["etcd/pki/authority"]}),
    )
    world.grown(1)
    objects_before = dict(world.bucket.key_store)
    with pytest.raises(
        Refused, match=r"authority at theirs/authority: set ExistingTlsBucketKey and Existing"
    ):
        world.set(ExistingTlsBucketKey="", ExistingEndpoints="")
    assert world.bucket.key_store == objects_before


def test_a_bucket_that_refuses_the_keys_is_one_sentence_before_any_instance_is_made() -> None:
    with pytest.raises(EtcdResizeError, match="AccessDenied"):
        FakeStack(
            settings={"Tls": "on"}, bucket=FakeBucket(broken="cannot write etcd/pki/authority: AccessDenied")
        )
