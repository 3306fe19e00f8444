"""Test what `etcd-resize samconfig` prints and saves. tests/stack deploys its environments with the real sam."""

from __future__ import annotations

import tomllib
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import yaml

from etcd_resize.aws import format_tags
from etcd_resize_cli.__main__ import main
from etcd_resize_cli.cloud import networks, roles, uploads
from etcd_resize_cli.cloud.roles import ServiceRole
from etcd_resize_cli.cloud.stacks import Stack
from etcd_resize_cli.deployment import preflight, sam_environment, service_roles
from etcd_resize_cli.samconfig import writer
from playground.host.tools import ROOT
from tests.support.checkout.sam_settings import read_with_sam

SHIPPED = (ROOT / "samconfig.toml").read_text(encoding="utf-8")
ROLE = ServiceRole("arn:role", "arn:boundary", service_roles.get_minimum_role_revision(), "arn:roles")
PREFIX_ROLE = replace(ROLE, prefix="orders")
TAGS = {"team": "data bases", "cost center": "42", "empty": ""}
STACK = Stack(
    "etcd",
    "arn:etcd",
    "UPDATE_COMPLETE",
    {"ClusterSize": "5", "VpcId": "vpc-1", "Members": "green", "PermissionsBoundary": "arn:boundary"},
    {},
    {"RoleARN": "arn:own-role", "Tags": format_tags(TAGS), "NotificationARNs": ["arn:topic"]},
)
NEW_PARAMETERS = ["ClusterSize=3", "VpcId=vpc-1", "PermissionsBoundary=arn:boundary"]

Run = Callable[..., tuple[int, str, str]]


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return the shipped samconfig.toml, copied into the current folder."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "samconfig.toml").write_text(SHIPPED, encoding="utf-8")
    return tmp_path / "samconfig.toml"


@pytest.fixture
def run(file: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Run:
    """Return a function that runs the command in a fake account, and returns its exit status and its output."""
    for name in ("AWS_REGION", "AWS_DEFAULT_REGION"):
        monkeypatch.setenv(name, "eu-west-1")
    monkeypatch.setattr(sam_environment, "require_cluster_stack", lambda *_: None)
    monkeypatch.setattr(networks, "choose_network_parameters", lambda *_: ({"VpcId": "vpc-1"}, []))
    monkeypatch.setattr(preflight, "collect_preflight_warnings", lambda *_: [])
    monkeypatch.setattr(uploads, "ensure_upload_bucket", lambda *arguments: f"{arguments[-1]}-uploads")

    def run_command(
        *words: str, stack: Stack | None = None, role: ServiceRole | None = ROLE
    ) -> tuple[int, str, str]:
        monkeypatch.setattr(sam_environment, "find_stack", lambda *_: stack)
        monkeypatch.setattr(roles, "find_role_for_stack", lambda *_: role)
        return main(["samconfig", *words]), *capsys.readouterr()

    return run_command


def parse_settings(text: str, environment: str = "default") -> Any:
    return tomllib.loads(text)[environment]["deploy"]["parameters"]


@pytest.mark.parametrize("status", ["", "REVIEW_IN_PROGRESS", "ROLLBACK_COMPLETE", "CREATE_FAILED"])
def test_stack_that_was_never_created_gets_the_network_and_the_boundary(
    run: Run, file: Path, status: str
) -> None:
    _, printed, notes = run("--tag", "team=data", stack=replace(STACK, status=status) if status else None)
    assert parse_settings(printed) == {
        "stack_name": "etcd",
        "region": "eu-west-1",
        "role_arn": "arn:role",
        "capabilities": "CAPABILITY_IAM CAPABILITY_AUTO_EXPAND",
        "resolve_s3": True,
        "fail_on_empty_changeset": False,
        "tags": ["team=data"],
        "parameter_overrides": NEW_PARAMETERS,
    }
    assert ("run etcd-resize delete" in notes) == (status in {"ROLLBACK_COMPLETE", "CREATE_FAILED"})
    assert file.read_text(encoding="utf-8") == SHIPPED


@pytest.mark.integration
def test_sam_reads_the_role_tags_topics_and_only_the_size_of_an_existing_stack(run: Run, file: Path) -> None:
    file.write_text(run(stack=STACK)[1], encoding="utf-8")
    (settings,) = read_with_sam(file.parent, [[]])
    assert settings["parameter_overrides"] == {"ClusterSize": "5"}
    assert (settings["role_arn"], settings["tags"]) == ("arn:own-role", TAGS)
    assert settings["notification_arns"] == ["arn:topic"]


def test_existing_stack_without_the_boundary_does_not_get_the_role(run: Run) -> None:
    _, printed, notes = run(stack=replace(STACK, parameters={"ClusterSize": "1"}, options={}))
    assert "role_arn" not in parse_settings(printed)
    assert "The next etcd-resize deploy gives it the role" in notes


@pytest.mark.parametrize("newline", ["\n", "\r\n"])
def test_save_keeps_every_line_and_is_idempotent(run: Run, file: Path, newline: str) -> None:
    before = f'{SHIPPED}parameter_overrides = "ClusterSize=3" # mine\n'.replace("\n", newline).encode()
    file.write_bytes(before)
    file.chmod(0o640)
    status, _, notes = run("--save")
    saved = file.read_bytes()
    assert (status, saved[: len(before)], file.stat().st_mode & 0o777) == (0, before, 0o640)
    assert saved[len(before) :].decode() == f'region = "eu-west-1"{newline}role_arn = "arn:role"{newline}'
    assert "was kept, although it lacks VpcId=vpc-1 PermissionsBoundary=arn:boundary" in notes
    assert "lacks no setting" in run("--save")[1]
    assert file.read_bytes() == saved


@pytest.mark.parametrize(
    ("upload_setting", "role", "expected"),
    [
        ("resolve_s3 = true", PREFIX_ROLE, {"resolve_s3": False, "s3_bucket": "orders-uploads"}),
        ('s3_bucket = "mine"', PREFIX_ROLE, {"s3_bucket": "mine"}),
        ('s3_bucket = "mine"', ROLE, {"s3_bucket": "mine"}),
        ("", ROLE, {"resolve_s3": True}),
    ],
)
def test_save_replaces_only_the_shipped_upload_setting(
    run: Run, file: Path, upload_setting: str, role: ServiceRole, expected: dict[str, object]
) -> None:
    file.write_text(SHIPPED.replace("resolve_s3 = true", upload_setting), encoding="utf-8")
    assert run("--save", role=role)[0] == 0
    settings = parse_settings(file.read_text(encoding="utf-8"))
    assert {key: value for key, value in settings.items() if "s3" in key} == expected


@pytest.mark.parametrize("content", [SHIPPED, None, '[prod.global.parameters]\nprofile = "" # none\n'])
def test_save_creates_an_environment_or_a_file(run: Run, file: Path, content: str | None) -> None:
    file.unlink()
    if content:
        file.write_text(content, encoding="utf-8")
    assert run("--save", "--config-env", "prod", "--stack", "orders-prod", role=PREFIX_ROLE)[0] == 0
    saved = file.read_text(encoding="utf-8")
    assert (content or "") in saved
    assert tomllib.loads(saved)["version"] == writer.FORMAT_VERSION
    assert "RolePrefix=orders" in parse_settings(saved, "prod")["parameter_overrides"]
    assert parse_settings(run("--config-env", "prod")[1], "prod")["stack_name"] == "orders-prod"


@pytest.mark.parametrize(
    ("addition", "words", "account", "reason"),
    [
        ("", ["--stack", "other"], {}, "Add --config-env"),
        ('region = "us-east-1"\n', [], {}, "Add --config-env"),
        ('profile = "prod"\n', [], {}, "Add --config-env"),
        ('stack_name = "other"\n', ["--stack", "other"], {}, "[default.global.parameters]"),
        ("", ["--config-env", "prod"], {}, "needs a name and a stack"),
        ("", ["--config-env", "", "--stack", "other"], {}, "needs a name and a stack"),
        ("", [], {"role": None}, "run etcd-resize role"),
        ("", [], {"role": replace(ROLE, revision=1)}, "run etcd-resize role"),
        ("", [], {"stack": replace(STACK, status="UPDATE_IN_PROGRESS")}, "is changing the stack"),
        ("", ["vpc-2"], {"stack": STACK}, "vpc-2"),
        ("", ["--tag", "a=\"b\" c='d' e=\\"], {}, "sam cannot read the tag"),
        ("broken\n", [], {}, "cannot read samconfig.toml"),
    ],
)
def test_refused_save_changes_nothing(
    run: Run, file: Path, addition: str, words: list[str], account: dict[str, Any], reason: str
) -> None:
    file.write_text(SHIPPED + addition, encoding="utf-8")
    status, printed, notes = run("--save", *words, **account)
    assert (status, printed, file.read_text(encoding="utf-8")) == (1, "", SHIPPED + addition)
    assert reason in notes


def test_broken_file_does_not_prevent_printing(run: Run, file: Path) -> None:
    file.write_text("broken", encoding="utf-8")
    assert parse_settings(run()[1])["parameter_overrides"] == NEW_PARAMETERS


def test_yaml_file_gets_yaml_and_is_neither_edited_nor_hidden_by_a_toml_file(run: Run, file: Path) -> None:
    file.rename(file.with_suffix(".yaml")).write_text("version: 0.1\n", encoding="utf-8")
    assert "edits only TOML files" in run("--save")[2]
    assert not file.exists()
    assert (
        yaml.safe_load(run()[1])["default"]["deploy"]["parameters"]["parameter_overrides"] == NEW_PARAMETERS
    )
