"""Find the stacks that borrow the functions of the stack that is deleted, and the stack that lends them to it."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace

from etcd_resize.aws import find_instances, parse_tags
from etcd_resize.errors import Refused
from etcd_resize.model.aws.instances import PROVIDER_TAG, TERMINATED
from etcd_resize.model.health.report import StoredMember
from etcd_resize.model.records import State
from etcd_resize.planning.health.assessment import Assessment, assess_cluster
from etcd_resize_cli.cloud.cloudformation.stacks import Stack, find_stack
from etcd_resize_cli.cloud.functions.invocations import fetch_health_report
from etcd_resize_cli.cloud.s3.stored_state import open_state_store
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.diagnosis import members
from etcd_resize_cli.errors import CommandError

_PROVIDER_SUFFIX = "-etcd-resize"


def list_borrowers(account: Account, stack: Stack) -> tuple[str, ...]:
    """Return the names of the other stacks that store their state in this stack's bucket, and still have instances.

    A failure only warns, because a deletion must work without the bucket.
    """
    if not (stack.was_created and stack.outputs.get("SnapshotsBucket")):
        return ()

    names = []
    with denials.skip_on_error("look for clusters that borrow the stack's functions", CommandError, Refused):
        store = open_state_store(account, stack)
        for prefix in store.list_stack_prefixes():
            name = prefix.rpartition("/")[2]
            if name != stack.name and _uses_functions(account, store.read_state(prefix)[0], stack):
                names.append(name)

    return tuple(sorted(set(names)))


def _uses_functions(account: Account, state: State, lender: Stack) -> bool:
    """Return whether a stored cluster has an instance of the lender's functions. The state outlives its stack."""
    instance_ids = [managed.instance for managed in state.members if managed.instance]
    if not instance_ids:
        return False

    return any(
        instance["State"]["Name"] != TERMINATED
        and _parse_lender(parse_tags(instance).get(PROVIDER_TAG, "")) in {lender.name, ""}
        for instance in find_instances(account.client("ec2"), {"instance-id": instance_ids})
    )


def describe_borrowers(names: Collection[str], stack: Stack) -> str:
    """Return the warning that these stacks lose their functions."""
    authority = ", and the key of their certificate authority" if stack.parameters.has_tls else ""
    return (
        f"Warning: the running clusters of these stacks borrow the functions of {stack.name}: {', '.join(names)}. They"
        f" lose these functions{authority}. CloudFormation can then neither resize them, nor take a last snapshot when"
        " they are deleted. Delete these stacks first, unless they can do without."
    )


def assess_through_lender(account: Account, stack: Stack) -> Assessment | None:
    """Assess the cluster of a stack that has joined the cluster of the stack whose functions it borrows.

    Return None for any other stack, or if the lender's health function does not list one of its instances.
    """
    with denials.skip_on_error("check the cluster that the stack has joined", CommandError):
        instance_ids = members.list_owned_instance_ids(account, stack)
        instances = (
            find_instances(account.client("ec2"), {"instance-id": instance_ids}) if instance_ids else []
        )
        tags = [parse_tags(instance) for instance in instances]
        lender_names = {_parse_lender(entry.get(PROVIDER_TAG, "")) for entry in tags} - {"", stack.name}
        lender = find_stack(account, min(lender_names)) if lender_names else None
        if lender is None:
            return None

        own = tuple(
            StoredMember(entry.get("Name", ""), instance.get("PrivateIpAddress", ""), instance["InstanceId"])
            for instance, entry in zip(instances, tags, strict=True)
        )
        report = fetch_health_report(account, lender)
        if {member.address for member in report.members} & {member.address for member in own}:
            return assess_cluster(replace(report, managed=own))

    return None


def _parse_lender(provider_arn: str) -> str:
    """Return the name of the stack that owns a provider function, or an empty string for any other text."""
    function = provider_arn.rpartition(":")[2]
    return function.removesuffix(_PROVIDER_SUFFIX) if function.endswith(_PROVIDER_SUFFIX) else ""
