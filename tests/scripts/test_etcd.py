"""Test how `make tools` obtains etcd, without network or apt."""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path

import pytest

from etcd_resize.etcd import releases
from etcd_resize.model.formats.versions import parse_version
from playground.host import tools
from scripts.tools import etcd
from scripts.tools.debian import UnavailableError

pytestmark = pytest.mark.system_python

DEBIAN_ETCD_VERSION = next(iter(etcd.DEBIAN_RELEASES_BY_VERSION))


def write_stub_binaries(folder: Path, version: str) -> None:
    """Write stubs of etcd's binaries that only print their version."""
    folder.mkdir(parents=True, exist_ok=True)
    for name in etcd.PROGRAMS_BY_GO_PACKAGE.values():
        (folder / name).write_text(f"#!/bin/sh\necho 'etcd Version: {version}'\n")
        (folder / name).chmod(0o755)


@pytest.fixture
def installed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Use an empty tools folder and an empty cache, and return the folder for the checkout's etcd binaries."""
    monkeypatch.setattr(tools, "TOOLS_DIR", tmp_path / "tools")
    monkeypatch.setattr(tools, "CACHE_DIR", tmp_path / "cache")
    return tmp_path / "tools/etcd"


def stub_debian_package(version: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Make Debian's etcd packages appear to contain this version."""

    def unpack(packages: Sequence[str], folder: Path, release: str | None) -> None:
        write_stub_binaries(folder / "root/usr/bin", version)

    monkeypatch.setattr(etcd, "download_and_unpack_packages", unpack)


def test_binaries_are_cached_for_all_checkouts(
    installed: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    stub_debian_package(DEBIAN_ETCD_VERSION, monkeypatch)
    assert etcd.main([DEBIAN_ETCD_VERSION]) is None
    monkeypatch.setattr(etcd, "download_and_unpack_packages", None)
    assert etcd.main([DEBIAN_ETCD_VERSION]) is None, "it is installed"
    monkeypatch.setattr(tools, "TOOLS_DIR", tmp_path / "another checkout")
    assert etcd.main([DEBIAN_ETCD_VERSION]) is None, "it is in the cache"
    assert tools.query_etcd_version(tools.find_etcd(DEBIAN_ETCD_VERSION)) == DEBIAN_ETCD_VERSION
    assert os.access(tmp_path / "another checkout/etcd" / DEBIAN_ETCD_VERSION / "etcdctl", os.X_OK)


def test_package_with_wrong_version_is_not_installed(
    installed: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    stub_debian_package("3.5.1", monkeypatch)
    assert f"etcd: {DEBIAN_ETCD_VERSION} is not available here: " in str(etcd.main([DEBIAN_ETCD_VERSION]))
    assert str(etcd.main([DEBIAN_ETCD_VERSION])).endswith(" has 3.5.1")
    stub_debian_package(DEBIAN_ETCD_VERSION, monkeypatch)
    assert etcd.main([DEBIAN_ETCD_VERSION]) is None, "the other version is not in the cache"


def test_a_missing_version_does_not_stop_the_others(installed: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def build(version: str, folder: Path) -> Path:
        if version == DEBIAN_ETCD_VERSION:
            raise UnavailableError("no network")
        write_stub_binaries(folder / "programs", version)
        return folder / "programs"

    monkeypatch.setattr(etcd, "build_or_download_etcd", build)
    assert etcd.main(["versions"]) == f"etcd: {DEBIAN_ETCD_VERSION} is not available here: no network"
    assert {*tools.find_installed_etcds()} == {
        *etcd.DEBIAN_RELEASES_BY_VERSION,
        *tools.SUPPORTED_ETCD_VERSIONS,
    } - {DEBIAN_ETCD_VERSION}


def test_a_version_without_a_module_is_refused(installed: Path) -> None:
    assert str(etcd.main(["3.7.9"])).endswith("requirements/etcd has no Go module for it")


def test_each_minor_version_is_tested_with_the_pinned_release_or_a_later_patch() -> None:
    pinned = [series.newest for minor, series in releases.MINOR_VERSIONS.items() if minor > (3, 4)]
    for tested, release in zip(map(parse_version, tools.SUPPORTED_ETCD_VERSIONS), pinned, strict=True):
        assert tested
        assert (tested[:2], tested >= release) == (release[:2], True)


@pytest.mark.parametrize("version", tools.SUPPORTED_ETCD_VERSIONS)
def test_go_module_of_each_supported_version_pins_that_version(version: str) -> None:
    module = (etcd.GO_MODULES_DIR / version / "go.mod").read_text()
    assert all(f"{package} v{version}\n" in module for package in etcd.PROGRAMS_BY_GO_PACKAGE)


def test_a_missing_tool_is_named_with_the_command_that_installs_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tools, "ROOT", tmp_path)
    monkeypatch.setattr(tools, "TOOLS_DIR", tmp_path / ".tools")
    monkeypatch.delenv("ETCD_VERSION", raising=False)
    for missing in (
        tools.find_sam,
        tools.find_aws_cli,
        tools.find_uv,
        tools.find_server_python,
        tools.find_etcd,
    ):
        with pytest.raises(tools.ToolMissing, match=r"is missing: run make tools$"):
            missing()
    with pytest.raises(
        tools.ToolMissing, match=r"^\.tools/etcd/3\.7\.4/etcd is missing: run make etcd-versions$"
    ):
        tools.find_etcd("3.7.4")


def test_the_environment_picks_the_default_etcd(installed: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for version in tools.SUPPORTED_ETCD_VERSIONS:
        write_stub_binaries(installed / version, version)
    oldest, *_, newest = tools.SUPPORTED_ETCD_VERSIONS
    monkeypatch.setenv("ETCD_VERSION", newest)
    assert tools.find_etcd() == installed / newest / "etcd"
    assert tools.find_etcd(oldest) == installed / oldest / "etcd"
    monkeypatch.setenv("ETCD_VERSION", "")
    assert tools.find_etcd() == installed / tools.DEFAULT_ETCD_VERSION / "etcd"
