"""Test that a deletion keeps every write of a client that does not stop, with real etcd and the real agent."""

from __future__ import annotations

import os
from contextlib import closing

import pytest

from playground.load.connections import Connections
from playground.load.world import World
from playground.load.write_stream import WriteStream
from playground.load.writer import WriterTiming
from tests.support.checkout.doc_pages import read_command_blocks, read_commands_inline
from tests.support.checkout.doc_shell import DocShell

pytestmark = pytest.mark.stack

VALUE_BYTES = 1_000_000
TIMING = WriterTiming(pause=0.01, total_timeout=1.0)


def start_writer(world: World) -> closing[WriteStream]:
    endpoints = world.endpoints
    stream = WriteStream(lambda: endpoints, world.client_bundle, world.stack, TIMING)
    stream.start()
    return closing(stream)


def fill_database(world: World, megabytes: int) -> None:
    with closing(Connections(world.client_bundle)) as connections:
        for number in range(megabytes):
            connections.put(world.endpoints[0], b"large/%d" % number, os.urandom(VALUE_BYTES), 30)


def check_no_write_is_lost(world: World, stream: WriteStream) -> None:
    with closing(Connections(world.client_bundle)) as connections:
        restored = connections.read(world.endpoints[0], *stream.keys.key_range, 30)

    assert stream.ledger.failures, "the writer has ended before the members"
    assert {stream.keys.build_key(number) for number in stream.ledger.acked_numbers} <= restored.keys()


def find_newest_final_snapshot(world: World, bucket: str) -> str:
    listing = world.playground.client("s3").list_objects_v2(
        Bucket=bucket, Prefix=f"{world.stack}/snapshots/last-"
    )
    return f"s3://{bucket}/{listing['Contents'][-1]['Key']}"


@pytest.mark.ci
def test_printed_commands_bring_back_every_write_after_the_termination_has_failed(
    playground, new_world, tmp_path
):
    ((delete_command,),) = read_command_blocks("docs/incidents/failed-deletion.md")["Deletion fails"]
    world = new_world(playground, "busy")
    world.resize(3)
    bucket = playground.get_outputs(world.stack)["SnapshotsBucket"]
    world.update_stack_with_new_service_role(SnapshotRetentionDays="7")
    (playground.control_dir / world.stack).mkdir(exist_ok=True)
    denial = "CloudFormation ec2:TerminateInstances service control policy"

    with start_writer(world) as stream, world.inject_fault(f"{world.stack}/denied", denial):
        assert world.try_delete() == "DELETE_FAILED"
    assert len(world.machines) == 3

    desk = DocShell(world, tmp_path)
    printed = desk.run_commands([delete_command], answers=f"{world.stack}\n")
    assert "has every write that the cluster has acknowledged" in printed
    (restore_command,) = {line for line in printed.splitlines() if " restore s3://" in line}
    assert find_newest_final_snapshot(world, bucket) in restore_command

    desk.run_verbatim([restore_command])
    check_no_write_is_lost(new_world(playground, "busy"), stream)


@pytest.mark.long
@pytest.mark.parametrize(("size", "megabytes"), [(1, 0), (3, 1000)])
def test_sam_delete_keeps_every_write(playground, new_world, tmp_path, size, megabytes):
    world = new_world(playground, f"written{size}")
    world.resize(size)
    bucket = playground.get_outputs(world.stack)["SnapshotsBucket"]
    fill_database(world, megabytes)

    with start_writer(world) as stream:
        commands = read_commands_inline("docs/guides/deployment-tools.md", "sam delete")
        DocShell(world, tmp_path).run_commands(commands, answers="y\n" * 3)

    restored = new_world(playground, world.stack)
    restored.resize(1, RestoreFrom=find_newest_final_snapshot(world, bucket))
    check_no_write_is_lost(restored, stream)
