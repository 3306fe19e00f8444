"""Test that a restore, a repair and a new stack protect Patroni by the same rules, also if their data is unknown."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from etcd_resize.engine.recovery.member_data import MemberDataClient
from etcd_resize.errors import LockedOut, Problem, Refused, Retryable, Unreached
from etcd_resize.etcd.proxy_client import ProxyGateway
from etcd_resize.model.formats.serialization import from_dict, to_dict
from etcd_resize.model.recovery.preview import LeaseSummary, RecoveryPreview
from tests.support.fakes.builders import events
from tests.support.fakes.recovery.recovery_stacks import (
    create_damaged_stack,
    get_member_machine,
    request_recovery,
    take_fake_snapshot,
)
from tests.support.fakes.stacks.stack import FakeStack

ORDERS = ("/service/orders/",)
WITH_PATRONI = LeaseSummary(patroni_prefixes=ORDERS)


def preview(world: FakeStack, **request: Any) -> LeaseSummary | None:
    reply = request_recovery(world, check=True, **request)
    return from_dict(RecoveryPreview, reply["Outlook"]).lease_summary


def recover(world: FakeStack, own_data: str = "", **request: Any) -> tuple[LeaseSummary, bool]:
    """Preview and run a recovery as the command does. Return its summary, and whether it waited for Patroni."""
    request = {"pause_patroni": True, **request}
    summary, started_at = preview(world, **request), world.clock.monotonic()
    reply = request_recovery(
        world, own_data=own_data, confirmed_summary=summary and to_dict(summary), **request
    )
    assert "Replace" in reply, reply
    return summary or LeaseSummary(), world.clock.monotonic() - started_at >= 45


def starts_from_edited_copy(world: FakeStack) -> bool:
    return any("/restore/revoked/" in machine.join_command for machine in world.machines.values())


@pytest.mark.parametrize("place", ["snapshot", "live", "live without quorum", "repair"])
def test_patroni_cluster_is_paused_without_a_wait_wherever_it_is_found(place: str) -> None:
    world = create_damaged_stack(1) if place in {"snapshot", "live"} else create_damaged_stack(3, gone=(2, 3))
    snapshot = take_fake_snapshot(world, 50)
    if place == "snapshot":
        world.bucket.surveys[snapshot] = WITH_PATRONI
    else:
        world.etcd.patroni_prefixes, get_member_machine(world, 1).survey = ORDERS, WITH_PATRONI
    summary, has_waited = recover(world, **({"least": 100} if place == "repair" else {"snapshot": snapshot}))
    assert (summary.paused_prefixes, summary.is_patroni_list_complete, has_waited) == (ORDERS, True, False)
    assert starts_from_edited_copy(world)


@pytest.mark.parametrize(
    ("settings", "is_paused"),
    [({}, True), ({"RestoreLeases": "revoke"}, True), ({"RestoreLeases": "keep"}, False)],
)
def test_new_stack_pauses_patroni_unless_it_keeps_all_leases(
    settings: dict[str, str], *, is_paused: bool
) -> None:
    old = create_damaged_stack(1)
    snapshot = take_fake_snapshot(old, 50)
    # The snapshot has no leases, so only the pause can cause an edit.
    bucket = type(old.bucket)(restorations=old.bucket.restorations, surveys={snapshot: WITH_PATRONI})
    world = FakeStack(settings={"RestoreFrom": snapshot, **settings}, bucket=bucket)

    world.create_cluster(1)

    assert starts_from_edited_copy(world) == is_paused


@pytest.mark.parametrize("request_fields", [{"leases": "keep"}, {"pause_patroni": False}])
def test_restore_waits_for_a_patroni_cluster_that_it_may_not_pause(request_fields: dict[str, Any]) -> None:
    world = create_damaged_stack(1)
    world.etcd.patroni_prefixes = ORDERS
    summary, has_waited = recover(world, snapshot=take_fake_snapshot(world, 50), **request_fields)
    assert (summary.patroni_prefixes, summary.paused_prefixes, has_waited) == (ORDERS, (), True)


@pytest.mark.parametrize("live", [(), None])
def test_restore_waits_only_if_the_search_of_the_live_data_has_failed(live: tuple[()] | None) -> None:
    world = create_damaged_stack(1)
    world.etcd.patroni_prefixes = live
    summary, has_waited = recover(world, snapshot=take_fake_snapshot(world, 50))
    assert (summary.is_patroni_list_complete, has_waited) == (live is not None, live is None)


@pytest.mark.parametrize(("leases", "waits"), [("auto", False), ("keep", True)])
def test_repair_from_unchanged_data_waits_unless_the_preview_has_read_it(leases: str, *, waits: bool) -> None:
    world = create_damaged_stack(3, gone=(2, 3))
    assert recover(world, least=100, own_data="etcd-1", leases=leases)[1] == waits


def test_member_that_is_older_than_the_snapshot_says_nothing_about_the_live_data() -> None:
    world = create_damaged_stack(3, gone=(2, 3))
    summary, has_waited = recover(world, snapshot=take_fake_snapshot(world, 105))
    assert (summary.is_patroni_list_complete, has_waited) == (False, True)


@pytest.mark.parametrize(("before", "after"), [(ORDERS, None), ((), ORDERS)])
def test_restore_is_refused_if_it_would_pause_other_clusters_than_the_user_was_told(
    before: tuple[str, ...], after: tuple[str, ...] | None
) -> None:
    world = create_damaged_stack(1)
    request = {"snapshot": take_fake_snapshot(world, 50), "pause_patroni": True}
    world.etcd.patroni_prefixes = before
    summary = to_dict(preview(world, **request))
    world.etcd.patroni_prefixes = after
    assert "/service/orders/" in request_recovery(world, confirmed_summary=summary, **request)["Refused"]
    assert not get_member_machine(world, 1).stopped


def search_live_data(world: FakeStack) -> tuple[object, bool]:
    """Return the result of the search for Patroni clusters, and whether a member has uploaded its database."""
    client = MemberDataClient(world.stack(), events.STACK_ID, float("inf"))
    clusters = client.find_patroni_clusters(50, may_upload=True)
    return clusters, any(machine.upload and machine.upload.parts for machine in world.machines.values())


def test_quorum_of_an_old_cluster_says_nothing_about_the_live_data() -> None:
    world = create_damaged_stack(3)
    world.etcd.patroni_prefixes = ORDERS
    world.etcd.cluster_id += 1
    assert search_live_data(world) == (None, False)


@pytest.mark.parametrize("field", ["abandoned_addresses", "stale_addresses"])
def test_member_that_was_left_behind_says_nothing_about_the_live_data(field: str) -> None:
    world = create_damaged_stack(3, gone=(2, 3))
    state, version = world.bucket.states[events.STATE_PREFIX]
    addresses: dict[str, Any] = {field: (get_member_machine(world, 1).identity.address,)}
    world.bucket.states[events.STATE_PREFIX] = (
        replace(state, recovery=replace(state.recovery, **addresses)),
        version,
    )
    assert search_live_data(world) == (None, False)


@pytest.mark.parametrize(
    "error",
    [
        Unreached("the function is throttled"),
        LockedOut("authentication failed", ""),
        Refused("the endpoints belong to different clusters", ""),
        Retryable.from_problem(Problem("certificate", "no endpoint answers")),
    ],
)
def test_database_is_not_uploaded_if_the_quorum_is_unknown(
    monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:
    world = create_damaged_stack(3)

    def fail(_: ProxyGateway) -> None:
        raise error

    monkeypatch.setattr(ProxyGateway, "view", fail)
    assert search_live_data(world) == (None, False)


def test_database_is_not_uploaded_if_a_majority_runs_behind_a_closed_client_port(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = create_damaged_stack(3)
    world.etcd.hidden = {member.id for member in world.etcd.members}
    build_status = world._build_status
    monkeypatch.setattr(
        world, "_build_status", lambda identity: replace(build_status(identity), etcd_uptime_seconds=600)
    )
    assert search_live_data(world) == (None, False)
