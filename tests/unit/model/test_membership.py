"""Test which of a member's client URLs the functions use, and when a member counts as healthy."""

from __future__ import annotations

from dataclasses import replace

import pytest

from etcd_resize.model.formats.serialization import from_dict, to_dict
from etcd_resize.model.health.report import ReportedMember
from etcd_resize.model.membership import ClusterView, Health, Member, ProbeFailure
from etcd_resize.model.probes.endpoints import (
    Probe,
    build_cluster_view,
    omit_advertised_name,
    select_newest_member_list,
)

ADDRESS_URL, NAME_URL = "https://10.0.0.2:2379", "https://etcd.internal:2379"


@pytest.mark.parametrize(
    ("advertised", "own_addresses", "expected"),
    [
        pytest.param((ADDRESS_URL, NAME_URL), ["10.0.0.2"], (ADDRESS_URL,), id="own"),
        pytest.param(
            ("https://0.example:2379", ADDRESS_URL), ["10.0.0.2"], (ADDRESS_URL,), id="sorted first"
        ),
        pytest.param((ADDRESS_URL, NAME_URL), ["10.0.0.3"], (ADDRESS_URL, NAME_URL), id="foreign"),
        pytest.param((ADDRESS_URL, NAME_URL), [], (ADDRESS_URL, NAME_URL), id="before the first join"),
        pytest.param((ADDRESS_URL, NAME_URL), None, (ADDRESS_URL,), id="older caller"),
        pytest.param((NAME_URL,), None, (NAME_URL,), id="only a name"),
        pytest.param((), ["10.0.0.2"], (), id="unstarted"),
    ],
)
def test_only_the_stacks_members_lose_their_name(
    advertised: tuple[str, ...], own_addresses: list[str] | None, expected: tuple[str, ...]
) -> None:
    member = Member(1, "etcd-1", ("https://10.0.0.2:2380",), advertised)
    assert omit_advertised_name(member, own_addresses).client_urls == expected


@pytest.mark.parametrize(
    ("is_listed_as_learner", "acts_as_learner", "is_serving", "has_quorum"),
    [
        pytest.param(True, True, True, False, id="learner"),
        pytest.param(False, True, False, False, id="promotion not applied"),
        pytest.param(False, False, True, True, id="voter"),
    ],
)
def test_promoted_member_is_healthy_only_when_it_acts_as_a_voter(
    *, is_listed_as_learner: bool, acts_as_learner: bool, is_serving: bool, has_quorum: bool
) -> None:
    """A learner is not asked for a linearizable read, so its answer does not prove a quorum."""
    silent = Member(1, "etcd-1", ("https://10.0.0.1:2380",))
    member = Member(2, "etcd-2", ("https://10.0.0.2:2380",), (ADDRESS_URL,), is_learner=is_listed_as_learner)
    probe = Probe(7, 2, acts_as_learner, Health(serving=True, reachable=True, leader=1), (), ())
    view = build_cluster_view((silent, member), {ADDRESS_URL: probe})
    health = view.members[1].health
    assert (health.serving, not health.problem, view.has_quorum) == (is_serving, is_serving, has_quorum)
    assert health.reachable


@pytest.mark.parametrize(
    ("problem", "failure"),
    [
        ("", None),
        ("no answer in time", ProbeFailure.TIMEOUT),
        ("its address answers for another cluster", ProbeFailure.SPLIT),
        ("TLS: the member does not accept the function's certificate", ProbeFailure.TLS),
        (
            "its data is gone, so etcd does not start: mount the volume again, or replace the member",
            ProbeFailure.DATA_GONE,
        ),
        ("a problem of a later release", ProbeFailure.OTHER),
    ],
)
def test_problem_that_a_release_sends_keeps_its_meaning(problem: str, failure: ProbeFailure | None) -> None:
    assert from_dict(Health, {"serving": False, "problem": problem}).failure is failure
    assert from_dict(ReportedMember, {"problem": problem}).failure is failure


# The fake gateway builds its views without probes, so the scenarios do not cover the following rules.

MEMBERS = tuple(Member(number, f"etcd-{number}", (), (f"https://10.0.0.{number}:2379",)) for number in (1, 2))


def build_voter_probe(members: tuple[Member, ...], *, is_serving: bool = True, raft_index: int = 10) -> Probe:
    health = Health(serving=is_serving, reachable=True, raft_index=raft_index)
    return Probe(7, 1, is_learner=False, health=health, members=members, errors=())


@pytest.mark.parametrize(
    "outdated",
    [
        pytest.param(
            build_voter_probe(MEMBERS[:1], is_serving=False, raft_index=11), id="no linearizable read"
        ),
        pytest.param(build_voter_probe(MEMBERS[:1], raft_index=9), id="lower index"),
    ],
)
def test_outdated_member_list_does_not_hide_a_voter(outdated: Probe) -> None:
    """The instance of a member that seems to have left would lose its protection."""
    assert select_newest_member_list({"first": outdated, "second": build_voter_probe(MEMBERS)}) == MEMBERS


def test_member_is_not_healthy_if_another_one_answers_at_its_url() -> None:
    view = build_cluster_view(
        MEMBERS, {member.client_urls[0]: build_voter_probe(MEMBERS) for member in MEMBERS}
    )
    assert [member.health.serving for member in view.members] == [True, False]


def test_alarm_that_only_one_member_reports_is_in_the_view() -> None:
    first = build_voter_probe(MEMBERS)
    second = replace(first, member_id=2, errors=("memberID:2 alarm:CORRUPT",))
    view = build_cluster_view(MEMBERS, {"first": first, "second": second})
    assert [view.is_named_corrupt(member) for member in view.members] == [False, True]


@pytest.mark.parametrize(
    ("text", "kind", "member_id"),
    [
        ("NOSPACE on etcd-2 (8e9e05c52164694d)", "NOSPACE", 0x8E9E05C52164694D),
        ("NOSPACE on 8e9e05c52164694d", "NOSPACE", 0x8E9E05C52164694D),
        ("NOSPACE on 'CORRUPT on (abc)' (1f)", "NOSPACE", 0x1F),
        ("CORRUPT on an unknown member", "CORRUPT", 0),
    ],
)
def test_alarm_is_read_and_sent_as_the_string_of_earlier_releases(
    text: str, kind: str, member_id: int
) -> None:
    view = from_dict(ClusterView, {"cluster_id": 1, "members": [], "has_quorum": True, "alarms": [text]})
    assert [(alarm.kind, alarm.member_id) for alarm in view.alarms] == [(kind, member_id)]
    assert to_dict(view)["alarms"] == [text]
