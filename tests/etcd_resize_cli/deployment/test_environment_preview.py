"""Test that the preview of a samconfig environment shows all that separates the file from the cluster."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from etcd_resize.cloudformation.stored_settings import parse_stored_settings
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize.model.records import State
from etcd_resize.model.specs import AGENT_VERSION
from etcd_resize_cli import release_files
from etcd_resize_cli.cloud.cloudformation.stacks import Stack, get_cluster_stack
from etcd_resize_cli.command_line.global_options import GlobalOptions
from etcd_resize_cli.command_line.invocation import CommandLine
from etcd_resize_cli.deployment import release_template
from etcd_resize_cli.deployment.change_sets import StackChanger
from etcd_resize_cli.deployment.environment_preview import describe_kept_parameters, describe_outdated_members
from etcd_resize_cli.deployment.replacement import try_read_state
from etcd_resize_cli.stack_parameters import StackParameters
from etcd_resize_cli.terminal.console import create_console
from tests.support.account.simulated_cluster import SimulatedCluster
from tests.support.checkout.templates import TEMPLATE_DEFAULTS
from tests.support.fakes.recovery.recovery_steps import create_stack

IMAGE = release_template.PLACEHOLDER_IMAGE_ID
LARGER_TYPE = {"InstanceType": "t4g.large"}
REMEDY = "To replace all members in the same deployment, set Members=green in the file."


def build_stack(**parameters: str) -> Stack:
    """Return a stack of three members that has these parameters, and otherwise the defaults."""
    values = StackParameters(release_template.get_parameter_defaults()) | parameters
    return Stack("etcd", "stack-id", StackStatus.UPDATE_COMPLETE, values, {"ReplaceAll": "Members=green"})


@pytest.fixture(scope="module")
def state() -> State:
    """Return the state of three members that were launched with the template's defaults."""
    account = SimulatedCluster(create_stack(3)).account.connect()
    stored = try_read_state(account, get_cluster_stack(account, "etcd"))
    assert stored

    properties = release_template.evaluate_settings_properties(release_files.load_template(), "etcd", {})
    settings = (*parse_stored_settings(properties).launch_settings, ("Release", AGENT_VERSION))
    return replace(stored, members=tuple(replace(managed, settings=settings) for managed in stored.members))


def test_note_shows_unlisted_parameters_without_secrets_and_internal_ones() -> None:
    stack = build_stack(
        ClusterSize="5",
        SnapshotRetentionDays="30",
        BaseUserData="c2VjcmV0",
        EtcdRelease="https://user:secret@mirror/etcd.tar.gz",
        AutomaticReplacement="3",
        RolePrefix="etcd",
        PermissionsBoundary="arn:aws:iam::123456789012:policy/etcd-resize-functions-etcd",
    )

    (note,) = describe_kept_parameters(stack, ["ClusterSize"])

    assert note.endswith(
        "does not list: SnapshotRetentionDays=30, BaseUserData (value hidden), EtcdRelease (value hidden)"
    )


def test_file_that_lists_every_changed_parameter_gets_no_note() -> None:
    assert not list(describe_kept_parameters(build_stack(ClusterSize="5"), ["ClusterSize"]))


@pytest.mark.parametrize(
    ("current", "requested", "outdated"),
    [
        ({}, {}, []),
        ({}, LARGER_TYPE, [1, 2, 3]),
        (LARGER_TYPE, {}, [1, 2, 3]),
        (LARGER_TYPE, {"InstanceType": "t4g.small"}, []),
        ({}, {**LARGER_TYPE, "Members": "green"}, []),
        ({}, {**LARGER_TYPE, "Replace2": "green"}, [1, 3]),
        ({}, {**LARGER_TYPE, "ClusterSize": "1"}, [1]),
        ({}, {**LARGER_TYPE, "ClusterSize": "5"}, [1, 2, 3]),
    ],
)
def test_preview_names_the_members_that_keep_old_settings(
    state: State, current: dict[str, str], requested: dict[str, str], outdated: list[int]
) -> None:
    members = "; ".join(f"etcd-{number} (InstanceType)" for number in outdated)
    warning = f"Afterwards, these members still run with old settings: {members}. {REMEDY}"

    line = describe_outdated_members(build_stack(**current), requested, state, IMAGE)

    assert line == (warning if outdated else "")


def test_newer_image_makes_the_members_outdated(state: State) -> None:
    assert "etcd-1 (ImageId)" in describe_outdated_members(build_stack(), {}, state, "ami-11111111")


@pytest.mark.parametrize(("has_state", "image"), [(False, IMAGE), (True, "")])
def test_unknown_settings_do_not_count_as_current(state: State, image: str, *, has_state: bool) -> None:
    line = describe_outdated_members(
        build_stack(), {"ImageId": "/etcd/image"}, state if has_state else None, image
    )

    assert line.startswith("This preview cannot compare")
    assert line.endswith(f"Only new members get the new ImageId. {REMEDY}")


@pytest.mark.parametrize("has_changes", [True, False])
@pytest.mark.parametrize("environment", ["default", None])
def test_only_the_preview_of_an_environment_names_an_unlisted_parameter(
    environment: str | None,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    *,
    has_changes: bool,
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("samconfig.toml").write_text('[default.deploy.parameters]\nstack_name = "etcd"', encoding="utf-8")
    cluster = SimulatedCluster(create_stack(3))
    if not has_changes:
        response = {"Status": "FAILED", "StatusReason": "No updates are to be performed."}
        cluster.account.responses["describe_change_set"] = response

    command_line = CommandLine("deploy", GlobalOptions(config_env=environment))
    changer = StackChanger(
        cluster.account.connect(), "etcd", create_console(), dry_run=True, command_line=command_line
    )
    assert changer.deploy(lambda: "https://template", {}, TEMPLATE_DEFAULTS) is None

    # The simulated stack has Tls=off, which is not the default.
    assert ("Tls=off" in "".join(capsys.readouterr())) == bool(environment)
