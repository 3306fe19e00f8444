"""Test that a member uploads its database, and that each supported etcd restores it after leases are revoked."""

from __future__ import annotations

import hashlib
import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from etcd_resize.errors import Retryable
from etcd_resize.etcd import snapshot_file
from etcd_resize.etcd.client import create_client
from etcd_resize.instance.agent import (
    REVISION_BUMP,
    AgentClient,
    build_database_upload_command,
    build_join_command,
    build_resume_command,
)
from etcd_resize.model.instance_status import UploadResult
from etcd_resize.model.recovery.patroni import PatroniHandling
from etcd_resize.model.recovery.preview import LeaseSummary, PrefixLeaseCount
from etcd_resize.planning.recovery.snapshot_edit import read_and_plan_snapshot_edit
from tests.support.processes.recovery_member import RecoveryMember, serve_folder

pytestmark = pytest.mark.integration

Source = Callable[[str], str]


@pytest.fixture
def source(addresses: list[str], tmp_path: Path) -> Iterator[Source]:
    with serve_folder(tmp_path, addresses[8]) as source:
        yield source


@pytest.fixture
def bucket(source: Source) -> str:
    return source("server.pem").partition("server.pem")[0]


@pytest.fixture
def start(addresses: list[str], tmp_path: Path, bucket: str) -> Iterator[Callable[[Path], RecoveryMember]]:
    with ExitStack() as cleanup:

        def start_member(etcd: Path) -> RecoveryMember:
            member = RecoveryMember(etcd, tmp_path, "etcd-1", addresses[1], bucket)
            cleanup.callback(member.machine.terminate)
            member.send_command(build_join_command(member.single_member_cluster, "new"))
            member.wait_until_healthy()
            return member

        yield start_member


def upload_database(
    member: RecoveryMember, name: str, urls: list[str], part_bytes: int = 10**9
) -> UploadResult:
    """Command the member to upload its database, and return the result that it reports."""
    member.send_command(build_database_upload_command(name, part_bytes, urls))
    return member.wait_for_status(
        lambda status: bool(status.upload and status.upload.name == name), "it has sent"
    ).upload


def recover_with_revocation(
    member: RecoveryMember, bucket: str, source: Source, folder: Path, choice: str, token: str
) -> LeaseSummary:
    """Upload the member's database, revoke leases in it, and restore the result, as a repair does."""
    revision = member.stop_etcd()
    upload = upload_database(member, token, [f"{bucket}{token}?signed"])
    data = b"".join(snapshot_file.verify_stream([(folder / token).read_bytes()]))
    assert upload == UploadResult(
        token, revision, 1, md5=hashlib.md5(data, usedforsecurity=False).hexdigest()
    )

    def read(offset: int, length: int) -> bytes:
        return data[offset : offset + length]

    plan = read_and_plan_snapshot_edit(read, len(data), choice, PatroniHandling(pause=True), summarize=True)
    (folder / "revoked.db").write_bytes(
        b"".join(snapshot_file.stream_edited_snapshot(read, plan.revoked_leases, plan.deletions, plan.puts))
    )
    member.start_recovery(f"{source('revoked.db')} {REVISION_BUMP}", token)
    member.wait_until_healthy()
    return plan.summary


@pytest.mark.ci
def test_short_leases_are_revoked_with_their_keys_and_other_data_is_kept(
    each_etcd: Path, start: Callable[[Path], RecoveryMember], bucket: str, source: Source, tmp_path: Path
) -> None:
    member = start(each_etcd)
    with create_client(member.identity.client_url, None, timeout=20) as etcd:
        lock, limit, day, unused = (etcd.lease(seconds) for seconds in (120, 300, 301, 200))
        # This needs three page levels, and several branches for tombstones.
        for first in range(0, 6000, 100):
            puts = [
                etcd.transactions.put(f"/many/{number % 6}/{number}", "-" * 300, lock if number % 6 else None)
                for number in range(first, first + 100)
            ]
            etcd.transaction([], puts, [])
        etcd.put(b"/long/name/" + b"\xff" * 5000, "x", limit)
        etcd.put("/flannel/subnets/a", "x", day)
        for key, leases in {"released": (lock, None), "taken": (None, limit), "moved": (lock, day)}.items():
            for lease in leases:
                etcd.put(f"/keys/changed/{key}", "x", lease)
        for key in (
            "/service/orders/config",
            "/service/orders/initialize",
            "/service/old/config",
            "/app/config",
        ):
            etcd.put(key, "7000000001")
        etcd.put("/service/old/initialize", "7000000002", lock)
        etcd.compact(etcd.delete_prefix("/service/old/").header.revision, physical=True)
        before = {meta.key: (value, meta.mod_revision, meta.lease_id) for value, meta in etcd.get_all()}

    survey = recover_with_revocation(member, bucket, source, tmp_path, "auto", "first")
    assert (survey.revoked, survey.kept, survey.patroni_prefixes) == (3, 1, ("/service/orders/",))
    assert {PrefixLeaseCount("/keys/changed/", 1, 1), PrefixLeaseCount("/flannel/subnets/", 0, 1)} < {
        *survey.prefixes
    }
    with create_client(member.identity.client_url, None, timeout=20) as etcd:
        after = {meta.key: (value, meta.mod_revision, meta.lease_id) for value, meta in etcd.get_all()}
        assert after == {key: stored for key, stored in before.items() if stored[2] in {0, day.id}}
        assert len(after) == 1006
        seconds = [etcd.get_lease_info(lease.id).grantedTTL for lease in (lock, limit, unused, day)]
        assert seconds == [0, 0, 0, 301]
        # The following writes make etcd rewrite and merge the appended pages.
        assert etcd.put_if_not_exists("/keys/changed/taken", "anew")
        etcd.compact(etcd.put("next", "x").header.revision, physical=True)

    assert recover_with_revocation(member, bucket, source, tmp_path, "revoke", "second").kept == 0
    with create_client(member.identity.client_url, None, timeout=20) as etcd:
        etcd.defragment()
        assert sum(1 for _ in etcd.get_all()) == 1006
    assert (member.get("/flannel/subnets/a"), member.get("/keys/changed/taken")) == ("", "anew")


@pytest.mark.long
def test_only_key_of_a_new_cluster_is_deleted_with_its_lease(
    each_etcd: Path, start: Callable[[Path], RecoveryMember], bucket: str, source: Source, tmp_path: Path
) -> None:
    """A bolt bucket this small is stored inline and has no page of its own."""
    member = start(each_etcd)
    with create_client(member.identity.client_url, None, timeout=20) as etcd:
        etcd.put("lock", "mine", etcd.lease(100))
    recover_with_revocation(member, bucket, source, tmp_path, "auto", "first")
    assert member.get("lock") == ""
    member.put("lock", "yours")
    assert member.get("lock") == "yours"


@pytest.mark.long
@pytest.mark.parametrize("program", ["curl", "python3"])
def test_member_uploads_in_parts_only_to_its_bucket_and_resumes_unchanged(
    program: str, etcd: Path, start: Callable[[Path], RecoveryMember], bucket: str, tmp_path: Path
) -> None:
    member = start(etcd)
    script = member.root / "etc/etcd-resize/lib/transfer.sh"
    if program == "python3" or not shutil.which("curl"):
        script.write_text(script.read_text().replace("command -v curl", "false"))
    written = member.put("key", "-" * 100_000)
    assert member.stop_etcd() == written
    assert upload_database(member, "look", []) == UploadResult("look", written, 0)
    size, urls = (member.data / "member/snap/db").stat().st_size, [f"{bucket}part{n}?a=b" for n in range(3)]
    assert upload_database(member, "parts", urls, size // 2) == UploadResult("parts", written, 3)
    (tmp_path / "whole.db").write_bytes(b"".join((tmp_path / f"part{n}").read_bytes() for n in range(3)))
    restore = [etcd.parent / "etcdutl", "snapshot", "restore", "whole.db", "--data-dir=whole"]
    subprocess.run(restore, cwd=tmp_path, check=True, capture_output=True)
    assert upload_database(member, "large", urls, 1000) == UploadResult(
        "large", written, 0, "the database is too large"
    )
    failed = upload_database(member, "lost", [f"{bucket}no/folder?secret"])
    assert (failed.parts, bool(failed.problem), "secret" in failed.problem) == (0, True, False)
    for url in (f"{bucket[:-1]}0/other", f"{bucket}../other"):
        with pytest.raises(Retryable, match="the data is sent only to the stack's bucket"):
            AgentClient().send_command(
                member.identity, build_database_upload_command("other", size, [urls[0], url])
            )

    member.send_command(build_resume_command())
    member.wait_until_healthy()
    assert member.put("next") == written + 1
    member.stop_etcd()
    member.start_recovery(f"data - {REVISION_BUMP}")
    member.wait_until_healthy()
    # The previous cluster no longer exists, so this does nothing.
    member.send_command(build_resume_command())
    assert member.put("anew") == written + REVISION_BUMP + 2
