"""Tell the user what to choose and compare before a stack joins an existing cluster. This module does not call AWS.

The command cannot reach the cluster, so the examination itself is left to the stack's functions in the VPC.
"""

from __future__ import annotations

from etcd_resize.etcd.options import parse_etcd_options
from etcd_resize.model.etcd_options import DEFAULT_RETENTION, fill_default_retention
from etcd_resize.planning.adoption.existing_cluster import describe_unreadable_settings
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.stack_parameters import StackParameters


def parse_options_parameter(values: StackParameters) -> dict[str, str]:
    """Parse the parameter EtcdOptions as the stack would. Raise CommandError if it is invalid."""
    try:
        return dict(parse_etcd_options(values.etcd_options))
    except ValueError as problem:
        raise CommandError(f"EtcdOptions {problem}") from problem


def require_chosen_retention(values: StackParameters, named: StackParameters) -> None:
    """Raise CommandError if a new stack would join a cluster with a retention that the user has not chosen.

    ``named`` holds the parameters of the command line and the samconfig file. ``values`` also has those of a failed
    first deployment, whose retention counts as a choice only if it differs from the default.
    """
    is_chosen = named.auto_compaction_retention or values.auto_compaction_retention not in {
        "",
        DEFAULT_RETENTION,
    }
    if is_chosen or not values.existing_endpoints:
        return

    raise CommandError(
        "nothing was created, because a stack that joins a cluster needs AutoCompactionRetention. While a new member"
        " leads, its value applies to the whole cluster, and the default would discard history older than"
        f" {DEFAULT_RETENTION}. Look up auto-compaction-retention on the existing members, and add one of these:\n"
        "  AutoCompactionRetention=0 if they do not set it, which keeps the whole history\n"
        "  AutoCompactionRetention=8h if they set a period, here 8 or 8h\n"
        "  AutoCompactionMode=revision AutoCompactionRetention=1000 if they keep a number of revisions, here 1000"
    )


def describe_join(values: StackParameters) -> list[str]:
    """Return the lines to print before a deployment with these parameters. Only a joining stack has any."""
    if not values.existing_endpoints:
        return []

    options = parse_options_parameter(values)
    warning = describe_unreadable_settings(fill_default_retention(values), options, tls=values.has_tls)
    examination = (
        "The stack examines the existing cluster from inside the VPC before it launches an instance. A dry run cannot"
        f" do that. New members have QuotaBackendBytes={values['QuotaBackendBytes']}."
    )
    return [f"Warning: {warning}.", examination]
