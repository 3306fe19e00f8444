"""Describe the instances for which a creation or an update is waiting, and how that wait ends."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from etcd_resize.aws import find_instances
from etcd_resize.aws.queries import list_stack_resources
from etcd_resize.model.aws.instances import MemberInstance
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.diagnosis.actions import AwsCommand, format_actions

OPERATIONS = {StackStatus.CREATE_IN_PROGRESS: "creation", StackStatus.UPDATE_IN_PROGRESS: "update"}
"""The operations that wait for new instances, by the status of the stack."""


def explain_wait(account: Account, stack: Stack, unready: Sequence[str]) -> list[str]:
    """Return the lines about the instances that hold up the stack's operation while it waits.

    These are the instances of the members that the provider function has logged as ``unready``, and the new instances
    that are not running.
    """
    if stack.status not in OPERATIONS:
        return []

    with denials.skip_on_error("look up the awaited instances", warn_if_denied=False):
        awaited = [
            instance
            for instance in _list_desired_instances(account, stack)
            if instance.member in unready or (instance.state != "running" and _is_new(instance, stack))
        ]
        return list(_describe_wait(stack, awaited, is_timed=bool(unready))) if awaited else []
    return []


def _list_desired_instances(account: Account, stack: Stack) -> list[MemberInstance]:
    """Return the instances that the members' stacks have now. One that EC2 does not know yet is left out.

    The tags would not do, because a member has two instances while it is being replaced. The stack's outputs would not
    do either, because a stack has none during its creation.
    """
    members_by_id = _fetch_members_by_instance_id(account, stack)
    if not members_by_id:
        return []

    instances = [
        MemberInstance(
            members_by_id[description["InstanceId"]],
            description.get("PrivateIpAddress", ""),
            description["InstanceId"],
            description["State"]["Name"],
            launched_at=description["LaunchTime"].timestamp(),
        )
        for description in find_instances(account.client("ec2"), {"instance-id": sorted(members_by_id)})
    ]
    return sorted(instances, key=lambda instance: instance.member)


def _fetch_members_by_instance_id(account: Account, stack: Stack) -> dict[str, str]:
    """Return the name of each member whose nested stack has launched an instance, by the ID of that instance."""
    stack_ids = _fetch_physical_ids(account, stack.id)

    members_by_id = {}
    for number, name in enumerate(stack.parameters.member_names, 1):
        member_stack = stack_ids.get(f"Member{number}")
        instance_id = _fetch_physical_ids(account, member_stack).get("Instance") if member_stack else None
        if instance_id:
            members_by_id[instance_id] = name
    return members_by_id


def _fetch_physical_ids(account: Account, stack_id: str) -> dict[str, str]:
    resources = list_stack_resources(account.client("cloudformation"), stack_id)
    return {resource["LogicalResourceId"]: resource.get("PhysicalResourceId", "") for resource in resources}


def _is_new(instance: MemberInstance, stack: Stack) -> bool:
    """Return whether an instance has been launched or started during the stack's current operation."""
    started_at = stack.updated_at.timestamp() if stack.updated_at else stack.created_at
    return instance.launched_at >= int(started_at)  # EC2 reports whole seconds.


def _describe_wait(stack: Stack, awaited: Sequence[MemberInstance], *, is_timed: bool) -> Iterator[str]:
    """Yield the state of each instance, the time limit, and the ways out.

    ``is_timed`` says whether ``TimeoutSeconds`` is known to limit the current wait.
    """
    for instance in awaited:
        yield f"The instance of {instance.label} is {instance.state}."
        # An older instance may have been stopped on purpose, as a recovery does with an abandoned one.
        if instance.state == "stopped" and _is_new(instance, stack):
            start = AwsCommand(("ec2", "start-instances", "--instance-ids", instance.id))
            yield f"To start it, run {format_actions([start])}"

    timeout = stack.parameters.get("TimeoutSeconds")
    limit = f"{timeout} s (TimeoutSeconds)" if timeout else "TimeoutSeconds"
    condition = f"If an instance is not ready within {limit}"
    if not is_timed:
        condition += " after its launch has completed, or if another step times out"
    yield (
        f"{condition}, the {OPERATIONS[stack.status]} fails. CloudFormation then rolls it back, unless you have"
        " disabled the rollback."
    )

    is_stuck = any(instance.is_stopped or instance.is_terminated for instance in awaited)
    if is_stuck and stack.status == StackStatus.UPDATE_IN_PROGRESS:
        cancel = AwsCommand(("cloudformation", "cancel-update-stack", "--stack-name", stack.root_name))
        yield f"To roll the update back now, run {format_actions([cancel])}"
