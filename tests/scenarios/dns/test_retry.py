"""Test that the health check retries a failed publication, and nothing else."""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace

import pytest

from etcd_resize.handlers import health
from etcd_resize.handlers.health import check_cluster_health
from etcd_resize.maintenance.dns_retry import retry_failed_publication
from etcd_resize.maintenance.report.metrics import build_metrics, select_metrics_needed_by_alarms
from etcd_resize.model.dns import get_record_key
from tests.support.fakes.builders.events import STATE_PREFIX
from tests.support.fakes.recovery.recovery_stacks import request_recovery, terminate_members
from tests.support.fakes.stacks.named_stack import DOMAIN, NamedStack


@pytest.fixture
def world() -> NamedStack:
    """Return a stack whose dead member was replaced during an outage of Route 53, which has ended since."""
    stack = NamedStack()
    stack.resize(3)
    stack.kill(2)
    stack.zone.error_code = "ServiceUnavailable"
    stack.resize(3, Replace2="green")
    stack.zone.error_code = ""
    return stack


def check_health(world: NamedStack) -> bool:
    """Run a health check with its retry, and return whether the check has sent a value that fires the alarm."""
    report = check_cluster_health(world.stack())
    retry_failed_publication(world.stack(), report.observed.state, report.view)
    sent = select_metrics_needed_by_alarms(build_metrics(report))
    return any(metric.value for metric in sent if metric.name == "DnsFailed")


def test_alarm_has_its_metric_until_a_retry_succeeds_without_taking_the_lock(world: NamedStack) -> None:
    stored = world.bucket.read_state(STATE_PREFIX)
    world.zone.error_code = "ServiceUnavailable"
    assert [check_health(world), check_health(world)] == [True, True]
    world.zone.error_code = ""
    assert [check_health(world), check_health(world)] == [True, False]
    assert world.zone.list_addresses(DOMAIN) == world.voter_addresses
    assert len(world.zone.records) == 12
    assert world.bucket.read_state(STATE_PREFIX) == stored


def test_scheduled_health_check_retries(world: NamedStack, monkeypatch: pytest.MonkeyPatch) -> None:
    environment = {"STATE_PREFIX": STATE_PREFIX, "SNAPSHOT_RATE": "rate(1 hour)", "METRICS": "all"}
    environment |= {"SNAPSHOT_MAX_AGE_HOURS": "0", "SNAPSHOT_CHECK": "off", "HEAL_AFTER_MINUTES": "0"}
    for name, value in (environment | {"REFRESH_DAYS": "0", "REFRESH_HOUR": "Tue 03:00"}).items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr(health, "create_services", world.create_services)
    assert world.zone.list_addresses(DOMAIN) != world.voter_addresses
    health.handler({}, SimpleNamespace(aws_request_id="r-1"))
    assert world.zone.list_addresses(DOMAIN) == world.voter_addresses


def test_update_withdraws_no_address_for_the_view_of_another_cluster() -> None:
    """A member that starts again without its data can form a cluster of its own, with a quorum."""
    world = NamedStack()
    world.resize(3)
    world.send_settings_event(StabilizationSeconds="6")
    world.etcd.cluster_id, world.etcd.members = 0xABC, world.etcd.members[:1]
    world.reconcile(world.member_entries)
    assert world.zone.list_addresses(DOMAIN) == world.addresses


def test_nothing_is_written_without_a_recorded_failure(world: NamedStack) -> None:
    check_health(world)
    world.zone.change_records(deletions=[*world.zone.records.values()][:1])
    changes = len(world.zone.versions)
    check_health(world)
    assert len(world.zone.versions) == changes


@pytest.mark.parametrize("obstacle", ["update", "recovery", "lost quorum", "event after the view"])
def test_retry_waits(world: NamedStack, obstacle: str) -> None:
    state, version = world.bucket.read_state(STATE_PREFIX)
    if obstacle == "update":
        world.stacks.stack = replace(world.stacks.stack, status="UPDATE_COMPLETE_CLEANUP_IN_PROGRESS")
    elif obstacle == "lost quorum":
        world.kill(1)
        world.kill(3)
    elif obstacle == "recovery":
        state = replace(state, recovery=replace(state.recovery, unfinished=True))
        world.bucket.write_state(STATE_PREFIX, state, version)
    else:
        world.bucket.write_state(
            STATE_PREFIX, replace(state, lock=replace(state.lock, event_id="new")), version
        )
    changes = len(world.zone.versions)
    retry_failed_publication(world.stack(), state, world.stack().connect(state).view())
    assert len(world.zone.versions) == changes
    assert world.bucket.read_publication(STATE_PREFIX).problem


@pytest.mark.parametrize("name", ["etcd-1", "etcd-2"], ids=["voter", "removed member"])
def test_edited_record_is_left_to_the_next_update(world: NamedStack, name: str) -> None:
    record = world.zone.records[f"{name}.{DOMAIN}", "A", f"{name}-blue"]
    edited = {**record, "ResourceRecords": [{"Value": "10.9.9.9"}]}
    world.zone.change_records([edited])
    assert [check_health(world), check_health(world)] == [True, False]
    assert world.zone.records[get_record_key(edited)] == edited
    assert world.zone.list_addresses(DOMAIN) == world.voter_addresses
    world.resize(3, StabilizationSeconds="6")
    assert edited not in world.zone.records.values()


def test_failed_publication_of_a_recovery_is_retried() -> None:
    world = NamedStack()
    world.resize(3)
    terminate_members(world, 1, 3)
    world.zone.error_code = "ServiceUnavailable"
    request_recovery(world)
    world.zone.error_code = ""
    assert check_health(world)
    assert world.zone.list_addresses(DOMAIN) == world.voter_addresses
