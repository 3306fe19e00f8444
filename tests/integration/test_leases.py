"""A member uploads its database, leases are taken out of it, and each supported etcd begins with the result."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from etcd_resize.errors import Retryable
from etcd_resize.etcd import snapshot_file
from etcd_resize.etcd.client import client
from etcd_resize.instance.agent import BUMP, Agent, to_join, to_send, to_wake
from etcd_resize.model.outlook import Leased, Survey
from etcd_resize.model.specs import Upload
from etcd_resize.planning.leases import plan_revocation
from tests.support.resting import Member, served

pytestmark = [pytest.mark.integration, pytest.mark.timeout(300)]

Source = Callable[[str], str]


@pytest.fixture
def source(addresses: list[str], tmp_path: Path) -> Iterator[Source]:
    with served(tmp_path, addresses[8]) as source:
        yield source


@pytest.fixture
def bucket(source: Source) -> str:
    return source("server.pem").partition("server.pem")[0]


@pytest.fixture
def start(addresses: list[str], tmp_path: Path, bucket: str) -> Iterator[Callable[[Path], Member]]:
    with ExitStack() as ending:

        def started(etcd: Path) -> Member:
            member = Member(etcd, tmp_path, "etcd-1", addresses[1], bucket)
            ending.callback(member.machine.terminate)
            member.order(to_join(member.alone, "new"))
            member.serves()
            return member

        yield started


def sent(member: Member, name: str, urls: list[str], part_bytes: int = 10**9) -> Upload:
    member.order(to_send(name, part_bytes, urls))
    return member.until(
        lambda status: bool(status.upload and status.upload.name == name), "it has sent"
    ).upload


def revoke(member: Member, bucket: str, source: Source, folder: Path, choice: str, token: str) -> Survey:
    """Do what a repair does with the data of a member."""
    revision = member.rest()
    assert sent(member, token, [f"{bucket}{token}?signed"]) == Upload(token, revision, 1)
    data = b"".join(snapshot_file.verified([(folder / token).read_bytes()]))

    def read(offset: int, length: int) -> bytes:
        return data[offset : offset + length]

    plan = plan_revocation(snapshot_file.leases(read), snapshot_file.changes(read), choice)
    (folder / "revoked.db").write_bytes(b"".join(snapshot_file.without(read, plan.leases, plan.keys)))
    member.begin(f"{source('revoked.db')} {BUMP}", token)
    member.serves()
    return plan.survey


def test_short_leases_are_gone_with_their_keys_and_everything_else_stays(
    each_etcd: Path, start: Callable[[Path], Member], bucket: str, source: Source, tmp_path: Path
) -> None:
    member = start(each_etcd)
    with client(member.identity.client_url, None, timeout=20) as etcd:
        lock, limit, day, unused = (etcd.lease(seconds) for seconds in (120, 300, 301, 200))
        for first in range(0, 6000, 100):  # three levels of pages, and more tombstones than one branch holds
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
            etcd.put(key, "x")
        etcd.put("/service/old/initialize", "x", lock)
        etcd.compact(etcd.delete_prefix("/service/old/").header.revision, physical=True)
        before = {meta.key: (value, meta.mod_revision, meta.lease_id) for value, meta in etcd.get_all()}

    survey = revoke(member, bucket, source, tmp_path, "auto", "first")
    assert (survey.revoked, survey.kept, survey.patroni) == (3, 1, ("/service/orders/",))
    assert {Leased("/keys/changed/", 1, 1), Leased("/flannel/subnets/", 0, 1)} < {*survey.prefixes}
    with client(member.identity.client_url, None, timeout=20) as etcd:
        after = {meta.key: (value, meta.mod_revision, meta.lease_id) for value, meta in etcd.get_all()}
        assert after == {key: stored for key, stored in before.items() if stored[2] in {0, day.id}}
        assert len(after) == 1006
        seconds = [etcd.get_lease_info(lease.id).grantedTTL for lease in (lock, limit, unused, day)]
        assert seconds == [0, 0, 0, 301]
        # etcd rewrites and merges the pages that were appended
        assert etcd.put_if_not_exists("/keys/changed/taken", "anew")
        etcd.compact(etcd.put("next", "x").header.revision, physical=True)

    assert revoke(member, bucket, source, tmp_path, "revoke", "second").kept == 0
    with client(member.identity.client_url, None, timeout=20) as etcd:
        etcd.defragment()
        assert sum(1 for _ in etcd.get_all()) == 1006
    assert (member.get("/flannel/subnets/a"), member.get("/keys/changed/taken")) == ("", "anew")


def test_the_only_key_of_a_new_cluster_goes_with_its_lease(
    each_etcd: Path, start: Callable[[Path], Member], bucket: str, source: Source, tmp_path: Path
) -> None:
    """So small a bucket has no page of its own."""
    member = start(each_etcd)
    with client(member.identity.client_url, None, timeout=20) as etcd:
        etcd.put("lock", "mine", etcd.lease(100))
    revoke(member, bucket, source, tmp_path, "auto", "first")
    assert member.get("lock") == ""
    member.put("lock", "yours")
    assert member.get("lock") == "yours"


@pytest.mark.parametrize("program", ["curl", "python3"])
def test_a_member_uploads_its_data_in_parts_only_to_its_bucket_and_wakes_as_it_was(
    program: str, etcd: Path, start: Callable[[Path], Member], bucket: str, tmp_path: Path
) -> None:
    member = start(etcd)
    script = member.root / "etc/etcd-resize/restore.sh"
    if program == "python3" or not shutil.which("curl"):
        script.write_text(script.read_text().replace("command -v curl", "false"))
    written = member.put("key", "-" * 100_000)
    assert member.rest() == written
    assert sent(member, "look", []) == Upload("look", written, 0)
    size, urls = (member.data / "member/snap/db").stat().st_size, [f"{bucket}part{n}?a=b" for n in range(3)]
    assert sent(member, "parts", urls, size // 2) == Upload("parts", written, 3)
    (tmp_path / "whole.db").write_bytes(b"".join((tmp_path / f"part{n}").read_bytes() for n in range(3)))
    restore = [etcd.parent / "etcdutl", "snapshot", "restore", "whole.db", "--data-dir=whole"]
    subprocess.run(restore, cwd=tmp_path, check=True, capture_output=True)
    assert sent(member, "large", urls, 1000) == Upload("large", written, 0, "the database is too large")
    failed = sent(member, "lost", [f"{bucket}no/folder?secret"])
    assert (failed.parts, bool(failed.problem), "secret" in failed.problem) == (0, True, False)
    for url in (f"{bucket[:-1]}0/other", f"{bucket}../other"):
        with pytest.raises(Retryable, match="the data is sent only to the stack's bucket"):
            Agent().order(member.identity, to_send("other", size, [urls[0], url]))

    member.order(to_wake())
    member.serves()
    assert member.put("next") == written + 1
    member.rest()
    member.begin(f"data - {BUMP}")
    member.serves()
    member.order(to_wake())  # the cluster of before is over
    assert member.put("anew") == written + BUMP + 2
