"""Refuse an update that reuses a template to which CloudFormation would not apply the new values.

The transform ``AWS::LanguageExtensions`` replaces references to parameters with their values. ``UsePreviousTemplate``
reuses the result, so the update would succeed and change nothing
(https://docs.aws.amazon.com/AWSCloudFormation/latest/APIReference/API_UpdateStack.html).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import yaml

from etcd_resize_cli.cloud.cloudformation.stacks import Stack, parse_template_body
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.diagnosis.actions import AwsCommand, format_actions
from etcd_resize_cli.errors import CommandError

LANGUAGE_EXTENSIONS = "AWS::LanguageExtensions"


def require_reusable_template(
    account: Account, stack: Stack, requested: Mapping[str, str], options: str
) -> None:
    """Raise CommandError unless the ``requested`` values would take effect. ``options`` has the global options."""
    assignments = [
        f"{name}={value}" for name, value in requested.items() if value != stack.parameters.get(name)
    ]
    if assignments and LANGUAGE_EXTENSIONS in _fetch_transforms(account, stack):
        raise CommandError(_describe_refusal(stack, assignments, options))


def _fetch_transforms(account: Account, stack: Stack) -> list[str]:
    """Return the names of the transforms in the stack's template. Only the summary is left if that cannot be read."""
    client = account.client("cloudformation")
    with denials.skip_on_error("check whether the template accepts new values", yaml.YAMLError):
        body = client.get_template(StackName=stack.id, TemplateStage="Original")["TemplateBody"]
        return _list_transforms(parse_template_body(body))
    return list(client.get_template_summary(StackName=stack.id).get("DeclaredTransforms", ()))


def _list_transforms(template: Mapping[str, Any]) -> list[str]:
    """Return the names in the section ``Transform``, which has one entry or a list, of names or of mappings."""
    section = template.get("Transform", [])
    entries = section if isinstance(section, list) else [section]
    return [entry.get("Name", "") if isinstance(entry, Mapping) else entry for entry in entries]


def _describe_refusal(stack: Stack, assignments: list[str], options: str) -> str:
    reason = (
        f"the stack {stack.name} was not updated, because its template has the transform {LANGUAGE_EXTENSIONS}."
        " CloudFormation applies new values to such a template only if you deploy the template itself."
    )
    if stack.root_id:
        return f"{reason} Set {' '.join(assignments)} in the template of {stack.parent_name}, and deploy that stack"

    deployment = AwsCommand(
        (
            *("cloudformation", "deploy", "--stack-name", stack.name, "--template-file", "FILE"),
            *("--capabilities", "CAPABILITY_NAMED_IAM", "CAPABILITY_AUTO_EXPAND"),
            *("--parameter-overrides", *assignments),
        )
    )
    return (
        f"{reason} Give these parameters to the tool that has deployed it, such as sam, or run this with the path of"
        f" your template as FILE:\n  {format_actions([deployment], options)}"
    )
