"""Members get patch releases of etcd that are newer than this release of the stack."""

from __future__ import annotations

import pytest

from etcd_resize.etcd import releases
from etcd_resize.upkeep.healing import refresh
from etcd_resize.upkeep.health import examine
from etcd_resize.upkeep.report import Activity, as_data, as_text
from tests.support.fake_clock import FakeClock
from tests.support.fake_stack import FakeStack
from tests.support.troubles import texts

TUESDAY = 1_699_930_800.0
"""2023-11-14 03:00 UTC."""
DAY = 86400.0
KNOWN = releases.FIRST
MINOR, _, PATCH = KNOWN.rpartition(".")
NEWER, NEWEST = (f"{MINOR}.{int(PATCH) + more}" for more in (1, 2))
SUMS = {"amd64": "a" * 64, "arm64": "b" * 64}
UPDATE = {"AutomaticReplacement": "1-all"}
ALL = {**UPDATE, "Replace1": "", "Replace2": "", "Replace3": ""}
"""The update, and what CloudFormation makes of it."""


@pytest.fixture
def world() -> FakeStack:
    """Three members with the newest release that the table has, and a newer one on GitHub."""
    world = FakeStack(clock=FakeClock(now=TUESDAY - DAY))
    world.resize(3, EtcdVersion="")
    assert versions(world) == [KNOWN] * 3
    world.images.dates = {world.images.current: TUESDAY - DAY}
    world.published = {NEWER: SUMS}
    return world


def versions(world: FakeStack) -> list[str]:
    return [world.etcd.versions[member.id] for member in world.etcd.members]


def look(world: FakeStack, now: float = TUESDAY) -> Activity:
    world.clock.now = now
    report = examine(world.stack())
    assert report
    return refresh(world.stack(), report, 30, "Tue-03:00")


def test_a_newer_patch_release_is_a_reason_to_replace_all_members_in_the_hour_of_the_week(
    world: FakeStack,
) -> None:
    reason = f"etcd {NEWER} is newer than that of etcd-1, etcd-2, etcd-3"
    assert look(world, TUESDAY - 3600).now == f"wait: {reason}: all members are replaced on Tue-03:00 UTC"
    assert look(world).now.startswith("replace all members")
    assert world.stacks.updates == [UPDATE]
    world.resize(3, **ALL)
    assert versions(world) == [NEWER] * 3
    assert look(world, TUESDAY + 7 * DAY) == Activity()
    world.published = {NEWEST: SUMS}
    assert look(world, TUESDAY + 14 * DAY).now.startswith("replace all members")


def test_later_members_get_the_same_release_also_without_github(world: FakeStack) -> None:
    world.resize(3, **ALL)
    world.published = {}
    world.resize(5)
    assert versions(world) == [NEWER] * 5


def test_a_resize_alone_brings_no_newer_release(world: FakeStack) -> None:
    world.resize(5)
    assert versions(world) == [KNOWN] * 5


def test_a_release_that_the_settings_name_stays(world: FakeStack) -> None:
    world.resize(3, EtcdVersion=KNOWN)
    assert look(world) == Activity()
    world.resize(3, **ALL)
    assert versions(world) == [KNOWN] * 3


def test_after_a_named_release_later_members_get_no_older_one(world: FakeStack) -> None:
    world.resize(3, EtcdVersion=f"{NEWER}#sha256={'b' * 64}", **ALL)
    world.resize(5, EtcdVersion="")
    assert versions(world) == [NEWER] * 5


def test_without_the_archive_members_get_the_known_release_and_the_stack_does_not_try_again(
    world: FakeStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    def download(url: str, sums: object) -> bytes:
        raise OSError(f"timed out: {url} {sums}")

    look(world)
    monkeypatch.setattr(world, "download", download)
    world.resize(3, **ALL)
    assert versions(world) == [KNOWN] * 3
    assert "so the stack does not try it again" in look(world, TUESDAY + 7 * DAY).now
    assert world.stacks.updates == [UPDATE]


def test_a_release_with_which_the_update_has_failed_is_not_tried_again(world: FakeStack) -> None:
    look(world)
    before = world.settings
    world.fails = "etcd does not start"
    assert not world.deploy(3, **ALL).ok
    world.fails = ""
    refreshing = look(world, TUESDAY + 7 * DAY)
    assert refreshing.alarm
    assert "so the stack does not try it again" in refreshing.now
    world.published = {}
    assert world.settings == before
    world.resize(5)
    assert versions(world) == [KNOWN] * 5


def test_the_report_names_the_newer_release_and_raises_no_alarm(world: FakeStack) -> None:
    report = examine(world.stack())
    assert report
    assert (report.state, texts(report.warnings)) == ("healthy", ())
    assert as_data(report)["newer_version"] == NEWER
    assert f"etcd {NEWER} is a newer patch release" in as_text(report)
    world.published = {}
    report = examine(world.stack())
    assert report
    assert as_data(report)["newer_version"] == ""
