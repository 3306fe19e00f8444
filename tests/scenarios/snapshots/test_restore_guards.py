"""Test that a new stack refuses a snapshot that would lock out the functions, and remembers a failed restore."""

from __future__ import annotations

import pytest

from etcd_resize.errors import Refused
from etcd_resize.model.specs import RestoreSnapshot
from etcd_resize.planning.rules import find_restore_uri_of_failed_stack
from etcd_resize.planning.users import find_restored_cluster_login_error
from tests.support.fakes.bucket import FakeBucket
from tests.support.fakes.stack import FakeStack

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
