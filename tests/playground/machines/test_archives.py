"""Test that the playground packs etcd into reproducible archives with the layout of the official ones."""

from __future__ import annotations

import hashlib
import tarfile
from pathlib import Path

import pytest

from playground.host import tools
from playground.machines import archives, containers

pytestmark = pytest.mark.system_python


def test_archive_has_official_layout_and_version_parameter_has_its_checksum(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tools, "CACHE_DIR", tmp_path / "cache")
    for name in ("etcd", "etcdctl", "another"):  # 3.4 has no etcdutl
        (tmp_path / name).write_text(f"#!{name}")
    packed = archives.build_archive(tmp_path / "etcd", "3.4.45")
    with tarfile.open(packed) as archive:
        top = f"etcd-v3.4.45-linux-{archives.ARCHITECTURE}"
        assert [(entry.name, entry.mode) for entry in archive] == [
            (f"{top}/etcd", 0o755),
            (f"{top}/etcdctl", 0o755),
        ]
    parameter = archives.format_version_with_archive_checksum(tmp_path / "etcd", "3.4.45")
    assert parameter == f"3.4.45#sha256={hashlib.sha256(packed.read_bytes()).hexdigest()}"
    other_binary = tmp_path / "checkout/etcd"
    other_binary.parent.mkdir()
    for name in ("etcd", "etcdctl"):
        other_binary.with_name(name).write_bytes((tmp_path / name).read_bytes())
    assert archives.build_archive(other_binary, "3.4.45") == packed
    other_binary.write_text("#!built anew")
    archives.build_archive.cache_clear()
    assert archives.build_archive(other_binary, "3.4.45") != packed


def test_resolver_and_hosts_files_are_written_even_if_rootfs_has_no_hosts_file(
    tmp_path: Path,
) -> None:
    (tmp_path / "etc").mkdir()
    containers.write_resolv_conf_and_hosts("10.77.0.2", tmp_path)
    assert (tmp_path / "etc/resolv.conf").read_text() == "nameserver 10.77.0.2\n"
    assert "127.0.0.1\tlocalhost" in (tmp_path / "etc/hosts").read_text().splitlines()
