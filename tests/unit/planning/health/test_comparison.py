"""Test the comparison of the members with the stack's records and with each other."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from etcd_resize.cloudformation.response import build_cluster_attributes
from etcd_resize.errors import Refused
from etcd_resize.model.health.divergence import Divergence
from etcd_resize.model.health.split_brain import choose_reference_probe, list_outsiders, mask_other_clusters
from etcd_resize.model.identity import DesiredMember, Identity
from etcd_resize.model.instance_status import FAILED, READY, InstanceStatus, UploadResult
from etcd_resize.model.membership import SPLIT_PROBLEM, ClusterView, Health, Member, Outsider
from etcd_resize.model.probes.endpoints import Probe
from etcd_resize.model.records import LockRecord, ManagedMember, RecoveryRecord, State
from etcd_resize.planning.health.comparison import Comparison, ComparisonInput, compare_members

CLUSTER_ID = 0xC
SERVING = Health(serving=True, reachable=True, leader=1, revision=40)
DOWN = Health(serving=False)
IDENTITIES = [Identity("etcd", f"etcd-{number}", f"10.0.0.{number}") for number in (1, 2, 3)]
FIRST, SECOND, THIRD = (
    Member(number, identity.name, (identity.peer_url,), (identity.client_url,), health=SERVING)
    for number, identity in enumerate(IDENTITIES, 1)
)
SNAPSHOT = "s3://bucket/etcd/snapshots/20261220T155503Z-r50-etcd-2.db"


def build_view(*members: Member, **fields: Any) -> ClusterView:
    return ClusterView(CLUSTER_ID, members, has_quorum=True, **fields)


STATE = State(
    cluster_id=CLUSTER_ID,
    settled=True,
    members=tuple(ManagedMember(DesiredMember(identity, f"i-{identity.name}")) for identity in IDENTITIES),
    response=tuple(build_cluster_attributes(build_view(FIRST, SECOND, THIRD)).items()),
)


def compare(
    view: ClusterView | None, state: State = STATE, agent: dict[str, Any] | None = None, **fields: Any
) -> Comparison:
    """Compare the members, whose agents all report that they have data, and the fields in ``agent``."""
    status = replace(InstanceStatus(READY, joined=True, upload=UploadResult()), **(agent or {}))
    return compare_members(ComparisonInput(state, view, dict.fromkeys(IDENTITIES, status), **fields))


def list_kinds(comparison: Comparison) -> dict[str, str]:
    return {divergence.member: divergence.kind for divergence in comparison.divergences}


@pytest.mark.parametrize(
    "members", [(FIRST, SECOND, THIRD), (FIRST, SECOND, replace(THIRD, health=DOWN)), (FIRST, SECOND)]
)
def test_healthy_dead_and_removed_members_do_not_differ(members: tuple[Member, ...]) -> None:
    assert compare(build_view(*members), agent={"database_revision": 40}) == Comparison()


def test_member_is_ahead_only_if_the_cluster_has_not_caught_up_when_asked_again() -> None:
    view, agent = build_view(FIRST, SECOND, replace(THIRD, health=DOWN)), {"database_revision": 45}

    assert list_kinds(compare(view, agent=agent, later_revision=44)) == {"etcd-3": "ahead"}
    assert list_kinds(compare(view, agent=agent, later_revision=45)) == {}


def test_divergence_lasts_until_the_member_serves_or_its_data_is_gone() -> None:
    view = build_view(FIRST, SECOND, replace(THIRD, health=DOWN))
    earlier = compare(view, agent={"database_revision": 45}).divergences

    assert compare(view, earlier=earlier, later_revision=99).divergences == earlier
    assert compare(None, earlier=earlier).divergences == earlier
    assert not compare(build_view(FIRST, SECOND, THIRD), earlier=earlier).divergences
    assert not compare(view, agent={"data_lost": True}, earlier=earlier).divergences
    assert not compare(view, earlier=earlier, terminated_instances={"i-etcd-3"}).divergences


def test_forced_member_is_recognized_after_it_has_added_members() -> None:
    added = Member(8, "other", ("http://10.0.0.8:2380",), health=SERVING)

    comparison = compare(build_view(FIRST, replace(SECOND, id=9), added))

    assert list_kinds(comparison) == {"etcd-3": "dropped"}
    assert [warning.text.partition(",")[0] for warning in comparison.warnings] == [
        "etcd-2 has the member ID 9 instead of 2"
    ]


def test_members_that_the_stack_is_removing_were_not_forced_out() -> None:
    changing = replace(STATE, settled=False, lock=LockRecord(started_at=20.0))
    recovered = replace(changing, recovery=RecoveryRecord(1, last_heartbeat=30.0))

    assert list_kinds(compare(build_view(FIRST), changing)) == {}
    assert list_kinds(compare(build_view(FIRST), recovered)) == {"etcd-2": "dropped", "etcd-3": "dropped"}


@pytest.mark.parametrize(
    "agent", [{"state": FAILED, "upload": None}, {"stopped": True, "revision": 45}, {"joined": False}]
)
def test_data_that_cannot_or_need_not_be_saved_blocks_nothing(agent: dict[str, Any]) -> None:
    assert list_kinds(compare(build_view(FIRST), agent=agent)) == {}


def test_split_member_of_another_owner_or_of_an_earlier_cluster_is_only_reported() -> None:
    outsider = Outsider(IDENTITIES[2].client_url, 0xBAD, 7, has_split=True)
    view = build_view(FIRST, SECOND, replace(THIRD, health=DOWN), outsiders=(outsider,))
    joined = replace(STATE, members=STATE.members[:2])
    recovered = replace(STATE, recovery=RecoveryRecord(1, abandoned_addresses=("10.0.0.3",)))

    for state in (joined, recovered):
        comparison = compare(view, state)
        assert not comparison.divergences
        assert [(problem.member, problem.command) for problem in comparison.problems] == [("etcd-3", "")]


def test_cluster_behind_its_snapshot_has_lost_writes_unless_a_recovery_discarded_them() -> None:
    view = build_view(FIRST, SECOND, THIRD)
    recovered = replace(STATE, recovery=RecoveryRecord(1, started_at=2e9))

    (warning,) = compare(view, newest_snapshot=SNAPSHOT).warnings

    assert "revision 40, but the newest snapshot already had revision 50" in warning.text
    assert not compare(view, recovered, newest_snapshot=SNAPSHOT).warnings


def build_probe(member: Member, leader: int, *listed: Member) -> Probe:
    health = replace(SERVING, leader=leader)
    return Probe(CLUSTER_ID, member.id, is_learner=False, health=health, members=listed, errors=())


def test_member_that_serves_alone_with_the_same_ids_has_split_off() -> None:
    probes = {
        "alone": build_probe(FIRST, 1, FIRST),
        "second": build_probe(SECOND, 2, FIRST, SECOND, THIRD),
        "third": build_probe(THIRD, 2, FIRST, SECOND, THIRD),
    }
    with pytest.raises(Refused, match="different clusters"):
        choose_reference_probe(probes, probes)

    for reference in (
        choose_reference_probe(probes, probes, CLUSTER_ID),
        choose_reference_probe(probes, ["third"]),
    ):
        assert mask_other_clusters(probes, reference) == probes | {"alone": SPLIT_PROBLEM}
        assert list_outsiders(probes, reference, (FIRST, SECOND, THIRD)) == (
            Outsider("alone", CLUSTER_ID, 40, has_split=True),
        )


def test_election_or_removal_between_two_probes_is_no_split() -> None:
    before = build_probe(THIRD, 1, FIRST, SECOND, THIRD)

    for after in (build_probe(SECOND, 2, FIRST, SECOND, THIRD), build_probe(SECOND, 1, FIRST, SECOND)):
        probes = {"before": before, "after": after}
        assert mask_other_clusters(probes, choose_reference_probe(probes, probes)) == probes


@pytest.mark.parametrize(("revision", "snapshot"), [(45, SNAPSHOT), (46, "")])
def test_saved_member_must_be_saved_again_if_it_has_taken_writes_since(revision: int, snapshot: str) -> None:
    saved = Divergence("etcd-3", "i-etcd-3", "ahead", revision=45, cluster_revision=40, snapshot=SNAPSHOT)
    view = build_view(FIRST, SECOND, replace(THIRD, health=DOWN))
    (divergence,) = compare(view, agent={"database_revision": revision}, earlier=(saved,)).divergences
    assert (divergence.revision, divergence.snapshot) == (revision, snapshot)
