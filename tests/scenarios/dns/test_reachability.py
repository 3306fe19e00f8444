"""Test that no update, rollback or cleanup leaves a working cluster without its names."""

from __future__ import annotations

from dataclasses import replace

import pytest

from etcd_resize.errors import Refused
from etcd_resize.model.dns import MemberNames
from etcd_resize.planning.network.dns import build_dns_records
from tests.support.fakes.builders.events import STATE_PREFIX
from tests.support.fakes.stacks.cloudformation import get_entry_address, get_entry_instance
from tests.support.fakes.stacks.named_stack import DOMAIN, NamedStack

OTHER_DOMAIN, REFUSED_DOMAIN = "other.internal", "etcd.intrenal"
REPLACE_ALL = {f"Replace{number}": "green" for number in (1, 2, 3)}


@pytest.fixture
def world() -> NamedStack:
    stack = NamedStack()
    stack.resize(3)
    return stack


def roll_back_late(world: NamedStack, **settings: str) -> list[str]:
    """Replace all members, roll back when the old ones cannot return, clean up, and return the stranded members."""
    old, old_settings = world.member_entries, dict(world.settings)
    world.resize(3, **REPLACE_ALL, **settings)
    new, new_domain = world.member_entries, world.settings["Domain"]
    world.roll_back_settings(old_settings)
    world.roll_back_cluster(old)
    world.delete_names(new, new_domain)
    assert world.voter_addresses == {*map(get_entry_address, new)}
    return new


def assert_only_domain(world: NamedStack, domain: str) -> None:
    assert world.zone.list_addresses(domain) == world.voter_addresses
    assert all(name.endswith(domain) for name, _, _ in world.zone.records)
    assert len(world.zone.records) == 4 * len(world.voter_addresses)


# --- Names that cannot be published ---


@pytest.mark.parametrize(
    ("size", "changes"),
    [(3, {}), (5, {}), (2, {}), (3, REPLACE_ALL)],
    ids=["same", "grow", "shrink", "replace"],
)
def test_refused_domain_fails_the_update_before_the_members_change(
    world: NamedStack, size: int, changes: dict[str, str]
) -> None:
    members = [*world.etcd.members]
    deployment = world.deploy(size, Domain=REFUSED_DOMAIN, **changes)
    world.delete_names(world.member_entries, REFUSED_DOMAIN)
    assert deployment.status == "UPDATE_ROLLBACK_COMPLETE"
    assert "InvalidChangeBatch: injected" in deployment.reason
    assert world.etcd.members == members
    assert_only_domain(world, DOMAIN)


def test_refused_domain_fails_before_a_dead_member_leaves(world: NamedStack) -> None:
    members = [*world.etcd.members]
    world.kill(2)
    assert "InvalidChangeBatch" in world.deploy(3, Domain=REFUSED_DOMAIN, **REPLACE_ALL).reason
    assert world.etcd.members == members


def test_each_attempt_of_the_event_checks_the_new_domain(world: NamedStack) -> None:
    world.send_settings_event(Domain=REFUSED_DOMAIN)
    for _ in range(2):
        with pytest.raises(Refused, match="InvalidChangeBatch"):
            world.send_cluster_event(world.member_entries, "update")


def test_refused_domain_fails_the_update_that_turns_the_names_on() -> None:
    world = NamedStack(settings={"Domain": ""})
    world.resize(1)
    assert "InvalidChangeBatch" in world.deploy(1, Domain=REFUSED_DOMAIN).reason


def test_refused_domain_fails_a_creation() -> None:
    world = NamedStack(settings={"Domain": REFUSED_DOMAIN})
    assert "InvalidChangeBatch" in world.deploy(3).reason


@pytest.mark.parametrize(("size", "status"), [(5, "UPDATE_ROLLBACK_COMPLETE"), (2, "UPDATE_COMPLETE")])
def test_late_outage_fails_a_move_only_if_no_member_has_left(
    world: NamedStack, size: int, status: str
) -> None:
    def fail_after_change() -> None:
        if len(world.etcd.members) != 3:
            world.zone.error_code = "ServiceUnavailable"

    list_records = world.zone.list_records
    world.zone.list_records = lambda domain: fail_after_change() or list_records(domain)
    assert world.deploy(size, Domain=OTHER_DOMAIN).status == status


def test_refused_domain_only_warns_when_a_cluster_is_joined_and_in_later_updates() -> None:
    world = NamedStack(existing={"m1": "10.9.0.1"}, settings={"Domain": REFUSED_DOMAIN})
    world.resize(1)
    assert "InvalidChangeBatch" in world.response["Warnings"]
    for size in (2, 1):
        world.resize(size)
        assert "InvalidChangeBatch" in world.response["Warnings"]


def test_refused_change_stops_the_removal_of_a_published_member(world: NamedStack) -> None:
    world.zone.name = "elsewhere"
    assert "addresses are still in DNS" in world.deploy(2).reason


def test_update_that_first_stores_the_names_only_warns(world: NamedStack) -> None:
    state, version = world.bucket.read_state(STATE_PREFIX)
    world.bucket.write_state(STATE_PREFIX, replace(state, dns_names=()), version)
    world.zone.error_code = "ServiceUnavailable"
    world.resize(3, StabilizationSeconds="6")
    assert "ServiceUnavailable" in world.response["Warnings"]


@pytest.mark.parametrize("is_status_known", [True, False])
def test_event_that_may_be_a_rollback_only_warns(
    world: NamedStack, monkeypatch: pytest.MonkeyPatch, *, is_status_known: bool
) -> None:
    def describe(_: str) -> None:
        raise Refused("cannot look up the stack", "")

    settings = dict(world.settings)
    world.resize(3, Domain=OTHER_DOMAIN)
    world.roll_back_settings(settings)
    world.zone.error_code = "ServiceUnavailable"
    if not is_status_known:
        monkeypatch.setattr(world.stacks, "describe", describe)
    world.roll_back_cluster(world.member_entries)
    assert "ServiceUnavailable" in world.response["Warnings"]


# --- Rollbacks and cleanups ---


@pytest.mark.parametrize("domain", [DOMAIN, OTHER_DOMAIN, ""])
def test_voters_that_a_late_rollback_leaves_behind_keep_the_names(world: NamedStack, domain: str) -> None:
    roll_back_late(world, Domain=domain)
    assert_only_domain(world, DOMAIN)


def test_spared_records_move_with_the_domain(world: NamedStack) -> None:
    roll_back_late(world)
    world.resize(3, Domain=OTHER_DOMAIN)
    world.delete_names(world.member_entries)
    assert_only_domain(world, OTHER_DOMAIN)


def test_move_to_another_zone_leaves_records_only_in_that_zone(world: NamedStack) -> None:
    new_zone = world.route53.create_zone("Z2", DOMAIN)
    world.resize(3, HostedZoneId="Z2")
    assert new_zone.list_addresses(DOMAIN) == world.zone.list_addresses(DOMAIN) == world.voter_addresses
    world.delete_names(world.member_entries)
    assert (len(new_zone.records), world.zone.records) == (12, {})


def test_spared_records_go_when_the_names_are_turned_off(world: NamedStack) -> None:
    roll_back_late(world)
    world.resize(3, Domain="")
    world.delete_names(world.member_entries)
    assert world.zone.records == {}


@pytest.mark.parametrize("is_running", [False, True])
def test_spared_records_go_with_the_stack_unless_their_instances_block_its_deletion(
    world: NamedStack, *, is_running: bool
) -> None:
    stranded = roll_back_late(world)
    if not is_running:
        world.instances.terminated |= {*map(get_entry_instance, stranded)}
    world.send_cluster_event(world.member_entries, action="Delete")
    world.delete_names(world.member_entries)
    assert len(world.zone.records) == (12 if is_running else 0)


def test_accepted_deletion_lets_the_records_go(world: NamedStack) -> None:
    world.send_cluster_event(world.member_entries, action="Delete")
    world.delete_names(world.member_entries)
    assert world.zone.records == {}


def test_return_to_an_abandoned_domain_does_not_let_a_cleanup_empty_it(world: NamedStack) -> None:
    world.resize(3, Domain="")
    world.resize(3, Domain=DOMAIN)
    old = world.member_entries
    world.resize(2)
    world.delete_names(old[2:])
    assert_only_domain(world, DOMAIN)


def test_cleanup_deletes_the_records_that_an_outage_has_left(world: NamedStack) -> None:
    dead = world.member_entries[2]
    world.kill(3)
    world.zone.error_code = "ServiceUnavailable"
    world.resize(2)
    world.zone.error_code = ""
    world.delete_names([dead])
    assert_only_domain(world, DOMAIN)


@pytest.mark.parametrize("damage", ["unreadable", "emptied"])
def test_records_stay_if_the_voters_are_unknown(world: NamedStack, damage: str) -> None:
    if damage == "unreadable":
        world.bucket.broken = "SlowDown"
    else:
        world.bucket.states.clear()
    world.delete_names(world.member_entries)
    assert_only_domain(world, DOMAIN)


@pytest.mark.parametrize("is_bucket_emptied", [False, True])
def test_refused_deletion_keeps_the_names(world: NamedStack, *, is_bucket_emptied: bool) -> None:
    if is_bucket_emptied:
        world.bucket.states.clear()
        world.bucket.kept_settings.clear()
    else:
        state, version = world.bucket.read_state(STATE_PREFIX)
        recovery = replace(state.recovery, unfinished=True)
        world.bucket.write_state(STATE_PREFIX, replace(state, recovery=recovery), version)
    with pytest.raises(Refused):
        world.delete()
    world.delete_names(world.member_entries)
    assert_only_domain(world, DOMAIN)


def test_members_that_cannot_leave_a_joined_cluster_are_published_again() -> None:
    world = NamedStack(existing={f"m{number}": f"10.9.0.{number}" for number in (1, 2, 3)})
    world.resize(2)
    world.zone.change_records(
        build_dns_records(MemberNames("Z1", DOMAIN, "m1", "blue", "10.9.0.1"), tls=False)
    )

    def fail_after_withdrawal() -> None:
        if world.zone.list_addresses(DOMAIN) == {"10.9.0.1"}:
            world.etcd.down.update(member.id for member in world.etcd.members if member.name in {"m2", "m3"})

    world.clock.ticks.append(fail_after_withdrawal)
    with pytest.raises(Refused):
        world.delete()
    assert world.zone.list_addresses(DOMAIN) == {"10.9.0.1", *world.addresses}


@pytest.mark.parametrize("has_quorum", [True, False])
def test_update_without_a_change_of_members_does_not_publish_a_removed_one(
    world: NamedStack, *, has_quorum: bool
) -> None:
    removed = get_entry_address(world.member_entries[2])
    world.etcd.members = [member for member in world.etcd.members if removed not in member.hosts]
    world.resize(3, StabilizationSeconds="6")
    assert world.zone.list_addresses(DOMAIN) == world.voter_addresses
    if not has_quorum:
        world.kill(2)
    world.send_cluster_event(world.member_entries)
    assert world.zone.list_addresses(DOMAIN) == world.voter_addresses
    assert ("the voters are unknown" in world.response["Warnings"]) is not has_quorum
