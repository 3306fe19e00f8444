"""Test that the stack replaces all members automatically if their image or etcd release is outdated."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from playground.client.account import STACK_OPERATION_TIMEOUT_SECONDS
from playground.client.local import Playground
from playground.faults.rows.image_refresh import choose_current_hour_as_refresh_window
from playground.host.waiting import SLOW_POLL_INTERVAL_SECONDS, wait_until
from playground.load.client_bundle import get_bucket_name
from playground.load.world import World
from playground.machines import archives, images
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.checkout.doc_shell import DocShell
from tests.support.stacks.permissions import Call, Role

pytestmark = pytest.mark.stack

OLD_IMAGE, NEWER_IMAGE = (
    images.derive_image_id(images.TRIXIE.get_ssm_parameter_name()),
    "ami-0fedcba9876543210",
)


def fetch_health_report(world: World) -> dict[str, Any]:
    """Request a health report, as a schedule also does every minute."""
    return world.playground.invoke_function(world.stack, "Watch/ClusterHealth")


def get_instance_images(world: World) -> set[str]:
    """Return the images of the stack's current instances."""
    return {machine.image for machine in world.machines}


@pytest.mark.long
def test_all_members_get_a_newer_image_automatically(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    (deploy_commands,) = read_command_blocks("docs/guides/replacing.md")["Patch the operating system"]
    enable_refresh_commands = ["etcd-resize role --whole-account", *deploy_commands]
    (pin_image_commands,) = read_command_blocks("docs/guides/replacing.md")["Stay on an image"]
    world = new_world(playground, "patched")
    world.resize(3, RestartMembers="off")
    desk = DocShell(world, tmp_path)
    # A warm function caches image information for an hour.
    with world.inject_fault("cold", "patched-etcd-health"):
        candidate = fetch_health_report(world)["members"][0]
        assert (candidate["image"], candidate["newer_image"], candidate["image_days"] > 14) == (
            OLD_IMAGE,
            "",
            True,
        )
        window = choose_current_hour_as_refresh_window()
        desk.deploy(enable_refresh_commands, {"Tue-03:00": window, "RefreshDays=30": "RefreshDays=14"})
        assert (fetch_health_report(world)["warnings"], fetch_health_report(world)["refreshing"]) == ([], "")
        newest = {images.TRIXIE.get_ssm_parameter_name(): NEWER_IMAGE}
        with world.write_in_background_and_verify(), world.inject_fault("images.json", json.dumps(newest)):
            assert {member["newer_image"] for member in fetch_health_report(world)["members"]} == {
                NEWER_IMAGE
            }
            wait_until(
                lambda: get_instance_images(world) == {NEWER_IMAGE},
                "all have the newer image",
                timeout=STACK_OPERATION_TIMEOUT_SECONDS,
                interval=SLOW_POLL_INTERVAL_SECONDS,
            )
            assert world.wait_for_stack_operation() == "UPDATE_COMPLETE"
            world.wait_for_healthy_voters(3)
            assert world.list_member_names() == ["patched-1", "patched-2", "patched-3"]
            assert playground.get_stack_parameters("patched")["AutomaticReplacement"] == "1-all"
            health_role = Role.from_stack(playground, "patched", "Health")
            desk.deploy(
                pin_image_commands, {"ami-0123456789abcdef0": NEWER_IMAGE, "/etcd/image": "/patched/image"}
            )
        report = fetch_health_report(world)
        assert (report["refreshing"], report["warnings"]) == ("off", [])
        assert playground.get_stack_parameters("patched")["ImageId"] == "/patched/image"
        assert {(member["image"], member["newer_image"]) for member in report["members"]} == {
            (NEWER_IMAGE, "")
        }

    assert_compromised_function_is_denied(health_role)


@pytest.mark.long
def test_members_get_a_patch_release_that_this_project_does_not_know(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    """The newer archive contains the programs of the known release, so members still report the known version."""
    (deploy_commands,) = read_command_blocks("docs/guides/replacing.md")["Patch the operating system"]
    enable_refresh_commands = ["etcd-resize role --whole-account", *deploy_commands]
    known = playground.default_etcd_version
    minor, _, patch = known.rpartition(".")
    newer = f"{minor}.{int(patch) + 1}"
    world = new_world(playground, "secured")
    world.resize(1, EtcdVersion="")
    (before,), desk = world.machines, DocShell(world, tmp_path)
    with (
        world.inject_fault("cold", "secured-etcd-health"),
        world.inject_fault("published", f"{newer} {known}"),
    ):
        desk.deploy(enable_refresh_commands, {"Tue-03:00": choose_current_hour_as_refresh_window()})
        wait_until(
            lambda: before not in world.machines,
            "the member is replaced",
            timeout=STACK_OPERATION_TIMEOUT_SECONDS,
            interval=SLOW_POLL_INTERVAL_SECONDS,
        )
        assert world.wait_for_stack_operation() == "UPDATE_COMPLETE"
        world.wait_for_healthy_voters(1)
        report = fetch_health_report(world)
        assert (report["refreshing"], report["newer_version"], report["warnings"]) == ("", newer, [])
        assert f"The sha256 of etcd {newer} for " in desk.deploy(["etcd-resize upgrade"])
    packed = archives.format_version_with_archive_checksum(playground.etcd_binaries[known], newer)
    assert playground.get_stack_parameters("secured")["EtcdVersion"] == packed


@pytest.mark.long
def test_new_cluster_installs_the_newest_published_patch_release(
    playground: Playground, new_world: Callable[[Playground, str], World]
) -> None:
    known = playground.default_etcd_version
    minor, _, patch = known.rpartition(".")
    newer = f"{minor}.{int(patch) + 1}"
    world = new_world(playground, "patched")
    with world.inject_fault("published", f"{newer} {known}"):
        world.resize(1, EtcdVersion="")
    world.resize(2)
    bucket = get_bucket_name(playground, world.stack)
    (archive,) = playground.client("s3").list_objects_v2(Bucket=bucket, Prefix="patched/etcd/")["Contents"]
    assert f"/etcd-v{newer}-" in archive["Key"]


def assert_compromised_function_is_denied(role: Role) -> None:
    """Assert that the role denies other SSM parameters, and reboots, which patching does not need."""
    _, partition, _, region, account, *_ = role.function.split(":")
    parameter = f"arn:{partition}:ssm:{region}:{account}:parameter/shop/image"
    instance = f"arn:{partition}:ec2:{region}:{account}:instance/i-0123456789abcdef0"
    provider = role.function.replace("etcd-health", "etcd-resize")
    assert role.find_allowing_grants(
        Call("ssm:GetParameter", parameter, {"aws:ResourceTag/etcd-resize": "image"})
    )
    hostile = [
        Call("ssm:GetParameter", parameter, {}),
        Call("ssm:GetParameters", parameter, {}),
        Call("ec2:RebootInstances", instance, {"aws:ResourceTag/etcd-resize:provider": provider}),
    ]
    assert [call for call in hostile if role.find_allowing_grants(call)] == []
