"""What an operator does between two resizes: read the health report, and type the commands of docs/operations.md."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest

from playground import __main__ as command
from playground.client.local import Playground
from playground.faults.cloud import Cloud
from playground.host.waiting import wait_until
from playground.load.world import World
from playground.machines.machines import Machine
from tests.support.addresses import COMMAND, free_port
from tests.support.desk import Desk
from tests.support.etcd import program
from tests.support.namesake import Namesake
from tests.support.pages import blocks, inline

pytestmark = [pytest.mark.ci, pytest.mark.stack, pytest.mark.timeout(1800)]

PAGE = blocks("docs/operations.md")
(*_, DEPLOY), _ = blocks("README.md")["Create a cluster in your AWS account"]
(CREATE_STAGING,) = inline("docs/operations.md", "etcd-resize deploy --stack")
LOGS = inline("docs/errors.md", "etcd-resize logs")
SAVE = inline("docs/operations.md", "etcdctl snapshot")
(ONE_ENDPOINT,) = inline("docs/operations.md", "ETCDCTL_ENDPOINTS=${ETCDCTL_ENDPOINTS%%,*}")
STAGING = "etcd-staging"
SETUP, UNDELETED = "Set up etcdctl", "Deletion fails"
REPLACED = "etcd: UPDATE_COMPLETE"
SAYS = {
    "Operations": "etcd is fine: 3 of 3 members are healthy.",
    "Replace a dead member": REPLACED,
    "Database full (NOSPACE)": "Finished defragmenting etcd member",
    "Defragment": "etcd-3",
    "Availability zone outage": REPLACED,
    "Replace dead members automatically": REPLACED,
    "Stored state": "there is nothing to repair",
}
"""A part of what the commands of each section print here."""
DEAD = {
    "Replace a dead member": ("etcd-2",),
    "Availability zone outage": ("etcd-1",),
}
"""The members whose machines are turned off before the commands of a section."""


@pytest.fixture(scope="module")
def world(playground: Playground) -> Iterator[Namesake]:
    """A cluster whose stack has the name that the page uses."""
    created = Namesake(playground, "etcd")
    yield created
    created.end()


@pytest.fixture(scope="module", autouse=True)
def desk(world: Namesake, tmp_path_factory: pytest.TempPathFactory) -> Desk:
    """Create a cluster of three with the README's command. Each test leaves it healthy."""
    created = Desk(world, tmp_path_factory.mktemp("desk"))
    # SnapshotCheck verifies the archive's sha256, which is different here
    etcd = f"EtcdVersion={world.playground.etcd_version(world.playground.version)}"
    created.deploy([DEPLOY], {"ClusterSize=3": f"ClusterSize=3 {etcd}"})
    return created


def member(world: Namesake, name: str) -> Machine:
    return next(machine for machine in world.machines if machine.name == name)


def test_health_is_told_as_text_and_as_data(world: Namesake, capsys: pytest.CaptureFixture[str]) -> None:
    playground = world.playground
    ask = ["health", "--directory", str(playground.directory)]
    assert command.main(ask) == 0
    text = capsys.readouterr().out.splitlines()
    assert "cluster is healthy" in text
    assert len([line for line in text if " is healthy: got healthy result from " in line]) == 3
    playground.kill(member(world, "etcd-2"))
    assert command.main([*ask, "--json"]) == 2
    report = json.loads(capsys.readouterr().out)
    assert report["state"] == "degraded"
    assert [member["name"] for member in report["members"] if not member["healthy"]] == ["etcd-2"]
    assert report["wanted"] == report["present"] == 3
    playground.restart(member(world, "etcd-2"))
    world.wait_whole(3)


def test_status_as_data_has_the_duration_of_a_write_through_each_member(desk: Desk) -> None:
    members = json.loads(desk.type(["etcd-resize status --json"]))["members"]
    assert [type(member["write_seconds"]) for member in members] == [float] * 3


def test_etcdctl_takes_one_endpoint_after_connect(desk: Desk) -> None:
    assert "Snapshot saved" in desk.type([*PAGE[SETUP][0], ONE_ENDPOINT])
    flag = desk.type([*PAGE[SETUP][0], "! etcdctl --cacert=ca.pem member list"])
    assert "conflicting environment variable" in flag


def test_command_prints_logs_of_functions(desk: Desk) -> None:
    assert "etcd-1" in desk.type(LOGS)


def test_maintenance_is_done_by_the_command_line(world: Namesake, capsys: pytest.CaptureFixture[str]) -> None:
    ask = ["maintain", "defragment", "--directory", str(world.playground.directory)]
    assert command.main(ask) == 0
    printed = capsys.readouterr().out
    assert printed.startswith("Defragmented: etcd-")
    assert printed.count(" bytes") == 3


@pytest.fixture(scope="module")
def staging(playground: Playground, desk: Desk) -> Iterator[Namesake]:
    """Another cluster in the same VPC, whose members have the same names. No command may touch it."""
    created = Namesake(playground, STAGING)
    assert f"{STAGING}: CREATE_COMPLETE" in desk.type([CREATE_STAGING], {"ClusterSize=1": "ClusterSize=2 …"})
    desk.keep(PAGE[SETUP][0])
    yield created
    created.end()


def test_each_section_of_the_page_with_commands_is_typed() -> None:
    assert {*PAGE} == {*SAYS, SETUP, UNDELETED, "List all clusters"}  # test_terraform.py types the last one


@pytest.mark.long
@pytest.mark.parametrize("section", SAYS)
def test_a_section_of_the_page_does_what_it_says_and_touches_no_other_cluster(
    section: str, world: Namesake, desk: Desk, staging: Namesake
) -> None:
    _, second, third = world.playground.subnet_ids
    here = {"subnet-0bbbbbbbbbbbbbbbb": second, "subnet-0cccccccccccccccc": third}
    remaining = staging.frozen()
    for name in DEAD.get(section, ()):
        world.playground.kill(member(world, name))
    printed = "".join(
        typed(desk, block, here if section == "Availability zone outage" else {}) for block in PAGE[section]
    )
    assert SAYS[section] in printed
    assert not [
        element
        for element in (STAGING, *(machine.instance for machine in staging.machines))
        if element in printed
    ]
    world.wait_whole(3)
    assert (staging.frozen(), staging.protected()) == (remaining, ["etcd-1", "etcd-2"])


@pytest.mark.long
def test_a_stack_whose_last_snapshot_cannot_be_kept_is_deleted_without_it(
    tmp_path: Path,
) -> None:
    with Cloud(tmp_path / "cloud", network=COMMAND, port=free_port(), etcd=program()) as cloud:
        cloud.build()
        cloud.package()
        delete_without_a_snapshot(cloud, tmp_path)


def delete_without_a_snapshot(playground: Cloud, tmp_path: Path) -> None:
    world = World(playground, "kept")
    world.resize(1)
    desk = Desk(world, tmp_path / "desk")
    desk.keep(PAGE[SETUP][0])
    (playground.control / "kept").mkdir(exist_ok=True)
    refused = json.dumps({"match": "/kept/snapshots/", "do": "refuse", "seconds": 0})
    with world.ordered("kept/calls", refused):
        assert world.try_delete() == "DELETE_FAILED"
    assert "Snapshot saved" in desk.type(SAVE)
    (without,) = PAGE[UNDELETED]
    desk.type(without, answers="kept\n")
    assert (world.machines, world.exists) == ([], False)


def typed(desk: Desk, block: list[str], put_in: Mapping[str, str]) -> str:
    """What a block prints. It is typed again while etcd refuses it, because all members must be connected for 5 s."""
    printed: list[str] = []

    def taken() -> bool:
        try:
            printed.append(desk.type(block, put_in))
        except AssertionError as failed:
            if "etcdserver: unhealthy cluster" not in str(failed):
                raise
        return bool(printed)

    wait_until(taken, block[0])
    return printed[0]
