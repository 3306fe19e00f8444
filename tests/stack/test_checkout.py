"""The README's commands in a real clone: before the build, after it, and after a `git pull` without another build."""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path

import pytest

from playground.client.local import Playground
from playground.host.tools import TOOLS
from playground.host.waiting import wait_until
from playground.load.world import World
from tests.support.desk import Desk
from tests.support.origin import Origin
from tests.support.pages import blocks, inline
from tests.support.uploads import uploaded

pytestmark = [pytest.mark.stack, pytest.mark.timeout(600)]

NewWorld = Callable[[Playground, str], World]

PAGE = blocks("README.md")
_, (*BUILD, CREATE) = PAGE["Create a cluster in your AWS account"]
(RESIZE,), (DELETE,) = PAGE["Resize the cluster"], PAGE["Delete the cluster"]
HEALTH, CONNECT = PAGE["Check the cluster"]
RESIZING = blocks("docs/resizing.md")
(PREVIEW,), (OPTIONS,) = RESIZING["Preview a change"], RESIZING["Tags and other stack options"]
AGAIN = inline("docs/parameters.md", "sam deploy --parameter-overrides ClusterSize=")
ANYWHERE = inline("README.md", "etcd-resize resize")
STACK = "etcd"
"""The name in samconfig.toml."""
SECONDS = 60
"""How long sam may take to say that the build is missing. On an idle machine, it takes 2 s."""
ROLLBACK_SECONDS = 30


@pytest.mark.ci
def test_the_readme_typed_from_a_fresh_clone_to_the_last_deletion(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    world, origin = new_world(playground, STACK), Origin(tmp_path / "origin")
    desk = Desk(world, tmp_path / "clone", origin)
    assert_nothing_is_deployed(world, desk)

    (desk.folder / ".tools").symlink_to(TOOLS)
    built = desk.keep(BUILD, {"make build": "make --old-file .tools/sam/stamp build"})
    assert "--guided" not in built, "it writes the size into samconfig.toml"
    assert desk.type(["git status --short --untracked-files=no"]) == ""
    desk.deploy([CREATE], {"ClusterSize=3": "ClusterSize=1"})
    assert (playground.describe(STACK) or {})["RoleARN"].endswith(":role/etcd-resize")
    before = playground.given(STACK), world.frozen()
    assert "Stack etcd is up to date" in desk.type([CREATE, *AGAIN], {"ClusterSize=3": "ClusterSize=1"})
    assert (playground.given(STACK), world.frozen()) == before, "whoever types it again moves no member"

    (origin.folder / "functions/etcd_resize/new.py").touch()
    origin.commit()
    desk.type(["git pull --quiet"])
    assert not list(desk.folder.glob(".aws-sam/*/template.yaml")), "no other sam finds the old build"
    assert_nothing_is_deployed(world, desk)

    desk.type(["sam build"])
    (desk.folder / "member.yaml").touch()
    assert_nothing_is_deployed(world, desk)

    desk.type(["sam build"])
    desk.type(OPTIONS)
    planned = desk.type(PREVIEW, {"resize 5": "resize 2"})
    assert "joining: etcd-2\n" in planned
    assert (playground.given(STACK), world.frozen()) == before, "a dry run changes nothing"
    desk.deploy(RESIZE, {"ClusterSize=5": "ClusterSize=2"})
    described = playground.client("cloudformation").describe_stacks(StackName=STACK)["Stacks"][0]
    assert {tag["Key"] for tag in described["Tags"]} == {"team", "cost-center"}, "sam keeps the tags"
    assert described["EnableTerminationProtection"]
    desk.type(["etcd-resize deploy --termination-protection off"])
    assert world.names() == ["etcd-1", "etcd-2"]
    assert desk.type(HEALTH).startswith("etcd is fine: 2 of 2 members are healthy.\n")
    desk.keep(CONNECT)
    assert_only_the_owner_reads(desk.settings)
    assert "pem" not in desk.type(["git status --short"]), "nobody may commit a client's private key"
    assert desk.type(["etcdctl get hello --print-value-only"]) == "world\n"
    assert "The bucket" in desk.type(DELETE, answers=f"{STACK}\n")
    assert world.machines == []


@pytest.mark.long
def test_a_function_without_its_packages_says_so_and_the_stack_rolls_back_at_once(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    world = new_world(playground, STACK)
    world.resize(1)
    before = world.frozen()
    desk = Desk(world, tmp_path / "clone", Origin(tmp_path / "origin"))
    sources = {"sam deploy": "sam deploy --template-file template.yaml", "ClusterSize=5": "ClusterSize=2"}
    with pytest.raises(AssertionError, match="UPDATE_ROLLBACK_COMPLETE"):
        desk.type(RESIZE, sources)
    assert "without its packages" in playground.reason(STACK)
    own = [record for record in world.records if (record["kind"], record.get("stack")) == ("stack", STACK)]
    at = {record["status"]: record["at"] for record in own}
    assert at["UPDATE_ROLLBACK_COMPLETE"] - at["UPDATE_IN_PROGRESS"] < ROLLBACK_SECONDS
    assert world.frozen() == before


@pytest.mark.long
def test_a_resize_without_a_checkout_changes_nothing_but_the_size(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    world = new_world(playground, STACK)
    world.resize(1, Members="green", VolumeSize="30", ClientCidr="127.0.0.0/9")
    before, first = world.playground.given(world.stack), world.frozen()
    typed = [playground.outputs(STACK)["ResizeCommand"]]
    desk = Desk(world, tmp_path / "desk")
    desk.type(typed, {"ParameterValue=5": "ParameterValue=2"})
    wait_until(lambda: playground.status(STACK) == "UPDATE_COMPLETE", "the update", patience=120)
    assert world.playground.given(world.stack) == {**before, "ClusterSize": "2"}
    assert world.names() == ["etcd-1", "etcd-2"]
    assert world.frozen()["etcd-1"] == first["etcd-1"]

    desk.deploy(ANYWHERE, {"resize 5": "resize 1"})
    assert (world.playground.given(world.stack), world.frozen()) == (before, first)


def assert_nothing_is_deployed(world: World, desk: Desk) -> None:
    """An error message says within seconds what to do, and nothing was uploaded."""
    before, begun = uploaded(world.playground), time.monotonic()
    with pytest.raises(AssertionError, match=r"Error: Template file not found at .*/run-make-build-first/"):
        desk.type(RESIZE)
    assert time.monotonic() - begun < SECONDS
    assert uploaded(world.playground) == before


def assert_only_the_owner_reads(folder: Path) -> None:
    """Check the client's key, and the files beside it."""
    files = sorted(folder.rglob("*.pem"))
    assert [file.name for file in files] == ["ca.pem", "client-key.pem", "client.pem"]
    assert {path.stat().st_mode & 0o077 for path in (files[0].parent, *files)} == {0}
