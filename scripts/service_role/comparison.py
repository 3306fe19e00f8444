"""Compare the service roles with the resource schemas of the installed cfn-lint, and change no file.

``make test-newest`` runs this module with the newest cfn-lint.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Mapping
from importlib.metadata import version
from pathlib import Path
from typing import Any

import yaml

from etcd_resize_cli.templates import TemplateLoader
from scripts.service_role import __main__ as service_role
from scripts.service_role.statements import ensure_list

GRANTING_POLICIES = ("Cluster", "Functions")
ADVICE = (
    "Run make lock. If a permission serves only a property that the templates never set, add it to"
    " PERMISSIONS_BY_PROPERTY in scripts/service_role/needs.py. Then run make role."
)


def describe_missing_permissions(
    templates: Mapping[str, Any], current_texts: Mapping[Path, str]
) -> list[str]:
    """Return one sentence for each action that a role lacks, or that it allows on too few resources."""
    needed = service_role.collect_required_permissions(service_role.build_template_scopes(templates))
    sentences = []
    for file, text in service_role.generate_role_templates(templates, current_texts).items():
        missing = _list_grants(text) - _list_grants(current_texts[file])
        for action in sorted({action for action, _ in missing}):
            types = sorted({permission.type for permission in needed if permission.action == action})
            sentences.append(f"{file.name} lacks {action} for {' and '.join(types) or 'a resource'}.")
    return sentences


def _list_grants(role: str) -> set[tuple[str, str]]:
    """Return each action that a role's template allows, with one of its resources and its condition as JSON."""
    resources = yaml.load(role, TemplateLoader)["Resources"]  # noqa: S506 - it is a safe loader
    return {
        (action, json.dumps([resource, statement.get("Condition")]))
        for policy in GRANTING_POLICIES
        for statement in resources[policy]["Properties"]["PolicyDocument"]["Statement"]
        if statement["Effect"] == "Allow"
        for action in ensure_list(statement["Action"])
        for resource in ensure_list(statement.get("Resource"))
    }


def main() -> int:
    """Print the permissions that the roles lack, and return 1 if there are any."""
    missing = describe_missing_permissions(
        service_role.load_cluster_templates(), service_role.read_role_templates()
    )
    print(f"Compared the service roles with the schemas of cfn-lint {version('cfn-lint')}.")
    print(*([*missing, ADVICE] if missing else ["They lack no permission."]), sep="\n")
    return 1 if missing else 0


if __name__ == "__main__":
    sys.exit(main())
