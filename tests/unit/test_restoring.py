"""A new stack does not restore a snapshot whose etcd it cannot log in to, and does not forget one after a failure."""

from __future__ import annotations

import pytest

from etcd_resize.errors import Refused
from etcd_resize.model.specs import Restoration
from etcd_resize.planning.rules import forgotten
from etcd_resize.planning.users import login_obstacle
from tests.support.fake_bucket import FakeBucket
from tests.support.fake_stack import FakeStack

SNAPSHOT = "s3://earlier/etcd/snapshots/20260101T000000Z-r7-etcd-2.db"


@pytest.mark.parametrize(
    ("admins", "user", "tls", "message"),
    [
        ((), "", False, ""),
        (("root",), "", False, "its etcd asks for users: set EtcdUser and EtcdPasswordSecret"),
        (("root",), "", True, "its etcd asks for users: set EtcdUser and EtcdPasswordSecret"),
        (("etcd-resize", "root"), "", True, ""),
        (("etcd-resize", "root"), "", False, "its etcd asks for users"),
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
    obstacle = str(login_obstacle(admins, user, tls=tls) or "")
    assert obstacle.startswith(message)
    assert bool(obstacle) == bool(message)


@pytest.mark.parametrize(
    ("failed", "snapshot"),
    [
        ([], ""),
        ([SNAPSHOT], SNAPSHOT),
        (["", "", SNAPSHOT, "s3://b/older.db"], SNAPSHOT),
        (["", "off", SNAPSHOT], ""),
    ],
)
def test_the_snapshot_of_a_failed_restore_is_remembered_until_a_stack_starts_empty_on_purpose(
    failed: list[str], snapshot: str
) -> None:
    assert forgotten({"RestoreFrom": uri} for uri in failed) == snapshot


def test_a_snapshot_with_users_is_refused_before_there_is_an_instance() -> None:
    bucket = FakeBucket(restorations={SNAPSHOT: Restoration(SNAPSHOT, "ab" * 32, 4096, "", ("root",))})
    with pytest.raises(Refused, match=r"cannot restore s3://.*: its etcd asks for users: set EtcdUser and"):
        FakeStack(settings={"RestoreFrom": SNAPSHOT}, bucket=bucket)
    assert bucket.states == {}


class RecreatedStack(FakeStack):
    """The creation of an earlier stack of this name failed before it had restored its snapshot."""

    def __post_init__(self) -> None:
        self.stacks.failed = [{"RestoreFrom": ""}, {"RestoreFrom": SNAPSHOT}]
        super().__post_init__()


def test_a_stack_does_not_start_empty_if_the_last_one_was_to_restore_a_snapshot() -> None:
    with pytest.raises(Refused, match=f"set RestoreFrom={SNAPSHOT}, or for an empty cluster"):
        RecreatedStack()
    RecreatedStack(settings={"RestoreFrom": "off"}).grown(1)
