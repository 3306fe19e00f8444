"""Test when a resize publishes and withdraws the members' addresses, and what it waits for."""

from __future__ import annotations

import logging
from dataclasses import dataclass, field, replace
from unittest.mock import Mock

import pytest

from etcd_resize.cloudformation.properties import CLUSTER_RESOURCE_TYPE
from etcd_resize.cloudformation.schemas import parse_properties
from etcd_resize.errors import InvalidRequest, Unfinished, Unreached
from etcd_resize.planning.network.dns import CLIENT_CACHE_SECONDS, NEGATIVE_TTL_SECONDS, PROPAGATION_SECONDS
from tests.support.fakes.builders import events
from tests.support.fakes.recovery.recovery_stacks import request_recovery, terminate_members
from tests.support.fakes.stacks.cloudformation import get_entry_address
from tests.support.fakes.stacks.named_stack import DOMAIN, NamedStack

REPLACE_ALL = {f"Replace{number}": "green" for number in (1, 2, 3)}
OUTAGE = "ServiceUnavailable"
ENDPOINTS_BY_NAME = ",".join(f"http://etcd-{number}.{DOMAIN}:2379" for number in (1, 2, 3))


@dataclass
class Timeline:
    """The time at which each address began and ceased to vote."""

    world: NamedStack
    promoted_at: dict[str, float] = field(default_factory=dict)
    removed_at: dict[str, float] = field(default_factory=dict)

    def record(self) -> None:
        now, voters = self.world.clock.monotonic(), self.world.voter_addresses
        self.promoted_at = dict.fromkeys(voters, now) | self.promoted_at
        self.removed_at = dict.fromkeys(self.promoted_at.keys() - voters, now) | self.removed_at

    def measure_notice(self) -> float:
        """Return the seconds from the withdrawal of the removed members to the first removal."""
        zone = self.world.zone
        last_version = max(
            number
            for number in range(len(zone.versions))
            if zone.list_addresses(DOMAIN, number) & {*self.removed_at}
        )
        return min(self.removed_at.values()) - zone.versions[last_version + 1][0]


def create_stack(size: int = 3, **settings: str) -> tuple[NamedStack, Timeline]:
    world = NamedStack(settings=settings)
    world.resize(size)
    world.clock.ticks.append((timeline := Timeline(world)).record)
    timeline.record()
    return world, timeline


def assert_names_lead_to_voters(world: NamedStack) -> None:
    assert world.zone.list_addresses(DOMAIN) == world.voter_addresses == world.addresses
    assert len(world.zone.records) == 4 * len(world.addresses)
    assert world.zone.missed_names == []


def assert_names_were_never_empty(world: NamedStack, first_version: int) -> None:
    names = [DOMAIN, *(f"etcd-{number}.{DOMAIN}" for number in (1, 2, 3))]
    for version in range(first_version, len(world.zone.versions)):
        assert all(world.zone.list_addresses(name, version) for name in names)


def test_creation_waits_for_route_53_before_it_looks_the_names_up() -> None:
    world, _ = create_stack()
    assert (world.response["Endpoints"], world.response["Warnings"]) == (ENDPOINTS_BY_NAME, "none")
    assert world.zone.is_in_sync("-1")
    assert_names_lead_to_voters(world)


def test_growth_publishes_each_member_when_it_votes_and_does_not_wait(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world, _ = create_stack(1)
    change, published = world.zone.change_records, []

    def change_and_compare(*changes: tuple[()]) -> str:
        change_id = change(*changes)
        published.append(len(world.voter_addresses))
        assert world.zone.list_addresses(DOMAIN) == world.voter_addresses
        return change_id

    monkeypatch.setattr(world.zone, "change_records", change_and_compare)
    world.resize(3)
    assert published == [2, 3]
    assert not world.zone.is_in_sync("-1")
    assert world.response["Endpoints"] == ENDPOINTS_BY_NAME
    assert_names_lead_to_voters(world)


@pytest.mark.parametrize(
    ("initial_size", "changes"), [(5, {}), (3, REPLACE_ALL)], ids=["shrink", "replacement"]
)
def test_members_leave_after_one_wait_for_route_53_and_the_caches(
    initial_size: int, changes: dict[str, str], caplog: pytest.LogCaptureFixture
) -> None:
    world, timeline = create_stack(initial_size)
    first_version = len(world.zone.versions) - 1
    with caplog.at_level(logging.INFO):
        world.resize(3, **changes)
    timeline.record()
    assert 0 <= timeline.measure_notice() - world.zone.pending_seconds - CLIENT_CACHE_SECONDS < 3
    assert max(timeline.removed_at.values()) - min(timeline.removed_at.values()) < 15
    assert "wait: Route 53 is sending" in caplog.text
    assert "wait: clients may have cached" in caplog.text
    assert_names_were_never_empty(world, first_version)
    assert_names_lead_to_voters(world)
    assert len(world.stack().state.dns_names) == 3


@pytest.mark.parametrize(("allows_get_change", "seconds"), [(True, 20), (False, PROPAGATION_SECONDS)])
def test_without_stabilization_a_removal_waits_only_for_route_53(
    *, allows_get_change: bool, seconds: float
) -> None:
    world, timeline = create_stack(StabilizationSeconds="0")
    world.zone.allows_get_change = allows_get_change
    world.resize(2)
    timeline.record()
    assert 0 <= timeline.measure_notice() - seconds < 3


def test_member_that_moves_with_the_same_marker_takes_over_the_records() -> None:
    world, timeline = create_stack()
    first_version, moved = len(world.zone.versions) - 1, world.launch_member("etcd-3")
    world.markers[moved] = "blue"
    world.reconcile([*world.member_entries[:2], moved])
    timeline.record()
    assert timeline.measure_notice() >= world.zone.pending_seconds + CLIENT_CACHE_SECONDS
    assert_names_were_never_empty(world, first_version)
    assert_names_lead_to_voters(world)


def test_dead_member_leaves_without_a_wait_and_keeps_its_name_until_its_successor_votes() -> None:
    world, _ = create_stack()
    first_version, started_at = len(world.zone.versions) - 1, world.clock.monotonic()
    dead = get_entry_address(world.member_entries[1])
    world.kill(2)
    # Only a rollback sends unchanged settings, and the function would wait for its status.
    world.resize(3, Replace2="green", TimeoutSeconds="61")
    assert world.clock.monotonic() - started_at < CLIENT_CACHE_SECONDS
    assert dead not in world.zone.list_addresses(DOMAIN, first_version + 1)
    assert world.zone.list_addresses(f"etcd-2.{DOMAIN}", first_version + 1) == {dead}
    assert_names_were_never_empty(world, first_version)
    assert_names_lead_to_voters(world)


@pytest.mark.parametrize("is_rolled_back", [False, True])
def test_event_that_ends_after_the_withdrawal_is_continued_or_rolled_back(*, is_rolled_back: bool) -> None:
    world, _ = create_stack()
    old, first_version = world.member_entries, len(world.zone.versions) - 1
    new = [world.launch_member(f"etcd-{number}") for number in (1, 2, 3)]
    with pytest.raises(Unfinished, match="clients may have cached"):
        world.send_cluster_event(new, "update", budget=70)
    assert world.zone.list_addresses(DOMAIN) == {*map(get_entry_address, new)}
    world.member_entries = old if is_rolled_back else new
    world.send_cluster_event(world.member_entries, "rollback" if is_rolled_back else "update")
    assert_names_were_never_empty(world, first_version)
    assert_names_lead_to_voters(world)


@pytest.mark.parametrize(("size", "changes"), [(2, {}), (3, REPLACE_ALL)], ids=["shrink", "replacement"])
def test_outage_of_route_53_stops_the_removal_of_healthy_members_but_not_the_rollback(
    size: int, changes: dict[str, str]
) -> None:
    world, _ = create_stack()
    world.zone.error_code = OUTAGE
    deployment = world.deploy(size, **changes)
    assert deployment.status == "UPDATE_ROLLBACK_COMPLETE"
    assert f"addresses are still in DNS: cannot call Route 53: {OUTAGE}" in deployment.reason
    assert_names_lead_to_voters(world)


def test_outage_of_route_53_does_not_stop_the_rollback_of_a_completed_growth() -> None:
    world, _ = create_stack(1)
    old = world.member_entries
    world.resize(3)
    world.zone.error_code = OUTAGE
    world.stacks.stack = replace(world.stacks.stack, status="UPDATE_ROLLBACK_IN_PROGRESS")
    world.reconcile(old)
    assert world.voter_addresses == world.addresses


def test_outage_of_route_53_stops_neither_the_replacement_of_a_dead_member_nor_a_deletion() -> None:
    world, _ = create_stack()
    world.kill(2)
    world.zone.error_code = OUTAGE
    world.resize(3, Replace2="green")
    assert world.response["Endpoints"] == ENDPOINTS_BY_NAME
    assert world.response["Warnings"].endswith("so run etcd-resize repair")
    world.zone.error_code = ""
    world.resize(3, StabilizationSeconds="6")
    assert world.response["Warnings"] == "none"
    assert_names_lead_to_voters(world)
    world.zone.error_code = OUTAGE
    world.delete()


def test_outage_of_route_53_does_not_keep_members_in_an_existing_cluster() -> None:
    world = NamedStack(existing={"m1": "10.9.0.1"})
    world.resize(2)
    assert "They belong to members outside this stack; the timeouts" in world.response["Warnings"]
    world.zone.error_code = OUTAGE
    world.delete()
    assert world.voter_addresses == {"10.9.0.1"}


@pytest.mark.parametrize("error_code", ["", OUTAGE])
def test_recovery_withdraws_the_lost_members_unless_route_53_is_down(error_code: str) -> None:
    world, _ = create_stack()
    first_version, addresses = len(world.zone.versions) - 1, world.addresses
    terminate_members(world, 1, 3)
    world.zone.error_code = error_code
    assert request_recovery(world) == {"Replace": "etcd-1, etcd-3"}
    assert world.zone.list_addresses(DOMAIN) == (addresses if error_code else world.voter_addresses)
    world.zone.error_code = ""
    world.reconcile([world.launch_member("etcd-1"), world.member_entries[1], world.launch_member("etcd-3")])
    assert_names_were_never_empty(world, first_version)
    assert_names_lead_to_voters(world)


def test_deleted_zone_does_not_stop_a_removal() -> None:
    world, _ = create_stack()
    world.zone.error_code = "NoSuchHostedZone"
    world.resize(2)


def test_withdrawal_that_stays_pending_is_rolled_back() -> None:
    world, _ = create_stack()
    world.zone.pending_seconds, world.zone.can_resolve = 10_000, lambda _: True  # type: ignore[method-assign, assignment]
    assert "Route 53 has not withdrawn" in world.deploy(2).reason
    assert_names_lead_to_voters(world)


def test_update_withdraws_no_records_that_the_state_does_not_list() -> None:
    world, _ = create_stack()
    state, version = world.bucket.read_state(world.stack().prefix)
    world.bucket.write_state(world.stack().prefix, replace(state, dns_names=()), version)
    records = dict(world.zone.records)
    world.resize(2, Replace1="green")
    assert records.items() < world.zone.records.items()


def test_template_without_the_property_leaves_dns_alone() -> None:
    world = NamedStack(passes_names=False)
    world.resize(3)
    world.resize(2)
    assert world.zone.versions == []


def test_new_domain_is_published_before_it_is_looked_up() -> None:
    world, _ = create_stack()
    world.resize(3, Domain="other.internal")
    assert world.zone.list_addresses("other.internal") == world.zone.list_addresses(DOMAIN) == world.addresses
    assert (world.zone.missed_names, world.response["Warnings"]) == ([], "none")


MOVES = {"domain": {"Domain": "other.internal"}, "zone": {"HostedZoneId": "Z2"}}


@pytest.mark.parametrize("size", [3, 5], ids=["same members", "growth"])
@pytest.mark.parametrize("changes", MOVES.values(), ids=MOVES)
def test_move_ends_only_when_route_53_serves_the_new_names(size: int, changes: dict[str, str]) -> None:
    world, _ = create_stack()
    zone = world.route53.create_zone("Z2", DOMAIN) if "HostedZoneId" in changes else world.zone
    world.resize(size, **changes)
    assert zone.is_in_sync("-1")
    assert (zone.missed_names, world.response["Warnings"]) == ([], "none")


def test_move_waits_even_if_a_certificate_lacks_the_new_names() -> None:
    world = NamedStack(settings={"Tls": "on"})
    world.resize(1)
    for machine in world.machines.values():
        machine.certificate = ""  # The instance does not answer.
    world.resize(1, Domain="other.internal")
    assert "Not all members have their DNS names" in world.response["Warnings"]
    assert world.zone.is_in_sync("-1")


def test_second_attempt_of_a_move_waits_too() -> None:
    world, _ = create_stack()
    world.send_settings_event(Domain="other.internal")
    world.send_cluster_event(world.member_entries, "update", budget=5)
    assert not world.zone.is_in_sync("-1")
    assert world.send_cluster_event(world.member_entries, "update")["Warnings"] == "none"
    assert world.zone.is_in_sync("-1")


def test_move_that_stays_pending_warns_after_five_minutes_and_looks_nothing_up() -> None:
    world, _ = create_stack()
    world.zone.pending_seconds = 10_000
    world.resize(3, Domain="other.internal")
    assert 299 <= world.clock.monotonic() - world.zone.versions[-1][0] <= 301
    assert world.response["Warnings"].startswith("Route 53 may not serve the new DNS names yet")
    assert world.zone.missed_names == []


def test_rollback_of_a_move_and_later_updates_do_not_wait() -> None:
    world, _ = create_stack()
    settings = dict(world.settings)
    world.resize(3, Domain="other.internal")
    world.delete_names(world.member_entries)
    started_at = world.clock.monotonic()
    world.send_cluster_event(world.member_entries)
    world.roll_back_settings(settings)
    world.roll_back_cluster(world.member_entries)
    assert world.clock.monotonic() - started_at < world.zone.pending_seconds
    assert world.response["Warnings"] == "none"


def test_misses_that_clients_have_caused_in_the_new_zone_do_not_turn_names_into_addresses() -> None:
    world, _ = create_stack(1)
    zone = world.route53.create_zone("Z2", DOMAIN)
    zone.negative_ttl_seconds = NEGATIVE_TTL_SECONDS
    world.clock.ticks.append(lambda: [*map(zone.can_resolve, (DOMAIN, f"etcd-1.{DOMAIN}"))])
    world.resize(1, HostedZoneId="Z2")
    assert (world.response["Endpoints"], world.response["Warnings"]) == (f"http://{DOMAIN}:2379", "none")


def test_cached_miss_of_the_clusters_name_does_not_turn_names_into_addresses() -> None:
    world = NamedStack()
    assert not world.zone.can_resolve(DOMAIN)  # A client has started before the cluster.
    world.resize(3)
    assert (world.response["Endpoints"], world.response["Warnings"]) == (ENDPOINTS_BY_NAME, "none")


@pytest.mark.parametrize(
    "results", [[False] * 4 + [True], [Unreached("throttled")] * 100], ids=["lost", "failed"]
)
def test_lost_or_failed_lookups_do_not_turn_names_into_addresses(
    results: list[object], monkeypatch: pytest.MonkeyPatch
) -> None:
    world, _ = create_stack()
    monkeypatch.setattr("etcd_resize.etcd.proxy_client.ProxyClient.can_resolve", Mock(side_effect=results))
    world.resize(3, StabilizationSeconds="6")
    assert world.response["Endpoints"] == ENDPOINTS_BY_NAME


@pytest.mark.parametrize("domain", [DOMAIN, f"new.{DOMAIN}"], ids=["same domain", "other domain"])
def test_failed_lookups_do_not_turn_addresses_into_names_that_did_not_resolve(
    domain: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = NamedStack(resolves_domain=False)
    world.resize(1)
    monkeypatch.setattr(
        "etcd_resize.etcd.proxy_client.ProxyClient.can_resolve", Mock(side_effect=Unreached("throttled"))
    )
    world.resize(1, StabilizationSeconds="6", Domain=domain)
    host = "10.0.0.2" if domain == DOMAIN else domain
    assert world.response["Endpoints"] == f"http://{host}:2379"


def test_addresses_come_with_a_warning_if_the_vpc_resolves_no_name() -> None:
    world = NamedStack(resolves_domain=False)
    world.resize(1)
    assert world.response["Endpoints"] == "http://10.0.0.2:2379"
    assert world.stack().state.dns_names_unresolvable, "the command needs this while the stack has no outputs"
    assert (
        "change whenever a member is replaced. etcd.internal does not resolve" in world.response["Warnings"]
    )


@pytest.mark.parametrize(
    ("names", "message"),
    [
        (["etcd-1"], "must be a list of the outputs Names"),
        ([f"Z1/{DOMAIN}/etcd-9-blue"], "Names has etcd-9, but Members does not"),
        ([f"Z1/{DOMAIN}/etcd-1-blue", f"Z2/{DOMAIN}/etcd-1-green"], "the same hosted zone and domain"),
    ],
)
def test_invalid_names_are_refused(names: list[str], message: str) -> None:
    properties = events.build_cluster_properties(["etcd-1@10.0.0.5/i-0123456789abcdef0"]) | {"Names": names}
    with pytest.raises(InvalidRequest, match=message):
        parse_properties(CLUSTER_RESOURCE_TYPE, properties)


def test_rollback_of_a_growth_gives_route_53_time_to_withdraw_the_members() -> None:
    world, timeline = create_stack(1)
    old = world.member_entries
    world.resize(2)
    world.zone.pending_seconds = PROPAGATION_SECONDS - 5
    world.roll_back_cluster(old)
    timeline.record()
    assert timeline.measure_notice() >= world.zone.pending_seconds + CLIENT_CACHE_SECONDS


def test_shrink_waits_for_a_withdrawal_that_takes_longer_than_usual() -> None:
    world, timeline = create_stack(2)
    world.zone.pending_seconds = 2 * PROPAGATION_SECONDS
    world.resize(1)
    timeline.record()
    assert timeline.measure_notice() >= world.zone.pending_seconds + CLIENT_CACHE_SECONDS


def test_names_of_a_removed_member_are_forgotten_once_its_records_are_withdrawn() -> None:
    world, _ = create_stack(2)
    world.resize(1)
    assert {names.address for names in world.stack().state.dns_names} == world.voter_addresses
