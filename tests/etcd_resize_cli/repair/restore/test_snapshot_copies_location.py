"""Test that ``restore`` explains a snapshot location that is not in S3, before it calls AWS."""

from __future__ import annotations

import shlex
from pathlib import Path

import pytest

from etcd_resize_cli.__main__ import main
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.repair.restore.snapshot_copies import validate_snapshot_location


@pytest.fixture(autouse=True)
def _isolate_command(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("AWS_DEFAULT_REGION", "eu-west-1")
    monkeypatch.setattr(Account, "client", lambda *_: pytest.fail("AWS was called"))


@pytest.mark.parametrize(
    "location",
    [
        "",
        "/missing/a.db",
        "./a.db",
        "~/a.db",
        "s3://",
        "s3:///a.db",
        "s3:/b/a.db",
        "s3://a b/a.db",
        "https://b.example/a.db",
    ],
)
def test_invalid_location_is_explained(location: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["restore", location]) == 1
    assert f"{location!r} is not a location in S3" in capsys.readouterr().err


@pytest.mark.parametrize("prefix", ["", "last-", "last-partial-"])
def test_file_name_of_a_snapshot_is_not_taken_for_a_bucket(
    prefix: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["restore", f"{prefix}20261220T155503Z-r42-etcd-1.db"]) == 1
    assert "whole address, which begins with s3://" in capsys.readouterr().err


@pytest.mark.parametrize("options", [[], ["--prefix", "/a/"]])
@pytest.mark.parametrize("path", ["monday.db", "backups/last monday.db"])
def test_local_file_must_be_uploaded(
    path: str, options: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    Path(path).parent.mkdir(exist_ok=True)
    Path(path).touch()
    assert main(["restore", path, *options]) == 1
    upload = shlex.split(capsys.readouterr().err.splitlines()[1])
    target = upload.pop(4)
    assert upload == ["aws", "s3", "cp", path, "--sse", "aws:kms", "--sse-kms-key-id", "YOUR_KEY"]
    validate_snapshot_location(target)


@pytest.mark.parametrize("location", ["s3://copies", "s3://copies/", "s3://Old_Name/a b.db", "bucket/a.db"])
def test_locations_that_earlier_releases_accepted_stay_valid(location: str) -> None:
    validate_snapshot_location(location)
