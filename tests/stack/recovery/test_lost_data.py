"""Test that a missing data volume or a stopped instance loses no data, and that a message says what to do."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from etcd_resize.errors import Retryable
from playground.client.local import Playground
from playground.host.tools import ROOT
from playground.host.waiting import wait_until
from playground.load.world import World
from playground.machines import machines
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.checkout.doc_shell import DocShell
from tests.support.stacks.on_call import OnCallSession

pytestmark = [pytest.mark.long, pytest.mark.stack]

DATA_PATH = "root/var/lib/etcd/default/member"


def test_single_member_without_its_data_does_not_start_a_new_cluster(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    world = new_world(playground, "emptied")
    world.resize(1)
    with world.connect() as gateway:
        view = gateway.observe_cluster()
        gateway.measure_write_latency(view.voters[0], "hello", "world")
    snapshot = playground.invoke_function("emptied", "Watch/ClusterMaintenance", {"action": "snapshot"})[
        "Snapshot"
    ]
    data = world.get_machine(1).folder / DATA_PATH
    world.kill(1)
    data.rename(data.with_name("elsewhere"))
    machines.restart(world.get_machine(1))  # `world.restart` would wait for etcd, which does not start

    def fetch_first_problem() -> str:
        return str(playground.invoke_function("emptied", "Watch/ClusterHealth")["problems"][0])

    wait_until(
        lambda: fetch_first_problem().startswith("the data of emptied-1 is gone"), "the report says so", 60
    )
    assert fetch_first_problem().endswith(f"RestoreFrom={snapshot}")
    with pytest.raises(Retryable, match="no endpoint answers"):
        world.read_cluster_view(world.endpoints or ("https://127.0.0.1:1",))
    assert not data.exists()

    data.with_name("elsewhere").rename(data)  # This simulates remounting the volume.
    assert_data_is_intact(world)

    assert_stopped_cluster_is_not_deleted(world, DocShell(world, tmp_path))


def assert_stopped_cluster_is_not_deleted(world: World, desk: DocShell) -> None:
    """Stop the instance, and assert that deletion is refused because no final snapshot can be taken."""
    playground = world.playground
    instance, ec2 = world.machines[0].instance, playground.client("ec2")
    ec2.modify_instance_attribute(InstanceId=instance, DisableApiStop={"Value": False})

    def try_stop_instance() -> bool:
        with suppress(ClientError):  # The protection stays in effect for a few more seconds.
            return bool(ec2.stop_instances(InstanceIds=[instance]))
        return False

    wait_until(try_stop_instance, "EC2 stops it")
    printed = desk.run_commands(["! etcd-resize delete"], answers=f"{world.stack}\n")
    assert (
        f"Run etcd-resize --stack {world.stack} restart {world.stack}-1" in printed,
        "Type the name" in printed,
    ) == (
        True,
        False,
    )
    assert world.try_delete() == "DELETE_FAILED"
    assert (
        f"stopped instances may have the newest data: if you need that data, start {instance}"
        in world.failure_reason
    )
    ec2.start_instances(InstanceIds=[instance])
    assert_data_is_intact(world)


def assert_data_is_intact(world: World) -> None:
    world.wait_for_healthy_voters(1)
    with world.connect() as gateway:
        (member,) = gateway.observe_cluster().members
        assert gateway._get_member_client(member).get("hello")[0] == b"world"


# Test that the advice of ``status`` saves the data after files were deleted under running members.


DELETED_FILES = {1: "snap/db", 2: "snap/db wal/*", 3: "wal/*"}


def test_advice_saves_the_data_of_deleted_files(
    playground_containers: Playground, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    night = OnCallSession(playground_containers, tmp_path)
    request.addfinalizer(night.world.tear_down)
    for number, files in DELETED_FILES.items():
        shell = (
            sys.executable,
            "-m",
            "playground",
            "shell",
            "--directory",
            str(playground_containers.directory),
        )
        script = f"cd /var/lib/etcd/default/member && rm {files}"
        subprocess.run(
            [*shell, night.world.get_machine(number).instance, "sh", "-c", script], cwd=ROOT, check=True
        )
    night.desk.run_commands(["etcdctl put written later"])
    assert (
        "the database file of night-1, night-2 and the write-ahead log of night-2, night-3 were deleted"
        in (night.run_status())
    )
    assert "a restart would lose its data" in night.desk.run_commands(["! etcd-resize restart night-1"])
    assert night.follow_advice() == ["etcd-resize snapshot && etcd-resize replace night-1 night-2 night-3"]
    assert night.run_status().startswith("night is fine")
    assert "later" in night.desk.run_commands(['eval "$(etcd-resize connect)"', "etcdctl get written"])


def test_page_saves_a_deleted_database_without_a_quorum(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    world = new_world(playground, "lonely")
    world.resize(3)
    desk = DocShell(world, tmp_path)
    desk.run_commands(["etcd-resize snapshot"])
    desk.run_commands(['eval "$(etcd-resize connect)"', "etcdctl put written later"])

    survivor, *others = (world.get_machine(number) for number in (1, 2, 3))
    (survivor.folder / DATA_PATH / "snap/db").unlink()
    for machine in others:
        playground.unprotect_instances(machine.instance)
        playground.client("ec2").terminate_instances(InstanceIds=[machine.instance])

    refusal = " ".join(desk.run_commands(["! etcd-resize repair --yes"]).split())
    assert "etcdctl snapshot save" in refusal
    assert "without-a-quorum" in refusal

    save, restore = read_command_blocks("docs/incidents/deleted-files.md")["Without a quorum"]
    location = {"<bucket>/etcd": f"{playground.get_outputs('lonely')['SnapshotsBucket']}/lonely"}
    desk.run_commands(save, {**location, "<address>": survivor.address})
    desk.run_commands(restore, {**location, "etcd-1": "lonely-1"}, answers="lonely\n")

    world.wait_for_healthy_voters(3)
    assert "later" in desk.run_commands(['eval "$(etcd-resize connect)"', "etcdctl get written"])
