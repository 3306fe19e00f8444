"""Test the decisions that need no AWS: parameter parsing, upgrade steps, and the health summary."""

from __future__ import annotations

import pytest

from etcd_resize_cli.access import connection
from etcd_resize_cli.cloud import stacks
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.deployment import parameters, release_template, versions
from etcd_resize_cli.diagnosis import summary
from etcd_resize_cli.diagnosis.findings import MemberInstance, Situation, diagnose_problems
from etcd_resize_cli.diagnosis.report_problems import parse_report_problems
from etcd_resize_cli.errors import CommandError

PARAMETER_TYPES = {
    "ClusterSize": "Number",
    "SubnetIds": "List<AWS::EC2::Subnet::Id>",
    "RouteTableIds": "CommaDelimitedList",
    "SnapshotRate": "String",
    "VpcId": "AWS::EC2::VPC::Id",
}
HEALTHY_MEMBER = {
    "problem": "",
    "read_seconds": 0.002,
    "id": "8e4a9d1c2c6f1b7d",
    "name": "etcd-1",
    "healthy": True,
    "leader": True,
    "learner": False,
    "version": "3.6.17",
    "db_size": 52_428_800,
    "quota_used": 0.025,
    "image_days": 12.4,
    "endpoint": "https://10.0.0.5:2379",
}


@pytest.mark.parametrize(
    ("words", "values"),
    [
        (["ClusterSize=3"], {"ClusterSize": "3"}),
        (["SubnetIds=subnet-1, subnet-2"], {"SubnetIds": "subnet-1,subnet-2"}),
        (["SubnetIds=subnet-1,", "subnet-2", "VpcId=vpc-1"], {"SubnetIds": "subnet-1,subnet-2", "VpcId": "vpc-1"}),
        (["SubnetIds=subnet-1", ",subnet-2"], {"SubnetIds": "subnet-1,subnet-2"}),
        (["SubnetIds=“subnet-1”\u00a0; 'subnet-2'"], {"SubnetIds": "subnet-1,subnet-2"}),
        (["VpcId = vpc-1 "], {"VpcId": "vpc-1"}),
        (["RouteTableIds="], {"RouteTableIds": ""}),
        (["SnapshotRate=cron(0 3 * * ? *)"], {"SnapshotRate": "cron(0 3 * * ? *)"}),
    ],
)  # fmt: skip
def test_parameter_values_are_normalized(words: list[str], values: dict[str, str]) -> None:
    assert parameters.parse_assignments(words, PARAMETER_TYPES) == values


def test_invalid_value_is_refused_with_list_of_allowed_values() -> None:
    parameters.check_allowed_values(
        {"ClusterSize": "5", "Tls": "on", "VpcId": "vpc-1"}, release_template.get_allowed_values()
    )
    with pytest.raises(CommandError, match=r"^ClusterSize must be one of 1, 2, 3, 4, 5, 6, 7, and not '9'$"):
        parameters.check_allowed_values({"ClusterSize": "9"}, release_template.get_allowed_values())


def test_all_parameter_errors_are_reported_with_suggestions() -> None:
    with pytest.raises(CommandError) as refused:
        parameters.parse_assignments(
            ["ClusterSice=3", "vpcid=vpc-1", "Colour=red", "VpcId", "ClusterSize=1", "ClusterSize=2"],
            PARAMETER_TYPES,
        )
    assert str(refused.value).split("; ") == [
        "there is no parameter ClusterSice: do you mean ClusterSize?",
        "there is no parameter vpcid: do you mean VpcId?",
        "there is no parameter Colour",
        "'VpcId' has no value: type NAME=VALUE, like ClusterSize=3",
        "ClusterSize is there twice",
    ]


@pytest.mark.parametrize(
    ("current", "targets", "way"),
    [
        ("3.5.16", ["3.7.4"], ["3.5.36", "3.6.17", "3.7.4"]),
        ("3.6.17", ["v3.7.4"], ["3.7.4"]),
        ("3.6.17", ["3.6.17#sha256=aa", "3.7.4#sha256=bb"], ["3.7.4#sha256=bb"]),
        ("3.5.36", ["3.6.17#sha256=aa", "3.7.4#sha256=bb"], ["3.6.17#sha256=aa", "3.7.4#sha256=bb"]),
        ("3.7.4", ["3.7.4"], []),
    ],
)
def test_upgrade_includes_all_required_intermediate_versions(
    current: str, targets: list[str], way: list[str]
) -> None:
    assert [version.removeprefix("v") for version in versions.plan_upgrade_steps(current, targets)] == way


@pytest.mark.parametrize(
    ("current", "target", "reason"),
    [
        ("3.7.4", "3.6.17", "etcd 3.6.17 is older than the cluster's 3.7.4"),
        ("3.6.17", "3.7", "'3.7' must be a whole release, like 3.7.4"),
        ("", "3.7.4", "the version of the cluster is not known"),
    ],
)
def test_impossible_upgrade_is_refused_with_reason(current: str, target: str, reason: str) -> None:
    with pytest.raises(CommandError, match=reason):
        versions.plan_upgrade_steps(current, [target])


def build_health_report(
    state: str, *members: dict[str, object], problems: tuple[str, ...] = ()
) -> summary.HealthReport:
    return {"state": state, "wanted": 3, "members": members, "problems": problems, "warnings": []}


def test_headline_states_cluster_health() -> None:
    unreachable = HEALTHY_MEMBER | {"name": "etcd-2", "healthy": False, "leader": False, "version": ""}
    assert (
        summary.format_headline(
            "etcd", build_health_report("healthy", HEALTHY_MEMBER, HEALTHY_MEMBER, HEALTHY_MEMBER)
        )
        == "etcd is fine: 3 of 3 members are healthy."
    )
    shared_cluster_report = build_health_report("healthy", *5 * [HEALTHY_MEMBER])
    assert (
        summary.format_headline("etcd", shared_cluster_report) == "etcd is fine: 5 of 5 members are healthy."
    )
    assert summary.format_headline(
        "etcd", build_health_report("degraded", HEALTHY_MEMBER, HEALTHY_MEMBER, unreachable)
    ).startswith("etcd works, but")
    assert summary.format_headline(
        "etcd", build_health_report("unavailable", HEALTHY_MEMBER, unreachable, unreachable)
    ).startswith("etcd does not work")
    assert summary.format_headline("etcd", {"text": ["it cannot be read"]}) == "etcd has no health report."


def test_joining_or_leaving_members_are_no_problem_during_stack_update() -> None:
    joining_problems = ("etcd-2 (7e04ec5c02d80128) is in the cluster, and no stack knows it",)
    changing = summary.drop_transient_problems(
        {
            **build_health_report("degraded", HEALTHY_MEMBER, HEALTHY_MEMBER, problems=joining_problems),
            "wanted": 1,
        }
    )
    assert summary.format_headline("etcd", changing) == "etcd is fine: 2 of 2 members are healthy."
    assert diagnose_problems(Situation(changing, status="UPDATE_IN_PROGRESS")) == []
    dead_member_problems = (*joining_problems, "etcd-3 (8e4a9d1c2c6f1b7d): cannot be reached")
    changing = summary.drop_transient_problems(
        build_health_report("degraded", HEALTHY_MEMBER, HEALTHY_MEMBER, problems=dead_member_problems)
    )
    assert not summary.is_cluster_healthy(changing)
    assert [problem.text for problem in parse_report_problems(changing, "problems")] == [
        dead_member_problems[1]
    ]
    assert not summary.is_cluster_healthy(
        summary.drop_transient_problems(
            build_health_report("unavailable", HEALTHY_MEMBER, problems=joining_problems)
        )
    )


def test_joining_member_is_no_problem_and_is_named_after_its_instance() -> None:
    joining = HEALTHY_MEMBER | {
        "id": "81f77957aa4d7974",
        "name": "",
        "version": "",
        "endpoint": "https://10.0.0.6:2380",
        "healthy": False,
        "leader": False,
        "learner": True,
    }
    unstarted = "https://10.0.0.6:2380 (81f77957aa4d7974): it has not started"
    changing = summary.drop_transient_problems(
        build_health_report("degraded", HEALTHY_MEMBER, joining, problems=(unstarted,))
    )
    assert summary.format_headline("etcd", changing) == "etcd is fine: 1 of 2 members are healthy."
    instances = [
        MemberInstance("etcd-1", "10.0.0.5", "i-1", "running"),
        MemberInstance("etcd-2", "10.0.0.6", "i-2", "running"),
    ]
    assert {line.split()[0] for line in summary.format_member_table(changing, instances)} == {
        "member",
        "etcd-1",
        "etcd-2",
    }


@pytest.mark.parametrize("outputs", [{}, {"Outdated": "none"}, {"Outdated": "etcd-1 (InstanceType)"}])
def test_status_lists_members_with_outdated_settings(outputs: dict[str, str]) -> None:
    assert summary.format_outdated_members_notice(outputs).endswith(
        "replace --all: etcd-1 (InstanceType)"
    ) == ("etcd-1 (InstanceType)" in outputs.values())


def test_deletion_that_the_function_would_refuse_is_refused_before_confirmation() -> None:
    assert "etcd-resize repair" in summary.find_last_snapshot_obstacle(
        {**build_health_report("degraded"), "recovering": True}, []
    )
    assert "etcd-resize restart etcd-2" in summary.find_last_snapshot_obstacle(
        build_health_report("unavailable"), ["etcd-2"]
    )
    assert not summary.find_last_snapshot_obstacle(build_health_report("degraded"), ["etcd-2"])
    assert not summary.find_last_snapshot_obstacle(build_health_report("unavailable"), [])


def test_deleting_unavailable_cluster_warns_that_no_final_snapshot_is_taken() -> None:
    """The instances may only be stopped, and still have the data."""
    assert summary.describe_bucket_after_deletion(
        build_health_report("degraded")
    ) == summary.describe_bucket_after_deletion({})
    assert summary.describe_bucket_after_deletion({}).startswith(
        "stays, and gets a last snapshot. No client is stopped"
    )
    assert "no last snapshot, because the cluster does not answer" in summary.describe_bucket_after_deletion(
        build_health_report("unavailable")
    )


def test_member_table_shows_instances_with_and_without_a_member() -> None:
    instances = [
        MemberInstance("etcd-1", "10.0.0.5", "i-1", "running"),
        MemberInstance("etcd-2", "10.0.0.6", "i-2", "stopped"),
    ]
    heading, first, second = summary.format_member_table(
        build_health_report("degraded", HEALTHY_MEMBER), instances
    )
    assert heading.split() == ["member", "etcd", "database", "image", "address", "instance"]
    assert first.split() == [
        "etcd-1",
        "leader",
        "3.6.17",
        "50",
        "MiB,",
        "2%",
        "12",
        "days",
        "10.0.0.5",
        "i-1",
    ]
    assert second.split() == ["etcd-2", "NO", "MEMBER", "10.0.0.6", "i-2", "stopped"]


def test_the_table_of_members_fits_into_80_columns() -> None:
    instance = MemberInstance("etcd-1", "10.0.128.113", "i-0123456789abcdef0", "running")
    member = HEALTHY_MEMBER | {"endpoint": "https://10.0.128.113:2379"}
    assert (
        max(map(len, summary.format_member_table(build_health_report("healthy", member), [instance]))) <= 80
    )


@pytest.mark.parametrize(
    ("changes", "shown"),
    [
        ({"newer_image": ""}, "12 days"),
        ({"newer_image": "ami-0aaaaaaaaaaaaaaaa"}, "12 days, newer exists"),
        ({"newer_image": "ami-0aaaaaaaaaaaaaaaa", "image_days": None}, "withdrawn, newer exists"),
        ({"newer_image": "", "image_days": None}, "?"),
    ],
)
def test_member_table_shows_image_age_and_whether_a_newer_image_exists(
    changes: dict[str, object], shown: str
) -> None:
    heading, line = summary.format_member_table(
        build_health_report("healthy", {**HEALTHY_MEMBER, **changes}), []
    )
    assert line[heading.index("image") : heading.index("address")].strip() == shown


def test_a_healthy_member_is_only_restarted_if_the_others_have_a_quorum() -> None:
    second_member = HEALTHY_MEMBER | {"name": "etcd-2"}
    dead = HEALTHY_MEMBER | {"name": "etcd-3", "healthy": False}
    assert summary.can_restart_safely(
        build_health_report("healthy", HEALTHY_MEMBER, second_member, HEALTHY_MEMBER | {"name": "etcd-3"}),
        "etcd-1",
    )
    assert not summary.can_restart_safely(
        build_health_report("degraded", HEALTHY_MEMBER, second_member, dead), "etcd-1"
    )
    assert summary.can_restart_safely(
        build_health_report("degraded", HEALTHY_MEMBER, second_member, dead), "etcd-3"
    )
    assert summary.can_restart_safely({"text": ["no report"]}, "etcd-1"), "that is when it is needed most"


def test_unhealthy_voters_are_listed_without_learners() -> None:
    down = HEALTHY_MEMBER | {"name": "etcd-2", "healthy": False}
    learner = HEALTHY_MEMBER | {"name": "etcd-3", "healthy": False, "learner": True}
    assert summary.list_unhealthy_voters(build_health_report("degraded", HEALTHY_MEMBER, down, learner)) == [
        "etcd-2"
    ]
    assert summary.list_unhealthy_voters({"text": ["no report"]}) == []


@pytest.mark.parametrize(("after", "warned"), [(2, True), (3, False), (4, True), (5, False)])
def test_even_size_warns_that_fault_tolerance_does_not_improve(after: int, warned: bool) -> None:  # noqa: FBT001
    assert (f"survive no more losses than {after - 1}." in summary.describe_resize(1, after)) == warned


@pytest.mark.parametrize(
    "status", ["UPDATE_IN_PROGRESS", "UPDATE_ROLLBACK_IN_PROGRESS", "CREATE_IN_PROGRESS"]
)
def test_command_asks_to_wait_while_stack_operation_is_in_progress(status: str) -> None:
    with pytest.raises(CommandError, match=f"{status}. Run this again when etcd-resize status"):
        stacks.require_updatable(stacks.Stack("etcd", "arn:stack", status, {}, {}))
    updated = stacks.Stack("etcd", "arn:stack", "UPDATE_COMPLETE", {}, {})
    assert stacks.require_updatable(updated) is updated


@pytest.mark.parametrize(
    ("status", "sentence"),
    [
        ("CREATE_COMPLETE", ""),
        ("UPDATE_COMPLETE", ""),
        ("CREATE_IN_PROGRESS", "is changing"),
        ("UPDATE_ROLLBACK_IN_PROGRESS", "is changing"),
        ("ROLLBACK_COMPLETE", "The last change of the stack failed"),
        ("UPDATE_ROLLBACK_COMPLETE", "The last change of the stack failed"),
        ("DELETE_FAILED", "The last change of the stack failed"),
    ],
)
def test_stack_status_is_described_in_a_sentence(status: str, sentence: str) -> None:
    change = summary.format_stack_status(status)
    assert sentence in change
    assert bool(change) == bool(sentence)


def test_failed_rollback_recommends_repair() -> None:
    """CloudFormation refuses every update until the rollback has been continued."""
    stuck = stacks.Stack("etcd", "arn:stack", "UPDATE_ROLLBACK_FAILED", {}, {})
    with pytest.raises(CommandError, match="run etcd-resize repair, which continues the rollback"):
        stacks.require_updatable(stuck)


@pytest.mark.parametrize(
    ("status", "reason"),
    [
        ("ROLLBACK_COMPLETE", "the first deploy of etcd failed: etcd-resize why says why"),
        ("ROLLBACK_FAILED", "the first deploy of etcd failed: etcd-resize why says why"),
        ("CREATE_FAILED", "can only be deleted: run etcd-resize delete"),
        ("CREATE_IN_PROGRESS", "CloudFormation is changing the stack etcd"),
        ("UPDATE_COMPLETE", "If an earlier release has made it, run etcd-resize deploy first"),
    ],
)
def test_connect_says_why_a_stack_has_no_endpoints(status: str, reason: str) -> None:
    stack = stacks.Stack("etcd", "arn:stack", status, {"ClusterSize": "3"}, {})
    with pytest.raises(CommandError, match=reason):
        connection.prepare_etcdctl_environment(Account("", ""), stack)
