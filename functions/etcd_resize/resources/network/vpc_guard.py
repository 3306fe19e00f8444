"""Handle ``Custom::EtcdVpcGuard``, which refuses another VPC, and a new stack without a route to S3."""

from __future__ import annotations

import logging
from collections.abc import Sequence

from etcd_resize.aws.apis import Stacks
from etcd_resize.aws.vpc import NetworkInterfaces
from etcd_resize.errors import Refused
from etcd_resize.planning.network import vpc
from etcd_resize.resources.network import Event, ResourceResponse

logger = logging.getLogger(__name__)


def handle_vpc_guard_resource(request: Event) -> ResourceResponse:
    """Handle an event of ``Custom::EtcdVpcGuard``, and raise Refused if it moves the stack to another VPC.

    The physical ID remembers the VPC. A refused update keeps that ID, so its rollback is accepted. The creation of a
    stack is also refused if its subnets cannot reach S3.

    The attribute ``DistinctSubnetIds`` contains the subnets of the proxy function. ``SubnetIds`` repeats a subnet
    if members share it, and AWS does not document whether Lambda accepts that.
    """
    properties = request["ResourceProperties"]
    current = request.get("PhysicalResourceId", "")
    if request["RequestType"] == "Delete":
        return ResourceResponse(current)

    requested = properties["VpcId"]
    if request["RequestType"] == "Create":
        current = requested
    if problem := vpc.find_vpc_change_problem(current, requested):
        raise Refused.from_problem(problem)

    # The rollback of a refused update of an older stack can lack this property.
    subnets = [subnet.strip() for subnet in properties.get("SubnetIds", ())]
    if request["RequestType"] == "Create" and subnets:
        _check_new_stack_reaches_s3(request["StackId"], subnets)
    return ResourceResponse(current, {"DistinctSubnetIds": ",".join(dict.fromkeys(subnets))})


def _check_new_stack_reaches_s3(stack_id: str, subnets: Sequence[str]) -> None:
    """Raise Refused if a stack is being created in subnets that certainly cannot reach S3.

    ``Settings`` tests the real connection, and so decides if AWS does not answer here. But that test needs the proxy
    function, which takes Lambda many minutes to attach to the VPC and to detach again.
    """
    try:
        stack = Stacks().describe(stack_id)
        if not vpc.is_new_stack_that_needs_s3(stack):
            return
        tables = NetworkInterfaces().find_route_tables_without_s3(
            set(subnets), stack_id.split(":")[4], public=False
        )
    except Refused as reason:
        logger.warning("cannot check whether the subnets reach S3: %s", reason)
        return
    if problem := vpc.find_new_stack_route_problem(stack_id, stack.parameters, subnets, tables):
        raise Refused.from_problem(problem)
