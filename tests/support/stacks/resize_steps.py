"""Create, grow, shrink and delete a stack in the playground, and verify the cluster after each step."""

from __future__ import annotations

import base64
import json

from etcd_resize.handlers.network import HANDLERS
from playground.client.local import Playground
from playground.load.world import World
from playground.machines.containers import CLOUD_INIT_SEED_DIR
from tests.support.checkout.doc_pages import read_command_blocks, read_commands_inline
from tests.support.checkout.doc_shell import DocShell
from tests.support.machines.containers import compute_boot_timeout
from tests.support.stacks.dns_lookup import resolve_endpoint_addresses
from tests.support.stacks.sam_uploads import list_uploaded_objects

PUBLISH_RETRY_SECONDS = 7.0
"""The time after which a new member announces itself again.

A new member may lose its first announcement while it applies the leader's snapshot. Until the next one, it does not
respond, and logs ``failed to publish local member``.
"""


def create_and_verify(world: World, version: str, **parameters: str) -> None:
    playground = world.playground
    (playground.control_dir / "images.json").unlink(missing_ok=True)
    playground.delete_s3_endpoint()  # As in a new account, the stack must create the endpoint.
    world.resize(1, EtcdVersion=playground.format_etcd_version_parameter(version), **parameters)
    assert world.event_summaries == ["Create Settings", "Create Member1", "start 1", "Create Cluster"]


def grow_and_verify(
    world: World, desk: DocShell, version: str, initial_machines: dict[str, tuple[str, str, int | None]]
) -> None:
    (resize_commands,) = read_command_blocks("docs/guides/deployment-tools.md")["sam"]
    event_count = len(world.event_summaries)
    publish_a_newer_image(world.playground)
    # Simulate weeks of idleness, in which a schedule keeps the function active.
    with world.inject_fault("idle"):
        desk.deploy(resize_commands, {"ClusterSize=5": "ClusterSize=3"})
    events = world.event_summaries[event_count:]
    assert (events[0], events[-1]) == ("Update Settings", "Update Cluster")
    assert sorted(events[1:-1]) == ["Create Member2", "Create Member3", "start 2", "start 3"]
    assert_instances_booted_in_parallel(world)
    view = world.wait_for_healthy_voters(3)
    assert [machine.protected for machine in world.machines] == [True, True, True]
    # The UserData, image and process are unchanged.
    assert world.fingerprint_machines()["main-1"] == initial_machines["main-1"]
    assert world.machines[1].image != world.machines[0].image  # New instances use the newer image.
    outputs = world.playground.get_outputs(world.stack)
    assert resolve_endpoint_addresses(world.playground, world.stack) == {
        machine.address for machine in world.machines
    }
    assert outputs["EtcdVersion"] == view.version == version
    assert outputs["MemberList"].count("isLeader=true") == 1
    assert_machines_booted_from_returned_user_data(world)


def assert_machines_booted_from_returned_user_data(world: World) -> None:
    """Assert that each machine has exactly the UserData that the function returned, and joined in time."""
    data = {
        (record["stack"], record["logical"]): record["data"]
        for record in world.journal_records
        if record["kind"] == "answer" and record["resource"] == "Custom::EtcdMember"
    }
    user_data_by_name = {
        response["Name"]: base64.b64decode(
            "".join(data[stack, part]["UserData"] for part in ("Member", "UserData1", "UserData2"))
        )
        for (stack, logical), response in data.items()
        if logical == "Member"
    }
    started_at = {
        record["name"]: record["at"] for record in world.journal_records if record.get("what") == "start"
    }
    protected_at = {
        record["name"]: record["at"] for record in world.journal_records if record.get("what") == "protect"
    }
    for machine in world.machines:
        assert machine.user_data == user_data_by_name[machine.name]
        if machine.kind == "container":
            assert (
                machine.folder / "upper" / CLOUD_INIT_SEED_DIR / "user-data"
            ).read_bytes() == user_data_by_name[machine.name]
    # A member is healthy before it is protected.
    join_seconds = {name: round(at - started_at[name], 1) for name, at in protected_at.items()}
    print("seconds from a machine's start to its promotion:", join_seconds)  # noqa: T201 - shown by pytest -rP
    assert max(join_seconds.values()) < compute_boot_timeout() + PUBLISH_RETRY_SECONDS * (
        len(join_seconds) - 1
    )


def publish_a_newer_image(playground: Playground) -> None:
    newer = {"/aws/service/debian/release/13/latest/arm64": "ami-0fedcba9876543210"}
    (playground.control_dir / "images.json").write_text(json.dumps(newer), encoding="utf-8")


def assert_instances_booted_in_parallel(world: World) -> None:
    """Assert that no instance waited for another instance's etcd."""
    started = [record["at"] for record in world.journal_records if record.get("what") == "start"][1:]
    protected = [record["at"] for record in world.journal_records if record.get("what") == "protect"][1:]
    assert max(started) < min(protected)


def shrink_and_verify(world: World, initial_machines: dict[str, tuple[str, str, int | None]]) -> None:
    event_count = len(world.event_summaries)
    world.resize(1)
    events = world.event_summaries[event_count:]
    assert events[:2] == ["Update Settings", "Update Cluster"]
    assert sorted(events[2:]) == ["Delete Member2", "Delete Member3", "stop 2", "stop 3"]
    world.wait_for_healthy_voters(1)
    assert world.fingerprint_machines() == initial_machines
    assert resolve_endpoint_addresses(world.playground, world.stack) == {world.machines[0].address}
    unprotected = [record["name"] for record in world.journal_records if record.get("what") == "unprotect"]
    assert sorted(unprotected) == ["main-2", "main-3"]
    assert not {"reboot 1", "refused 2", "refused 3"} & {*world.event_summaries}


def delete_and_verify(world: World, desk: DocShell) -> None:
    sam_delete_commands = read_commands_inline("docs/guides/deployment-tools.md", "sam delete")
    bucket = world.playground.get_outputs(world.stack)["SnapshotsBucket"]
    event_count, uploads = len(world.event_summaries), list_uploaded_objects(world.playground)
    desk.run_commands(sam_delete_commands, answers="y\n" * 3)
    assert list_uploaded_objects(world.playground) == uploads, "other stacks may use these files"
    assert world.event_summaries[event_count:] == [
        "Delete Cluster",
        "stop 1",
        "Delete Member1",
        "Delete Settings",
    ]
    assert world.machines == []
    assert_functions_outlived_their_last_event(world)
    stored = world.playground.client("s3").list_objects_v2(Bucket=bucket)["Contents"]
    assert any("/snapshots/last-" in element["Key"] and element["Size"] > 0 for element in stored)


def assert_functions_outlived_their_last_event(world: World) -> None:
    """Assert that each function existed until its last response, and could reach the members until then."""
    response_times = {
        record["resource"]: record["at"] for record in world.journal_records if record["kind"] == "answer"
    }
    network_response_times = {
        resource: response_times.pop(resource) for resource in HANDLERS if resource in response_times
    }
    deleted = {
        record["logical"]: record["at"]
        for record in world.journal_records
        if record["kind"] == "resource" and record["what"] == "delete" and record["stack"] == world.stack
        and record["phase"] == "begin"
    }  # fmt: skip
    functions = {f"{name}{part}" for name in ("Provider", "Inside") for part in ("", "Role", "Log")}
    needed = functions | {"ProviderSecurityGroup"}
    assert min(deleted[name] for name in needed) > max(response_times.values())
    assert deleted["NetworkProvider"] > max(network_response_times.values())
    assert deleted["MemberSecurityGroup"] > response_times["Custom::EtcdCluster"]
    assert "MembersReachMembers" not in deleted  # This rule is deleted with the security group.
    endpoint_released_at = network_response_times["Custom::EtcdS3Endpoint"]
    assert deleted["Inside"] < endpoint_released_at, "it stores the last snapshot through the endpoint"
    assert "RouteTableIds" in world.playground.get_required_parameters(), (
        "the last stack deletes the endpoint"
    )
