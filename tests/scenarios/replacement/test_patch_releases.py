"""Test that members get etcd patch releases that are newer than this release of the stack."""

from __future__ import annotations

import pytest

from etcd_resize.etcd import releases
from etcd_resize.handlers.health import check_cluster_health
from etcd_resize.maintenance.healing import replace_outdated_members_if_due
from etcd_resize.maintenance.report.document import format_report_lines, serialize_report
from etcd_resize.maintenance.report.results import AutomationStatus
from tests.support.fakes.clock import FakeClock
from tests.support.fakes.stacks.failure_scenarios import format_problems
from tests.support.fakes.stacks.stack import FakeStack

TUESDAY = 1_699_930_800.0
"""2023-11-14 03:00 UTC."""
DAY_SECONDS = 86400.0
KNOWN_VERSION = releases.DEFAULT_VERSION
MINOR, _, PATCH = KNOWN_VERSION.rpartition(".")
NEWER, NEWEST = (f"{MINOR}.{int(PATCH) + more}" for more in (1, 2))
CHECKSUMS = {"amd64": "a" * 64, "arm64": "b" * 64}
REFRESH_UPDATE = {"AutomaticReplacement": "1-all"}
REPLACE_ALL = {**REFRESH_UPDATE, "Replace1": "", "Replace2": "", "Replace3": ""}
"""The parameters of the refresh update, together with the replacements that CloudFormation derives from it."""


@pytest.fixture
def world() -> FakeStack:
    """Return a stack of three members that run the newest known etcd release, while GitHub has a newer one."""
    world = FakeStack(clock=FakeClock(now=TUESDAY - DAY_SECONDS))
    world.resize(3, EtcdVersion="")
    assert list_member_versions(world) == [KNOWN_VERSION] * 3
    world.images.dates = {world.images.current: TUESDAY - DAY_SECONDS}
    world.published = {NEWER: CHECKSUMS}
    return world


def list_member_versions(world: FakeStack) -> list[str]:
    return [world.etcd.versions[member.id] for member in world.etcd.members]


def run_refresh_check(world: FakeStack, now: float = TUESDAY) -> AutomationStatus:
    world.clock.now = now
    report = check_cluster_health(world.stack())
    assert report
    return replace_outdated_members_if_due(world.stack(), report, 30, "Tue-03:00")


def test_newer_patch_release_triggers_replacement_in_refresh_window(
    world: FakeStack,
) -> None:
    reason = f"etcd {NEWER} is newer than that of etcd-1, etcd-2, etcd-3"
    assert (
        run_refresh_check(world, TUESDAY - 3600).step_text
        == f"wait: {reason}: all members are replaced on Tue-03:00 UTC"
    )
    assert run_refresh_check(world).step_text.startswith("replace all members")
    assert world.stacks.updates == [REFRESH_UPDATE]
    world.resize(3, **REPLACE_ALL)
    assert list_member_versions(world) == [NEWER] * 3
    assert run_refresh_check(world, TUESDAY + 7 * DAY_SECONDS) == AutomationStatus()
    world.published = {NEWEST: CHECKSUMS}
    assert run_refresh_check(world, TUESDAY + 14 * DAY_SECONDS).step_text.startswith("replace all members")


def test_later_members_get_the_same_release_also_without_github(world: FakeStack) -> None:
    world.resize(3, **REPLACE_ALL)
    world.published = {}
    world.resize(5)
    assert list_member_versions(world) == [NEWER] * 5


def test_a_resize_alone_brings_no_newer_release(world: FakeStack) -> None:
    world.resize(5)
    assert list_member_versions(world) == [KNOWN_VERSION] * 5


def test_update_that_brings_a_newer_built_in_release_leaves_the_members_alone(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = FakeStack()
    world.resize(3, EtcdVersion="")
    members = world.stack().state.members

    monkeypatch.setitem(releases.ARCHIVE_CHECKSUMS, NEWER, CHECKSUMS)
    monkeypatch.setattr(releases, "DEFAULT_VERSION", NEWER)
    world.resize(3, Release="99.0.0")

    assert world.stack().state.members == members
    assert list_member_versions(world) == [KNOWN_VERSION] * 3
    assert world.send_cluster_event(world.member_entries)["Outdated"] == "none"


def test_pinned_release_is_not_updated(world: FakeStack) -> None:
    world.resize(3, EtcdVersion=KNOWN_VERSION)
    assert run_refresh_check(world) == AutomationStatus()
    world.resize(3, **REPLACE_ALL)
    assert list_member_versions(world) == [KNOWN_VERSION] * 3


def test_new_members_are_not_downgraded_after_version_is_unpinned(world: FakeStack) -> None:
    world.resize(3, EtcdVersion=f"{NEWER}#sha256={'b' * 64}", **REPLACE_ALL)
    world.resize(5, EtcdVersion="")
    assert list_member_versions(world) == [NEWER] * 5


def test_failed_download_falls_back_to_known_release_and_is_not_retried(
    world: FakeStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    def download(url: str, sums: object) -> bytes:
        raise OSError(f"timed out: {url} {sums}")

    run_refresh_check(world)
    monkeypatch.setattr(world, "download", download)
    world.resize(3, **REPLACE_ALL)
    assert list_member_versions(world) == [KNOWN_VERSION] * 3
    assert (
        "so the stack does not try it again" in run_refresh_check(world, TUESDAY + 7 * DAY_SECONDS).step_text
    )
    assert world.stacks.updates == [REFRESH_UPDATE]


def test_a_release_with_which_the_update_has_failed_is_not_tried_again(world: FakeStack) -> None:
    run_refresh_check(world)
    before = world.settings
    world.install_error = "etcd does not start"
    assert not world.deploy(3, **REPLACE_ALL).ok
    world.install_error = ""
    refreshing = run_refresh_check(world, TUESDAY + 7 * DAY_SECONDS)
    assert refreshing.alarm
    assert "so the stack does not try it again" in refreshing.step_text
    world.published = {}
    assert world.settings == before
    world.resize(5)
    assert list_member_versions(world) == [KNOWN_VERSION] * 5


def test_the_report_names_the_newer_release_and_raises_no_alarm(world: FakeStack) -> None:
    report = check_cluster_health(world.stack())
    assert report
    assert (report.state, format_problems(report.warnings)) == ("healthy", ())
    assert serialize_report(report)["newer_version"] == NEWER
    assert f"etcd {NEWER} is a newer patch release" in format_report_lines(report)
    world.published = {}
    report = check_cluster_health(world.stack())
    assert report
    assert serialize_report(report)["newer_version"] == ""
