"""Test which EventBridge rules count as disabled schedules of a stack. ``etcd-resize repair`` enables those."""

from __future__ import annotations

from etcd_resize_cli.cloud.cloudformation.stacks import get_stack
from etcd_resize_cli.cloud.monitoring import fetch_rule_states
from etcd_resize_cli.cloud.schedule import Schedule, select_own_schedules
from tests.support.account.clusters import add_cluster
from tests.support.account.fake_account import FakeAccount


def test_disabled_rule_of_another_workload_is_left_alone(account: FakeAccount) -> None:
    add_cluster(account)
    account.events.rules |= {
        "etcd-etcd-health": "DISABLED",
        "etcd-etcd-check": "DISABLED",
        "etcd-etcd-health-etcd-health": "DISABLED",
        "etcd-Watch-1-Upkeep": "ENABLED",
        "etcd-billing-export": "DISABLED",
    }
    connected = account.connect()

    schedules = select_own_schedules("etcd", fetch_rule_states(connected, get_stack(connected, "etcd")), {})

    disabled = {schedule.name for schedule in schedules if not schedule.is_enabled}
    assert disabled == {"etcd-etcd-health", "etcd-etcd-check"}


def test_rule_with_a_cut_name_is_identified_by_the_stacks_resources(account: FakeAccount) -> None:
    name = "payments-production-eu-west-1-coordination"
    own, foreign = (f"{name[:36]}-UpkeepSchedule-{suffix}" for suffix in ("A" * 12, "B" * 12))
    account.cloudformation.add_stack(name)
    account.events.rules |= {own: "DISABLED", foreign: "DISABLED"}
    connected = account.connect()

    states = fetch_rule_states(connected, get_stack(connected, name))

    assert select_own_schedules(name, states, {own: "UpkeepSchedule"}) == [
        Schedule(own, "snapshots", is_enabled=False)
    ]
    assert select_own_schedules(name, states, {}) == []
