"""Test the writer and the observer on real etcd, while members are killed, paused or stopped."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack

import pytest

from playground.host.waiting import wait_until
from playground.load.connections import Connections
from playground.load.observer import Observer
from playground.load.writer import KeySequence, Writer, WriterTiming, count_keys_per_member, find_lost_writes
from tests.support.processes.etcd import UnmanagedCluster

pytestmark = pytest.mark.integration

StartCluster = Callable[..., tuple[UnmanagedCluster, Observer, Writer]]


@pytest.fixture
def begin(hand_made: Callable[[int], UnmanagedCluster], connections: Connections) -> Iterator[StartCluster]:
    """Yield a function that starts a cluster of ``size`` members, an observer and a writer.

    The writer writes to the members that the observer sees, until the test ends.
    """
    with ExitStack() as cleanup:

        def start_cluster(
            size: int, timing: WriterTiming | None = None
        ) -> tuple[UnmanagedCluster, Observer, Writer]:
            cluster = hand_made(size)
            observer = Observer(lambda: cluster.endpoints, poll_interval=0.1)
            cleanup.callback(observer.stop)
            observer.poll_cluster()
            observer.start()
            writer = Writer(
                connections,
                observer.get_write_endpoints,
                KeySequence("test"),
                timing=timing or WriterTiming(),
            )
            cleanup.callback(writer.stop)
            writer.start()
            return cluster, observer, writer

        yield start_cluster


def wait_for_more_writes(writer: Writer, writes: int) -> None:
    """Wait until ``writes`` more writes are acknowledged."""
    expected = writer.ledger.compute_statistics().acked + writes
    wait_until(lambda: writer.ledger.compute_statistics().acked >= expected, f"{writes} more writes")


def test_every_acknowledged_key_is_stored(begin: StartCluster, connections: Connections) -> None:
    cluster, _, writer = begin(3)
    wait_for_more_writes(writer, 300)
    writer.stop()
    figures, numbers = writer.ledger.compute_statistics(), writer.ledger.acked_numbers
    assert (figures.failed, figures.retried) == (0, 0)
    assert 0 < figures.p50_ms <= figures.p99_ms <= figures.max_ms
    assert find_lost_writes(connections, cluster.endpoints, writer.keys, numbers) == []
    assert count_keys_per_member(connections, cluster.endpoints, writer.keys) == dict.fromkeys(
        cluster.endpoints, len(numbers)
    )


def test_externally_deleted_or_changed_key_counts_as_lost(
    begin: StartCluster, connections: Connections
) -> None:
    cluster, _, writer = begin(1)
    wait_for_more_writes(writer, 50)
    writer.stop()
    client = connections._get_or_create_client(cluster.endpoints[0])
    client.delete(writer.keys.build_key(7))
    client.put(writer.keys.build_key(9), b"of someone else")
    assert find_lost_writes(connections, cluster.endpoints, writer.keys, writer.ledger.acked_numbers) == [
        7,
        9,
    ]


@pytest.mark.long
def test_no_write_fails_when_the_leader_is_killed(begin: StartCluster, connections: Connections) -> None:
    cluster, observer, writer = begin(3)
    wait_for_more_writes(writer, 50)
    leader = observer.poll_cluster().leader
    assert leader is not None
    removed = cluster.get_member(leader.name)
    removed.kill()
    wait_until(lambda: len(observer.get_write_endpoints()) == 2, "the observer misses the killed member")
    wait_for_more_writes(writer, 100)
    writer.stop()
    assert writer.ledger.failures == []
    assert writer.ledger.retried > 0
    assert removed.client_url not in observer.get_write_endpoints()
    assert (
        find_lost_writes(
            connections, observer.get_write_endpoints(), writer.keys, writer.ledger.acked_numbers
        )
        == []
    )


@pytest.mark.long
def test_no_write_fails_while_one_of_three_is_paused(begin: StartCluster) -> None:
    cluster, observer, writer = begin(3)
    wait_for_more_writes(writer, 50)
    leader = observer.poll_cluster().leader
    assert leader is not None
    follower = next(member for member in cluster.members if member.name != leader.name)
    follower.pause()
    wait_until(lambda: writer.ledger.retried > 0, "another endpoint takes a write over")
    wait_for_more_writes(writer, 100)
    follower.resume()
    wait_until(lambda: len(observer.get_write_endpoints()) == 3, "the paused member is seen again")
    wait_for_more_writes(writer, 100)
    assert writer.ledger.failures == []
    assert any("DEADLINE_EXCEEDED" in error for error in writer.ledger.errors)


@pytest.mark.long
def test_write_fails_if_all_members_are_down_for_longer_than_the_timeout(begin: StartCluster) -> None:
    cluster, observer, writer = begin(1, WriterTiming(attempt_timeout=0.2, total_timeout=0.5))
    wait_for_more_writes(writer, 20)
    cluster.stop()
    wait_until(lambda: len(writer.ledger.failures) >= 2, "two failed writes")
    view = observer.poll_cluster_until(lambda observed: not observed.has_quorum, 5)
    assert [member.name for member in view.members] == ["m1"], "the last known members stay in sight"
    assert not view.members[0].health.serving
