"""Test the decisions about a cluster that has members of other owners."""

from __future__ import annotations

import re
from dataclasses import replace

import pytest

from etcd_resize.model.membership import ClusterView, Health, Member
from etcd_resize.model.plan import Defragment
from etcd_resize.model.probes.port_probes import PortProbe, PortProbes
from etcd_resize.planning.adoption.existing_cluster import (
    NewMemberSettings,
    find_join_obstacles,
    find_join_warnings,
)
from etcd_resize.planning.maintenance.housekeeping import plan_auto_defragmentation
from etcd_resize.planning.rules import Progress
from playground.host.tools import ROOT
from tests.support.processes.installers import INSTALLERS

SETTINGS = NewMemberSettings(tls=False, client_cert_auth=True, quota=1000, volume_gib=20)
PROBE = PortProbe("http://10.9.0.1:2379", "accepted", has_authentication=False)


@pytest.mark.parametrize(
    ("quotas", "size", "obstacles", "warnings"),
    [
        ([2000], 801, ["no-space"], []),
        ([2000], 800, [], ["no-space"]),
        ([-1], 801, ["no-space"], []),
        ([1000], 999, [], []),
        ([2000, 1000], 999, [], []),
        ([None], 999, [], ["unknown"]),
    ],
)
def test_smaller_quota_is_refused_only_for_a_nearly_full_database(
    quotas: list[int | None], size: int, obstacles: list[str], warnings: list[str]
) -> None:
    probes = PortProbes(tuple(replace(PROBE, quota=quota, database_size=size) for quota in quotas), (PROBE,))
    assert [problem.kind for problem in find_join_obstacles(SETTINGS, (), probes)] == obstacles
    assert [problem.kind for problem in find_join_warnings(SETTINGS, probes)] == warnings


def test_schedule_defragments_only_the_members_of_the_stack() -> None:
    health = Health(serving=True, reachable=True, leader=1, version="3.6.17", db_size=10**9, db_in_use=10**6)
    members = tuple(Member(n, f"m{n}", (f"http://10.0.0.{n}:2380",), health=health) for n in (1, 2, 3))
    view = ClusterView(1, members, has_quorum=True)
    plan = plan_auto_defragmentation(
        view, Progress(), quotas={"10.0.0.3": 2**31}, draining=(), resizing=False
    )
    assert plan.steps == (Defragment(members[2]),)


def test_manual_advises_the_parameters_with_which_the_tests_join() -> None:
    page = (ROOT / "docs/guides/migrating.md").read_text()
    for layout in INSTALLERS:
        (cell,) = re.findall(rf"^\| {layout.name} \|([^|]*)", page, re.MULTILINE)
        assert dict(re.findall(r"(\w+)=(\w+)", cell)) == layout.parameters
