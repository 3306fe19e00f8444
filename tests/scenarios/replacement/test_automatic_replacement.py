"""Test when the stack automatically replaces all members because their image is old, and what prevents it."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from etcd_resize.errors import Missing, Refused
from etcd_resize.handlers.health import check_cluster_health
from etcd_resize.maintenance.healing import heal_dead_member, replace_outdated_members_if_due
from etcd_resize.maintenance.report.document import format_report_lines, serialize_report
from etcd_resize.maintenance.report.metrics import build_metrics, select_metrics_needed_by_alarms
from etcd_resize.maintenance.report.results import AutomationStatus
from etcd_resize.model.aws.stack_description import StackDescription
from etcd_resize.model.membership import Member
from etcd_resize.model.plan import Wait
from etcd_resize.model.replacement import RefreshRecord
from etcd_resize.planning.replacement.refresh import is_in_refresh_window
from tests.support.fakes.builders.events import STATE_PREFIX
from tests.support.fakes.clock import FakeClock
from tests.support.fakes.stacks.failure_scenarios import format_problems
from tests.support.fakes.stacks.stack import FakeStack

DAY_SECONDS = 86400.0
START_GRACE_HOURS = 0.02
"""72 seconds, in hours. An update that the function requested starts within 60 seconds, or never."""
TUESDAY = 1_699_927_200.0
"""2023-11-14 02:00 UTC."""
OLD_IMAGE, NEW_IMAGE, NEWEST_IMAGE = "ami-0123456789abcdef0", "ami-0aaaaaaaaaaaaaaaa", "ami-0bbbbbbbbbbbbbbbb"


class OutdatedCluster:
    """A cluster whose image is 40 days old, while a newer image was published yesterday."""

    def __init__(self, size: int = 3, **options: Any) -> None:
        self.world = FakeStack(clock=FakeClock(now=TUESDAY), **options)
        self.world.images.dates = {
            OLD_IMAGE: TUESDAY - 40 * DAY_SECONDS,
            NEW_IMAGE: TUESDAY - DAY_SECONDS,
            NEWEST_IMAGE: TUESDAY - 60,
        }
        self.world.create_cluster(size)
        self.world.clock.now = TUESDAY
        self.world.images.current = NEW_IMAGE
        self.stacks = self.world.stacks

    def run_refresh_check(self, hours: float = 0, days: int = 30, **changes: Any) -> AutomationStatus:
        """Advance the clock, run the image refresh, and return its activity.

        ``changes`` overrides fields of the health report.
        """
        self.world.clock.now += hours * 3600
        report = check_cluster_health(self.world.stack())
        assert report
        return replace_outdated_members_if_due(
            self.world.stack(), replace(report, **changes), days, "Tue-03:00"
        )

    def set_parameters(self, **changed: str) -> None:
        self.stacks.stack = replace(self.stacks.stack, parameters={**self.stacks.stack.parameters, **changed})

    def complete_replacement(self) -> None:
        """Complete the update that replaces all members."""
        self.world.send_settings_event(
            AutomaticReplacement=self.stacks.stack.parameters["AutomaticReplacement"]
        )
        self.world.reconcile([self.world.launch_member(f"etcd-{number}") for number in (1, 2, 3)])


@pytest.fixture
def fleet() -> OutdatedCluster:
    return OutdatedCluster()


def test_all_members_are_replaced_in_refresh_window(fleet: OutdatedCluster) -> None:
    step = fleet.run_refresh_check().step_text
    names = "etcd-1, etcd-2, etcd-3"
    assert step == (
        f"wait: the image of {names} is more than 30 days old: all members are replaced on Tue-03:00 UTC"
    )
    assert fleet.stacks.updates == []
    step = fleet.run_refresh_check(hours=1).step_text
    assert step == f"replace all members, which get {NEW_IMAGE}"
    assert fleet.stacks.updates == [{"AutomaticReplacement": "1-all"}]


@pytest.mark.parametrize(
    "options",
    [
        {"size": 1},
        {"size": 2},
        {"size": 7},
        {"size": 2, "existing": {"old-1": "10.9.0.1", "old-2": "10.9.0.2"}},
    ],
)
def test_refresh_works_for_any_size_and_in_joined_cluster(options: dict[str, Any]) -> None:
    fleet = OutdatedCluster(**options)
    etcd = fleet.world.etcd
    assert len(etcd.voters) == options["size"] + len(options.get("existing", {}))
    if len(etcd.voters) > 2:
        etcd.down.add(etcd.members[0].id)  # in the joined cluster, this member is not of this stack
        assert f"{etcd.members[0].label} must be healthy" in fleet.run_refresh_check(hours=1).step_text
        etcd.down.clear()
        fleet.world.clock.now -= 3600
    fleet.run_refresh_check(hours=1)
    assert fleet.stacks.updates == [{"AutomaticReplacement": "1-all"}]
    assert len(fleet.world.bucket.refreshes[STATE_PREFIX].instances) == options["size"]


def test_no_refresh_if_image_is_newest_or_not_old_enough(fleet: OutdatedCluster) -> None:
    assert fleet.run_refresh_check(hours=1, days=41) == AutomationStatus()
    fleet.world.images.current = OLD_IMAGE
    assert fleet.run_refresh_check() == AutomationStatus()
    assert fleet.stacks.updates == []


def test_older_or_deregistered_image_is_not_considered_newer(fleet: OutdatedCluster) -> None:
    """The owner of the images may revert to an earlier image, or forget to update the SSM parameter."""
    fleet.world.images.dates[NEW_IMAGE] = TUESDAY - 50 * DAY_SECONDS
    assert fleet.run_refresh_check(hours=1) == AutomationStatus()
    fleet.world.images.dates[NEW_IMAGE] = None
    assert fleet.run_refresh_check() == AutomationStatus()
    assert fleet.stacks.updates == []


def test_deregistered_image_counts_as_old(fleet: OutdatedCluster) -> None:
    fleet.world.images.dates[OLD_IMAGE] = None
    fleet.run_refresh_check(hours=1, days=365)
    assert fleet.stacks.updates == [{"AutomaticReplacement": "1-all"}]


def test_next_refresh_waits_refresh_days_even_if_newest_image_is_old(fleet: OutdatedCluster) -> None:
    fleet.world.images.dates[NEW_IMAGE] = TUESDAY - 35 * DAY_SECONDS
    fleet.run_refresh_check(hours=1)
    fleet.complete_replacement()
    fleet.world.images.current = NEWEST_IMAGE
    assert fleet.run_refresh_check(hours=7 * 24) == AutomationStatus()
    assert fleet.run_refresh_check(hours=28 * 24).step_text.startswith(
        f"replace all members, which get {NEWEST_IMAGE}"
    )
    assert fleet.stacks.updates == [{"AutomaticReplacement": "1-all"}, {"AutomaticReplacement": "2-all"}]


# --- a failure ---


def test_clean_rollback_of_a_users_update_leaves_the_refresh_on(fleet: OutdatedCluster) -> None:
    fleet.stacks.stack = replace(fleet.stacks.stack, status="UPDATE_ROLLBACK_COMPLETE")
    fleet.run_refresh_check(hours=1)
    assert fleet.stacks.updates == [{"AutomaticReplacement": "1-all"}]


def test_successful_refresh_does_not_count_as_failed_after_a_users_rollback(fleet: OutdatedCluster) -> None:
    fleet.run_refresh_check(hours=1)
    fleet.complete_replacement()
    fleet.run_refresh_check()

    fleet.stacks.stack = replace(fleet.stacks.stack, status="UPDATE_ROLLBACK_COMPLETE")
    assert fleet.run_refresh_check(hours=1) == AutomationStatus()


def test_failed_refresh_pauses_the_healing_and_the_next_image(fleet: OutdatedCluster) -> None:
    rolled_back = replace(fleet.stacks.stack, status="UPDATE_ROLLBACK_COMPLETE")
    fleet.run_refresh_check(hours=1)
    fleet.stacks.stack = rolled_back

    fleet.world.images.current = NEWEST_IMAGE
    assert "an automatic update of the stack failed" in fleet.run_refresh_check(hours=7 * 24).step_text

    report = check_cluster_health(fleet.world.stack())
    assert report
    assert heal_dead_member(fleet.world.stack(), report, 600.0).alarm
    assert len(fleet.stacks.updates) == 1


def test_failed_refresh_raises_alarm_and_is_never_retried_with_same_image(
    fleet: OutdatedCluster,
) -> None:
    fleet.run_refresh_check(hours=1)
    fleet.stacks.stack = replace(fleet.stacks.stack, status="UPDATE_IN_PROGRESS")
    assert fleet.run_refresh_check() == AutomationStatus()
    fleet.stacks.stack = replace(fleet.stacks.stack, status="UPDATE_ROLLBACK_COMPLETE")
    assert "until an update succeeds" in fleet.run_refresh_check().step_text
    refreshing = fleet.run_refresh_check(hours=START_GRACE_HOURS)
    assert refreshing.alarm
    assert "until an update succeeds" in refreshing.step_text
    fleet.stacks.stack = replace(fleet.stacks.stack, status="UPDATE_COMPLETE")
    for _week in range(10):
        refreshing = fleet.run_refresh_check(hours=7 * 24)
        assert refreshing.alarm
        assert f"the members were to get the image {NEW_IMAGE} before" in refreshing.step_text
    assert len(fleet.stacks.updates) == 1
    fleet.world.images.current = NEWEST_IMAGE
    fleet.run_refresh_check()
    assert len(fleet.stacks.updates) == 2
    fleet.world.images.current = NEW_IMAGE
    assert (
        f"the members were to get the image {NEW_IMAGE} before"
        in fleet.run_refresh_check(hours=7 * 24).step_text
    )
    assert len(fleet.stacks.updates) == 2


def test_update_just_requested_by_other_check_does_not_count_as_failed(fleet: OutdatedCluster) -> None:
    fleet.run_refresh_check(hours=1)
    assert not fleet.run_refresh_check(hours=START_GRACE_HOURS / 2).alarm
    assert fleet.run_refresh_check(hours=START_GRACE_HOURS).alarm


def test_refresh_is_retried_if_manual_update_started_first(
    fleet: OutdatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The manual deploy starts after the function's check, so CloudFormation rejects the function's update."""

    def refuse(*_: object) -> None:
        monkeypatch.undo()
        fleet.stacks.stack = replace(fleet.stacks.stack, status="UPDATE_IN_PROGRESS")
        raise Refused(
            "cannot update the stack etcd: it is in UPDATE_IN_PROGRESS state and can not be updated",
            remedy="",
        )

    fleet.run_refresh_check()
    monkeypatch.setattr(fleet.stacks, "update_parameters", refuse)
    busy = "the stack is being changed (UPDATE_IN_PROGRESS)"
    assert [fleet.run_refresh_check(hours=pause) for pause in (1, START_GRACE_HOURS)] == [
        AutomationStatus(Wait("busy", busy))
    ] * 2
    fleet.stacks.stack = replace(fleet.stacks.stack, status="UPDATE_COMPLETE")
    assert fleet.run_refresh_check(hours=START_GRACE_HOURS).step_text.startswith("replace all members")
    assert fleet.stacks.updates == [{"AutomaticReplacement": "1-all"}]


def test_refresh_is_retried_if_an_outdated_status_hides_a_manual_update(fleet: OutdatedCluster) -> None:
    fleet.run_refresh_check()
    fleet.stacks.broken = "Stack:etcd is in UPDATE_IN_PROGRESS state and can not be updated."
    busy = Wait("busy", "the stack is being changed (UPDATE_IN_PROGRESS)")
    assert fleet.run_refresh_check(hours=1) == AutomationStatus(busy)
    fleet.stacks.broken = ""
    assert fleet.run_refresh_check(hours=START_GRACE_HOURS).step_text.startswith("replace all members")


def test_alarm_clears_after_manual_replacement(fleet: OutdatedCluster) -> None:
    fleet.run_refresh_check(hours=1)
    assert fleet.run_refresh_check(hours=START_GRACE_HOURS).alarm
    fleet.complete_replacement()
    assert not fleet.run_refresh_check().alarm


def test_alarm_clears_if_user_reverts_to_old_image(fleet: OutdatedCluster) -> None:
    fleet.run_refresh_check(hours=1)
    fleet.world.images.current = OLD_IMAGE
    assert fleet.run_refresh_check() == AutomationStatus()


def test_attempt_is_recorded_before_update_is_requested(fleet: OutdatedCluster) -> None:
    """CloudFormation may have started the update even though its response was lost."""
    fleet.stacks.broken = "cannot update the stack etcd: AWS gave no answer (ReadTimeoutError)"
    refreshing = fleet.run_refresh_check(hours=1)
    assert (refreshing.step_text, format_problems(refreshing.warnings)) == (
        fleet.stacks.broken,
        (fleet.stacks.broken,),
    )
    fleet.stacks.broken = ""
    assert fleet.run_refresh_check(hours=START_GRACE_HOURS).alarm
    assert fleet.stacks.updates == []


def test_no_refresh_if_attempt_cannot_be_recorded(
    fleet: OutdatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> None:
        raise Refused("cannot write refresh.json in the bucket b: AccessDenied", remedy="")

    monkeypatch.setattr(fleet.world.bucket, "write_last_instance_refresh", refuse)
    assert "AccessDenied" in fleet.run_refresh_check(hours=1).step_text
    assert fleet.stacks.updates == []


def test_no_refresh_if_attempt_record_was_deleted(
    fleet: OutdatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    def raise_missing(_: str) -> None:
        raise Missing("etcd/stacks/etcd/refresh.json")

    monkeypatch.setattr(fleet.world.bucket, "read_last_instance_refresh", raise_missing)
    (warning,) = format_problems(fleet.run_refresh_check(hours=1).warnings)
    assert warning.startswith("the bucket has no etcd/stacks/etcd/refresh.json: run etcd-resize repair")
    assert fleet.stacks.updates == []


def test_only_one_of_two_concurrent_reports_acts(
    fleet: OutdatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    read = fleet.stacks.describe
    size = [read]  # the report looks up the size of the stack first
    second: list[AutomationStatus] = []

    def describe_during_concurrent_check(name: str) -> StackDescription:
        if size:
            return size.pop()(name)
        monkeypatch.undo()
        before = read(name)
        fleet.world.clock.now += 0.001  # At the same instant, both checks would write the same record.
        second.append(fleet.run_refresh_check())
        return before

    fleet.run_refresh_check()
    monkeypatch.setattr(fleet.stacks, "describe", describe_during_concurrent_check)
    assert fleet.run_refresh_check(hours=1).step_text == "wait: another health check has just handled this"
    assert second[0].step_text.startswith("replace all members")
    assert fleet.stacks.updates == [{"AutomaticReplacement": "1-all"}]


# --- the conditions ---


def test_refresh_requires_all_members_to_be_healthy(fleet: OutdatedCluster) -> None:
    etcd = fleet.world.etcd
    etcd.down.add(etcd.members[1].id)
    step = fleet.run_refresh_check(hours=1).step_text
    assert step == f"wait: {etcd.members[1].label} must be healthy before all members are replaced"
    etcd.down.clear()
    etcd.alarms = ("NOSPACE on etcd-1",)
    assert "etcd has raised the alarm NOSPACE" in fleet.run_refresh_check().step_text
    etcd.alarms = ()
    etcd.members.append(Member(7, "x", ("http://10.9.9.9:2380",), is_learner=True))
    assert "is still a learner" in fleet.run_refresh_check().step_text
    etcd.members.pop()
    etcd.connect(etcd.members[0].client_urls).remove(etcd.members[2])
    assert (
        fleet.run_refresh_check().step_text == "wait: etcd-3 must be healthy before all members are replaced"
    )
    assert (fleet.stacks.updates, fleet.world.bucket.refreshes) == ([], {})


def test_refresh_requires_recent_snapshot_and_no_other_activity(fleet: OutdatedCluster) -> None:
    step = fleet.run_refresh_check(hours=1, snapshot_age_ratio=1.1).step_text
    assert step == "wait: the newest snapshot is too old to replace all members"
    assert (
        "a failed member must be healed before"
        in fleet.run_refresh_check(healing=AutomationStatus(Wait("outage", "etcd-2 is down"))).step_text
    )
    fleet.stacks.stack = replace(fleet.stacks.stack, status="UPDATE_IN_PROGRESS")
    assert fleet.run_refresh_check().step_text == "wait: the stack is being changed (UPDATE_IN_PROGRESS)"
    fleet.world.etcd.down |= {member.id for member in fleet.world.etcd.members}
    assert fleet.run_refresh_check().step_text.startswith("wait: no member answers")
    assert (fleet.stacks.updates, fleet.world.bucket.refreshes) == ([], {})


def test_missing_service_role_is_reported_before_refresh_is_due(fleet: OutdatedCluster) -> None:
    fleet.stacks.stack = replace(fleet.stacks.stack, role="")
    (warning,) = format_problems(fleet.run_refresh_check(days=300).warnings)
    assert "run etcd-resize role --whole-account, then change RefreshDays with etcd-resize deploy" in warning
    assert "That role reaches other workloads' secrets" in warning
    assert fleet.run_refresh_check(hours=1).step_text == f"wait: {warning}"
    assert fleet.stacks.updates == []


@pytest.mark.parametrize(
    "settings",
    [
        {"EtcdVersion": " v3.6.17"},
        {"EtcdRelease": "https://a.example/etcd-v3.6.17-linux-arm64.tar.gz#sha256=00"},
    ],
)
def test_refresh_does_not_change_etcd_minor_version(fleet: OutdatedCluster, settings: dict[str, str]) -> None:
    fleet.set_parameters(**settings)
    assert (
        "and the cluster runs 3.5.16: replace all members yourself"
        in fleet.run_refresh_check(hours=1).step_text
    )
    assert fleet.stacks.updates == []
    fleet.set_parameters(**{name: text.replace("3.6.17", "3.5.37") for name, text in settings.items()})
    fleet.run_refresh_check()
    assert fleet.stacks.updates == [{"AutomaticReplacement": "1-all"}]


def test_no_refresh_if_image_lookup_fails(fleet: OutdatedCluster) -> None:
    fleet.world.images.broken = "cannot read the SSM parameter /a, which is ImageId: AccessDenied: no"
    assert fleet.run_refresh_check(hours=1).step_text == fleet.world.images.broken
    assert fleet.stacks.updates == []


# --- the refresh window ---


@pytest.mark.parametrize("hour", ["Tue-02:00", "tue-2", "Tuesday 02", "Tuesday-2:00"])
def test_refresh_window_lasts_one_hour_and_repeats_weekly(hour: str) -> None:
    for week in (0, 7 * DAY_SECONDS, 100 * 7 * DAY_SECONDS):
        assert [is_in_refresh_window(TUESDAY + week + off, hour) for off in (-1, 0, 3599, 3600)] == [
            False,
            True,
            True,
            False,
        ]
    assert not is_in_refresh_window(TUESDAY + DAY_SECONDS, hour)


# --- the report ---


def test_the_report_says_how_old_each_image_is_and_which_is_newer(fleet: OutdatedCluster) -> None:
    report = check_cluster_health(fleet.world.stack())
    assert report
    member = serialize_report(report)["members"][0]
    assert (member["image"], member["image_days"], member["newer_image"]) == (OLD_IMAGE, 40, NEW_IMAGE)
    label = fleet.world.etcd.members[0].label
    assert (
        f"{label} has the image {OLD_IMAGE}, which is 40 days old, and {NEW_IMAGE} is newer"
        in format_report_lines(report)
    )
    fleet.world.images.current = OLD_IMAGE
    report = check_cluster_health(fleet.world.stack())
    assert report
    assert f"{label} has the image {OLD_IMAGE}, which is 40 days old" in format_report_lines(report)


def test_the_report_says_that_an_image_was_withdrawn(fleet: OutdatedCluster) -> None:
    fleet.world.images.dates[OLD_IMAGE] = None
    report = check_cluster_health(fleet.world.stack())
    assert report
    label = fleet.world.etcd.members[0].label
    assert (
        f"{label} has the image {OLD_IMAGE}, which has been deregistered, and {NEW_IMAGE} is newer"
        in format_report_lines(report)
    )


def test_the_report_warns_if_no_new_member_could_boot(fleet: OutdatedCluster) -> None:
    """Otherwise, the problem would go unnoticed until a member failed."""
    fleet.world.images.dates[NEW_IMAGE] = None
    report = check_cluster_health(fleet.world.stack())
    assert report
    assert format_problems(report.warnings) == (
        f"new members would get the image {NEW_IMAGE}, which no longer exists: change ImageId",
    )


def test_report_explains_failed_lookup_of_newest_image(fleet: OutdatedCluster) -> None:
    """EC2 still provides the age of the members' images if SSM does not respond."""
    fleet.world.images.broken = "cannot read the SSM parameter /a, which is ImageId: AccessDenied: no"
    report = check_cluster_health(fleet.world.stack())
    assert report
    assert (report.state, format_problems(report.warnings)) == ("healthy", (fleet.world.images.broken,))
    member = serialize_report(report)["members"][0]
    assert (member["image"], member["image_days"], member["newer_image"]) == (OLD_IMAGE, 40, "")


def test_failed_refresh_fires_alarm(fleet: OutdatedCluster) -> None:
    report = check_cluster_health(fleet.world.stack())
    assert report
    for failed in (False, True):
        sent = select_metrics_needed_by_alarms(
            build_metrics(replace(report, refreshing=AutomationStatus(alarm=failed)))
        )
        assert ("RefreshFailed" in {metric.name for metric in sent}) is failed


def test_attempt_record_contains_image_time_and_instances(fleet: OutdatedCluster) -> None:
    fleet.run_refresh_check(hours=1)
    instances = tuple(fleet.world.machines)
    assert fleet.world.bucket.refreshes == {STATE_PREFIX: RefreshRecord(NEW_IMAGE, TUESDAY + 3600, instances)}
