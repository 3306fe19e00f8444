"""Generate docs/reference/parameters.md from template.yaml, grouped as in the CloudFormation console.

Run ``.venv/bin/python -m scripts.pages.parameters``.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

import yaml

from etcd_resize_cli.templates import TemplateLoader
from playground.host.tools import ROOT

PAGE_FILE, TEMPLATE_FILE = ROOT / "docs/reference/parameters.md", ROOT / "template.yaml"
DOCUMENTATION_LINKS = {
    "AlarmTopicArn": "../incidents/README.md#alarms",
    "BaseUserData": "../guides/user-data.md",
    "CloudWatchMetrics": "costs.md",
    "Dialect": "cloud-init.md",
    "Domain": "../guides/clients.md#dns-names",
    "EtcdUser": "../guides/etcd-auth.md",
    "EtcdVersion": "../guides/replacing.md#upgrade-etcd",
    "ClientCertAuth": "../guides/existing-cluster.md#with-authentication",
    "EtcdOptions": "etcd-options.md",
    "ExistingEndpoints": "../guides/existing-cluster.md",
    "ExistingTlsBucketKey": "../guides/existing-cluster.md#with-tls",
    "HealAfterMinutes": "../guides/replacing.md#replace-dead-members-automatically",
    "Members": "../guides/replacing.md",
    "RefreshDays": "../guides/replacing.md#patch-the-operating-system",
    "RestoreLeases": "../incidents/after-recovery.md#leases",
    "RestoreFrom": "../guides/snapshots.md#a-new-stack-from-a-snapshot",
    "SnapshotCopyBucket": "../guides/snapshots.md#copy-snapshots-to-another-region",
    "Tls": "../guides/tls.md",
    "TlsAuthorities": "../guides/tls.md#change-the-certificate-authority",
}
"""The page that explains each parameter in more detail."""
PAGE_HEADER = """\
# Parameters

This page lists the parameters of the stack. `make parameters` generates it from `template.yaml`.

To set a parameter, pass it to `deploy`, as in `etcd-resize deploy ClusterSize=3`. All other parameters keep their
values. To make a parameter empty, write it like `'EtcdUser=""'`.

You can also use `sam deploy --parameter-overrides ClusterSize=3`, or give `sam` a file like `file://parameters.yaml`.
Take care with `sam`: it ignores a misspelled name, and it cuts a value off at the first space.

If a description says "Applies to new members", a deployment does not change the members that are already running.
They keep the old value until you [replace them](../guides/replacing.md), and the stack's output `Outdated` lists them.

The default image and instance type are for arm64. For amd64, set both
`ImageId=/aws/service/debian/release/13/latest/amd64` and `InstanceType=t3.small`.
"""


def render_page(template: Mapping[str, Any]) -> str:
    """Return the Markdown page for a template. Each parameter must belong to exactly one group."""
    parts = [PAGE_HEADER]
    for group in template["Metadata"]["AWS::CloudFormation::Interface"]["ParameterGroups"]:
        rows = {
            name: _render_default_and_description_cells(template["Parameters"][name])
            for name in group["Parameters"]
        }
        title = group["Label"]["default"]
        parts.append(f"\n## {title}\n\n| Parameter | Default | Description |\n|---|---|---|\n")
        parts += [f"| {names} | {row} |\n" for row, names in _merge_numbered_rows(rows).items()]
    return "".join(parts)


def _render_default_and_description_cells(parameter: Mapping[str, Any]) -> str:
    """Return the Markdown table cells that show a parameter's default value and its description."""
    text = " ".join(parameter["Description"].split())
    default = f"`{parameter['Default']}`" if parameter.get("Default", "") != "" else ""
    return f"{default} | {f'{text} {_describe_constraints(parameter, text)}'.rstrip().replace('|', '&#124;')}"


def _describe_constraints(parameter: Mapping[str, Any], description: str) -> str:
    """Return a sentence that states a parameter's allowed values or its numeric range, or an empty string.

    The allowed values are not repeated if ``description`` already mentions all of them.
    """
    allowed = list(dict.fromkeys(str(value).lower() for value in parameter.get("AllowedValues", ())))
    if not all(re.search(rf"\b{re.escape(value)}\b", description) for value in allowed):
        return f"Values: {', '.join(f'`{value}`' for value in allowed)}."
    if "MinValue" in parameter:
        return f"Values: {parameter['MinValue']} to {parameter['MaxValue']}."
    return ""


def _merge_numbered_rows(rows: Mapping[str, str]) -> dict[str, str]:
    """Merge the table rows of parameters that differ only in a number, such as Replace1 and Replace2.

    Return a mapping from the text of each remaining row to its first cell, which names the parameters.
    """
    names_by_row: dict[str, list[str]] = {}
    for name, row in rows.items():
        number = re.search(r"\d+$", name)
        names_by_row.setdefault(re.sub(rf"\b{number[0]}\b", "N", row, count=1) if number else row, []).append(
            _format_name_with_link(name)
        )
    return {row: " to ".join(dict.fromkeys((names[0], names[-1]))) for row, names in names_by_row.items()}


def _format_name_with_link(name: str) -> str:
    return f"[`{name}`]({DOCUMENTATION_LINKS[name]})" if name in DOCUMENTATION_LINKS else f"`{name}`"


def main() -> None:
    """Write docs/reference/parameters.md."""
    template = yaml.load(TEMPLATE_FILE.read_text(encoding="utf-8"), TemplateLoader)  # noqa: S506 - a safe one
    PAGE_FILE.write_text(render_page(template), encoding="utf-8")


if __name__ == "__main__":
    main()
