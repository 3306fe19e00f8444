"""If the members' images are old, the stack replaces all members by itself, while clients write."""

from __future__ import annotations

import json
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from playground.client.account import HOST
from playground.client.local import Playground
from playground.faults.rows.refreshing import this_hour
from playground.host.waiting import wait_until
from playground.load.world import World
from playground.machines import archives, images
from tests.support.desk import Desk
from tests.support.pages import blocks
from tests.support.permissions import FUNCTIONS, Call, Role, calls

pytestmark = [pytest.mark.stack, pytest.mark.timeout(500)]

OLD, NEWER = images.made_up(images.TRIXIE.parameter()), "ami-0fedcba9876543210"

PAGE = blocks("docs/replacing.md")
(TURN_ON,), (STAY,) = PAGE["Replace members automatically"], PAGE["Stay on an image"]


def look(world: World) -> dict[str, Any]:
    """The health report, which a schedule also requests every minute."""
    return world.playground.invoke(world.stack, "Watch/ClusterHealth")


def images_of(world: World) -> set[str]:
    """The images of the instances that exist now."""
    return {machine.image for machine in world.machines}


@pytest.mark.ci
def test_all_members_get_a_newer_image_without_a_person(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    world = new_world(playground, "patched")
    world.resize(3)
    begin, desk = time.time(), Desk(world, tmp_path)
    with world.ordered(
        "cold", "patched-etcd-health"
    ):  # a warm function keeps what it has read about images for an hour
        candidate = look(world)["members"][0]
        assert (candidate["image"], candidate["newer_image"], candidate["image_days"] > 30) == (OLD, "", True)
        desk.deploy(TURN_ON, {"Tue-03:00": this_hour()})
        assert (look(world)["warnings"], look(world)["refreshing"]) == ([], "")
        newest = {images.TRIXIE.parameter(): NEWER}
        with world.written_to(), world.ordered("images.json", json.dumps(newest)):
            assert {member["newer_image"] for member in look(world)["members"]} == {NEWER}
            wait_until(lambda: images_of(world) == {NEWER}, "all have the newer image", patience=200)
            assert world.rest() == "UPDATE_COMPLETE"
            world.wait_whole(3)
            assert world.names() == ["patched-1", "patched-2", "patched-3"]
            assert playground.given("patched")["AutomaticReplacement"] == "1-all"
            roles = {name: Role.of_stack(playground, "patched", name) for name in FUNCTIONS}
            desk.deploy(STAY, {"ami-0123456789abcdef0": NEWER, "/etcd/image": "/patched/image"})
        report = look(world)
        assert (report["refreshing"], report["warnings"]) == ("off", [])
        assert playground.given("patched")["ImageId"] == "/patched/image"
        assert {(member["image"], member["newer_image"]) for member in report["members"]} == {(NEWER, "")}

    own = "parameter/patched/image"  # the record does not have its tag
    requests = [call for call in calls(playground, begin) if not call.resource.endswith(own)]
    assert [call for call in requests if not any(role.granting(call) for role in roles.values())] == []
    assert_a_function_gone_bad_is_refused(roles["Health"])


@pytest.mark.long
def test_members_get_a_patch_release_that_this_project_does_not_know(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    """Its archive has the programs of the known release, so the members still report the known version."""
    known = playground.version
    minor, _, patch = known.rpartition(".")
    newer = f"{minor}.{int(patch) + 1}"
    world = new_world(playground, "secured")
    world.resize(1, EtcdVersion="")
    (before,), desk = world.machines, Desk(world, tmp_path)
    with world.ordered("cold", "secured-etcd-health"), world.ordered("published", f"{newer} {known}"):
        desk.deploy(TURN_ON, {"Tue-03:00": this_hour()})
        wait_until(lambda: before not in world.machines, "the member is replaced", patience=200)
        assert world.rest() == "UPDATE_COMPLETE"
        world.wait_whole(1)
        report = look(world)
        assert (report["refreshing"], report["newer_version"], report["warnings"]) == ("", newer, [])
        github = f"INTERNET_ON_LOOPBACK={HOST}:{playground.port} SSL_CERT_FILE={playground.certificate}"
        assert f"The sha256 of etcd {newer} for " in desk.deploy([f"{github} etcd-resize upgrade"])
    packed = archives.parameter(playground.etcds[known], newer)
    assert playground.given("secured")["EtcdVersion"] == packed


def assert_a_function_gone_bad_is_refused(role: Role) -> None:
    """The role must not allow other parameters, or restarts of instances: only HealAfterMinutes needs those."""
    _, partition, _, region, account, *_ = role.function.split(":")
    parameter = f"arn:{partition}:ssm:{region}:{account}:parameter/shop/image"
    instance = f"arn:{partition}:ec2:{region}:{account}:instance/i-0123456789abcdef0"
    provider = role.function.replace("etcd-health", "etcd-resize")
    assert role.granting(Call("ssm:GetParameter", parameter, {"aws:ResourceTag/etcd-resize": "image"}))
    hostile = [
        Call("ssm:GetParameter", parameter, {}),
        Call("ssm:GetParameters", parameter, {}),
        Call("ec2:RebootInstances", instance, {"aws:ResourceTag/etcd-resize:provider": provider}),
    ]
    assert [call for call in hostile if role.granting(call)] == []
