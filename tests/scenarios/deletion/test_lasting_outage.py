"""Test that a deletion keeps the data if an outage of AWS outlasts all its retries."""

from __future__ import annotations

from unittest.mock import patch

from etcd_resize.errors import Unavailable
from tests.support.account.services import ACCESS_DENIED
from tests.support.sweep.worlds import situations
from tests.support.sweep.worlds.deletion import DeleteEvent

OUTAGE = Unavailable("SlowDown", "")
EC2_OUTAGE_SECONDS = 45


def test_delete_that_waits_for_s3_keeps_time_to_protect_the_instances() -> None:
    world = situations.create_healthy_stack(3, ProtectMachines="false")
    instances = set(world.hosts)
    protect = world.instances.protect
    attempt_times = []

    def protect_after_outage(instance: str) -> None:
        attempt_times.append(world.clock.now)
        if world.clock.now < attempt_times[0] + EC2_OUTAGE_SECONDS:
            raise OUTAGE
        protect(instance)

    deletion = DeleteEvent(world)
    with (
        patch.object(world.bucket, "read_settings", side_effect=OUTAGE),
        patch.object(world.instances, "protect", protect_after_outage),
    ):
        deletion.attempt()

    assert "SlowDown" in deletion.transcript[0]
    assert world.instances.protected == instances
    assert set(world.hosts) == instances


def test_command_finishes_a_refused_deletion_only_once_it_can_list_the_snapshots() -> None:
    deletion = DeleteEvent(situations.leave_only_snapshots())
    with patch.object(deletion.world.bucket, "verify_and_store_snapshot", side_effect=OUTAGE):
        deletion.attempt()

    with patch.dict(deletion.cluster.account.responses, list_objects_v2=ACCESS_DENIED):
        assert deletion.run_command(deletion.command).exit_status == 1
    assert deletion.cluster.stack.status == "DELETE_FAILED"

    deletion.attempt()
    assert deletion.is_finished
    assert len(deletion.world.collect_kept_writes()) == 2
