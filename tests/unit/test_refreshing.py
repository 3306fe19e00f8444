"""When the stack replaces all members by itself because their images are old, and what prevents it."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from etcd_resize.errors import Missing, Refused
from etcd_resize.model.membership import Member
from etcd_resize.model.plan import Wait
from etcd_resize.model.records import Deployed, Refresh
from etcd_resize.planning.replacing import is_hour
from etcd_resize.upkeep.healing import refresh
from etcd_resize.upkeep.health import examine
from etcd_resize.upkeep.report import Activity, alarming, as_data, as_metrics, as_text
from tests.support.events import PREFIX
from tests.support.fake_clock import FakeClock
from tests.support.fake_stack import FakeStack
from tests.support.troubles import texts

DAY = 86400.0
SOON = 0.02
"""In hours: 72 seconds. An update that the function has requested begins within 60 seconds, or never."""
TUESDAY = 1_699_927_200.0
"""2023-11-14 02:00 UTC."""
OLD, NEW, NEWER = "ami-0123456789abcdef0", "ami-0aaaaaaaaaaaaaaaa", "ami-0bbbbbbbbbbbbbbbb"


class Fleet:
    """Members whose image is 40 days old, a newer image of yesterday, and the health report."""

    def __init__(self, size: int = 3, **options: Any) -> None:
        self.world = FakeStack(clock=FakeClock(now=TUESDAY), **options)
        self.world.images.dates = {OLD: TUESDAY - 40 * DAY, NEW: TUESDAY - DAY, NEWER: TUESDAY - 60}
        self.world.grown(size)
        self.world.clock.now = TUESDAY
        self.world.images.current = NEW
        self.stacks = self.world.stacks

    def look(self, hours: float = 0, days: int = 30, **changes: Any) -> Activity:
        """Let hours pass, and run the report. ``seen``: values to change in it."""
        self.world.clock.now += hours * 3600
        report = examine(self.world.stack())
        assert report
        return refresh(self.world.stack(), replace(report, **changes), days, "Tue-03:00")

    def parameters(self, **changed: str) -> None:
        self.stacks.stack = replace(self.stacks.stack, parameters={**self.stacks.stack.parameters, **changed})

    def replaced(self) -> None:
        """Let the update succeed."""
        self.world.set(AutomaticReplacement=self.stacks.stack.parameters["AutomaticReplacement"])
        self.world.reach_list([self.world.launch(f"etcd-{number}") for number in (1, 2, 3)])


@pytest.fixture
def fleet() -> Fleet:
    return Fleet()


def test_all_members_are_replaced_in_the_hour_that_the_user_has_named(fleet: Fleet) -> None:
    step = fleet.look().now
    names = "etcd-1, etcd-2, etcd-3"
    assert step == (
        f"wait: the image of {names} is more than 30 days old: all members are replaced on Tue-03:00 UTC"
    )
    assert fleet.stacks.updates == []
    step = fleet.look(hours=1).now
    assert step == f"replace all members, which get {NEW}"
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
def test_a_stack_of_any_size_does_it_also_in_a_cluster_that_it_has_joined(options: dict[str, Any]) -> None:
    fleet = Fleet(**options)
    etcd = fleet.world.etcd
    assert len(etcd.voters) == options["size"] + len(options.get("existing", {}))
    if len(etcd.voters) > 2:
        etcd.down.add(etcd.members[0].id)  # in the joined cluster, this member is not of this stack
        assert f"{etcd.members[0].label} must be healthy" in fleet.look(hours=1).now
        etcd.down.clear()
        fleet.world.clock.now -= 3600
    fleet.look(hours=1)
    assert fleet.stacks.updates == [{"AutomaticReplacement": "1-all"}]
    assert len(fleet.world.bucket.refreshes[PREFIX].instances) == options["size"]


def test_nobody_is_replaced_who_has_the_newest_image_or_one_that_is_not_old(fleet: Fleet) -> None:
    assert fleet.look(hours=1, days=41) == Activity()
    fleet.world.images.current = OLD
    assert fleet.look() == Activity()
    assert fleet.stacks.updates == []


def test_an_older_image_and_one_that_was_withdrawn_are_not_newer(fleet: Fleet) -> None:
    """The owner of the images may go back to an earlier one, or forget to change the SSM parameter."""
    fleet.world.images.dates[NEW] = TUESDAY - 50 * DAY
    assert fleet.look(hours=1) == Activity()
    fleet.world.images.dates[NEW] = None
    assert fleet.look() == Activity()
    assert fleet.stacks.updates == []


def test_an_image_that_was_withdrawn_is_old(fleet: Fleet) -> None:
    fleet.world.images.dates[OLD] = None
    fleet.look(hours=1, days=365)
    assert fleet.stacks.updates == [{"AutomaticReplacement": "1-all"}]


def test_after_it_has_worked_it_rests_for_as_many_days_although_the_newest_image_is_old(fleet: Fleet) -> None:
    fleet.world.images.dates[NEW] = TUESDAY - 35 * DAY
    fleet.look(hours=1)
    fleet.replaced()
    fleet.world.images.current = NEWER
    assert fleet.look(hours=7 * 24) == Activity()
    assert fleet.look(hours=28 * 24).now.startswith(f"replace all members, which get {NEWER}")
    assert fleet.stacks.updates == [{"AutomaticReplacement": "1-all"}, {"AutomaticReplacement": "2-all"}]


# --- a failure ---


def test_after_a_failure_it_tells_and_waits_for_a_person_and_never_tries_that_image_again(
    fleet: Fleet,
) -> None:
    fleet.look(hours=1)
    fleet.stacks.stack = replace(fleet.stacks.stack, status="UPDATE_IN_PROGRESS")
    assert fleet.look() == Activity()
    fleet.stacks.stack = replace(fleet.stacks.stack, status="UPDATE_ROLLBACK_COMPLETE")
    assert "until an update succeeds" in fleet.look().now
    refreshing = fleet.look(hours=SOON)
    assert refreshing.alarm
    assert "until an update succeeds" in refreshing.now
    fleet.stacks.stack = replace(fleet.stacks.stack, status="UPDATE_COMPLETE")
    for _week in range(10):
        refreshing = fleet.look(hours=7 * 24)
        assert refreshing.alarm
        assert f"the members were to get the image {NEW} before" in refreshing.now
    assert len(fleet.stacks.updates) == 1
    fleet.world.images.current = NEWER
    fleet.look()
    assert len(fleet.stacks.updates) == 2
    fleet.world.images.current = NEW
    assert f"the members were to get the image {NEW} before" in fleet.look(hours=7 * 24).now
    assert len(fleet.stacks.updates) == 2


def test_an_update_that_another_report_begins_at_this_moment_has_not_failed(fleet: Fleet) -> None:
    fleet.look(hours=1)
    assert not fleet.look(hours=SOON / 2).alarm
    assert fleet.look(hours=SOON).alarm


def test_it_tries_again_if_a_person_was_faster(fleet: Fleet, monkeypatch: pytest.MonkeyPatch) -> None:
    """The person's deploy begins after the function has looked. So CloudFormation refuses the function's update."""

    def refuse(*_: object) -> None:
        monkeypatch.undo()
        fleet.stacks.stack = replace(fleet.stacks.stack, status="UPDATE_IN_PROGRESS")
        raise Refused(
            "cannot update the stack etcd: it is in UPDATE_IN_PROGRESS state and can not be updated",
            remedy="",
        )

    fleet.look()
    monkeypatch.setattr(fleet.stacks, "update", refuse)
    busy = "the stack is being changed (UPDATE_IN_PROGRESS)"
    assert [fleet.look(hours=pause) for pause in (1, SOON)] == [Activity(Wait("busy", busy))] * 2
    fleet.stacks.stack = replace(fleet.stacks.stack, status="UPDATE_COMPLETE")
    assert fleet.look(hours=SOON).now.startswith("replace all members")
    assert fleet.stacks.updates == [{"AutomaticReplacement": "1-all"}]


def test_the_alarm_ends_when_a_person_has_replaced_the_members(fleet: Fleet) -> None:
    fleet.look(hours=1)
    assert fleet.look(hours=SOON).alarm
    fleet.replaced()
    assert not fleet.look().alarm


def test_the_alarm_ends_when_the_user_stays_on_the_old_image(fleet: Fleet) -> None:
    fleet.look(hours=1)
    fleet.world.images.current = OLD
    assert fleet.look() == Activity()


def test_what_is_tried_is_written_down_first(fleet: Fleet) -> None:
    """CloudFormation may have begun the update although its answer was lost."""
    fleet.stacks.broken = "cannot update the stack etcd: AWS gave no answer (ReadTimeoutError)"
    refreshing = fleet.look(hours=1)
    assert (refreshing.now, texts(refreshing.warnings)) == (fleet.stacks.broken, (fleet.stacks.broken,))
    fleet.stacks.broken = ""
    assert fleet.look(hours=SOON).alarm
    assert fleet.stacks.updates == []


def test_what_cannot_be_written_down_is_not_tried(fleet: Fleet, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise Refused("cannot write refresh.json in the bucket b: AccessDenied", remedy="")

    monkeypatch.setattr(fleet.world.bucket, "write_refresh", refuse)
    assert "AccessDenied" in fleet.look(hours=1).now
    assert fleet.stacks.updates == []


def test_nobody_is_replaced_if_somebody_has_deleted_what_was_tried(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    def missing(_: str) -> None:
        raise Missing("etcd/stacks/etcd/refresh.json")

    monkeypatch.setattr(fleet.world.bucket, "refresh", missing)
    (warning,) = texts(fleet.look(hours=1).warnings)
    assert warning.startswith("the bucket has no etcd/stacks/etcd/refresh.json: run etcd-resize repair")
    assert fleet.stacks.updates == []


def test_only_one_of_two_concurrent_reports_acts(fleet: Fleet, monkeypatch: pytest.MonkeyPatch) -> None:
    read = fleet.stacks.deployed
    size = [read]  # the report looks up the size of the stack first
    second: list[Activity] = []

    def deployed(name: str) -> Deployed:
        if size:
            return size.pop()(name)
        monkeypatch.undo()
        before = read(name)
        second.append(fleet.look())
        return before

    fleet.look()
    monkeypatch.setattr(fleet.stacks, "deployed", deployed)
    assert fleet.look(hours=1).now == "wait: another report has just looked after this"
    assert second[0].now.startswith("replace all members")
    assert fleet.stacks.updates == [{"AutomaticReplacement": "1-all"}]


# --- the conditions ---


def test_only_while_all_members_are_healthy(fleet: Fleet) -> None:
    etcd = fleet.world.etcd
    etcd.down.add(etcd.members[1].id)
    step = fleet.look(hours=1).now
    assert step == f"wait: {etcd.members[1].label} must be healthy before all members are replaced"
    etcd.down.clear()
    etcd.alarms = ("NOSPACE on etcd-1",)
    assert "etcd has raised the alarm NOSPACE" in fleet.look().now
    etcd.alarms = ()
    etcd.members.append(Member(7, "x", ("http://10.9.9.9:2380",), is_learner=True))
    assert "is still a learner" in fleet.look().now
    etcd.members.pop()
    etcd.connect(etcd.members[0].client_urls).remove(etcd.members[2])
    assert fleet.look().now == "wait: etcd-3 must be healthy before all members are replaced"
    assert (fleet.stacks.updates, fleet.world.bucket.refreshes) == ([], {})


def test_only_with_a_fresh_snapshot_and_while_nothing_else_is_done(fleet: Fleet) -> None:
    step = fleet.look(hours=1, snapshot_used=1.1).now
    assert step == "wait: the newest snapshot is too old to replace all members"
    assert (
        "a member that died comes before"
        in fleet.look(healing=Activity(Wait("patience", "etcd-2 is down"))).now
    )
    fleet.stacks.stack = replace(fleet.stacks.stack, status="UPDATE_IN_PROGRESS")
    assert fleet.look().now == "wait: the stack is being changed (UPDATE_IN_PROGRESS)"
    fleet.world.etcd.down |= {member.id for member in fleet.world.etcd.members}
    assert fleet.look().now.startswith("wait: no member answers")
    assert (fleet.stacks.updates, fleet.world.bucket.refreshes) == ([], {})


def test_a_stack_that_cannot_do_it_says_so_in_good_time(fleet: Fleet) -> None:
    fleet.stacks.stack = replace(fleet.stacks.stack, role="")
    (warning,) = texts(fleet.look(days=300).warnings)
    assert warning.endswith("run etcd-resize role, then change RefreshDays with etcd-resize deploy")
    assert fleet.look(hours=1).now == f"wait: {warning}"
    assert fleet.stacks.updates == []


@pytest.mark.parametrize(
    "settings",
    [
        {"EtcdVersion": " v3.6.17"},
        {"EtcdRelease": "https://a.example/etcd-v3.6.17-linux-arm64.tar.gz#sha256=00"},
    ],
)
def test_another_minor_version_of_etcd_is_left_to_a_person(fleet: Fleet, settings: dict[str, str]) -> None:
    fleet.parameters(**settings)
    assert "and the cluster runs 3.5.16: replace all members yourself" in fleet.look(hours=1).now
    assert fleet.stacks.updates == []
    fleet.parameters(**{name: text.replace("3.6.17", "3.5.36") for name, text in settings.items()})
    fleet.look()
    assert fleet.stacks.updates == [{"AutomaticReplacement": "1-all"}]


def test_without_an_answer_of_aws_nothing_is_done(fleet: Fleet) -> None:
    fleet.world.images.broken = "cannot read the SSM parameter /a, which is ImageId: AccessDenied: no"
    assert fleet.look(hours=1).now == fleet.world.images.broken
    assert fleet.stacks.updates == []


# --- the hour ---


@pytest.mark.parametrize("hour", ["Tue-02:00", "tue-2", "Tuesday 02", "Tuesday-2:00"])
def test_an_hour_of_the_week_lasts_an_hour_and_comes_every_week(hour: str) -> None:
    for week in (0, 7 * DAY, 100 * 7 * DAY):
        assert [is_hour(TUESDAY + week + off, hour) for off in (-1, 0, 3599, 3600)] == [
            False,
            True,
            True,
            False,
        ]
    assert not is_hour(TUESDAY + DAY, hour)


# --- the report ---


def test_the_report_says_how_old_each_image_is_and_which_is_newer(fleet: Fleet) -> None:
    report = examine(fleet.world.stack())
    assert report
    member = as_data(report)["members"][0]
    assert (member["image"], member["image_days"], member["newer_image"]) == (OLD, 40, NEW)
    label = fleet.world.etcd.members[0].label
    assert f"{label} has the image {OLD}, which is 40 days old, and {NEW} is newer" in as_text(report)
    fleet.world.images.current = OLD
    report = examine(fleet.world.stack())
    assert report
    assert f"{label} has the image {OLD}, which is 40 days old" in as_text(report)


def test_the_report_says_that_an_image_was_withdrawn(fleet: Fleet) -> None:
    fleet.world.images.dates[OLD] = None
    report = examine(fleet.world.stack())
    assert report
    label = fleet.world.etcd.members[0].label
    assert f"{label} has the image {OLD}, which its owner has withdrawn, and {NEW} is newer" in as_text(
        report
    )


def test_the_report_warns_if_no_new_member_could_boot(fleet: Fleet) -> None:
    """Otherwise, nobody would notice before a member died."""
    fleet.world.images.dates[NEW] = None
    report = examine(fleet.world.stack())
    assert report
    assert texts(report.warnings) == (
        f"new members would get the image {NEW}, which no longer exists: change ImageId",
    )


def test_the_report_says_why_it_knows_of_no_newer_image(fleet: Fleet) -> None:
    """EC2 says how old the members' images are, also if SSM gives no answer."""
    fleet.world.images.broken = "cannot read the SSM parameter /a, which is ImageId: AccessDenied: no"
    report = examine(fleet.world.stack())
    assert report
    assert (report.state, texts(report.warnings)) == ("healthy", (fleet.world.images.broken,))
    member = as_data(report)["members"][0]
    assert (member["image"], member["image_days"], member["newer_image"]) == (OLD, 40, "")


def test_a_failure_rings_the_alarm(fleet: Fleet) -> None:
    report = examine(fleet.world.stack())
    assert report
    for failed in (False, True):
        sent = alarming(as_metrics(replace(report, refreshing=Activity(alarm=failed))))
        assert ("RefreshFailed" in {metric.name for metric in sent}) is failed


def test_the_journal_forgets_nothing_of_a_try(fleet: Fleet) -> None:
    fleet.look(hours=1)
    instances = tuple(fleet.world.machines)
    assert fleet.world.bucket.refreshes == {PREFIX: Refresh(NEW, TUESDAY + 3600, instances)}
