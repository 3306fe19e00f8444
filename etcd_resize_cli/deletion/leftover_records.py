"""Delete the DNS records that outlive the members.

The members keep their names after a failed deletion, which usually takes the Lambda functions with it. No function is
then left to delete the records when the deletion is repeated.
"""

from __future__ import annotations

from botocore.exceptions import BotoCoreError, ClientError
from rich.console import Console

from etcd_resize.aws import format_aws_error, get_error_code
from etcd_resize.aws.queries import ZONE_NOT_FOUND_CODE, build_change_batch, list_domain_records
from etcd_resize.errors import Refused
from etcd_resize.planning.dns import find_member_records
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stacks import Stack
from etcd_resize_cli.cloud.stored_state import read_state


def delete_leftover_records(account: Account, stack: Stack, console: Console) -> bool:
    """Delete the records of the members in the stored state, whose instances must be gone.

    Return whether any record was deleted. A failure only warns.
    """
    zone, domain = stack.outputs.get("HostedZoneId"), stack.outputs.get("Domain")
    if not (zone and domain):
        return False
    route53 = account.client("route53")
    try:
        existing = list_domain_records(route53, zone, domain)
        if not any("SetIdentifier" in record for record in existing):
            return False
        state = read_state(account, stack)
        members = (
            member
            for member in (*state.dns_names, *state.abandoned_dns_names)
            if member.place == (zone, domain)
        )
        if records := find_member_records(members, existing, tls=stack.parameters.get("Tls") != "off"):
            route53.change_resource_record_sets(
                HostedZoneId=zone, ChangeBatch=build_change_batch((), records)
            )
            return True
    except (BotoCoreError, ClientError, Refused) as error:
        if get_error_code(error) != ZONE_NOT_FOUND_CODE:
            reason = error.problem.text if isinstance(error, Refused) else format_aws_error(error)
            console.print(f"The hosted zone {zone} may still have the members' records in {domain}: {reason}")
    return False
