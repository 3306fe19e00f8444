"""What the command does with a stack whose creation failed: it deletes the rest, and creates it again as it was."""

from __future__ import annotations

import io
from datetime import UTC, datetime
from types import SimpleNamespace
from typing import Any, cast

import pytest
from botocore.exceptions import ClientError, WaiterError
from rich.console import Console

from etcd_resize_cli import commands
from etcd_resize_cli.__main__ import parser
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stacks import Stack, find
from etcd_resize_cli.cloud.watching import Watcher
from etcd_resize_cli.deployment.changing import Changer
from etcd_resize_cli.problem import Failed

STACK = {"StackName": "etcd", "StackId": "arn:etcd", "CreationTime": datetime.now(UTC)}
FIRST = {
    "ClusterSize": "5",
    "RestoreFrom": "s3://bucket/last.db",
    "BaseUserData": "I2Nsb3VkLWNvbmZpZw==",
    "VpcId": "vpc-1",
    "SubnetIds": "subnet-1,subnet-2",
    "RouteTableIds": "rtb-1,rtb-2",
}
"""The parameters of the stack whose creation failed."""
OPTIONS = {"RoleARN": "arn:role", "Tags": [{"Key": "team", "Value": "data"}]}
KNOWN = [*FIRST, "EtcdUser"]


class Cloud:
    """A fake CloudFormation with such a stack. It deletes and creates stacks at once."""

    exceptions = None
    number, region = "111111111111", "eu-west-1"

    def __init__(self, status: str = "ROLLBACK_COMPLETE") -> None:
        self.status, self.events = status, [self._event(status), self._event("CREATE_IN_PROGRESS")]
        self.created: dict[str, Any] = {}

    def client(self, _: str) -> Cloud:
        return self

    def download_fileobj(self, *_: object) -> None:
        raise ClientError({"Error": {"Code": "403"}}, "HeadObject")

    def _event(self, status: str) -> dict[str, Any]:
        own = {"PhysicalResourceId": "arn:etcd", "ResourceType": "AWS::CloudFormation::Stack"}
        at = datetime.now(UTC)
        return {**STACK, **own, "EventId": status, "ResourceStatus": status, "Timestamp": at}

    def describe_stacks(self, **asked: object) -> dict[str, Any]:
        if self.status == "DELETE_COMPLETE" and asked["StackName"] == "etcd":  # only its ID is known
            raise ClientError({"Error": {"Message": "Stack with id etcd does not exist"}}, "DescribeStacks")
        given = [{"ParameterKey": name, "ParameterValue": value} for name, value in FIRST.items()]
        return {"Stacks": [{**STACK, **OPTIONS, "StackStatus": self.status, "Parameters": given}]}

    def get_template_summary(self, **_: object) -> dict[str, Any]:
        return {"ResourceTypes": ["Custom::EtcdCluster"]}

    def delete_stack(self, **_: object) -> None:
        self.status = "DELETE_COMPLETE"
        self.events[:0] = [self._event("DELETE_COMPLETE"), self._event("DELETE_IN_PROGRESS")]

    def create_change_set(self, **asked: Any) -> dict[str, Any]:
        self.created = asked
        return {"Id": "arn:change", "StackId": "arn:etcd"}

    def get_waiter(self, _: str) -> Any:
        return SimpleNamespace(wait=lambda **_: None)

    def execute_change_set(self, **_: object) -> None:
        self.status = "CREATE_COMPLETE"
        self.events.insert(0, {**self._event("CREATE_IN_PROGRESS"), "EventId": "again"})

    def get_paginator(self, operation: str) -> Any:
        pages = {
            "list_stacks": {"StackSummaries": [STACK]},
            "describe_stack_events": {"StackEvents": self.events},
            "filter_log_events": {"events": []},
        }
        return SimpleNamespace(paginate=lambda **_: iter([pages[operation]]))


def upload() -> str:
    return "https://template"


def deploy(cloud: Cloud, **wanted: str) -> dict[str, str]:
    """The parameters of the new stack."""
    Changer(cast("Account", cloud), "etcd", Console(quiet=True)).deploy(upload, wanted, KNOWN)
    assert cloud.created["ChangeSetType"] == "CREATE"
    return {one["ParameterKey"]: one["ParameterValue"] for one in cloud.created["Parameters"]}


@pytest.fixture(autouse=True)
def _without_waiting(monkeypatch: pytest.MonkeyPatch) -> None:
    def waits(_: float) -> None:
        pytest.fail("it waits for a change that has ended")

    monkeypatch.setattr("etcd_resize_cli.cloud.watching.time.sleep", waits)


@pytest.mark.parametrize("status", ["ROLLBACK_COMPLETE", "ROLLBACK_FAILED", "DELETE_COMPLETE"])
def test_a_second_deploy_after_a_failed_restore_has_all_parameters_of_the_first(status: str) -> None:
    """Also if the failed stack was deleted, and the command was stopped after that."""
    cloud = Cloud(status)
    assert deploy(cloud, EtcdUser="resizer", ClusterSize="3") == {
        **FIRST,
        "ClusterSize": "3",
        "EtcdUser": "resizer",
    }
    assert {name: cloud.created[name] for name in OPTIONS} == OPTIONS


def test_a_second_deploy_into_another_vpc_keeps_nothing_of_the_first_one() -> None:
    kept = deploy(Cloud(), VpcId="vpc-2", SubnetIds="subnet-3")
    assert kept == {
        **{name: FIRST[name] for name in ("ClusterSize", "RestoreFrom", "BaseUserData")},
        "VpcId": "vpc-2",
        "SubnetIds": "subnet-3",
    }


@pytest.mark.parametrize(("public", "notes"), [("", 1), ("on", 0), ("off", 0)])
def test_whoever_brings_user_data_reads_that_members_have_no_public_address(public: str, notes: int) -> None:
    console, cloud = Console(file=io.StringIO(), width=500), Cloud("DELETE_COMPLETE")
    cloud.events.insert(1, cloud._event("CREATE_COMPLETE"))
    wanted = {"VpcId": "vpc-1", "BaseUserData": "I2Nsb3VkLWNvbmZpZwo=", "PublicAddresses": public}
    Changer(cast("Account", cloud), "etcd", console).deploy(upload, wanted, KNOWN)
    assert cast("io.StringIO", console.file).getvalue().count("set PublicAddresses=on") == notes


@pytest.mark.parametrize(("dry_run", "protected"), [(False, [True]), (True, [])])
def test_termination_protection_is_set_also_if_nothing_else_changes(
    monkeypatch: pytest.MonkeyPatch, *, dry_run: bool, protected: list[bool]
) -> None:
    def refuse(**_: object) -> None:
        raise WaiterError("", "", {"StatusReason": "The submitted information didn't contain changes."})

    cloud, calls = Cloud("UPDATE_COMPLETE"), []
    monkeypatch.setattr(cloud, "get_waiter", lambda _: SimpleNamespace(wait=refuse))
    monkeypatch.setattr(cloud, "delete_change_set", lambda **_: None, raising=False)
    monkeypatch.setattr(
        cloud,
        "update_termination_protection",
        lambda StackName, EnableTerminationProtection: calls.append(EnableTerminationProtection),  # noqa: N803
        raising=False,
    )
    changer = Changer(
        cast("Account", cloud), "etcd", Console(quiet=True), termination_protection="on", dry_run=dry_run
    )
    changer.deploy(upload, {}, KNOWN)
    assert calls == protected


@pytest.mark.parametrize(("others", "status"), [([], "DELETE_COMPLETE"), ([{}], "REVIEW_IN_PROGRESS")])
def test_a_dry_run_deletes_only_a_stack_without_other_change_sets(
    others: list[dict[str, str]], status: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    cloud = Cloud("REVIEW_IN_PROGRESS")
    monkeypatch.setattr("etcd_resize_cli.deployment.changing.failed_creation", lambda *_: None)
    monkeypatch.setattr(
        cloud, "get_paginator", lambda _: SimpleNamespace(paginate=lambda **_: [{"Changes": []}])
    )
    monkeypatch.setattr(cloud, "delete_change_set", lambda **_: None, raising=False)
    monkeypatch.setattr(cloud, "list_change_sets", lambda **_: {"Summaries": others}, raising=False)
    changer = Changer(cast("Account", cloud), "etcd", Console(quiet=True), dry_run=True)
    assert changer.deploy(upload, {"VpcId": "vpc-1"}, KNOWN) is None
    assert cloud.status == status


@pytest.mark.parametrize(
    ("status", "is_new"), [("DELETE_COMPLETE", True), ("ROLLBACK_COMPLETE", True), ("UPDATE_COMPLETE", False)]
)
def test_a_new_stack_is_announced_before_the_upload(status: str, *, is_new: bool) -> None:
    def interrupt() -> str:
        raise KeyboardInterrupt

    printed, cloud = io.StringIO(), Cloud(status)
    with pytest.raises(KeyboardInterrupt):
        Changer(cast("Account", cloud), "etcd", Console(file=printed, width=500)).deploy(interrupt, {}, KNOWN)
    announcement = "etcd is a new stack, in the account 111111111111 and the region eu-west-1."
    assert (announcement in printed.getvalue()) == is_new
    assert cloud.status == status


def test_a_new_stack_keeps_nothing_of_one_that_was_complete() -> None:
    cloud = Cloud("DELETE_COMPLETE")
    cloud.events.insert(1, cloud._event("CREATE_COMPLETE"))
    assert deploy(cloud, VpcId="vpc-1") == {"VpcId": "vpc-1"}


@pytest.mark.parametrize("status", ["CREATE_FAILED", "DELETE_FAILED"])
def test_a_stack_that_may_have_data_is_not_deleted_by_a_deploy(status: str) -> None:
    cloud = Cloud(status)
    with pytest.raises(Failed, match=f"is in {status}, and can only be deleted: run etcd-resize delete"):
        deploy(cloud)
    assert cloud.status == status


@pytest.mark.parametrize("status", ["REVIEW_IN_PROGRESS", "ROLLBACK_COMPLETE", "UPDATE_COMPLETE"])
def test_restore_creates_a_new_stack_with_parameters_but_not_an_existing_one(
    status: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    cloud, deployed = Cloud(status), []
    monkeypatch.setattr(commands, "_deploy", lambda _, words: deployed.append(words))
    given = parser().parse_args(["restore", "s3://bucket/last.db", "ClusterSize=3"])
    if status == "UPDATE_COMPLETE":
        with pytest.raises(Failed, match="the stack etcd exists, and a restore keeps its parameters"):
            commands.restore(cast("Account", cloud), "etcd", given)
    else:
        commands.restore(cast("Account", cloud), "etcd", given)
    assert deployed == (
        [] if status == "UPDATE_COMPLETE" else [["RestoreFrom=s3://bucket/last.db", "ClusterSize=3"]]
    )


@pytest.mark.parametrize("options", [[], ["--dry-run"]])
def test_restore_reports_its_end(
    options: list[str], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(
        commands, "Recovery", lambda *_, **__: SimpleNamespace(to_snapshot=lambda *_, **__: "")
    )
    monkeypatch.setattr(commands, "_restore_stack", lambda *_: None)
    given = parser().parse_args(["restore", "s3://bucket/last.db", *options])
    commands.restore(cast("Account", Cloud("UPDATE_COMPLETE")), "etcd", given)
    assert ("has the data of the snapshot" in capsys.readouterr().out) == (not options)


@pytest.mark.parametrize("typed", ["resize 5", "replace --all", "upgrade 3.7.4"])
def test_what_changes_a_cluster_says_that_there_is_none_after_a_failed_creation(typed: str) -> None:
    given = parser().parse_args(typed.split())
    with pytest.raises(Failed, match="the first deploy of etcd failed: etcd-resize why says why"):
        getattr(commands, given.command)(cast("Account", Cloud()), "etcd", given)


@pytest.mark.parametrize(("version", "step_count"), [("3.7.4", 2), ("3.6.17", 1)])
def test_a_dry_run_of_an_upgrade_shows_the_first_step(
    version: str, step_count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    stack = Stack("etcd", "arn:etcd", "UPDATE_COMPLETE", {}, {"EtcdVersion": "3.5.36"})
    updates = list[tuple[dict[str, str], str]]()
    changer = SimpleNamespace(
        say=lambda _: None, update=lambda _, parameters, plan: updates.append((parameters, plan))
    )
    monkeypatch.setattr(commands.upgrading, "health_report", lambda *_: {})
    monkeypatch.setattr(commands, "existing", lambda *_: stack)
    monkeypatch.setattr(commands, "_updater", lambda *_: changer)
    monkeypatch.setattr(commands.members, "replacement", lambda *_: {"Members": "green"})
    given = parser().parse_args(["upgrade", version, "--dry-run"])
    assert commands.upgrade(cast("Account", None), "etcd", given) == 0
    plan = f"Step 1 of {step_count}: etcd 3.6.17"
    assert updates == [({"EtcdVersion": "3.6.17", "Members": "green"}, plan)]


class New(Cloud):
    """A new stack, which has its parameters only when the change begins."""

    def describe_stacks(self, **asked: object) -> dict[str, Any]:
        (stack,) = super().describe_stacks(**asked)["Stacks"]
        given = [{"ParameterKey": "ClusterName", "ParameterValue": "orders"}]
        return {"Stacks": [{**stack, "Parameters": [] if self.status == "REVIEW_IN_PROGRESS" else given}]}


def test_the_progress_of_a_new_stack_names_its_own_members() -> None:
    cloud, printed = New("REVIEW_IN_PROGRESS"), io.StringIO()
    account = cast("Account", cloud)
    stack = find(account, "etcd")
    assert stack
    watcher = Watcher(account, stack, Console(file=printed, width=200))
    cloud.execute_change_set()
    instance = {
        "ResourceType": "AWS::EC2::Instance",
        "PhysicalResourceId": "i-1",
        "LogicalResourceId": "Instance",
    }
    boots = {**cloud.events[0], **instance, "EventId": "boots", "StackName": "etcd-Member1-ABCDEF"}
    cloud.events.insert(0, boots)
    assert watcher.until_rest() == "CREATE_COMPLETE"
    assert "orders-1: the instance i-1 boots" in printed.getvalue()


def test_whoever_deploys_at_the_same_moment_as_another_one_reads_that(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """CloudFormation deletes all other change sets when it executes one."""

    def execute(**_: object) -> None:
        raise ClientError({"Error": {"Code": "ChangeSetNotFound"}}, "ExecuteChangeSet")

    cloud = Cloud("DELETE_COMPLETE")
    monkeypatch.setattr(cloud, "execute_change_set", execute)
    with pytest.raises(Failed, match="nothing was changed, because another change of etcd has begun"):
        deploy(cloud, VpcId="vpc-1")
