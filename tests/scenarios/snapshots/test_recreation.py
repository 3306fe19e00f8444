"""Test the creation of a stack under the name of a deleted one, which may have left newer data."""

from __future__ import annotations

import re
from dataclasses import dataclass, field

import pytest

from etcd_resize.errors import Forbidden, Refused
from etcd_resize.model.recovery.deleted_stacks import DeletedStack, remove_confirmation
from etcd_resize.model.specs import RestoreSnapshot
from tests.support.fakes.builders.events import STACK_ID
from tests.support.fakes.services.aws import FakeStacks
from tests.support.fakes.services.bucket import FakeBucket
from tests.support.fakes.services.restore_source import CHECKSUM
from tests.support.fakes.stacks.stack import FakeStack

KEY = "etcd/snapshots/last-20270101T120000Z-r7-etcd-1.db"
JANUARY = f"s3://etcd-snapshots-first/{KEY}"
FEBRUARY = f"s3://etcd-snapshots-second/{KEY}"


def build_deleted_stack(name: str, restore_from: str = "") -> DeletedStack:
    stack_id = f"{STACK_ID.rpartition('/')[0]}/{name}"
    return DeletedStack(stack_id, restore_from, f"etcd-snapshots-{name}")


FIRST = build_deleted_stack("first")
SECOND = build_deleted_stack("second", JANUARY)
THIRD = build_deleted_stack("third", FEBRUARY)


@dataclass
class StackAfterDeletion(FakeStack):
    """A stack with the name of deleted ones."""

    deleted: list[DeletedStack] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.stacks.deleted = self.deleted
        super().__post_init__()


def create_stack(restore_from: str, *deleted: DeletedStack) -> FakeStack:
    uri = remove_confirmation(restore_from)
    bucket = FakeBucket(restorations={uri: RestoreSnapshot(uri, CHECKSUM, 4096)})
    return StackAfterDeletion(settings={"RestoreFrom": restore_from}, bucket=bucket, deleted=list(deleted))


def read_confirmation_from_refusal(restore_from: str, *deleted: DeletedStack) -> str:
    with pytest.raises(
        Refused, match=r"may have left newer data.*snapshot --list.*@confirm-.*test cluster"
    ) as refusal:
        create_stack(restore_from, *deleted)
    return re.findall(r"RestoreFrom=(\S+)", str(refusal.value))[0]


@pytest.mark.parametrize(
    "deleted",
    [(SECOND, FIRST), (SECOND,), (THIRD, SECOND, FIRST), (THIRD, SECOND)],
    ids=["second deletion", "first stack is forgotten", "another restore in between", "both"],
)
def test_leftover_snapshot_is_refused_until_it_is_confirmed(deleted: tuple[DeletedStack, ...]) -> None:
    confirmed = read_confirmation_from_refusal(JANUARY, *deleted)

    create_stack(confirmed, *deleted).create_cluster(1)


@pytest.mark.parametrize(
    "uri",
    [
        f"s3://copies/000000000000/us-east-1/{KEY}",
        f"s3://etcd-prod-snapshots-abc/{KEY}",
        "s3://my-bucket/snapshots/existing.db",
    ],
    ids=["lost region", "another stack", "migration"],
)
def test_leftover_snapshot_is_refused_wherever_it_is(uri: str) -> None:
    assert read_confirmation_from_refusal(uri, build_deleted_stack("second", uri)).startswith(uri)


def test_confirmation_expires_with_the_next_deletion() -> None:
    confirmed = read_confirmation_from_refusal(JANUARY, SECOND, FIRST)
    third = build_deleted_stack("third", confirmed)

    assert read_confirmation_from_refusal(confirmed, third, SECOND, FIRST) != confirmed
    assert read_confirmation_from_refusal(JANUARY, third) != confirmed


def test_update_may_drop_the_confirmation_but_not_change_the_snapshot() -> None:
    world = create_stack(SECOND.add_confirmation(JANUARY), SECOND, FIRST)
    world.create_cluster(1)

    with pytest.raises(Refused, match=f"only for a new cluster.* restore {FEBRUARY} "):
        world.send_settings_event(RestoreFrom=FEBRUARY)
    assert world.send_settings_event(RestoreFrom=JANUARY)["Warnings"] == "none"


def test_newest_snapshot_needs_no_confirmation() -> None:
    world = create_stack(FEBRUARY, SECOND, FIRST)
    world.create_cluster(1)

    assert "deleted stack" not in world.send_settings_event()["Warnings"]


def test_permanent_confirmation_holds_only_while_it_is_given() -> None:
    always = f"{JANUARY}@confirm-always"
    deleted = (build_deleted_stack("third", always), SECOND, FIRST)

    world = create_stack(always, *deleted)
    world.create_cluster(1)

    assert "deleted stack" not in world.send_settings_event()["Warnings"]
    assert read_confirmation_from_refusal(JANUARY, deleted[0]) == f"{JANUARY}@confirm-third"


@pytest.mark.parametrize("restore_from", ["", "off"])
def test_empty_stack_warns_of_the_data_of_the_deleted_one(restore_from: str) -> None:
    world = create_stack(restore_from, SECOND, FIRST)
    world.create_cluster(1)

    warnings = world.send_settings_event()["Warnings"]
    assert f"may have left data in the bucket {SECOND.bucket}: to get it back" in warnings
    assert world.send_settings_event(TimeoutSeconds="60")["Warnings"] == "none"


@pytest.mark.parametrize("restore_from", ["", JANUARY])
def test_denied_lookup_blocks_no_creation(restore_from: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def deny(*_: object, **__: object) -> None:
        raise Forbidden("cannot look up the deleted stacks etcd: AccessDenied", remedy="")

    monkeypatch.setattr(FakeStacks, "list_deleted_stacks", deny)
    world = create_stack(restore_from, SECOND, FIRST)
    world.create_cluster(1)

    assert "deleted stack" not in world.send_settings_event()["Warnings"]
