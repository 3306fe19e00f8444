"""Delete the DNS records that outlive the members.

The members keep their names after a failed deletion, which usually takes the Lambda functions with it. No function is
then left to delete the records when the deletion is repeated.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from botocore.exceptions import BotoCoreError, ClientError
from rich.console import Console

from etcd_resize.aws import find_instances, format_aws_error, get_error_code, parse_tags
from etcd_resize.aws.queries import (
    ZONE_NOT_FOUND_CODE,
    build_change_batch,
    iter_stack_events,
    list_domain_records,
)
from etcd_resize.cloudformation.properties import MEMBER_RESOURCE_TYPE
from etcd_resize.model.aws.instances import TERMINATED
from etcd_resize.model.dns import DnsRecord, MemberNames, get_record_values
from etcd_resize.model.identity import Identity
from etcd_resize.planning.network.dns import find_member_records
from etcd_resize_cli.cloud.cloudformation.events import STACK_RESOURCE_TYPE
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.deletion.unsaved_data import read_own_state
from etcd_resize_cli.diagnosis.members import ADDRESS_FILTER


def delete_leftover_records(account: Account, stack: Stack, console: Console) -> bool:
    """Delete the records of the stack's members whose instances are gone, and return whether there were any.

    A failure only warns.
    """
    zone = stack.outputs.get("HostedZoneId")
    domain = stack.outputs.get("Domain")
    if not (zone and domain):
        return False

    route53 = account.client("route53")
    try:
        existing = list_domain_records(route53, zone, domain)
        if not any("SetIdentifier" in record for record in existing):
            return False

        members = _find_own_members(account, stack, (zone, domain), existing)
        members = _exclude_members_with_instances(account.client("ec2"), members)
        if records := find_member_records(members, existing, tls=stack.parameters.has_tls):
            route53.change_resource_record_sets(
                HostedZoneId=zone, ChangeBatch=build_change_batch((), records)
            )
            return True
    except (BotoCoreError, ClientError) as error:
        if get_error_code(error) != ZONE_NOT_FOUND_CODE:
            console.print(
                f"The hosted zone {zone} may still have the members' records in {domain}: {format_aws_error(error)}"
            )

    return False


def _find_own_members(
    account: Account, stack: Stack, place: tuple[str, str], existing: Iterable[DnsRecord]
) -> list[MemberNames]:
    """Return the members in this hosted zone and domain that the stored state or the stack's events show to be ours.

    A name is no evidence, because another cluster may use the same zone and the same names.
    """
    state = read_own_state(account, stack)
    stored = (*state.dns_names, *state.abandoned_dns_names) if state else ()
    own = [member for member in stored if member.place == place]

    unknown = {
        MemberNames(*place, name, marker, address)
        for record in existing
        for name, _, marker in [record.get("SetIdentifier", "").rpartition("-")]
        if record["Type"] == "A" and name.startswith(f"{stack.cluster_name}-")
        for address in get_record_values(record)
    } - set(own)

    # The events of an old stack take long to read, so the search ends as soon as it can.
    for identity in _iter_created_members(account.client("cloudformation"), stack) if unknown else ():
        own += (
            member for member in unknown if (member.name, member.address) == (identity.name, identity.address)
        )
        if not (unknown := unknown - set(own)):
            break

    return own


def _iter_created_members(cloudformation: Any, stack: Stack) -> Iterator[Identity]:
    """Yield each member that one of the stack's nested stacks has ever had. Their events outlive their deletion."""
    visited = {stack.id, ""}
    for event in iter_stack_events(cloudformation, stack.id):
        nested = event["PhysicalResourceId"]
        if event["ResourceType"] == STACK_RESOURCE_TYPE and nested not in visited:
            visited.add(nested)
            for nested_event in iter_stack_events(cloudformation, nested):
                identity = Identity.parse(nested_event["PhysicalResourceId"])
                if identity and nested_event["ResourceType"] == MEMBER_RESOURCE_TYPE:
                    yield identity


def _exclude_members_with_instances(ec2: Any, members: list[MemberNames]) -> list[MemberNames]:
    """Return the members whose name and address no instance has.

    Since the members were terminated, another stack may have created one with the same name at the same address.
    """
    filters = {ADDRESS_FILTER: [member.address for member in members]}
    taken = {
        (parse_tags(instance).get("Name"), instance.get("PrivateIpAddress"))
        for instance in (find_instances(ec2, filters) if members else ())
        if instance["State"]["Name"] != TERMINATED
    }
    return [member for member in members if (member.name, member.address) not in taken]
