"""What an operator does between two resizes: read the health report, and type the runbook and docs/production.md."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from fnmatch import fnmatch
from pathlib import Path
from typing import Any

import pytest
from botocore.client import BaseClient
from botocore.exceptions import ClientError

from etcd_resize_cli.__main__ import main
from playground import __main__ as command
from playground.client.account import USERS_OWN
from playground.client.local import Playground
from playground.faults.cloud import Cloud
from playground.host.tools import ROOT
from playground.host.waiting import wait_until
from playground.load.world import World
from playground.machines.machines import Machine
from tests.support.addresses import COMMAND, free_port
from tests.support.desk import Desk
from tests.support.etcd import program
from tests.support.keys import keys, put
from tests.support.namesake import Namesake
from tests.support.pages import blocks, inline, texts

pytestmark = [pytest.mark.ci, pytest.mark.stack, pytest.mark.timeout(1800)]

PAGE = blocks("docs/operations.md") | blocks("docs/production.md")
_, (*_, DEPLOY) = blocks("README.md")["Create a cluster in your AWS account"]
(CREATE_STAGING,) = inline("docs/production.md", "etcd-resize deploy --stack")
LOGS = inline("docs/operations.md", "etcd-resize logs")
ZONES = inline("docs/errors.md", "etcd-resize vpc --instance-type")
SAVE = inline("docs/operations.md", "etcdctl snapshot")
(ONE_ENDPOINT,) = inline("docs/operations.md", "ETCDCTL_ENDPOINTS=${ETCDCTL_ENDPOINTS%%,*}")
STAGING = "etcd-staging"
SETUP, UNDELETED = "Set up etcdctl", "Deletion fails"
REPLACED = "etcd: UPDATE_COMPLETE"
SAYS = {
    "Runbook": "etcd is fine: 3 of 3 members are healthy.",
    "Failed deployment": "Nothing has failed.",
    "Dead member": REPLACED,
    "Database full (NOSPACE)": "Finished defragmenting etcd member",
    "Defragment": "etcd-3",
    "Availability zone outage": REPLACED,
    "Replace dead members automatically": REPLACED,
    "Stored state": "there is nothing to repair",
}
"""A part of what the commands of each section print here."""
ELSEWHERE = {
    "Lost quorum",
    "Snapshots",
    "Go back to a snapshot",
    "Leases",
    "A new stack from a snapshot",
    "List all clusters",
}
"""The sections that other modules type."""
STOP, PARK, CHANGES = "Stop an instance", "Park a cluster", "Changes from the defaults"
VARYING = re.compile(r"\d+\.\d+\.\d+(\.\d+)?|i-[0-9a-f]{17}|\d+ (MiB|days)|\d+%|leader")
"""What differs between two clusters in the output of ``status``."""
DEAD = {
    "Dead member": ("etcd-2",),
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


def shape(status: str) -> list[list[str]]:
    """The words of each line, without those that vary."""
    masked = VARYING.sub(lambda match: "healthy" if match[0] == "leader" else "…", status)
    return [line.split() for line in masked.splitlines()]


def test_the_pages_show_what_status_prints(world: Namesake, desk: Desk) -> None:
    ec2, second, third = world.playground.client("ec2"), world.machine(2), world.machine(3)
    stop, start = PAGE[STOP]
    desk.type(stop, {"i-0123456789abcdef0": second.instance, "sleep 30": "sleep 2"})
    wait_until(lambda: world.is_whole(3) is False and world.view().leader, "the others have a leader")
    one_down = desk.type(["! etcd-resize status"])
    desk.type(stop, {"i-0123456789abcdef0": third.instance, "sleep 30": "sleep 2"})
    wait_until(lambda: not world.view().has_quorum, "the quorum is lost")
    two_down = desk.type(["! etcd-resize status"])
    desk.type(start, {"etcd-2": "etcd-2 etcd-3", "i-0123456789abcdef0": second.instance})
    ec2.modify_instance_attribute(InstanceId=third.instance, DisableApiStop={"Value": True})
    world.wait_whole(3)
    assert world.protected() == ["etcd-1", "etcd-2", "etcd-3"]
    two_down = re.sub(r"(?m)^(etcd-1 is not healthy:) .*", r"\1 …", two_down)  # the page shortens this line
    for page, printed in (("README.md", one_down), ("docs/operations.md", two_down)):
        assert shape(texts(page, "text")[0]) == shape(printed.replace("--stack etcd ", ""))


def test_the_permissions_of_the_runbook_are_enough_for_status_and_restart(
    world: Namesake, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """The playground checks no permissions, so boto3 denies all calls that the page does not name."""
    section = (ROOT / "docs/operations.md").read_text(encoding="utf-8").partition("## Permissions on call")[2]
    reading, restarting = (re.findall(r"`(\w+:[\w*]+)`", point) for point in section.split("\n- ")[1:3])
    allowed, real = reading, BaseClient._make_api_call  # type: ignore[attr-defined]

    def call(client: BaseClient, operation: str, arguments: dict[str, Any]) -> Any:
        action = f"{client.meta.service_model.service_name}:{operation}"
        action = {"lambda:Invoke": "lambda:InvokeFunction"}.get(action, action)
        if not any(fnmatch(action, pattern) for pattern in allowed):
            raise ClientError({"Error": {"Code": "AccessDenied", "Message": action}}, operation)
        return real(client, operation, arguments)

    for name in USERS_OWN:
        monkeypatch.delenv(name, raising=False)
    for name, value in {**world.playground.settings, "XDG_CONFIG_HOME": str(tmp_path)}.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr(BaseClient, "_make_api_call", call)
    assert (main(["status"]), main(["why"]), main(["restart", "etcd-2"])) == (0, 0, 1)
    allowed += restarting
    assert main(["restart", "etcd-2"]) == 0


def test_status_as_data_has_the_duration_of_a_write_through_each_member(desk: Desk) -> None:
    members = json.loads(desk.type(["etcd-resize status --json"]))["members"]
    assert [type(member["write_seconds"]) for member in members] == [float] * 3


def test_status_prints_only_the_parameters_that_differ_from_their_defaults(desk: Desk) -> None:
    ((line,),) = PAGE[CHANGES]
    changed = dict(word.split("=", 1) for word in desk.type([line]).splitlines())
    assert {"VpcId", "TimeoutSeconds"} <= changed.keys()
    assert not {"ClusterSize", "InstanceType", "EtcdUser"} & changed.keys()
    assert json.loads(desk.type([f"{line} --json"])) == changed


def test_etcdctl_takes_one_endpoint_after_connect(desk: Desk) -> None:
    assert "Snapshot saved" in desk.type([*PAGE[SETUP][0], ONE_ENDPOINT])
    flag = desk.type([*PAGE[SETUP][0], "! etcdctl --cacert=ca.pem member list"])
    assert "conflicting environment variable" in flag


def test_command_prints_logs_of_functions(desk: Desk) -> None:
    assert "etcd-1" in desk.type(LOGS)


def test_command_prints_the_subnets_for_an_instance_type(desk: Desk) -> None:
    assert "SubnetIds=subnet-" in desk.type(ZONES, {"TYPE": "t4g.small"})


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
    assert {*PAGE} == {*SAYS, *ELSEWHERE, SETUP, UNDELETED, STOP, PARK, CHANGES}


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
def test_a_parked_cluster_comes_back_with_its_data_and_its_parameters(desk: Desk, staging: Namesake) -> None:
    put(staging, b"kept")
    restore = desk.type(PAGE[PARK][0], answers=f"{STAGING}\n").splitlines()[-1]
    assert not staging.exists
    desk.type([restore])
    again = Namesake(staging.playground, STAGING)
    again.wait_whole(2)
    assert keys(again) == {b"kept"}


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
