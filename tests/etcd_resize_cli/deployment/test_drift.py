"""Test what the command prints if a samconfig file differs from the stack, or would undo a change."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from etcd_resize.aws import format_tags
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.command_line.global_options import GlobalOptions
from etcd_resize_cli.deployment import hcl
from etcd_resize_cli.deployment.drift import Drift, describe_next_sam_deploy
from playground.host.tools import ROOT
from tests.support.account.clusters import create_account

SAMCONFIG = """version = 0.1
[staging.deploy.parameters]
stack_name = "etcd"
profile = "staging"
parameter_overrides = "ClusterSize=1"
[prod.global.parameters]
stack_name = "etcd"
profile = "prod"
region = "eu-west-1"
parameter_overrides = ["ClusterSize=3 VolumeSize=20", "AutomaticReplacement=1-all"]
[mapping.deploy.parameters]
stack_name = "other"
parameter_overrides = {ClusterSize = {default = 3}}
"""
BEFORE = {"ClusterSize": "3", "VolumeSize": "20", "Tls": "on", "AutomaticReplacement": "1-all"}


@pytest.fixture(autouse=True)
def _samconfig(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("samconfig.toml").write_text(SAMCONFIG, encoding="utf-8")


def describe(requested: dict[str, str], stack: str = "etcd", **options: str) -> list[str]:
    drift = Drift.from_update(stack, BEFORE, requested)
    return [*drift.describe_for_samconfig(GlobalOptions(**options), "eu-west-1")]


@pytest.mark.parametrize("options", [{"profile": "prod"}, {"config_env": "prod"}])
def test_warning_has_only_the_changed_items_and_names_their_place(options: dict[str, str]) -> None:
    (warning,) = describe({"ClusterSize": "5", "Tls": "off"}, **options)
    assert warning.splitlines() == [
        (
            "Warning: samconfig.toml also sets ClusterSize, so the next sam deploy will undo this change. To keep it,"
            " commit these items in parameter_overrides in [prod.global.parameters] of samconfig.toml, and keep the"
            " others:"
        ),
        '  "ClusterSize=5"',
    ]
    assert Path("samconfig.toml").read_text(encoding="utf-8") == SAMCONFIG


@pytest.mark.parametrize(
    "requested", [{"Tls": "off"}, {"ClusterSize": "3"}, {"AutomaticReplacement": "2-all"}]
)
def test_no_warning_for_a_change_that_sam_would_keep(requested: dict[str, str]) -> None:
    assert describe(requested, profile="prod") == []


def test_only_the_environments_of_the_changed_stack_and_region_count() -> None:
    assert describe({"ClusterSize": "5"}, "etcd-2", config_env="prod") == []
    drift = Drift.from_update("etcd", BEFORE, {"ClusterSize": "5"})
    (warning,) = drift.describe_for_samconfig(GlobalOptions(config_env="prod"), "us-east-1")
    assert "[staging.deploy.parameters]" in warning


def test_unknown_profile_may_lead_to_the_account_of_any_environment() -> None:
    assert len(describe({"ClusterSize": "5"}, profile="admin")) == 2


def test_earlier_change_that_is_not_committed_is_named() -> None:
    drift = Drift.from_update("etcd", BEFORE | {"ClusterSize": "5"}, {"VolumeSize": "40"})
    _, remark = drift.describe_for_samconfig(GlobalOptions(config_env="prod"), "eu-west-1")
    assert remark == "The environment still differs from the stack, which has ClusterSize=5"


@pytest.mark.parametrize(
    "requested", [{"ClusterSize": "5"}, {"EtcdRelease": "https://new-token@example.com"}]
)
def test_warning_has_no_secret(requested: dict[str, str]) -> None:
    Path("private.yaml").write_text("EtcdRelease: https://file-token@example.com", encoding="utf-8")
    extend_shipped_file('parameter_overrides = ["ClusterSize=3", "file://private.yaml"]')
    drift = Drift.from_update("etcd", BEFORE | {"EtcdRelease": "https://stack-token@example.com"}, requested)

    output = "\n".join(drift.describe_for_samconfig(GlobalOptions(), "eu-west-1"))

    assert "EtcdRelease" in output
    assert "token" not in output


def test_overrides_that_cannot_be_read_cause_a_warning_and_no_error() -> None:
    (warning,) = describe({"ClusterSize": "5"}, "other")
    assert "the value of ClusterSize must be a string" in warning
    assert warning.endswith("Check that the next sam deploy keeps ClusterSize=5")


STACK = Stack("etcd", "arn", "UPDATE_COMPLETE", BEFORE, {})
TAGGED_STACK = replace(STACK, options={"Tags": format_tags({"team": "a", "aws:own": "b"})})
RESIZED = 'parameter_overrides = "ClusterSize=5"'


def extend_shipped_file(settings: str) -> None:
    Path("samconfig.toml").write_text((ROOT / "samconfig.toml").read_text() + settings)


@pytest.mark.parametrize(
    ("settings", "stack", "effect"),
    [
        (
            'parameter_overrides = "ClusterSize=5 VolumeSize=99 Tls=on"',
            STACK,
            "change ClusterSize from 3 to 5, VolumeSize",
        ),
        ('region = "eu-west-1"', TAGGED_STACK, "remove the tag team"),
        ('tags = "team=b stage=c"', TAGGED_STACK, "change the tag team, the tag stage"),
        ('role_arn = "a"\nnotification_arns = "b"', STACK, "change the service role, the SNS topics"),
    ],
)
def test_note_names_what_sam_would_change(settings: str, stack: Stack, effect: str) -> None:
    extend_shipped_file(settings)
    assert f"would {effect}. To " in describe_next_sam_deploy(stack, GlobalOptions(), "eu-west-1")


@pytest.mark.parametrize(
    ("settings", "stack"),
    [
        ("", TAGGED_STACK),
        ('tags = "team=a"\nparameter_overrides = "ClusterSize=3 AutomaticReplacement=2-all"', TAGGED_STACK),
        (RESIZED, replace(STACK, status="UPDATE_IN_PROGRESS")),
        (RESIZED, replace(STACK, status="ROLLBACK_COMPLETE")),
        (RESIZED, replace(STACK, parameters=BEFORE | {hcl.MANAGED_BY_PARAMETER: hcl.MANAGED_BY_TERRAFORM})),
        (RESIZED, replace(STACK, name="other")),
        (f'{RESIZED}\nprofile = "other"', STACK),
        ("broken", STACK),
    ],
)
def test_no_note_unless_the_file_is_known_to_change_the_stack(settings: str, stack: Stack) -> None:
    extend_shipped_file(settings)
    assert not describe_next_sam_deploy(stack, GlobalOptions(), "eu-west-1")


@pytest.mark.parametrize("words", [[], ["--json"], ["--config-env", "default"]])
def test_status_prints_the_note_on_standard_error(
    words: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    extend_shipped_file(RESIZED)
    assert create_account("etcd").run_command("status", *words) == 0
    program = "etcd-resize --stack etcd" if "--config-env" in words else "etcd-resize"
    assert (
        f"from 1 to 5. To preview that, run {program} deploy --config-env default --dry-run\n"
        in capsys.readouterr().err
    )


@pytest.mark.parametrize(
    ("development", "production", "noted"),
    [
        ('parameter_overrides = "ClusterSize=3"', "", ""),
        ('parameter_overrides = "ClusterSize=1"', "", "dev"),
        ('region = "eu-west-1"', "", "prod"),
        ('parameter_overrides = "ClusterSize=3"', 'profile = "default"', "prod"),
        ('parameter_overrides = "ClusterSize=3"', 'role_arn = "arn:aws:iam::111111111111:role/a"', "prod"),
        (f'{RESIZED}\nrole_arn = "arn:aws:iam::222222222222:role/etcd-resize"', "", "prod"),
    ],
)
def test_note_skips_the_environments_of_other_accounts(
    development: str, production: str, noted: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("AWS_PROFILE", raising=False)
    Path("samconfig.toml").write_text(
        f'[dev.deploy.parameters]\nstack_name = "etcd"\n{development}\n'
        f'[prod.deploy.parameters]\nstack_name = "etcd"\n{RESIZED}\n{production}\n',
        encoding="utf-8",
    )
    stack = replace(STACK, id="arn:aws:cloudformation:eu-west-1:111111111111:stack/etcd/1")
    note = describe_next_sam_deploy(stack, GlobalOptions(), "eu-west-1")
    assert note.partition("--config-env ")[2].removesuffix(" --dry-run") == noted


def test_dry_run_does_not_speak_of_a_change_that_was_made() -> None:
    extend_shipped_file('parameter_overrides = "ClusterSize=1"')
    output = create_account("etcd").run("etcd-resize deploy ClusterSize=3 --dry-run").output
    assert "would undo this change. If you make it, commit" in output
