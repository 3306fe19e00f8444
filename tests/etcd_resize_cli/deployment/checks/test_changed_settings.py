"""Test that an update refuses the changed settings which the stack's functions would refuse, and no others."""

from __future__ import annotations

import json
import subprocess
import sys
from copy import deepcopy
from dataclasses import replace
from pathlib import Path

import pytest

from etcd_resize.cloudformation.schemas import list_settings_problems
from etcd_resize.errors import Refused
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize_cli import release_files
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.deployment.checks.changed_settings import check_immutable_parameters
from etcd_resize_cli.deployment.release_template import evaluate_settings_properties
from etcd_resize_cli.stack_parameters import StackParameters
from scripts.history import LATEST_RELEASE, extract_release, list_releases
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import ACCESS_DENIED
from tests.support.account.simulated_cluster import SimulatedCluster
from tests.support.account.stack_kinds import PREVIOUS_RELEASE
from tests.support.fakes.stacks.stack import FakeStack

ODD_PARAMETERS = {"AutoCompactionRetention": "1", "VolumeSize": "8", "QuotaBackendBytes": str(8 * 1024**3)}
PRINT_ACCEPTED_CHANGES = """
import json, sys
from etcd_resize.cloudformation.schemas import RESOURCE_SCHEMAS, parse_properties
from etcd_resize.errors import InvalidRequest

known = RESOURCE_SCHEMAS["Custom::EtcdSettings"][0].keys()
defaults, changes = json.load(sys.stdin)
accepted = []
for change in changes:
    properties = {name: value for name, value in (defaults | change).items() if name in known}
    try:
        parse_properties("Custom::EtcdSettings", properties)
    except InvalidRequest:
        continue
    if change.keys() <= known:
        accepted.append(change)
print(json.dumps(accepted))
"""


def create_account(release: str = "", **parameters: str) -> FakeAccount:
    """Create a cluster whose stack shows these parameters, and has the template of this release."""
    world = FakeStack()
    world.resize(1)
    cluster = SimulatedCluster(world)
    cluster.account.run("etcd-resize status --parameters")  # This publishes the parameters.
    cluster.stack.parameters |= {
        "AutoCompactionMode": "periodic",
        "AutoCompactionRetention": "1h",
        **parameters,
    }
    if release:
        cluster.stack.template = template = deepcopy(cluster.stack.template)
        template["Resources"]["Settings"]["Properties"]["Release"] = release
    return cluster.account


@pytest.mark.parametrize("command", ["deploy --dry-run", "deploy --yes", "replace --all --dry-run"])
@pytest.mark.parametrize(
    ("assignment", "reason"),
    [
        ("AutoCompactionRetention=1", "must have a unit"),
        ("AutoCompactionMode=revision", "must be a number of revisions"),
        ("HeartbeatMilliseconds=500", "must be 5 times"),
        ("EtcdUser=admin", "belong together"),
        ("ClusterName=other", "ClusterName cannot be changed: set it to etcd again"),
        ("Tls=on", "Tls cannot be changed: set Tls=off again"),
        ("RestoreFrom=s3://bucket/last.db", "RestoreFrom is only for a new cluster"),
        (f"QuotaBackendBytes={8 * 1024**3}", "is too small"),
    ],
)
def test_changed_setting_is_refused_before_any_change_set(command: str, assignment: str, reason: str) -> None:
    account = create_account()
    assert reason in account.run(f"etcd-resize {command} {assignment}").error
    assert not account.list_requests("create_change_set")


@pytest.mark.parametrize(
    "command",
    [
        "resize 3",
        "replace etcd-1",
        "replace --all AutoCompactionRetention=1 StabilizationSeconds=7",
        "deploy AutoCompactionRetention=1 StabilizationSeconds=7",
        "deploy AutoCompactionMode=revision",
        "deploy 'BaseUserData={{resolve:ssm:/etcd/document}}'",
    ],
)
def test_odd_value_that_the_stack_has_blocks_nothing(command: str) -> None:
    terminal = create_account(**ODD_PARAMETERS).run(f"etcd-resize {command} --dry-run")
    assert terminal.exit_status == 0, terminal.output


@pytest.mark.parametrize(
    "assignment", ["RestoreFrom=s3://bucket/first.db", "RestoreFrom=off", "RestoreFrom="]
)
def test_snapshot_of_the_creation_may_stay_or_go(assignment: str) -> None:
    account = create_account(RestoreFrom="s3://bucket/first.db")
    account.run(f"etcd-resize deploy {assignment} --dry-run").check_exit_status()


def test_refused_name_can_be_set_back_after_a_failure_without_a_rollback() -> None:
    refused = StackParameters({"ClusterName": "refused"})
    stack = Stack("etcd", "stack-id", StackStatus.UPDATE_FAILED, refused, {})
    check_immutable_parameters(stack, {"ClusterName": "etcd"})

    with pytest.raises(Refused):
        check_immutable_parameters(
            replace(stack, status=StackStatus.UPDATE_COMPLETE), {"ClusterName": "etcd"}
        )


@pytest.mark.parametrize("option", ["--dry-run", "--yes"])
def test_deployment_of_an_earlier_release_is_refused(option: str) -> None:
    account = create_account("99.0.0")
    assert "deployed with release 99.0.0" in account.run(f"etcd-resize deploy {option}").error
    assert not account.list_requests("create_change_set")


def test_odd_value_hides_no_new_problem() -> None:
    error = create_account(**ODD_PARAMETERS).run("etcd-resize deploy VolumeSize=9 --dry-run").error
    assert "VolumeSize 9 is too small" in error
    assert "AutoCompactionRetention" not in error


def test_changed_setting_is_refused_for_a_stack_of_the_previous_release() -> None:
    account = create_account(LATEST_RELEASE)
    error = account.run("etcd-resize replace --all AutoCompactionRetention=1 --dry-run").error
    assert "must have a unit" in error


def test_unreadable_template_blocks_nothing() -> None:
    account = create_account()
    account.responses["get_template"] = ACCESS_DENIED
    assert account.run("etcd-resize replace --all AutoCompactionRetention=1 --dry-run").exit_status == 0


@pytest.mark.parametrize("release", list_releases(since=PREVIOUS_RELEASE))
def test_released_functions_refuse_what_the_command_refuses(release: str, tmp_path: Path) -> None:
    defaults = evaluate_settings_properties(
        release_files.load_template(), "etcd", {"AutoCompactionRetention": "1h"}
    )
    values = [
        "",
        "0",
        "1",
        "49",
        "301",
        "841",
        "10001",
        "9999999999",
        "1s",
        "revision",
        "off",
        "a b",
        "x" * 70,
    ]
    changes = [{name: value} for name in defaults for value in values]
    refused = [change for change in changes if list_settings_problems(defaults | change)]

    extract_release(release, tmp_path)
    accepted = subprocess.check_output(
        [sys.executable, "-c", PRINT_ACCEPTED_CHANGES],
        input=json.dumps([defaults, [{}, *refused]]).encode(),
        cwd=tmp_path / "functions",
    )

    assert json.loads(accepted) == [{}]
