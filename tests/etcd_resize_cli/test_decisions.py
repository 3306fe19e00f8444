"""What the command decides without AWS: parameters, steps of an upgrade, and what the health report means."""

from __future__ import annotations

import pytest

from etcd_resize_cli.access import connecting
from etcd_resize_cli.cloud import stacks
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.deployment import documents, parameters, versions
from etcd_resize_cli.diagnosis import summary
from etcd_resize_cli.diagnosis.earlier import problems
from etcd_resize_cli.diagnosis.findings import Instance, Situation, findings
from etcd_resize_cli.problem import Failed

DEFAULTS = {
    "ClusterSize": "Number",
    "SubnetIds": "List<AWS::EC2::Subnet::Id>",
    "RouteTableIds": "CommaDelimitedList",
    "SnapshotRate": "String",
    "VpcId": "AWS::EC2::VPC::Id",
}
HEALTHY = {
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
def test_a_value_is_taken_as_it_is_meant(words: list[str], values: dict[str, str]) -> None:
    assert parameters.read(words, DEFAULTS) == values


def test_a_value_that_the_template_lacks_is_refused_with_those_that_it_has() -> None:
    parameters.check({"ClusterSize": "5", "Tls": "on", "VpcId": "vpc-1"}, documents.allowed())
    with pytest.raises(Failed, match=r"^ClusterSize must be one of 1, 2, 3, 4, 5, 6, 7, and not '9'$"):
        parameters.check({"ClusterSize": "9"}, documents.allowed())


def test_all_that_is_wrong_is_named_with_the_nearest_name() -> None:
    with pytest.raises(Failed) as refused:
        parameters.read(
            ["ClusterSice=3", "vpcid=vpc-1", "Colour=red", "VpcId", "ClusterSize=1", "ClusterSize=2"],
            DEFAULTS,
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
def test_an_upgrade_takes_all_the_steps_that_etcd_asks_for(
    current: str, targets: list[str], way: list[str]
) -> None:
    assert [version.removeprefix("v") for version in versions.steps(current, targets)] == way


@pytest.mark.parametrize(
    ("current", "target", "reason"),
    [
        ("3.7.4", "3.6.17", "etcd 3.6.17 is older than the cluster's 3.7.4"),
        ("3.6.17", "3.7", "'3.7' must be a whole release, like 3.7.4"),
        ("", "3.7.4", "the version of the cluster is not known"),
    ],
)
def test_where_there_is_no_way_the_reason_is_told(current: str, target: str, reason: str) -> None:
    with pytest.raises(Failed, match=reason):
        versions.steps(current, [target])


def report_of(state: str, *members: dict[str, object], problems: tuple[str, ...] = ()) -> summary.Report:
    return {"state": state, "wanted": 3, "members": members, "problems": problems, "warnings": []}


def test_the_first_line_says_whether_the_cluster_is_fine() -> None:
    silent = HEALTHY | {"name": "etcd-2", "healthy": False, "leader": False, "version": ""}
    assert (
        summary.headline("etcd", report_of("healthy", HEALTHY, HEALTHY, HEALTHY))
        == "etcd is fine: 3 of 3 members are healthy."
    )
    shared = report_of("healthy", *5 * [HEALTHY])
    assert summary.headline("etcd", shared) == "etcd is fine: 5 of 5 members are healthy."
    assert summary.headline("etcd", report_of("degraded", HEALTHY, HEALTHY, silent)).startswith(
        "etcd works, but"
    )
    assert summary.headline("etcd", report_of("unavailable", HEALTHY, silent, silent)).startswith(
        "etcd does not work"
    )
    assert summary.headline("etcd", {"text": ["it cannot be read"]}) == "etcd has no health report."


def test_members_that_come_or_leave_are_no_problem_while_the_stack_changes() -> None:
    coming = ("etcd-2 (7e04ec5c02d80128) is in the cluster, and no stack knows it",)
    changing = summary.while_changing(
        {**report_of("degraded", HEALTHY, HEALTHY, problems=coming), "wanted": 1}
    )
    assert summary.headline("etcd", changing) == "etcd is fine: 2 of 2 members are healthy."
    assert findings(Situation(changing, status="UPDATE_IN_PROGRESS")) == []
    dead = (*coming, "etcd-3 (8e4a9d1c2c6f1b7d): cannot be reached")
    changing = summary.while_changing(report_of("degraded", HEALTHY, HEALTHY, problems=dead))
    assert not summary.is_fine(changing)
    assert [problem.text for problem in problems(changing, "problems")] == [dead[1]]
    assert not summary.is_fine(summary.while_changing(report_of("unavailable", HEALTHY, problems=coming)))


def test_member_that_joins_is_no_problem_and_has_the_name_of_its_instance() -> None:
    joining = HEALTHY | {
        "id": "81f77957aa4d7974",
        "name": "",
        "version": "",
        "endpoint": "https://10.0.0.6:2380",
        "healthy": False,
        "leader": False,
        "learner": True,
    }
    unstarted = "https://10.0.0.6:2380 (81f77957aa4d7974): it has not started"
    changing = summary.while_changing(report_of("degraded", HEALTHY, joining, problems=(unstarted,)))
    assert summary.headline("etcd", changing) == "etcd is fine: 1 of 2 members are healthy."
    instances = [
        Instance("etcd-1", "10.0.0.5", "i-1", "running"),
        Instance("etcd-2", "10.0.0.6", "i-2", "running"),
    ]
    assert {line.split()[0] for line in summary.table(changing, instances)} == {"member", "etcd-1", "etcd-2"}


@pytest.mark.parametrize("outputs", [{}, {"Outdated": "none"}, {"Outdated": "etcd-1 (InstanceType)"}])
def test_status_names_members_with_earlier_settings(outputs: dict[str, str]) -> None:
    assert summary.outdated(outputs).endswith("replace --all: etcd-1 (InstanceType)") == (
        "etcd-1 (InstanceType)" in outputs.values()
    )


def test_deletion_that_the_function_would_refuse_is_refused_before_the_question() -> None:
    assert "etcd-resize repair" in summary.snapshot_obstacle(
        {**report_of("degraded"), "recovering": True}, []
    )
    assert "etcd-resize restart etcd-2" in summary.snapshot_obstacle(report_of("unavailable"), ["etcd-2"])
    assert not summary.snapshot_obstacle(report_of("degraded"), ["etcd-2"])
    assert not summary.snapshot_obstacle(report_of("unavailable"), [])


def test_whoever_deletes_a_cluster_that_does_not_answer_reads_that_it_gets_no_last_snapshot() -> None:
    """Perhaps its instances are only stopped, and still have the data."""
    assert summary.bucket_then(report_of("degraded")) == summary.bucket_then({})
    assert summary.bucket_then({}).startswith("stays, and gets a last snapshot. No client is stopped")
    assert "no last snapshot, because the cluster does not answer" in summary.bucket_then(
        report_of("unavailable")
    )


def test_a_member_has_its_instance_beside_it_and_a_lost_one_shows() -> None:
    instances = [
        Instance("etcd-1", "10.0.0.5", "i-1", "running"),
        Instance("etcd-2", "10.0.0.6", "i-2", "stopped"),
    ]
    heading, first, second = summary.table(report_of("degraded", HEALTHY), instances)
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
    instance = Instance("etcd-1", "10.0.128.113", "i-0123456789abcdef0", "running")
    member = HEALTHY | {"endpoint": "https://10.0.128.113:2379"}
    assert max(map(len, summary.table(report_of("healthy", member), [instance]))) <= 80


@pytest.mark.parametrize(
    ("changes", "shown"),
    [
        ({"newer_image": ""}, "12 days"),
        ({"newer_image": "ami-0aaaaaaaaaaaaaaaa"}, "12 days, newer exists"),
        ({"newer_image": "ami-0aaaaaaaaaaaaaaaa", "image_days": None}, "withdrawn, newer exists"),
        ({"newer_image": "", "image_days": None}, "?"),
    ],
)
def test_a_member_says_how_old_its_image_is_and_whether_there_is_a_newer_one(
    changes: dict[str, object], shown: str
) -> None:
    heading, line = summary.table(report_of("healthy", {**HEALTHY, **changes}), [])
    assert line[heading.index("image") : heading.index("address")].strip() == shown


def test_a_healthy_member_is_only_restarted_if_the_others_have_a_quorum() -> None:
    two = HEALTHY | {"name": "etcd-2"}
    dead = HEALTHY | {"name": "etcd-3", "healthy": False}
    assert summary.may_restart(report_of("healthy", HEALTHY, two, HEALTHY | {"name": "etcd-3"}), "etcd-1")
    assert not summary.may_restart(report_of("degraded", HEALTHY, two, dead), "etcd-1")
    assert summary.may_restart(report_of("degraded", HEALTHY, two, dead), "etcd-3")
    assert summary.may_restart({"text": ["no report"]}, "etcd-1"), "that is when it is needed most"


def test_voters_that_are_not_healthy_are_named_before_others_join() -> None:
    down = HEALTHY | {"name": "etcd-2", "healthy": False}
    learner = HEALTHY | {"name": "etcd-3", "healthy": False, "learner": True}
    assert summary.unhealthy_voters(report_of("degraded", HEALTHY, down, learner)) == ["etcd-2"]
    assert summary.unhealthy_voters({"text": ["no report"]}) == []


@pytest.mark.parametrize(("after", "warned"), [(2, True), (3, False), (4, True), (5, False)])
def test_an_even_size_is_said_to_be_no_safer(after: int, warned: bool) -> None:  # noqa: FBT001
    assert (f"survive no more losses than {after - 1}." in summary.resized(1, after)) == warned


@pytest.mark.parametrize(
    "status", ["UPDATE_IN_PROGRESS", "UPDATE_ROLLBACK_IN_PROGRESS", "CREATE_IN_PROGRESS"]
)
def test_whoever_stopped_a_command_and_types_it_again_is_told_to_wait(status: str) -> None:
    with pytest.raises(Failed, match=f"{status}. Run this again when etcd-resize status"):
        stacks.at_rest(stacks.Stack("etcd", "arn:stack", status, {}, {}))
    updated = stacks.Stack("etcd", "arn:stack", "UPDATE_COMPLETE", {}, {})
    assert stacks.at_rest(updated) is updated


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
def test_the_status_of_a_stack_is_said_in_words(status: str, sentence: str) -> None:
    change = summary.change(status)
    assert sentence in change
    assert bool(change) == bool(sentence)


def test_a_stack_whose_rollback_failed_gets_the_command_that_continues_it() -> None:
    """CloudFormation refuses every update until then."""
    stuck = stacks.Stack("etcd", "arn:stack", "UPDATE_ROLLBACK_FAILED", {}, {})
    with pytest.raises(Failed, match="run etcd-resize repair, which continues the rollback"):
        stacks.at_rest(stuck)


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
    with pytest.raises(Failed, match=reason):
        connecting.connect(Account("", ""), stack)
