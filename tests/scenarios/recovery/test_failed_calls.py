"""Test the refusals of a recovery whose calls to AWS keep failing, and follow the ways on that they print."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import replace

import pytest

from etcd_resize.engine.recovery.failed_calls import RETRY_TIMEOUT_SECONDS
from etcd_resize.errors import Forbidden, Unavailable, Unreached
from etcd_resize.model.recovery.preview import LeaseSummary
from etcd_resize_cli.errors import CommandError
from tests.support.account.damaged_cluster import DamagedCluster
from tests.support.account.services import build_error
from tests.support.fakes.recovery.recovery_steps import (
    count_writes,
    create_stack,
    get_host,
    get_instance,
    repair,
    restore,
    run_command,
)
from tests.support.fakes.recovery.simulated_recovery import SimulatedStack
from tests.support.fakes.stacks.offsite_copies import COPY_SETTINGS

KEY = "arn:aws:kms:us-east-1:000000000000:key/first"
OUTAGE = Unavailable("cannot call AWS: SlowDown", "try again later")
NEWEST_WRITES, STALE_WRITES, SNAPSHOT_WRITES = 3, 2, 1


@pytest.fixture
def world() -> SimulatedStack:
    """Return a cluster without a quorum, in which etcd-4 has one write more than the other survivor, etcd-5."""
    world = create_stack(5, Tls="on")
    world.set_power(get_instance(world, 5), is_powered=False)
    world.write()
    destroy_members(world, 1, 2, 3)
    world.set_power(get_instance(world, 5), is_powered=True)
    return world


def destroy_members(world: SimulatedStack, *numbers: int) -> None:
    for number in numbers:
        world.destroy(get_instance(world, number))


def fail_calls(
    monkeypatch: pytest.MonkeyPatch,
    service: object,
    name: str,
    condition: Callable[..., bool] = lambda *_: True,
    error: Exception = OUTAGE,
) -> None:
    call = getattr(service, name)

    def call_or_fail(*arguments: object, **options: object) -> object:
        if condition(*arguments):
            raise error
        return call(*arguments, **options)

    monkeypatch.setattr(service, name, call_or_fail)


def fail_lookups(monkeypatch: pytest.MonkeyPatch, world: SimulatedStack, number: int) -> None:
    instance = get_instance(world, number)
    fail_calls(
        monkeypatch, world.instances, "verify_member_instance", lambda member, _: member.instance == instance
    )


def read_refusal(command: Callable[[SimulatedStack], str], world: SimulatedStack) -> str:
    with pytest.raises(CommandError) as refusal:
        command(world)
    return str(refusal.value)


def find_give_up_command(refusal: str) -> str:
    return re.search(r"lose all later writes, run etcd-resize (repair --give-up \S+)", refusal)[1] + " --yes"


def test_member_that_cannot_be_asked_is_passed_over_only_if_it_is_given_up(
    world: SimulatedStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    fail_lookups(monkeypatch, world, 4)
    refusal = read_refusal(repair, world)
    assert re.search("newest data may still be.*etcd-4.*SlowDown.*go back to the member etcd-5", refusal)
    assert get_host(world, 4).runs_etcd
    run_command(world, find_give_up_command(refusal))
    assert count_writes(world) == STALE_WRITES


def test_revision_that_only_a_running_etcd_reports_releases_no_data(
    world: SimulatedStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    get_health, revision = world.etcd.get_health, get_host(world, 5).database.revision
    stale = next(member for member in world.etcd.members if member.name == "etcd-5")
    world.etcd.get_health = lambda member: (
        replace(get_health(member), revision=revision) if member == stale else get_health(member)
    )
    fail_lookups(monkeypatch, world, 5)
    run_command(world, find_give_up_command(read_refusal(repair, world)))
    assert count_writes(world) == NEWEST_WRITES


def test_older_snapshot_that_cannot_be_read_neither_blocks_nor_delays(
    world: SimulatedStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    times, snapshot = [], world.bucket.snapshots[0]

    def is_snapshot(uri: str) -> bool:
        times.append(world.clock.now)
        return uri == snapshot

    fail_calls(monkeypatch, world.bucket, "describe_snapshot", is_snapshot)
    repair(world)
    assert count_writes(world) == NEWEST_WRITES
    assert times[-1] - times[0] < RETRY_TIMEOUT_SECONDS


def test_failed_download_of_the_prepared_data_does_not_discard_its_member(
    world: SimulatedStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The data has a lease to revoke, so the first member gets it through S3."""
    prepare = world.bucket.join_snapshot_parts_and_revoke_leases

    def prepare_for_failing_download(
        cluster: str, uris: list[str], *arguments: object, **options: object
    ) -> object:
        name = uris[0].rpartition("/")[2]
        world.bucket.surveys[uris[0]] = LeaseSummary(revoked=1)
        world.files[name] = replace(
            world.files[name], is_damaged=len(world.files[name].writes) == NEWEST_WRITES
        )
        return prepare(cluster, uris, *arguments, **options)

    world.damaged_data_output = "cannot restore: curl: (22) The requested URL returned error: 503"
    with monkeypatch.context() as patch:
        patch.setattr(world.bucket, "join_snapshot_parts_and_revoke_leases", prepare_for_failing_download)
        option = re.search("error: 503.*With (--leases keep)", read_refusal(repair, world))[1]
        run_command(world, f"repair --yes {option}")
    assert count_writes(world) == NEWEST_WRITES


def test_stop_in_mid_recovery_says_that_etcd_is_down(
    world: SimulatedStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        fail_calls(
            patch,
            world.instances,
            "verify_member_instance",
            lambda *_: world.state.recovery.phase in {"bootstrapping", "resuming"},
        )
        assert re.search("^etcd may be down.*SlowDown.*run this command again", read_refusal(repair, world))
    repair(world)
    assert count_writes(world) == NEWEST_WRITES


@pytest.mark.parametrize("error", [OUTAGE, Forbidden("denied", ""), Unreached("Rate Exceeded")], ids=str)
def test_leases_stay_after_a_failed_call_only_if_the_user_says_so(
    world: SimulatedStack, monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:
    fail_calls(monkeypatch, world.bucket, "join_snapshot_parts_and_revoke_leases", error=error)
    option = re.search("With (--leases keep), .* nor pauses Patroni", read_refusal(repair, world))[1]
    run_command(world, f"repair --yes {option}")
    assert count_writes(world) == NEWEST_WRITES


def test_upload_that_a_disabled_key_prevents_is_not_blamed_on_the_subnet(world: SimulatedStack) -> None:
    world.bucket.s3.default_key, get_host(world, 4).machine.unsendable = KEY, True
    world.bucket.s3.unusable_keys.add(KEY)
    output = repair(world)
    assert (f"{KEY} is disabled" in " ".join(output.split()), "subnet" in output) == (True, False)


def test_restore_erases_unsaved_data_only_if_it_is_given_up(
    world: SimulatedStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    fail_calls(monkeypatch, world.bucket, "verify_and_store_snapshot")
    refusal = read_refusal(restore, world)
    assert refusal.startswith("etcd still appears to be down")
    assert len(get_host(world, 4).database.writes) == NEWEST_WRITES
    run_command(world, re.search(r"for good instead, run etcd-resize (.*)", refusal)[1])
    assert count_writes(world) == SNAPSHOT_WRITES


def test_member_that_ec2_fails_to_start_is_passed_over_only_if_it_is_given_up(
    world: SimulatedStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    world.set_power(get_instance(world, 4), is_powered=False)
    account = DamagedCluster(world).account
    stopped, error = get_instance(world, 4), build_error("Unavailable", status=503)
    fail_calls(
        monkeypatch, account.ec2, "start_instances", lambda request: stopped in request["InstanceIds"], error
    )
    terminal = account.run("etcd-resize repair --yes")
    assert "EC2 cannot start etcd-4" in terminal.output
    account.run(f"etcd-resize {find_give_up_command(terminal.error)}")
    assert count_writes(world) == STALE_WRITES


def test_stopped_member_is_started_although_ec2_fails_to_stop_instances(world: SimulatedStack) -> None:
    world.set_power(get_instance(world, 4), is_powered=False)
    account = DamagedCluster(world).account
    account.responses["stop_instances"] = build_error("InternalError", status=500)
    account.run("etcd-resize repair --yes")
    assert count_writes(world) == NEWEST_WRITES


def test_snapshots_that_cannot_be_listed_can_be_given_up(
    world: SimulatedStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    fail_calls(monkeypatch, world.bucket, "list_snapshot_uris")
    run_command(world, find_give_up_command(read_refusal(repair, world)))
    assert count_writes(world) == NEWEST_WRITES


def test_refusal_warns_that_a_loss_does_not_help_if_no_member_can_be_asked(
    world: SimulatedStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    fail_calls(monkeypatch, world.instances, "verify_member_instance")
    assert re.search("etcd stays down even if.*--give-up etcd-4,etcd-5", read_refusal(repair, world))


def test_silent_member_is_not_passed_over_while_an_outage_of_ec2_prevents_its_restart(
    world: SimulatedStack,
) -> None:
    get_host(world, 4).is_firewalled = True
    world.synchronize()
    account = DamagedCluster(world).account
    account.responses["stop_instances"] = build_error("Unavailable", status=503)
    assert account.run("etcd-resize repair --yes").error.endswith("--give-up etcd-4")


def test_outage_during_the_joins_replaces_no_member(monkeypatch: pytest.MonkeyPatch) -> None:
    world = create_stack(3, Tls="on")
    instances = {*world.hosts}
    with monkeypatch.context() as patch:
        fail_calls(
            patch,
            world.instances,
            "verify_member_instance",
            lambda *_: world.state.recovery.phase == "joining",
        )
        advice = re.search(
            "^the new cluster has started.*run etcd-resize (.*)", read_refusal(restore, world)
        )[1]
    world.write()
    run_command(world, f"{advice} --yes")
    assert (count_writes(world), {*world.hosts}, len(world.etcd.voters)) == (
        SNAPSHOT_WRITES + 1,
        instances,
        3,
    )


def test_failed_call_does_not_skip_the_staging_that_finds_a_damaged_snapshot(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = create_stack(3)
    errors = [False, True]
    fail_calls(monkeypatch, world.bucket, "presign_get", lambda _: errors and errors.pop())
    read_refusal(lambda world: restore(world, uri=world.take_snapshot(is_damaged=True)), world)
    assert not [step for step in world.etcd.history if step.startswith("rest ")]


def test_failed_replacement_says_that_the_snapshot_is_restored(world: SimulatedStack) -> None:
    account = DamagedCluster(world).account
    account.responses["create_change_set"] = build_error("InternalError", status=500)
    assert (
        "The snapshot is restored"
        in account.run(f"etcd-resize restore {world.bucket.snapshots[0]} --yes").output
    )
    assert count_writes(world) == SNAPSHOT_WRITES


def test_instance_is_started_again_although_ec2_fails_to_protect_it(monkeypatch: pytest.MonkeyPatch) -> None:
    world = create_stack(1)
    get_host(world, 1).has_crashed = True
    world.synchronize()
    account, error = DamagedCluster(world).account, build_error("InternalError", status=500)
    fail_calls(
        monkeypatch,
        account.ec2,
        "modify_instance_attribute",
        lambda request: request["DisableApiStop"]["Value"],
        error,
    )
    assert "may have lost its stop protection" in account.run("etcd-resize repair --yes").output
    assert (count_writes(world), world.state.recovery.number) == (2, 0)


def lose_members_and_key(**settings: str) -> SimulatedStack:
    """Return a stack without members that has one readable snapshot, and four later ones whose key is gone."""
    world = create_stack(3, SnapshotKeyArn=KEY, **settings)
    for _ in range(4):
        world.write()
        world.bucket.s3.object_keys[world.take_snapshot()] = KEY
    world.bucket.s3.unusable_keys.add(KEY)
    destroy_members(world, 1, 2, 3)
    return world


def test_give_up_leads_past_all_unreadable_snapshots() -> None:
    world = lose_members_and_key()
    assert "may have the newest data" in read_refusal(
        lambda world: repair(world, world.bucket.snapshots[1:-1]), world
    )
    run_command(world, find_give_up_command(read_refusal(repair, world)))
    assert count_writes(world) == SNAPSHOT_WRITES


def test_give_up_is_not_offered_if_no_snapshot_can_be_read() -> None:
    world = lose_members_and_key()
    world.bucket.s3.object_keys[world.bucket.snapshots[0]] = KEY
    assert "--give-up" not in read_refusal(repair, world)


def test_copy_of_an_unreadable_snapshot_is_named_before_a_loss() -> None:
    world = lose_members_and_key(**COPY_SETTINGS)
    name = world.bucket.snapshots[-1].rpartition("/")[2]
    assert re.search(
        rf"etcd-resize restore s3://copies/\S+/etcd/snapshots/{name} .*--give-up", read_refusal(repair, world)
    )


def test_restore_into_a_bucket_whose_key_is_gone_names_the_way_out(world: SimulatedStack) -> None:
    account = DamagedCluster(world).account
    account.responses["copy_object"] = build_error("KMS.NotFoundException")
    assert (
        "kms-key-is-unusable" in account.run(f"etcd-resize restore {world.bucket.snapshots[0]} --yes").error
    )
