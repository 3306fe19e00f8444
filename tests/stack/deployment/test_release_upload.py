"""Create a cluster from a release without a checkout, using the commands of docs/guides/deployment-tools.md."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from playground.client.local import Playground
from playground.load.world import World
from scripts import release
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.checkout.doc_shell import DocShell

pytestmark = [pytest.mark.long, pytest.mark.stack]

NewWorld = Callable[[Playground, str], World]
COMMANDS_HEADING = "with their route tables:\n"
SINGLE_MEMBER = {"ClusterSize=3": "ClusterSize=1"}
"""One member tests the same behavior as three, but faster."""


@pytest.fixture(scope="module")
def printed(playground: Playground, tmp_path_factory: pytest.TempPathFactory) -> str:
    """Return the output of ``upload.sh`` for a release made from the playground's build."""
    (upload_commands,) = read_command_blocks("docs/guides/deployment-tools.md")["Upload the release"]
    folder = tmp_path_factory.mktemp("release")
    release.write_zips_templates_and_release_files(playground.directory / "build", folder / "release")
    desk = DocShell(World(playground, "etcd"), folder / "desk")
    return desk.run_commands(upload_commands, {"upload.sh": str(folder / "release/upload.sh")})


def get_lines_after(heading: str, printed: str) -> list[str]:
    """Return the stripped lines that follow this heading."""
    return [line.strip() for line in printed.partition(heading)[2].splitlines()]


@pytest.mark.usefixtures("with_endpoint")  # The printed commands name no route table.
def test_the_commands_that_the_upload_prints_create_a_cluster_and_change_its_size(
    playground: Playground, new_world: NewWorld, printed: str, tmp_path: Path
) -> None:
    world = new_world(playground, "etcd")
    DocShell(world, tmp_path / "desk").run_commands(get_lines_after(COMMANDS_HEADING, printed), SINGLE_MEMBER)
    assert world.list_member_names() == ["etcd-1"]
    world.resize(2)
    assert world.list_member_names() == ["etcd-1", "etcd-2"]
    world.delete()
