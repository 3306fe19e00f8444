"""Test ``RestoreFrom``: a new cluster starts from a snapshot that is validated before any instance is created."""

from __future__ import annotations

import hashlib
import re

import pytest

from etcd_resize.errors import Refused
from etcd_resize.instance.userdata import RENDERERS
from etcd_resize.model.specs import RestoreSnapshot
from etcd_resize.planning.access.users import find_restored_cluster_login_error
from etcd_resize.planning.rules import find_restore_uri_of_failed_stack
from tests.support.fakes.builders.snapshots import build_snapshot
from tests.support.fakes.services.bucket import FakeBucket
from tests.support.fakes.services.restore_source import (
    CHECKSUM,
    SNAPSHOT_URI,
    BucketWithSnapshot,
    inspect_snapshot_bytes,
)
from tests.support.fakes.stacks.stack import FakeStack


def test_only_first_instance_receives_snapshot_url_and_checksum() -> None:
    world = FakeStack(settings={"RestoreFrom": SNAPSHOT_URI}, bucket=BucketWithSnapshot())
    world.create_cluster(3)
    orders = [machine.join_command for machine in world.machines.values()]
    assert re.search(rf"^RESTORE=https://archive/\S+ {CHECKSUM}\b", orders[0], re.MULTILINE)
    assert not any("RESTORE" in order for order in orders[1:])


def test_nothing_is_restored_without_restore_from() -> None:
    world = FakeStack()
    world.create_cluster(1)
    assert not any("RESTORE" in machine.join_command for machine in world.machines.values())


def test_existing_cluster_is_not_restored_again_and_needs_no_snapshot() -> None:
    world = FakeStack(settings={"RestoreFrom": SNAPSHOT_URI}, bucket=BucketWithSnapshot())
    members = world.create_cluster(1)
    world.bucket.restorations.clear()
    world.send_settings_event(StabilizationSeconds="6")
    world.send_cluster_event([*members, world.launch_member("etcd-2")], "grow")
    assert world.list_member_names() == ["etcd-1", "etcd-2"]


def test_restore_from_of_existing_cluster_can_be_kept_or_cleared_but_not_changed() -> None:
    world = FakeStack(settings={"RestoreFrom": SNAPSHOT_URI}, bucket=BucketWithSnapshot())
    world.create_cluster(1)
    with pytest.raises(Refused, match="RestoreFrom is only for a new cluster, and this stack has one"):
        world.send_settings_event(RestoreFrom="s3://earlier/other.db")
    world.send_settings_event(RestoreFrom=SNAPSHOT_URI, TimeoutSeconds="60")
    world.send_settings_event(RestoreFrom="")


def test_missing_snapshot_is_refused_before_resources_are_created() -> None:
    with pytest.raises(Refused, match=r"cannot read s3://earlier/other.*RestoreFrom"):
        FakeStack(settings={"RestoreFrom": "s3://earlier/other.db"}, bucket=BucketWithSnapshot())


def test_snapshot_larger_than_quota_is_refused_before_resources_are_created() -> None:
    bucket = BucketWithSnapshot()
    bucket.restorations[SNAPSHOT_URI] = RestoreSnapshot(SNAPSHOT_URI, CHECKSUM, 3 * 1024**3)
    with pytest.raises(Refused, match="QuotaBackendBytes is 2147483648, so etcd would stop all writes"):
        FakeStack(settings={"RestoreFrom": SNAPSHOT_URI}, bucket=bucket)
    assert bucket.kept_settings == {}


VALID_SNAPSHOT = build_snapshot()


@pytest.mark.parametrize(
    ("data", "sentence"),
    [
        (VALID_SNAPSHOT[:9000] + b"\1" + VALID_SNAPSHOT[9001:], f"the snapshot {SNAPSHOT_URI} is damaged"),
        (VALID_SNAPSHOT[:-1] + bytes([VALID_SNAPSHOT[-1] ^ 1]), f"the snapshot {SNAPSHOT_URI} is damaged"),
        (VALID_SNAPSHOT[: len(VALID_SNAPSHOT) // 2], f"cannot restore {SNAPSHOT_URI}: it is incomplete"),
        (VALID_SNAPSHOT[: 2 * 4096 + 32], f"cannot restore {SNAPSHOT_URI}: it is incomplete"),
        (
            build_snapshot((b"users", b"orders")),
            f"cannot restore {SNAPSHOT_URI}: it is a database of another program",
        ),
        (b"SQLite format 3".ljust(16_384 + 32), f"cannot restore {SNAPSHOT_URI}: .*not a snapshot of etcd"),
    ],
    ids=[
        "damaged inside",
        "another sha256",
        "half",
        "two pages",
        "another program's bolt file",
        "no bolt file",
    ],
)
def test_damaged_or_foreign_file_is_refused_before_resources_are_created(data: bytes, sentence: str) -> None:
    bucket = BucketWithSnapshot(data)
    with pytest.raises(Refused, match=sentence):
        FakeStack(settings={"RestoreFrom": SNAPSHOT_URI}, bucket=bucket)
    assert bucket.kept_settings == {}


def test_valid_snapshot_is_restored_with_checksum_of_entire_file() -> None:
    restoration = inspect_snapshot_bytes(VALID_SNAPSHOT)
    assert restoration == RestoreSnapshot(
        SNAPSHOT_URI, hashlib.sha256(VALID_SNAPSHOT).hexdigest(), len(VALID_SNAPSHOT)
    )
    world = FakeStack(settings={"RestoreFrom": SNAPSHOT_URI}, bucket=BucketWithSnapshot(VALID_SNAPSHOT))
    world.create_cluster(1)
    assert restoration.sha256 in next(iter(world.machines.values())).join_command


def test_snapshot_in_another_region_is_refused_before_resources_are_created() -> None:
    """boto3 follows S3's redirect to the other region. An instance does not, and would give up after ten minutes."""
    with pytest.raises(Refused, match=r"it is in us-east-1, and instances can read it only in eu-west-1"):
        inspect_snapshot_bytes(VALID_SNAPSHOT, "us-east-1")


@pytest.mark.parametrize(
    ("mirror", "advice"),
    [
        ("", "set EtcdVersion to 3.7.5"),
        (
            f"https://mirror.example/etcd-v3.6.18-linux-arm64.tar.gz#sha256={CHECKSUM}",
            "set EtcdRelease to 3.7.5",
        ),
    ],
)
def test_data_of_newer_etcd_is_refused_before_resources_are_created(mirror: str, advice: str) -> None:
    with pytest.raises(Refused, match=f"its data is from etcd 3.7.0, too new for 3.6.18: {advice}"):
        FakeStack(
            settings={"RestoreFrom": SNAPSHOT_URI, "EtcdVersion": "", "EtcdRelease": mirror},
            bucket=BucketWithSnapshot(build_snapshot(version=b"3.7.0")),
        )


@pytest.mark.parametrize("dialect", RENDERERS)
def test_a_snapshot_can_be_restored_in_each_dialect(dialect: str) -> None:
    world = FakeStack(settings={"RestoreFrom": SNAPSHOT_URI, "Dialect": dialect}, bucket=BucketWithSnapshot())
    world.create_cluster(1)
    assert CHECKSUM in next(iter(world.machines.values())).join_command


# Test that a new stack refuses a snapshot that would lock out the functions, and remembers a failed restore.


GUARDED_SNAPSHOT_URI = "s3://earlier/etcd/snapshots/20260101T000000Z-r7-etcd-2.db"


@pytest.mark.parametrize(
    ("admins", "user", "tls", "message"),
    [
        ((), "", False, ""),
        (("root",), "", False, "it has authentication enabled: set EtcdUser and EtcdPasswordSecret"),
        (("root",), "", True, "it has authentication enabled: set EtcdUser and EtcdPasswordSecret"),
        (("etcd-resize", "root"), "", True, ""),
        (("etcd-resize", "root"), "", False, "it has authentication enabled"),
        (("resizer", "root"), "resizer", True, ""),
        (("root",), "app", True, "its user app does not have the role root: set EtcdUser"),
    ],
)
def test_a_snapshot_with_users_is_restored_only_if_the_functions_can_log_in(
    admins: tuple[str, ...],
    user: str,
    tls: bool,  # noqa: FBT001
    message: str,
) -> None:
    obstacle = str(find_restored_cluster_login_error(admins, user, tls=tls) or "")
    assert obstacle.startswith(message)
    assert bool(obstacle) == bool(message)


@pytest.mark.parametrize(
    ("failed", "snapshot"),
    [
        ([], ""),
        ([GUARDED_SNAPSHOT_URI], GUARDED_SNAPSHOT_URI),
        (["", "", GUARDED_SNAPSHOT_URI, "s3://b/older.db"], GUARDED_SNAPSHOT_URI),
        (["", "off", GUARDED_SNAPSHOT_URI], ""),
    ],
)
def test_the_snapshot_of_a_failed_restore_is_remembered_until_a_stack_starts_empty_on_purpose(
    failed: list[str], snapshot: str
) -> None:
    assert find_restore_uri_of_failed_stack({"RestoreFrom": uri} for uri in failed) == snapshot


def test_a_snapshot_with_users_is_refused_before_there_is_an_instance() -> None:
    bucket = FakeBucket(
        restorations={
            GUARDED_SNAPSHOT_URI: RestoreSnapshot(GUARDED_SNAPSHOT_URI, "ab" * 32, 4096, "", ("root",))
        }
    )
    with pytest.raises(
        Refused, match=r"cannot restore s3://.*: it has authentication enabled: set EtcdUser and"
    ):
        FakeStack(settings={"RestoreFrom": GUARDED_SNAPSHOT_URI}, bucket=bucket)
    assert bucket.states == {}


class RecreatedStack(FakeStack):
    """A stack whose predecessor of the same name failed before it had restored its snapshot."""

    def __post_init__(self) -> None:
        self.stacks.failed = [{"RestoreFrom": ""}, {"RestoreFrom": GUARDED_SNAPSHOT_URI}]
        super().__post_init__()


def test_stack_does_not_start_empty_after_failed_restore() -> None:
    with pytest.raises(Refused, match=f"set RestoreFrom={GUARDED_SNAPSHOT_URI}, or for an empty cluster"):
        RecreatedStack()
    RecreatedStack(settings={"RestoreFrom": "off"}).create_cluster(1)
