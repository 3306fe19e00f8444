"""The Lambda handler of ``NetworkProvider``: the custom resources for the network, which change no cluster.

    Custom::EtcdVpcGuard           refuses to move the stack to another VPC
    Custom::EtcdS3Endpoint         shares the gateway endpoint for S3 of the VPC with other stacks
    Custom::EtcdNames              writes the records of one member into the hosted zone
    Custom::EtcdZone               keeps CloudFormation from deleting a hosted zone before its records are gone
    Custom::EtcdNetworkDefaults    remembers the defaults of the release that created the stack
    Custom::EtcdPublicAddress      gives the network interface of one member a public address, or none

It needs only Python's own library and boto3, so it has no layer.
"""

from __future__ import annotations

import logging
import os
import re
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, TypeAlias
from uuid import uuid4

from etcd_resize.aws import retried
from etcd_resize.aws.apis import Stacks
from etcd_resize.aws.ec2 import Interfaces, S3Endpoints, Zone
from etcd_resize.cloudformation import response
from etcd_resize.cloudformation.request import answerable
from etcd_resize.errors import BUG, EtcdResizeError, Refused
from etcd_resize.planning import vpc
from etcd_resize.planning.check_memory import EARLIER_STACK_MB
from etcd_resize.planning.vpc import Step, plan_release, plan_use

AWAKE = {"awake": True}
"""The event that a schedule sends each day, so that Lambda keeps the function active."""
PATIENCE_SECONDS = 60.0
"""How long EC2 may refuse. New permissions need some seconds, and another stack may change the same endpoint."""
PAUSE_SECONDS = 1.0
"""After each step. EC2 may show a change only later."""
AS_SUBNET = "subnet"
"""Members have a public address if their subnet gives them one."""
EARLIER, NEW = "network/earlier/", "network/new"
"""The ID of ``Custom::EtcdNetworkDefaults``. A stack is ``earlier`` if it had members before it had this resource. The
replacement markers of these members follow."""
CHECK_MEMORY = "/check-memory-"
"""If a release after 0.6 created the stack, ``NEW`` is followed by this and the default of SnapshotCheckMemory."""
NESTED = re.compile(r"Member([1-7])")
"""The nested stack of a member."""

Event: TypeAlias = dict[str, Any]

logger = logging.getLogger(__name__)


@dataclass(frozen=True)
class Answer:
    """What CloudFormation is told of a resource."""

    physical_id: str
    attributes: Mapping[str, str] = field(default_factory=dict)


def handler(event: object, context: Any) -> None:
    """Lambda's entry point. Raises InvalidRequest, and sends no answer, if CloudFormation has not sent the event."""
    if event == AWAKE:
        return
    logger.setLevel(logging.INFO)
    response.check(event, context.invoked_function_arn, local=response.LOCAL in os.environ)
    request = answerable(event)
    problem, answer = "", Answer(request.get("PhysicalResourceId") or "none")
    try:
        answer = HANDLERS[request["ResourceType"]](request)
    except EtcdResizeError as reason:
        problem = str(reason)
        logger.warning("%s", reason.whole)
    except Exception as bug:
        problem = f"the function has a bug ({type(bug).__name__}): {BUG} net"
        logger.exception("a defect of this function")
    # The deletion of a stack must not fail because of something that costs nothing
    failed = bool(problem) and request["RequestType"] != "Delete"
    response.reply(request, context, answer.physical_id, problem, answer.attributes, failed=failed)


def guard_vpc(request: Event) -> Answer:
    """Handle ``Custom::EtcdVpcGuard``, which raises Refused if ``VpcId`` changes.

    The physical ID remembers the VPC. A refused update keeps that ID, so its rollback is accepted.
    """
    properties, current = request["ResourceProperties"], request.get("PhysicalResourceId", "")
    if request["RequestType"] == "Delete":
        return Answer(current)
    requested = properties["VpcId"]
    if request["RequestType"] == "Create":
        current = _find_previous_vpc(request["StackId"], properties["Provider"], requested) or requested
    if problem := vpc.check_vpc_unchanged(current, requested):
        raise Refused.of(problem)
    return Answer(current)


def _find_previous_vpc(stack: str, provider: str, requested: str) -> str | None:
    """Return the VPC of the stack's members if it is not the requested one.

    A stack of release 0.6 or earlier has no guard yet, and the update that adds it may also change ``VpcId``.
    """
    vpcs = patiently(lambda: Interfaces().find_member_vpcs(provider))
    if not vpcs or requested in vpcs:
        return None
    # A new stack has no security group yet. Then these instances were left by a deleted stack of the same name.
    resources = patiently(lambda: Stacks().resources(stack))
    return min(vpcs) if "MemberSecurityGroup" in resources else None


def share_endpoint(request: Event) -> Answer:
    """``Custom::EtcdS3Endpoint``."""
    properties, stack = request["ResourceProperties"], request["StackId"]
    endpoints = S3Endpoints(properties["VpcId"], uuid4().hex)
    if request["RequestType"] == "Delete":
        pursue(endpoints, lambda: plan_release(endpoints.all(), stack, needed=endpoints.are_needed()))
    else:
        tables = frozenset(table.strip() for table in properties["RouteTableIds"])
        pursue(endpoints, lambda: _tagged(plan_use(endpoints.all(), tables, stack), stack))
    return Answer("s3-endpoint")


def _tagged(step: Step | None, stack: str) -> Step | None:
    """A new endpoint also gets the tags of the stack, which a company's policy may demand."""
    if not isinstance(step, vpc.Create):
        return step
    try:
        return replace(step, tags={**Stacks().deployed(stack).tags, **step.tags})
    except Refused as reason:  # a permissions boundary of your own may not allow it
        logger.warning("the endpoint does not get the tags of the stack: %s", reason.whole)
        return step


def remember_defaults(request: Event) -> Answer:
    """``Custom::EtcdNetworkDefaults``. Its ID never changes, so the stack keeps what its first members have.

    Members that release 0.4 or earlier has created keep what their subnets give them, which may be their way to the
    internet. A stack that release 0.6 or earlier has created keeps the memory of its snapshot check.
    """
    properties, previous = request["ResourceProperties"], request.get("PhysicalResourceId")
    if request["RequestType"] == "Delete":
        return Answer(previous or NEW)
    if properties["HostedZoneId"] and properties["Domain"] and not properties["ExistingEndpoints"]:
        _check_domain(properties["HostedZoneId"], properties["Domain"], properties["Provider"])
    markers = properties["Markers"]
    if not previous:
        has_members = patiently(lambda: Interfaces().has_members(properties["Provider"]))
        previous = EARLIER + ",".join(markers) if has_members else NEW
        if previous == NEW and not properties["PublicAddresses"]:
            _check_internet(properties["Internet"], properties["SubnetIds"])
        if previous == NEW and "NewSnapshotCheckMemory" in properties:  # the template of 0.6 lacks it
            previous += CHECK_MEMORY + properties["NewSnapshotCheckMemory"]
    earlier = previous.removeprefix(EARLIER).split(",") if previous.startswith(EARLIER) else []
    existing = _resources_of_members(request["StackId"], earlier) if earlier else {}
    return Answer(
        previous,
        {
            "PublicAddresses": properties["PublicAddresses"] or (AS_SUBNET if earlier else "off"),
            "SnapshotCheckMemory": previous.partition(CHECK_MEMORY)[2] or str(EARLIER_STACK_MB),
            **vpc.writers(markers, existing),
        },
    )


def _check_domain(zone: str, domain: str, provider: str) -> None:
    """Raise Refused if only another cluster has names in the domain: its clients would connect to this one.

    If this cluster has names there, too, nothing is refused, because this may be a rollback.
    """
    interfaces = Interfaces()
    try:
        members = patiently(lambda: Zone(zone).members(domain))
        providers = patiently(lambda: interfaces.providers(members))
    except Refused as reason:  # an earlier service role does not allow it
        logger.warning("whether another cluster has the domain is not known: %s", reason.whole)
        return
    if providers and provider not in providers:
        names = ", ".join(sorted(members.values()))
        raise Refused(f"Domain {domain} has the members of another cluster ({names})", "set another Domain")


def _check_internet(need: str, subnets: Sequence[str]) -> None:
    """Raise Refused if BaseUserData needs the internet, and only public addresses would lead there.

    ``need``: what needs it, empty for nothing. Until release 0.4, members had the public addresses of their subnets.
    """
    interfaces = Interfaces()
    if need and any(patiently(partial(interfaces.maps_public, subnet)) for subnet in subnets):
        raise Refused(
            f"BaseUserData needs the internet ({need}), and the members have no public address",
            "set PublicAddresses=on,"
            " or set SubnetIds to private subnets with a NAT gateway. If the members can do without, set"
            " PublicAddresses=off",
        )


def _resources_of_members(stack: str, earlier: Sequence[str]) -> dict[int, Collection[str]]:
    """The resources of each member's nested stack, by the member's number.

    If CloudFormation does not show them, they are those of the ``earlier`` markers: a rollback must not fail.
    """
    stacks, by_number = Stacks(), dict[int, Collection[str]]()

    def look() -> None:
        for name, physical in stacks.resources(stack).items():
            if nested := NESTED.fullmatch(name):
                by_number[int(nested[1])] = stacks.resources(physical)

    try:
        patiently(look)
    except Refused as reason:
        logger.warning("%s", reason.whole)
        return {number: {vpc.GROUPS[marker]} for number, marker in enumerate(earlier, 1)}
    return by_number


def publish_names(request: Event) -> Answer:
    """``Custom::EtcdNames``. Route 53 refuses changes of a zone at the same moment, and CloudFormation may give up."""
    properties = request["ResourceProperties"]
    zone, domain, name, marker = (properties[key] for key in ("HostedZoneId", "Domain", "Name", "Marker"))
    records = vpc.records(domain, name, properties["Address"], marker, tls=properties["Tls"] == "on")
    change = Zone(zone).remove if request["RequestType"] == "Delete" else Zone(zone).write
    patiently(lambda: change(records))
    return Answer(f"{zone}/{domain}/{name}-{marker}")


def hold_zone(request: Event) -> Answer:
    """``Custom::EtcdZone``. Its ID is that of the hosted zone.

    After a change of ``Domain``, CloudFormation deletes the old zone while the members' stacks still delete their
    records there. It tries only three times. A zone that is left keeps its name from being used in the VPC again.
    """
    if request["RequestType"] != "Delete":
        return Answer(request["ResourceProperties"]["HostedZoneId"])
    zone = request["PhysicalResourceId"]
    try:
        patiently(Zone(zone).check_empty)
    except Refused as reason:  # CloudFormation deletes the zone next, or says why it cannot
        logger.warning("the hosted zone %s may still have names: %s", zone, reason.whole)
    return Answer(zone)


def apply_address(request: Event) -> Answer:
    """``Custom::EtcdPublicAddress``, before the instance is launched, and when the setting changes."""
    properties, before = request["ResourceProperties"], request.get("OldResourceProperties", {})
    interface, enabled = properties["NetworkInterface"], properties["PublicAddresses"]
    answer = Answer(interface, {"PrivateAddress": properties["PrivateAddress"]})
    changed = enabled != before.get("PublicAddresses", AS_SUBNET)
    if request["RequestType"] != "Delete" and (enabled != AS_SUBNET or changed):
        interfaces = Interfaces()
        public = enabled == "on"
        if enabled == AS_SUBNET:
            public = patiently(lambda: interfaces.maps_public(properties["SubnetId"]))
        patiently(lambda: interfaces.make_public(interface, public=public))
    return answer


HANDLERS: Mapping[str, Callable[[Event], Answer]] = {
    "Custom::EtcdVpcGuard": guard_vpc,
    "Custom::EtcdNames": publish_names,
    "Custom::EtcdZone": hold_zone,
    "Custom::EtcdS3Endpoint": share_endpoint,
    "Custom::EtcdNetworkDefaults": remember_defaults,
    "Custom::EtcdPublicAddress": apply_address,
}


def pursue(endpoints: S3Endpoints, plan: Callable[[], Step | None]) -> None:
    """Take the steps of a plan. Raises Refused if EC2 refuses for too long."""

    def take_next() -> bool:
        step = plan()
        if step:
            logger.info("%s", step)
            endpoints.take(step)
        return step is not None

    while patiently(take_next):
        time.sleep(PAUSE_SECONDS)


def patiently(call: Callable[[], Any], clock: Any = time) -> Any:
    """The result of a call. Raises what the call raises, if EC2 refuses it for too long."""
    return retried(call, (Refused,), PATIENCE_SECONDS, PAUSE_SECONDS, clock)
