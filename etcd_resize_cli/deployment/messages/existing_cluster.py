"""Tell the user what to compare before a stack adds members to an existing cluster. This module does no I/O.

The command cannot reach the cluster, so the examination itself is left to the stack's functions in the VPC.
"""

from __future__ import annotations

from etcd_resize.etcd.options import parse_etcd_options
from etcd_resize.planning.adoption.existing_cluster import describe_unreadable_settings
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.stack_parameters import StackParameters


def parse_options_parameter(values: StackParameters) -> dict[str, str]:
    """Parse the parameter EtcdOptions as the stack would. Raise CommandError if it is invalid."""
    try:
        return dict(parse_etcd_options(values.etcd_options))
    except ValueError as problem:
        raise CommandError(f"EtcdOptions {problem}") from problem


def describe_join(values: StackParameters) -> list[str]:
    """Return the lines to print before a deployment with these parameters. Only a joining stack has any."""
    if not values.existing_endpoints:
        return []
    warning = describe_unreadable_settings(values, parse_options_parameter(values), tls=values.has_tls)
    examination = (
        "The stack examines the existing cluster from inside the VPC before it launches an instance. A dry run cannot"
        f" do that. New members have QuotaBackendBytes={values['QuotaBackendBytes']}."
    )
    return [f"Warning: {warning}.", examination]
