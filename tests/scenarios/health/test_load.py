"""Test that the health check makes its expensive measurements only after a sign of trouble."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from unittest.mock import Mock

import pytest

from etcd_resize.errors import Refused
from etcd_resize.etcd.proxy_client import Gateway
from etcd_resize.handlers.health import check_cluster_health
from etcd_resize.model.instance_status import InstanceStatus
from etcd_resize.model.load import CpuSample, LiveData
from etcd_resize.model.membership import Identity
from tests.support.fakes.failure_scenarios import MonitoredStack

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
    monkeypatch.setattr(Gateway, "measure_live_data", Mock(side_effect=[response]))
    check = check_cluster_health(world.stack(), on_demand=on_demand)
    assert check
    assert check.observed.live_data == expected
