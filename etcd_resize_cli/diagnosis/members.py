"""Find the EC2 instances of a stack's members."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any

from etcd_resize.aws import (
    NOT_TERMINATED_FILTER,
    PROVIDER_TAG,
    find_instances,
    parse_tags,
)
from etcd_resize.model.instances import TERMINATED, MemberInstance
from etcd_resize.model.report import (
    StoredMember,
)
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stacks import Stack

VOLUME_ATTACH_WINDOW = timedelta(minutes=1)
"""The volumes of a new instance are attached within this time after its launch."""


def list_instances(
    account: Account, stack: Stack, member: str = "", managed: Iterable[StoredMember] = ()
) -> list[MemberInstance]:
    """Return the EC2 instances of all members of the stack, or only those of ``member``.

    A member has two instances while it is being replaced. Instances are found by the tag ``etcd-resize:provider``.
    The instances of the ``managed`` members from the health report are always included, even if they have lost the
    tag or no longer exist.
    """
    tags = {
        f"tag:{PROVIDER_TAG}": [stack.get_output("Provider")],
        **({"tag:Name": [member]} if member else {}),
    }
    by_id = {
        instance.id: instance for instance in _describe_instances(account, {**tags, **NOT_TERMINATED_FILTER})
    }
    unmatched = {
        managed_member.instance: managed_member
        for managed_member in managed
        if managed_member.instance not in by_id
    }
    if unmatched:
        for instance in _describe_instances(account, {"instance-id": [*unmatched]}):
            if managed_member := unmatched.pop(instance.id, None):
                tagged = instance.state == TERMINATED
                by_id[instance.id] = replace(
                    instance,
                    member=managed_member.name,
                    address=managed_member.address,
                    has_provider_tag=tagged,
                )
    terminated = [
        MemberInstance(managed_member.name, managed_member.address, instance_id, TERMINATED)
        for instance_id, managed_member in unmatched.items()
    ]
    return sorted([*by_id.values(), *terminated], key=lambda instance: (instance.member, instance.address))


def list_terminating_instances(account: Account, stack: Stack) -> list[MemberInstance]:
    """Return the stack's instances that are shutting down. In a zone that has failed, they may still be running."""
    filters = {
        f"tag:{PROVIDER_TAG}": [stack.get_output("Provider")],
        "instance-state-name": ["shutting-down"],
    }
    return [*_describe_instances(account, filters)]


def list_owned_instance_ids(account: Account, stack: Stack, nested: str = "") -> list[str]:
    """Return the IDs of the instances that CloudFormation created for the stack's members, except terminated ones.

    With ``nested``, return only the instances of the nested stack of that name. The tag ``etcd-resize:provider``
    cannot identify the instances, because another stack may use the same Lambda functions, and therefore the same
    tag.
    """
    stack_filter = {"tag:aws:cloudformation:stack-name": [nested or f"{stack.name}-Member*"]}
    return [
        instance.id for instance in _describe_instances(account, {**stack_filter, **NOT_TERMINATED_FILTER})
    ]


def _describe_instances(account: Account, filters: Mapping[str, Sequence[str]]) -> Iterator[MemberInstance]:
    for description in find_instances(account.client("ec2"), filters):
        name, address = parse_tags(description).get("Name", ""), description.get("PrivateIpAddress", "")
        yield MemberInstance(
            name,
            address,
            description["InstanceId"],
            description["State"]["Name"],
            _get_seconds_since_restart(description),
            zone=description.get("Placement", {}).get("AvailabilityZone", ""),
            launched_at=description["LaunchTime"].timestamp(),
            state_reason=description.get("StateReason", {}).get("Code", ""),
            state_changed_at=parse_state_transition_time(description.get("StateTransitionReason", "")),
        )


def parse_state_transition_time(reason: str) -> float | None:
    """Return the time in a text like ``User initiated (2026-01-31 12:00:00 GMT)``, or None if it has none.

    EC2 reports the time of a stop only in this text, whose format it does not promise.
    """
    if match := re.search(r"\((.+) (?:GMT|UTC)\)", reason):
        with suppress(ValueError):
            return datetime.fromisoformat(match[1]).replace(tzinfo=UTC).timestamp()
    return None


def _get_seconds_since_restart(instance: Mapping[str, Any]) -> float:
    """Return the seconds since an instance was stopped and started again, or infinity if it never was.

    A start resets the launch time of the instance, but not the attach time of its volumes.
    """
    launch_time = instance["LaunchTime"]
    volumes = [device.get("Ebs", {}) for device in instance.get("BlockDeviceMappings", ())]
    attach_times = [volume["AttachTime"] for volume in volumes if "AttachTime" in volume]
    if launch_time - min(attach_times, default=launch_time) < VOLUME_ATTACH_WINDOW:
        return float("inf")
    return float((datetime.now(UTC) - launch_time).total_seconds())
