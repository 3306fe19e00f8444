"""Generate docs/reference/permissions.md, with the operators' IAM policies, from the command's list of permissions.

Run ``make permissions``.
"""

from __future__ import annotations

import json
import textwrap
from collections.abc import Iterable, Iterator
from pathlib import Path
from string import Template
from typing import Any

from etcd_resize_cli.cloud.permissions import GRANTS_BY_POLICY, STACK_NAMES, Grant
from playground.host.tools import ROOT
from scripts.service_role.statements import PolicyBuilder

PAGE_FILE = ROOT / "docs/reference/permissions.md"
SKELETON_FILE = Path(__file__).with_name("permissions.md.in")
MAX_LINE_LENGTH = 120


def build_statements(grants: Iterable[Grant]) -> list[dict[str, Any]]:
    """Merge the grants into IAM statements, one for each combination of resources and conditions."""
    builder = PolicyBuilder()
    for grant in grants:
        builder.allow(grant.actions.split(), grant.resources, grant.condition)
    return [
        {"Effect": "Allow", **{key: value for key, value in statement.items() if value}}
        for statement in builder.build_statements()
    ]


def format_policy(grants: Iterable[Grant]) -> str:
    """Format the grants as the JSON of an IAM policy. Lists are wrapped, so that the page stays short."""
    wrapper = textwrap.TextWrapper(MAX_LINE_LENGTH, "    ", "      ", break_on_hyphens=False)
    statements = (
        ",\n".join(wrapper.fill(f'"{key}": {json.dumps(value)}') for key, value in statement.items())
        for statement in build_statements(grants)
    )
    body = "\n  }, {\n".join(statements)
    return f'{{\n  "Version": "2012-10-17",\n  "Statement": [{{\n{body}\n  }}]\n}}'


def format_purpose_rows() -> Iterator[str]:
    """Yield a table row for each purpose, with its actions and the smallest policy that has them."""
    rows: dict[str, tuple[str, set[str]]] = {}
    for policy, grants in GRANTS_BY_POLICY.items():
        for grant in grants:
            _, actions = rows.setdefault(grant.purpose, (policy, set()))
            actions.update(f"`{action}`" for action in grant.actions.split())
    for purpose, (policy, actions) in rows.items():
        yield f"| {purpose} | {', '.join(sorted(actions))} | {policy} |"


def render_page() -> str:
    """Return the Markdown of the page."""
    policies = {name.replace("-", "_"): format_policy(grants) for name, grants in GRANTS_BY_POLICY.items()}
    return Template(SKELETON_FILE.read_text(encoding="utf-8")).substitute(
        policies, stack_names=STACK_NAMES, purposes="\n".join(format_purpose_rows())
    )


if __name__ == "__main__":
    PAGE_FILE.write_text(render_page(), encoding="utf-8")
