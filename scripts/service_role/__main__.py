"""Writes role.yaml: the service role of the stacks, and the permissions boundary of their functions.

    make role

The permissions come from the templates, CloudFormation's resource schemas, and IAM's list of actions. cfn-lint has the
last two.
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

from etcd_resize_cli.templates import Loader
from scripts.service_role.names import Scope, arn, shortest
from scripts.service_role.needs import READS, Need, Resource, needs, resources
from scripts.service_role.statements import LIMIT, Statement, by_type, of_functions, of_role

ROOT = Path(__file__).parents[2]
FILE = ROOT / "role.yaml"
DATA = ROOT / "playground/server/permissions.json"
SKELETON = Path(__file__).with_name("role.yaml.in")
MAIN, WATCH, MEMBER = "template.yaml", "watch.yaml", "member.yaml"
REGION = "us-east-1"
NESTED = ("Etcd", "Member", "Network")
"""What the examples call the stacks that they nest."""
REVISION = re.compile(r"'etcd-resize:revision', Value: '(\d+)'")
REQUIRED_REVISION = re.compile(r"(?<=ServiceRoleRevision: )\d+")
"""The place in template.yaml from which ``etcd-resize status`` learns which revision a stack needs."""
OF_CLUSTER = {"cloudwatch", "ec2", "kms", "route53", "s3", "ssm"}
"""The services whose permissions are in the policy ``Cluster``. A managed policy has 6,144 characters at most."""
WITHOUT_RESOURCE = {"cloudwatch:DescribeAlarms"}
"""Actions that AWS can evaluate without a resource, although IAM's list has one. Then a policy must not limit them."""
QUOTED = {"Null", "false", "true"}
"""Words that YAML would not read as text."""
LINE = 120


def text(templates: Mapping[str, Any], now: str) -> str:
    """role.yaml for these templates. ``now``: what it is today. With other permissions, it gets a new revision."""
    revision = int(match[1]) if (match := REVISION.search(now)) else 1
    unchanged = _filled(templates, revision)
    return unchanged if unchanged == now or not match else _filled(templates, revision + 1)


def set_required_revision(template: str, role: str) -> str:
    """Return the text of template.yaml, changed so that it requires the revision of this text of role.yaml."""
    (revision,) = REVISION.findall(role)
    return REQUIRED_REVISION.sub(revision, template)


def read(folder: Path = ROOT) -> dict[str, Any]:
    """The templates of a cluster, by file name."""
    return {name: _template(folder / name) for name in (MAIN, WATCH, MEMBER)}


def _template(path: Path) -> Any:
    return yaml.load(path.read_text(encoding="utf-8"), Loader)  # noqa: S506 - it is a safe loader


def scopes(templates: Mapping[str, Any]) -> list[Scope]:
    """The names of the resources in all templates."""
    main, watch, member = (
        {resource.name: resource for resource in resources(templates[name])} for name in (MAIN, WATCH, MEMBER)
    )
    outer = Scope(main, {})
    parameters = main["Watch"].properties["Parameters"]
    inner = Scope(watch, {name: outer.text(value) for name, value in parameters.items()})
    examples = {name: Resource(name, "AWS::CloudFormation::Stack", {}) for name in NESTED}
    return [outer, inner, Scope(member, {}), Scope(examples, {})]


def _filled(templates: Mapping[str, Any], revision: int) -> str:
    all_scopes = scopes(templates)
    all_needs = needed(all_scopes)
    cluster, functions = (
        of_role(
            [need for need in all_needs if (need.action.partition(":")[0] in OF_CLUSTER) == is_own],
            all_scopes,
            takes,
        )
        for is_own in (True, False)
    )
    roles = {
        arn(resource, scope)
        for scope in all_scopes
        for resource in scope.resources.values()
        if resource.type == "AWS::IAM::Role"
    }
    of_keys = next(
        statement["Action"] for statement in cluster if "kms:ScheduleKeyDeletion" in statement["Action"]
    )
    values = {
        "REVISION": str(revision),
        "ROLES": _list(shortest(roles), 18),
        "KEY_ACTIONS": _list([action for action in of_keys if not READS.match(action)], 14),
        "BOUNDARY": _statements(of_functions(all_scopes)),
        "CLUSTER": _statements(cluster),
        "FUNCTIONS": _statements(functions),
    }
    return re.sub(r"@([A-Z_]+)@", lambda match: values[match[1]], SKELETON.read_text(encoding="utf-8"))


def needed(scopes: Iterable[Scope]) -> list[Need]:
    """What CloudFormation needs for the resources in all these templates."""
    all_needs = needs((resource for scope in scopes for resource in scope.resources.values()), schema)
    return [need for need in all_needs if _action(need.action) is not None]  # some schemas name others


def data(templates: Mapping[str, Any]) -> str:
    """What the playground's CloudFormation demands of a service role, also for the resources of the examples."""
    examples = [_template(path) for path in (ROOT / "network.yaml", *sorted(ROOT.glob("examples/*.yaml")))]
    others = {one.name: one for template in examples for one in resources(template)}
    return json.dumps(by_type(needed([*scopes(templates), Scope(others, {})])), indent=1) + "\n"


def takes(action: str) -> bool:
    """Whether IAM can limit the action to resources."""
    return action not in WITHOUT_RESOURCE and bool((_action(action) or {}).get("Resources"))


def _statements(statements: Iterable[Statement]) -> str:
    return "\n".join(_statement(statement) for statement in statements)


def _statement(statement: Statement) -> str:
    """A statement as YAML, inside the list of a policy document."""
    lines = [
        "          - Effect: Allow",
        f"            Action:{_list(statement['Action'], 14)}",
        f"            Resource:{_list(statement['Resource'], 14)}",
    ]
    if statement["Condition"]:
        lines.append("            Condition:")
    for operator, tests in statement["Condition"].items():
        shown = ", ".join(f"'{key}': {_value(value)}" for key, value in tests.items())
        lines.append(f"              {_value(operator)}: {{{shown}}}")
    return "\n".join(lines)


def _list(values: Sequence[str], indent: int) -> str:
    """What follows the colon: a value on the same line, or a list on lines of its own."""
    if len(values) == 1:
        return f" {_value(values[0])}"
    begin = "\n" + " " * indent
    if any("$" in value for value in values):
        return begin + begin.join(f"- {_value(value)}" for value in values)
    return begin + begin.join(wrap(f"[{', '.join(values)}]", LINE - indent, subsequent_indent=" "))


def _value(value: str | Sequence[str]) -> str:
    if not isinstance(value, str):
        return _value(value[0]) if len(value) == 1 else f"[{', '.join(map(_value, value))}]"
    if value == LIMIT:
        return "!If [HasPermissionsBoundary, !Ref PermissionsBoundary, !Ref Boundary]"
    if "$" in value:
        return f"!Sub '{value}'"
    return value if re.fullmatch(r"[A-Za-z][\w:.-]*\w", value) and value not in QUOTED else f"'{value}'"


def schema(kind: str) -> Mapping[str, Any]:
    """CloudFormation's schema of a resource type."""
    definition: Mapping[str, Any] = PROVIDER_SCHEMA_MANAGER.get_resource_schema(REGION, kind).schema
    return definition


@cache
def _actions() -> Mapping[str, Any]:
    """IAM's actions by service, in lower case, each with the types of resources that it takes."""
    listed = files("cfnlint") / "data/AdditionalSpecs/Policies.json"
    services: Mapping[str, Any] = json.loads(listed.read_text(encoding="utf-8"))
    return services


def _action(action: str) -> Mapping[str, Any] | None:
    service, _, name = action.lower().partition(":")
    definition: Mapping[str, Any] | None = _actions().get(service, {}).get("Actions", {}).get(name)
    return definition


def main() -> int:
    """Write the files. Returns the exit status."""
    now = FILE.read_text(encoding="utf-8") if FILE.exists() else ""
    role, template = text(read(), now), ROOT / MAIN
    FILE.write_text(role, encoding="utf-8")
    template.write_text(set_required_revision(template.read_text(encoding="utf-8"), role), encoding="utf-8")
    DATA.write_text(data(read()), encoding="utf-8")
    return 0


if __name__ == "__main__":
    sys.exit(main())
