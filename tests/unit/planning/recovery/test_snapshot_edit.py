"""Test which leases a recovery revokes, which Patroni clusters it pauses, and when it must wait for them."""

from __future__ import annotations

import json
from collections.abc import Mapping

import pytest

from etcd_resize.etcd import snapshot_file
from etcd_resize.model.recovery.patroni import PatroniCluster, PatroniHandling
from etcd_resize.planning.recovery import snapshot_edit
from etcd_resize.planning.recovery.patroni import get_demotion_wait
from etcd_resize.planning.recovery.snapshot_edit import (
    SnapshotEdit,
    plan_snapshot_edit,
    read_and_plan_snapshot_edit,
)
from tests.support.fakes.builders.snapshots import build_snapshot

LOCK, REPLICA, SUBNET = 1, 2, 3
LEASE_TTLS = {LOCK: 330, REPLICA: 330, SUBNET: 86_400}
ORDERS = "/service/orders/"
PAUSE = PatroniHandling(pause=True, live_clusters=())


def plan_orders(
    handling: PatroniHandling = PAUSE, policy: str = "auto", values: Mapping[str, str] | None = None
) -> SnapshotEdit:
    """Plan the edit of data with one Patroni cluster. ``values`` replaces the values of its keys."""
    names = "leader", "members/a", "members/b", "sync", "failover", "failsafe", "history", "status"
    keys = {
        **dict.fromkeys(names, "x"),
        "initialize": "7000000001",
        "config": '{"ttl":330}',
        **(values or {}),
    }
    leases = {"leader": LOCK, "members/a": LOCK, "members/b": REPLICA}
    changes = [
        ((ORDERS + name).encode(), value.encode(), leases.get(name, 0)) for name, value in keys.items()
    ]
    return plan_snapshot_edit(LEASE_TTLS, [*changes, (b"/flannel/leader", b"x", SUBNET)], policy, handling)


def list_deleted_names(edit: SnapshotEdit) -> set[str]:
    return {key.decode().removeprefix(ORDERS) for key in edit.deletions}


def test_cluster_is_paused_and_loses_its_lock_whatever_the_ttl() -> None:
    edit = plan_orders()
    assert edit.revoked_leases == {LOCK, REPLICA}
    assert list_deleted_names(edit) == {
        "leader",
        "members/a",
        "members/b",
        "sync",
        "failover",
        "failsafe",
        "config",
    }
    assert edit.puts == {
        b"/service/orders/config": b'{"ttl":330,"pause":true}',
        b"/etcd-resize/paused//service/orders/config": b"",
    }
    assert (edit.summary.paused_prefixes, get_demotion_wait(edit.summary)) == ((ORDERS,), 0)


def test_cluster_that_is_only_in_the_live_data_is_created_paused() -> None:
    live = (PatroniCluster("/service/newer/", "7000000002", '{"pause":true}'),)
    edit = plan_snapshot_edit({}, [], "auto", PatroniHandling(pause=True, live_clusters=live))
    assert edit.puts == {
        b"/service/newer/initialize": b"7000000002",
        b"/service/newer/config": b'{"pause":true}',
        b"/etcd-resize/paused//service/newer/config": b"",
    }
    assert (edit.deletions, edit.summary.changes_data) == ((), True)
    assert edit.summary.previously_paused_prefixes == ("/service/newer/",)


def test_cluster_with_a_new_database_keeps_its_live_identifier_and_configuration() -> None:
    edit = plan_orders(
        PatroniHandling(pause=True, live_clusters=(PatroniCluster(ORDERS, "8000000001", '{"ttl":20}'),))
    )
    assert edit.puts[b"/service/orders/initialize"] == b"8000000001"
    assert json.loads(edit.puts[b"/service/orders/config"]) == {"ttl": 20, "pause": True}
    assert {"initialize", "history", "status"} < list_deleted_names(edit)


def test_damaged_live_configuration_does_not_replace_that_of_the_snapshot() -> None:
    edit = plan_orders(
        PatroniHandling(pause=True, live_clusters=(PatroniCluster(ORDERS, "7000000001", "{oops"),))
    )
    assert edit.puts == plan_orders().puts


@pytest.mark.parametrize(
    "values", [{"initialize": "yes"}, {"initialize": "1"}, {"initialize": "", "config": "[{}]"}]
)
def test_keys_of_another_application_are_neither_reported_nor_rewritten(
    values: dict[str, str],
) -> None:
    edit = plan_orders(values=values)
    assert (edit.puts, edit.deletions, edit.revoked_leases) == ({}, (), set())
    assert (edit.summary.patroni_prefixes, edit.summary.paused_prefixes) == ((), ())


@pytest.mark.parametrize(
    "values", [{"initialize": ""}, {"initialize": "7301234567890123456", "config": "{broken"}]
)
def test_patroni_loses_its_leases_during_its_bootstrap_and_with_a_damaged_configuration(
    values: dict[str, str],
) -> None:
    edit = plan_orders(values=values)
    assert (edit.puts, edit.revoked_leases) == ({}, {LOCK, REPLICA})


def test_keeping_the_leases_changes_nothing_but_reports_the_cluster_and_waits() -> None:
    summary = plan_orders(policy="keep").summary
    assert (summary.changes_data, summary.patroni_prefixes, get_demotion_wait(summary)) == (
        False,
        (ORDERS,),
        45,
    )


@pytest.mark.parametrize(
    ("config", "seconds"),
    [
        ({"retry_timeout": 5}, 45),
        ({"retry_timeout": "55"}, 90),
        ({"loop_wait": 600}, 120),
        ({"loop_wait": []}, 45),
    ],
)
def test_wait_for_an_unpaused_cluster_follows_its_timeouts_up_to_two_minutes(
    config: dict[str, object], seconds: int
) -> None:
    edit = plan_orders(PatroniHandling(live_clusters=()), values={"config": json.dumps(config)})
    assert (edit.revoked_leases, edit.puts, get_demotion_wait(edit.summary)) == ({LOCK, REPLICA}, {}, seconds)


def test_data_that_was_not_read_may_have_patroni() -> None:
    assert (
        get_demotion_wait(None) == get_demotion_wait(plan_orders(PatroniHandling(pause=True)).summary) == 45
    )


@pytest.mark.parametrize(
    ("key", "policy", "is_complete", "paused"),
    [
        (b"/service/orders/initialize", "keep", False, ()),
        (b"/service/orders/other", "keep", True, ()),
        (b"/service/orders/initialize", "auto", True, (ORDERS,)),
    ],
)
def test_large_snapshot_is_unknown_only_if_it_may_have_patroni_and_is_not_read(
    monkeypatch: pytest.MonkeyPatch, key: bytes, policy: str, paused: tuple[str, ...], *, is_complete: bool
) -> None:
    monkeypatch.setattr(snapshot_edit, "LARGE_SNAPSHOT_BYTES", 0)
    empty, puts = build_snapshot(), {key: b"7000000001", b"/service/orders/config": b"{}"}
    data = b"".join(
        snapshot_file.stream_edited_snapshot(lambda at, size: empty[at : at + size], (), (), puts)
    )
    edit = read_and_plan_snapshot_edit(
        lambda at, size: data[at : at + size], len(data), policy, PAUSE, summarize=False
    )
    assert (edit.summary.is_patroni_list_complete, edit.summary.paused_prefixes) == (is_complete, paused)


def test_pause_record_of_an_earlier_recovery_is_deleted_before_it_is_written_again() -> None:
    record = b"/etcd-resize/paused//service/orders/config"
    handling = PatroniHandling(pause=True, live_clusters=(PatroniCluster(ORDERS, "7000000001", "{}"),))
    edit = plan_snapshot_edit({}, [(record, b"", 0)], "auto", handling)
    assert (edit.deletions, edit.puts[record]) == ((record,), b"")


def test_policy_keep_revokes_no_lease_whatever_its_ttl() -> None:
    assert plan_snapshot_edit({LOCK: 0}, [], "keep", PAUSE).revoked_leases == frozenset()


def test_patroni_cluster_that_was_deleted_before_the_snapshot_is_not_created_again() -> None:
    markers = {b"/service/orders/initialize": b"7000000001", b"/service/orders/config": b"{}"}
    changes = [*((key, value, 0) for key, value in markers.items()), *((key, None, 0) for key in markers)]
    edit = plan_snapshot_edit({}, changes, "auto", PAUSE)
    assert (edit.summary.patroni_prefixes, edit.puts) == ((), {})


def test_keys_of_another_application_are_not_mistaken_for_patroni() -> None:
    changes = [(b"/app/leader", b"", 0), (b"/app/config", b"{}", 0)]
    assert plan_snapshot_edit({}, changes, "auto", PAUSE).summary.patroni_prefixes == ()


def test_live_cluster_that_cannot_be_paused_is_still_named() -> None:
    handling = PatroniHandling(pause=True, live_clusters=(PatroniCluster(ORDERS, "7000000001", "damaged"),))
    summary = plan_snapshot_edit({}, [], "auto", handling).summary
    assert (summary.patroni_prefixes, summary.paused_prefixes) == ((ORDERS,), ())


@pytest.mark.parametrize(("value", "seconds"), [(b"1795000000", 1795000000), (b"9" * 20, 0), (b"text", 0)])
def test_last_health_report_dates_the_data_only_with_a_plausible_time(value: bytes, seconds: int) -> None:
    changes = [(snapshot_edit.HEALTH_KEY.encode(), value, 0)]
    assert plan_snapshot_edit({}, changes, "auto", PAUSE).summary.last_report_time == seconds


def test_keys_of_a_revoked_lease_are_deleted_even_if_no_summary_is_requested(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    data = build_snapshot()
    monkeypatch.setattr(snapshot_file, "read_lease_ttls", lambda _: {LOCK: 10})
    monkeypatch.setattr(snapshot_file, "iter_key_changes", lambda _: [(b"/lock", b"x", LOCK)])
    edit = read_and_plan_snapshot_edit(
        lambda at, size: data[at : at + size], len(data), "auto", PAUSE, summarize=False
    )
    assert edit.deletions == (b"/lock",)
