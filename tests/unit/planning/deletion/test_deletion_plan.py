"""Test what a deletion saves, and when it must not terminate the members."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime
from typing import Any

import pytest

from etcd_resize.errors import Problem
from etcd_resize.model.aws.instances import MemberInstance
from etcd_resize.model.data_verdict import GIVEN_UP, GONE, SAVED, Waiver
from etcd_resize.model.health.divergence import Divergence
from etcd_resize.model.health.report import (
    HealthReport,
    MemberFigures,
    ReportedFindings,
    ReportedMember,
    StoredMember,
)
from etcd_resize.model.identity import DesiredMember, Identity
from etcd_resize.model.instance_status import READY, REPLAY_FAILED, UNKNOWN, InstanceStatus
from etcd_resize.model.records import RecoveryRecord
from etcd_resize.model.recovery.preview import RecoverySource
from etcd_resize.planning.data_gate import DataCopy
from etcd_resize.planning.deletion.deletion_plan import (
    DeletionPlan,
    Upload,
    list_snapshot_candidates,
    plan_deletion,
)
from etcd_resize.planning.deletion.member_stop import are_revisions_final, choose_instances_to_stop
from etcd_resize.planning.deletion.stakes import (
    DeletionEvidence,
    DiskReading,
    describe_member,
    describe_unreadable_disk,
)
from etcd_resize.planning.health.assessment import Assessment, assess_cluster

SNAPSHOT = RecoverySource("", "s3://bucket/hourly.db", 50)
SURVIVOR = "60 terminated terminated"
FIGURES = {
    "crashed": MemberFigures(running=False, database_revision=10),
    "rebooted": MemberFigures(running=True, can_upload=True),
}


def assess(words: str, *, own: int = 9, problem: Problem | None = None, **report: Any) -> Assessment:
    """Assess a cluster that has one member for each word. The first ``own`` members belong to the stack.

    A number is the revision of a member that answers without a quorum, and ``?`` stands for an unknown one. The other
    words are ``serving``, ``silent``, ``stopped`` and ``terminated``. The agent of a ``crashed`` member has read an
    old revision, and only that of a ``rebooted`` one can upload its file.
    """
    listed, stored, instances, figures = [], [], [], {}
    for number, word in enumerate(words.split(), 1):
        name, address = f"etcd-{number}", f"10.0.0.{number}"
        listed.append(
            ReportedMember(
                str(number),
                name,
                f"http://{address}:2379",
                healthy=word == "serving",
                reachable=word.isdigit() or word in {"serving", "?"},
                revision=int(word) if word.isdigit() else None,
            )
        )
        if number <= own:
            stored.append(StoredMember(name, address, f"i-{number}"))
            state = word if word in {"stopped", "terminated"} else "running"
            instances.append(MemberInstance(name, address, f"i-{number}", state))
            figures[name] = FIGURES.get(word, MemberFigures())
    observed = HealthReport(
        has_quorum="serving" in words,
        members=tuple(listed),
        managed=tuple(stored),
        evidence=figures,
        findings=ReportedFindings(problems=(problem,) if problem else ()),
    )
    return assess_cluster(replace(observed, **report), instances)


def plan(assessment: Assessment | str, **evidence: Any) -> DeletionPlan:
    return plan_deletion(
        DeletionEvidence(assess(assessment) if isinstance(assessment, str) else assessment, **evidence)
    )


def find_refusal(assessment: Assessment | str, **evidence: Any) -> str:
    refusal = plan(assessment, **evidence).refusal
    return refusal.kind if refusal else ""


def describe_data(number: int, revision: int) -> RecoverySource:
    return RecoverySource(f"etcd-{number}", f"http://10.0.0.{number}:2379", revision)


# --- With a quorum ---


def test_quorum_provides_the_last_snapshot() -> None:
    assert plan("serving serving stopped") == DeletionPlan(takes_final_snapshot=True)


def test_unfinished_recovery_refuses_even_with_a_quorum() -> None:
    assert find_refusal(assess("serving serving serving", recovering=True)) == "refused"


@pytest.mark.parametrize("members", ["serving serving serving", SURVIVOR])
@pytest.mark.parametrize("kind", ["login", "password"])
def test_rejected_login_refuses(members: str, kind: Any) -> None:
    assert find_refusal(assess(members, problem=Problem(kind, "rejected"))) == kind


def test_certificate_problem_refuses_only_if_it_hides_all_members() -> None:
    problem = Problem("certificate", "it has expired")
    assert find_refusal(assess("serving serving serving", problem=problem)) == ""
    hidden = assess("crashed crashed crashed", problem=problem, members=())
    assert find_refusal(hidden, snapshots=(SNAPSHOT,)) == "certificate"
    other = assess("crashed crashed crashed", problem=Problem("disk", "it is full"), members=())
    assert find_refusal(other, snapshots=(SNAPSHOT,)) == ""


@pytest.mark.parametrize(
    ("members", "own", "refusal"),
    [
        ("serving serving serving serving", 3, "foreign"),
        ("serving serving serving silent", 3, ""),
        ("terminated serving serving", 1, ""),
    ],
)
def test_deletion_is_refused_if_serving_members_of_other_stacks_need_its_votes(
    members: str, own: int, refusal: str
) -> None:
    assert find_refusal(assess(members, own=own)) == refusal
    assert find_refusal(assess(members, own=own), destroys_user_data=False) == ""


def test_own_learner_is_no_threat_to_the_members_of_other_stacks() -> None:
    report = assess("serving serving serving", own=1).report
    members = (replace(report.members[0], learner=True), *report.members[1:])
    assert find_refusal(assess_cluster(replace(report, members=members))) == ""


# --- What is saved without a quorum ---


@pytest.mark.parametrize(
    ("members", "source"),
    [
        ("60 70 terminated terminated terminated", describe_data(2, 70)),
        ("50 terminated terminated", describe_data(1, 50)),
        ("40 terminated terminated", SNAPSHOT),
        ("crashed crashed crashed", SNAPSHOT),
    ],
)
def test_newest_data_is_saved_after_a_wait_for_the_quorum(members: str, source: RecoverySource) -> None:
    assert plan(members, snapshots=(SNAPSHOT,)) == DeletionPlan(waits_for_quorum=True, source=source)


def test_silent_member_is_no_source() -> None:
    assert plan("crashed terminated terminated").source is None


def test_snapshot_is_kept_although_its_revision_is_unknown() -> None:
    manual = replace(SNAPSHOT, revision=0)
    assert plan("crashed terminated terminated", snapshots=(manual,)).source == manual


def test_corrupt_member_is_no_source_and_its_newer_data_refuses() -> None:
    assessment = assess(SURVIVOR, problem=Problem("corrupt", "its data differs", member="1"))
    assert plan(assessment, snapshots=(SNAPSHOT,)).source == SNAPSHOT
    assert find_refusal(assessment, snapshots=(SNAPSHOT,)) == "snapshot"


def test_function_that_saves_nothing_must_not_give_up_newer_data() -> None:
    assert find_refusal(SURVIVOR, snapshots=(SNAPSHOT,), saves_without_quorum=False) == "snapshot"


@pytest.mark.parametrize(("snapshot", "refusal"), [("", "split"), ("s3://bucket/last-split.db", "")])
def test_diverged_member_is_no_source_and_must_be_saved_separately(snapshot: str, refusal: str) -> None:
    assessment = assess(SURVIVOR, divergences=(Divergence("etcd-1", "i-1", "split", snapshot=snapshot),))
    assert plan(assessment, snapshots=(SNAPSHOT,)).source == SNAPSHOT
    assert find_refusal(assessment, snapshots=(SNAPSHOT,)) == refusal


def test_revision_of_an_abandoned_member_does_not_count() -> None:
    report = assess("40 40 40 crashed").report
    assessment = assess_cluster(replace(report, members=report.members[:3], abandoned=("etcd-4",)))
    assessment = replace(assessment, quorum=assess(SURVIVOR).quorum)
    evidence = {"saved": (SNAPSHOT,), "seen_revisions": {"10.0.0.4": 99}}
    assert find_refusal(assessment, **evidence, earlier_waivers={"i-4": Waiver("i-4", GIVEN_UP)}) == ""
    assert find_refusal(assessment, **evidence) == "snapshot"


def test_member_that_fails_is_tried_once_and_then_refuses() -> None:
    failed = plan(SURVIVOR, snapshots=(SNAPSHOT,), failures=(replace(describe_data(1, 60), problem="EIO"),))
    assert failed.source == SNAPSHOT
    assert "EIO" in str(failed.refusal)


def test_saved_revision_is_not_saved_again_and_permits_the_termination() -> None:
    saved = (SNAPSHOT, describe_data(1, 60))
    assert plan("60 60 terminated terminated terminated", saved=saved) == DeletionPlan(waits_for_quorum=True)


def test_member_that_moves_on_after_it_was_saved_refuses() -> None:
    moved_on = plan("61 terminated terminated", saved=(describe_data(1, 60),))
    assert moved_on.source is None
    assert moved_on.refusal


# --- What the agents save ---


def test_verdict_has_a_reason_for_each_instance() -> None:
    verdict = plan("60 40 terminated terminated terminated", snapshots=(SNAPSHOT,)).verdict
    reasons = [(waiver.key, waiver.reason) for waiver in verdict.waivers]
    assert reasons == [("i-1", SAVED), ("i-2", SAVED), ("i-3", GONE), ("i-4", GONE), ("i-5", GONE)]


def test_quorum_covers_a_silent_member_without_an_upload() -> None:
    covered = plan("serving serving serving rebooted silent")
    assert (covered.uploads, covered.refusal) == ((), None)
    assert covered.verdict.list_waived(SAVED) == ("i-1", "i-2", "i-3", "i-4", "i-5")


@pytest.mark.parametrize(("member", "refusal"), [("rebooted", ""), ("silent", "split"), ("stopped", "split")])
def test_quorum_does_not_cover_a_diverged_member(member: str, refusal: str) -> None:
    assessment = assess(f"serving serving {member}", divergences=(Divergence("etcd-3", "i-3", "ahead"),))
    assert find_refusal(assessment) == refusal
    assert plan(assessment).uploads == (() if refusal else (Upload("etcd-3", "i-3", 0, is_split=True),))


def test_quorum_does_not_cover_a_silent_member_while_the_divergences_are_unknown() -> None:
    assert find_refusal("serving serving silent", observation_problem="SlowDown") == "unknown"
    assert find_refusal("serving serving serving", observation_problem="SlowDown") == ""


@pytest.mark.parametrize(
    ("disk", "uploads", "refusal"),
    [
        (None, [0], ""),
        (DiskReading(50), [], ""),
        (DiskReading(60), [60], ""),
        (DiskReading(60, is_uploaded=True), [], ""),
        (DiskReading(60, problem="curl failed"), [], "snapshot"),
        (DiskReading(problem="it cannot be read"), [], "snapshot"),
        (DiskReading(is_damaged=True, problem="it is damaged"), [], ""),
        (DiskReading(is_empty=True), [], ""),
    ],
)
def test_rebooted_survivor_is_read_and_uploaded_if_it_is_newer(
    disk: DiskReading | None, uploads: list[int], refusal: str
) -> None:
    evidence = {"saved": (SNAPSHOT,), "disks": {"i-1": disk} if disk else {}}
    assert [
        upload.revision for upload in plan("rebooted terminated terminated", **evidence).uploads
    ] == uploads
    assert find_refusal("rebooted terminated terminated", **evidence) == refusal


def test_file_of_a_member_that_may_serve_is_not_uploaded() -> None:
    hidden = plan("rebooted rebooted rebooted", saved=(SNAPSHOT,), disks={"i-1": DiskReading(50)})
    assert (hidden.uploads, hidden.verdict.waivers) == ((), ())


@pytest.mark.parametrize(("seconds", "refusal"), [(100, "starting"), (500, "")])
def test_revision_counts_only_once_etcd_has_had_time_for_its_log(seconds: int, refusal: str) -> None:
    figures = {"etcd-1": replace(FIGURES["rebooted"], activating_seconds=seconds)}
    assessment = assess("rebooted terminated terminated", evidence=figures, snapshot_size=2 * 1024**3)
    assert find_refusal(assessment, saved=(SNAPSHOT,), disks={"i-1": DiskReading(50)}) == refusal


@pytest.mark.parametrize(("error", "uploads"), [("", []), ("panic: freepages", ["i-2"])])
def test_file_that_etcd_has_failed_on_covers_no_other_member(error: str, uploads: list[str]) -> None:
    figures = {"etcd-1": replace(FIGURES["rebooted"], fatal_error=error), "etcd-2": FIGURES["rebooted"]}
    assessment = assess("rebooted rebooted terminated terminated terminated", evidence=figures)
    disks = {"i-1": DiskReading(70, is_uploaded=True), "i-2": DiskReading(60)}
    assert [upload.instance for upload in plan(assessment, disks=disks).uploads] == uploads


@pytest.mark.parametrize(
    ("snapshot", "refusal"),
    [
        (RecoverySource("", "s3://bucket/new.db", 70, problem="SlowDown"), "snapshot"),
        (RecoverySource("", "s3://bucket/new.db", problem="its key is disabled"), "snapshot"),
        (RecoverySource("", "s3://bucket/new.db", 70, problem="it is damaged", is_damaged=True), ""),
        (RecoverySource("", "s3://bucket/old.db", 50, problem="SlowDown"), ""),
    ],
)
def test_snapshot_is_passed_over_only_if_it_is_damaged_or_no_newer(
    snapshot: RecoverySource, refusal: str
) -> None:
    assert find_refusal("terminated", saved=(SNAPSHOT,), failures=(snapshot,)) == refusal


# --- Refusals without a quorum ---


@pytest.mark.parametrize(
    ("members", "evidence", "refusal"),
    [
        pytest.param("60 stopped terminated", {}, "stopped", id="a stopped instance may be newer"),
        pytest.param("60 silent terminated terminated terminated", {}, "snapshot", id="silence is no reason"),
        pytest.param("60 silent silent", {}, "quorum", id="the silent members may serve"),
        pytest.param("? terminated terminated", {}, "snapshot", id="an unknown revision may be newer"),
        pytest.param(SURVIVOR, {"ec2_problem": "timeout"}, "unknown", id="EC2 is silent"),
        pytest.param(SURVIVOR, {"observation_problem": "timeout"}, "unknown", id="the proxy is silent"),
        pytest.param("terminated", {"ec2_problem": "timeout"}, "unknown", id="an earlier answer of EC2"),
        pytest.param(
            "crashed", {"seen_revisions": {"10.0.0.1": 51}}, "snapshot", id="it has just been newer"
        ),
        pytest.param("crashed", {"seen_revisions": {"10.0.0.1": 50}}, "", id="it has just been as new"),
        pytest.param("crashed terminated", {"seen_revisions": {"10.0.0.2": 51}}, "", id="its data is gone"),
        pytest.param("crashed", {"snapshots": ()}, "snapshot", id="it has the only copy"),
    ],
)
def test_members_are_terminated_only_if_no_newer_data_may_exist(
    members: str, evidence: dict[str, Any], refusal: str
) -> None:
    assert find_refusal(members, **{"snapshots": (SNAPSHOT,), **evidence}) == refusal


def test_elected_leader_may_only_be_too_slow_for_the_functions() -> None:
    assert find_refusal("60 60 60") == ""
    assert find_refusal(assess("60 60 60", elected="1")) == "quorum"


def test_instance_that_has_lost_its_data_has_no_last_copy() -> None:
    assert find_refusal(assess("silent", evidence={"etcd-1": MemberFigures(data_lost=True)})) == ""


@pytest.mark.parametrize(
    ("assessment", "evidence"),
    [
        pytest.param({"words": "terminated terminated terminated"}, {}, id="no instance is left"),
        pytest.param({"words": "terminated silent silent", "own": 1}, {}, id="no own instance is left"),
        pytest.param(
            {"words": "silent silent silent"}, {"destroys_user_data": False}, id="a failed creation"
        ),
    ],
)
def test_deletion_without_data_at_stake_neither_waits_nor_refuses(
    assessment: dict[str, Any], evidence: dict[str, Any]
) -> None:
    assert plan(assess(**assessment), **evidence) == DeletionPlan()


def test_data_that_an_earlier_attempt_has_saved_counts_unless_a_recovery_has_discarded_it() -> None:
    uris = [
        "last-partial-20270101T000000Z-r10-etcd-1.db",
        "20270103T000000Z-manual.db",
        "last-20270104T000000Z-r30-etcd-1.db",
        "last-partial-20270105T000000Z-r40-etcd-1.db",
    ]
    recovery = RecoveryRecord(1, started_at=datetime(2027, 1, 2, tzinfo=UTC).timestamp())
    assert list_snapshot_candidates(uris, recovery) == [uris[3], uris[2]]


# --- The facts for the data gate ---

GIVEN_UP_EARLIER = {"earlier_waivers": {"i-1": Waiver("i-1", GIVEN_UP)}}
WAITING = RecoveryRecord(1, started_at=50.0)


def describe_first(assessment: Assessment | str, **evidence: Any) -> DataCopy:
    assessment = assess(assessment) if isinstance(assessment, str) else assessment
    copy = describe_member(DeletionEvidence(assessment, **evidence), assessment.members[0])
    return replace(copy, earlier_waiver=None, problem="")


@pytest.mark.parametrize(
    ("members", "evidence", "facts"),
    [
        ("terminated", {}, {"is_gone": True}),
        ("terminated", {"ec2_problem": "denied"}, {}),
        ("stopped", {}, {"is_stopped": True}),
        (SURVIVOR, {}, {"revision": 60}),
        (SURVIVOR, {"ec2_problem": "denied"}, {}),
        (SURVIVOR, {"observation_problem": "throttled"}, {}),
        ("60 silent silent", {}, {}),
        (SURVIVOR, {"destroys_user_data": False}, {"revision": 60, "is_unused_or_shared": True}),
        (SURVIVOR, {"disks": {"i-1": DiskReading(is_empty=True)}}, {"revision": 60, "is_gone": True}),
        (SURVIVOR, {"disks": {"i-1": DiskReading(is_damaged=True)}}, {"revision": 60, "is_damaged": True}),
        (SURVIVOR, {"disks": {"i-1": DiskReading(60, is_uploaded=True)}}, {"revision": 60, "is_saved": True}),
        (SURVIVOR, {"disks": {"i-1": DiskReading(59, is_uploaded=True)}}, {"revision": 60}),
        (SURVIVOR, {"disks": {"i-1": DiskReading(61)}}, {"revision": 61}),
        (SURVIVOR, {"seen_revisions": {"10.0.0.1": 61}, "saved": (describe_data(1, 60),)}, {"revision": 61}),
        (SURVIVOR, {"saved": (describe_data(1, 60),)}, {"revision": 60, "is_saved": True}),
        (SURVIVOR, {"saved": (describe_data(2, 60),)}, {"revision": 60}),
        ("silent terminated terminated", {"seen_revisions": {"10.0.0.1": 61}}, {}),
        ("silent", GIVEN_UP_EARLIER, {}),
        ("silent", {"replacing_recovery": WAITING}, {}),
        ("silent", {"replacing_recovery": WAITING, **GIVEN_UP_EARLIER}, {"may_have_later_writes": True}),
        ("stopped", {"replacing_recovery": WAITING, **GIVEN_UP_EARLIER}, {"is_stopped": True}),
    ],
)
def test_each_fact_needs_its_evidence(members: str, evidence: dict[str, Any], facts: dict[str, Any]) -> None:
    assert describe_first(members, **evidence) == DataCopy("i-1", "etcd-1", **facts)


def test_start_since_the_recovery_shows_that_a_stopped_instance_may_have_served() -> None:
    assessment = assess("stopped")
    (member,) = assessment.members
    member = replace(member, instance=replace(member.instance, launched_at=51.0))

    copy = describe_first(
        replace(assessment, members=(member,)), replacing_recovery=WAITING, **GIVEN_UP_EARLIER
    )

    assert copy.may_have_later_writes


@pytest.mark.parametrize("is_uploaded", [False, True])
def test_abandoned_member_is_saved_only_by_its_own_file(*, is_uploaded: bool) -> None:
    assessment = assess("silent")
    assessment = replace(assessment, members=(replace(assessment.members[0], is_abandoned=True),))
    copy = describe_first(assessment, disks={"i-1": DiskReading(60, is_uploaded=is_uploaded)})
    assert copy == DataCopy("i-1", "etcd-1", is_diverged=True, is_saved=is_uploaded)


@pytest.mark.parametrize(
    ("status", "is_empty", "is_damaged"),
    [
        (InstanceStatus(READY), True, False),
        (InstanceStatus(UNKNOWN), False, False),
        (InstanceStatus(READY, joined=True), False, False),
        (InstanceStatus(READY, stopped=True), False, False),
        (InstanceStatus(READY, fatal_error="input/output error"), False, False),
        (InstanceStatus(READY, joined=True, fatal_error="invalid database"), False, True),
    ],
)
def test_disk_without_a_revision_is_empty_or_damaged_only_with_evidence(
    status: InstanceStatus, *, is_empty: bool, is_damaged: bool
) -> None:
    reading = describe_unreadable_disk(status)
    assert (reading.is_empty, reading.is_damaged) == (is_empty, is_damaged)


@pytest.mark.parametrize(
    ("members", "instances"),
    [("serving serving silent", ("i-1", "i-2")), ("serving silent silent", ("i-1", "i-2", "i-3"))],
)
def test_members_that_keep_running_are_too_few_for_a_quorum(members: str, instances: tuple[str, ...]) -> None:
    """A member that the functions cannot reach may still serve clients."""
    assert choose_instances_to_stop(DeletionEvidence(assess(members))) == instances


def test_corrupt_member_does_not_provide_the_last_snapshot() -> None:
    assessment = assess("serving serving serving", problem=Problem("corrupt", "", member="3"))
    assert choose_instances_to_stop(DeletionEvidence(assessment)) == ("i-1", "i-2")


def test_revision_is_not_final_if_the_log_could_not_be_replayed() -> None:
    member = DesiredMember(Identity("etcd", "etcd-1", "10.0.0.1"), "i-1")
    stopped = InstanceStatus(stopped=True, revision=7)

    assert are_revisions_final({member: stopped})
    assert not are_revisions_final({member: replace(stopped, replay=REPLAY_FAILED)})
