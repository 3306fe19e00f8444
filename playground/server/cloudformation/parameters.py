"""Make ministack validate and describe the parameters of a stack as CloudFormation does."""

from __future__ import annotations

import html
import re
from typing import Any

from playground.server import internals
from playground.server.internals import Record

EC2_TABLE_BY_PARAMETER_TYPE = {"AWS::EC2::VPC::Id": "_vpcs", "AWS::EC2::Subnet::Id": "_subnets"}
"""The attribute of ministack's EC2 module that stores the resources of each parameter type."""


def patch_parameter_validation() -> None:
    """Patch ministack to validate stack parameters as CloudFormation does.

    Each item of a list parameter is checked against AllowedValues, whereas ministack would compare the whole
    string. VPCs and subnets that do not exist are rejected. A missing value and a missing SSM parameter are reported
    with CloudFormation's messages.
    """
    resolve = internals.changesets._resolve_parameters

    def resolve_and_validate(template: Record, provided: list[Record], *arguments: Any) -> Record:
        declared = template.get("Parameters", {})
        _check_required_parameters_have_values(declared, provided)
        allowed = {
            name: [str(value) for value in parameter["AllowedValues"]]
            for name, parameter in declared.items()
            if parameter.get("Type") == "CommaDelimitedList" and "AllowedValues" in parameter
        }
        loosened = {
            name: {
                key: value
                for key, value in parameter.items()
                if key != "AllowedValues" or name not in allowed
            }
            for name, parameter in declared.items()
        }
        try:
            resolved: Record = resolve({**template, "Parameters": loosened}, provided, *arguments)
        except ValueError as error:
            if missing := re.search("SSM parameter '([^']+)'.*does not exist", str(error)):
                message = f"Unable to fetch parameters [{missing[1]}] from parameter store for this account."
                raise ValueError(message) from error
            raise
        for name, values in allowed.items():
            for entry in resolved[name]["Value"].split(","):
                if entry.strip() not in values:
                    raise ValueError(f"Parameter '{name}' value '{entry}' is not in AllowedValues: {values}")
        _check_vpc_and_subnet_parameters_exist(declared, resolved)
        return resolved

    for module in (internals.changesets, internals.handlers):
        module._resolve_parameters = resolve_and_validate
    internals.resolve_parameters = resolve_and_validate  # Nested stacks call this.


def _check_required_parameters_have_values(declared: Record, provided: list[Record]) -> None:
    """Raise ValueError with all parameters that have neither a default nor a value."""
    names = {entry.get("Key") for entry in provided}
    if missing := [
        name for name, parameter in declared.items() if "Default" not in parameter and name not in names
    ]:
        raise ValueError(f"Parameters: [{', '.join(missing)}] must have values")


def _check_vpc_and_subnet_parameters_exist(declared: Record, resolved: Record) -> None:
    """Raise ValueError if a parameter names a VPC or a subnet that does not exist, as CloudFormation does."""
    for name, parameter in declared.items():
        parameter_type, value = str(parameter.get("Type")), resolved[name]["Value"]
        element_type = parameter_type.removeprefix("List<").removesuffix(">")
        if element_type not in EC2_TABLE_BY_PARAMETER_TYPE:
            continue
        for resource_id in [value] if parameter_type == element_type else value.split(","):
            if resource_id.strip() not in getattr(internals.ec2, EC2_TABLE_BY_PARAMETER_TYPE[element_type]):
                raise ValueError(
                    f"Parameter validation failed: parameter value {resource_id} for parameter name {name}"
                    " does not exist"
                )


def patch_describe_stacks_for_ssm_parameters() -> None:
    """Patch DescribeStacks to report both the name and the value of each SSM parameter that a stack uses.

    As on AWS, ParameterValue contains the name of the SSM parameter, and ResolvedValue contains its value.
    """
    actions = internals.handlers._ACTION_HANDLERS
    describe = actions["DescribeStacks"]

    def describe_with_ssm_names(query: Record) -> Any:
        # A long test run leaves hundreds of deleted stacks. DescribeStacks returns one only if its ID is requested.
        requested = query.get("StackName", ())
        stacks = [
            stack
            for stack in internals.stacks.values()
            if stack.get("StackStatus") != "DELETE_COMPLETE" or stack["StackId"] in requested
        ]
        for stack in stacks:
            resolved = stack.get("_resolved_params", {})
            for parameter in stack.get("Parameters", []):
                parameter["ParameterValue"] = resolved.get(parameter["ParameterKey"], {}).get(
                    "SsmName", parameter["ParameterValue"]
                )
        status, headers, body = describe(query)
        for stack in stacks:
            body = _add_resolved_ssm_values_to_response(body, stack)
        return status, headers, body

    actions["DescribeStacks"] = describe_with_ssm_names


def _add_resolved_ssm_values_to_response(body: bytes, stack: Record) -> bytes:
    """Add the resolved values of a stack's SSM parameters to a DescribeStacks response.

    Each ResolvedValue element contains the value that the SSM parameter had at the stack's last update.
    """
    before, identity, rest = body.partition(f"<StackId>{stack['StackId']}</StackId>".encode())
    for name, parameter in stack.get("_resolved_params", {}).items():
        if "SsmName" in parameter:
            key = f"<ParameterKey>{name}</ParameterKey>"
            value = f"<ResolvedValue>{html.escape(str(parameter['Value']))}</ResolvedValue>"
            rest = rest.replace(key.encode(), (key + value).encode(), 1)
    return before + identity + rest
