"""Define the subcommand ``etcd-resize vpc``."""

from __future__ import annotations

import argparse

from etcd_resize_cli.cloud.cloudformation.stacks import Stack, find_created_stack
from etcd_resize_cli.cloud.iam.roles import BOUNDARY_PARAMETER
from etcd_resize_cli.cloud.network import networks
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.deployment import sam_environment
from etcd_resize_cli.deployment.checks import preflight
from etcd_resize_cli.deployment.roles import service_roles
from etcd_resize_cli.diagnosis.zones import survey
from etcd_resize_cli.subcommands.inputs import read_global_options
from etcd_resize_cli.terminal.output import print_text, print_to_stderr


def run(account: Account, name: str, arguments: argparse.Namespace) -> int:
    """Print the network parameters that a cluster's stack needs, such as its VPC and subnets.

    The output is meant for ``sam deploy --parameter-overrides ClusterSize=3 $(etcd-resize vpc)``. With ``--zones``,
    print the availability zones for a new VPC instead.
    """
    if arguments.zones:
        print_text(networks.choose_zones_for_new_vpc(account, name, arguments.instance_type))
        return 0

    chosen = sam_environment.read_client_settings(read_global_options(arguments), name, account.region)
    defaults, notes = networks.get_or_choose_network_parameters(
        account, name, chosen, arguments.vpc, arguments.instance_type
    )
    stack = find_created_stack(account, name) if arguments.instance_type else None
    if stack and stack.parameters.has_vpc:
        substitutes, substitution_notes = _substitute_subnets(account, stack, arguments.instance_type)
        defaults |= substitutes
        notes += substitution_notes

    notes += preflight.collect_preflight_warnings(account, name, chosen | defaults)
    defaults |= service_roles.get_missing_role_parameters(account, name)
    if BOUNDARY_PARAMETER not in defaults:
        notes.append(_explain_omitted_boundary(account, name))
    print_to_stderr(*notes, sep="\n", end="\n" if notes else "")
    print_text(*(f"{key}={value}" for key, value in defaults.items()))
    return 0


def _substitute_subnets(
    account: Account, stack: Stack, instance_type: str
) -> tuple[dict[str, str], list[str]]:
    """Return the parameters that take a stack out of the zones which lack an instance type, and notes for the user."""
    before = survey.describe_layout(account, stack, {"InstanceType": instance_type})
    after = before.plan_subnets_for_instance_type()
    if after.parameters.subnets == before.parameters.subnets:
        return {}, []

    notes = [f"Note: SubnetIds leaves out the stack's subnets whose zone lacks {instance_type}."]
    if moved := [name for name in before.member_names if before.get_subnet(name) != after.get_subnet(name)]:
        notes.append(f"Warning: an update with these subnets replaces {', '.join(moved)}.")
    if len({after.get_subnet(name).zone for name in after.member_names}) < networks.ZONE_COUNT:
        notes.append(
            "Warning: these subnets are not in three zones, so the failure of one can stop the cluster."
        )

    names = filter(after.parameters.get, ("SubnetIds", "RouteTableIds"))
    return {name: after.parameters[name] for name in names}, notes


def _explain_omitted_boundary(account: Account, name: str) -> str:
    """Return why the output has no permissions boundary, without which a service role cannot create a stack."""
    if find_created_stack(account, name):
        return (
            f"Note: {BOUNDARY_PARAMETER} is left out, because the stack {name} exists, and keeps its own parameters."
            " For a new stack, add --stack with its name."
        )
    return f"Note: {BOUNDARY_PARAMETER} is left out, because no service role was found for the stack {name}."
