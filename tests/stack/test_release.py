"""Creates a cluster from a release without a checkout, with the commands of docs/releases.md."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from playground.client.local import Playground
from playground.load.world import World
from scripts import release
from tests.support.desk import Desk
from tests.support.pages import blocks

pytestmark = [pytest.mark.ci, pytest.mark.stack, pytest.mark.timeout(900)]

NewWorld = Callable[[Playground, str], World]
(UPLOAD,) = blocks("docs/releases.md")["Upload the release"]
COMMANDS = "with their route tables:\n"
ONE = {"ClusterSize=3": "ClusterSize=1"}
"""One member shows the same as three, but faster."""


@pytest.fixture(scope="module")
def printed(playground: Playground, tmp_path_factory: pytest.TempPathFactory) -> str:
    """What ``upload.sh`` prints for a release from the playground's build."""
    folder = tmp_path_factory.mktemp("release")
    release.write(playground.directory / "build", folder / "release")
    desk = Desk(World(playground, "etcd"), folder / "desk")
    return desk.type(UPLOAD, {"upload.sh": str(folder / "release/upload.sh")})


def after(heading: str, printed: str) -> list[str]:
    """The lines after this heading."""
    return [line.strip() for line in printed.partition(heading)[2].splitlines()]


def test_the_commands_that_the_upload_prints_create_a_cluster_and_change_its_size(
    playground: Playground, new_world: NewWorld, printed: str, tmp_path: Path
) -> None:
    world = new_world(playground, "etcd")
    Desk(world, tmp_path / "desk").type(after(COMMANDS, printed), ONE)
    assert world.names() == ["etcd-1"]
    world.resize(2)
    assert world.names() == ["etcd-1", "etcd-2"]
    world.delete()
