"""Sort the probes of endpoints that do not all belong to one cluster, so that one of them cannot hide the others.

The cluster ID does not identify a cluster. A member keeps it if it is started with ``--force-new-cluster``, and derives
it again if it bootstraps without its data.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from etcd_resize.errors import Problem, Refused
from etcd_resize.model.membership import SPLIT_PROBLEM, Member, Outsider, format_hex_id
from etcd_resize.model.probes.endpoints import Probe


def are_in_different_clusters(first: Probe, second: Probe) -> bool:
    """Return whether two probes prove that their endpoints belong to different clusters.

    With the same cluster ID, both must have served a linearizable read, because any other member list may be outdated.
    """
    if first.cluster_id != second.cluster_id:
        return True
    return (
        _is_serving_voter(first)
        and _is_serving_voter(second)
        and first.health.leader != second.health.leader
        and not (_lists_member(first, second.member_id) and _lists_member(second, first.member_id))
    )


def _is_serving_voter(probe: Probe) -> bool:
    return probe.health.serving and not probe.is_learner


def _lists_member(probe: Probe, member_id: int) -> bool:
    return any(member.id == member_id for member in probe.members)


def choose_reference_probe(
    probes: Mapping[str, Probe | str], seed_urls: Collection[str], cluster_id: int = 0
) -> Probe | None:
    """Return a probe of the cluster that a view should describe, or None if no endpoint has responded.

    The endpoints in ``seed_urls`` decide, unless none of them has responded. If they belong to different clusters,
    the largest one with the expected ``cluster_id`` is preferred. Without that ID, this raises Refused.
    """
    responses = {url: probe for url, probe in probes.items() if isinstance(probe, Probe)}
    candidates = {url: probe for url, probe in responses.items() if url in seed_urls} or responses

    def rank(probe: Probe) -> tuple[bool, bool, int, int]:
        allies = sum(not are_in_different_clusters(probe, other) for other in responses.values())
        return probe.cluster_id == cluster_id, _is_serving_voter(probe), allies, len(probe.members)

    if not candidates:
        return None
    reference_url, reference = max(candidates.items(), key=lambda item: rank(item[1]))
    rivals = {url: probe for url, probe in candidates.items() if are_in_different_clusters(reference, probe)}
    if rivals and not cluster_id:
        details = ", ".join(
            f"{url} to {format_hex_id(probe.cluster_id)}"
            for url, probe in {reference_url: reference, **rivals}.items()
        )
        remedy = "run etcd-resize status. To join a cluster, set ExistingEndpoints to those of one cluster"
        raise Refused.from_problem(
            Problem("split", f"the endpoints belong to different clusters: {details}", remedy)
        )
    return reference


def mask_other_clusters(probes: Mapping[str, Probe | str], reference: Probe | None) -> dict[str, Probe | str]:
    """Return the probes, with a reason in place of each one that is not from the cluster of ``reference``."""
    return {
        url: SPLIT_PROBLEM
        if reference and isinstance(probe, Probe) and are_in_different_clusters(reference, probe)
        else probe
        for url, probe in probes.items()
    }


def list_outsiders(
    probes: Mapping[str, Probe | str], reference: Probe | None, members: Collection[Member]
) -> tuple[Outsider, ...]:
    """Return the endpoints that have responded, but not as one of these members of the cluster of ``reference``."""
    masked = mask_other_clusters(probes, reference)
    member_ids = {member.id for member in members}
    return tuple(
        Outsider(url, probe.cluster_id, probe.health.revision, has_split=masked[url] is not probe)
        for url, probe in probes.items()
        if isinstance(probe, Probe) and (masked[url] is not probe or probe.member_id not in member_ids)
    )
