"""Test that a restore keeps its guarantees when a member builds the new data before the stop."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace

import pytest

from etcd_resize.errors import Retryable
from etcd_resize.instance.agent import REVISION_BUMP
from etcd_resize.model.identity import Identity
from etcd_resize.model.instance_status import STAGING_FAILED, STAGING_RUNNING, StagingResult
from etcd_resize.model.membership import Member
from etcd_resize.model.records import JOINING
from etcd_resize.planning.recovery.staging import FREE_SPACE_MARGIN_BYTES, REVISION_ALLOWANCE
from etcd_resize.recovery.procedure import HEARTBEAT_TIMEOUT_SECONDS
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.repair.lost_members import LostMembers
from tests.support.fakes.recovery.recovery_steps import (
    count_writes,
    create_stack,
    get_host,
    get_instance,
    interrupt_restore,
    recover_without_replacements,
    repair,
    restore_without_replacements,
)
from tests.support.fakes.recovery.simulated_recovery import (
    DAMAGED_DATA_OUTPUT,
    MEMORY_FAULT_OUTPUT,
    SimulatedStack,
)

DOWNLOAD_ERROR = "curl: (22) The requested URL returned error: 403"
KEY = "arn:aws:kms:us-east-1:123456789012:key/1234abcd-12ab-34cd-56ef-1234567890ab"


def restore(world: SimulatedStack) -> LostMembers:
    """Restore the snapshot that has only the first write, and return the members that must be replaced."""
    return restore_without_replacements(world)


def list_steps(world: SimulatedStack, *verbs: str) -> list[str]:
    """Return the verb and the member of each command to an agent that begins with one of the verbs."""
    return [" ".join(line.split()[:2]) for line in world.etcd.history if line.startswith(verbs)]


def assert_cluster_has_never_stopped(world: SimulatedStack) -> None:
    assert not list_steps(world, "rest")
    assert not world.state.recovery.unfinished
    assert count_writes(world) == 2


def test_follower_stages_the_data_before_the_stop_and_starts_the_cluster_after_it() -> None:
    world = create_stack(3)
    assert restore(world) == LostMembers()
    assert list_steps(world, "stage", "rest", "begin") == [
        *("stage etcd-2", "rest etcd-2", "rest etcd-3", "rest etcd-1", "begin etcd-2")
    ]
    assert (get_host(world, 2).has_used_staged_data, count_writes(world)) == (True, 1)


def test_single_member_stages_its_own_data() -> None:
    world = create_stack(1)
    restore(world)
    assert get_host(world, 1).has_used_staged_data


def test_leader_stops_after_its_followers_have_stopped(monkeypatch: pytest.MonkeyPatch) -> None:
    world, commands, send_command = create_stack(3), list[str](), SimulatedStack.send_command
    sent_at: dict[str, float] = {}

    def stop_followers_slowly(self: SimulatedStack, identity: Identity, text: str) -> None:
        if text.startswith("REST\n"):
            commands.append(text)
            sent_at[identity.name] = now = world.clock.now
            if identity.name == "etcd-3":
                pending = [text]
                world.clock.ticks.append(
                    lambda: (
                        pending and world.clock.now > now + 10 and send_command(self, identity, pending.pop())
                    )
                )
                return
        send_command(self, identity, text)

    monkeypatch.setattr(SimulatedStack, "send_command", stop_followers_slowly)
    restore(world)
    assert sent_at["etcd-1"] > sent_at["etcd-3"] + 10
    assert commands.count("REST\nSERVING\n") == 3


def test_writes_during_the_staging_are_in_the_last_snapshot() -> None:
    world = create_stack(3)
    world.during_staging = world.write
    restore(world)
    (uploaded,) = (database for name, database in world.files.items() if name.endswith(".0"))
    assert len(uploaded.writes) == 3
    assert f"-r{uploaded.revision}-" in world.bucket.snapshots[-1]


def test_old_cluster_resumes_if_its_data_cannot_be_verified(monkeypatch: pytest.MonkeyPatch) -> None:
    def reject_upload(*_: object) -> str:
        raise Retryable("the checksum is wrong")

    world = create_stack(3)
    monkeypatch.setattr(world.bucket, "verify_and_store_snapshot", reject_upload)
    with pytest.raises(CommandError, match="the cluster is unchanged: cannot take the last snapshot"):
        restore(world)
    assert list_steps(world, "stage", "begin") == ["stage etcd-2"]
    assert count_writes(world) == 2


def test_patroni_cluster_that_appears_during_the_staging_prevents_the_stop() -> None:
    world = create_stack(3)
    world.during_staging = lambda: setattr(world.etcd, "patroni_prefixes", ("/service/orders/",))
    with pytest.raises(CommandError, match="another result for /service/orders/"):
        restore(world)
    assert_cluster_has_never_stopped(world)


def test_foreign_member_that_is_added_during_the_staging_prevents_the_stop() -> None:
    """The restore cannot stop that member, so it would keep running with the old data."""
    world = create_stack(3)
    foreign = Member(0xABC, "foreign", ("http://10.9.0.1:2380",), ("http://10.9.0.1:2379",))
    world.during_staging = lambda: world.etcd.members.append(foreign)
    with pytest.raises(CommandError, match=r"members outside this stack \(foreign"):
        restore(world)
    assert_cluster_has_never_stopped(world)


def test_leader_that_is_elected_during_the_staging_stops_last() -> None:
    world = create_stack(3)
    world.during_staging = lambda: setattr(world.etcd, "leader", world.etcd.members[2].id)
    restore(world)
    assert list_steps(world, "rest") == ["rest etcd-1", "rest etcd-2", "rest etcd-3"]


def test_snapshot_that_is_prepared_differently_after_the_staging_replaces_the_staged_data() -> None:
    """The prepared file contains the live configuration of each Patroni cluster, which can change at any time."""
    world = create_stack(3)
    uri, files = world.bucket.snapshots[0].replace("/snapshots/", "/restore/"), world.bucket.restorations
    world.during_staging = lambda: files.update({uri: replace(files[uri], sha256="f" * 64)})
    restore(world)
    assert "f" * 64 in get_host(world, 2).machine.join_command
    assert not get_host(world, 2).has_used_staged_data


@pytest.mark.parametrize("written", [REVISION_ALLOWANCE, REVISION_ALLOWANCE + 1, 2 * REVISION_BUMP])
def test_new_revisions_are_far_above_all_that_were_written_during_the_staging(written: int) -> None:
    world = create_stack(3)
    leader = get_host(world, 1)
    last_revision = leader.database.revision + written
    world.during_staging = lambda: setattr(
        leader, "database", replace(leader.database, revision=last_revision)
    )
    restore(world)
    assert leader.database.revision == last_revision + REVISION_BUMP
    assert get_host(world, 2).has_used_staged_data == (written <= REVISION_ALLOWANCE)


@pytest.mark.parametrize(("missing_bytes", "steps"), [(0, ["stage etcd-2"]), (1, [])])
def test_staging_leaves_room_for_etcd(missing_bytes: int, steps: list[str]) -> None:
    world = create_stack(3)
    size = world.bucket.restorations[world.bucket.snapshots[0]].size
    for host in world.hosts.values():
        host.machine.free_bytes = (
            2 * size + world.state.members[0].quota + FREE_SPACE_MARGIN_BYTES - missing_bytes
        )
    restore(world)
    assert (list_steps(world, "stage"), count_writes(world)) == (steps, 1)


OBSTACLES: dict[str, Callable[[SimulatedStack], object]] = {
    "unknown space": lambda world: [
        setattr(host.machine, "free_bytes", None) for host in world.hosts.values()
    ],
    "silent member": lambda world: setattr(get_host(world, 3), "is_firewalled", True),
    "crashed member": lambda world: setattr(get_host(world, 3), "has_crashed", True),
    "no quorum": lambda world: [setattr(get_host(world, number), "has_crashed", True) for number in (1, 3)],
    "large database": lambda world: world.etcd.sizes.update({world.etcd.leader: (5 * 1024**3, 1000)}),
}


@pytest.mark.parametrize("obstacle", OBSTACLES)
def test_restore_builds_the_data_after_the_stop_if_it_cannot_be_staged(obstacle: str) -> None:
    world = create_stack(3)
    OBSTACLES[obstacle](world)
    world.synchronize()
    restore(world)
    assert (list_steps(world, "stage"), count_writes(world)) == ([], 1)


@pytest.mark.parametrize(
    "outcome",
    [
        StagingResult(state=STAGING_FAILED, problem="write db: no space left on device"),
        StagingResult(state="interrupted"),
        StagingResult(state=STAGING_RUNNING),
    ],
)
def test_another_member_starts_the_cluster_if_the_staging_instance_fails(outcome: StagingResult) -> None:
    world = create_stack(3)
    get_host(world, 2).staging_outcome = outcome
    assert restore(world) == LostMembers()
    assert list_steps(world, "stage", "begin") == ["stage etcd-2", "begin etcd-3"]
    assert count_writes(world) == 1


@pytest.mark.parametrize("comes_back", [False, True])
def test_restore_continues_after_a_power_cut_during_the_staging(*, comes_back: bool) -> None:
    world = create_stack(3)

    def cut_power() -> None:
        world.set_power(get_instance(world, 2), is_powered=False)
        world.set_power(get_instance(world, 2), is_powered=comes_back)

    world.during_staging = cut_power
    assert restore(world) == LostMembers(() if comes_back else ("etcd-2",))
    assert (list_steps(world, "begin"), count_writes(world)) == (["begin etcd-3"], 1)


@pytest.mark.parametrize(
    ("problem", "attempts"), [(DAMAGED_DATA_OUTPUT, 1), (MEMORY_FAULT_OUTPUT, 3), (DOWNLOAD_ERROR, 3)]
)
def test_snapshot_that_no_member_can_restore_is_refused_before_the_stop(problem: str, attempts: int) -> None:
    world = create_stack(3)
    for host in world.hosts.values():
        host.staging_outcome = StagingResult(state=STAGING_FAILED, problem=problem)
    with pytest.raises(CommandError, match="the cluster is unchanged") as refusal:
        restore(world)
    assert problem in str(refusal.value)
    assert len(list_steps(world, "stage")) == attempts
    assert_cluster_has_never_stopped(world)


def test_nothing_is_staged_while_an_earlier_recovery_is_unfinished() -> None:
    world = create_stack(1)
    interrupt_restore(world, JOINING)
    world.etcd.history.clear()
    restore(world)
    assert (list_steps(world, "stage"), count_writes(world)) == ([], 1)


def test_next_follower_stages_the_snapshot_if_the_first_cannot_download_it() -> None:
    world = create_stack(3)
    get_host(world, 2).staging_outcome = StagingResult(state=STAGING_FAILED, problem=DOWNLOAD_ERROR)
    restore(world)
    assert get_host(world, 3).has_used_staged_data


def test_update_that_begins_during_the_staging_prevents_the_stop() -> None:
    world = create_stack(3)
    world.during_staging = lambda: world.send_cluster_event(world.member_entries, "update")
    with pytest.raises(CommandError, match="a later event"):
        restore(world)
    assert_cluster_has_never_stopped(world)


@pytest.mark.ci
def test_function_can_die_at_any_point_of_a_staged_restore() -> None:
    """After each crash, a repair must end with the old data or with the snapshot's, and with a single cluster."""
    for crash_point in itertools.count():
        world, side_effects = create_stack(3), itertools.count()

        def crash(side_effects: Iterator[int] = side_effects, crash_point: int = crash_point) -> None:
            if next(side_effects) == crash_point:
                raise KeyboardInterrupt

        world.before_side_effect = crash
        with suppress(KeyboardInterrupt):
            restore(world)
            break
        if not world.state.recovery.phase:
            assert_cluster_has_never_stopped(world)
        has_started = bool(list_steps(world, "begin"))
        assert not has_started or "/last-" in world.bucket.snapshots[-1]
        world.clock.sleep(HEARTBEAT_TIMEOUT_SECONDS)
        repair(world)
        assert count_writes(world) == (1 if has_started else 2), crash_point
    assert get_host(world, 2).has_used_staged_data


def begin_update_without_new_settings(world: SimulatedStack) -> None:
    world.stacks.stack = replace(world.stacks.stack, status="UPDATE_IN_PROGRESS")


def begin_update_behind_outdated_status(world: SimulatedStack) -> None:
    world.send_settings_event(StabilizationSeconds="7")


@pytest.mark.parametrize(
    "begin_update", [begin_update_without_new_settings, begin_update_behind_outdated_status]
)
def test_update_that_begins_during_the_staging_leaves_etcd_serving(
    begin_update: Callable[[SimulatedStack], None],
) -> None:
    world = create_stack(3)
    world.during_staging = lambda: begin_update(world)
    with pytest.raises(CommandError, match="the cluster is unchanged: a change of the stack has begun"):
        restore(world)
    world.reconcile(world.member_entries)
    assert_cluster_has_never_stopped(world)


def test_update_that_begins_during_the_confirmation_keeps_the_lock() -> None:
    world = create_stack(3)
    state = world.state
    begin_update_without_new_settings(world)
    with pytest.raises(CommandError, match="a change of the stack has begun"):
        restore(world)
    assert world.state == state


def test_update_that_hangs_blocks_neither_a_repair_nor_the_restore_of_a_cluster_that_is_down() -> None:
    for recover in (recover_without_replacements, restore):
        world = create_stack(3)
        for number in (1, 2):
            world.destroy(get_instance(world, number))
        begin_update_without_new_settings(world)
        recover(world)
        assert world.state.recovery.number == 1


@pytest.mark.parametrize(("key", "skips_md5"), [("off", False), (KEY, True)])
def test_stopped_member_computes_an_md5_only_if_s3_can_confirm_it(
    monkeypatch: pytest.MonkeyPatch, key: str, *, skips_md5: bool
) -> None:
    world = create_stack(3, SnapshotKeyArn=key)
    commands: list[str] = []
    send_command = SimulatedStack.send_command

    def record_and_send(self: SimulatedStack, identity: Identity, text: str) -> None:
        commands.append(text)
        send_command(self, identity, text)

    monkeypatch.setattr(SimulatedStack, "send_command", record_and_send)
    restore(world)

    uploads = [text for text in commands if "SEND=" in text]
    assert uploads
    assert all(("NO_MD5" in text.splitlines()) == skips_md5 for text in uploads)
