"""Test which DNS records ``status`` reports, and which ones ``repair`` changes."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from unittest.mock import Mock

import pytest

from etcd_resize.model.dns import MemberNames
from etcd_resize.model.health.report import HealthReport, ReportedMember, StoredMember
from etcd_resize.planning.network.dns import RecordChanges, build_dns_records
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.network import dns_records
from etcd_resize_cli.repair import workflow
from tests.support.account.fake_account import FakeAccount

DOMAIN = "etcd.internal"
STACK = Stack("etcd", "id", "UPDATE_COMPLETE", {}, {"HostedZoneId": "Z1", "Domain": DOMAIN})
FIRST, SECOND, THIRD = (
    MemberNames("Z1", DOMAIN, f"etcd-{number}", "blue", f"10.0.0.{number}") for number in (1, 2, 3)
)
OTHER_SECOND = replace(SECOND, marker="green", address="10.0.0.12")
STRANDED = (replace(FIRST, marker="green", address="10.0.0.11"), OTHER_SECOND)
"""The voters after a rollback that could not bring the stack's members back."""


def build_report(*voters: MemberNames) -> HealthReport:
    members = tuple(
        ReportedMember(name=voter.name, endpoint=f"https://{voter.address}:2379") for voter in voters
    )
    return HealthReport(has_quorum=True, members=members)


def plan_changes(
    published: Iterable[MemberNames], report: HealthReport, names: str = "Z1/…"
) -> RecordChanges:
    """Compare the records of the published members with a stack that has the first two members."""
    member_stacks = [
        Stack(
            "", "", "", {"Colour": "blue"}, {"Listed": f"{member.name}@{member.address}/i-1", "Names": names}
        )
        for member in (FIRST, SECOND)
    ]
    records = [record for member in published for record in build_dns_records(member, tls=True)]
    return dns_records.build_domain_records(STACK, member_stacks, records).plan_changes(report)


def describe(changes: RecordChanges) -> str:
    return "; ".join(problem.text for problem in dns_records.describe_problems(changes))


@pytest.mark.parametrize(
    "report", [build_report(FIRST, SECOND), HealthReport()], ids=["known", "unknown voters"]
)
def test_wrong_address_is_named(report: HealthReport) -> None:
    changes = plan_changes([FIRST, replace(SECOND, address="10.0.0.250")], report)
    assert describe(changes).endswith(
        "They should be etcd-2.etcd.internal → 10.0.0.2, etcd.internal → 10.0.0.2"
    )


def test_records_of_another_stack_are_left_alone() -> None:
    assert describe(plan_changes([FIRST, SECOND, THIRD], build_report(FIRST, SECOND))) == ""


@pytest.mark.parametrize("leftover", [THIRD, OTHER_SECOND], ids=["shrink", "replacement"])
def test_records_of_a_removed_member_are_deleted_only_if_the_voters_are_known(leftover: MemberNames) -> None:
    report = replace(build_report(FIRST, SECOND), dns_names=(THIRD,))
    changes = plan_changes([FIRST, SECOND, leftover], report)
    assert changes.obsolete == tuple(build_dns_records(leftover, tls=True))
    assert f"etcd.internal → {leftover.address})" in describe(changes)
    assert describe(plan_changes([FIRST, SECOND, leftover], replace(report, members=()))) == ""


def test_predecessor_that_still_votes_after_a_failed_update_keeps_its_records() -> None:
    report = build_report(FIRST, SECOND, OTHER_SECOND)
    assert describe(plan_changes([FIRST, SECOND, OTHER_SECOND], report)) == ""


@pytest.mark.parametrize(
    "report",
    [
        replace(build_report(*STRANDED), dns_names=STRANDED),
        replace(build_report(*STRANDED), has_quorum=False),
        HealthReport(managed=tuple(StoredMember(member.name, member.address, "") for member in STRANDED)),
    ],
    ids=["quorum", "no quorum", "no answer"],
)
def test_members_that_have_not_rejoined_in_a_rollback_are_not_published(report: HealthReport) -> None:
    assert describe(plan_changes(STRANDED, report)) == ""


@pytest.mark.parametrize("has_successor_joined", [False, True])
def test_records_lead_to_a_voter_if_two_members_have_the_same_set_identifier(
    *, has_successor_joined: bool
) -> None:
    """The member that replaces a stranded voter gets the same marker, because the rollback has reverted it."""
    stranded = replace(SECOND, address="10.0.0.22")
    voter, other = (SECOND, stranded) if has_successor_joined else (stranded, SECOND)
    report = replace(build_report(FIRST, voter), dns_names=(stranded, FIRST, SECOND))
    assert describe(plan_changes([FIRST, voter], report)) == ""
    changes = plan_changes([FIRST, other], report)
    assert (changes.wrong, changes.obsolete) == (tuple(build_dns_records(voter, tls=True)[:2]), ())


@pytest.mark.parametrize(
    "report", [build_report(FIRST), HealthReport(abandoned=("etcd-2",)), HealthReport(recovering=True)]
)
def test_member_that_a_recovery_has_left_out_is_not_published_again(report: HealthReport) -> None:
    assert describe(plan_changes([FIRST], report)) == ""


def test_records_that_no_update_would_publish_again_are_never_withdrawn() -> None:
    assert describe(plan_changes([FIRST, SECOND, OTHER_SECOND], build_report(FIRST), names="none")) == ""


@pytest.mark.parametrize(("status", "calls"), [("UPDATE_COMPLETE", 1), ("UPDATE_IN_PROGRESS", 0)])
def test_repair_leaves_dns_alone_if_an_update_has_begun_since_the_confirmation(
    account: FakeAccount, status: str, calls: int
) -> None:
    operations = Mock(account=account.connect(), stack=Mock(id="etcd"))
    operations.observe_cluster().dns_changes = plan_changes([FIRST], build_report(FIRST, SECOND))
    account.cloudformation.add_stack(status=status, outputs={**STACK.outputs})
    workflow.RepairWorkflow(operations)._correct_dns_records()
    assert len(account.list_requests("change_resource_record_sets")) == calls
