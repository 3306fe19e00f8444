"""Run every subcommand against every kind of stack, and check that none harms what belongs to the user."""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable, Iterator

import pytest
import yaml

from etcd_resize_cli import release_files
from etcd_resize_cli.cloud.cloudformation.stack_kinds import REPAIR_METADATA_KEY, StackKind
from etcd_resize_cli.cloud.cloudformation.stacks import get_stack, identify_stack
from etcd_resize_cli.deployment.roles.service_roles import get_minimum_role_revision
from etcd_resize_cli.diagnosis.remedies.aws_errors import AWS_ERROR_ADVICE
from etcd_resize_cli.repair.stack.missing_resources import remove_resources_from_template
from etcd_resize_cli.subcommands.catalog import SUBCOMMANDS
from tests.support.account import stack_kinds
from tests.support.account.advice import find_advice
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import ACCESS_DENIED, build_error
from tests.support.account.services.stacks import ResourceRecord, StackRecord
from tests.support.account.simulated_cluster import SimulatedCluster
from tests.support.account.stack_kinds import FOREIGN_STACKS, NESTED_NAME, TOPIC_TYPE
from tests.support.account.terminal import Terminal
from tests.support.checkout.templates import TEMPLATE

ARGUMENTS = {
    "status": ["", "--json", "--wait", "--parameters", "--by-prefix"],
    "logs": ["", "etcd-1", "etcd-1 --saved"],
    "deploy": ["--yes", "--dry-run", "--yes VolumeSize=40"],
    "resize": ["2 --yes"],
    "replace": ["--all --yes", "etcd-1 --zone eu-west-1b --yes"],
    "upgrade": ["3.5.36 --yes"],
    "adopt": ["--yes"],
    "delete": ["--yes"],
    "client": ["list", "add orders"],
    "user": ["add orders --root"],
    "snapshot": ["", "--list"],
    "restore": ["s3://bucket/a.db --yes", "s3://bucket/a.db --prefix /a/ --yes"],
    "defragment": ["--compact --yes"],
    "restart": ["etcd-1"],
    "repair": ["--yes"],
    "samconfig": ["", "--save"],
    "role": ["--policy deploy"],
    "completion": ["bash"],
}
"""The arguments with which each subcommand runs. A subcommand that is not listed runs without any."""
LINES = [f"{name} {arguments}".strip() for name in SUBCOMMANDS for arguments in ARGUMENTS.get(name, [""])]
UNSIMULATED_LINES = {"status --by-prefix", "restore s3://bucket/a.db --prefix /a/ --yes"}
"""The command lines that need a part of the functions which a simulated cluster lacks."""
STATUSES = ("CREATE_COMPLETE", "ROLLBACK_COMPLETE", "UPDATE_ROLLBACK_FAILED", "DELETE_FAILED")
READ_PREFIXES = ("describe_", "filter_", "get_", "head_", "list_")
ADVISED_SUBCOMMAND_PATTERN = re.compile(rf"etcd-resize (?:--\S+ \S+ )*({'|'.join(SUBCOMMANDS)})(?![\w-])")
SUBCOMMANDS_FOR_ANY_STACK = {"help", "list", "role", "vpc", "why"}
BOUNDARY = "arn:aws:iam::123456789012:policy/etcd-resize-functions"


def run(account: FakeAccount, line: str) -> Terminal:
    account.calls.clear()
    return account.run(f"etcd-resize {line}")


def list_changes(account: FakeAccount) -> list[str]:
    """Return the calls of the last command that may have changed something. The health function only reads."""
    return [
        operation
        for operation, request in account.calls
        if not operation.startswith(READ_PREFIXES) and not request.get("FunctionName", "").endswith("-health")
    ]


def has_put_template(account: FakeAccount) -> bool:
    return any("TemplateURL" in request for _, request in account.calls) and bool(
        account.list_requests("execute_change_set") or account.list_requests("update_stack")
    )


def add_service_role(account: FakeAccount) -> None:
    """Add a role whose boundary the stack lacks, so that a deployment begins with an update of its own."""
    account.iam.add_service_role(revision=str(get_minimum_role_revision()), boundary=BOUNDARY, stack="arn")


def fail_operation(stack: StackRecord, status: str, reason: str = "it has failed") -> None:
    action = "CREATE" if status.startswith("ROLLBACK") else status.partition("_")[0]
    stack.set_status(f"{action}_IN_PROGRESS")
    stack.add_event("Cluster", ResourceRecord("Custom::EtcdCluster", "cluster", f"{action}_FAILED", reason))
    stack.set_status(status)


def identify(account: FakeAccount) -> StackKind:
    connection = account.connect()
    return identify_stack(connection, get_stack(connection, "etcd")).kind


# --- Stacks with a template of the user ---


@pytest.mark.parametrize("status", STATUSES)
@pytest.mark.parametrize("kind", FOREIGN_STACKS)
def test_each_subcommand_works_on_a_foreign_stack_or_refuses_without_a_change(kind: str, status: str) -> None:
    has_cluster = kind in {"own template", "lookalike"}
    permitted_changes = {"delete", "resize"} if has_cluster else set()
    permitted_advice = SUBCOMMANDS_FOR_ANY_STACK | ({"status", "delete"} if has_cluster else set())

    for line in LINES:
        subcommand = shlex.split(line)[0]
        if not SUBCOMMANDS[subcommand].needs_stack and subcommand != "list" and status != STATUSES[0]:
            continue

        account = FakeAccount()
        add_service_role(account)
        stack = FOREIGN_STACKS[kind](account)
        if status != stack.status:
            fail_operation(stack, status)

        terminal = run(account, line)

        assert not has_put_template(account), line
        if terminal.exit_status or subcommand not in permitted_changes:
            assert list_changes(account) == [], line
        if terminal.exit_status and subcommand not in {"delete", "list"}:
            assert re.search(r"sam deploy|--stack", terminal.output), (line, terminal.output)
        if subcommand not in {"help", "completion"}:
            own_lines = [text for text in terminal.output.splitlines() if not text.startswith(NESTED_NAME)]
            advised = set(ADVISED_SUBCOMMAND_PATTERN.findall("\n".join(own_lines)))
            assert advised <= permitted_advice, (line, terminal.output)


@pytest.mark.parametrize("kind", FOREIGN_STACKS)
def test_no_remedy_names_a_command_that_refuses_a_foreign_stack(account: FakeAccount, kind: str) -> None:
    stack = FOREIGN_STACKS[kind](account)
    stack.set_status("UPDATE_IN_PROGRESS")
    for number, advice in enumerate(AWS_ERROR_ADVICE):
        stack.add_event(
            f"Resource{number}", ResourceRecord(TOPIC_TYPE, "", "UPDATE_FAILED", advice.patterns[0])
        )
    stack.set_status("UPDATE_ROLLBACK_COMPLETE")

    output = run(account, "why").output

    assert "restore its logical ID" in output
    assert set(ADVISED_SUBCOMMAND_PATTERN.findall(output)) <= SUBCOMMANDS_FOR_ANY_STACK


@pytest.mark.parametrize("line", ["why", "resize 2", "connect", "status --parameters", "delete --yes"])
def test_subcommands_that_need_no_function_keep_working_with_an_own_template(
    account: FakeAccount, line: str
) -> None:
    stack_kinds.add_lookalike_stack(account)
    terminal = run(account, line)
    assert terminal.exit_status == 0, terminal.output


def test_refusal_of_a_parent_names_the_nested_stack_that_accepts_the_command(account: FakeAccount) -> None:
    stack_kinds.add_parent_stack(account)
    nested_name = run(account, "status --parameters").error.split()[-1]
    assert run(account, f"status --parameters --stack {nested_name}").exit_status == 0


# --- Stacks of template.yaml ---


@pytest.mark.parametrize("line", [line for line in LINES if line not in UNSIMULATED_LINES])
def test_each_subcommand_treats_a_nested_or_edited_stack_like_any_other(line: str) -> None:
    subcommand = shlex.split(line)[0]
    if not SUBCOMMANDS[subcommand].needs_stack and subcommand != "list":
        return

    def run_on(cluster: SimulatedCluster) -> int | None:
        add_service_role(cluster.account)
        cluster.stack.details["RoleARN"] = cluster.account.iam.get_role({"RoleName": "etcd-resize"})["Role"][
            "Arn"
        ]
        cluster.stack.parameters["PermissionsBoundary"] = BOUNDARY
        return run(cluster.account, line).exit_status

    expected = run_on(stack_kinds.create_project_stack())
    assert run_on(stack_kinds.create_nested_stack()) == expected

    edited = stack_kinds.create_edited_stack()
    replaces_template = subcommand in {"deploy", "terraform"} and "--dry-run" not in line
    assert run_on(edited) == (1 if replaces_template else expected)
    assert not has_put_template(edited.account)


@pytest.mark.parametrize("status", STATUSES)
def test_kind_is_known_whatever_has_failed(status: str) -> None:
    arrangements: list[tuple[Callable[[FakeAccount], StackRecord], StackKind]] = [
        (lambda account: account.cloudformation.add_stack(), StackKind.PROJECT),
        (lambda account: account.cloudformation.add_stack(details={"RootId": "a/b/c"}), StackKind.NESTED),
        (stack_kinds.add_parent_stack, StackKind.PARENT),
        (stack_kinds.add_own_template_stack, StackKind.OWN_TEMPLATE),
        (stack_kinds.add_lookalike_stack, StackKind.OWN_TEMPLATE),
        (stack_kinds.add_unrelated_stack, StackKind.UNRELATED),
    ]
    for add_stack, kind in arrangements:
        account = FakeAccount()
        add_stack(account).status = status
        assert identify(account) == kind


def test_stack_stays_the_projects_while_a_repair_has_removed_its_provider(account: FakeAccount) -> None:
    removed = {"Provider": "AWS::Lambda::Function"}
    reduced = remove_resources_from_template(TEMPLATE, removed, {"Provider": "name", "Provider.Arn": "arn"})
    reduced["Metadata"] = {REPAIR_METADATA_KEY: {"Resources": removed}}
    account.cloudformation.add_stack(template=reduced)
    assert identify(account) == StackKind.PROJECT


@pytest.mark.parametrize("line", ["deploy --yes VolumeSize=40", "terraform"])
def test_deployment_lists_the_users_resources_and_refuses_before_any_change(line: str) -> None:
    cluster = stack_kinds.create_edited_stack()
    add_service_role(cluster.account)
    member_stack = cluster.account.cloudformation.stacks[cluster.stack.resources["Member1"].physical_id]
    stack_kinds.add_resource(member_stack, "Backups", "AWS::EC2::Volume")

    error = run(cluster.account, line).error

    assert "Member1.Backups (AWS::EC2::Volume), Orders (AWS::SNS::Topic)" in error
    assert "sam deploy" in error
    assert list_changes(cluster.account) == []


@pytest.mark.parametrize("line", ["deploy --dry-run", "samconfig", "delete --yes"])
def test_other_subcommands_name_the_users_resources_that_are_at_stake(line: str) -> None:
    terminal = run(stack_kinds.create_edited_stack().account, line)
    assert terminal.exit_status == 0
    assert re.search(r"Warning: .*Orders \(AWS::SNS::Topic\)", terminal.output)


def test_clone_with_the_edited_template_can_deploy_it(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = stack_kinds.create_edited_stack()
    load_template = release_files.load_template
    monkeypatch.setattr(
        release_files,
        "load_template",
        lambda name="template.yaml": (
            cluster.stack.template if name == "template.yaml" else load_template(name)
        ),
    )
    assert run(cluster.account, "deploy --yes").exit_status == 0


@pytest.mark.parametrize(("is_edited", "advice"), [(False, "etcd-resize deploy"), (True, "")])
def test_status_advises_a_deployment_only_if_it_would_be_accepted(advice: str, *, is_edited: bool) -> None:
    cluster = stack_kinds.create_edited_stack() if is_edited else stack_kinds.create_project_stack()
    del cluster.account.lambda_.functions["etcd-etcd-health"]
    del cluster.stack.resources["ClusterHealth"]

    output = run(cluster.account, "status").output

    assert find_advice(output) == advice
    assert ("sam deploy" in output) == is_edited


def test_failed_nested_stack_is_not_created_again_outside_its_parent() -> None:
    cluster = stack_kinds.create_nested_stack()
    cluster.fail_operation("ROLLBACK_COMPLETE")

    assert find_advice(run(cluster.account, "status").output) == ""
    assert "nested in platform, which must create it again" in run(cluster.account, "deploy --yes").error
    assert list_changes(cluster.account) == []


@pytest.mark.parametrize(
    ("line", "parameters"),
    [
        ("resize 2", {"ClusterSize": "2"}),
        ("resize 2 --dry-run", {"ClusterSize": "2"}),
        ("deploy VolumeSize=40", {"VolumeSize": "40"}),
        ("replace --all VolumeSize=40", {"VolumeSize": "40"}),
        ("upgrade 3.5.36", {"EtcdVersion": "3.5.36"}),
    ],
)
def test_change_of_a_nested_stack_says_what_to_set_in_the_parent(
    line: str, parameters: dict[str, str]
) -> None:
    terminal = run(stack_kinds.create_nested_stack().account, line)

    assert terminal.exit_status == 0
    (properties,) = re.findall(r"undo this change.* template of platform:\n((?:  .*\n)+)", terminal.output)
    assert yaml.safe_load(properties) == {"Parameters": parameters}


def test_parameter_that_the_user_has_removed_causes_a_refusal_instead_of_a_traceback() -> None:
    cluster = stack_kinds.create_edited_stack()
    del cluster.stack.parameters["ClusterSize"]
    assert "has no parameter ClusterSize" in run(cluster.account, "resize 3").error


@pytest.mark.parametrize("line", ["role", "role --delete"])
def test_role_does_not_remove_the_users_resources_from_its_stack(account: FakeAccount, line: str) -> None:
    stack = account.cloudformation.add_stack("administration", template={"Resources": {}})
    stack_kinds.add_resource(stack, "Role", "AWS::IAM::Role")
    stack_kinds.add_resource(stack, "Orders", TOPIC_TYPE)
    account.iam.add_service_role(revision="1", boundary=BOUNDARY, stack=stack.id)

    assert "administration: Orders (AWS::SNS::Topic)." in run(account, line).error
    assert list_changes(account) == []


# --- Failed lookups ---

LOOKUP_ERRORS = [ACCESS_DENIED, build_error("ServiceUnavailable", status=503)]


def iter_clusters_with_failing(operation: str) -> Iterator[SimulatedCluster]:
    for error in LOOKUP_ERRORS:
        cluster = stack_kinds.create_project_stack()
        cluster.account.responses[operation] = error
        yield cluster


@pytest.mark.parametrize("operation", ["get_template", "list_stack_resources"])
def test_failed_lookup_stops_a_deployment(operation: str) -> None:
    for cluster in iter_clusters_with_failing(operation):
        assert "othing was changed" in run(cluster.account, "deploy --yes").error
        assert list_changes(cluster.account) == []


@pytest.mark.parametrize(
    "line",
    [
        "status",
        "why",
        "resize 2",
        "replace --all",
        "snapshot",
        "connect",
        "repair",
        "samconfig",
        "delete --yes",
    ],
)
def test_other_subcommands_warn_of_an_unreadable_template_and_go_on(line: str) -> None:
    for cluster in iter_clusters_with_failing("get_template"):
        terminal = run(cluster.account, line)
        assert terminal.exit_status == 0, terminal.output
        assert "Skipped: cannot" in terminal.stderr


@pytest.mark.parametrize("kind", FOREIGN_STACKS)
def test_unreadable_template_of_the_user_is_not_replaced(account: FakeAccount, kind: str) -> None:
    FOREIGN_STACKS[kind](account)
    account.responses["get_template"] = ACCESS_DENIED
    assert run(account, "deploy --yes").exit_status == 1
    assert list_changes(account) == []
