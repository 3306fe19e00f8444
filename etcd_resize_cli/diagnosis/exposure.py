"""Find out whether every host of a VPC can write to etcd without credentials. A failed read proves nothing."""

from __future__ import annotations

from ipaddress import IPv4Network

from etcd_resize.model.health.report import HealthReport
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.network import networks
from etcd_resize_cli.cloud.network.security_rules import RuleAudit
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.stack_parameters import StackParameters


def fetch_range_to_check(account: Account, stack: Stack) -> str:
    """Return the VPC's range if the stack has no TLS. Return an empty string otherwise, or if the range is unknown."""
    if stack.parameters.has_tls or not stack.parameters.has_vpc:
        return ""

    with denials.skip_on_error("check whether the whole VPC is admitted"):
        return networks.fetch_vpc_range(account, stack.parameters.vpc_id)
    return ""


def is_range_open(
    vpc_range: str, audit: RuleAudit, parameters: StackParameters, report: HealthReport
) -> bool | None:
    """Return whether the security group admits the whole range and etcd requires no credentials, or None if unknown."""
    if not vpc_range or audit.client_ranges is None:
        return None
    if not any(map(IPv4Network(vpc_range).subnet_of, audit.client_ranges)):
        return False
    if report.accepts_anonymous_clients is not None:
        return report.accepts_anonymous_clients

    # Without TLS and EtcdUser, the stack's functions are anonymous clients themselves.
    if not parameters.etcd_user and report.has_quorum and not report.select_problems("login"):
        return True
    return None
