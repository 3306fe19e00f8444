"""Test the README's commands in a real clone: before the build, after it, and after a `git pull` without a build."""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path

import pytest

from playground.client.local import Playground
from playground.host.tools import TOOLS_DIR
from playground.host.waiting import wait_until
from playground.load.world import World
from tests.support.doc_pages import read_command_blocks, read_commands_inline
from tests.support.doc_shell import DocShell
from tests.support.git_origin import OriginRepository
from tests.support.sam_uploads import list_uploaded_objects

pytestmark = [pytest.mark.stack, pytest.mark.timeout(600)]

NewWorld = Callable[[Playground, str], World]

PAGE = read_command_blocks("README.md")
_, (*BUILD_COMMANDS, CREATE_COMMAND) = PAGE["Create a cluster in your AWS account"]
(RESIZE_COMMANDS,), (DELETE_COMMANDS,) = PAGE["Resize the cluster"], PAGE["Delete the cluster"]
HEALTH_COMMANDS, CONNECT_COMMANDS = PAGE["Check the cluster"]
RESIZING_PAGE = read_command_blocks("docs/guides/resizing.md")
(PREVIEW_COMMANDS,), (STACK_OPTIONS_COMMANDS,) = (
    RESIZING_PAGE["Preview a change"],
    RESIZING_PAGE["Tags and other stack options"],
)
REDEPLOY_COMMANDS = read_commands_inline(
    "docs/reference/parameters.md", "sam deploy --parameter-overrides ClusterSize="
)
CLI_RESIZE_COMMANDS = read_commands_inline("README.md", "etcd-resize resize")
STACK_NAME = "etcd"
"""The stack name in samconfig.toml."""
MISSING_BUILD_TIMEOUT_SECONDS = 60
"""How long sam may take to report that the build is missing. On an idle computer, it takes 2 seconds."""
ROLLBACK_TIMEOUT_SECONDS = 30


@pytest.mark.ci
def test_readme_commands_work_from_a_fresh_clone_to_deletion(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    world, origin = new_world(playground, STACK_NAME), OriginRepository(tmp_path / "origin")
    desk = DocShell(world, tmp_path / "clone", origin)
    assert_nothing_is_deployed(world, desk)

    (desk.folder / ".tools").symlink_to(TOOLS_DIR)
    built = desk.run_and_keep_environment(
        BUILD_COMMANDS, {"make build": "make --old-file .tools/sam/stamp build"}
    )
    assert "--guided" not in built, "it writes the size into samconfig.toml"
    assert desk.run_commands(["git status --short --untracked-files=no"]) == ""
    desk.run_commands(["etcd-resize role"])  # Only this command needs an administrator.
    desk.use_policy("deploy").deploy([CREATE_COMMAND], {"ClusterSize=3": "ClusterSize=1"})
    assert (playground.describe_stack(STACK_NAME) or {})["RoleARN"].endswith(":role/etcd-resize")
    before = playground.get_stack_parameters(STACK_NAME), world.fingerprint_machines()
    assert "Stack etcd is up to date" in desk.run_commands(
        [CREATE_COMMAND, *REDEPLOY_COMMANDS], {"ClusterSize=3": "ClusterSize=1"}
    )
    assert (playground.get_stack_parameters(STACK_NAME), world.fingerprint_machines()) == before, (
        "whoever types it again moves no member"
    )

    (origin.folder / "functions/etcd_resize/new.py").touch()
    origin.commit()
    desk.run_commands(["git pull --quiet"])
    assert not list(desk.folder.glob(".aws-sam/*/template.yaml")), "no other sam finds the old build"
    assert_nothing_is_deployed(world, desk)

    desk.run_commands(["sam build"])
    (desk.folder / "member.yaml").touch()
    assert_nothing_is_deployed(world, desk)

    desk.run_commands(["sam build"])
    desk.run_commands(STACK_OPTIONS_COMMANDS)
    planned = desk.run_commands(PREVIEW_COMMANDS, {"resize 5": "resize 2"})
    assert "joining: etcd-2\n" in planned
    assert (playground.get_stack_parameters(STACK_NAME), world.fingerprint_machines()) == before, (
        "a dry run changes nothing"
    )
    desk.deploy(RESIZE_COMMANDS, {"ClusterSize=5": "ClusterSize=2"})
    described = playground.client("cloudformation").describe_stacks(StackName=STACK_NAME)["Stacks"][0]
    assert {tag["Key"] for tag in described["Tags"]} == {"team", "cost-center"}, "sam keeps the tags"
    assert described["EnableTerminationProtection"]
    desk.run_commands(["etcd-resize deploy --termination-protection off"])
    assert world.list_member_names() == ["etcd-1", "etcd-2"]
    assert desk.run_commands(HEALTH_COMMANDS).startswith("etcd is fine: 2 of 2 members are healthy.\n")
    desk.run_and_keep_environment(CONNECT_COMMANDS)
    assert_bundle_is_private(desk.config_folder)
    assert "pem" not in desk.run_commands(["git status --short"]), "nobody may commit a client's private key"
    assert desk.run_commands(["etcdctl get hello --print-value-only"]) == "world\n"
    assert "The bucket" in desk.run_commands(DELETE_COMMANDS, answers=f"{STACK_NAME}\n")
    assert world.machines == []


@pytest.mark.long
def test_function_without_its_packages_reports_that_and_rolls_back_quickly(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    world = new_world(playground, STACK_NAME)
    world.resize(1)
    before = world.fingerprint_machines()
    desk = DocShell(world, tmp_path / "clone", OriginRepository(tmp_path / "origin"))
    sources = {"sam deploy": "sam deploy --template-file template.yaml", "ClusterSize=5": "ClusterSize=2"}
    with pytest.raises(AssertionError, match="UPDATE_ROLLBACK_COMPLETE"):
        desk.run_commands(RESIZE_COMMANDS, sources)
    assert "without its packages" in playground.get_failure_reason(STACK_NAME)
    stack_records = [
        record
        for record in world.journal_records
        if (record["kind"], record.get("stack")) == ("stack", STACK_NAME)
    ]
    status_times = {record["status"]: record["at"] for record in stack_records}
    assert (
        status_times["UPDATE_ROLLBACK_COMPLETE"] - status_times["UPDATE_IN_PROGRESS"]
        < ROLLBACK_TIMEOUT_SECONDS
    )
    assert world.fingerprint_machines() == before


@pytest.mark.long
def test_a_resize_without_a_checkout_changes_nothing_but_the_size(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    world = new_world(playground, STACK_NAME)
    world.resize(1, Members="green", VolumeSize="30", ClientCidr="127.0.0.0/9")
    before, first = world.playground.get_stack_parameters(world.stack), world.fingerprint_machines()
    commands = [playground.get_outputs(STACK_NAME)["ResizeCommand"]]
    desk = DocShell(world, tmp_path / "desk")
    desk.run_commands(commands, {"ParameterValue=5": "ParameterValue=2"})
    wait_until(
        lambda: playground.get_stack_status(STACK_NAME) == "UPDATE_COMPLETE", "the update", timeout=120
    )
    assert world.playground.get_stack_parameters(world.stack) == {**before, "ClusterSize": "2"}
    assert world.list_member_names() == ["etcd-1", "etcd-2"]
    assert world.fingerprint_machines()["etcd-1"] == first["etcd-1"]

    desk.deploy(CLI_RESIZE_COMMANDS, {"resize 5": "resize 1"})
    assert (world.playground.get_stack_parameters(world.stack), world.fingerprint_machines()) == (
        before,
        first,
    )


def assert_nothing_is_deployed(world: World, desk: DocShell) -> None:
    """Assert that a deployment fails quickly with a message that says what to do, and uploads nothing."""
    before, begun = list_uploaded_objects(world.playground), time.monotonic()
    with pytest.raises(AssertionError, match=r"Error: Template file not found at .*/run-make-build-first/"):
        desk.run_commands(RESIZE_COMMANDS)
    assert time.monotonic() - begun < MISSING_BUILD_TIMEOUT_SECONDS
    assert list_uploaded_objects(world.playground) == before


def assert_bundle_is_private(folder: Path) -> None:
    """Assert that only the owner can access the client's key, its certificates and their folder."""
    files = sorted(folder.rglob("*.pem"))
    assert [file.name for file in files] == ["ca.pem", "client-key.pem", "client.pem"]
    assert {path.stat().st_mode & 0o077 for path in (files[0].parent, *files)} == {0}
