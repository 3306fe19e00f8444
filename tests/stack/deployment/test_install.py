"""Test that pip installs the command from a repository or a release, and that it alone can create a cluster."""

from __future__ import annotations

import json
import shlex
import subprocess
from pathlib import Path

import pytest

from etcd_resize_cli.manual.topics import load_manual
from playground.client.local import Playground
from playground.load.world import World
from scripts import release
from tests.support.checkout.doc_pages import read_command_blocks, read_commands_inline
from tests.support.checkout.git_origin import OriginRepository
from tests.support.checkout.user_computer import UserComputer
from tests.support.processes.addresses import COMMAND_NETWORK, find_free_port
from tests.support.processes.etcd import require_etcd
from tests.support.stacks.permissions import create_role, read_denials

pytestmark = [pytest.mark.long, pytest.mark.stack]


@pytest.fixture(scope="module")
def published(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Write a release as `make release` does, and return its folder."""
    folder = tmp_path_factory.mktemp("published") / "release"
    release.build_release(folder)
    return folder


@pytest.fixture(scope="module")
def computer(published: Path, tmp_path_factory: pytest.TempPathFactory) -> UserComputer:
    """Return a computer on which the release is installed as the manual describes."""
    (install_wheel_command,) = read_commands_inline("docs/guides/deployment-tools.md", "pip install")
    user_computer = UserComputer(tmp_path_factory.mktemp("computer"))
    user_computer.run(f"cd {shlex.quote(str(published))}; {install_wheel_command}")
    return user_computer


def test_repository_and_release_install_the_same_files(
    published: Path, computer: UserComputer, tmp_path: Path
) -> None:
    ((_, _, install_from_clone_command, *_), *_) = read_command_blocks("README.md")[
        "Create and resize a cluster"
    ]
    (version_command,) = read_commands_inline("docs/guides/deployment-tools.md", "etcd-resize --version")
    subprocess.run(["sha256sum", "--quiet", "--check", "SHA256SUMS"], cwd=published, check=True)
    checksums = computer.hash_installed_files()
    bundled_files = {
        name.removeprefix(release.WHEEL_RELEASE_FOLDER)
        for name in checksums
        if name.startswith(release.WHEEL_RELEASE_FOLDER)
    }
    assert bundled_files == {
        file.name for file in published.iterdir() if file.suffix != ".whl" and file.name != "SHA256SUMS"
    }
    computer.run("etcd-resize user-data")  # This runs the functions' code without their packages.
    other, origin = UserComputer(tmp_path / "other"), OriginRepository(tmp_path / "origin")
    other.run(f"git clone {shlex.quote(str(origin.folder))} clone; cd clone; {install_from_clone_command}")
    assert (
        other.run(version_command)
        == f"etcd-resize {release.read_version()} (build {release.compute_source_checksum()})\n"
    )
    assert other.hash_installed_files() == checksums


def test_upgrade_step_installs_the_new_command_and_keeps_the_samconfig(tmp_path: Path) -> None:
    ((_, _, install_command, *_), *_) = read_command_blocks("README.md")["Create and resize a cluster"]
    (upgrade_commands,) = read_command_blocks("docs/guides/upgrading.md")["Update a stack"]
    user_computer, origin = UserComputer(tmp_path / "computer"), OriginRepository(tmp_path / "origin")
    user_computer.run(f"git clone {shlex.quote(str(origin.folder))} clone; cd clone; {install_command}")
    user_computer.run("echo '# my change' >> clone/samconfig.toml")

    (origin.folder / "docs/guides/newer.md").write_text("# A page of the next release\n", encoding="utf-8")
    origin.commit()
    script = "\n".join(["cd clone", *upgrade_commands])
    user_computer.run(script.replace("~/.venvs/etcd-resize", str(tmp_path / "computer/environment")))

    assert user_computer.run("etcd-resize help newer") == "# A page of the next release\n"
    assert user_computer.run("tail -1 clone/samconfig.toml") == "# my change\n"


def test_the_installed_command_prints_the_manual_without_aws(computer: UserComputer) -> None:
    manual, settings = load_manual(), {"AWS_PROFILE": "does-not-exist"}
    assert computer.run("etcd-resize help", settings) == "\n".join(manual.format_topic_list()) + "\n"
    assert computer.run("etcd-resize help docs/incidents/disk-full.md", settings).startswith("# Disk full")


def test_the_installed_command_creates_and_resizes_a_cluster_and_shows_its_keys(
    computer: UserComputer, tmp_path: Path
) -> None:
    ((role_command, deploy_command, resize_command),) = read_command_blocks(
        "docs/guides/deployment-tools.md"
    )["Without sam"]
    (version_command,) = read_commands_inline("docs/guides/deployment-tools.md", "etcd-resize --version")
    assert (
        computer.run(version_command)
        == f"etcd-resize {release.read_version()} (build {release.compute_source_checksum()})\n"
    )
    with Playground(
        tmp_path, network=COMMAND_NETWORK, port=find_free_port(), etcd=require_etcd()
    ) as playground:
        world = World(playground, "etcd")
        parameters = {
            **world.timeout_parameters,
            "EtcdVersion": playground.get_required_parameters()["EtcdVersion"],
        }
        computer.run(role_command, playground.aws_variables)
        policy = json.loads(computer.run(f"{role_command} --policy deploy", playground.aws_variables))
        create_role(playground, "etcd-deploy", policy)
        deployer = playground.aws_variables | {"AWS_SESSION_TOKEN": "role/etcd-deploy"}
        computer.run(
            " ".join([deploy_command, *(f"{name}={value}" for name, value in parameters.items())]),
            deployer,
        )
        assert world.list_member_names() == ["etcd-1", "etcd-2", "etcd-3"]
        assert (playground.describe_stack("etcd") or {})["RoleARN"].endswith(":role/etcd-resize-etcd")
        computer.run(resize_command, deployer)
        assert read_denials(playground, "etcd-deploy") == []
        assert world.list_member_names() == [f"etcd-{number}" for number in range(1, 6)]

        computer.add_program(require_etcd().with_name("etcdctl"))
        assert computer.run("etcd-resize etcdctl put /config/color blue", deployer) == "OK\n"
        assert computer.run("etcd-resize etcdctl del /config/color", deployer) == "1\n"
        history = computer.run("etcd-resize history", playground.aws_variables)
        assert "1 key was deleted under /config/ (/config/color)." in history
