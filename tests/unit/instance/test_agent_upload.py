"""Test the digests that the agent computes when it uploads its database. curl is a stub."""

from __future__ import annotations

import hashlib
import re
import shutil

import pytest

from etcd_resize.errors import Retryable
from etcd_resize.etcd.snapshot_file import verify_stream
from etcd_resize.instance.agent import build_database_upload_command
from etcd_resize.model.instance_status import UploadResult
from tests.support.fakes.instance import BUCKET_URL, FakeInstance, fetch_status

DATABASE = hashlib.shake_128(b"database").digest(512 * 1024)
"""A database that is larger than the buffer of a pipe."""
SNAPSHOT = DATABASE + hashlib.sha256(DATABASE).digest()
SNAPSHOT_MD5 = hashlib.md5(SNAPSHOT, usedforsecurity=False).hexdigest()


@pytest.fixture(autouse=True)
def _write_database(instance: FakeInstance) -> None:
    instance.mark_installed()
    (instance.data / "member/snap").mkdir(parents=True)
    (instance.data / "member/snap/db").write_bytes(DATABASE)
    instance.stub_command("curl", "cat >>uploaded")


def upload_database(
    instance: FakeInstance, part_bytes: int = 10**9, *, needs_md5: bool = True
) -> tuple[UploadResult, bytes]:
    """Run the command, and return its result and the uploaded bytes."""
    (instance.folder / "uploaded").write_bytes(b"")
    urls = [f"{BUCKET_URL}etcd/restore/{part}" for part in range(3)]
    command = build_database_upload_command("name", part_bytes, urls, needs_md5=needs_md5)
    instance.run("sh", "./agent.sh", stdin=command)
    result = fetch_status().upload
    assert result
    return result, (instance.folder / "uploaded").read_bytes()


def test_md5_is_reported_without_changing_the_line_that_earlier_releases_read(instance: FakeInstance) -> None:
    assert upload_database(instance) == (UploadResult("name", 0, 1, md5=SNAPSHOT_MD5), SNAPSHOT)
    assert re.findall(r"^sent:.*", instance.run("sh", "./agent.sh"), re.MULTILINE) == ["sent: name 0 1"]


@pytest.mark.parametrize("part_bytes", [300_000, len(DATABASE), len(DATABASE) + 10])
def test_upload_in_several_parts_has_no_md5(instance: FakeInstance, part_bytes: int) -> None:
    upload_database(instance)
    assert upload_database(instance, part_bytes) == (UploadResult("name", 0, 2), SNAPSHOT)


def test_upload_works_on_a_system_that_forbids_md5(instance: FakeInstance) -> None:
    instance.stub_command("md5sum", "echo disabled for FIPS >&2; exit 1")
    assert upload_database(instance) == (UploadResult("name", 0, 1), SNAPSHOT)


def test_md5_is_not_computed_unless_it_is_needed(instance: FakeInstance) -> None:
    upload_database(instance)
    assert upload_database(instance, needs_md5=False) == (UploadResult("name", 0, 1), SNAPSHOT)


@pytest.mark.parametrize(
    ("program", "needs_md5"), [("tee", True), ("openssl", True), ("openssl", False), ("curl", True)]
)
def test_read_error_fails_the_upload(instance: FakeInstance, program: str, *, needs_md5: bool) -> None:
    instance.stub_command(program, "cat >/dev/null; echo Input/output error >&2; exit 1")
    result, _ = upload_database(instance, needs_md5=needs_md5)
    assert result == UploadResult("name", 0, 0, "Input/output error")


def test_database_that_changes_during_the_upload_matches_neither_digest(instance: FakeInstance) -> None:
    overwrite = f"printf changed 1<>{instance.data}/member/snap/db"
    instance.stub_command("tee", f'{shutil.which("tee")} "$@" && {overwrite}')
    result, uploaded = upload_database(instance)
    assert result.md5 == SNAPSHOT_MD5
    assert uploaded.startswith(b"changed")
    with pytest.raises(Retryable, match="incomplete or damaged"):
        list(verify_stream([uploaded]))
