"""Test how many Raft log entries the members keep in memory, and whether the memory fits their quota."""

from __future__ import annotations

from dataclasses import replace

import pytest

from etcd_resize.etcd.tuning import (
    CATCH_UP_ENTRIES,
    SNAPSHOT_COUNT,
    build_raft_log_settings,
    is_quota_larger_than_memory,
)
from etcd_resize.handlers.health import check_cluster_health
from etcd_resize.model.etcd_options import ETCD_DEFAULTS
from tests.support.fakes.builders.events import STATE_PREFIX
from tests.support.fakes.stacks.failure_scenarios import format_problems
from tests.support.fakes.stacks.stack import FakeStack

SNAPSHOT_COUNT_OPTION = ("ETCD_SNAPSHOT_COUNT", str(SNAPSHOT_COUNT))
EXPERIMENTAL_CATCH_UP_OPTION = ("ETCD_EXPERIMENTAL_SNAPSHOT_CATCHUP_ENTRIES", str(CATCH_UP_ENTRIES))
CATCH_UP_OPTION = ("ETCD_SNAPSHOT_CATCHUP_ENTRIES", str(CATCH_UP_ENTRIES))


@pytest.mark.parametrize(
    ("version", "catch_up"),
    [
        ("3.7.4", CATCH_UP_OPTION),
        ("3.6.0", CATCH_UP_OPTION),
        ("3.5.37", EXPERIMENTAL_CATCH_UP_OPTION),
        ("3.4.23", EXPERIMENTAL_CATCH_UP_OPTION),
        ("", EXPERIMENTAL_CATCH_UP_OPTION),
    ],
)
def test_catch_up_option_name_depends_on_etcd_version(version: str, catch_up: tuple[str, str]) -> None:
    assert build_raft_log_settings(version, "t4g.small", b"") == (SNAPSHOT_COUNT_OPTION, catch_up)


@pytest.mark.parametrize(
    ("own", "settings"),
    [
        (b"Environment=ETCD_SNAPSHOT_COUNT=777", (CATCH_UP_OPTION,)),
        (b"snapshot_count: 777", (CATCH_UP_OPTION,)),
        (b"--snapshot-catchup-entries=10", (SNAPSHOT_COUNT_OPTION,)),
        (b"ETCD_EXPERIMENTAL_SNAPSHOT_CATCHUP_ENTRIES=10\nETCD_SNAPSHOT_COUNT=5", ()),
    ],
)
def test_log_settings_of_user_win(own: bytes, settings: tuple[tuple[str, str], ...]) -> None:
    assert build_raft_log_settings("3.6.17", "t4g.small", own) == settings


@pytest.mark.parametrize(
    ("size", "entries"), [("nano", "100"), ("micro", "500"), ("small", "2300"), ("metal", "2300")]
)
def test_a_small_instance_keeps_fewer_entries(size: str, entries: str) -> None:
    assert build_raft_log_settings("3.7.4", f"t4g.{size}", b"") == (
        SNAPSHOT_COUNT_OPTION,
        (CATCH_UP_OPTION[0], entries),
    )


def test_quota_too_large_for_memory_is_detected_from_instance_type() -> None:
    quotas = {
        "t4g.small": 3,
        "t4g.medium": 4,
        "t4g.large": 4,
        "c7g.large": 4,
        "r8g.medium": 4,
        "m7g.2xlarge": 8,
    }
    slow = [name for name, quota in quotas.items() if is_quota_larger_than_memory(name, quota * 1024**3)]
    assert slow == ["t4g.small", "t4g.medium", "c7g.large"]
    assert not is_quota_larger_than_memory("t4g.micro", int(ETCD_DEFAULTS["QuotaBackendBytes"]))


def test_the_health_report_names_members_whose_memory_cannot_hold_their_quota() -> None:
    world = FakeStack()
    world.create_cluster(1)
    state, version = world.bucket.states[STATE_PREFIX]
    (member,) = state.members
    member = replace(member, settings=(*member.settings, ("QuotaBackendBytes", str(4 * 1024**3))))
    world.bucket.states[STATE_PREFIX] = replace(state, members=(member,)), version
    report = check_cluster_health(world.stack(), None)
    assert report
    (warning,) = format_problems(report.warnings)
    assert warning.startswith("the quota of etcd-1 is not smaller than the memory of the instance")
