"""Test upgrades of etcd that need more than a new ``EtcdVersion``."""

from __future__ import annotations

import base64
import ssl
import urllib.request
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest

from etcd_resize.errors import EtcdResizeError
from etcd_resize.planning.v2_api import SKIP_CHECK_SETTING
from playground.client import advice
from playground.client.local import Playground
from playground.host.tools import SUPPORTED_ETCD_VERSIONS
from playground.host.waiting import SLOW_POLL_INTERVAL_SECONDS, wait_until
from playground.load import client_bundle
from playground.load.world import World
from playground.machines.machines import Machine
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.checkout.doc_shell import DocShell
from tests.support.processes.etcd import require_etcd
from tests.support.stacks.dns_lookup import assert_names_always_resolve, resolve_endpoint_addresses

pytestmark = pytest.mark.stack

# Test the upgrade to etcd 3.6 of a single-member cluster that has served the v2 API.
#
# The machines really boot, so that they apply the user's document.


VERSION_WITH_V2_API, VERSION_WITHOUT_V2_API = SUPPORTED_ETCD_VERSIONS[:2]
V2_SERVED_MESSAGE = "etcd 3.6 has no v2 API, which is served by legacy-1"


def build_user_document(*variables: str) -> str:
    content = r"\n".join(variables)
    return f'#cloud-config\nwrite_files:\n- path: /etc/default/etcd\n  content: "{content}"\n'


def encode_user_document(*variables: str) -> str:
    return base64.b64encode(build_user_document(*variables).encode()).decode()


def write_v2_key(world: World, folder: Path) -> None:
    """Write a v2 key, followed by enough other writes to push the v2 request out of the log."""
    files = client_bundle.write_bundle_files(world.client_bundle(), folder)
    context = ssl.create_default_context(cafile=files["ETCDCTL_CACERT"])
    context.load_cert_chain(files["ETCDCTL_CERT"], files["ETCDCTL_KEY"])
    request = urllib.request.Request(f"{world.endpoints[0]}/v2/keys/old", b"value=1", method="PUT")  # noqa: S310 - https
    urllib.request.urlopen(request, timeout=5, context=context).close()  # noqa: S310 - the same
    with world.connect() as gateway:
        (member,) = gateway.observe_cluster().voters
        for number in range(2600):
            gateway.measure_write_latency(member, "key", str(number))


@pytest.mark.long
def test_upgrade_is_refused_while_v2_is_served_or_v2_keys_are_not_skipped(
    playground_containers: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    _, upgrade_commands = read_command_blocks("docs/guides/upgrading-etcd.md")["The v2 API"]
    require_etcd(VERSION_WITH_V2_API)
    playground = playground_containers
    world, new = (
        new_world(playground, "legacy"),
        playground.format_etcd_version_parameter(VERSION_WITHOUT_V2_API),
    )
    world.resize(
        1,
        EtcdVersion=playground.format_etcd_version_parameter(VERSION_WITH_V2_API),
        BaseUserData=encode_user_document("ETCD_ENABLE_V2=true"),
    )
    write_v2_key(world, tmp_path / "bundle")
    desk, machines, parameters = (
        DocShell(world, tmp_path / "desk"),
        world.fingerprint_machines(),
        playground.get_stack_parameters("legacy"),
    )
    for command in (f"etcd-resize upgrade {new} --dry-run", f"etcd-resize upgrade {new}"):
        assert f"nothing was changed, because {V2_SERVED_MESSAGE}" in desk.run_commands(
            [f"{command} || true"]
        )
    world.skip_past_journal_records()
    assert V2_SERVED_MESSAGE in world.deploy(1, EtcdVersion=new, Members="green").reason
    assert set(world.event_summaries) == {"Update Settings"}
    assert (world.fingerprint_machines(), playground.get_stack_parameters("legacy")) == (machines, parameters)

    replaced = desk.deploy([f"etcd-resize replace --all BaseUserData={encode_user_document()}"])
    assert "Warning: new members do not serve the v2 API, unlike legacy-1" in replaced
    members = world.describe_members_by_id()
    with world.write_in_background_and_verify():
        assert f"set {SKIP_CHECK_SETTING} in BaseUserData" in desk.run_commands(
            [f"etcd-resize upgrade {new} || true"]
        )
    assert (world.status, world.describe_members_by_id()) == ("UPDATE_ROLLBACK_COMPLETE", members)

    (desk.folder / "user-data.yaml").write_text(build_user_document(SKIP_CHECK_SETTING))
    with world.write_in_background_and_verify():
        desk.deploy(upgrade_commands, {upgrade_commands[-1].rpartition("=")[2]: new})
        assert playground.get_outputs("legacy")["EtcdVersion"] == VERSION_WITHOUT_V2_API
        desk.deploy([f"etcd-resize replace --all BaseUserData={encode_user_document()}"])
    assert "v2" not in playground.get_outputs("legacy")["Warnings"]


# Test that the advice of ``status`` leads out of an upgrade that was rolled back after old members had left.


NewWorld = Callable[[Playground, str], World]

OLD_VERSION, NEW_VERSION = SUPPORTED_ETCD_VERSIONS[-2:]
MAX_COMMANDS = 2
REMOVAL_TIMEOUT_SECONDS = 300


def create_cluster(playground: Playground, new_world: NewWorld, name: str) -> World:
    """Create a cluster of three members with the old version."""
    for version in (OLD_VERSION, NEW_VERSION):
        require_etcd(version)
    world = new_world(playground, name)
    world.resize(3, EtcdVersion=playground.format_etcd_version_parameter(OLD_VERSION))
    return world


def list_dns_names(world: World) -> list[str]:
    """Return the names of the cluster and of its members."""
    domain = world.playground.get_outputs(world.stack)["Domain"]
    return [domain, *(f"{machine.name}.{domain}" for machine in world.machines)]


def follow_advice(world: World, folder: Path) -> tuple[str, list[str]]:
    """Run what ``status`` advises until the stack is fine, and return its first output and the commands.

    Only the checksum of the playground's archive is added to the commands.
    """
    desk, version = DocShell(world, folder), world.playground.format_etcd_version_parameter(NEW_VERSION)
    first_output = desk.run_commands(["! etcd-resize status"])
    followed, output = advice.follow_advice(
        lambda: desk.run_commands(["etcd-resize status || true"]),
        lambda line: desk.run_commands([line.replace(NEW_VERSION, version)], answers=f"{world.stack}\n"),
        MAX_COMMANDS,
    )
    assert output.startswith(f"{world.stack} is fine: 3 of 3 members are healthy."), output
    voters = {host for voter in world.wait_for_healthy_voters(3).voters for host in voter.hosts}
    assert {machine.address for machine in world.machines} == voters
    assert resolve_endpoint_addresses(world.playground, world.stack) == voters
    return first_output, [step.line.replace(f" --stack {world.stack}", "") for step in followed]


@pytest.mark.long
def test_upgrade_is_finished_if_all_old_members_had_left(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    world = create_cluster(playground, new_world, "stranded")
    version = playground.format_etcd_version_parameter(NEW_VERSION)
    with (
        assert_names_always_resolve(playground, *list_dns_names(world)),
        world.write_in_background_and_verify(),
    ):
        with world.inject_fault("lose", "Update Custom::EtcdCluster"):
            failed = world.deploy(3, EtcdVersion=version, Members="green", ProtectMachines="false")
        assert failed.status == "UPDATE_ROLLBACK_COMPLETE"
        output, commands = follow_advice(world, tmp_path)
    assert "failed after it had replaced stranded-1, stranded-2, stranded-3, and" in output
    assert f"The cluster keeps the new members with etcd {NEW_VERSION} (" in output
    assert "should have left" not in output
    assert commands == [f"etcd-resize upgrade {NEW_VERSION}", "etcd-resize repair"]
    assert playground.get_outputs(world.stack)["EtcdVersion"] == NEW_VERSION


@pytest.mark.long
def test_upgrade_is_undone_if_one_old_member_had_left_and_cannot_rejoin(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    world = create_cluster(playground, new_world, "halfway")
    version = playground.format_etcd_version_parameter(NEW_VERSION)
    old_addresses, removed = {machine.address for machine in world.machines}, list[Machine]()

    def has_old_member_left() -> bool:
        with suppress(EtcdResizeError):
            hosts = {host for member in world.read_cluster_view().members for host in member.hosts}
            removed[:] = [machine for machine in world.machines if machine.address in old_addresses - hosts]
        return bool(removed)

    with (
        assert_names_always_resolve(playground, *list_dns_names(world)),
        world.write_in_background_and_verify(),
    ):
        # The stabilization after the first removal leaves time to cancel the update.
        world.start_deploy(3, EtcdVersion=version, Members="green", StabilizationSeconds="30")
        wait_until(
            has_old_member_left, "a removal", REMOVAL_TIMEOUT_SECONDS, interval=SLOW_POLL_INTERVAL_SECONDS
        )
        (machine,) = removed
        playground.unprotect_instances(machine.instance)
        playground.client("ec2").terminate_instances(InstanceIds=[machine.instance])
        playground.client("cloudformation").cancel_update_stack(StackName=world.stack)
        assert world.wait_for_stack_operation() == "UPDATE_ROLLBACK_COMPLETE"
        output, commands = follow_advice(world, tmp_path)
    assert f"failed after it had replaced {machine.name}, and" in output
    assert commands == [f"etcd-resize replace {machine.name}", "etcd-resize repair"]
    assert playground.get_outputs(world.stack)["EtcdVersion"] == OLD_VERSION
