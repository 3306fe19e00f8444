"""Test what a deletion saves, and when it must not terminate the members."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime
from typing import Any

import pytest

from etcd_resize.errors import Problem
from etcd_resize.model.aws.instances import MemberInstance
from etcd_resize.model.health.divergence import Divergence
from etcd_resize.model.health.report import (
    HealthReport,
    MemberFigures,
    ReportedFindings,
    ReportedMember,
    StoredMember,
)
from etcd_resize.model.records import RecoveryRecord
from etcd_resize.model.recovery.preview import RecoverySource
from etcd_resize.planning.deletion.last_snapshot import (
    DeletionEvidence,
    DeletionPlan,
    list_snapshot_candidates,
    plan_deletion,
)
from etcd_resize.planning.health.assessment import Assessment, assess_cluster

SNAPSHOT = RecoverySource("", "s3://bucket/hourly.db", 50)
SURVIVOR = "60 terminated terminated"


def assess(words: str, *, own: int = 9, problem: Problem | None = None, **report: Any) -> Assessment:
    """Assess a cluster that has one member for each word. The first ``own`` members belong to the stack.

    A number is the revision of a member that answers without a quorum, and ``?`` stands for an unknown one. The other
    words are ``serving``, ``silent``, ``crashed``, ``stopped`` and ``terminated``.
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
            figures[name] = MemberFigures(running=False) if word == "crashed" else MemberFigures()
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
    report = assess("40 terminated terminated crashed").report
    assessment = assess_cluster(replace(report, members=report.members[:3], abandoned=("etcd-4",)))
    assessment = replace(assessment, quorum=assess(SURVIVOR).quorum)
    assert find_refusal(assessment, saved=(SNAPSHOT,), seen_revisions={"10.0.0.4": 99}) == ""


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


# --- Refusals without a quorum ---


@pytest.mark.parametrize(
    ("members", "evidence", "refusal"),
    [
        pytest.param("60 stopped terminated", {}, "stopped", id="a stopped instance may be newer"),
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
