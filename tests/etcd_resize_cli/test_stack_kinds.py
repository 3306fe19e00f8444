"""Run every subcommand against every kind of stack, and check that none harms what belongs to the user."""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Callable, Iterator

import pytest
import yaml

from etcd_resize.model.previous_release import INSTALL_PREVIOUS_COMMAND, PREVIOUS_RELEASE_NAME
from etcd_resize_cli import release_files
from etcd_resize_cli.cloud.cloudformation.stack_kinds import REPAIR_METADATA_KEY, StackKind
from etcd_resize_cli.cloud.cloudformation.stacks import get_stack, identify_stack
from etcd_resize_cli.cloud.iam.roles import get_bundled_role_revision
from etcd_resize_cli.cloud.resource_inventory import StackResource
from etcd_resize_cli.diagnosis.remedies.aws_errors import AWS_ERROR_ADVICE
from etcd_resize_cli.repair.stack.missing_resources import recreate_resources, remove_resources_from_template
from etcd_resize_cli.subcommands.catalog import SUBCOMMANDS
from etcd_resize_cli.terminal.console import create_console
from scripts.history import LATEST_RELEASE, list_releases
from tests.support.account import stack_kinds
from tests.support.account.advice import find_advice
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import ACCESS_DENIED, build_error
from tests.support.account.services.stacks import ResourceRecord, StackRecord
from tests.support.account.simulated_cluster import SimulatedCluster
from tests.support.account.stack_kinds import FOREIGN_STACKS, NESTED_NAME, TOPIC_TYPE
from tests.support.account.terminal import Terminal
from tests.support.checkout.templates import TEMPLATE

pytestmark = pytest.mark.usefixtures("idle_etcdctl")

ARGUMENTS = {
    "status": ["", "--json", "--wait", "--parameters", "--by-prefix"],
    "logs": ["", "etcd-1", "etcd-1 --saved"],
    "deploy": ["--yes", "--dry-run", "--yes VolumeSize=40"],
    "resize": ["2 --yes"],
    "replace": ["--all --yes", "etcd-1 --zone eu-west-1b --yes"],
    "upgrade": ["3.5.37 --yes"],
    "adopt": ["--yes"],
    "delete": ["--yes"],
    "etcdctl": ["get a"],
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
STACK_LINES = [line for line in LINES if SUBCOMMANDS[line.split()[0]].needs_stack or line == "list"]
"""The command lines that look at a stack."""
UNSIMULATED_LINES = {"status --by-prefix", "history", "restore s3://bucket/a.db --prefix /a/ --yes"}
"""The command lines that need a part of the functions which a simulated cluster lacks."""
STATUSES = ("CREATE_COMPLETE", "ROLLBACK_COMPLETE", "UPDATE_ROLLBACK_FAILED", "DELETE_FAILED")
READ_PREFIXES = ("describe_", "filter_", "get_", "head_", "list_")
ADVISED_SUBCOMMAND_PATTERN = re.compile(rf"etcd-resize (?:--\S+ \S+ )*({'|'.join(SUBCOMMANDS)})(?![\w-])")
SUBCOMMANDS_FOR_ANY_STACK = {"help", "list", "purge", "role", "vpc", "why"}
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
    account.iam.add_service_role(revision=str(get_bundled_role_revision()), boundary=BOUNDARY, stack="arn")


def fail_operation(stack: StackRecord, status: str, reason: str = "it has failed") -> None:
    action = "CREATE" if status.startswith("ROLLBACK") else status.partition("_")[0]
    stack.set_status(f"{action}_IN_PROGRESS")
    stack.add_event("Cluster", ResourceRecord("Custom::EtcdCluster", "cluster", f"{action}_FAILED", reason))
    stack.set_status(status)


def identify(account: FakeAccount) -> StackKind:
    connection = account.connect()
    return identify_stack(connection, get_stack(connection, "etcd")).kind


# --- Stacks with a template of the user ---


@pytest.mark.parametrize(
    "status",
    [STATUSES[0], *(pytest.param(status, marks=pytest.mark.long) for status in STATUSES[1:-1]), STATUSES[-1]],
)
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


@pytest.mark.parametrize("line", [line for line in STACK_LINES if line not in UNSIMULATED_LINES])
def test_each_subcommand_treats_a_nested_or_edited_stack_like_any_other(line: str) -> None:
    subcommand = shlex.split(line)[0]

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


@pytest.mark.parametrize(
    ("status", "way_out", "permitted_changes"),
    [
        ("ROLLBACK_COMPLETE", "deploy", {"delete", "deploy", "restore"}),
        ("DELETE_FAILED", "delete", {"delete"}),
    ],
)
def test_each_subcommand_works_on_a_failed_stack_or_names_the_way_out(
    status: str, way_out: str, permitted_changes: set[str]
) -> None:
    for line in STACK_LINES:
        cluster = stack_kinds.create_failed_stack(status)
        add_service_role(cluster.account)

        terminal = run(cluster.account, line)

        subcommand = shlex.split(line)[0]
        changes = set(list_changes(cluster.account)) - {"invoke"}  # No function is left.
        if terminal.exit_status or subcommand not in permitted_changes:
            assert not changes, (line, terminal.output)
        if terminal.exit_status and line not in {"deploy --dry-run", "logs etcd-1 --saved"}:
            advised = set(ADVISED_SUBCOMMAND_PATTERN.findall(terminal.output))
            assert way_out in advised, (line, terminal.output)
            assert status != "DELETE_FAILED" or "deploy" not in advised, (line, terminal.output)


@pytest.mark.parametrize("line", [line for line in STACK_LINES if line not in UNSIMULATED_LINES])
def test_each_subcommand_treats_a_stack_of_the_latest_release_like_a_current_one(line: str) -> None:
    expected = run(stack_kinds.create_project_stack().account, line).exit_status

    terminal = run(stack_kinds.create_released_stack(LATEST_RELEASE).account, line)

    assert terminal.exit_status == expected, terminal.output
    assert not re.search(r"of your own|is older than release", terminal.output)


@pytest.mark.parametrize("line", ["deploy --yes", "deploy --yes ClusterSize=1", "resize 1 --yes"])
@pytest.mark.parametrize("release", list_releases(since=stack_kinds.PREVIOUS_RELEASE))
def test_upgrade_and_shrink_of_an_earlier_release_are_not_refused(release: str, line: str) -> None:
    cluster = stack_kinds.create_released_stack(release, size=2)
    stack_kinds.add_declared_resources(cluster.stack)

    terminal = run(cluster.account, line)

    assert terminal.exit_status == 0, terminal.output
    assert cluster.account.list_requests("execute_change_set")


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
    del cluster.watch_stack.resources["ClusterHealth"]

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
        ("deploy StabilizationSeconds=7", {"StabilizationSeconds": "7"}),
        ("replace --all VolumeSize=40", {"VolumeSize": "40"}),
        ("upgrade 3.5.37", {"EtcdVersion": "3.5.37"}),
    ],
)
def test_change_of_a_nested_stack_says_what_to_set_in_the_parent(
    line: str, parameters: dict[str, str]
) -> None:
    terminal = run(stack_kinds.create_nested_stack().account, line)

    assert terminal.exit_status == 0
    (properties,) = re.findall(r"undo this change.* template of platform:\n((?:  .*\n)+)", terminal.output)
    assert yaml.safe_load(properties) == {"Parameters": parameters}


def test_replacement_in_a_nested_stack_says_that_the_parent_does_not_undo_it() -> None:
    output = run(stack_kinds.create_nested_stack().account, "replace --all").output
    assert "resets AutomaticReplacement. That does not undo the replacement" in output
    assert "will undo this change" not in output


def test_replacement_without_the_stored_markers_says_what_to_set_in_the_parent() -> None:
    cluster = stack_kinds.create_nested_stack()
    del cluster.stack.parameters["AutomaticReplacement"]
    assert "  Parameters:\n    Replace1: green\n" in run(cluster.account, "replace etcd-1").output


def test_repair_that_recreates_resources_says_what_to_set_in_the_parent() -> None:
    cluster = stack_kinds.create_nested_stack()
    repair = {"Template": "https://bucket.s3.amazonaws.com/template.yaml", "Resources": {}}
    cluster.stack.template = {**cluster.stack.template, "Metadata": {REPAIR_METADATA_KEY: repair}}
    cluster.account.responses["update_stack"] = lambda _: cluster.stack.set_status(
        "UPDATE_IN_PROGRESS", "UPDATE_COMPLETE"
    )
    missing = StackResource(cluster.stack.id, "Provider", "AWS::Lambda::Function", "")

    terminal = Terminal()
    with cluster.account.replace_edges(), terminal.attach():
        connection = cluster.account.connect()
        stack = get_stack(connection, "etcd")
        recreate_resources(connection, stack, [missing], create_console(), {"Replace1": "green"})

    assert "template of platform:\n  Parameters:\n    Replace1: green\n" in terminal.output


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


@pytest.mark.parametrize(
    ("operation", "dependent_line"), [("get_template", "list"), ("list_stack_resources", "repair --yes")]
)
def test_failed_lookup_stops_no_subcommand_that_keeps_the_template(
    operation: str, dependent_line: str
) -> None:
    """The ``dependent_line`` needs the operation for its own work, and not to tell whose stack it has."""
    for line in STACK_LINES:
        replaces_template = line.startswith(("deploy --yes", "terraform"))
        if replaces_template or line in {dependent_line, *UNSIMULATED_LINES}:
            continue
        cluster = stack_kinds.create_project_stack()
        cluster.account.responses[operation] = ACCESS_DENIED

        terminal = run(cluster.account, line)

        if terminal.exit_status:
            assert run(stack_kinds.create_project_stack().account, line).exit_status, (line, terminal.output)


@pytest.mark.parametrize("kind", FOREIGN_STACKS)
def test_unreadable_template_of_the_user_is_not_replaced(account: FakeAccount, kind: str) -> None:
    FOREIGN_STACKS[kind](account)
    account.responses["get_template"] = ACCESS_DENIED
    assert run(account, "deploy --yes").exit_status == 1
    assert list_changes(account) == []


# --- Stacks that the user names by their ARN ---


@pytest.mark.parametrize("line", [*sorted({*STACK_LINES} - UNSIMULATED_LINES), "role --policy deploy"])
def test_messages_call_a_stack_by_its_name(line: str) -> None:
    cluster = stack_kinds.create_nested_stack()

    output = run(cluster.account, f"--stack {cluster.stack.id} {line}").output

    # Terraform imports a stack by its ARN.
    assert output.count(cluster.stack.id) == (1 if line == "terraform" else 0), output


@pytest.mark.parametrize("line", ["deploy --yes", "resize 2 --yes", "repair --yes", "delete --yes"])
def test_arn_of_a_deleted_or_distant_stack_does_not_select_another_of_that_name(line: str) -> None:
    cluster = stack_kinds.create_project_stack()
    deleted_id = cluster.account.cloudformation.add_stack("etcd", "DELETE_COMPLETE").id
    status = cluster.stack.status

    for arn in (deleted_id, cluster.stack.id.replace("eu-west-1", "us-east-2")):
        run(cluster.account, f"--stack {arn} {line}")

        assert cluster.account.list_requests("create_change_set") == []
        assert cluster.stack.status == status


@pytest.mark.parametrize("line", ["snapshot", "defragment --compact --yes", "history", "user list"])
def test_arn_of_a_deleted_stack_invokes_no_function_of_its_successor(line: str) -> None:
    cluster = stack_kinds.create_project_stack()
    deleted = cluster.account.cloudformation.add_stack("etcd", "DELETE_COMPLETE")
    deleted.parameters, deleted.outputs = cluster.stack.parameters, cluster.stack.outputs

    terminal = run(cluster.account, f"--stack {deleted.id} {line}")

    assert terminal.exit_status == 1
    assert cluster.account.list_requests("invoke") == []


def test_status_calls_a_deleted_stack_by_its_name(account: FakeAccount) -> None:
    stack = account.cloudformation.add_stack("etcd", "DELETE_COMPLETE")
    assert run(account, f"status --stack {stack.id}").stdout.startswith("etcd has no cluster now.")


# --- Stacks that are older than the previous release ---

OLD_RELEASES = [
    pytest.param(release, marks=() if release in {"0.2.0", "0.18.0", "0.19.0"} else pytest.mark.long)
    for release in list_releases(since="0.1.0")
    if release not in list_releases(since=stack_kinds.PREVIOUS_RELEASE)
]
"""The releases that are too old. Three stand for those without ``Settings``, with it, and with a readable report."""
RELEASES_WITH_REPORT = list_releases(since="0.19.0")
LINES_FOR_ANY_RELEASE = {"why", "connect", "snapshot --list", "status --parameters"}
LINES_WITHOUT_REFUSAL = {*LINES_FOR_ANY_RELEASE, "list", "logs etcd-1 --saved", "purge", "vpc"}


def create_old_stack() -> SimulatedCluster:
    cluster = stack_kinds.create_project_stack()
    cluster.stack.template = stack_kinds.build_template_of_release("0.19.0")
    return cluster


def assert_old_stack_is_refused(account: FakeAccount, line: str) -> None:
    terminal = run(account, line)

    assert terminal.exit_status == 1, (line, terminal.output)
    assert terminal.output.count(INSTALL_PREVIOUS_COMMAND) == 1, (line, terminal.output)
    assert list_changes(account) == [], line


@pytest.mark.parametrize("release", OLD_RELEASES)
def test_each_subcommand_refuses_an_old_stack_unless_it_needs_no_function(release: str) -> None:
    cluster = stack_kinds.create_released_stack(release)
    add_service_role(cluster.account)

    for line in STACK_LINES:
        if line not in LINES_WITHOUT_REFUSAL:
            assert_old_stack_is_refused(cluster.account, line)
        elif line in LINES_FOR_ANY_RELEASE:
            terminal = run(cluster.account, line)
            assert terminal.exit_status == 0, (line, terminal.output)
            reads_report = line == "why" and release in RELEASES_WITH_REPORT
            assert bool(cluster.account.list_requests("invoke")) == reads_report, line


@pytest.mark.parametrize(
    "status", ["UPDATE_ROLLBACK_COMPLETE", "UPDATE_ROLLBACK_FAILED", "UPDATE_FAILED", "DELETE_FAILED"]
)
def test_old_stack_is_refused_whatever_has_failed(status: str) -> None:
    cluster = create_old_stack()
    fail_operation(cluster.stack, status, "it has failed: run etcd-resize deploy")

    for line in ("status", "deploy --yes", "resize 2 --yes", "repair --yes", "delete --yes"):
        assert_old_stack_is_refused(cluster.account, line)
    assert run(cluster.account, "why").output.count(INSTALL_PREVIOUS_COMMAND) == 1


@pytest.mark.parametrize("line", ["deploy --yes", "delete --yes"])
def test_old_stack_whose_creation_was_rolled_back_needs_no_other_command(line: str) -> None:
    cluster = stack_kinds.create_failed_stack("ROLLBACK_COMPLETE")
    cluster.stack.template = stack_kinds.build_template_of_release("0.19.0")

    terminal = run(cluster.account, line)

    assert terminal.exit_status == 0, terminal.output


@pytest.mark.parametrize("line", ["deploy --yes", "resize 2 --yes", "repair --yes", "delete --yes"])
def test_old_stack_is_refused_although_its_template_cannot_be_read(line: str) -> None:
    account = create_old_stack().account
    account.responses["get_template"] = ACCESS_DENIED
    assert_old_stack_is_refused(account, line)


@pytest.mark.parametrize(
    ("release", "published_version", "exit_status"),
    [("0.19.0", "1.0.0", 1), (stack_kinds.PREVIOUS_RELEASE, "0.1.0", 0)],
)
def test_version_under_which_the_user_has_published_the_template_does_not_count(
    release: str, published_version: str, exit_status: int
) -> None:
    cluster = stack_kinds.create_project_stack()
    template = stack_kinds.build_template_of_release(release)
    template["Metadata"]["AWS::ServerlessRepo::Application"]["SemanticVersion"] = published_version
    cluster.stack.template = template

    assert run(cluster.account, "snapshot").exit_status == exit_status


def test_why_advises_the_previous_command_for_a_nested_stack_although_cloudformation_has_left_no_event(
    account: FakeAccount,
) -> None:
    parent = stack_kinds.add_parent_stack(account)
    nested = account.cloudformation.stacks[parent.resources["Etcd"].physical_id]
    nested.template = stack_kinds.build_template_of_release("0.2.0")

    for line in ("why", f"why --stack {NESTED_NAME}"):
        output = run(account, line).output
        assert f"the stack {NESTED_NAME} is older than release {PREVIOUS_RELEASE_NAME}" in output
        assert INSTALL_PREVIOUS_COMMAND in output
    assert_old_stack_is_refused(account, f"resize 5 --stack {NESTED_NAME}")


@pytest.mark.parametrize("release", OLD_RELEASES)
def test_list_shows_an_old_stack_with_its_health_or_else_the_advice(release: str) -> None:
    account = stack_kinds.create_released_stack(release).account

    terminal = run(account, "list --json")

    (row,) = json.loads(terminal.stdout)
    assert row["release"] == ("0.4.0" if release == "0.5.0" else release)
    if release in RELEASES_WITH_REPORT:
        assert (terminal.exit_status, row["health"]) == (0, "healthy")
    else:
        assert (row["health"], account.list_requests("invoke")) == ("unknown", [])
        assert f"is older than release {PREVIOUS_RELEASE_NAME}" in json.dumps(row["diagnosis"])


def test_snapshot_is_restored_into_a_new_stack_beside_an_old_one() -> None:
    account = create_old_stack().account
    account.responses["head_object"] = {"ContentLength": 1}

    terminal = run(account, "restore s3://bucket/last.db --yes --stack etcd-2")

    assert terminal.exit_status == 0, terminal.output
    assert {request["StackName"] for request in account.list_requests("create_change_set")} == {"etcd-2"}
