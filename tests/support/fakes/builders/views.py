"""Build the views and the assessments of clusters from one word for each member, for the tests of decisions."""

from __future__ import annotations

from etcd_resize.model.identity import DesiredMember, Identity
from etcd_resize.model.membership import SPLIT_PROBLEM, ClusterView, Health, Member
from etcd_resize.model.probes.peer_links import PeerLinks
from etcd_resize.planning.health.assessment import AssessedMember, Assessment, assess_view

HEALTH_BY_CONDITION = {
    "serving": Health(serving=True, reachable=True, leader=1),
    "serving-without-leader": Health(serving=True, reachable=True),
    "slow": Health(serving=False, reachable=True, leader=1),
    "leaderless": Health(serving=False, reachable=True),
    "unseen": Health(serving=False),
    "down": Health(serving=False, problem=SPLIT_PROBLEM),
}


def describe_member(number: int) -> DesiredMember:
    """Return the member ``etcd-<number>`` with its address and its instance ``i-<number>``."""
    return DesiredMember(Identity("etcd", f"etcd-{number}", f"10.0.0.{number}"), f"i-{number}")


def build_view(conditions: str, cuts: str | None = None, learners: str = "") -> ClusterView:
    """Build a cluster that has one voter for each word in ``conditions``. The first voter is the leader.

    ``cuts`` lists the broken links, such as ``2-3``. Without it, the links are unknown.
    """
    ids = tuple(str(number) for number, _ in enumerate(conditions.split(), 1))
    identities = [describe_member(number).identity for number in range(10)]
    members = tuple(
        Member(
            number,
            identities[number].name,
            (identities[number].peer_url,),
            (identities[number].client_url,),
            is_learner=number > len(ids),
            health=HEALTH_BY_CONDITION[condition],
        )
        for number, condition in enumerate(f"{conditions} {learners}".split(), 1)
    )
    links = (
        None if cuts is None else PeerLinks(ids, ids, broken=tuple((cut[0], cut[2]) for cut in cuts.split()))
    )
    return ClusterView(7, members, has_quorum="serving" in conditions, links=links)


def assess_voters(conditions: str, cuts: str | None = None, learners: str = "") -> Assessment:
    """Assess the cluster that ``build_view`` builds."""
    return assess_view(build_view(conditions, cuts, learners))


def select_members(assessment: Assessment, numbers: str) -> list[AssessedMember]:
    return [assessment.members[int(number) - 1] for number in numbers.split()]
