"""Test that the snapshot of a full database is restored in its own stack, and that ``status`` leads to writes."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest

from etcd_resize.errors import Refused
from etcd_resize.etcd.client import EtcdClient
from playground.client.advice import follow_advice
from playground.client.local import Playground
from playground.host.waiting import wait_until
from playground.load.world import World
from tests.support.checkout.doc_shell import DocShell
from tests.support.stacks.cluster_keys import put_key, read_test_keys
from tests.support.stacks.instances import terminate_members
from tests.support.stacks.on_call import LARGE_VALUE, QUOTA_BYTES

pytestmark = pytest.mark.stack

MAX_ADVISED_COMMANDS = 4
MAX_QUESTIONS = 3
MAX_LARGE_WRITES = 2 * QUOTA_BYTES // len(LARGE_VALUE)
WRITE_OVERHEAD_BYTES = 512


def exceed_quota(gateway: EtcdClient) -> None:
    """Make the nearly full database of each member larger than the quota.

    A member rejects a write that is larger than its own remaining room, and the sizes of the files differ.
    """
    for _ in range(MAX_LARGE_WRITES):
        member = min(gateway.observe_cluster().voters, key=lambda voter: voter.health.db_size)
        room = QUOTA_BYTES - member.health.db_size
        if room < 0:
            return

        gateway.disarm()
        with suppress(Refused):
            value = LARGE_VALUE[: max(room - WRITE_OVERHEAD_BYTES, 1)]
            gateway.measure_write_latency(member, "/full/rest", value)
    pytest.fail("the database stays below its quota")


def try_disarm(gateway: EtcdClient) -> bool:
    """Disarm the alarms, and return whether none is left. A member can raise its alarm late."""
    gateway.disarm()
    return not gateway.observe_cluster().alarms


def create_full_cluster(world: World, desk: DocShell, *, key_count: int, has_alarm: bool) -> str:
    """Fill three members by writing ``key_count`` keys in turn, and return a snapshot that lacks ``k-late``."""
    world.resize(3, QuotaBackendBytes=str(QUOTA_BYTES))
    put_key(world, b"k-early")
    (early_snapshot,) = desk.run_commands(["etcd-resize snapshot"]).split()
    put_key(world, b"k-late")

    with world.connect() as gateway:
        member = gateway.observe_cluster().voters[0]
        with suppress(Refused):
            for number in range(MAX_LARGE_WRITES):
                gateway.measure_write_latency(member, f"/full/{number % key_count}", LARGE_VALUE)
        exceed_quota(gateway)

        with pytest.raises(Refused, match="database space exceeded"):
            gateway.measure_write_latency(member, "/full/rest", LARGE_VALUE)
        if has_alarm:
            assert gateway.observe_cluster().alarms
        else:
            wait_until(lambda: try_disarm(gateway), "no member raises its alarm again")
    return early_snapshot


def assert_status_leads_to_writes(world: World, desk: DocShell) -> None:
    followed, status = follow_advice(
        lambda: desk.run_commands(["etcd-resize status || true"]),
        lambda line: desk.run_verbatim([f"{line} || true"], answers=MAX_QUESTIONS * f"{world.stack}\n"),
        MAX_ADVISED_COMMANDS,
    )

    assert "is fine: 3 of 3" in status, "\n".join([*(advice.status for advice in followed), status])
    assert not world.wait_for_healthy_voters(3).alarms
    put_key(world, b"k-after")
    assert read_test_keys(world) == {b"k-early", b"k-late", b"k-after"}


@pytest.mark.long
def test_snapshot_of_a_full_database_is_restored_in_its_own_stack(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    world = new_world(playground, "refilled")
    desk = DocShell(world, tmp_path)
    create_full_cluster(world, desk, key_count=1, has_alarm=True)
    (snapshot,) = desk.run_commands(["etcd-resize snapshot"]).split()

    desk.run_commands([f"etcd-resize restore {snapshot} --yes"])
    assert_status_leads_to_writes(world, desk)


@pytest.mark.long
@pytest.mark.parametrize("has_alarm", [True, False])
def test_restore_over_a_full_database_can_be_undone(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path, *, has_alarm: bool
) -> None:
    world = new_world(playground, "undo-alarm" if has_alarm else "undo-quiet")
    desk = DocShell(world, tmp_path)
    early_snapshot = create_full_cluster(world, desk, key_count=1, has_alarm=has_alarm)

    printed = desk.run_commands([f"etcd-resize restore {early_snapshot} --yes"])
    assert read_test_keys(world) == {b"k-early"}

    (undo_command,) = (
        line.strip() for line in printed.splitlines() if " restore " in line and "/last-" in line
    )
    desk.run_verbatim([undo_command], answers=f"{world.stack}\n")
    assert_status_leads_to_writes(world, desk)


@pytest.mark.long
@pytest.mark.parametrize(
    ("lost", "key_count", "has_alarm"),
    [((1, 2, 3), 1, False), ((1, 2, 3), MAX_LARGE_WRITES, True), ((1, 3), 1, False), ((1, 3), 1, True)],
    ids=[
        "snapshot of history",
        "snapshot of keys with alarm",
        "survivor without alarm",
        "survivor with alarm",
    ],
)
def test_repair_keeps_the_data_of_a_full_database(
    playground: Playground,
    new_world: Callable[[Playground, str], World],
    tmp_path: Path,
    lost: tuple[int, ...],
    key_count: int,
    *,
    has_alarm: bool,
) -> None:
    world = new_world(playground, f"full-{len(lost)}-{int(has_alarm)}")
    desk = DocShell(world, tmp_path)
    create_full_cluster(world, desk, key_count=key_count, has_alarm=has_alarm)
    desk.run_commands(["etcd-resize snapshot"])

    terminate_members(world, list(lost))
    assert_status_leads_to_writes(world, desk)
