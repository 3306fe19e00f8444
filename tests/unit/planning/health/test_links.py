"""Test which conclusions are drawn from the members' lists of connected peers."""

from __future__ import annotations

import pytest

from etcd_resize.model.formats.serialization import from_dict, to_dict
from etcd_resize.model.membership import ClusterView, Health, Member
from etcd_resize.model.probes.member_metrics import MemberMetrics
from etcd_resize.model.probes.peer_links import PeerLinks
from etcd_resize.planning.health.links import (
    add_stalled_connections,
    build_links_from_metrics,
    mark_silent_peers,
)


def build_links(size: int, broken: str = "", down: str = "", unmeasured: str = "") -> PeerLinks:
    """Build the links of members with the IDs 1, 2 and so on. In ``broken``, "12" means that 1 does not see 2."""
    names = {str(number): f"etcd-{number}" for number in range(1, size + 1)}
    responding = [member for member in names if member not in down]
    metrics = [
        MemberMetrics(member, tuple(peer for peer in responding if member + peer not in broken.split()))
        for member in responding
        if member not in unmeasured
    ]
    return build_links_from_metrics(names, responding, metrics)


@pytest.mark.parametrize(
    ("size", "broken", "text"),
    [
        (3, "", ""),
        (3, "23 32", "etcd-2 and etcd-3 cannot reach each other"),
        (3, "13 31 23 32", "etcd-3 is cut off from etcd-1 and etcd-2"),
        (3, "12 21 13 31 23 32", "etcd-1, etcd-2 and etcd-3 cannot reach each other"),
        (3, "21 31", "etcd-2 and etcd-3 cannot connect to etcd-1"),
        (5, "12 21 45", "etcd-1 and etcd-2 cannot reach each other; etcd-4 cannot connect to etcd-5"),
    ],
)
def test_each_broken_link_is_named_once(size: int, broken: str, text: str) -> None:
    assert build_links(size, broken).describe_broken_links() == text


def test_member_that_is_down_is_no_evidence_against_the_network() -> None:
    links = build_links(3, down="23")
    assert (links.broken, links.is_partitioned()) == ((), False)


def test_only_the_member_between_two_separated_members_is_indispensable() -> None:
    links = build_links(3, "23 32")
    assert [links.can_form_quorum(without=[member]) for member in "123"] == [False, True, True]
    assert not links.is_partitioned()


def test_majority_that_responds_without_links_is_partitioned() -> None:
    assert build_links(3, "12 21", down="3").is_partitioned()
    assert not build_links(3, "13 31 23 32").is_partitioned()


def test_missing_metrics_are_unknown_and_not_a_broken_link() -> None:
    links = build_links(3, unmeasured="12")
    assert (links.unmeasured, links.broken) == (("1", "2"), ())


def test_links_survive_serialization() -> None:
    links = build_links(3, "23 32")
    assert from_dict(PeerLinks, to_dict(links)) == links


@pytest.mark.parametrize(
    ("received", "silent"),
    [
        ({"0": 10, "1": 10}, ("1", "2")),
        ({"0": 30, "1": 10}, ("1",)),
        ({"0": 30, "1": 90}, ()),
        ({}, ()),
    ],
)
def test_dropped_packets_show_in_the_received_bytes_although_etcd_lists_the_peers_as_connected(
    received: dict[str, int], silent: tuple[str, ...]
) -> None:
    members = tuple(
        Member(number, f"etcd-{number}", (), health=Health(serving=number != 3, leader=1))
        for number in (1, 2, 3)
    )
    earlier = MemberMetrics("3", ("1", "2"), received_bytes={"0": 10, "1": 10} if received else {})
    later = MemberMetrics("3", ("1", "2"), received_bytes=received)
    marked = mark_silent_peers(earlier, later, ClusterView(1, members, has_quorum=True))
    peers = MemberMetrics("1", ("2", "3")), MemberMetrics("2", ("1", "3"))
    links = build_links_from_metrics(dict.fromkeys("123", ""), "123", [marked, *peers])
    assert set(links.broken) == {link for peer in silent for link in ((peer, "3"), ("3", peer))}


@pytest.mark.parametrize(
    ("stalled", "recently_started", "text"),
    [
        ({("2", "3"), ("3", "2")}, "123", "etcd-2 and etcd-3 cannot reach each other"),
        ({("3", "1"), ("3", "2")}, "", "etcd-1 and etcd-2 cannot connect to etcd-3"),
        ({("1", "3"), ("2", "3")}, "3", ""),
    ],
)
def test_stalled_connection_is_a_broken_link_unless_it_may_be_left_from_a_restart(
    stalled: set[tuple[str, str]], recently_started: str, text: str
) -> None:
    assert add_stalled_connections(build_links(3), stalled, recently_started).describe_broken_links() == text


@pytest.mark.parametrize(("broken", "responding"), [("13 23", ("1", "2")), ("13", ("1", "2", "3"))])
def test_member_that_is_missing_from_the_last_reading_has_no_broken_links(
    broken: str, responding: tuple[str, ...]
) -> None:
    links = build_links(3, broken, unmeasured="3")
    assert (links.responding, links.broken) == (responding, ())
