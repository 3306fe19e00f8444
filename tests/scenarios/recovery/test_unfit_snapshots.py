"""Test that a repair passes over no intact snapshot, and that one which does not fit has a way on without a loss."""

from __future__ import annotations

import re
import shlex
from dataclasses import replace
from typing import Any

import bcrypt
import pytest

from etcd_resize.errors import Refused, UnusableSource
from etcd_resize.model.etcd_options import MAX_QUOTA_BYTES
from etcd_resize.model.specs import RestoreSnapshot
from etcd_resize.planning.snapshot_fit import SECRET_PLACEHOLDER
from etcd_resize_cli.errors import CommandError
from tests.support.fakes.recovery.recovery_steps import (
    count_writes,
    create_stack,
    get_instance,
    repair,
    restore,
)
from tests.support.fakes.recovery.simulated_recovery import SimulatedStack
from tests.support.fakes.services.restore_source import CHECKSUM, SNAPSHOT_URI, BucketWithSnapshot
from tests.support.fakes.stacks.stack import FakeStack

PASSWORD_HASH = bcrypt.hashpw(b"secret", bcrypt.gensalt(4)).decode()
MISFITS: dict[str, dict[str, Any]] = {
    "volume": {"size": MAX_QUOTA_BYTES + 4128},
    "version": {"version": "3.7.0"},
    "users": {"admins": ("root",), "passwords": (("root", PASSWORD_HASH),)},
}


def lose_all_members_after_snapshot(world: SimulatedStack, **changes: Any) -> str:
    """Take a snapshot with these properties, destroy all instances, and return its URI."""
    uri = world.take_snapshot()
    world.bucket.restorations[uri] = replace(world.bucket.restorations[uri], **changes)
    for number in (1, 2, 3):
        world.destroy(get_instance(world, number))
    return uri


def create_stack_from_snapshot(snapshot: RestoreSnapshot, assignments: list[str]) -> FakeStack:
    """Validate the settings of a new stack that has these parameters, and that starts from the snapshot."""
    bucket = BucketWithSnapshot()
    bucket.restorations[SNAPSHOT_URI] = replace(snapshot, uri=SNAPSHOT_URI)
    world = FakeStack(bucket=bucket)
    world.secrets.texts[SECRET_PLACEHOLDER] = "secret"
    world.settings |= dict(assignment.split("=") for assignment in assignments)
    world.settings |= {"RestoreFrom": SNAPSHOT_URI}
    world.send_settings_event("Update")
    return world


def test_repair_starts_from_the_snapshot_of_a_full_database() -> None:
    world = create_stack(3)
    writes = count_writes(world)
    lose_all_members_after_snapshot(world, size=world.stack().settings.quota + 4128)
    repair(world)
    assert count_writes(world) == writes


@pytest.mark.parametrize("misfit", MISFITS)
def test_snapshot_that_does_not_fit_blocks_the_repair_and_fits_the_advised_stack(misfit: str) -> None:
    world = create_stack(3)
    uri = lose_all_members_after_snapshot(world, **MISFITS[misfit])

    with pytest.raises(CommandError) as refusal:
        repair(world)

    match = re.search(r"Run (etcd-resize restore .+?)(\. |$)", " ".join(str(refusal.value).split()))
    assert match, refusal.value
    _, _, restored, option, stack, *assignments = shlex.split(match[1])
    assert (restored, option, stack) == (uri, "--stack", "etcd-restored")
    new_world = create_stack_from_snapshot(world.bucket.restorations[uri], assignments)
    assert new_world.stack().stored_settings.restore_snapshot


def test_container_image_restores_the_snapshot_of_a_patch_release_without_a_known_digest() -> None:
    world = create_stack(3, Dialect="ignition", EtcdVersion="")
    writes = count_writes(world)
    uri = lose_all_members_after_snapshot(world, version="3.6.18")

    restore(world, uri=uri)
    assert count_writes(world) == writes
    assert {world.etcd.versions[member.id] for member in world.etcd.members} == {"3.6.17"}

    new_world = create_stack_from_snapshot(
        world.bucket.restorations[uri], ["Dialect=ignition", "EtcdVersion="]
    )
    new_world.create_cluster(1)
    assert set(new_world.etcd.versions.values()) == {"3.6.17"}


def test_snapshot_that_is_too_new_for_the_container_image_names_a_release_with_a_known_digest() -> None:
    world = create_stack(3, Dialect="ignition", EtcdVersion="")
    uri = lose_all_members_after_snapshot(world, version="3.7.5")
    snapshot = world.bucket.restorations[uri]

    with pytest.raises(CommandError, match=r"--stack\s+etcd-restored\s+EtcdVersion=3\.7\.4"):
        restore(world, uri=uri)
    with pytest.raises(Refused, match=r"set EtcdVersion to 3\.7\.4"):
        create_stack_from_snapshot(snapshot, ["Dialect=ignition", "EtcdVersion="])

    new_world = create_stack_from_snapshot(snapshot, ["Dialect=ignition", "EtcdVersion=3.7.4"])
    assert new_world.stack().stored_settings.restore_snapshot


@pytest.mark.parametrize("misfit", ["version", "users"])
def test_damage_that_looks_like_a_misfit_does_not_block_the_repair(
    monkeypatch: pytest.MonkeyPatch, misfit: str
) -> None:
    world = create_stack(3)
    writes = count_writes(world)
    damaged = lose_all_members_after_snapshot(world, **MISFITS[misfit])
    prepare = world.bucket.join_snapshot_parts_and_revoke_leases

    def verify_and_prepare(cluster: str, uris: list[str], *arguments: Any, summarize: bool) -> object:
        if damaged in uris:
            raise UnusableSource(f"the snapshot {damaged} is damaged", "choose another snapshot")
        return prepare(cluster, uris, *arguments, summarize=summarize)

    monkeypatch.setattr(world.bucket, "join_snapshot_parts_and_revoke_leases", verify_and_prepare)
    repair(world)
    assert count_writes(world) == writes - 1


def test_new_stack_names_a_quota_that_fits_the_snapshot() -> None:
    snapshot = RestoreSnapshot(SNAPSHOT_URI, CHECKSUM, 5 * 1024**3)
    with pytest.raises(Refused, match="would stop all writes") as refusal:
        create_stack_from_snapshot(snapshot, [])

    assignments = re.findall(r"\w+=\d+", refusal.value.problem.remedy)
    assert create_stack_from_snapshot(snapshot, assignments).stack().stored_settings.restore_snapshot
