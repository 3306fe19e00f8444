"""What this project is for: the real `sam deploy` changes ClusterSize, and a real etcd cluster follows."""

from __future__ import annotations

import base64
import json
from collections.abc import Callable
from pathlib import Path

import pytest

from etcd_resize.network import HANDLERS
from playground.client.local import Playground
from playground.host import tools
from playground.load.world import World
from playground.machines import tree
from playground.machines.containers import SEED
from tests.support.containers import time_to_boot
from tests.support.desk import Desk
from tests.support.etcd import VERSIONS, program
from tests.support.names import endpoint_addresses
from tests.support.pages import blocks
from tests.support.uploads import uploaded

pytestmark = [pytest.mark.stack, pytest.mark.timeout(600)]

ANNOUNCED_SECONDS = 7.0
"""A new member may lose its first announcement while it applies the leader's snapshot. The next one comes after this
time. Until then, the member does not answer (``failed to publish local member`` in its log)."""
NewWorld = Callable[[Playground, str], World]

(RESIZE,) = blocks("README.md")["Resize the cluster"]


@pytest.mark.parametrize("version", [*VERSIONS[:-1], pytest.param(tools.SUPPORTED[-1], marks=pytest.mark.ci)])
def test_from_one_to_three_to_one_to_nothing(
    version: str, request: pytest.FixtureRequest, new_world: NewWorld, tmp_path: Path
) -> None:
    """The newest etcd runs on machines that boot, if this computer can have them. All others run as processes."""
    program(version)
    boots = version == tools.SUPPORTED[-1] and not tree.missing()
    playground = request.getfixturevalue("playground_containers" if boots else "playground")
    world = new_world(playground, "main")
    desk = Desk(world, tmp_path)
    (playground.control / "images.json").unlink(missing_ok=True)
    playground.remove_endpoint()  # as in a new account: the stack creates it
    world.resize(1, EtcdVersion=playground.etcd_version(version))
    assert world.story == ["Create Settings", "Create Member1", "start 1", "Create Cluster"]
    first = world.frozen()
    with world.written_to() as writer:
        grow(world, desk, version, first)
        shrink(world, first)
        acknowledged = len(writer.ledger.numbers)
    assert acknowledged > 1000
    delete(world, desk)


def grow(world: World, desk: Desk, version: str, first: dict[str, tuple[str, str, int | None]]) -> None:
    result = len(world.story)
    publish_a_newer_image(world.playground)
    with world.ordered("idle"):  # for weeks: a schedule keeps the function active
        desk.deploy(RESIZE, {"ClusterSize=5": "ClusterSize=3"})
    events = world.story[result:]
    assert (events[0], events[-1]) == ("Update Settings", "Update Cluster")
    assert sorted(events[1:-1]) == ["Create Member2", "Create Member3", "start 2", "start 3"]
    assert_the_instances_booted_at_the_same_time(world)
    view = world.wait_whole(3)
    assert [machine.protected for machine in world.machines] == [True, True, True]
    assert world.frozen()["main-1"] == first["main-1"]  # same UserData, same image, same process
    assert world.machines[1].image != world.machines[0].image  # the new ones took the newer image
    outputs = world.playground.outputs(world.stack)
    assert endpoint_addresses(world.playground, world.stack) == {
        machine.address for machine in world.machines
    }
    assert outputs["EtcdVersion"] == view.version == version
    assert outputs["MemberList"].count("isLeader=true") == 1
    assert_the_machines_booted_from_what_was_answered(world)


def assert_the_machines_booted_from_what_was_answered(world: World) -> None:
    """Each machine has exactly the UserData of the function's answer, and became a member in time."""
    data = {
        (record["stack"], record["logical"]): record["data"]
        for record in world.records
        if record["kind"] == "answer" and record["resource"] == "Custom::EtcdMember"
    }
    answered = {
        answer["Name"]: base64.b64decode(
            "".join(data[stack, part]["UserData"] for part in ("Member", "UserData1", "UserData2"))
        )
        for (stack, logical), answer in data.items()
        if logical == "Member"
    }
    started = {record["name"]: record["at"] for record in world.records if record.get("what") == "start"}
    member = {record["name"]: record["at"] for record in world.records if record.get("what") == "protect"}
    for machine in world.machines:
        assert machine.user_data == answered[machine.name]
        if machine.kind == "container":
            assert (machine.folder / "upper" / SEED / "user-data").read_bytes() == answered[machine.name]
    boots = {name: round(at - started[name], 1) for name, at in member.items()}  # it was healthy before that
    print("seconds from a machine's start to its promotion:", boots)  # noqa: T201 - shown by pytest -rP
    assert max(boots.values()) < time_to_boot() + ANNOUNCED_SECONDS * (len(boots) - 1)


def publish_a_newer_image(playground: Playground) -> None:
    newer = {"/aws/service/debian/release/13/latest/arm64": "ami-0fedcba9876543210"}
    (playground.control / "images.json").write_text(json.dumps(newer), encoding="utf-8")


def assert_the_instances_booted_at_the_same_time(world: World) -> None:
    """No instance waits for another one's etcd."""
    started = [record["at"] for record in world.records if record.get("what") == "start"][1:]
    protected = [record["at"] for record in world.records if record.get("what") == "protect"][1:]
    assert max(started) < min(protected)


def shrink(world: World, first: dict[str, tuple[str, str, int | None]]) -> None:
    result = len(world.story)
    world.resize(1)
    events = world.story[result:]
    assert events[:2] == ["Update Settings", "Update Cluster"]
    assert sorted(events[2:]) == ["Delete Member2", "Delete Member3", "stop 2", "stop 3"]
    world.wait_whole(1)
    assert world.frozen() == first
    assert endpoint_addresses(world.playground, world.stack) == {world.machines[0].address}
    lifted = [record["name"] for record in world.records if record.get("what") == "unprotect"]
    assert sorted(lifted) == ["main-2", "main-3"]
    assert not {"reboot 1", "refused 2", "refused 3"} & {*world.story}


def delete(world: World, desk: Desk) -> None:
    bucket = world.playground.outputs(world.stack)["SnapshotsBucket"]
    result, uploads = len(world.story), uploaded(world.playground)
    desk.type(["sam delete"], answers="y\n" * 3)
    assert uploaded(world.playground) == uploads, "other stacks may use these files"
    assert world.story[result:] == ["Delete Cluster", "stop 1", "Delete Member1", "Delete Settings"]
    assert world.machines == []
    assert_the_function_outlived_its_last_delete(world)
    stored = world.playground.client("s3").list_objects_v2(Bucket=bucket)["Contents"]
    assert any("/snapshots/last-" in element["Key"] and element["Size"] > 0 for element in stored)


def assert_the_function_outlived_its_last_delete(world: World) -> None:
    """Each function must exist until its last answer, and reach the members until its last call."""
    answers = {record["resource"]: record["at"] for record in world.records if record["kind"] == "answer"}
    of_network = {resource: answers.pop(resource) for resource in HANDLERS if resource in answers}
    deleted = {
        record["logical"]: record["at"]
        for record in world.records
        if record["kind"] == "resource" and record["what"] == "delete" and record["stack"] == world.stack
        and record["phase"] == "begin"
    }  # fmt: skip
    functions = {f"{name}{part}" for name in ("Provider", "Inside") for part in ("", "Role", "Log")}
    needed = functions | {"ProviderSecurityGroup"}
    assert min(deleted[name] for name in needed) > max(answers.values())
    assert deleted["NetworkProvider"] > max(of_network.values())
    assert deleted["MemberSecurityGroup"] > answers["Custom::EtcdCluster"]
    assert "MembersReachMembers" not in deleted  # it is deleted with the group
    left = of_network["Custom::EtcdS3Endpoint"]
    assert deleted["Inside"] < left, "it stores the last snapshot through the endpoint"
    assert "RouteTableIds" in world.playground.parameters(), "the last stack deletes the endpoint"
