"""How much of etcd's log the members keep in memory."""

from __future__ import annotations

from dataclasses import replace

import pytest

from etcd_resize.etcd.tuning import CATCH_UP, SNAPSHOTS, log_settings, starts_slowly
from etcd_resize.model.specs import UNTUNED
from etcd_resize.upkeep.health import examine
from tests.support.events import PREFIX
from tests.support.fake_stack import FakeStack
from tests.support.troubles import texts

COUNT = ("ETCD_SNAPSHOT_COUNT", str(SNAPSHOTS))
OLD = ("ETCD_EXPERIMENTAL_SNAPSHOT_CATCHUP_ENTRIES", str(CATCH_UP))
NEW = ("ETCD_SNAPSHOT_CATCHUP_ENTRIES", str(CATCH_UP))


@pytest.mark.parametrize(
    ("version", "catch_up"), [("3.7.4", NEW), ("3.6.0", NEW), ("3.5.36", OLD), ("3.4.23", OLD), ("", OLD)]
)
def test_each_etcd_gets_the_name_that_it_knows(version: str, catch_up: tuple[str, str]) -> None:
    assert log_settings(version, "t4g.small", b"") == (COUNT, catch_up)


@pytest.mark.parametrize(
    ("own", "settings"),
    [
        (b"Environment=ETCD_SNAPSHOT_COUNT=777", (NEW,)),
        (b"snapshot_count: 777", (NEW,)),
        (b"--snapshot-catchup-entries=10", (COUNT,)),
        (b"ETCD_EXPERIMENTAL_SNAPSHOT_CATCHUP_ENTRIES=10\nETCD_SNAPSHOT_COUNT=5", ()),
    ],
)
def test_log_settings_of_user_win(own: bytes, settings: tuple[tuple[str, str], ...]) -> None:
    assert log_settings("3.6.17", "t4g.small", own) == settings


@pytest.mark.parametrize(
    ("size", "entries"), [("nano", "100"), ("micro", "500"), ("small", "2300"), ("metal", "2300")]
)
def test_a_small_instance_keeps_fewer_entries(size: str, entries: str) -> None:
    assert log_settings("3.7.4", f"t4g.{size}", b"") == (COUNT, (NEW[0], entries))


def test_a_quota_that_the_memory_cannot_hold_is_known_by_the_instance_type() -> None:
    quotas = {
        "t4g.small": 3,
        "t4g.medium": 4,
        "t4g.large": 4,
        "c7g.large": 4,
        "r8g.medium": 4,
        "m7g.2xlarge": 8,
    }
    slow = [name for name, quota in quotas.items() if starts_slowly(name, quota * 1024**3)]
    assert slow == ["t4g.small", "t4g.medium", "c7g.large"]
    assert not starts_slowly("t4g.micro", int(UNTUNED["QuotaBackendBytes"]))


def test_the_health_report_names_members_whose_memory_cannot_hold_their_quota() -> None:
    world = FakeStack()
    world.grown(1)
    state, version = world.bucket.states[PREFIX]
    (member,) = state.members
    member = replace(member, settings=(*member.settings, ("QuotaBackendBytes", str(4 * 1024**3))))
    world.bucket.states[PREFIX] = replace(state, members=(member,)), version
    report = examine(world.stack(), None)
    assert report
    (warning,) = texts(report.warnings)
    assert warning.startswith("the quota of etcd-1 is not smaller than the memory of the instance")
