"""Test that an update which makes the members larger, or their etcd newer, replaces them without naming them."""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest

from etcd_resize.errors import Refused
from playground.client.local import Playground
from playground.host.tools import SUPPORTED_ETCD_VERSIONS
from playground.load.world import World
from playground.machines import archives, images
from tests.support.checkout.doc_shell import DocShell
from tests.support.processes.etcd import require_etcd
from tests.support.stacks.cluster_keys import put_key, read_test_keys
from tests.support.stacks.instances import list_instance_types, terminate_members
from tests.support.stacks.on_call import LARGE_VALUE, QUOTA_BYTES

pytestmark = pytest.mark.stack

NewWorld = Callable[[Playground, str], World]

SAM_DEPLOY = "sam deploy --no-confirm-changeset --parameter-overrides"


def fill_database(world: World) -> None:
    """Write large values until etcd raises its alarm."""
    with world.connect() as gateway:
        member = gateway.observe_cluster().voters[0]
        with suppress(Refused):
            for number in range(2 * QUOTA_BYTES // len(LARGE_VALUE)):
                gateway.measure_write_latency(member, f"/full/{number}", LARGE_VALUE)

        with pytest.raises(Refused, match="database space exceeded"):
            gateway.measure_write_latency(member, "/full/rest", LARGE_VALUE)
        assert gateway.observe_cluster().alarms


def describe_volume(world: World) -> tuple[str, int]:
    """Return the ID and the size of the first member's volume."""
    attached = [{"Name": "attachment.instance-id", "Values": [world.get_machine(1).instance]}]
    (volume,) = world.playground.client("ec2").describe_volumes(Filters=attached)["Volumes"]
    return volume["VolumeId"], volume["Size"]


@pytest.mark.parametrize(
    "size", [pytest.param(1, marks=pytest.mark.ci), pytest.param(3, marks=pytest.mark.long)]
)
def test_one_line_changes_the_instance_type_and_no_write_fails(
    playground: Playground, new_world: NewWorld, tmp_path: Path, size: int
) -> None:
    world = new_world(playground, f"larger{size}")
    world.resize(size)
    shell = DocShell(world, tmp_path)

    with world.write_in_background_and_verify():
        shell.deploy([f"{SAM_DEPLOY} InstanceType=t4g.medium"])

    world.wait_for_healthy_voters(size)
    assert list_instance_types(world) == ["t4g.medium"] * size
    assert playground.get_outputs(world.stack)["Outdated"] == "none"


@pytest.mark.long
def test_full_database_accepts_writes_after_one_line_raises_its_quota(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    world = new_world(playground, "raised")
    world.resize(3, QuotaBackendBytes=str(QUOTA_BYTES))
    put_key(world, b"k-before")
    fill_database(world)

    DocShell(world, tmp_path).deploy([f"{SAM_DEPLOY} QuotaBackendBytes={4 * QUOTA_BYTES}"])

    assert not world.wait_for_healthy_voters(3).alarms
    put_key(world, b"k-after")
    assert read_test_keys(world) == {b"k-before", b"k-after"}


@pytest.mark.long
def test_one_line_upgrades_etcd_and_no_write_fails(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    old, new = SUPPORTED_ETCD_VERSIONS[-2:]
    for version in (old, new):
        require_etcd(version)
    world = new_world(playground, "newer")
    world.resize(1, EtcdVersion=playground.format_etcd_version_parameter(old))
    shell = DocShell(world, tmp_path)

    with world.write_in_background_and_verify():
        shell.deploy([f"{SAM_DEPLOY} EtcdVersion={playground.format_etcd_version_parameter(new)}"])

    assert world.wait_for_healthy_voters(1).version == new
    assert playground.get_outputs(world.stack)["Outdated"] == "none"


@pytest.mark.long
def test_release_that_does_not_start_is_rolled_back_and_the_members_stay(
    playground_containers: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    """The archive of the newer patch release contains an etcd that is too old to join the cluster."""
    playground = playground_containers  # Only these machines really install the archive.
    too_old, running = SUPPORTED_ETCD_VERSIONS[:2]
    for version in (too_old, running):
        require_etcd(version)
    minor, _, patch = running.rpartition(".")
    broken = f"{minor}.{int(patch) + 1}"
    parameter = archives.format_version_with_archive_checksum(playground.etcd_binaries[too_old], broken)

    world = new_world(playground, "unstarted")
    world.resize(1, EtcdVersion=playground.format_etcd_version_parameter(running))
    machines, members = world.fingerprint_machines(), world.describe_members_by_id()
    shell = DocShell(world, tmp_path)
    world.skip_past_journal_records()

    with world.inject_fault("published", f"{broken} {too_old}"), world.write_in_background_and_verify():
        shell.run_commands([f"! {SAM_DEPLOY} EtcdVersion={parameter} TimeoutSeconds=60"])

    assert world.status == "UPDATE_ROLLBACK_COMPLETE"
    assert "start 1" in world.event_summaries, world.failure_reason
    assert (world.fingerprint_machines(), world.describe_members_by_id()) == (machines, members)


@pytest.mark.long
def test_volume_that_was_enlarged_by_hand_is_not_shrunk(playground: Playground, new_world: NewWorld) -> None:
    """Ubuntu's root device has another name than that of the default image."""
    world = new_world(playground, "enlarged")
    world.resize(1, ImageId=images.UBUNTU_SSM_PARAMETER)
    volume_id, _ = describe_volume(world)
    playground.client("ec2").modify_volume(VolumeId=volume_id, Size=60)
    machines = world.fingerprint_machines()

    refused = world.deploy(1, InstanceType="t4g.medium")
    assert refused.status == "UPDATE_ROLLBACK_COMPLETE"
    assert "enlarged-1 would go from VolumeSize=60 to " in refused.reason

    world.resize(1, VolumeSize="60")
    assert world.fingerprint_machines() == machines

    world.resize(1, InstanceType="t4g.medium")
    _, size_gib = describe_volume(world)
    assert (list_instance_types(world), size_gib) == (["t4g.medium"], 60)


@pytest.mark.long
def test_file_with_switched_members_replaces_none_after_a_recovery(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    world = new_world(playground, "recovered")
    shell = DocShell(world, tmp_path)
    parameters = ["ClusterName=recovered", "ClusterSize=1", "Members=green"]
    parameters += shell.build_substitutions()[" …"].split()
    samconfig, section = tmp_path / "samconfig.toml", "\n[default.deploy.parameters]\n"
    overrides = f"parameter_overrides = {json.dumps(parameters)}\n"
    samconfig.write_text(samconfig.read_text().replace(section, section + overrides))

    def assert_only_a_larger_type_replaces() -> None:
        machines = world.fingerprint_machines()
        assert machines.keys() == {"recovered-1"}
        preview = "etcd-resize deploy --config-env default --dry-run"

        assert "no member joins, leaves or is replaced" in shell.run_commands(
            [f"{preview} LogRetentionDays=7"]
        )
        assert "replaced: recovered-1" in shell.run_commands([f"{preview} InstanceType=t4g.medium"])
        shell.run_commands(["sam deploy --no-fail-on-empty-changeset"])

        assert world.fingerprint_machines() == machines
        assert shell.run_commands(["etcd-resize etcdctl get /data --print-value-only"]).split()[-1] == "kept"

    shell.deploy(["sam deploy"])
    shell.run_commands(["etcd-resize etcdctl put /data kept"])
    (snapshot,) = shell.run_commands(["etcd-resize snapshot"]).split()

    shell.run_commands([f"etcd-resize restore {snapshot} --yes"])
    assert_only_a_larger_type_replaces()

    terminate_members(world, [1])
    shell.run_commands(["etcd-resize repair"], answers="recovered\n")
    assert_only_a_larger_type_replaces()

    printed_restore = shell.run_commands(["etcd-resize delete --yes"]).splitlines()[-1]
    shell.run_verbatim([printed_restore])
    assert_only_a_larger_type_replaces()
