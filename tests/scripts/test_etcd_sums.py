"""Test that `make etcd-sums` compares our SHA-256 checksums with the published ones, using a local server."""

from __future__ import annotations

from pathlib import Path

import pytest

from etcd_resize.etcd import releases
from scripts.tools import etcd_sums

pytestmark = pytest.mark.system_python


@pytest.fixture
def published(tmp_path: Path, served: str) -> str:
    """Serve ``SHA256SUMS`` files with the table's checksums and one for Windows, and return their URL template."""
    for version, checksums in releases.ARCHIVE_CHECKSUMS.items():
        lines = [
            f"{checksums[architecture]}  {releases.build_archive_name(version, architecture)}"
            for architecture in checksums
        ]
        (tmp_path / version).mkdir()
        (tmp_path / version / releases.CHECKSUMS_FILE).write_text(
            "\n".join([f"{'0' * 64}  etcd-v{version}-windows-amd64.zip", *lines, ""])
        )
    return f"{served}/{{version}}"


def test_matching_checksums_are_reported_as_correct(
    published: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert etcd_sums.main(published) == 0
    assert "3.6.17: correct for amd64 and arm64\n" in capsys.readouterr().out


def test_wrong_checksum_is_reported(
    published: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    archives = releases.ARCHIVE_CHECKSUMS["3.6.17"]
    monkeypatch.setitem(releases.ARCHIVE_CHECKSUMS, "3.6.17", {**archives, "arm64": "5" * 64})
    assert etcd_sums.main(published) == 1
    assert (
        f"3.6.17 arm64: the table has {'5' * 64}, the release {archives['arm64']}\n"
        in capsys.readouterr().out
    )


def test_unpublished_archive_or_release_fails_the_check(
    published: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setitem(releases.ARCHIVE_CHECKSUMS, "3.6.17", {"s390x": "5" * 64})
    monkeypatch.setitem(releases.ARCHIVE_CHECKSUMS, "3.0.0", {"amd64": "5" * 64})
    assert etcd_sums.main(published) == 1
    printed = capsys.readouterr().out
    assert f"3.6.17 s390x: the table has {'5' * 64}, the release missing\n" in printed
    assert "3.0.0: not compared: etcd has no release 3.0.0, because there is no http" in printed


def test_checksums_are_well_formed_and_unique() -> None:
    checksums = [
        by_architecture[architecture]
        for by_architecture in releases.ARCHIVE_CHECKSUMS.values()
        for architecture in releases.ARCHITECTURES
    ]
    assert all(len(checksum) == 64 and int(checksum, 16) for checksum in checksums)
    assert len(set(checksums)) == len(checksums)
