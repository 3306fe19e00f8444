"""Test which certificates contain the cluster's DNS names, and when the outputs show those names."""

from __future__ import annotations

import pytest
from cryptography import x509

from etcd_resize.errors import InvalidRequest, Unanswered
from etcd_resize.etcd.proxy_client import ProxyClient
from tests.support.fakes.clock import FakeClock
from tests.support.fakes.stacks.stack import FakeStack

DOMAIN = "etcd.internal"
ENDPOINTS_BY_NAME = "https://etcd-1.etcd.internal:2379,https://etcd-2.etcd.internal:2379"
ENDPOINTS_BY_ADDRESS = "https://10.0.0.2:2379,https://10.0.0.3:2379"


def create_tls_stack(**settings: str) -> FakeStack:
    return FakeStack(clock=FakeClock(now=1_795_000_000.0), settings={"Tls": "on", **settings})


def test_a_certificate_has_the_names_of_the_member_and_of_the_cluster() -> None:
    world = create_tls_stack(Domain=DOMAIN)
    world.create_cluster(1)
    (machine,) = world.machines.values()
    signed = x509.load_pem_x509_certificate(
        machine.join_command[machine.join_command.index("-----BEGIN") :].encode()
    )
    names = signed.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert {"etcd-1.etcd.internal", DOMAIN} <= set(names.get_values_for_type(x509.DNSName))


def test_client_endpoints_have_member_names_or_cluster_name_for_single_member() -> None:
    world = create_tls_stack(Domain=DOMAIN)
    members = world.create_cluster(2)
    assert world.send_cluster_event(members, "again")["Endpoints"] == ENDPOINTS_BY_NAME
    assert world.send_cluster_event(members[:1], "alone")["Endpoints"] == "https://etcd.internal:2379"


def test_client_endpoints_have_addresses_without_dns() -> None:
    world = create_tls_stack(Domain=DOMAIN)
    members = world.create_cluster(2)
    world.resolves_domain = False
    assert world.send_cluster_event(members, "again")["Endpoints"] == ENDPOINTS_BY_ADDRESS


def test_existing_members_get_new_dns_names_in_certificates_immediately() -> None:
    world = create_tls_stack()
    members = world.create_cluster(2)
    assert world.send_settings_event(Domain="Etcd.Internal")["Domain"] == DOMAIN
    answered = world.send_cluster_event(members, "named")
    assert answered["Outdated"] == "etcd-1 (AdvertisedName); etcd-2 (AdvertisedName)"
    assert answered["Endpoints"] == ENDPOINTS_BY_NAME
    for machine in world.machines.values():
        signed = x509.load_pem_x509_certificate(machine.certificate.encode())
        names = signed.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        assert DOMAIN in names.get_values_for_type(x509.DNSName)


def test_endpoints_have_addresses_until_members_without_a_known_certificate_are_replaced() -> None:
    world = create_tls_stack()
    members = world.create_cluster(2)
    for machine in world.machines.values():
        machine.certificate = ""
    world.send_settings_event(Domain=DOMAIN)
    answered = world.send_cluster_event(members, "named")
    assert answered["Outdated"] == "etcd-1 (Domain, AdvertisedName); etcd-2 (Domain, AdvertisedName)"
    assert answered["Endpoints"] == ENDPOINTS_BY_ADDRESS
    half = [members[0], world.launch_member("etcd-2")]
    answered = world.send_cluster_event(half, "half")
    assert answered["Outdated"] == "etcd-1 (Domain, AdvertisedName)"
    assert answered["Endpoints"] == "https://10.0.0.2:2379,https://10.0.0.4:2379"
    answered = world.send_cluster_event([world.launch_member("etcd-1"), half[1]], "all")
    assert answered["Outdated"] == "none"
    assert answered["Endpoints"] == ENDPOINTS_BY_NAME
    world.send_settings_event(Domain="")
    answered = world.send_cluster_event([world.launch_member("etcd-1"), half[1]], "off")
    assert answered["Outdated"] == "etcd-2 (AdvertisedName)"


def test_without_tls_names_are_used_immediately_and_foreign_members_keep_addresses() -> None:
    world = FakeStack(existing={"m1": "10.9.0.1"})
    members = world.create_cluster(1)
    world.send_settings_event(Domain=DOMAIN)
    answered = world.send_cluster_event(members, "named")
    assert answered["Outdated"] == "none"
    assert answered["Endpoints"] == "http://10.9.0.1:2379,http://etcd-1.etcd.internal:2379"


@pytest.mark.parametrize("domain", ["internal", "etcd..internal", "a b.c", f"{'a.' * 60}b"])
def test_invalid_dns_name_is_refused(domain: str) -> None:
    with pytest.raises(InvalidRequest, match=r"Domain '.*' is not a DNS name like etcd\.internal"):
        FakeStack(settings={"Domain": domain})


def test_hosted_zone_without_domain_is_refused() -> None:
    with pytest.raises(InvalidRequest, match="HostedZoneId needs a Domain: set Domain to a name"):
        FakeStack(settings={"HostedZoneId": "Z0123456789ABC"})


def test_rollback_restores_a_certificate_whose_delivery_was_not_confirmed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = create_tls_stack(Domain=DOMAIN)
    world.resize(2)
    settings, send_command = dict(world.settings), ProxyClient.send_command

    def send_and_lose_response(*arguments: object) -> None:
        send_command(*arguments)
        raise Unanswered("no answer in time")

    with monkeypatch.context() as patch:
        patch.setattr(ProxyClient, "send_command", send_and_lose_response)
        world.resize(2, Domain="other.internal")
    world.roll_back_settings(settings)
    world.roll_back_cluster(world.member_entries)
    for machine in world.machines.values():
        signed = x509.load_pem_x509_certificate(machine.certificate.encode())
        names = signed.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        assert DOMAIN in names.get_values_for_type(x509.DNSName)
