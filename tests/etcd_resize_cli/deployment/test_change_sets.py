"""Test deployments through change sets, especially after the creation of a stack has failed.

In that case, the command deletes what is left of the stack, and creates it again with the same parameters.
"""

from __future__ import annotations

import io
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import Mock

import pytest
from botocore.exceptions import ClientError, WaiterError
from rich.console import Console

from etcd_resize_cli import release_files
from etcd_resize_cli.__main__ import build_parser
from etcd_resize_cli.cloud import uploads
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.report_parser import parse_report
from etcd_resize_cli.cloud.stack_watcher import StackWatcher
from etcd_resize_cli.cloud.stacks import Stack, find_stack
from etcd_resize_cli.command_line import CommandLine
from etcd_resize_cli.deployment import change_sets, replacement, service_roles
from etcd_resize_cli.deployment.change_sets import StackChanger
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.global_options import GlobalOptions
from etcd_resize_cli.subcommands import restore as restore_command
from etcd_resize_cli.subcommands import upgrade as upgrade_command
from etcd_resize_cli.subcommands.parsers import load_subcommand

STACK = {"StackName": "etcd", "StackId": "arn:etcd", "CreationTime": datetime.now(UTC)}
FAILED_STACK_PARAMETERS = {
    "ClusterSize": "5",
    "RestoreFrom": "s3://bucket/last.db",
    "BaseUserData": "I2Nsb3VkLWNvbmZpZw==",
    "VpcId": "vpc-1",
    "SubnetIds": "subnet-1,subnet-2",
    "RouteTableIds": "rtb-1,rtb-2",
}
"""The parameters of the stack whose creation failed."""
STACK_OPTIONS = {"RoleARN": "arn:role", "Tags": [{"Key": "team", "Value": "data"}]}
DECLARED_PARAMETERS = [*FAILED_STACK_PARAMETERS, "ClusterName"]


class FakeChangeSetClient:
    """A fake account and CloudFormation client with one stack, which is deleted and created immediately."""

    exceptions = None
    account_id, region = "111111111111", "eu-west-1"

    def __init__(self, status: str = "ROLLBACK_COMPLETE") -> None:
        self.status, self.events = (
            status,
            [self._build_event(status), self._build_event("CREATE_IN_PROGRESS")],
        )
        self.change_set_request: dict[str, Any] = {}

    def client(self, _: str) -> FakeChangeSetClient:
        return self

    def get_object(self, **_: str) -> None:
        raise ClientError({"Error": {"Code": "AccessDenied"}}, "GetObject")

    def download_fileobj(self, *_: object) -> None:
        raise ClientError({"Error": {"Code": "403"}}, "HeadObject")

    def _build_event(self, status: str) -> dict[str, Any]:
        stack_resource = {"PhysicalResourceId": "arn:etcd", "ResourceType": "AWS::CloudFormation::Stack"}
        timestamp = datetime.now(UTC)
        return {
            **STACK,
            **stack_resource,
            "EventId": status,
            "ResourceStatus": status,
            "Timestamp": timestamp,
        }

    def describe_stacks(self, **request: object) -> dict[str, Any]:
        # A deleted stack can only be found by its ID.
        if self.status == "DELETE_COMPLETE" and request["StackName"] == "etcd":
            raise ClientError({"Error": {"Message": "Stack with id etcd does not exist"}}, "DescribeStacks")
        parameters = [
            {"ParameterKey": name, "ParameterValue": value} for name, value in FAILED_STACK_PARAMETERS.items()
        ]
        return {"Stacks": [{**STACK, **STACK_OPTIONS, "StackStatus": self.status, "Parameters": parameters}]}

    def get_template_summary(self, **_: object) -> dict[str, Any]:
        return {"ResourceTypes": ["Custom::EtcdCluster"]}

    def get_template(self, **_: object) -> dict[str, Any]:
        return {
            "TemplateBody": {"Metadata": {"AWS::ServerlessRepo::Application": {"SemanticVersion": "0.3.0"}}}
        }

    def delete_stack(self, **_: object) -> None:
        self.status = "DELETE_COMPLETE"
        self.events[:0] = [self._build_event("DELETE_COMPLETE"), self._build_event("DELETE_IN_PROGRESS")]

    def create_change_set(self, **request: Any) -> dict[str, Any]:
        self.change_set_request = request
        return {"Id": "arn:change", "StackId": "arn:etcd"}

    def get_waiter(self, _: str) -> Any:
        return SimpleNamespace(wait=lambda **_: None)

    def execute_change_set(self, **_: object) -> None:
        self.status = "CREATE_COMPLETE"
        for status in ("CREATE_IN_PROGRESS", "CREATE_COMPLETE"):
            self.events.insert(0, {**self._build_event(status), "EventId": f"{status} again"})

    def get_paginator(self, operation: str) -> Any:
        pages = {
            "list_stacks": {"StackSummaries": [STACK]},
            "describe_stack_events": {"StackEvents": self.events},
            "filter_log_events": {"events": []},
        }
        return SimpleNamespace(paginate=lambda **_: iter([pages[operation]]))


def upload() -> str:
    return "https://template"


def deploy_new_stack(cloud: FakeChangeSetClient, **parameters: str) -> dict[str, str]:
    """Deploy with the given parameters, and return all parameters of the stack that is created."""
    StackChanger(cast("Account", cloud), "etcd", Console(quiet=True)).deploy(
        upload, parameters, DECLARED_PARAMETERS
    )
    assert cloud.change_set_request["ChangeSetType"] == "CREATE"
    return {
        parameter["ParameterKey"]: parameter["ParameterValue"]
        for parameter in cloud.change_set_request["Parameters"]
    }


@pytest.fixture(autouse=True)
def _without_waiting(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail_on_sleep(_: float) -> None:
        pytest.fail("it waits for a change that has ended")

    monkeypatch.setattr("etcd_resize_cli.cloud.stack_watcher.time.sleep", fail_on_sleep)


@pytest.mark.parametrize("status", ["ROLLBACK_COMPLETE", "ROLLBACK_FAILED", "DELETE_COMPLETE"])
def test_deploy_after_failed_restore_reuses_all_parameters(status: str) -> None:
    """This also holds if the command was interrupted after it had deleted the failed stack."""
    cloud = FakeChangeSetClient(status)
    assert deploy_new_stack(cloud, ClusterName="resizer", ClusterSize="3") == {
        **FAILED_STACK_PARAMETERS,
        "ClusterSize": "3",
        "ClusterName": "resizer",
    }
    assert {name: cloud.change_set_request[name] for name in STACK_OPTIONS} == STACK_OPTIONS


def test_deploy_into_another_vpc_drops_previous_network_parameters() -> None:
    parameters = deploy_new_stack(FakeChangeSetClient(), VpcId="vpc-2", SubnetIds="subnet-3")
    assert parameters == {
        **{name: FAILED_STACK_PARAMETERS[name] for name in ("ClusterSize", "RestoreFrom", "BaseUserData")},
        "VpcId": "vpc-2",
        "SubnetIds": "subnet-3",
    }


@pytest.mark.parametrize(("public", "notes"), [("", 1), ("on", 0), ("off", 0)])
def test_deploy_with_user_data_warns_that_members_have_no_public_address(public: str, notes: int) -> None:
    console, cloud = Console(file=io.StringIO(), width=500), FakeChangeSetClient("DELETE_COMPLETE")
    cloud.events.insert(1, cloud._build_event("CREATE_COMPLETE"))
    parameters = {"VpcId": "vpc-1", "BaseUserData": "I2Nsb3VkLWNvbmZpZwo=", "PublicAddresses": public}
    StackChanger(cast("Account", cloud), "etcd", console).deploy(upload, parameters, DECLARED_PARAMETERS)
    assert cast("io.StringIO", console.file).getvalue().count("set PublicAddresses=on") == notes


@pytest.mark.parametrize(("dry_run", "protected"), [(False, [True]), (True, [])])
def test_termination_protection_is_set_even_if_nothing_else_changes(
    monkeypatch: pytest.MonkeyPatch, *, dry_run: bool, protected: list[bool]
) -> None:
    def raise_no_changes(**_: object) -> None:
        raise WaiterError("", "", {"StatusReason": "The submitted information didn't contain changes."})

    cloud, calls = FakeChangeSetClient("UPDATE_COMPLETE"), []
    monkeypatch.setattr(cloud, "get_waiter", lambda _: SimpleNamespace(wait=raise_no_changes))
    monkeypatch.setattr(cloud, "delete_change_set", lambda **_: None, raising=False)
    monkeypatch.setattr(
        cloud,
        "update_termination_protection",
        lambda StackName, EnableTerminationProtection: calls.append(EnableTerminationProtection),  # noqa: N803
        raising=False,
    )
    changer = StackChanger(
        cast("Account", cloud), "etcd", Console(quiet=True), termination_protection="on", dry_run=dry_run
    )
    changer.deploy(upload, {}, DECLARED_PARAMETERS)
    assert calls == protected


@pytest.mark.parametrize("has_changes", [True, False])
def test_preview_shows_the_changes_that_a_change_set_does_not_list(
    monkeypatch: pytest.MonkeyPatch, *, has_changes: bool
) -> None:
    cloud, output = FakeChangeSetClient("UPDATE_COMPLETE"), io.StringIO()
    error = None if has_changes else WaiterError("", "", {"StatusReason": "No updates are to be performed."})
    monkeypatch.setattr(cloud, "get_waiter", lambda _: Mock(wait=Mock(side_effect=error)))
    monkeypatch.setattr(cloud, "get_paginator", lambda _: Mock(paginate=lambda **_: [{"Changes": []}]))
    monkeypatch.setattr(cloud, "delete_change_set", Mock(), raising=False)
    StackChanger(
        cast("Account", cloud),
        "etcd",
        Console(file=output, soft_wrap=True),
        role="arn:role",
        tags={"team": "other", "stage": "prod"},
        topics=["arn:topic"],
        termination_protection="on",
        dry_run=True,
    ).deploy(upload, {}, DECLARED_PARAMETERS)
    *options, release = [line for line in output.getvalue().splitlines() if "→" in line and "$" not in line]
    assert options == [
        "tag stage: none → prod",
        "tag team: data → other",
        "topics: none → arn:topic",
        "termination protection: off → on",
    ]
    assert "their layers: 0.3.0 → " in release


class CloudFormationWithFailedValidation(FakeChangeSetClient):
    """A CloudFormation whose change set fails an early validation. Only DescribeEvents has the reason."""

    def __init__(self, *, may_describe_events: bool) -> None:
        super().__init__("UPDATE_COMPLETE")
        self.may_describe_events, self.has_change_set = may_describe_events, True

    def get_waiter(self, _: str) -> Any:
        reason = "The following hook(s)/validation failed: [AWS::EarlyValidation::ResourceExistenceCheck]."
        return SimpleNamespace(wait=Mock(side_effect=WaiterError("", "", {"StatusReason": reason})))

    def delete_change_set(self, **_: object) -> None:
        self.has_change_set = False

    def describe_events(self, **request: object) -> dict[str, Any]:
        if not (
            self.may_describe_events and self.has_change_set and request["ChangeSetName"] == "arn:change"
        ):
            raise ClientError({}, "DescribeEvents")
        event = {"Timestamp": datetime.now(UTC), "LogicalResourceId": "ProviderLog"}
        return {
            "OperationEvents": [
                {**event, "ValidationFailureMode": "WARN", "ValidationStatusReason": "It is not empty."},
                {**event, "ValidationFailureMode": "FAIL", "ValidationStatusReason": "It already exists."},
            ]
        }


@pytest.mark.parametrize(
    ("may_describe_events", "message"),
    [(True, r"^[-\d :]+ etcd ProviderLog\nIt already exists"), (False, "ResourceExistenceCheck")],
)
def test_reason_of_an_early_validation_is_read_before_the_change_set_is_deleted(
    *, may_describe_events: bool, message: str
) -> None:
    cloud = CloudFormationWithFailedValidation(may_describe_events=may_describe_events)
    with pytest.raises(CommandError, match=message):
        StackChanger(cast("Account", cloud), "etcd", Console(quiet=True)).deploy(
            upload, {}, DECLARED_PARAMETERS
        )
    assert not cloud.has_change_set


@pytest.mark.parametrize(("others", "status"), [([], "DELETE_COMPLETE"), ([{}], "REVIEW_IN_PROGRESS")])
def test_a_dry_run_deletes_only_a_stack_without_other_change_sets(
    others: list[dict[str, str]], status: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    cloud = FakeChangeSetClient("REVIEW_IN_PROGRESS")
    monkeypatch.setattr("etcd_resize_cli.deployment.change_sets.find_deleted_failed_stack", lambda *_: None)
    monkeypatch.setattr(
        cloud, "get_paginator", lambda _: SimpleNamespace(paginate=lambda **_: [{"Changes": []}])
    )
    monkeypatch.setattr(cloud, "delete_change_set", lambda **_: None, raising=False)
    monkeypatch.setattr(cloud, "list_change_sets", lambda **_: {"Summaries": others}, raising=False)
    changer = StackChanger(cast("Account", cloud), "etcd", Console(quiet=True), dry_run=True)
    assert changer.deploy(upload, {"VpcId": "vpc-1"}, DECLARED_PARAMETERS) is None
    assert cloud.status == status


@pytest.mark.parametrize(
    ("status", "is_new"), [("DELETE_COMPLETE", True), ("ROLLBACK_COMPLETE", True), ("UPDATE_COMPLETE", False)]
)
def test_a_new_stack_is_announced_before_the_upload(status: str, *, is_new: bool) -> None:
    def interrupt() -> str:
        raise KeyboardInterrupt

    printed, cloud = io.StringIO(), FakeChangeSetClient(status)
    with pytest.raises(KeyboardInterrupt):
        StackChanger(cast("Account", cloud), "etcd", Console(file=printed, width=500)).deploy(
            interrupt, {}, DECLARED_PARAMETERS
        )
    announcement = "etcd is a new stack, in the account 111111111111 and the region eu-west-1."
    assert (announcement in printed.getvalue()) == is_new
    assert cloud.status == status


def test_new_stack_inherits_no_parameters_from_successfully_created_predecessor() -> None:
    cloud = FakeChangeSetClient("DELETE_COMPLETE")
    cloud.events.insert(1, cloud._build_event("CREATE_COMPLETE"))
    assert deploy_new_stack(cloud, VpcId="vpc-1") == {"VpcId": "vpc-1"}


@pytest.mark.parametrize("status", ["CREATE_FAILED", "DELETE_FAILED"])
def test_a_stack_that_may_have_data_is_not_deleted_by_a_deploy(status: str) -> None:
    cloud = FakeChangeSetClient(status)
    with pytest.raises(
        CommandError, match=f"is in {status}, and can only be deleted: run etcd-resize delete"
    ):
        deploy_new_stack(cloud)
    assert cloud.status == status


@pytest.mark.parametrize("status", ["REVIEW_IN_PROGRESS", "ROLLBACK_COMPLETE", "UPDATE_COMPLETE"])
def test_restore_accepts_parameters_only_for_a_new_stack(
    status: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    cloud, deployed = FakeChangeSetClient(status), []
    monkeypatch.setattr(restore_command, "upload_and_deploy", lambda _, words: deployed.append(words))
    arguments = build_parser().parse_args(["restore", "s3://bucket/last.db", "ClusterSize=3"])
    if status == "UPDATE_COMPLETE":
        with pytest.raises(CommandError, match="the stack etcd exists, and a restore keeps its parameters"):
            restore_command.run(cast("Account", cloud), "etcd", arguments)
    else:
        restore_command.run(cast("Account", cloud), "etcd", arguments)
    assert deployed == (
        [] if status == "UPDATE_COMPLETE" else [["RestoreFrom=s3://bucket/last.db", "ClusterSize=3"]]
    )


@pytest.mark.parametrize("options", [[], ["--dry-run"]])
def test_restore_reports_completion_except_in_dry_run(
    options: list[str], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(
        restore_command,
        "Recovery",
        lambda *_, **__: SimpleNamespace(
            restore_snapshot=lambda *_, **__: "", replace_lost_members=lambda _: None
        ),
    )
    arguments = build_parser().parse_args(["restore", "s3://bucket/last.db", *options])
    restore_command.run(cast("Account", FakeChangeSetClient("UPDATE_COMPLETE")), "etcd", arguments)
    assert ("has the data of the snapshot" in capsys.readouterr().out) == (not options)


@pytest.mark.parametrize("typed", ["resize 5", "replace --all", "upgrade 3.7.4"])
def test_cluster_changes_are_refused_after_failed_creation(typed: str) -> None:
    arguments = build_parser().parse_args(typed.split())
    with pytest.raises(CommandError, match="the first deploy of etcd failed: etcd-resize why says why"):
        load_subcommand(arguments.command).run(cast("Account", FakeChangeSetClient()), "etcd", arguments)


@pytest.mark.parametrize(("version", "step_count"), [("3.7.4", 2), ("3.6.17", 1)])
def test_a_dry_run_of_an_upgrade_shows_the_first_step(
    version: str, step_count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    stack = Stack("etcd", "arn:etcd", "UPDATE_COMPLETE", {}, {"EtcdVersion": "3.5.36"})
    updates = list[tuple[dict[str, str], str]]()
    changer = SimpleNamespace(
        echo=lambda _: None,
        announce=list,
        update=lambda _, parameters, plan, **__: updates.append((parameters, plan)),
    )
    monkeypatch.setattr(upgrade_command.upgrade_checks, "fetch_health_report", lambda *_: parse_report({}))
    monkeypatch.setattr(upgrade_command, "get_cluster_stack", lambda *_: stack)
    monkeypatch.setattr(upgrade_command, "build_changer_with_role", lambda *_: changer)
    monkeypatch.setattr(replacement, "build_replacement_parameters", lambda *_: {"Members": "green"})
    arguments = build_parser().parse_args(["upgrade", version, "--dry-run"])
    assert upgrade_command.run(cast("Account", None), "etcd", arguments) == 0
    plan = f"Step 1 of {step_count}: etcd 3.6.17"
    assert updates == [({"EtcdVersion": "3.6.17", "Members": "green"}, plan)]


class FakeCloudFormationWithNewStack(FakeChangeSetClient):
    """A fake whose stack has no parameters until its first change set is executed."""

    def describe_stacks(self, **request: object) -> dict[str, Any]:
        (stack,) = super().describe_stacks(**request)["Stacks"]
        parameters = [{"ParameterKey": "ClusterName", "ParameterValue": "orders"}]
        return {
            "Stacks": [{**stack, "Parameters": [] if self.status == "REVIEW_IN_PROGRESS" else parameters}]
        }


def test_progress_of_new_stack_uses_its_cluster_name() -> None:
    cloud, printed = FakeCloudFormationWithNewStack("REVIEW_IN_PROGRESS"), io.StringIO()
    account = cast("Account", cloud)
    stack = find_stack(account, "etcd")
    assert stack
    watcher = StackWatcher(account, stack, Console(file=printed, width=200))
    cloud.execute_change_set()
    instance = {
        "ResourceType": "AWS::EC2::Instance",
        "PhysicalResourceId": "i-1",
        "LogicalResourceId": "Instance",
    }
    boot_event = {**cloud.events[1], **instance, "EventId": "boots", "StackName": "etcd-Member1-ABCDEF"}
    cloud.events.insert(1, boot_event)
    assert watcher.wait_for_completion() == "CREATE_COMPLETE"
    assert "orders-1: the instance i-1 boots" in printed.getvalue()


def build_refusal(code: str, message: str = "", retries: int = 0) -> ClientError:
    return ClientError(
        {"Error": {"Code": code, "Message": message}, "ResponseMetadata": {"RetryAttempts": retries}}, "Call"
    )


def test_own_change_is_recognized_if_its_retry_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    class ForgetfulClient(FakeChangeSetClient):
        def execute_change_set(self, **_: object) -> None:
            super().execute_change_set()
            raise build_refusal("InvalidChangeSetStatus", retries=1)

        def describe_change_set(self, **_: object) -> dict[str, str]:
            return {"ExecutionStatus": "EXECUTE_IN_PROGRESS"}

    deploy_new_stack(ForgetfulClient("DELETE_COMPLETE"), VpcId="vpc-1")
    monkeypatch.setattr(
        ForgetfulClient, "describe_change_set", Mock(return_value={"ExecutionStatus": "OBSOLETE"})
    )
    with pytest.raises(CommandError, match="another change"):
        deploy_new_stack(ForgetfulClient("DELETE_COMPLETE"), VpcId="vpc-1")


@pytest.mark.parametrize(
    ("method", "error"),
    [
        ("create_change_set", build_refusal("ValidationError", "Stack:arn is in UPDATE_IN_PROGRESS state")),
        (
            "create_change_set",
            build_refusal("ValidationError", "Stack [etcd] already exists and cannot be created again"),
        ),
        ("get_waiter", WaiterError("name", "reason", build_refusal("ChangeSetNotFound").response)),
        ("execute_change_set", build_refusal("ChangeSetNotFound")),
    ],
)
def test_concurrent_deployment_is_reported(
    monkeypatch: pytest.MonkeyPatch, method: str, error: Exception
) -> None:
    """CloudFormation deletes all other change sets when it executes one."""
    cloud = FakeChangeSetClient("DELETE_COMPLETE")
    monkeypatch.setattr(cloud, method, Mock(side_effect=error))
    with pytest.raises(CommandError, match="nothing was changed, because another change of etcd has begun"):
        deploy_new_stack(cloud, VpcId="vpc-1")


@pytest.mark.parametrize(
    ("typed", "waits"),
    [
        ("resize 1", [True]),
        ("resize 2 --yes", [False]),
        ("resize 1 --dry-run", [False]),
        ("resize 3", []),
        ("deploy ClusterSize=1", [True]),
        ("upgrade 3.7.4", [True]),
        ("restore s3://bucket/last.db --stack typo", [True]),
    ],
)
def test_risky_action_is_announced_once_and_before_any_change(
    typed: str, waits: list[bool], monkeypatch: pytest.MonkeyPatch
) -> None:
    outputs = {"EtcdVersion": "3.5.16", "ClientEndpoints": ""}
    stack = Stack("etcd", "arn:etcd", "UPDATE_COMPLETE", {"ClusterSize": "5"}, outputs)
    arguments, calls = build_parser().parse_args(typed.split()), list[object]()
    subcommand = load_subcommand(arguments.command)
    for target, name, fake in (
        (change_sets, "announce_risks", lambda risks, wait: calls.extend(wait for _ in risks)),
        (StackChanger, "_apply_change_set", lambda *_: calls.append("change") or stack),  # type: ignore[func-returns-value]
        (StackChanger, "_find_deployable_stack", lambda _: None if "stack" in arguments else stack),
        (service_roles, "choose_service_role_and_prepare_stack", lambda *given: (*given, {})[:2]),
        (uploads, "upload_release", lambda *_: "https://template"),
        (release_files, "get_or_build_release_folder", lambda: None),
        (replacement, "build_replacement_parameters", lambda *_: {}),
        (upgrade_command.upgrade_checks, "check_v2_api_unused", lambda *_: None),
        (restore_command, "find_stack", lambda *_: None),
    ):
        monkeypatch.setattr(target, name, fake)
    monkeypatch.setattr(subcommand, "get_cluster_stack", lambda *_: stack, raising=False)
    monkeypatch.setattr(subcommand, "check_no_data_is_discarded", lambda *_: None, raising=False)
    subcommand.run(cast("Account", FakeChangeSetClient("DELETE_COMPLETE")), "etcd", arguments)
    assert calls[: len(waits)] == waits
    assert set(calls[len(waits) :]) == {"change"}


@pytest.mark.parametrize(
    ("outcome", "error", "has_line"),
    [("UPDATE_ROLLBACK_COMPLETE", CommandError, False), (KeyboardInterrupt, KeyboardInterrupt, True)],
)
def test_line_to_commit_is_printed_after_ctrl_c_but_not_after_a_rollback(
    outcome: object,
    error: type[BaseException],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    *,
    has_line: bool,
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("samconfig.toml").write_text(
        '[a.deploy.parameters]\nstack_name = "etcd"\nparameter_overrides = "ClusterSize=5"', encoding="utf-8"
    )
    monkeypatch.setattr(StackWatcher, "wait_for_completion", Mock(side_effect=[outcome]))
    monkeypatch.setattr(change_sets, "explain_last_failure", lambda *_: "it failed")
    changer = StackChanger(cast("Account", FakeChangeSetClient("UPDATE_COMPLETE")), "etcd", Console())
    with pytest.raises(
        error, match="cancel-update-stack --stack-name etcd\n" if has_line else "it failed"
    ) as raised:
        changer.deploy(upload, {"ClusterSize": "7"}, DECLARED_PARAMETERS)
    output = "".join([capsys.readouterr().err, *getattr(raised.value, "__notes__", ())])
    assert ('parameter_overrides = ["ClusterSize=7"]' in output) == has_line


def test_interrupted_deployment_names_the_protection_that_it_has_not_set(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(StackWatcher, "wait_for_completion", Mock(side_effect=KeyboardInterrupt))
    account = cast("Account", FakeChangeSetClient("UPDATE_COMPLETE"))
    changer = StackChanger(account, "etcd", Console(quiet=True), termination_protection="on")
    with pytest.raises(
        KeyboardInterrupt, match=r"protection --enable-termination-protection --stack-name etcd$"
    ):
        changer.deploy(upload, {}, DECLARED_PARAMETERS)


def test_interrupted_upgrade_names_the_steps_that_have_not_started(monkeypatch: pytest.MonkeyPatch) -> None:
    stack = Stack("etcd", "arn:etcd", "UPDATE_COMPLETE", {}, {"EtcdVersion": "3.5.36"})
    changer = Mock(update=Mock(side_effect=KeyboardInterrupt))
    monkeypatch.setattr(upgrade_command, "build_changer_with_role", lambda *_: changer)
    monkeypatch.setattr(upgrade_command, "get_cluster_stack", lambda *_: stack)
    monkeypatch.setattr(upgrade_command.upgrade_checks, "check_v2_api_unused", Mock())
    monkeypatch.setattr(replacement, "build_replacement_parameters", lambda *_: {})
    with pytest.raises(KeyboardInterrupt, match=r"The upgrade to etcd 3\.7\.4 has not started"):
        upgrade_command.run(Mock(), "etcd", build_parser().parse_args(["upgrade", "3.7.4"]))


@pytest.mark.parametrize(
    ("status", "template", "notice"),
    [
        ("UPDATE_COMPLETE", "SemanticVersion: 0.9.0", "also updates etcd from release 0.9.0 to release "),
        ("UPDATE_COMPLETE", "SemanticVersion: 99.0.0", "has release 99.0.0, so it will refuse"),
        ("UPDATE_COMPLETE", "Resources: {}", "from an unknown release"),
        ("UPDATE_COMPLETE", None, ""),
        ("ROLLBACK_COMPLETE", "SemanticVersion: 0.9.0", ""),
    ],
)
def test_deploy_announces_another_release_before_its_first_change(
    status: str,
    template: str | None,
    notice: str,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    cloud, body = FakeChangeSetClient(status), template or release_files.read_template_text("template.yaml")
    monkeypatch.setattr(cloud, "get_template", lambda **_: {"TemplateBody": body})
    monkeypatch.setattr(
        service_roles, "choose_service_role_and_prepare_stack", Mock(side_effect=KeyboardInterrupt)
    )
    arguments = build_parser().parse_args(["deploy", "ClusterSize=7"])
    with pytest.raises(KeyboardInterrupt):
        load_subcommand("deploy").run(cast("Account", cloud), "etcd", arguments)
    printed = capsys.readouterr().err
    assert notice in printed if notice else not printed


def test_restore_into_an_existing_stack_names_the_options_that_it_ignores(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(restore_command, "Recovery", Mock())
    arguments = build_parser().parse_args(
        ["restore", "s3://bucket/last.db", "--termination-protection", "on"]
    )
    assert (
        restore_command.run(cast("Account", FakeChangeSetClient("UPDATE_COMPLETE")), "etcd", arguments) == 0
    )
    assert "ignores --termination-protection" in capsys.readouterr().err


def test_interrupted_update_after_a_recovery_does_not_advise_another_restore(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cloud = FakeChangeSetClient("UPDATE_COMPLETE")
    monkeypatch.setattr(cloud, "get_waiter", Mock(side_effect=KeyboardInterrupt))
    changer = StackChanger(cast("Account", cloud), "etcd", Console(quiet=True))
    with pytest.raises(KeyboardInterrupt) as raised:
        changer.update(Stack("etcd", "arn:etcd", "UPDATE_COMPLETE", FAILED_STACK_PARAMETERS, {}), {})
    assert raised.value.__notes__ == ["The update of the stack has not started."]


@pytest.mark.parametrize("dry_run", [False, True])
@pytest.mark.parametrize(
    ("requested", "config_env", "expected"),
    [({}, None, ["Note"]), ({}, "a", []), ({"ClusterSize": "6"}, None, ["Warning"])],
)
def test_deploy_notes_a_file_that_it_has_neither_applied_nor_warned_of(
    requested: dict[str, str],
    config_env: str | None,
    expected: list[str],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    *,
    dry_run: bool,
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("samconfig.toml").write_text(
        '[a.deploy.parameters]\nstack_name = "etcd"\nparameter_overrides = "ClusterSize=7"'
    )
    monkeypatch.setattr(StackChanger, "_print_preview_and_delete_change_set", Mock())
    account = cast("Account", FakeChangeSetClient("UPDATE_COMPLETE"))
    command_line = CommandLine("deploy", (), (), (), GlobalOptions(config_env=config_env))
    changer = StackChanger(account, "etcd", Console(), dry_run=dry_run, command_line=command_line)
    changer.deploy(upload, requested, DECLARED_PARAMETERS)
    lines = capsys.readouterr().err.splitlines()
    assert [line.partition(":")[0] for line in lines if "next sam deploy" in line] == expected
