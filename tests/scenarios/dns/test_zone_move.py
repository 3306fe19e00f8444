"""Test the check of an update that changes ``HostedZoneId`` and keeps ``Domain``."""

from __future__ import annotations

import re
from collections.abc import Sequence
from unittest.mock import Mock

import pytest

from etcd_resize.errors import Unreached
from etcd_resize.etcd.proxy_client import ProxyClient
from etcd_resize.model.dns import DnsRecord
from tests.support.fakes.services import route53
from tests.support.fakes.services.route53 import OWN_ZONE_ID
from tests.support.fakes.stacks.named_stack import NamedStack

PARENT, DOMAIN = "corp.internal", "etcd.corp.internal"
UNUSED_ZONE_ADVICE = "associate that zone with the VPC, or set HostedZoneId to the ID of the private zone"


def create_stack(users_zone: str = "") -> NamedStack:
    """Return a stack whose names are in its own zone, or in the zone ``ZOLD`` if that gets a name."""
    world = NamedStack(settings={"Domain": DOMAIN, "HostedZoneId": "ZOLD" if users_zone else ""})
    world.zone.name = DOMAIN
    if users_zone:
        del world.route53.zones[OWN_ZONE_ID]
        world.route53.create_zone("ZOLD", users_zone)
    world.resize(1)
    return world


def assert_move_is_refused(world: NamedStack) -> str:
    """Assert that a move to ``ZNEW`` rolls back before a member changes, leaves no record, and return the reason."""
    first_event = len(world.event_summaries)
    deployment = world.deploy(3, HostedZoneId="ZNEW")
    assert deployment.status == "UPDATE_ROLLBACK_COMPLETE"
    assert {*world.event_summaries[first_event:]} == {"Update Settings"}
    assert world.route53.zones["ZNEW"].records == {}
    assert world.can_resolve(DOMAIN)
    return deployment.reason


def move_and_get_warnings(world: NamedStack) -> str:
    """Move the names to ``ZNEW``, assert that this zone has only the member's records, and return the warnings."""
    world.resize(1, HostedZoneId="ZNEW")
    assert len(world.route53.zones["ZNEW"].records) == 4
    return world.response["Warnings"]


def test_move_out_of_the_stacks_zone_into_a_zone_of_the_vpc_needs_no_warning() -> None:
    world = create_stack()
    world.route53.create_zone("ZNEW", PARENT)
    world.route53.create_zone("ZROOT", "internal")
    world.route53.create_zone("ZSIMILAR", "d.corp.internal")
    assert move_and_get_warnings(world) == "none"


@pytest.mark.parametrize("users_zone", ["", PARENT], ids=["from own zone", "from the twin"])
def test_twin_of_a_private_zone_is_refused(users_zone: str) -> None:
    world = create_stack(users_zone)
    if not users_zone:
        world.route53.create_zone("ZOLD", PARENT)
    world.route53.create_zone("ZNEW", PARENT, is_associated=False)
    reason = assert_move_is_refused(world)
    assert reason.endswith("set HostedZoneId=ZOLD, or associate ZNEW with the VPC instead")
    assert "Domain" not in reason


@pytest.mark.parametrize("users_zone", ["", "internal"], ids=["from own zone", "from a less specific zone"])
def test_zone_whose_probe_does_not_resolve_is_refused_until_it_is_associated(users_zone: str) -> None:
    world = create_stack(users_zone)
    zone = world.route53.create_zone("ZNEW", PARENT, is_associated=False)
    assert assert_move_is_refused(world).endswith(UNUSED_ZONE_ADVICE)
    zone.is_associated = True
    assert move_and_get_warnings(world) == "none"


@pytest.mark.parametrize("users_zone", ["", PARENT], ids=["another zone", "the old zone"])
def test_more_specific_zone_that_stays_is_refused(users_zone: str) -> None:
    world = create_stack(users_zone)
    if not users_zone:
        world.route53.create_zone("ZOLD", PARENT)
    world.route53.create_zone("ZNEW", "internal")
    assert re.search(
        rf"zone {PARENT} \(ZOLD\) would hide .* or set another Domain", assert_move_is_refused(world)
    )


def test_own_zone_stays_and_hides_the_names_until_a_foreign_record_is_deleted() -> None:
    world, record = create_stack(), {"Name": f"ui.{DOMAIN}", "Type": "CNAME"}
    world.route53.create_zone("ZNEW", PARENT)
    world.zone.change_records([record, *({"Name": f"{DOMAIN}.", "Type": kind} for kind in ("NS", "SOA"))])
    assert f"the record ui.{DOMAIN} keeps the stack from deleting it" in assert_move_is_refused(world)
    world.zone.change_records(deletions=[record])
    assert move_and_get_warnings(world) == "none"


def test_own_zone_that_stays_is_refused_even_if_the_old_names_do_not_resolve() -> None:
    world = create_stack()
    world.route53.create_zone("ZNEW", PARENT)
    world.zone.change_records([{"Name": f"ui.{DOMAIN}", "Type": "CNAME"}], world.zone.records.values())
    world.clock.now += world.zone.pending_seconds
    assert "keeps the stack from deleting it" in world.deploy(1, HostedZoneId="ZNEW").reason


@pytest.mark.parametrize("users_zone", ["", "internal"], ids=["from own zone", "from a less specific zone"])
def test_zone_behind_a_resolver_rule_is_accepted(users_zone: str) -> None:
    world = create_stack(users_zone)
    zone = world.route53.create_zone("ZNEW", PARENT, is_associated=False)
    zone.is_forwarded = True
    assert "so associate it, unless a resolver rule" in move_and_get_warnings(world)
    assert zone.missed_names == []


@pytest.mark.parametrize("is_forwarded", [True, False])
def test_move_from_names_that_do_not_resolve_is_accepted_only_if_a_rule_leads_to_the_twin(
    *, is_forwarded: bool
) -> None:
    world = create_stack(PARENT)
    world.route53.create_zone("ZNEW", PARENT, is_associated=False).is_forwarded = is_forwarded
    # The fake resolver prefers the first zone of a name, as the real one prefers a resolver rule.
    world.route53.zones["ZOLD"] = world.route53.zones.pop("ZOLD")
    world.resolves_domain = is_forwarded
    if is_forwarded:
        assert "unless a resolver rule" in move_and_get_warnings(world)
    else:
        assert "set HostedZoneId=ZOLD" in world.deploy(1, HostedZoneId="ZNEW").reason


def test_associated_zone_is_refused_while_a_resolver_rule_leads_to_the_old_one() -> None:
    world = create_stack(PARENT)
    old_zone = world.route53.zones["ZOLD"]
    old_zone.is_associated, old_zone.is_forwarded = False, True
    world.route53.create_zone("ZNEW", "internal")
    assert "although it is associated with it: check whether a resolver rule" in assert_move_is_refused(world)
    old_zone.is_forwarded = False
    assert move_and_get_warnings(world) == "none"


@pytest.mark.parametrize(
    "obstacle",
    ["listing denied", "proxy fails", "no name resolves", "probe stays pending", "no room for a probe"],
)
def test_uncertain_answer_only_warns(obstacle: str, monkeypatch: pytest.MonkeyPatch) -> None:
    world = create_stack()
    name = DOMAIN if obstacle == "no room for a probe" else PARENT
    zone = world.route53.create_zone("ZNEW", name, is_associated=False)
    world.route53.allows_listing = obstacle != "listing denied"
    world.resolves_domain = obstacle != "no name resolves"
    if obstacle == "probe stays pending":
        zone.pending_seconds = 10_000
    if obstacle == "proxy fails":
        failure = Mock(side_effect=Unreached("throttled"))
        monkeypatch.setattr("etcd_resize.etcd.proxy_client.ProxyClient.can_resolve", failure)
    assert "it is unknown whether the VPC uses the zone ZNEW" in move_and_get_warnings(world)


@pytest.mark.parametrize("users_zone", ["", "internal"], ids=["own zone", "user's zone"])
def test_move_out_of_a_deleted_zone_only_warns(users_zone: str) -> None:
    world = create_stack(users_zone)
    world.route53.zones.clear()
    world.route53.create_zone("ZTWIN", PARENT)
    world.route53.create_zone("ZNEW", PARENT, is_associated=False)
    assert "set HostedZoneId=ZTWIN" in move_and_get_warnings(world)


def test_creation_rollback_and_later_updates_are_not_refused() -> None:
    world = NamedStack(settings={"Domain": DOMAIN, "HostedZoneId": "ZOLD"})
    world.route53.create_zone("ZOLD", PARENT, is_associated=False)
    world.route53.create_zone("ZNEW", PARENT).negative_ttl_seconds = 0
    world.resize(1)
    world.resize(1, StabilizationSeconds="6")
    settings = dict(world.settings)
    assert move_and_get_warnings(world) == "none"
    world.roll_back_settings(settings)
    world.roll_back_cluster(world.member_entries)
    assert world.stack().state.dns_names[0].zone == "ZOLD"


@pytest.mark.parametrize("failures", [1, 1000])
@pytest.mark.parametrize(
    "method", ["list_vpc_zones", "read_name", "list_records", "change_records", "is_in_sync"]
)
def test_throttling_does_not_turn_the_check_off(
    method: str, failures: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    owner = route53.FakeRoute53 if method == "list_vpc_zones" else route53.FakeHostedZone
    original, errors = getattr(owner, method), list[str]()

    def call_unless_throttled(*arguments: object, **options: object) -> object:
        route53._raise_aws_error(errors.pop() if errors else "")
        return original(*arguments, **options)

    monkeypatch.setattr(owner, method, call_unless_throttled)
    world = create_stack()
    world.route53.create_zone("ZNEW", PARENT, is_associated=False)
    errors += ["Throttling"] * failures
    assert (UNUSED_ZONE_ADVICE if failures == 1 else "could not be checked") in assert_move_is_refused(world)


def test_one_failed_lookup_does_not_turn_the_check_off(monkeypatch: pytest.MonkeyPatch) -> None:
    world, original, errors = create_stack(), ProxyClient.can_resolve, [Unreached("throttled")]

    def resolve_after_one_failure(proxy: ProxyClient, name: str) -> bool:
        if errors:
            raise errors.pop()
        return original(proxy, name)

    monkeypatch.setattr(ProxyClient, "can_resolve", resolve_after_one_failure)
    world.route53.create_zone("ZNEW", PARENT, is_associated=False)
    assert assert_move_is_refused(world).endswith(UNUSED_ZONE_ADVICE)


def test_role_that_denies_the_probe_record_only_warns(monkeypatch: pytest.MonkeyPatch) -> None:
    world = create_stack()
    zone = world.route53.create_zone("ZNEW", PARENT, is_associated=False)
    change_records = zone.change_records

    def deny_probe(upserts: Sequence[DnsRecord] = (), deletions: Sequence[DnsRecord] = ()) -> str:
        route53._raise_aws_error("AccessDenied" if "-probe-" in str(upserts) else "")
        return change_records(upserts, deletions)

    monkeypatch.setattr(zone, "change_records", deny_probe)
    assert "it is unknown whether the VPC uses the zone ZNEW" in move_and_get_warnings(world)
