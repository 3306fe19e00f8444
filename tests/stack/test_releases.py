"""Stacks of each earlier release, updated to this one. ``tests/releases`` has the releases as they shipped."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

import pytest

from etcd_resize.etcd.client import client
from playground.client.account import Deployment
from playground.client.local import Playground
from playground.host.waiting import wait_until
from playground.load.connections import Connections
from playground.load.world import World
from scripts.interface import files
from tests.support.applications import accepted, files_of
from tests.support.desk import Desk
from tests.support.keys import keys

pytestmark = [pytest.mark.stack, pytest.mark.timeout(900)]

NewWorld = Callable[[Playground, str], World]

FIRST = "0.2.0"
"""In this release, the instances get everything from the UserData. Only machines that boot can use it."""
OTHERS = {
    "AutoCompactionMode": "revision",
    "AutoCompactionRetention": "5000",
    "ElectionMilliseconds": "2000",
    "HeartbeatMilliseconds": "200",
    "LogRetentionDays": "30",
    "Members": "green",
    "QuotaBackendBytes": "1000000000",
    "SnapshotRate": "rate(2 hours)",
    "VolumeSize": "30",
}
"""Settings that are not the defaults."""


@dataclass(frozen=True)
class Release:
    """One release: its files, its template as ``sam build`` made it, and where it runs."""

    number: str
    folder: Path
    template: Path
    playground: Playground


*OLDER, LAST = files.releases()


@pytest.fixture(
    scope="module",
    params=[
        *(pytest.param(element, marks=pytest.mark.long) for element in OLDER),
        pytest.param(LAST, marks=pytest.mark.ci),
    ],
    ids=files.number,
)
def release(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Release:
    number = files.number(request.param)
    playground = request.getfixturevalue("playground_containers" if number == FIRST else "playground")
    folder = tmp_path_factory.mktemp("release")
    # Python 3.11.2 of Debian 12 does not know the argument `filter` of extractall, which Python 3.12 asks for
    subprocess.run(["tar", "-xf", request.param, "-C", folder], check=True)
    template, build = str(folder / "template.yaml"), folder / "build"
    playground.run("sam", "build", "--template-file", template, "--build-dir", str(build), timeout=300)
    return Release(number, folder, build / "template.yaml", playground)


def one_more(release: Release, world: World, more: World, **parameters: str) -> Deployment:
    """Deploy the release's own template for one more member, as a stack of its own."""
    outputs = release.playground.outputs(world.stack)
    template = "examples/one-more-member.yaml"
    given = {"ClusterName": world.stack, "SubnetId": release.playground.subnets_with_nat[1], **parameters}
    if release.number == FIRST:
        template = "member.yaml"
        given |= {
            **more.patience,
            "Provider": outputs["Provider"],
            "MemberName": more.stack,
            "Endpoints": outputs["ClientEndpoints"],
            "SecurityGroupId": outputs["MemberSecurityGroupId"],
            "ImageId": world.machines[0].image,
        }
    else:
        given |= outputs  # the parameters have the same names
    return release.playground.deploy(more.stack, given, template=release.folder / template)


def test_a_cluster_its_settings_its_snapshots_and_another_stack_s_member_stay(
    release: Release, new_world: NewWorld
) -> None:
    """The first update fails late, and the old release changes the cluster before the next update."""
    playground, older = release.playground, f"old{release.number[2]}"
    world, more = new_world(playground, older), new_world(playground, "more")
    subnets = ",".join(playground.subnets_with_nat)  # its functions call AWS from there
    deployment = playground.deploy(
        older,
        {**world.patience, "ClusterName": older, "ClusterSize": "1", "SubnetIds": subnets, **OTHERS},
        template=release.template,
    )
    assert deployment.ok, deployment.reason
    with closing(Connections(world.client_bundle)) as connections:
        connections.put(world.endpoints[0], b"kept", b"by the snapshot", 5)
    taken = playground.run("sh", "-c", playground.outputs(older)["SnapshotCommand"], timeout=60).stdout
    (snapshot,) = re.findall(r"s3://[^\"]+", taken)
    added = one_more(release, world, more)
    assert added.ok, added.reason

    with world.written_to():
        if release.number == FIRST:
            refused = playground.deploy(older, {"ClusterSize": "1"})
            assert refused.reason.startswith("the stack more has added more "), refused
            # release 0.2 does not wait until the protection is off, which takes EC2 up to half a minute
            wait_until(
                lambda: more.try_delete() == "DELETE_COMPLETE", "the other stack is deleted", patience=90
            )
        size = "1" if release.number == FIRST else "2"  # this release adds a member, the old one removes it
        with world.ordered("lose", "Update Custom::EtcdCluster"):
            failed = playground.deploy(older, {"ClusterSize": size})
        assert (failed.status, "did not receive" in failed.reason) == ("UPDATE_ROLLBACK_COMPLETE", True), (
            failed
        )
        healed = (
            {} if release.number == FIRST else {"Replace1": "green"}
        )  # 0.2.0 does not replace dead members
        world.resize(2, **healed)  # by the template and the function of the old release
        machines, members = {**world.frozen(), **more.frozen()}, world.identities()
        # it has the value from before. Since 0.5, healing leaves Replace1 alone, so there that would be a request
        file = dict.fromkeys(healed, "blue") if release.number < "0.5" else {}
        updated = playground.deploy(older, {"ClusterSize": "2", **file})
        assert updated.ok, updated.reason
        assert ({**world.frozen(), **more.frozen()}, world.identities()) == (machines, members)
        check = playground.client("lambda").get_function_configuration(FunctionName=f"{older}-etcd-check")
        assert check["MemorySize"] == 3008, "an existing stack keeps the memory of its snapshot check"
        assert not [name for name in OTHERS if name in playground.outputs(older)["Outdated"]]
        assert playground.invoke(older, "ClusterHealth")["present"] == 2, "by its name in release 0.2"
        if release.number != FIRST:
            replaced = one_more(release, world, more, Colour="green")
            assert replaced.ok, replaced.reason
            more.delete()
        world.resize(1)
    assert world.names() == [f"{older}-1"]

    restored = new_world(playground, "restored")
    restored.resize(1, RestoreFrom=snapshot)
    with closing(Connections(restored.client_bundle)) as connections:
        assert connections.read(restored.endpoints[0], b"k", b"l", 5) == {b"kept": b"by the snapshot"}


def test_restore_works_with_older_instances_or_is_refused_without_a_trace(
    release: Release, new_world: NewWorld, tmp_path: Path
) -> None:
    playground, world = release.playground, new_world(release.playground, f"back{release.number[2]}")
    subnets = ",".join(playground.subnets_with_nat)
    given = {**world.patience, "ClusterName": world.stack, "ClusterSize": "1", "SubnetIds": subnets}
    assert playground.deploy(world.stack, given, template=release.template).ok
    with client(world.endpoints[0], world.client_bundle(), timeout=10) as etcd:
        etcd.put("k/lock", "a", etcd.lease(300))
        etcd.put("kept", "a")
    taken = playground.run("sh", "-c", playground.outputs(world.stack)["SnapshotCommand"], timeout=60).stdout
    restore, desk = f"etcd-resize restore {re.findall(r's3://[^ ]+db', taken)[0]}", Desk(world, tmp_path)
    if release.number == "0.5.0":
        assert "Its functions cannot revoke leases" in desk.type([f"{restore} --dry-run"])
    if FIRST < release.number < "0.6":
        assert "an earlier release has made this stack" in desk.type(["! etcd-resize client add orders"])
    assert playground.deploy(world.stack, {"ClusterSize": "1"}).ok
    if release.number != FIRST:  # before 0.6, its instance takes no revocation list from the function
        desk.type(["etcd-resize client add orders", "etcd-resize client revoke orders"])
        assert accepted(files_of(desk, "orders"), world) == [False]
    if release.number < "0.5":
        printed = desk.type([f"! {restore}"], answers=f"{world.stack}\n")
        assert ("run etcd-resize replace --all" in printed, "Type the name" in printed) == (True, False)
        desk.type(["etcd-resize replace --all"])
    printed = desk.type([restore], answers=f"{world.stack}\n").partition("Type the name")[0]
    assert ("is taken while clients still write" in printed) == (release.number == "0.5.0")
    assert keys(world) == {b"kept"}
