"""Test that ``etcd-resize repair`` recovers from a lost quorum, and ``etcd-resize restore`` from wrong data."""

from __future__ import annotations

import json
import shutil
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from unittest.mock import Mock

import pytest

from etcd_resize.aws.queries import iter_stack_events
from etcd_resize.etcd.client import create_client
from etcd_resize_cli.cloud.cloudformation.stack_outputs import DerivedOutputs
from etcd_resize_cli.cloud.ec2 import instance_power
from etcd_resize_cli.diagnosis.progress import select_pending_events
from etcd_resize_cli.stack_parameters import StackParameters
from playground.client.local import Playground
from playground.host import tools
from playground.host.waiting import wait_until
from playground.load.connections import Connections, NoResponseError
from playground.load.world import World
from playground.load.write_stream import WriteStream
from playground.load.writer import KeySequence, find_lost_writes
from playground.machines import images
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.checkout.doc_shell import DocShell
from tests.support.stacks.cluster_keys import put_key, read_test_keys
from tests.support.stacks.instances import list_members_that_used_staged_data, terminate_members

pytestmark = pytest.mark.stack

WRITES_BEFORE_OUTAGE, MAX_LOST_WRITES = 500, 20
"""The number of writes before the outage, and how many of them may be lost: those of the last milliseconds."""
FAILING_CURL = """#!/bin/sh
case " $* " in *" {option} "*) echo 'curl: (28) Connection timed out' >&2; exit 28 ;; esac
exec {curl} "$@"
"""
"""A curl that times out if it gets this option: ``-o`` for a download, or ``-T`` for an upload."""
DAMAGING_CURL = """#!/bin/sh
case " $* " in *" -T "*) tr k K | {curl} "$@"; exit ;; esac
exec {curl} "$@"
"""
"""A curl that changes some bytes of each upload."""


@pytest.mark.ci
def test_repair_recovers_a_lost_quorum_with_its_data(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    (repair_commands,) = read_command_blocks("docs/incidents/lost-quorum.md")["Lost quorum"]
    world = new_world(playground, "majority")
    world.resize(3)
    survivor = world.get_machine(2)
    put_key(world, b"kept")
    seeds = world.endpoints
    with closing(WriteStream(lambda: world.endpoints or seeds, world.client_bundle, "majority")) as stream:
        stream.start()
        wait_until(lambda: len(stream.ledger.acked_numbers) >= WRITES_BEFORE_OUTAGE, "it is under load")
        for number in (1, 3):
            playground.kill(world.get_machine(number))
        acknowledged = [*stream.ledger.acked_numbers]
        terminate_members(world, [1, 3])
        printed = (
            DocShell(world, tmp_path)
            .use_policy("on-call")
            .run_commands(repair_commands, answers="majority\n")
        )
        assert {*stream.stop_and_find_lost_writes()} <= {*acknowledged[-MAX_LOST_WRITES:]}
    assert "the newest data:\n  the member majority-2, revision" in printed
    assert "majority is fine: 3 of 3 members are healthy." in printed
    world.wait_for_healthy_voters(3)
    assert read_test_keys(world) == {b"kept"}
    assert world.get_machine(2).instance == survivor.instance
    assert world.list_member_names() == ["majority-1", "majority-2", "majority-3"]


@pytest.mark.ci
def test_restore_can_be_undone_with_the_snapshot_taken_before_it(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    (restore_commands,) = read_command_blocks("docs/incidents/restore.md")["Go back to a snapshot"]
    world = new_world(playground, "back")
    world.resize(3, SnapshotKeyArn="off")  # With a key, so little data would be downloaded to verify it.
    instances = {machine.instance for machine in world.machines}
    put_key(world, b"kept")
    desk = DocShell(world, tmp_path).use_policy("on-call")
    (snapshot,) = desk.run_commands(["etcd-resize snapshot"]).split()
    put_key(world, b"keen")
    substitutions = {"s3://<bucket>/etcd/snapshots/<name>.db": snapshot}
    assert "a restore keeps its parameters" in desk.run_commands(
        [f"! {restore_commands[0]} ClusterSize=1"], substitutions
    )
    leader = world.wait_for_healthy_voters(3).leader
    restored = desk.run_commands(restore_commands, substitutions, answers="back\n")
    (bootstrap_member,) = list_members_that_used_staged_data(world)
    assert leader
    assert bootstrap_member != leader.name
    log = playground.client("logs").filter_log_events(
        logGroupName=playground.get_physical_ids(world.stack)["ProviderLog"]
    )
    messages = "\n".join(event["message"] for event in log["events"])
    assert "uploads its data" in messages
    assert "is downloaded to verify" not in messages
    world.wait_for_healthy_voters(3)
    assert read_test_keys(world) == {b"kept"}
    watched = desk.run_commands(
        ['eval "$(etcd-resize connect)"', "! timeout 30 etcdctl watch kept --rev=2 2>&1"]
    )
    assert "required revision has been compacted" in watched
    last = desk.run_commands(["etcd-resize snapshot --list"]).splitlines()[-1].split()[-1]
    assert "/last-" in last
    (undo_command,) = (line.strip() for line in restored.splitlines() if line.endswith(f" restore {last}"))
    desk.run_commands([undo_command], answers="back\n")
    assert read_test_keys(world) == {b"kept", b"keen"}
    assert {machine.instance for machine in world.machines} == instances
    world.resize(1)


@pytest.mark.ci
def test_terminated_single_member_recovers_from_the_newest_snapshot(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    """Meanwhile, CloudFormation gives outdated answers and omits the outputs, which must mislead no command."""
    (repair_commands,) = read_command_blocks("docs/incidents/lost-quorum.md")["Lost quorum"]
    world = new_world(playground, "lone")
    world.resize(1)
    desk = DocShell(world, tmp_path).use_policy("on-call")
    desk.run_commands(["etcd-resize snapshot"])
    put_key(world, b"kept")
    with world.inject_fault("eventual-consistency", "10"):
        newest = desk.run_commands(["etcd-resize snapshot"]).split()[-1]
        terminate_members(world, [1])
        assert_repair_does_not_pass_over_unreadable_snapshot(world, desk, newest)
        printed = desk.run_commands(repair_commands, answers="lone\n")
        assert "No member can provide the data" in printed
        assert read_test_keys(world) == {b"kept"}
        desk.run_commands(["etcd-resize resize 3"])
        assert (world.status, read_test_keys(world)) == ("UPDATE_COMPLETE", {b"kept"})
        printed = desk.run_commands(["! etcd-resize replace lone-1 EtcdVersion=3.6.71"])
        assert "lone: UPDATE_ROLLBACK_COMPLETE after" in printed

        outputs = playground.get_outputs(world.stack)
        fail_update_and_rollback(world)
        assert_outputs_are_derived(world)
        reader = DocShell(world, tmp_path / "reader").use_policy("read-only")
        assert "3 of 3 members are healthy" in reader.run_commands(["etcd-resize status || true"])
        printed = desk.run_commands(
            ["etcd-resize connect", "etcd-resize repair --yes", "etcd-resize delete --yes"]
        )
    assert f"ETCDCTL_ENDPOINTS={outputs['ClientEndpoints']}\n" in printed
    assert "lone: UPDATE_ROLLBACK_COMPLETE after" in printed
    assert f"restore s3://{outputs['SnapshotsBucket']}/lone/snapshots/last-" in printed
    assert world.status == "DELETE_COMPLETE"


def assert_repair_does_not_pass_over_unreadable_snapshot(world: World, desk: DocShell, uri: str) -> None:
    """Deny the reads of one snapshot, and assert that a repair stops with that cause instead of using an older one."""
    arn = uri.replace("s3://", "arn:aws:s3:::")
    (world.playground.control_dir / world.stack).mkdir(exist_ok=True)
    with world.inject_fault(f"{world.stack}/denied", f"Provider s3:GetObject@{arn} service control policy"):
        refusal = " ".join(desk.run_commands(["! etcd-resize repair --yes"]).split())
    assert "explicit deny in a service control policy" in refusal
    assert f"--give-up {uri}" in refusal


def fail_update_and_rollback(world: World) -> None:
    """Cancel an update after its settings are stored, and lose the response to their rollback."""
    client = world.playground.client("cloudformation")

    def is_cluster_event_held() -> bool:
        pending = select_pending_events(iter_stack_events(client, world.stack))
        return any(event["LogicalResourceId"] == "Cluster" for event in pending)

    with world.inject_fault("hold", "Update Custom::EtcdCluster"):
        world.playground.start_stack_update(world.stack, {"StabilizationSeconds": "1"})
        wait_until(is_cluster_event_held, "the settings are stored")
        (world.playground.control_dir / "lose").write_text("Update Custom::EtcdSettings", encoding="utf-8")
        client.cancel_update_stack(StackName=world.stack)
    assert world.wait_for_stack_operation() == "UPDATE_ROLLBACK_FAILED"


def assert_outputs_are_derived(world: World) -> None:
    """Assert that the command can derive the real outputs of the stack, and those of a member's stack."""
    playground, account = world.playground, Mock(client=world.playground.client)
    for name, count in ((world.id, 9), (playground.get_physical_ids(world.stack)["Member1"], 2)):
        stack_id, parameters = playground.get_stack_id(name), playground.get_stack_parameters(name)
        derived = DerivedOutputs(account, stack_id, StackParameters(parameters))
        assert len(derived) == count
        assert dict(derived).items() <= playground.get_outputs(name).items()


@pytest.mark.long
def test_restore_and_repair_work_after_an_update_has_failed_without_a_rollback(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    world = new_world(playground, "paused")
    world.resize(1)
    put_key(world, b"kept")
    desk = DocShell(world, tmp_path).use_policy("on-call")
    uri = desk.run_commands(["etcd-resize snapshot"]).strip()
    playground.start_stack_update(world.stack, {"EtcdVersion": "3.6.71"}, DisableRollback=True)
    assert world.wait_for_stack_operation() == "UPDATE_FAILED"
    with world.inject_fault("eventual-consistency", "10"):
        assert "rollback-stack --stack-name paused" in desk.run_commands(["! etcd-resize resize 2"])
        put_key(world, b"discarded")
        desk.run_commands([f"etcd-resize restore {uri} --yes"])
        assert (world.status, read_test_keys(world)) == ("UPDATE_FAILED", {b"kept"})
        terminate_members(world, [1])
        assert "is rolled back first" in desk.run_commands(["etcd-resize repair --yes"])
    assert world.status == "UPDATE_COMPLETE"
    assert b"kept" in read_test_keys(world)


@pytest.mark.long
def test_repair_finishes_a_rollback_that_has_failed_on_vanished_members(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    world = new_world(playground, "retagged")
    world.resize(3)
    put_key(world, b"kept")
    terminate_members(world, [2, 3])
    member_stack = playground.get_physical_ids(world.stack)["Member3"]
    interface = playground.get_physical_ids(member_stack)["NetworkInterface"]
    playground.client("ec2").delete_network_interface(NetworkInterfaceId=interface)
    playground.start_stack_update(world.stack, {}, Tags=[{"Key": "commit", "Value": "b2"}])
    assert world.wait_for_stack_operation() == "UPDATE_ROLLBACK_FAILED"
    printed = DocShell(world, tmp_path).use_policy("on-call").run_commands(["etcd-resize repair --yes"])
    assert "skipping the resources that cannot be rolled back: retagged-Member" in printed
    assert "retagged-Member1" not in printed
    assert (world.status, read_test_keys(world)) == ("UPDATE_COMPLETE", {b"kept"})


@contextmanager
def keep_instance_protected(world: World, number: int) -> Iterator[None]:
    """Enable an instance's termination protection repeatedly, so that CloudFormation cannot delete it."""
    instance, done = world.get_machine(number).instance, threading.Event()

    def protect() -> None:
        ec2 = world.playground.client("ec2")
        while not done.wait(0.1):
            ec2.modify_instance_attribute(InstanceId=instance, DisableApiTermination={"Value": True})

    with ThreadPoolExecutor(1) as pool:
        protecting = pool.submit(protect)
        try:
            yield
        finally:
            done.set()
            protecting.result()


@pytest.mark.long
def test_leftover_member_stack_does_not_block_deletion(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    """The nested stack of such a member has DNS records, and a network interface that uses the security group."""
    world = new_world(playground, "remains")
    desk = DocShell(world, tmp_path).use_policy("on-call")
    world.resize(2)
    with keep_instance_protected(world, 2):
        world.resize(1)
    assert [machine.name for machine in world.machines] == ["remains-1", "remains-2"]
    assert "delete the instances that a rollback has left without a member: remains-2" in desk.run_commands(
        ["etcd-resize repair --yes"]
    )
    assert [machine.name for machine in world.machines] == ["remains-1"]
    world.resize(2)
    second = world.get_machine(2)
    with keep_instance_protected(world, 2):
        world.resize(1)
    instance_power.disable_instance_protection(playground.client("ec2"), [second.instance])
    desk.run_commands(["etcd-resize delete --yes"])
    assert (world.machines, world.exists) == ([], False)


# Test which data clients see after ``etcd-resize restore`` and ``repair``, and that refusals change nothing.


NewWorld = Callable[[Playground, str], World]

EXAMPLE_SNAPSHOT_URI = "s3://<bucket>/etcd/snapshots/<name>.db"
LOCK_KEY, SUBNET_KEY = b"k/locks/leader", b"k/subnets/10.1"
LEASE_SUMMARY_MESSAGE = "Leases: 1 are revoked with their keys, 1 stay."


@pytest.fixture(params=[images.BOOKWORM.etcd_version, *tools.SUPPORTED_ETCD_VERSIONS])
def etcd_of(request: pytest.FixtureRequest, playground: Playground) -> dict[str, str]:
    """Return the stack parameters that select each etcd version."""
    if request.param not in playground.etcd_binaries:
        pytest.skip(f"etcd {request.param} is not here: make etcd-versions")
    if request.param == images.BOOKWORM.etcd_version:
        subnets = ",".join(playground.nat_subnet_ids)  # Debian's package needs internet access.
        return {
            "ImageId": images.BOOKWORM.get_ssm_parameter_name(),
            "EtcdVersion": "distribution",
            "SubnetIds": subnets,
        }
    return {"EtcdVersion": playground.format_etcd_version_parameter(request.param)}


def write_leased_keys(world: World) -> None:
    """Write a lock with a short lease, and a data key with a long lease."""
    with create_client(world.endpoints[0], world.client_bundle(), timeout=10) as etcd:
        etcd.put(LOCK_KEY, "a", etcd.lease(300))
        etcd.put(SUBNET_KEY, "a", etcd.lease(86_400))


@contextmanager
def poll_keys(world: World) -> Iterator[list[set[bytes]]]:
    """Read from all members continuously during the block, and yield a list of the keys in each response."""
    responses, done, urls = list[set[bytes]](), threading.Event(), world.endpoints

    def poll() -> None:
        with closing(Connections(world.client_bundle)) as connections:
            while not done.wait(0.02):
                for url in urls:
                    with suppress(NoResponseError):
                        responses.append({*connections.read(url, b"k", b"l", 0.5)})

    with ThreadPoolExecutor(1) as pool:
        poller = pool.submit(poll)
        try:
            yield responses
        finally:
            done.set()
            poller.result()


def find_final_snapshot(desk: DocShell) -> str:
    return [word for word in desk.run_commands(["etcd-resize snapshot --list"]).split() if "/last-" in word][
        -1
    ]


@pytest.mark.long
def test_restore_revokes_locks_saves_the_last_write_and_survives_a_repair(
    playground: Playground, new_world: NewWorld, etcd_of: dict[str, str], tmp_path: Path
) -> None:
    (restore_with_leases_commands,) = read_command_blocks("docs/incidents/after-recovery.md")["Leases"]
    world = new_world(playground, f"locks{etcd_of['EtcdVersion'][2]}")
    world.resize(3, **etcd_of)
    desk = DocShell(world, tmp_path)
    write_leased_keys(world)
    (snapshot,) = desk.run_commands(["etcd-resize snapshot"]).split()
    put_key(world, b"keen")
    seeds = world.endpoints
    with (
        closing(WriteStream(lambda: seeds, world.client_bundle, "all")) as stream,
        poll_keys(world) as responses,
    ):
        stream.start()
        printed = desk.run_commands([f"etcd-resize restore {snapshot}"], answers=f"{world.stack}\n")
        stream.stop()
    preview = printed.partition("Type the name")[0]
    assert LEASE_SUMMARY_MESSAGE in preview
    assert "1          0  k/locks/\n" in preview
    assert "0          1  k/subnets/\n" in preview
    assert {frozenset(response) for response in responses} == {
        frozenset({LOCK_KEY, SUBNET_KEY, b"keen"}),
        frozenset({SUBNET_KEY}),
    }
    with closing(Connections(world.client_bundle)) as connections:
        discarded_writes = find_lost_writes(
            connections, seeds, KeySequence("all"), stream.ledger.acked_numbers
        )
    assert discarded_writes
    last = find_final_snapshot(desk)

    put_key(world, b"kept")
    terminate_members(world, [1, 3])
    printed = desk.run_commands(["etcd-resize repair --yes"])
    assert f"the newest data:\n  the member {world.stack}-2, revision" in printed
    assert read_test_keys(world) == {SUBNET_KEY, b"kept"}

    desk.run_commands(restore_with_leases_commands, {EXAMPLE_SNAPSHOT_URI: last}, answers=f"{world.stack}\n")
    assert read_test_keys(world) == {LOCK_KEY, SUBNET_KEY, b"keen"}
    with closing(Connections(world.client_bundle)) as connections:
        assert find_lost_writes(connections, world.endpoints, KeySequence("all"), discarded_writes) == []


@pytest.mark.long
@pytest.mark.parametrize("newest", ["snapshot", "member"])
def test_repair_uses_the_newest_data_and_revokes_its_locks(
    newest: str, playground: Playground, new_world: NewWorld, etcd_of: dict[str, str], tmp_path: Path
) -> None:
    """The only surviving member was down while the others kept accepting writes."""
    world = new_world(playground, f"{newest}{etcd_of['EtcdVersion'][2]}")
    world.resize(3, **etcd_of)
    desk = DocShell(world, tmp_path)
    desk.run_commands(["etcd-resize snapshot"])
    write_leased_keys(world)
    playground.invoke_function(world.stack, "Watch/ClusterHealth")
    assert read_test_keys(world) == {LOCK_KEY, SUBNET_KEY}
    playground.restart(world.get_machine(3))  # The restart commits all applied entries to its database.
    world.wait_for_healthy_voters(3)
    world.kill(3)
    wait_until(
        lambda: not world.has_healthy_voters(3) and world.read_cluster_view().has_quorum, "two members go on"
    )
    put_key(world, b"keen")
    if newest == "snapshot":
        desk.run_commands(["etcd-resize snapshot"])
    terminate_members(world, [1, 2])
    printed = desk.run_commands(["etcd-resize repair"], answers=f"{world.stack}\n")
    preview = printed.partition("Type the name")[0]
    other = {"snapshot": "member", "member": "snapshot"}[newest]
    assert f"the newest data:\n  the {newest} " in preview
    assert f"\n  not the {other} " in preview
    assert LEASE_SUMMARY_MESSAGE in preview
    assert " UTC may be lost." in preview
    assert "is fine: 3 of 3" in printed
    assert read_test_keys(world) == {SUBNET_KEY, *([b"keen"] if newest == "snapshot" else [])}


@pytest.mark.long
def test_new_stack_starts_without_the_locks_of_its_snapshot(
    playground: Playground, new_world: NewWorld, etcd_of: dict[str, str], tmp_path: Path
) -> None:
    old, new, other = (
        new_world(playground, f"{name}{etcd_of['EtcdVersion'][2]}") for name in ("was", "is", "too")
    )
    old.resize(1, **etcd_of)
    write_leased_keys(old)
    (snapshot,) = DocShell(old, tmp_path / "old").run_commands(["etcd-resize snapshot"]).split()
    parameters = {
        **playground.get_required_parameters(),
        **new.timeout_parameters,
        **etcd_of,
        "ClusterName": new.stack,
        "ClusterSize": "1",
    }
    arguments = " ".join(f"{name}={value}" for name, value in parameters.items())
    assert LEASE_SUMMARY_MESSAGE in DocShell(new, tmp_path / "new").run_commands(
        [f"etcd-resize restore {snapshot} {arguments}"]
    )
    assert read_test_keys(new) == {SUBNET_KEY}
    other.resize(1, RestoreFrom=snapshot, RestoreLeases="revoke", **etcd_of)
    assert read_test_keys(other) == set()


@pytest.mark.long
def test_refused_commands_change_nothing(playground: Playground, new_world: NewWorld, tmp_path: Path) -> None:
    world = new_world(playground, "refuses")
    world.resize(2)
    desk, s3 = DocShell(world, tmp_path), playground.client("s3")
    bucket = playground.get_outputs("refuses")["SnapshotsBucket"]
    (snapshot,) = desk.run_commands(["etcd-resize snapshot"]).split()
    put_key(world, b"kept")
    s3.put_object(Bucket=bucket, Key="damaged.db", Body=b"-" * 4128)

    def read_stored_state() -> list[object]:
        objects = (f"refuses/stacks/refuses/{name}.json" for name in ("state", "settings"))
        return [json.load(s3.get_object(Bucket=bucket, Key=key)["Body"]) for key in objects]

    before, members = read_stored_state(), world.describe_members_by_id()
    for command, message in {
        f"restore s3://{bucket}/damaged.db": "not a snapshot of etcd",
        f"restore s3://{bucket}/none.db": "cannot read",
        f"restore s3://{bucket}/": "name one snapshot",
        f"restore {snapshot} ClusterSize=1": "a restore keeps its parameters",
        "restart refuses-9": "refuses-9",
        "delete --without-snapshot": "whose deletion has failed",
    }.items():
        printed = desk.run_commands([f"! etcd-resize {command}"], answers="refuses\n")
        assert (message in printed, "Type the name" in printed) == (True, False), printed
    for command in (f"restore {snapshot}", "delete"):
        printed = desk.run_commands([f"! etcd-resize {command}"], answers="no\n")
        assert "Type the name" in printed
    assert "gets a last snapshot" in printed
    assert read_stored_state() == before

    if playground.kind != "process":
        return
    for script, failing_option, message in (
        (FAILING_CURL, "-o", "no member can download and unpack the snapshot"),
        (FAILING_CURL, "-T", "the cluster is unchanged: cannot take the last snapshot"),
        (DAMAGING_CURL, "", "the snapshot is incomplete or damaged"),
    ):
        for machine in world.machines:
            curl = machine.folder / "bin/curl"
            curl.write_text(script.format(option=failing_option, curl=shutil.which("curl")))
            curl.chmod(0o755)
        assert message in desk.run_commands([f"! etcd-resize restore {snapshot} --yes"])
        assert (world.describe_members_by_id(), read_test_keys(world)) == (members, {b"kept"})
        assert "works, but needs attention: 2 of 2" in desk.run_commands(["etcd-resize status"])
    world.resize(3)
