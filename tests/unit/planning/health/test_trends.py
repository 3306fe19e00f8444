"""Test what the history concludes from the counters of consecutive health checks."""

from __future__ import annotations

from collections.abc import Mapping

from etcd_resize.model.formats.serialization import from_dict, to_dict
from etcd_resize.model.health.history import HealthHistory
from etcd_resize.model.probes.member_metrics import MemberMetrics
from etcd_resize.model.probes.peer_links import PeerLinks
from etcd_resize.planning.health.trends import count_unstable_members, update_history

MEMBERS = ("1", "2", "3")
ALL_LINKED = PeerLinks(MEMBERS, MEMBERS)


def run_check(
    history: HealthHistory,
    minute: int,
    *,
    cuts: int = 0,
    started_at: Mapping[str, float] | None = None,
    links: PeerLinks = ALL_LINKED,
    cluster_id: int = 7,
) -> HealthHistory:
    """Return the history after a check, by which member 3 has been cut off from the others ``cuts`` times."""
    disconnects = {"1": {"3": cuts}, "2": {"3": cuts}, "3": {"1": cuts, "2": cuts}}
    metrics = [
        MemberMetrics(member, disconnects=disconnects[member], started_at=(started_at or {}).get(member, 0.0))
        for member in links.responding
    ]
    return from_dict(
        HealthHistory, to_dict(update_history(history, 60.0 * minute, cluster_id, links, metrics))
    )


def count_dropouts(history: HealthHistory) -> list[int]:
    return [len(history.members[member].dropouts) for member in MEMBERS]


def test_history_of_a_quiet_cluster_does_not_change() -> None:
    first = run_check(HealthHistory(), 1, cuts=9)
    assert run_check(first, 2, cuts=9, started_at={"1": 1.0}) == first
    assert count_dropouts(first) == [0, 0, 0]


def test_outages_between_two_checks_are_counted_for_the_member_that_was_away() -> None:
    history = HealthHistory()
    for minute in range(4):
        history = run_check(history, minute, cuts=minute)
    assert count_dropouts(history) == [0, 0, 3]
    assert count_unstable_members(history, ALL_LINKED, 180.0) == 1
    assert count_dropouts(run_check(history, 5, cuts=3, cluster_id=8)) == [0, 0, 0], "a restore starts again"


def test_one_long_outage_with_a_restart_counts_once() -> None:
    history = run_check(HealthHistory(), 0)
    for minute in (1, 2, 3):
        history = run_check(history, minute, cuts=1, links=PeerLinks(MEMBERS, ("1", "2")))
    for minute in (4, 5):
        history = run_check(history, minute, cuts=2, started_at={"3": 200.0})
    assert count_dropouts(history) == [0, 0, 1]


def test_restart_between_two_checks_counts_without_any_peer() -> None:
    alone, history = PeerLinks(("1",), ("1",)), HealthHistory()
    for minute in range(4):
        history = run_check(history, minute, started_at={"1": 60.0 * minute}, links=alone)
    assert count_unstable_members(history, alone, 180.0) == 1


def test_only_a_lasting_partition_fires_the_alarm() -> None:
    links, history, unstable = PeerLinks(MEMBERS, MEMBERS, broken=(("2", "3"),)), HealthHistory(), []
    for minute in range(1, 5):
        history = run_check(history, minute, links=links)
        unstable.append(count_unstable_members(history, links, 60.0 * minute))
    assert unstable == [0, 0, 0, 2]
    assert run_check(history, 5).links_broken_since is None


def test_outages_that_close_no_connection_show_in_the_leader_changes() -> None:
    """etcd keeps its connections while packets are dropped, but the member loses its leader each time."""
    history = HealthHistory()
    for minute, changes in enumerate([(4, 4, 4), (5, 5, 5), (5, 5, 6), (6, 6, 9)], 100):
        metrics = [
            MemberMetrics(member, started_at=0.0, leader_changes=count)
            for member, count in zip(MEMBERS, changes, strict=True)
        ]
        history = update_history(history, 60.0 * minute, 7, ALL_LINKED, metrics)
    assert count_dropouts(history) == [0, 0, 3]


def test_slow_fsyncs_of_a_learner_are_counted_but_its_restarts_are_no_dropouts() -> None:
    history = HealthHistory()
    for minute in range(5):
        now = 60.0 * minute
        learner = MemberMetrics("4", started_at=now, slow_fsyncs=2, leader_changes=1)
        history = update_history(history, now, 7, ALL_LINKED, [learner])
    assert sum(count for _, count in history.learners["4"].new_slow_fsyncs) == 10
    assert count_unstable_members(history, ALL_LINKED, now) == 0
    assert "4" not in history.members
