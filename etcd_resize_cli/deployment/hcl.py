"""Writes Terraform's configuration of a stack. PURE."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any

from etcd_resize.model.records import AUTOMATIC

MANAGED_BY, TERRAFORM = "ManagedBy", "terraform"
"""The parameter that marks a stack of Terraform, and its value."""
RECREATES = (
    "Terraform manages this stack, and its next apply will create an empty cluster. Use terraform destroy."
)
RESOURCE = """\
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
IMPORT = """

import {{
  to = aws_cloudformation_stack.{name}
  id = "{identity}"
}}"""


def configuration(
    name: str, region: str, request: Mapping[str, Any], parameters: Mapping[str, str], identity: str = ""
) -> str:
    """The resource and its output. ``request``: as for CreateStack. ``identity``: the ID of a stack that exists."""
    arguments = _assignments({"name": name, **_arguments(request, {MANAGED_BY: TERRAFORM, **parameters})})
    text = RESOURCE.format(name=name, region=region, arguments="\n".join(arguments))
    return text + (IMPORT.format(name=name, identity=identity) if identity else "")


def undone(
    name: str, before: Mapping[str, str], requested: Mapping[str, str], request: Mapping[str, Any]
) -> str:
    """The warning for a change that Terraform would undo; empty if it would not.

    ``before``, ``requested``: parameters. ``request``: what else changes, as for CreateChangeSet.
    """
    if {before.get(MANAGED_BY), requested.get(MANAGED_BY, TERRAFORM)} != {TERRAFORM}:
        return ""
    # an earlier value of AUTOMATIC replaces no member
    changed = {
        key: value for key, value in requested.items() if key != AUTOMATIC and value != before.get(key)
    }
    lines = _assignments(_arguments(request, changed))
    warning = f"Warning: Terraform manages {name}, and its next apply will undo this change. To keep it, set:"
    return "\n".join([warning, *lines]) if lines else ""


def _arguments(request: Mapping[str, Any], parameters: Mapping[str, str]) -> dict[str, Any]:
    """The arguments of ``aws_cloudformation_stack`` that are not empty."""
    arguments = {
        "template_url": request.get("TemplateURL"),
        "iam_role_arn": request.get("RoleARN"),
        "capabilities": request.get("Capabilities"),
        "notification_arns": request.get("NotificationARNs"),
        "parameters": dict(parameters),
        "tags": {tag["Key"]: tag["Value"] for tag in request.get("Tags", ())},
    }
    return {name: value for name, value in arguments.items() if value}


def _assignments(values: Mapping[str, Any], indent: str = "  ") -> list[str]:
    """Lines as `terraform fmt` aligns them. Maps must come last."""
    keys = {
        key: key if re.fullmatch(r"(?!for$|null$)[A-Za-z][A-Za-z0-9_-]*", key) else _literal(key)
        for key in values
    }
    width = max((len(keys[key]) for key, value in values.items() if not isinstance(value, dict)), default=0)
    lines = []
    for key, value in values.items():
        if isinstance(value, dict):
            lines += [f"{indent}{key} = {{", *_assignments(value, f"{indent}  "), f"{indent}}}"]
        else:
            lines.append(f"{indent}{keys[key]:{width}} = {_literal(value)}")
    return lines


def _literal(value: object) -> str:
    """A string or a list of strings, in which Terraform expands nothing."""
    if isinstance(value, str) and re.fullmatch(r"0|[1-9][0-9]*", value):
        return value
    return json.dumps(value, ensure_ascii=False).replace("${", "$${").replace("%{", "%%{")
