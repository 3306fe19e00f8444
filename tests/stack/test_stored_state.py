"""Objects of the stored state are deleted. Nothing is lost because of that, and one command brings them back."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import pytest

from playground.client.local import Playground
from playground.host.waiting import wait_until
from playground.load.world import World
from tests.support.desk import Desk

pytestmark = [pytest.mark.ci, pytest.mark.stack, pytest.mark.timeout(900)]

REPAIR = ["etcd-resize repair --yes"]


class Objects:
    """The stack's bucket, as its owner sees it."""

    def __init__(self, world: World) -> None:
        self._s3 = world.playground.client("s3")
        self._bucket = world.playground.outputs(world.stack)["SnapshotsBucket"]

    def keys(self) -> set[str]:
        return {
            content["Key"] for content in self._s3.list_objects_v2(Bucket=self._bucket).get("Contents", [])
        }

    def delete(self, keys: Iterable[str]) -> None:
        """As ``aws s3 rm`` and lifecycle rules do: the versions stay."""
        for key in keys:
            self._s3.delete_object(Bucket=self._bucket, Key=key)

    def destroy(self, *ends: str) -> None:
        """Delete all versions of the objects whose keys end so, as **Empty** in the console does with all objects."""
        listed: dict[str, Any] = self._s3.list_object_versions(Bucket=self._bucket)
        for element in [*listed.get("Versions", []), *listed.get("DeleteMarkers", [])]:
            if element["Key"].endswith(ends):
                self._s3.delete_object(
                    Bucket=self._bucket, Key=element["Key"], VersionId=element["VersionId"]
                )


def test_a_cluster_whose_bucket_was_emptied_is_neither_changed_nor_deleted_until_it_is_repaired(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    world = new_world(playground, "forgotten")
    world.resize(1)
    objects, desk = Objects(world), Desk(world, tmp_path / "desk")
    before = objects.keys()
    with world.written_to():
        objects.delete(before)
        refused = world.deploy(2)
        assert refused.status == "UPDATE_ROLLBACK_COMPLETE"
        assert "forgotten/stacks/forgotten/state.json: run etcd-resize repair" in refused.reason
        assert objects.keys() == set(), "nothing was written in place of what is missing"
        for command in ("snapshot", "status"):
            printed = desk.type([f"! etcd-resize {command}"])
            assert "forgotten/stacks/forgotten/state.json: run etcd-resize repair" in printed
        assert "undelete forgotten/" in desk.type(REPAIR)
        assert objects.keys() >= before
        assert "nothing to repair" in desk.type(REPAIR)
        world.resize(2)

        objects.destroy("state.json", "settings.json", "forgotten-2@" + world.machine(2).address + ".json")
        printed = desk.type(REPAIR)
        assert printed.count(" again, from ") == 3
        world.resize(3)
        assert "s3://" in desk.type(["etcd-resize snapshot"])
    objects.delete(objects.keys())
    assert "nothing was deleted" in desk.type(["! etcd-resize delete --yes"])
    assert world.protected() == ["forgotten-1", "forgotten-2", "forgotten-3"]
    desk.type([*REPAIR, "etcd-resize delete --yes"])
    assert not world.exists
    assert [key for key in sorted(objects.keys()) if "/snapshots/last-" in key]


def created(world: World, resource: str) -> bool:
    """Whether the running update has created this resource of the stack."""
    response = world.playground.client("cloudformation").describe_stack_resources(StackName=world.stack)
    status = {
        stack_resource["LogicalResourceId"]: stack_resource["ResourceStatus"]
        for stack_resource in response["StackResources"]
    }
    return status.get(resource) == "CREATE_COMPLETE"


@pytest.mark.long
def test_an_update_during_which_the_bucket_is_emptied_is_rolled_back_by_the_repair(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    """The instance of the new member runs already. The second time, all versions of the state are deleted, too."""
    world = new_world(playground, "halfway")
    world.resize(1)
    objects, desk = Objects(world), Desk(world, tmp_path / "desk")
    with world.written_to():
        for destroyed in ((), ("state.json", "settings.json")):
            with world.ordered("hold", "Update Custom::EtcdCluster"):
                world.begin(2)
                wait_until(lambda: created(world, "Member2"), "the new instance runs", patience=60)
                objects.delete(objects.keys())
                objects.destroy(*destroyed)
            assert world.rest() == "UPDATE_ROLLBACK_FAILED"
            assert "run etcd-resize repair" in world.reason
            assert "run etcd-resize repair, which continues" in desk.type(["! etcd-resize resize 2"])
            assert "halfway is fine" in desk.type(REPAIR)
            assert world.status == "UPDATE_ROLLBACK_COMPLETE"
            assert world.names() == ["halfway-1"]
            world.mark()
        world.resize(2)
