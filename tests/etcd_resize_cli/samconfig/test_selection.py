"""Test which stack, region, profile and parameters the command takes from its options and from a samconfig file."""

from __future__ import annotations

import shlex
import sys
from argparse import Namespace
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from etcd_resize_cli.__main__ import main
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.deployment.change_sets import StackChanger
from etcd_resize_cli.deployment.roles import service_roles
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.subcommands import status
from etcd_resize_cli.subcommands.catalog import CONNECT_FAILED_SCRIPT

SAMCONFIG = """version = 0.1
[default.global.parameters]
stack_name = "etcd"
[staging.deploy.parameters]
stack_name = "etcd-staging"
parameter_overrides = "ClusterSise=1"
[prod.global.parameters]
stack_name = "etcd-prod"
region = "eu-west-1"
profile = "prod"
[prod.deploy.parameters]
role_arn = "arn:role"
tags = ["team=data", "stage=prod"]
notification_arns = "arn:topic"
parameter_overrides = ["ClusterSize=5", "VolumeSize=20"]
[nameless.deploy.parameters]
region = "eu-west-2"
"""
Run = Callable[[str], tuple[int, str, str]]


@pytest.fixture
def run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Run:
    """Return a function that runs a command beside ``SAMCONFIG``. There, ``status`` only prints its target."""

    def print_target(account: Account, name: str, arguments: Namespace) -> int:
        sys.stdout.write(f"{name} {account.region} {getattr(arguments, 'profile', '-')}")
        return 0

    def run_command(command_line: str) -> tuple[int, str, str]:
        return main(shlex.split(command_line)), *capsys.readouterr()

    monkeypatch.chdir(tmp_path)
    Path("samconfig.toml").write_text(SAMCONFIG, encoding="utf-8")
    Path("aws").write_text("[profile prod]\n[profile admin]\n", encoding="utf-8")
    for name in ("AWS_REGION", "AWS_PROFILE"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("AWS_CONFIG_FILE", "aws")
    monkeypatch.setenv("AWS_DEFAULT_REGION", "us-east-1")
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setattr(status, "run", print_target)
    return run_command


@pytest.mark.parametrize(
    ("command_line", "target"),
    [
        ("status --config-env prod", "etcd-prod eu-west-1 prod"),
        ("--config-env=staging status", "etcd-staging us-east-1 -"),
        ("status --config-file samconfig.toml", "etcd us-east-1 -"),
        ("--stack b status --config-env prod --region us-west-2 --profile admin", "b us-west-2 admin"),
        ("status --config-env nameless --stack b", "b eu-west-2 -"),
        ("status --stack etcd-staging", "etcd-staging us-east-1 -"),
        ("status --stack unrelated", "unrelated us-east-1 -"),
    ],
)
def test_options_precede_the_file_which_precedes_variables(command_line: str, target: str, run: Run) -> None:
    assert run(command_line) == (0, target, "")


def test_without_the_options_the_file_causes_only_a_note(run: Run) -> None:
    prod = "etcd-prod in eu-west-1 with the profile prod (--config-env prod)"
    assert run("status --json") == (
        0,
        "etcd us-east-1 -",
        (
            "Note: this command acts on the stack etcd in us-east-1. samconfig.toml names other stacks:"
            f" etcd-staging (--config-env staging), {prod}.\n"
        ),
    )
    assert run("status --stack etcd-prod")[2].endswith(f"names other stacks: {prod}.\n")


def test_region_variable_that_sam_ignores_causes_a_note(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_REGION", "ap-south-1")
    assert "AWS_REGION=ap-south-1, which sam ignores" in run("status --config-env staging")[2]
    assert run("status --config-env prod") == (0, "etcd-prod eu-west-1 prod", "")


@pytest.mark.parametrize(
    "content", [b"<<<<<<<", b"\xff", b"[a.deploy.parameters]\nstack_name = [1]", b"a=" + b"[" * 9999]
)
def test_broken_file_stops_only_a_command_that_asks_for_it(content: bytes, run: Run) -> None:
    Path("samconfig.toml").write_bytes(content)
    exit_status, target, note = run("status")
    assert (exit_status, target, note.startswith("Note: cannot ")) == (0, "etcd us-east-1 -", True)
    assert run("--config-env a connect")[:2] == (1, f"{CONNECT_FAILED_SCRIPT}\n")


@pytest.mark.parametrize(
    ("command_line", "cause"),
    [
        (
            "status --config-env prd",
            "no environment 'prd': set --config-env to one of default, staging, prod",
        ),
        ("status --config-env ''", "no environment ''"),
        ("status --config-env nameless", "no stack_name in [nameless.deploy.parameters] of samconfig.toml"),
        ("status --config-file other.toml", "cannot read other.toml: No such file"),
        ("deploy --config-env staging", "there is no parameter ClusterSise: do you mean ClusterSize?"),
    ],
)
def test_mistake_never_falls_back_to_the_default_stack(command_line: str, cause: str, run: Run) -> None:
    exit_status, target, message = run(command_line)
    assert (exit_status, target) == (1, "")
    assert cause in message


def test_deploy_says_to_remove_a_retired_parameter_from_the_file(run: Run) -> None:
    Path("samconfig.toml").write_text(
        """[guided.deploy.parameters]\nstack_name = "etcd"\nparameter_overrides = 'TlsGeneration=""'\n"""
    )

    exit_status, _, message = run("deploy --config-env guided")

    assert exit_status == 1
    assert "[guided.deploy.parameters]" in message
    assert "no parameter TlsGeneration any more: remove it" in message


def test_deploy_merges_the_command_line_into_the_settings_of_the_file(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    deployments: list[tuple[Any, ...]] = []

    def refuse(changer: StackChanger, requested: dict[str, str]) -> None:
        tags = {**changer.configured_tags, **changer.tags}
        deployments.append((changer.name, changer.role, tags, changer.topics, requested))
        raise CommandError("refused")

    monkeypatch.setattr("etcd_resize_cli.deployment.checks.release_change.find_stack", lambda *_: None)
    monkeypatch.setattr("etcd_resize_cli.deployment.change_sets.describe_stack", lambda *_: None)
    monkeypatch.setattr(service_roles, "choose_service_role_and_prepare_stack", refuse)
    run("deploy --config-env prod VolumeSize=40 --tag team=core")
    run("deploy --config-env prod VolumeSize=40 ClusterSize=3 --tag team=core")
    options = ("etcd-prod", "arn:role", {"team": "core", "stage": "prod"}, ["arn:topic"])
    assert deployments == [(*options, {"ClusterSize": size, "VolumeSize": "40"}) for size in "53"]


def test_refused_stack_name_is_blamed_on_its_origin(run: Run) -> None:
    Path("samconfig.toml").write_text(SAMCONFIG.replace("etcd-staging", "étcd"), encoding="utf-8")
    assert "check stack_name in [staging.deploy.parameters] of" in run("status --config-env staging")[2]
    assert "check --stack" in run("status --config-env staging --stack étcd")[2]
