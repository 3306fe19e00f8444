"""Handle ``Custom::EtcdNetworkDefaults``, which remembers the defaults of the release that created the stack."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from functools import partial

from etcd_resize.aws.apis import Stacks
from etcd_resize.aws.route53 import HostedZone
from etcd_resize.aws.vpc import NetworkInterfaces
from etcd_resize.errors import Refused, Unavailable
from etcd_resize.model.aws.stack_description import StackDescription
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize.planning.changes import is_recovery_pending
from etcd_resize.planning.maintenance.check_memory import EARLIER_STACK_MB
from etcd_resize.planning.network import vpc
from etcd_resize.resources.network import SUBNET_DEFAULT, Event, ResourceResponse
from etcd_resize.resources.network.aws_calls import read_states, retry_while_refused

LEGACY_ID_PREFIX = "network/earlier/"
"""The start of the physical ID in a stack that release 0.4 or earlier created. This release creates no such ID, but
CloudFormation stores it for the life of the stack."""
NEW_STACK_ID = "network/new"
"""The physical ID of ``Custom::EtcdNetworkDefaults`` in any other stack."""
CHECK_MEMORY_SEPARATOR = "/check-memory-"
"""If a release after 0.6 created the stack, ``NEW_STACK_ID`` is followed by this separator and by the default of
SnapshotCheckMemory."""
ROLLBACK_STATUSES = {
    StackStatus.UPDATE_ROLLBACK_IN_PROGRESS,
    StackStatus.UPDATE_ROLLBACK_FAILED,
    StackStatus.UPDATE_FAILED,
}
"""The statuses that a stack can show during a rollback. The last two are outdated for a moment after its start."""

logger = logging.getLogger(__name__)


def handle_release_defaults_resource(request: Event) -> ResourceResponse:
    """Return the defaults that depend on which release of etcd-resize created the stack.

    This handles ``Custom::EtcdNetworkDefaults``. The attributes say whether members get public addresses, how much
    memory the snapshot check has, and that the function writes each member's DNS records. The defaults are recorded in
    the physical ID, which never changes.

    With the ID of a stack that release 0.4 or earlier created, members get public addresses if their subnets assign
    them, because that may be their only internet access. An ID without a memory size stands for ``EARLIER_STACK_MB``.

    Raises Refused if another cluster uses the domain, if the members would lack the internet access that a new
    ``BaseUserData`` needs, or if an update moves the stack to a subnet that cannot reach S3.
    """
    properties = request["ResourceProperties"]
    physical_id = request.get("PhysicalResourceId")
    if request["RequestType"] == "Delete":
        return ResourceResponse(physical_id or NEW_STACK_ID)

    if properties["HostedZoneId"] and properties["Domain"] and not properties["ExistingEndpoints"].strip():
        _check_domain_available(
            properties["HostedZoneId"], properties["Domain"], properties["Provider"], is_new=not physical_id
        )
    _check_new_subnets_reach_s3(request)

    # An older stack cannot add this resource, because Settings refuses its update first.
    if not physical_id:
        physical_id = NEW_STACK_ID + CHECK_MEMORY_SEPARATOR + properties["NewSnapshotCheckMemory"]

    is_earlier_stack = physical_id.startswith(LEGACY_ID_PREFIX)
    if not (properties["PublicAddresses"] or is_earlier_stack):
        _check_new_user_data_has_internet_access(request)

    return ResourceResponse(
        physical_id,
        {
            "PublicAddresses": properties["PublicAddresses"]
            or (SUBNET_DEFAULT if is_earlier_stack else "off"),
            "SnapshotCheckMemory": physical_id.partition(CHECK_MEMORY_SEPARATOR)[2] or str(EARLIER_STACK_MB),
            **{f"Names{number}": "function" for number in range(1, len(properties["Markers"]) + 1)},
        },
    )


def _check_domain_available(zone: str, domain: str, provider: str, *, is_new: bool) -> None:
    """Raise Refused if the domain has DNS records of another cluster and none of this cluster.

    The clients of the other cluster would connect to this one. If this cluster has records there too, nothing is
    refused, because the event may be a rollback. The check is skipped if AWS denies the lookup. An outage skips it only
    in an update, which may be a rollback, too.
    """
    interfaces = NetworkInterfaces()
    try:
        members = retry_while_refused(lambda: HostedZone(zone).list_member_names_by_address(domain))
        providers = retry_while_refused(lambda: interfaces.find_provider_function_arns(members))
    except Refused as reason:  # A custom permissions boundary may forbid the call.
        if is_new and isinstance(reason, Unavailable):
            raise reason.with_context("it is unknown whether another cluster uses the domain") from reason
        logger.warning("cannot check whether another cluster uses the domain: %s", reason)
        return

    if providers and provider not in providers:
        names = ", ".join(sorted(members.values()))
        raise Refused(
            f"Domain {domain} has the members of another cluster ({names})",
            "if you have renamed its nested stack, restore the logical ID, or an empty cluster replaces it. Otherwise,"
            " set another Domain",
        )


def _check_new_subnets_reach_s3(request: Event) -> None:
    """Raise Refused if an update adds a subnet that certainly cannot reach S3.

    ``Settings`` gets no event if only ``SubnetIds`` changes. This resource follows the S3 endpoint, and precedes the
    members. A rollback and a recovery are never refused, and the check is skipped if AWS does not answer.
    """
    properties = request["ResourceProperties"]
    stack = request["StackId"]
    before, after = (
        [subnet.strip() for subnet in values.get("SubnetIds", ())]
        for values in (request.get("OldResourceProperties", {}), properties)
    )
    if not before or set(after) <= set(before):
        return

    public = properties["PublicAddresses"] == "on" or (
        not properties["PublicAddresses"] and request["PhysicalResourceId"].startswith(LEGACY_ID_PREFIX)
    )
    interfaces = NetworkInterfaces()
    try:
        tables = interfaces.find_route_tables_without_s3(
            {*before, *after}, stack.split(":")[4], public=public
        )
        # A rollback returns to subnets that still have members, which holds even if the status is outdated.
        in_use = interfaces.find_member_subnets(properties["Provider"], stack)
        problem = vpc.find_subnet_move_problem(
            before, [subnet for subnet in after if subnet not in in_use], tables
        )
        if not problem or _may_be_rollback(Stacks().describe(stack), after):
            return
        if any(map(is_recovery_pending, read_states())):
            return
    except Refused as reason:  # A custom permissions boundary may forbid the lookup of the routes.
        logger.warning("cannot check whether the new subnets reach S3: %s", reason)
        return
    raise Refused.from_problem(problem)


def _may_be_rollback(stack: StackDescription, subnets: Sequence[str]) -> bool:
    """Return whether a move to ``subnets`` may be a rollback, although the stack's description may be outdated.

    A description from before a rollback shows either the failed update with its other subnets, or the stack at rest
    with these ones. For an update, it is the other way round.
    """
    has_subnets = stack.parameters.get("SubnetIds", "").replace(",", " ").split() == list(subnets)
    return stack.status in ROLLBACK_STATUSES or has_subnets != (
        stack.status == StackStatus.UPDATE_IN_PROGRESS
    )


def _check_new_user_data_has_internet_access(request: Event) -> None:
    """Raise Refused if a new ``BaseUserData`` needs the internet, but the members would have no access to it.

    That is the case in a public subnet, which means one that assigns public addresses at launch, because members
    get no public address by default. ``Settings`` decides which document is new, and names none in a rollback or a
    recovery. An update skips the check if AWS does not answer.
    """
    properties = request["ResourceProperties"]
    checked_before = request.get("OldResourceProperties", {}).get("NewUserData")
    if not properties.get("NewUserData") or properties["NewUserData"] == checked_before:
        return
    if not properties["Internet"]:
        return

    is_update = request["RequestType"] == "Update"
    interfaces = NetworkInterfaces()
    try:
        has_public_subnet = any(
            retry_while_refused(partial(interfaces.has_public_ip_on_launch, subnet.strip()))
            for subnet in properties["SubnetIds"]
        )
        if not has_public_subnet:
            return
        if is_update and Stacks().describe(request["StackId"]).status in ROLLBACK_STATUSES:
            return
    except Refused as reason:
        if not is_update:
            raise
        logger.warning("cannot check whether the members have internet access: %s", reason)
        return

    raise Refused(
        f"BaseUserData needs the internet ({properties['Internet']}), and the members have no public address",
        "set PublicAddresses=on, or set SubnetIds to private subnets with a NAT gateway."
        " If the members need no internet access, set PublicAddresses=off",
    )
