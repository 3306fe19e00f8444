"""Follow the commands that ``role`` and ``samconfig --save`` print, from an empty account to the deployment."""

from __future__ import annotations

import shlex
import sys
from pathlib import Path
from typing import Any

import pytest

from etcd_resize_cli.cloud.iam import roles
from etcd_resize_cli.cloud.iam.roles import get_bundled_role_revision
from etcd_resize_cli.cloud.s3 import uploads
from etcd_resize_cli.deployment.roles import role_stacks
from etcd_resize_cli.samconfig.files import read_environments
from etcd_resize_cli.subcommands import deploy as deploy_subcommand
from playground.host.tools import ROOT
from tests.support.account.clusters import add_cluster
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import build_error
from tests.support.account.terminal import Terminal

SHIPPED = (ROOT / "samconfig.toml").read_text(encoding="utf-8")
FILE = Path("samconfig.toml")
SAVE = "etcd-resize samconfig --save"


@pytest.fixture(autouse=True)
def _enter_clone(account: FakeAccount, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Enter a clone. The fake account deploys no template, so a role exists once the command has asked for it."""
    monkeypatch.chdir(tmp_path)
    FILE.write_text(SHIPPED, encoding="utf-8")
    Path("template.yaml").touch()
    Path("etcd_resize_cli").mkdir()
    revision = get_bundled_role_revision()
    existing = {"": roles.ServiceRole("arn:role", "arn:boundary", revision, "arn:roles")}

    def create_role(*arguments: Any) -> roles.ServiceRole:
        prefix = arguments[-1]
        existing[prefix] = roles.ServiceRole("arn:role", "arn:boundary", revision, "arn:roles", prefix=prefix)
        return existing[prefix]

    monkeypatch.setattr(role_stacks, "create_or_update_role", create_role)
    monkeypatch.setattr(role_stacks, "list_isolation_warnings", lambda *_: [])
    monkeypatch.setattr(roles, "find_service_role", lambda _, prefix="": existing.get(prefix))
    monkeypatch.setattr(uploads, "ensure_upload_bucket", lambda *_: "uploads")


def get_next_command(terminal: Terminal) -> str:
    terminal.check_exit_status()
    last_line = terminal.output.splitlines()[-1]
    assert last_line.startswith("Next: ")
    return last_line.removeprefix("Next: ")


def read_parameters(environment: str = "default") -> dict[str, str]:
    return read_environments(FILE)[environment].parse_overrides()


@pytest.mark.parametrize(
    ("options", "environment", "stack"),
    [
        ("", "default", "etcd"),
        ("--stack payments", "payments", "payments"),
        ("--prefix orders", "orders-etcd", "orders-etcd"),
        ("--prefix orders --stack orders-db", "orders-db", "orders-db"),
        ("--prefix orders --stack db", "orders-db", "orders-db"),
    ],
)
def test_each_step_names_the_next(account: FakeAccount, options: str, environment: str, stack: str) -> None:
    role = account.run(f"etcd-resize role {options}")
    assert role.stdout.startswith("--role-arn arn:role")
    assert role.stdout.count("\n") == 1

    deploy = get_next_command(account.run(get_next_command(role)))
    selector = "" if environment == "default" else f" --config-env {environment}"
    assert deploy == f"sam build && sam deploy{selector}"
    assert read_environments(FILE)[environment].get_text("stack_name") == stack


def test_role_names_no_step_inside_a_command_substitution(
    account: FakeAccount, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    assert account.run_command("role") == 0
    assert capsys.readouterr() == ("--role-arn arn:role\n", "")


def test_role_of_an_existing_stack_leads_to_no_deployment(account: FakeAccount) -> None:
    add_cluster(account)
    assert get_next_command(account.run("etcd-resize role")) == "etcd-resize status"


def test_role_names_no_new_stack_beside_existing_ones_unless_it_is_chosen(account: FakeAccount) -> None:
    add_cluster(account, "etcd-staging")
    add_cluster(account, "etcd-prod")

    assert get_next_command(account.run("etcd-resize role")) == "etcd-resize list"
    assert "samconfig --save" in get_next_command(account.run("etcd-resize role --stack etcd-new"))
    assert "samconfig --save" in get_next_command(account.run("etcd-resize role --prefix orders"))


def test_save_names_the_chosen_network_and_the_way_to_the_alarms(account: FakeAccount) -> None:
    printed = account.run(SAVE).stdout
    saved = read_parameters()
    subnets = [
        subnet for subnet in account.ec2.subnets if subnet["SubnetId"] in saved["SubnetIds"].split(",")
    ]
    zones = [subnet["AvailabilityZone"] for subnet in subnets]
    assert len(zones) == 3
    assert all(text in printed for text in (saved["VpcId"], saved["ClientCidr"], *zones))

    (setting,) = (word for word in shlex.split(printed.partition("To get the alarms")[2]) if "=" in word)
    FILE.write_text(FILE.read_text().replace('"ClusterSize=3",\n', f'"ClusterSize=3", "{setting}",\n'))
    again = account.run(SAVE)
    assert "AlarmEmail" in read_parameters()
    assert ("alarms" in again.output, "Warning" in again.output) == (False, False)


@pytest.mark.parametrize("value", ["on", "off"])
def test_restarts_are_left_to_the_template_unless_the_list_sets_them(
    account: FakeAccount, value: str
) -> None:
    account.run(SAVE)
    assert "RestartMembers" not in read_parameters()

    edited = FILE.read_text().replace('"ClusterSize=3",\n', f'"ClusterSize=3", "RestartMembers={value}",\n')
    FILE.write_text(edited)
    account.run(SAVE)

    assert (FILE.read_text(), read_parameters()["RestartMembers"]) == (edited, value)


def test_incomplete_list_must_be_completed_before_the_deployment(account: FakeAccount) -> None:
    FILE.write_text(f'{SHIPPED}parameter_overrides = ["ClusterSize=1"]\n')
    terminal = account.run(SAVE)
    assert "although it lacks VpcId=" in terminal.stderr
    assert "First compare samconfig.toml with the warnings above." in terminal.stdout
    assert "will use this network" not in terminal.stdout


def test_existing_stack_gets_only_its_size(account: FakeAccount) -> None:
    add_cluster(account)
    assert "updates that stack to the clone's release" in account.run(SAVE).stdout
    assert [*read_parameters()] == ["ClusterSize"]


@pytest.mark.parametrize(
    ("code", "message"),
    [
        ("AccessDenied", "denied"),
        ("Throttling", "Rate exceeded"),
        ("AccessDenied", "the role does not exist"),
    ],
)
def test_nothing_is_saved_if_it_is_unknown_whether_the_stack_exists(
    account: FakeAccount, code: str, message: str
) -> None:
    account.responses["describe_stacks"] = build_error(code, message)
    assert account.run(SAVE).exit_status == 1
    assert FILE.read_text() == SHIPPED


def test_failed_creation_is_deleted_first(account: FakeAccount) -> None:
    add_cluster(account).status = "ROLLBACK_COMPLETE"
    assert get_next_command(account.run(SAVE)) == "etcd-resize delete"


def enter_own_repository(monkeypatch: pytest.MonkeyPatch) -> None:
    Path("team").mkdir()
    monkeypatch.chdir("team")


def test_sam_gets_the_absolute_path_of_a_file_outside_the_clone(account: FakeAccount) -> None:
    Path("team").mkdir()
    command = get_next_command(account.run(f"{SAVE} --config-file team/samconfig.toml"))
    assert command == f"sam build && sam deploy --config-file {Path('team', FILE).absolute()}"


@pytest.mark.parametrize(
    ("options", "stack"),
    [
        ("", "etcd"),
        ("--config-env prod --stack etcd-prod", "etcd-prod"),
        ("--config-file 'my clusters.toml'", "etcd"),
        ("--stack etcd-dev --region eu-west-1", "etcd-dev"),
    ],
)
def test_command_printed_in_an_empty_folder_deploys_the_saved_environment(
    account: FakeAccount, monkeypatch: pytest.MonkeyPatch, options: str, stack: str
) -> None:
    deployments = []
    monkeypatch.setattr(
        deploy_subcommand,
        "upload_and_deploy",
        lambda changer, _words, configured: deployments.append((changer.name, changer.role, configured)),
    )
    enter_own_repository(monkeypatch)

    terminal = account.run(f"{SAVE} {options}")
    assert "clone" not in terminal.output
    account.run(get_next_command(terminal)).check_exit_status()

    ((name, role, configured),) = deployments
    assert (name, role, configured["ClusterSize"]) == (stack, "arn:role", "3")


def test_template_of_another_application_is_not_taken_for_a_clone(
    account: FakeAccount, monkeypatch: pytest.MonkeyPatch
) -> None:
    """sam would put that template on the cluster's stack, and so delete the members."""
    add_cluster(account)
    enter_own_repository(monkeypatch)
    Path("template.yaml").write_text("Resources: {}\n", encoding="utf-8")

    terminal = account.run(SAVE)
    assert get_next_command(terminal) == "etcd-resize deploy --config-env default"
    assert "updates that stack to this command's release" in terminal.stdout
