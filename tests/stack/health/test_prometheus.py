"""Test that the manual's job for Prometheus follows a replacement, and reports members that are stopped."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from playground.client.local import Playground
from playground.load.world import World
from tests.support.processes.prometheus import build_instance_labels, run_prometheus

pytestmark = [pytest.mark.long, pytest.mark.stack]

MAJORITY_DOWN_QUERY = "avg without (instance) (up) <= 0.5"
"""A query that groups the targets as etcd's alerts do. A second label that differs between members would break it."""


@pytest.mark.parametrize(
    ("stack", "parameters"),
    [("scraped", {}), ("scraped-no-domain", {"Domain": "off"})],
    ids=["names", "addresses"],
)
def test_job_gives_each_instance_its_own_series_and_reports_stopped_members_as_down(
    playground: Playground,
    new_world: Callable[[Playground, str], World],
    *,
    addresses: list[str],
    tmp_path: Path,
    stack: str,
    parameters: dict[str, str],
) -> None:
    world, ec2 = new_world(playground, stack), playground.client("ec2")
    group = ec2.create_security_group(GroupName=stack, Description="Prometheus", VpcId=playground.vpc_id)
    world.resize(3, PrometheusSecurityGroupId=group["GroupId"], **parameters)
    with run_prometheus(world, tmp_path / "prometheus", addresses[0], playground.endpoint) as prometheus:
        old_labels = build_instance_labels(world)
        prometheus.wait_for_instances("up == 1", old_labels)

        world.resize(3, Replace2="green", **parameters)
        labels = build_instance_labels(world)
        prometheus.wait_for_instances("up == 1", labels)
        prometheus.wait_for_instances("up", labels)
        member_ids = prometheus.query_series("last_over_time(etcd_server_id[1h])")
        assert len(member_ids) == 4
        assert {series["instance"] for series in member_ids} == {*old_labels, *labels}

        instances = [machine.instance for machine in world.machines]
        playground.unprotect_instances(*instances)
        for count, expected_alerts in ((1, []), (2, [{"job": "etcd"}])):
            ec2.stop_instances(InstanceIds=instances[:count])
            prometheus.wait_for_stopped_targets(count)
            prometheus.wait_for_instances("up == 0", labels[:count])
            assert prometheus.query_series(MAJORITY_DOWN_QUERY) == expected_alerts

        ec2.start_instances(InstanceIds=instances[:2])
        prometheus.wait_for_instances("up == 1", labels)
