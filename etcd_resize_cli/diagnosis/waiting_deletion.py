"""Find out whether a running deletion waits for a last snapshot that cannot reach S3.

If one template has both the VPC and the cluster, CloudFormation may delete the routes before the cluster.
"""

from __future__ import annotations

from etcd_resize.aws.queries import iter_stack_events
from etcd_resize.cloudformation.properties import CLUSTER_RESOURCE_TYPE
from etcd_resize.errors import Problem
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.diagnosis.progress import select_pending_events
from etcd_resize_cli.diagnosis.zones.placement import Layout
from etcd_resize_cli.diagnosis.zones.survey import try_describe_layout


def find_missing_route(account: Account, stack: Stack) -> Problem | None:
    """Return a problem if the cluster is being deleted, and some of its subnets certainly cannot reach S3.

    A later step of the deletion removes the stack's own S3 endpoint, so a missing route means nothing then.
    """
    if stack.status != StackStatus.DELETE_IN_PROGRESS or not _is_deleting_cluster(account, stack):
        return None
    layout = try_describe_layout(account, stack)
    return _describe_missing_route(layout) if layout else None


def _is_deleting_cluster(account: Account, stack: Stack) -> bool:
    """Return whether CloudFormation is known to wait for the resource that takes the last snapshot."""
    with denials.skip_on_error("check what the deletion is waiting for"):
        pending = select_pending_events(iter_stack_events(account.client("cloudformation"), stack.id))
        return any(event["ResourceType"] == CLUSTER_RESOURCE_TYPE for event in pending)
    return False


def _describe_missing_route(layout: Layout) -> Problem | None:
    subnets = filter(None, map(layout.network.subnets.get, dict.fromkeys(layout.parameters.subnets)))
    cut_off = [subnet.id for subnet in subnets if subnet.lacks_s3_route]
    if not cut_off:
        return None

    text = f"the deletion needs a last snapshot, but there is no route to S3 from {', '.join(cut_off)}"
    tables = layout.parameters.route_tables
    remedy = (
        "restore that route, and the deletion continues. If a subnet has lost its route table, run aws ec2"
        " associate-route-table --subnet-id SUBNET --route-table-id TABLE"
    )
    if tables:
        remedy += f". The stack's route tables are {', '.join(tables)}"
    return Problem("stack", text, remedy)
