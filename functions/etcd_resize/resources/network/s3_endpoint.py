"""Handle ``Custom::EtcdS3Endpoint``, which shares the VPC's gateway endpoint for S3 with other stacks."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from dataclasses import replace
from uuid import uuid4

from etcd_resize.aws.apis import Stacks
from etcd_resize.aws.vpc import S3Endpoints
from etcd_resize.errors import Refused
from etcd_resize.planning.network import vpc
from etcd_resize.planning.network.vpc import EndpointStep, plan_acquire_s3_endpoint, plan_release_s3_endpoint
from etcd_resize.resources.network import Event, ResourceResponse
from etcd_resize.resources.network.aws_calls import PAUSE_SECONDS, retry_while_refused

logger = logging.getLogger(__name__)


def handle_s3_endpoint_resource(request: Event) -> ResourceResponse:
    """Register the stack as a user of the VPC's shared S3 gateway endpoint, or unregister it on Delete.

    This handles ``Custom::EtcdS3Endpoint``. An endpoint is created if the VPC has none that the stack can use.
    """
    properties = request["ResourceProperties"]
    stack = request["StackId"]
    endpoints = S3Endpoints(properties["VpcId"], uuid4().hex)
    if request["RequestType"] == "Delete":
        reconcile_s3_endpoints(
            endpoints,
            lambda: plan_release_s3_endpoint(
                endpoints.list_endpoints(), stack, needed=endpoints.are_needed_by_any_cluster()
            ),
        )
    else:
        route_tables = frozenset(table.strip() for table in properties["RouteTableIds"])
        reconcile_s3_endpoints(
            endpoints,
            lambda: _add_stack_tags_to_endpoint_step(
                plan_acquire_s3_endpoint(endpoints.list_endpoints(), route_tables, stack), stack
            ),
        )
    return ResourceResponse("s3-endpoint")


def _add_stack_tags_to_endpoint_step(step: EndpointStep | None, stack: str) -> EndpointStep | None:
    """Add the stack's tags to a step that creates a VPC endpoint, and return any other step unchanged.

    A company policy may require those tags. If they cannot be read, the failure is logged and is not raised.
    """
    if not isinstance(step, vpc.CreateEndpoint):
        return step
    try:
        return replace(step, tags={**Stacks().describe(stack).tags, **step.tags})
    except Refused as reason:  # A custom permissions boundary may forbid the call.
        logger.warning("the endpoint does not get the tags of the stack: %s", reason)
        return step


def reconcile_s3_endpoints(endpoints: S3Endpoints, plan: Callable[[], EndpointStep | None]) -> None:
    """Create, change or delete the VPC's S3 gateway endpoints step by step, until no change is left.

    ``plan`` returns the next step, or None when the endpoints are as desired. Raises Refused if EC2 keeps rejecting
    a call for ``RETRY_TIMEOUT_SECONDS``.
    """

    def apply_next_step() -> bool:
        step = plan()
        if step:
            logger.info("%s", step)
            endpoints.apply_step(step)
        return step is not None

    while retry_while_refused(apply_next_step):
        time.sleep(PAUSE_SECONDS)
