"""Test which EventBridge rules count as disabled schedules of a stack. ``etcd-resize repair`` enables those."""

from __future__ import annotations

from etcd_resize_cli.cloud.cloudformation.stacks import get_stack
from etcd_resize_cli.cloud.monitoring import list_disabled_schedules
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

    disabled = list_disabled_schedules(connected, get_stack(connected, "etcd"))
    assert set(disabled or ()) == {"etcd-etcd-health", "etcd-etcd-check"}
