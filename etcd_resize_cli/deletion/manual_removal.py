"""Tell the user how to remove the stack's members from a joined cluster with etcdctl. This module does no I/O."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from etcd_resize.model.aws.instances import MemberInstance
from etcd_resize.model.formats.text import format_command
from etcd_resize.model.records import State
from etcd_resize.model.urls import PEER_PORT, build_client_url
from etcd_resize.planning.health.assessment import Quorum
from etcd_resize.planning.network.advertised_urls import select_remote_urls
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.deletion.forecast import DeletionForecast

COST_OF_REMAINING_VOTERS = (
    "A member that has not been removed still counts as a voter,"
    " which can cost a joined cluster its quorum for good."
)
_INSTRUCTION = "Move the clients to the other members, and remove the stack's members. Do not skip this step"
_RETRY_ADVICE = "If a removal fails, wait ten seconds, and repeat it"


def build_removal_step(
    stack: Stack, forecast: DeletionForecast, state: State | None, instances: Sequence[MemberInstance]
) -> tuple[str, list[str]] | None:
    """Return the text and the commands of the removal, or None if it is known to be unnecessary or impossible.

    ``instances`` are those that the stack still has. An earlier step starts the stopped ones.
    """
    assessment = forecast.assessment
    departure = forecast.departure
    if not stack.parameters.existing_endpoints:
        return None
    if not assessment.report.members:
        return _build_step_without_member_list(stack, state, instances)

    others = [voter for voter in assessment.voters if not voter.is_own]
    if not (departure and departure.leaving and others):
        return None

    if departure.is_safe:
        endpoints = _select_endpoints(voter.reported.endpoint for voter in others if voter.is_serving)
        removals = (format_command("etcdctl", "member", "remove", member.id) for member in departure.leaving)
        return f"{_INSTRUCTION}. {_RETRY_ADVICE}:", [endpoints, *removals]

    if assessment.quorum == Quorum.LOST and not any(instance.is_stopped for instance in instances):
        return None
    return _build_step_without_member_list(stack, state, instances)


def _build_step_without_member_list(
    stack: Stack, state: State | None, instances: Sequence[MemberInstance]
) -> tuple[str, list[str]] | None:
    """Return a step that looks the IDs of the members up, because no quorum has been observed."""
    alive = [instance.address for instance in instances]
    # The members whose instances are gone leave first, which makes the quorum smaller without taking a vote from it.
    if not (addresses := sorted(sorted(state.addresses) if state else alive, key=alive.__contains__)):
        return None

    others = (
        select_remote_urls(state.external_endpoints if state else ())
        or stack.parameters.existing_endpoints.replace(",", " ").split()
    )
    own = [build_client_url(address, tls=stack.parameters.has_tls) for address in alive]

    text = (
        f"{_INSTRUCTION}, unless the list shows no other members, or the cluster has lost its quorum for good. Unless"
        " a majority of the other members is healthy, first repair or remove the unhealthy ones. Leave out an address"
        f" that the list lacks. {_RETRY_ADVICE}:"
    )
    lookups = (
        f"etcdctl member list | grep -F //{address}:{PEER_PORT} | cut -d, -f1" for address in addresses
    )
    return text, [
        _select_endpoints([*own, *others]),
        "etcdctl --dial-timeout=3m --command-timeout=3m member list",
        _select_endpoints(others),
        *(f'etcdctl member remove "$({lookup})"' for lookup in lookups),
    ]


def _select_endpoints(urls: Iterable[str]) -> str:
    return f"export ETCDCTL_ENDPOINTS={format_command(','.join(urls))}"
