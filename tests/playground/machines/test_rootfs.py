"""Test the Debian root file systems of container machines: their location, their build, and build errors."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from playground.client.account import PlaygroundError
from playground.client.local import Playground
from playground.host import tools
from playground.machines import recipe, rootfs

needs_dpkg = pytest.mark.skipif(not shutil.which("dpkg"), reason="this is no Debian or Ubuntu: no dpkg")


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return the test's folder for root file systems, and pretend that all build tools are installed."""
    monkeypatch.setenv(rootfs.CACHE_DIR_VARIABLE, str(tmp_path / "trees"))
    monkeypatch.setattr(rootfs, "describe_missing_requirement", lambda: "")
    return tmp_path / "trees"


def build_stub_rootfs(
    draft: Path,
    release: str,
    _architecture: str,
    _run: recipe.CommandRunner,
    report_progress: recipe.ProgressReporter,
) -> None:
    """Build a root file system that has only one file."""
    report_progress("planting")
    draft.mkdir()
    (draft / "release").write_text(release)


@needs_dpkg
def test_rootfs_is_built_only_once(
    folder: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(recipe, "build_rootfs", build_stub_rootfs)
    paths: list[Path] = []
    threads = [
        threading.Thread(target=lambda: paths.append(rootfs.ensure_rootfs("trixie"))) for _ in range(2)
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert paths == [rootfs.ensure_rootfs("trixie")] * 2
    assert (paths[0] / "release").read_text() == "trixie"
    assert capsys.readouterr().err.count("planting") == 1
    assert folder.stat().st_mode & 0o777 == 0o700
    assert rootfs.ensure_rootfs("bookworm") != paths[0]


@needs_dpkg
def test_failed_build_leaves_no_rootfs_and_names_its_log(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(
        draft: Path,
        release: str,
        architecture: str,
        run: recipe.CommandRunner,
        report_progress: recipe.ProgressReporter,
    ) -> None:
        build_stub_rootfs(draft, release, architecture, run, report_progress)
        run(["sh", "-c", "echo no mirror; exit 7"], {})

    monkeypatch.setattr(recipe, "build_rootfs", fail)
    with pytest.raises(
        rootfs.RootfsError, match=rf"trixie could not be built, see {folder}/trixie.log: no mirror"
    ):
        rootfs.ensure_rootfs("trixie")
    # The unfinished build does not affect the next one.
    monkeypatch.setattr(recipe, "build_rootfs", build_stub_rootfs)
    assert [path.name for path in rootfs.ensure_rootfs("trixie").iterdir()] == ["release"]
    assert list(folder.glob(".*")) == []


def test_rootfs_name_depends_on_recipe_release_and_architecture(monkeypatch: pytest.MonkeyPatch) -> None:
    names = {recipe.compute_rootfs_name(release, "amd64") for release in rootfs.RELEASE_TITLES}
    names.add(recipe.compute_rootfs_name("trixie", "arm64"))
    names.add(recipe.compute_rootfs_name("trixie", "amd64"))
    assert len(names) == 3
    monkeypatch.setattr(Path, "read_bytes", lambda _: b"another text")
    assert recipe.compute_rootfs_name("trixie", "amd64") not in names


def test_an_unknown_release_is_refused() -> None:
    with pytest.raises(rootfs.RootfsError, match=r"sid is not supported\. Choose one of bookworm, trixie"):
        rootfs.ensure_rootfs("sid")


def test_rootfs_is_stored_in_the_user_cache_by_default(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tools, "CACHE_DIR", Path("/somewhere/etcd-resize"))
    monkeypatch.delenv(rootfs.CACHE_DIR_VARIABLE, raising=False)
    assert rootfs.get_cache_dir() == Path("/somewhere/etcd-resize/trees")
    monkeypatch.setenv(rootfs.CACHE_DIR_VARIABLE, "/elsewhere")
    assert rootfs.get_cache_dir() == Path("/elsewhere")


def test_container_machines_require_root(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    monkeypatch.setattr(sys, "platform", "linux")
    with pytest.raises(PlaygroundError, match=r"^Container machines need root\.$"):
        Playground(tmp_path, kind="container").start()


def test_missing_tools_are_reported_with_install_command(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(sys, "platform", "linux")
    monkeypatch.setattr(recipe, "KEYRING", tmp_path / "absent")
    monkeypatch.setattr(shutil, "which", lambda *_, **__: None)
    assert rootfs.describe_missing_requirement().endswith(
        ": apt-get install systemd-container debootstrap iproute2 util-linux debian-archive-keyring"
    )
    with pytest.raises(rootfs.RootfsError, match="apt-get is not available"):
        rootfs.install_host_packages()


def test_missing_packages_are_installed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A new machine has no package lists yet, so they are fetched and the installation is retried."""
    commands: list[list[str]] = []

    def run(command: list[str], **_: object) -> subprocess.CompletedProcess[str]:
        commands.append(command)
        return subprocess.CompletedProcess(command, 1 if len(commands) == 1 else 0, "E: no package\n")

    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(recipe, "KEYRING", tmp_path / "absent")
    monkeypatch.setattr(shutil, "which", lambda name, **_: f"/usr/bin/{name}")
    monkeypatch.setattr(subprocess, "run", run)
    rootfs.install_host_packages()
    install = ["apt-get", "install", "--yes", "--no-install-recommends", "debian-archive-keyring"]
    assert commands == [install, ["apt-get", "update"], install]
