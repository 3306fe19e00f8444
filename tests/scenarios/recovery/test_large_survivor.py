"""Test the repair from a survivor whose database is full, slow to load, or too large to upload."""

from __future__ import annotations

from dataclasses import replace

import pytest

from etcd_resize.model.identity import Identity
from etcd_resize.model.instance_status import REPLAY_FINISHED, REPLAY_RUNNING, InstanceStatus, UploadResult
from etcd_resize_cli.errors import CommandError
from tests.support.account.advice import follow_advice
from tests.support.fakes.durations import Durations
from tests.support.fakes.recovery.recovery_steps import (
    count_writes,
    create_slow_stack,
    create_stack,
    get_host,
    get_instance,
    repair,
    restore,
    run_command,
)

REPLAY_SECONDS = 1200
"""This is longer than an invocation of the function."""


def test_repair_waits_across_invocations_while_the_agent_replays_the_log(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = create_slow_stack(3, Durations(stop=REPLAY_SECONDS))
    writes = count_writes(world)
    survivor = get_host(world, 3).machine
    build_status = world._build_status

    def add_replay(identity: Identity) -> InstanceStatus:
        status = build_status(identity)
        if identity != survivor.identity or not survivor.stops_until:
            return status
        is_replaying = world.clock.now < survivor.stops_until
        return replace(status, replay=REPLAY_RUNNING if is_replaying else REPLAY_FINISHED)

    monkeypatch.setattr(world, "_build_status", add_replay)
    for number in (1, 2):
        world.destroy(get_instance(world, number))

    repair(world)
    assert count_writes(world) == writes


def test_database_that_is_too_large_to_upload_is_kept_and_blames_no_subnet(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = create_stack(3)
    writes = count_writes(world)
    build_status = world._build_status

    def fail_upload(identity: Identity) -> InstanceStatus:
        status = build_status(identity)
        if not (status.upload and status.upload.parts):
            return status
        failure = UploadResult(status.upload.name, status.upload.revision, 0, "the database is too large")
        return replace(status, upload=failure)

    monkeypatch.setattr(world, "_build_status", fail_upload)
    for number in (1, 2):
        world.destroy(get_instance(world, number))

    with pytest.raises(CommandError, match=r"too large.*--stack and the name of a new stack") as refusal:
        restore(world)
    assert "subnet" not in str(refusal.value)

    assert "subnet" not in repair(world)
    assert count_writes(world) == writes


@pytest.mark.parametrize("used_share", [0.1, 1.0], ids=["unused space", "current keys"])
def test_status_leads_from_a_full_survivor_to_three_members_without_a_failed_update(
    used_share: float,
) -> None:
    world = create_stack(3)
    writes = count_writes(world)
    size = world.stack().settings.quota + 4096
    world.etcd.size = int(size * used_share)
    world.etcd.alarms = ("NOSPACE on etcd-3",)
    for number in (1, 2):
        world.destroy(get_instance(world, number))

    def fill_first_member() -> None:
        if world.etcd.alarms:
            world.etcd.sizes.setdefault(world.etcd.members[0].id, (size, world.etcd.size))

    def run_advice(line: str) -> bool:
        arguments = line.removeprefix("etcd-resize ")
        output = run_command(world, f"{arguments} --yes" if arguments == "repair" else arguments).output
        assert "ROLLBACK" not in output
        return True

    world.clock.ticks.append(fill_first_member)
    follow_advice(lambda: run_command(world, "status").output, run_advice)

    assert "is fine: 3 of 3" in run_command(world, "status").output
    assert (count_writes(world), world.etcd.alarms) == (writes, ())
