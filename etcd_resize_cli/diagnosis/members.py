"""Find the EC2 instances of a stack's members, and tell them from instances that only resemble them.

An instance belongs to a stack only if the stack's records name it, or if one of its member stacks has created it. The
tag ``etcd-resize:provider`` merely narrows the search, because copies of an instance and the members of other stacks
have it, too.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Any

from etcd_resize.aws import NOT_TERMINATED_FILTER, find_instances, parse_tags
from etcd_resize.aws.queries import is_from_nested_stack
from etcd_resize.model.aws.instances import PROVIDER_TAG, TERMINATED, MemberInstance
from etcd_resize.model.health.report import (
    StoredMember,
)
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.session.account import Account

ADDRESS_FILTER = "network-interface.addresses.private-ip-address"
"""The filter of DescribeInstances that matches any private address of an instance."""
VOLUME_ATTACH_WINDOW = timedelta(minutes=1)
"""The volumes of a new instance are attached within this time after its launch."""


def list_instances(
    account: Account, stack: Stack, *, managed: Iterable[StoredMember] = (), include_foreign: bool = False
) -> list[MemberInstance]:
    """Return the EC2 instances of the stack's members. A member has two instances while it is being replaced.

    The instances of the ``managed`` members from the health report are always included, even if they have lost their
    tags or no longer exist. ``include_foreign`` adds the other instances that have the stack's tag.
    """
    records = {record.instance: record for record in managed}
    filters = {f"tag:{PROVIDER_TAG}": [stack.get_output("Provider")], **NOT_TERMINATED_FILTER}
    instances = _describe_instances(account, stack, filters, records)

    if missing := records.keys() - {instance.id for instance in instances}:
        instances += _describe_instances(account, stack, {"instance-id": sorted(missing)}, records)
    instances += [
        MemberInstance(records[instance_id].name, records[instance_id].address, instance_id, TERMINATED)
        for instance_id in missing - {instance.id for instance in instances}
    ]

    return sorted(
        (instance for instance in instances if instance.is_own or include_foreign),
        key=lambda instance: (instance.member, instance.address),
    )


def list_terminating_instances(account: Account, stack: Stack) -> list[MemberInstance]:
    """Return the stack's instances that are shutting down. In a zone that has failed, they may still be running."""
    filters = {
        f"tag:{PROVIDER_TAG}": [stack.get_output("Provider")],
        "instance-state-name": ["shutting-down"],
    }
    return [instance for instance in _describe_instances(account, stack, filters, {}) if instance.is_own]


def list_owned_instance_ids(account: Account, stack: Stack, nested: str = "") -> list[str]:
    """Return the IDs of the instances that CloudFormation created for the stack's members, except terminated ones.

    With ``nested``, return only the instances of the nested stack of that name.
    """
    filters = {"tag:aws:cloudformation:stack-name": [nested or f"{stack.name}-Member*"]}
    descriptions = find_instances(account.client("ec2"), {**filters, **NOT_TERMINATED_FILTER})
    return [
        description["InstanceId"] for description in descriptions if _was_created_by_stack(description, stack)
    ]


def list_foreign_instances_at_addresses(
    account: Account, stack: Stack, managed: Collection[StoredMember]
) -> list[MemberInstance]:
    """Return the foreign instances that have taken the address of one of these members, and may be running.

    Such an instance may have been restored from a backup of the member's instance, and may vote in its place. It is
    returned under the member's name, whatever its tags are.
    """
    if not managed:
        return []

    filters = {
        ADDRESS_FILTER: [record.address for record in managed],
        "vpc-id": [stack.parameters.vpc_id],
        "instance-state-name": ["pending", "running", "stopping", "shutting-down"],
    }
    recorded = {record.instance for record in managed}
    return [
        MemberInstance(
            record.name, record.address, description["InstanceId"], description["State"]["Name"], is_own=False
        )
        for description in find_instances(account.client("ec2"), filters)
        if not (description["InstanceId"] in recorded or _was_created_by_stack(description, stack))
        for record in managed
        if record.address in _list_private_addresses(description)
    ]


def _describe_instances(
    account: Account, stack: Stack, filters: Mapping[str, Sequence[str]], records: Mapping[str, StoredMember]
) -> list[MemberInstance]:
    """Return the instances that match the filters. ``records`` contains the stored members by instance ID."""
    return [
        _parse_instance(description, stack, records.get(description["InstanceId"]))
        for description in find_instances(account.client("ec2"), filters)
    ]


def _parse_instance(
    description: Mapping[str, Any], stack: Stack, record: StoredMember | None
) -> MemberInstance:
    """Convert a description from DescribeInstances. The record takes precedence over tags, which users can edit."""
    tags = parse_tags(description)
    state = description["State"]["Name"]
    return MemberInstance(
        record.name if record else tags.get("Name", ""),
        record.address if record else description.get("PrivateIpAddress", ""),
        description["InstanceId"],
        state,
        get_seconds_since_restart(description),
        has_provider_tag=state == TERMINATED or tags.get(PROVIDER_TAG) == stack.get_output("Provider"),
        zone=description.get("Placement", {}).get("AvailabilityZone", ""),
        launched_at=description["LaunchTime"].timestamp(),
        state_reason=description.get("StateReason", {}).get("Code", ""),
        state_changed_at=parse_state_transition_time(description.get("StateTransitionReason", "")),
        is_own=bool(record) or _was_created_by_stack(description, stack),
        instance_type=description.get("InstanceType", ""),
        created_at=_get_first_launch_time(description).timestamp(),
    )


def _was_created_by_stack(description: Mapping[str, Any], stack: Stack) -> bool:
    """Return whether one of the stack's member stacks has created an instance.

    A deleted stack of the same name may have left protected instances behind, which hold the only copy of its data.
    Their stacks have names like ours, so only their age tells them apart.
    """
    is_older_than_stack = stack.was_created_after(_get_first_launch_time(description))
    return is_from_nested_stack(description, stack.id) and not is_older_than_stack


def _list_private_addresses(description: Mapping[str, Any]) -> list[str]:
    """Return the private addresses of all network interfaces of an instance."""
    interfaces = description.get("NetworkInterfaces", ())
    entries = [entry for interface in interfaces for entry in interface.get("PrivateIpAddresses", ())]
    return [entry.get("PrivateIpAddress", "") for entry in (description, *entries)]


def parse_state_transition_time(reason: str) -> float | None:
    """Return the time in a text like ``User initiated (2026-01-31 12:00:00 GMT)``, or None if it has none.

    EC2 reports the time of a stop only in this text, whose format it does not promise.
    """
    if match := re.search(r"\((.+) (?:GMT|UTC)\)", reason):
        with suppress(ValueError):
            return datetime.fromisoformat(match[1]).replace(tzinfo=UTC).timestamp()
    return None


def _get_first_launch_time(instance: Mapping[str, Any]) -> datetime:
    """Return when an instance was created. A start resets its launch time, but not the attach time of its volumes."""
    volumes = [device.get("Ebs", {}) for device in instance.get("BlockDeviceMappings", ())]
    attach_times: list[datetime] = [volume["AttachTime"] for volume in volumes if "AttachTime" in volume]
    launch_time: datetime = instance["LaunchTime"]
    return min([launch_time, *attach_times])


def get_seconds_since_restart(instance: Mapping[str, Any]) -> float:
    """Return the seconds since an instance was stopped and started again, or infinity if it never was."""
    launch_time = instance["LaunchTime"]
    if launch_time - _get_first_launch_time(instance) < VOLUME_ATTACH_WINDOW:
        return float("inf")
    return float((datetime.now(UTC) - launch_time).total_seconds())
