"""Render the Terraform configuration of a stack in HCL. This module does no I/O."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any

MANAGED_BY_PARAMETER = "ManagedBy"
"""The name of the parameter that says which tool manages a stack."""
MANAGED_BY_TERRAFORM = "terraform"
"""The value of that parameter that marks a stack as managed by Terraform."""
TERRAFORM_DELETE_WARNING = (
    "Terraform manages this stack, and its next apply will create an empty cluster. Use terraform destroy."
)
RESOURCE_TEMPLATE = """\
# for a provider in {region}
resource "aws_cloudformation_stack" "{name}" {{
{arguments}
  timeouts {{ # AWS can need half an hour to delete functions that are in a VPC, also when it rolls back
    create = "90m"
    update = "90m"
    delete = "90m"
  }}
  lifecycle {{ # a stack that is replaced has an empty cluster
    prevent_destroy = true
    ignore_changes  = [disable_rollback, on_failure, timeout_in_minutes]
  }}
}}

output "{name}_endpoints" {{
  value = aws_cloudformation_stack.{name}.outputs["ClientEndpoints"]
}}"""
IMPORT_TEMPLATE = """

import {{
  to = aws_cloudformation_stack.{name}
  id = "{identity}"
}}"""


def render_configuration(
    name: str, region: str, request: Mapping[str, Any], parameters: Mapping[str, str], stack_id: str = ""
) -> str:
    """Render the ``aws_cloudformation_stack`` resource and its output.

    ``request`` has the same keys as a CreateStack request. With the ``stack_id`` of an existing stack, add an
    ``import`` block.
    """
    arguments = _format_assignments(
        {
            "name": name,
            **_build_resource_arguments(request, {MANAGED_BY_PARAMETER: MANAGED_BY_TERRAFORM, **parameters}),
        }
    )
    text = RESOURCE_TEMPLATE.format(name=name, region=region, arguments="\n".join(arguments))
    return text + (IMPORT_TEMPLATE.format(name=name, identity=stack_id) if stack_id else "")


def format_changed_arguments(request: Mapping[str, Any], parameters: Mapping[str, str]) -> list[str]:
    """Return the lines of the resource that set these parameters, and the options of a CreateChangeSet request."""
    return _format_assignments(_build_resource_arguments(request, parameters))


def _build_resource_arguments(request: Mapping[str, Any], parameters: Mapping[str, str]) -> dict[str, Any]:
    """Return the non-empty arguments of the ``aws_cloudformation_stack`` resource."""
    arguments = {
        "template_url": request.get("TemplateURL"),
        "iam_role_arn": request.get("RoleARN"),
        "capabilities": request.get("Capabilities"),
        "notification_arns": request.get("NotificationARNs"),
        "parameters": dict(parameters),
        "tags": {tag["Key"]: tag["Value"] for tag in request.get("Tags", ())},
    }
    return {name: value for name, value in arguments.items() if value}


def _format_assignments(values: Mapping[str, Any], indent: str = "  ") -> list[str]:
    """Format values as HCL assignments, aligned as ``terraform fmt`` would. Maps must come last in ``values``."""
    keys = {
        key: key if re.fullmatch(r"(?!for$|null$)[A-Za-z][A-Za-z0-9_-]*", key) else _format_literal(key)
        for key in values
    }
    width = max((len(keys[key]) for key, value in values.items() if not isinstance(value, dict)), default=0)
    lines = []
    for key, value in values.items():
        if isinstance(value, dict):
            lines += [f"{indent}{key} = {{", *_format_assignments(value, f"{indent}  "), f"{indent}}}"]
        else:
            lines.append(f"{indent}{keys[key]:{width}} = {_format_literal(value)}")
    return lines


def _format_literal(value: object) -> str:
    """Format a string or a list of strings as an HCL literal, and escape Terraform's interpolation syntax."""
    if isinstance(value, str) and re.fullmatch(r"0|[1-9][0-9]*", value):
        return value
    return json.dumps(value, ensure_ascii=False).replace("${", "$${").replace("%{", "%%{")
