"""Generate role.yaml, which defines the service role of the stacks and the permissions boundary of their functions.

    make role

The permissions are derived from the templates, CloudFormation's resource schemas and IAM's list of actions.
cfn-lint supplies the schemas and the list.
"""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Iterable, Mapping, Sequence
from functools import cache
from importlib.resources import files
from pathlib import Path
from textwrap import wrap
from typing import Any

import yaml
from cfnlint.schema import PROVIDER_SCHEMA_MANAGER  # type: ignore[import-untyped]

from etcd_resize_cli.templates import TemplateLoader
from scripts.service_role.names import Scope, build_arn_pattern, remove_redundant_patterns
from scripts.service_role.needs import (
    READ_ACTION_PATTERN,
    RequiredPermission,
    Resource,
    derive_required_permissions,
    iter_template_resources,
)
from scripts.service_role.statements import (
    BOUNDARY_PLACEHOLDER,
    Statement,
    build_permissions_boundary_statements,
    build_service_role_statements,
    group_permissions_by_type,
)

ROOT = Path(__file__).parents[2]
ROLE_TEMPLATE_FILE = ROOT / "role.yaml"
PLAYGROUND_PERMISSIONS_FILE = ROOT / "playground/server/permissions.json"
SKELETON_FILE = Path(__file__).with_name("role.yaml.in")
MAIN_TEMPLATE_NAME, WATCH_TEMPLATE_NAME, MEMBER_TEMPLATE_NAME = "template.yaml", "watch.yaml", "member.yaml"
SCHEMA_REGION = "us-east-1"
EXAMPLE_NESTED_STACK_IDS = ("Etcd", "Member", "Network")
"""The logical IDs of the nested stacks in the example templates."""
REVISION_PATTERN = re.compile(r"'etcd-resize:revision', Value: '(\d+)'")
REQUIRED_REVISION_PATTERN = re.compile(r"(?<=ServiceRoleRevision: )\d+")
"""The place in template.yaml from which ``etcd-resize status`` learns which revision a stack needs."""
OPTIONAL_REVISIONS = {25, 26}
"""The revisions that add permissions only as a precaution, so that a stack also works with the revision before."""
CLUSTER_POLICY_SERVICES = {"cloudwatch", "ec2", "kms", "route53", "s3", "ssm"}
"""The services whose permissions go into the policy ``Cluster``. A managed policy is limited to 6,144 characters."""
UNRESTRICTABLE_ACTIONS = {"cloudwatch:DescribeAlarms"}
"""The actions that AWS may evaluate without a resource, although IAM lists one. A policy must not restrict them."""
YAML_KEYWORDS = {"Null", "false", "true"}
"""The words that must be quoted, because YAML would not read them as strings."""
MAX_LINE_LENGTH = 120


def generate_role_template(templates: Mapping[str, Any], current_text: str) -> str:
    """Return the text of role.yaml, with the permissions that the cluster's templates need.

    If the result differs from ``current_text``, the role's revision number is incremented.
    """
    revision = int(match[1]) if (match := REVISION_PATTERN.search(current_text)) else 1
    same_revision_text = _render_role_template(templates, revision)
    return (
        same_revision_text
        if same_revision_text == current_text or not match
        else _render_role_template(templates, revision + 1)
    )


def set_required_role_revision(template: str, role: str) -> str:
    """Return the text of template.yaml with ``ServiceRoleRevision`` set to the revision in ``role``.

    ``role`` is the text of role.yaml. If its revision is optional, the last revision that is not optional is used.
    """
    (revision,) = map(int, REVISION_PATTERN.findall(role))
    while revision in OPTIONAL_REVISIONS:
        revision -= 1
    return REQUIRED_REVISION_PATTERN.sub(str(revision), template)


def load_cluster_templates(folder: Path = ROOT) -> dict[str, Any]:
    """Return the parsed templates of a cluster, by file name."""
    return {
        name: _load_template(folder / name)
        for name in (MAIN_TEMPLATE_NAME, WATCH_TEMPLATE_NAME, MEMBER_TEMPLATE_NAME)
    }


def _load_template(path: Path) -> Any:
    return yaml.load(path.read_text(encoding="utf-8"), TemplateLoader)  # noqa: S506 - it is a safe loader


def build_template_scopes(templates: Mapping[str, Any]) -> list[Scope]:
    """Return one ``Scope`` for each of the cluster's templates. A scope holds the resources and parameters.

    One more scope holds the nested stacks of the example templates.
    """
    main, watch, member = (
        {resource.name: resource for resource in iter_template_resources(templates[name])}
        for name in (MAIN_TEMPLATE_NAME, WATCH_TEMPLATE_NAME, MEMBER_TEMPLATE_NAME)
    )
    main_scope = Scope(main, {})
    parameters = main["Watch"].properties["Parameters"]
    watch_scope = Scope(
        watch, {name: main_scope.build_wildcard_pattern(value) for name, value in parameters.items()}
    )
    examples = {name: Resource(name, "AWS::CloudFormation::Stack", {}) for name in EXAMPLE_NESTED_STACK_IDS}
    return [main_scope, watch_scope, Scope(member, {}), Scope(examples, {})]


def _render_role_template(templates: Mapping[str, Any], revision: int) -> str:
    """Render role.yaml from its skeleton role.yaml.in by inserting the generated policies and the revision."""
    all_scopes = build_template_scopes(templates)
    permissions = collect_required_permissions(all_scopes)
    cluster, functions = (
        build_service_role_statements(
            [
                permission
                for permission in permissions
                if (permission.action.partition(":")[0] in CLUSTER_POLICY_SERVICES) == is_cluster_policy
            ],
            all_scopes,
            supports_resource_restriction,
        )
        for is_cluster_policy in (True, False)
    )
    roles = {
        build_arn_pattern(resource, scope)
        for scope in all_scopes
        for resource in scope.resources.values()
        if resource.type == "AWS::IAM::Role"
    }
    key_actions = next(
        statement["Action"] for statement in cluster if "kms:ScheduleKeyDeletion" in statement["Action"]
    )
    values = {
        "REVISION": str(revision),
        "ROLES": _format_yaml_list(remove_redundant_patterns(roles), 18),
        "KEY_ACTIONS": _format_yaml_list(
            [action for action in key_actions if not READ_ACTION_PATTERN.match(action)], 14
        ),
        "BOUNDARY": _format_statements(build_permissions_boundary_statements(all_scopes)),
        "CLUSTER": _format_statements(cluster),
        "FUNCTIONS": _format_statements(functions),
    }
    return re.sub(r"@([A-Z_]+)@", lambda match: values[match[1]], SKELETON_FILE.read_text(encoding="utf-8"))


def collect_required_permissions(scopes: Iterable[Scope]) -> list[RequiredPermission]:
    """Return the permissions that CloudFormation needs for the resources in all these scopes."""
    permissions = derive_required_permissions(
        (resource for scope in scopes for resource in scope.resources.values()), get_resource_schema
    )
    # Some schemas list unknown actions.
    return [permission for permission in permissions if _find_iam_action(permission.action) is not None]


def render_playground_permissions(templates: Mapping[str, Any]) -> str:
    """Return the content of permissions.json, which the playground uses to check a service role's permissions.

    The resources of network.yaml and of the examples are included.
    """
    examples = [
        _load_template(path) for path in (ROOT / "network.yaml", *sorted(ROOT.glob("examples/*.yaml")))
    ]
    example_resources = {
        resource.name: resource for template in examples for resource in iter_template_resources(template)
    }
    return (
        json.dumps(
            group_permissions_by_type(
                collect_required_permissions(
                    [*build_template_scopes(templates), Scope(example_resources, {})]
                )
            ),
            indent=1,
        )
        + "\n"
    )


def supports_resource_restriction(action: str) -> bool:
    """Return whether an IAM policy can restrict the action to specific resources."""
    return action not in UNRESTRICTABLE_ACTIONS and bool((_find_iam_action(action) or {}).get("Resources"))


def _format_statements(statements: Iterable[Statement]) -> str:
    return "\n".join(_format_statement(statement) for statement in statements)


def _format_statement(statement: Statement) -> str:
    """Format an IAM statement as YAML, indented as an item in a policy document's list."""
    lines = [
        "          - Effect: Allow",
        f"            Action:{_format_yaml_list(statement['Action'], 14)}",
        f"            Resource:{_format_yaml_list(statement['Resource'], 14)}",
    ]
    if statement["Condition"]:
        lines.append("            Condition:")
    for operator, tests in statement["Condition"].items():
        pairs = ", ".join(f"'{key}': {_format_inline_yaml_value(value)}" for key, value in tests.items())
        lines.append(f"              {_format_inline_yaml_value(operator)}: {{{pairs}}}")
    return "\n".join(lines)


def _format_yaml_list(values: Sequence[str], indent: int) -> str:
    """Format a list of strings as the value of a YAML key.

    The result follows the key's colon. A single value stays on the same line, and several values go on the
    following lines.
    """
    if len(values) == 1:
        return f" {_format_inline_yaml_value(values[0])}"
    line_start = "\n" + " " * indent
    if any("$" in value for value in values):
        return line_start + line_start.join(f"- {_format_inline_yaml_value(value)}" for value in values)
    return line_start + line_start.join(
        wrap(f"[{', '.join(values)}]", MAX_LINE_LENGTH - indent, subsequent_indent=" ")
    )


def _format_inline_yaml_value(value: str | Sequence[str]) -> str:
    """Format a string or a list of strings as inline YAML, with quotes or ``!Sub`` where necessary."""
    if not isinstance(value, str):
        return (
            _format_inline_yaml_value(value[0])
            if len(value) == 1
            else f"[{', '.join(map(_format_inline_yaml_value, value))}]"
        )
    if value == BOUNDARY_PLACEHOLDER:
        return "!If [HasPermissionsBoundary, !Ref PermissionsBoundary, !Ref Boundary]"
    if "$" in value:
        return f"!Sub '{value}'"
    return (
        value if re.fullmatch(r"[A-Za-z][\w:.-]*\w", value) and value not in YAML_KEYWORDS else f"'{value}'"
    )


def get_resource_schema(resource_type: str) -> Mapping[str, Any]:
    """Return CloudFormation's schema of a resource type."""
    definition: Mapping[str, Any] = PROVIDER_SCHEMA_MANAGER.get_resource_schema(
        SCHEMA_REGION, resource_type
    ).schema
    return definition


@cache
def _load_iam_actions() -> Mapping[str, Any]:
    """Return IAM's actions by service, in lowercase, each with the resource types that it applies to."""
    policies_file = files("cfnlint") / "data/AdditionalSpecs/Policies.json"
    services: Mapping[str, Any] = json.loads(policies_file.read_text(encoding="utf-8"))
    return services


def _find_iam_action(action: str) -> Mapping[str, Any] | None:
    service, _, name = action.lower().partition(":")
    definition: Mapping[str, Any] | None = _load_iam_actions().get(service, {}).get("Actions", {}).get(name)
    return definition


def main() -> int:
    """Write role.yaml and the playground's permissions.json, and set the role's revision in template.yaml."""
    current_text = ROLE_TEMPLATE_FILE.read_text(encoding="utf-8") if ROLE_TEMPLATE_FILE.exists() else ""
    role, template = generate_role_template(load_cluster_templates(), current_text), ROOT / MAIN_TEMPLATE_NAME
    ROLE_TEMPLATE_FILE.write_text(role, encoding="utf-8")
    template.write_text(
        set_required_role_revision(template.read_text(encoding="utf-8"), role), encoding="utf-8"
    )
    PLAYGROUND_PERMISSIONS_FILE.write_text(
        render_playground_permissions(load_cluster_templates()), encoding="utf-8"
    )
    return 0


if __name__ == "__main__":
    sys.exit(main())
