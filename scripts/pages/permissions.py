"""Generate docs/reference/permissions.md, which describes the operators' policies, from their permissions.

Run ``make permissions``.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from string import Template

from etcd_resize_cli.cloud.permissions import GRANTS_BY_POLICY
from playground.host.tools import ROOT

PAGE_FILE = ROOT / "docs/reference/permissions.md"
SKELETON_FILE = Path(__file__).with_name("permissions.md.in")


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
    return Template(SKELETON_FILE.read_text(encoding="utf-8")).substitute(
        purposes="\n".join(format_purpose_rows())
    )


if __name__ == "__main__":
    PAGE_FILE.write_text(render_page(), encoding="utf-8")
