"""Let each call of a health check fail in turn, and expect the rest of the report unless the call is required."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from etcd_resize.errors import Refused, Retryable
from etcd_resize.etcd.proxy_client import ProxyGateway
from etcd_resize.handlers import health
from etcd_resize.handlers.health import check_cluster_health
from etcd_resize.maintenance.healing import heal_dead_member
from etcd_resize.maintenance.report.document import serialize_report
from etcd_resize.model.dns import MemberNames
from etcd_resize.model.identity import Identity
from etcd_resize.model.instance_status import InstanceStatus
from etcd_resize.model.probes.load import CpuSample, LiveData
from tests.support.fakes.builders.events import STATE_PREFIX
from tests.support.fakes.services.etcd import FakeGateway
from tests.support.fakes.stacks.failure_scenarios import MonitoredStack
from tests.support.fakes.stacks.offsite_copies import COPY_SETTINGS

REASON = "AWS gave no answer"
REQUIRED_CALLS = {"read_state", "read_settings", "read_pki_object"}
"""The calls without which the function knows neither the members nor how to reach them."""


@dataclass
class FailingCalls:
    """A fault injector that records the calls to the services that it wraps, and makes one method fail."""

    failing: str = ""
    called: set[str] = field(default_factory=set)

    def wrap(self, service: object) -> Any:
        injector = self

        class Proxy:
            def __getattr__(self, name: str) -> Any:
                injector.called.add(name)
                return (
                    raise_error(Refused(REASON, "")) if name == injector.failing else getattr(service, name)
                )

        return Proxy()


def raise_error(error: Exception) -> Callable[..., None]:
    def fail(*_: object, **__: object) -> None:
        raise error

    return fail


@pytest.fixture
def world() -> MonitoredStack:
    settings = {"Tls": "on", **COPY_SETTINGS}
    return MonitoredStack(settings=settings)


def test_only_the_required_calls_to_aws_can_fail_the_report(
    world: MonitoredStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    environment = {
        "STATE_PREFIX": STATE_PREFIX,
        "SNAPSHOT_RATE": "rate(1 hour)",
        "SNAPSHOT_MAX_AGE_HOURS": "0",
    }
    environment |= {"METRICS": "all", "SNAPSHOT_CHECK": "on", "HEAL_AFTER_MINUTES": "10"}
    for name, value in (environment | {"REFRESH_DAYS": "30", "REFRESH_HOUR": "Tue 03:00"}).items():
        monkeypatch.setenv(name, value)
    world.change_state(dns_names=(MemberNames("Z1", "etcd.internal", "etcd-1", "blue", "10.0.0.2"),))
    injector, services = FailingCalls(), world.create_services()
    names = ("state_store", "snapshots", "key_store", "instances", "images", "stacks")
    wrapped = {name: injector.wrap(getattr(services, name)) for name in names}
    monkeypatch.setattr(health, "create_services", lambda: replace(services, **wrapped))
    context = SimpleNamespace(aws_request_id="r-1")
    complete = health.handler({}, context)
    assert injector.called >= {"read_publication", "read_offsite_copy_status", "find_newest_snapshot"}

    for method in sorted(injector.called - REQUIRED_CALLS):
        injector.failing = method
        report = health.handler({}, context)
        assert (report["state"], len(report["members"])) == ("healthy", 3), method
        new_warnings = {*report["warnings"]} - {*complete["warnings"]}
        assert all(REASON in warning for warning in new_warnings), "nothing follows from an unknown value"
        assert new_warnings or method.startswith("write_"), method


@pytest.mark.parametrize(
    ("probe", "is_unknown"),
    [
        ("is_serving_v2_api", lambda report: report["members"][0]["serves_v2"] is None),
        ("fetch_metrics", lambda report: len(report["links"]["unmeasured"]) == 3),
        ("call_kv_service", lambda report: report["paused_patroni"] is None),
        ("probe_authentication", lambda report: report["has_authentication"] is None),
    ],
)
def test_no_probe_can_fail_the_report(
    world: MonitoredStack, monkeypatch: pytest.MonkeyPatch, probe: str, is_unknown: Callable[[Any], bool]
) -> None:
    """Regression test: in a Python without ``os.memfd_create``, the report said that no member answers."""
    monkeypatch.setattr("etcd_resize.planning.v2_api.is_supported_by", lambda _: True)
    monkeypatch.setattr(FakeGateway, "call_kv_service", lambda *_: SimpleNamespace(kvs=[]))
    assert not is_unknown(serialize_report(world.build_health_report()))
    monkeypatch.setattr(FakeGateway, probe, raise_error(AttributeError("memfd_create")))
    report = serialize_report(world.build_health_report())
    assert (report["state"], len(report["members"])) == ("healthy", 3)
    assert is_unknown(report)


def test_a_failed_probe_does_not_tell_an_upgrade_that_the_v2_api_is_unused(
    world: MonitoredStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("etcd_resize.planning.v2_api.is_supported_by", lambda _: True)
    monkeypatch.setattr(FakeGateway, "is_serving_v2_api", raise_error(AttributeError("memfd_create")))
    stack = world.stack()
    examination = stack.connect(stack.state).examine(stack.state.cluster_id)
    with pytest.raises(Retryable, match="it is unknown whether the members serve the v2 API"):
        _ = examination.v2_member_names


def test_unknown_snapshots_still_stop_the_healing_and_fire_an_alarm(
    world: MonitoredStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(world.bucket, "find_newest_snapshot", raise_error(Refused(REASON, "")))
    world.kill(3)
    world.instances.terminated.add(world.stack().state.members[2].instance)
    for _ in range(5):
        world.clock.now += 600
        healing = heal_dead_member(world.stack(), world.build_health_report(3600), 600)
    assert (world.stacks.updates, healing.alarm) == ([], True)
    assert world.collect_cluster_metrics(3600)["SnapshotAgeUsed"] > 100


# Test that the health check makes its expensive measurements only after a sign of trouble.


GIB = 1024**3
LIVE_DATA, SAMPLE = LiveData(1, 1, 100), CpuSample(90, 500)


@pytest.mark.parametrize(("seconds", "expected"), [(0, None), (1, SAMPLE)])
def test_cpu_is_sampled_only_after_a_slow_response_and_where_etcd_runs(
    seconds: int, expected: CpuSample | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = MonitoredStack(2)
    world.agent_answers.update(
        {"etcd-1": {"etcd_uptime_seconds": 900}, "etcd-2": {"etcd_uptime_seconds": None}}
    )

    def respond_after_delay(identities: Iterable[Identity]) -> Mapping[Identity, InstanceStatus]:
        world.clock.sleep(seconds)
        return MonitoredStack.get_statuses(world, identities)

    monkeypatch.setattr(world, "get_statuses", respond_after_delay)
    monkeypatch.setattr(world, "sample_cpu", lambda _: SAMPLE)
    assert [member.status.cpu for member in world.build_health_report().observed.evidence] == [expected, None]


@pytest.mark.parametrize(
    ("size", "on_demand", "response", "expected"),
    [
        (2 * GIB, True, LIVE_DATA, LIVE_DATA),
        (2 * GIB, True, Refused("permission denied", ""), None),
        (2 * GIB, False, LIVE_DATA, None),
        (GIB, True, LIVE_DATA, None),
    ],
)
def test_keys_are_read_only_on_demand_and_if_the_database_is_nearly_full(
    *,
    size: int,
    on_demand: bool,
    response: object,
    expected: LiveData | None,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = MonitoredStack(1)
    world.etcd.sizes[world.etcd.members[0].id] = (size, size)
    monkeypatch.setattr(ProxyGateway, "measure_live_data", Mock(side_effect=[response]))
    check = check_cluster_health(world.stack(), on_demand=on_demand)
    assert check
    assert check.observed.live_data == expected


@pytest.mark.parametrize(("instance_type", "expected"), [("t4g.micro", LIVE_DATA), ("t4g.small", None)])
def test_keys_are_read_if_the_database_has_outgrown_the_memory(
    instance_type: str, expected: LiveData | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = MonitoredStack(1, settings={"InstanceType": instance_type})
    world.etcd.sizes[world.etcd.members[0].id] = (GIB, GIB)
    monkeypatch.setattr(ProxyGateway, "measure_live_data", Mock(return_value=LIVE_DATA))
    check = check_cluster_health(world.stack(), on_demand=True)
    assert check
    assert check.observed.live_data == expected
