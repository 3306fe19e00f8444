"""End a generated sequence with a check that the cluster still looks after itself, and can be recovered again.

Each check creates the need for one kind of scheduled work. It excuses only the pauses that the manual states.
"""

from __future__ import annotations

import json
import time
from collections.abc import Mapping
from dataclasses import dataclass, replace
from random import Random
from unittest.mock import patch

from etcd_resize.certificates import pki
from etcd_resize.etcd.releases import can_defragment_safely
from etcd_resize.handlers.maintenance import run_maintenance_action
from etcd_resize.model.dns import PublicationRecord
from etcd_resize.planning.recovery.data_loss import EXPIRED_SNAPSHOT_ADVICE
from etcd_resize.planning.recovery.plans import parse_snapshot_time, select_candidate_snapshots
from tests.support.account.simulated_cluster import SimulatedCluster
from tests.support.fakes.builders.events import STATE_PREFIX
from tests.support.fakes.stacks.ageing import pass_days
from tests.support.fakes.stacks.certificates import DAY_SECONDS, YEAR_SECONDS, parse_certificate
from tests.support.fakes.stacks.cloudformation import get_entry_instance
from tests.support.fakes.stacks.stack import FakeStack, get_instance_public_key
from tests.support.fakes.updates.schedules import invoke_health_function, run_schedule

MONTH_DAYS = 30
OLDER_SNAPSHOT_COUNT = 2
PAUSE_DAYS = (2, 2, 20)
"""The lengths of a pause. The short one outlasts the files of a recovery, and the long one also the snapshots."""
INSTALL_ERROR = "E: Unable to locate etcd"
EARLIER_FAULTS = (
    (
        "etcd_resize.maintenance.defragmentation.is_change_running",
        lambda state, _: not state.settled,
        "does not defragment",
    ),
    (
        "etcd_resize.resources.settings.validation.is_new_cluster",
        lambda state: not state.cluster_id,
        "cannot read s3://earlier/",
    ),
    (
        "etcd_resize.recovery.sources.replace_origin_if_unreadable",
        lambda _services, recovery, _uris: recovery,
        "the repair fails in spite of a good snapshot",
    ),
    (
        "etcd_resize.recovery.sources.select_candidate_snapshots",
        lambda uris, recovery, _limit: select_candidate_snapshots(uris, recovery)[:2][-1:],
        "the repair prefers",
    ),
)
"""The faults that both generators must find: a function, its faulty version, and the message of the failure."""


@dataclass(frozen=True)
class TotalLoss:
    """What happens between the loss of all instances and the repair that must succeed."""

    has_failed_repair: bool = False
    """Whether a first repair fails, because its new instances cannot install etcd."""
    days: int = 0
    """How long the cluster then stays down."""


def draw_total_loss(random: Random) -> TotalLoss:
    return TotalLoss(random.random() < 0.3, random.choice((0, 0, *PAUSE_DAYS)))


def check_scheduled_work_after_a_month(world: FakeStack, parameters: Mapping[str, str]) -> None:
    """Let a month pass on a cluster that serves, and assert that each kind of scheduled work acts when it is needed."""
    pass_days(world, MONTH_DAYS, parameters)
    _take_older_snapshots(world, parameters)
    _check_snapshot_and_defragmentation(world, parameters)
    _check_renewal_and_protection(world, parameters)
    _check_health_report_and_dns_retry(world, parameters)
    _check_fencing(world, parameters)
    # The automatic replacement pauses after a failure of the stack's own update, but not after a user's rollback.
    status = world.stacks.stack.status
    has_own_update = bool(world.bucket.read_member_outages(STATE_PREFIX).self_update)
    if status == "UPDATE_COMPLETE" or (status == "UPDATE_ROLLBACK_COMPLETE" and not has_own_update):
        _check_automatic_replacement(world, parameters)


def _take_older_snapshots(world: FakeStack, parameters: Mapping[str, str]) -> None:
    """Run the schedule of the snapshots for some hours, so that a later repair can choose the wrong snapshot."""
    for _ in range(OLDER_SNAPSHOT_COUNT):
        run_schedule(world, "upkeep", {**parameters, "AutoDefragmentation": "off"})
        world.clock.sleep(3600)


def _check_snapshot_and_defragmentation(world: FakeStack, parameters: Mapping[str, str]) -> None:
    etcd, snapshot_count, history_length = world.etcd, len(world.bucket.snapshots), len(world.etcd.history)
    run_schedule(world, "upkeep", parameters)
    if parameters["SnapshotRate"] != "off":
        assert len(world.bucket.snapshots) > snapshot_count, "the schedule takes no snapshot"
        assert len({*world.bucket.snapshots}) > OLDER_SNAPSHOT_COUNT, (
            "a repair has no snapshots to choose from"
        )
        is_copied = world.bucket.snapshots[-1] in world.copy_bucket.copied.values()
        assert is_copied == bool(parameters["SnapshotCopyBucket"]), "the schedule does not copy the snapshot"
    for voter in etcd.voters:
        if parameters["AutoDefragmentation"] == "on" and can_defragment_safely(etcd.versions[voter.id]):
            assert f"defragment {voter.name}" in etcd.history[history_length:], (
                "the schedule does not defragment"
            )


def _check_renewal_and_protection(world: FakeStack, parameters: Mapping[str, str]) -> None:
    instances = [*map(get_entry_instance, world.member_entries)]
    machine, now = world.machines[instances[0]], world.clock.now
    if world.tls:
        stored = json.loads(world.bucket.key_store["etcd/pki/authority"])
        machine.certificate = pki.issue_member_certificate(
            pki.CaKeyPair(stored["certificate"], stored["key"]),
            machine.identity,
            get_instance_public_key(),
            now - 2 * YEAR_SECONDS,
            world.stack().settings.domain,
        ).certificate
    world.instances.protected -= {*instances}
    run_schedule(world, "renewal", parameters)
    if world.tls:
        expiry = parse_certificate(machine.certificate).not_valid_after_utc.timestamp()
        assert expiry > now + 2 * YEAR_SECONDS, "the schedule does not renew a certificate"
    if parameters["ProtectMachines"] == "true":
        assert world.instances.protected >= {*instances}, "the schedule does not protect the instances"


def _check_health_report_and_dns_retry(world: FakeStack, parameters: Mapping[str, str]) -> None:
    if world.stack().settings.domain:
        world.bucket.publications[STATE_PREFIX] = PublicationRecord(problem="Route 53 was unavailable")
    report = invoke_health_function(world, {**parameters, "RefreshDays": "0"}, {})
    healthy_count = sum(member["healthy"] for member in report["members"])
    assert healthy_count == len(world.member_entries), f"the health check finds that {report['problems']}"
    if world.stack().settings.domain:
        assert not world.bucket.publications[STATE_PREFIX].problem, "the schedule does not publish the names"


def _check_fencing(world: FakeStack, parameters: Mapping[str, str]) -> None:
    (state, version), instance = world.bucket.states[STATE_PREFIX], "i-0abandoned"
    state = replace(state, recovery=replace(state.recovery, unstopped_instances=(instance,)))
    with (
        patch.dict(world.bucket.states, {STATE_PREFIX: (state, version)}),
        patch.object(world.instances, "force_stop") as force_stop,
    ):
        invoke_health_function(world, {**parameters, "RefreshDays": "0"}, {})
    force_stop.assert_called_once_with(instance)


def _check_automatic_replacement(world: FakeStack, parameters: Mapping[str, str]) -> None:
    if parameters["HealAfterMinutes"] != "0":
        retirement = {get_entry_instance(world.member_entries[0]): "2027-06-01"}
        with patch.object(world.instances, "scheduled_stops", retirement):
            _assert_update_is_requested(world, {**parameters, "RefreshDays": "0"}, "healing")
    # The refresh leaves an upgrade to another minor version to the user.
    minor_version = parameters["EtcdVersion"].rpartition(".")[0]
    keeps_version = all(
        world.etcd.versions[voter.id].startswith(minor_version) for voter in world.etcd.voters
    )
    if parameters["RefreshDays"] != "0" and keeps_version:
        publish_image_and_wait_for_refresh(world, parameters)
        _assert_update_is_requested(world, parameters, "refreshing")


def _assert_update_is_requested(world: FakeStack, parameters: Mapping[str, str], feature: str) -> None:
    """Run the health function, and discard the update that it requests, which would clean up the stored state."""
    if parameters["SnapshotRate"] == "off" and parameters["SnapshotMaxAgeHours"] != "0":
        # This user takes the snapshots, and the replacement waits for a recent one.
        run_maintenance_action(world.stack(), {"action": "snapshot"}, world.budget)
    with patch.object(world.stacks, "update_parameters") as update_parameters:
        report = invoke_health_function(world, parameters, {})
    assert update_parameters.called, f"{feature} replaces no member: {report[feature]}"

    outages = world.bucket.read_member_outages(STATE_PREFIX)
    assert outages.self_update, f"{feature} has not recorded its update"
    world.bucket.write_member_outages(STATE_PREFIX, replace(outages, self_update=None))


def publish_image_and_wait_for_refresh(world: FakeStack, parameters: Mapping[str, str]) -> None:
    """Publish a newer image, and advance the clock to the next hour in which the stack may replace its members."""
    now, hour = world.clock.now, parameters["RefreshHour"][:6]
    world.images.current = f"ami-{len(world.images.dates) + 100:017x}"
    world.images.dates[world.images.current] = now
    waits = (2 * DAY_SECONDS + 3600 * count for count in range(7 * 24))
    world.clock.sleep(next(wait for wait in waits if time.strftime("%a-%H", time.gmtime(now + wait)) == hour))


def check_repair_after_total_loss(
    cluster: SimulatedCluster, parameters: Mapping[str, str], loss: TotalLoss
) -> str:
    """Repair a stack that has no instance left, and assert that the cluster starts from the newest snapshot.

    Return the URI of that snapshot, or an empty string if it has expired, and the repair has said so.
    """
    world = cluster.world
    newest = max(world.bucket.snapshots, key=parse_snapshot_time, default="")
    if loss.has_failed_repair and newest:
        with patch.object(world, "install_error", INSTALL_ERROR):
            failed = cluster.account.run("etcd-resize repair")
        assert (failed.exit_status, bool(failed.error)) == (1, True), failed.output
    pass_days(world, loss.days, parameters)
    if newest not in world.bucket.snapshots:
        # The repair may still find an older snapshot that never expires.
        newest = ""
    repair = cluster.account.run("etcd-resize repair")
    if repair.exit_status:
        error = repair.error
        assert error, f"the repair leaves the cluster unhealthy: {repair.output}"
        assert not newest, f"the repair fails in spite of a good snapshot: {error}"
        assert EXPIRED_SNAPSHOT_ADVICE in error, f"the repair does not say that there is no snapshot: {error}"
        return ""
    commands = "".join(machine.join_command for machine in world.machines.values())
    restored = [uri for uri in world.bucket.snapshots if f"/{uri.rpartition('/')[2]}?" in commands]
    assert restored, "the repaired cluster has not started from one of its snapshots"
    assert newest in {"", restored[0]}, f"the repair prefers {restored[0]} to {newest}"
    return restored[0]
