"""Find the resources that a failed deletion has left, and whether any of them still belongs to a cluster."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from etcd_resize.aws.queries import list_stack_resources
from etcd_resize.cloudformation.properties import CLUSTER_RESOURCE_TYPE
from etcd_resize.model.aws.denials import sanitize_aws_message
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize_cli.cloud.cloudformation.events import STACK_RESOURCE_TYPE
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.diagnosis.members import list_owned_instance_ids


@dataclass(frozen=True)
class Leftover:
    """A resource that a stack or one of its nested stacks still has."""

    type: str
    physical_id: str
    failure: str
    """Why the deletion has failed. It is empty if the deletion has not reached the resource."""

    @property
    def label(self) -> str:
        """Return the type and the ID, by which the user can find the resource."""
        return f"{self.type} {self.physical_id}"

    @property
    def can_outlive_stack(self) -> bool:
        """Return whether the resource exists outside CloudFormation."""
        return self.type.startswith("AWS::") and self.type != STACK_RESOURCE_TYPE


def list_leftovers(account: Account, stack: Stack) -> list[Leftover] | None:
    """Return the remaining resources of a stack and of its nested stacks, or None if they cannot be listed."""
    with denials.skip_on_error("list the resources that the deletion leaves behind"):
        return list(_iter_leftovers(account, stack.id))
    return None


def _iter_leftovers(account: Account, stack_id: str) -> Iterator[Leftover]:
    for resource in list_stack_resources(account.client("cloudformation"), stack_id):
        resource_type = resource["ResourceType"]
        physical_id = resource.get("PhysicalResourceId", "")
        has_failed = resource["ResourceStatus"] == StackStatus.DELETE_FAILED
        reason = sanitize_aws_message(resource.get("ResourceStatusReason", "")) or "its deletion has failed"
        yield Leftover(resource_type, physical_id, reason if has_failed else "")
        if resource_type == STACK_RESOURCE_TYPE and physical_id:
            yield from _iter_leftovers(account, physical_id)


def list_leftovers_of_deleted_cluster(account: Account, stack: Stack) -> list[Leftover]:
    """Return the remaining resources if ``Cluster`` and all instances are known to be deleted, or else nothing.

    A forced deletion can then cost neither data nor the quorum of a joined cluster.
    """
    leftovers = list_leftovers(account, stack) or []
    if any(leftover.type in {CLUSTER_RESOURCE_TYPE, "AWS::EC2::Instance"} for leftover in leftovers):
        return []
    with denials.skip_on_error("look up the instances"):
        # CloudFormation forgets an instance that it could not delete after a rollback.
        if any(leftover.failure for leftover in leftovers) and not list_owned_instance_ids(account, stack):
            return leftovers
    return []


def describe_what_would_stay(leftovers: Sequence[Leftover]) -> Iterator[str]:
    """Yield the lines that list what a forced deletion would leave in the account."""
    resources = [leftover for leftover in leftovers if leftover.can_outlive_stack]
    if blocked := [resource for resource in resources if resource.failure]:
        yield "These resources would stay in the account:"
        yield from (f"- {resource.label}" for resource in blocked)
    if unreached := [resource for resource in resources if not resource.failure]:
        yield "The deletion has not reached these resources, so they may stay, too:"
        yield from (f"- {resource.label}" for resource in unreached)
