"""Test that deleting objects of the stored state loses no data, and that one command restores them."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import pytest

from playground.client.local import Playground
from playground.host.waiting import wait_until
from playground.load.world import World
from tests.support.checkout.doc_shell import DocShell

pytestmark = [pytest.mark.long, pytest.mark.stack, pytest.mark.timeout(900)]

REPAIR_COMMANDS = ["etcd-resize repair --yes"]


class StackBucket:
    """The stack's bucket, as its owner sees it."""

    def __init__(self, world: World) -> None:
        self._s3 = world.playground.client("s3")
        self._bucket = world.playground.get_outputs(world.stack)["SnapshotsBucket"]

    def keys(self) -> set[str]:
        """Return the keys of all objects, except the one that a scheduled health check may write at any moment."""
        listed = self._s3.list_objects_v2(Bucket=self._bucket).get("Contents", [])
        return {content["Key"] for content in listed if not content["Key"].endswith("/history.json")}

    def delete(self, keys: Iterable[str]) -> None:
        """Delete objects but keep their versions, as ``aws s3 rm`` and lifecycle rules do."""
        for key in keys:
            self._s3.delete_object(Bucket=self._bucket, Key=key)

    def delete_all_versions(self, *suffixes: str) -> None:
        """Delete all versions of the objects with these key suffixes, as **Empty** in the console does for all."""
        listed: dict[str, Any] = self._s3.list_object_versions(Bucket=self._bucket)
        for element in [*listed.get("Versions", []), *listed.get("DeleteMarkers", [])]:
            if element["Key"].endswith(suffixes):
                self._s3.delete_object(
                    Bucket=self._bucket, Key=element["Key"], VersionId=element["VersionId"]
                )


def test_emptied_bucket_blocks_changes_and_deletion_until_it_is_repaired(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    world = new_world(playground, "forgotten")
    world.resize(1)
    objects, desk = StackBucket(world), DocShell(world, tmp_path / "desk").use_policy("on-call")
    before = objects.keys()
    with world.write_in_background_and_verify():
        objects.delete(before)
        refused = world.deploy(2)
        assert refused.status == "UPDATE_ROLLBACK_COMPLETE"
        assert "forgotten/stacks/forgotten/state.json: run etcd-resize repair" in refused.reason
        assert objects.keys() == set(), "nothing was written in place of what is missing"
        for command in ("snapshot", "status"):
            printed = desk.run_commands([f"! etcd-resize {command}"])
            assert (
                "forgotten/stacks/forgotten/state.json: run etcd-resize --stack forgotten repair" in printed
            )
        assert "undelete forgotten/" in desk.run_commands(REPAIR_COMMANDS)
        assert objects.keys() >= before
        assert "nothing to repair" in desk.run_commands(REPAIR_COMMANDS)
        world.resize(2)

        objects.delete_all_versions(
            "state.json", "settings.json", "forgotten-2@" + world.get_machine(2).address + ".json"
        )
        printed = desk.run_commands(REPAIR_COMMANDS)
        assert printed.count(" again, from ") == 3
        world.resize(3)
        assert "s3://" in desk.run_commands(["etcd-resize snapshot"])
    objects.delete(objects.keys())
    assert "nothing was deleted" in desk.run_commands(["! etcd-resize delete --yes"])
    assert world.list_termination_protected_members() == ["forgotten-1", "forgotten-2", "forgotten-3"]
    desk.run_commands([*REPAIR_COMMANDS, "etcd-resize delete --yes"])
    assert not world.exists
    assert [key for key in sorted(objects.keys()) if "/snapshots/last-" in key]


def is_resource_created(world: World, resource: str) -> bool:
    """Return whether the running update has created this resource of the stack."""
    response = world.playground.client("cloudformation").describe_stack_resources(StackName=world.stack)
    status = {
        stack_resource["LogicalResourceId"]: stack_resource["ResourceStatus"]
        for stack_resource in response["StackResources"]
    }
    return status.get(resource) == "CREATE_COMPLETE"


def test_repair_rolls_back_an_update_during_which_the_bucket_was_emptied(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    """The new member's instance is already running. The second round also deletes all versions of the state."""
    world = new_world(playground, "halfway")
    world.resize(1)
    objects, desk = StackBucket(world), DocShell(world, tmp_path / "desk").use_policy("on-call")
    with world.write_in_background_and_verify():
        for destroyed in ((), ("state.json", "settings.json")):
            with world.inject_fault("hold", "Update Custom::EtcdCluster"):
                world.start_deploy(2)
                wait_until(lambda: is_resource_created(world, "Member2"), "the new instance runs", timeout=60)
                objects.delete(objects.keys())
                objects.delete_all_versions(*destroyed)
            assert world.wait_for_stack_operation() == "UPDATE_ROLLBACK_FAILED"
            assert "run etcd-resize repair" in world.failure_reason
            assert f"run etcd-resize --stack {world.stack} repair, which continues" in desk.run_commands(
                ["! etcd-resize resize 2"]
            )
            assert "halfway is fine" in desk.run_commands(REPAIR_COMMANDS)
            assert world.status == "UPDATE_ROLLBACK_COMPLETE"
            assert world.list_member_names() == ["halfway-1"]
            world.skip_past_journal_records()
        world.resize(2)
