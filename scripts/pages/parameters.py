"""Writes docs/parameters.md from the descriptions in template.yaml, in the groups of the CloudFormation console.

Type ``.venv/bin/python -m scripts.pages.parameters``.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

import yaml

from etcd_resize_cli.templates import Loader
from playground.host.tools import ROOT

PAGE, TEMPLATE = ROOT / "docs/parameters.md", ROOT / "template.yaml"
MORE = {
    "AlarmTopicArn": "operations.md#alarms",
    "BaseUserData": "dialects/user-data.md",
    "CloudWatchMetrics": "costs.md",
    "Dialect": "dialects/cloud-init.md",
    "Domain": "design.md#names",
    "EtcdUser": "etcd-auth.md",
    "EtcdVersion": "replacing.md#upgrade-etcd",
    "ExistingEndpoints": "existing-cluster.md",
    "ExistingTlsBucketKey": "existing-cluster.md#with-tls",
    "HealAfterMinutes": "production.md#replace-dead-members-automatically",
    "Members": "replacing.md",
    "RefreshDays": "replacing.md#replace-members-automatically",
    "RestoreLeases": "operations.md#leases",
    "RestoreFrom": "operations.md#a-new-stack-from-a-snapshot",
    "SnapshotCopyBucket": "lost-region.md",
    "Tls": "tls.md",
    "TlsAuthorities": "tls.md#change-the-certificate-authority",
}
"""The page with more about a parameter."""
EARLIER = {
    "Cluster": "the-cluster",
    "Replace members": "replace-members-by-choosing-the-other-colour",
    "Authentication": "users-of-etcd",
    "Instances": "machines",
    "Functions": "the-function",
}
"""The anchor that a group had in earlier releases."""
HEAD = """\
# Parameters

`etcd-resize deploy ClusterSize=3` sets a parameter, and `'EtcdUser=""'` empties one. If a parameter applies to new
members, the output `Outdated` lists those that keep the old value until you [replace them](replacing.md).

`sam deploy --parameter-overrides ClusterSize=3` also works, as does `file://parameters.yaml`. But `sam` ignores
misspelled names, and drops what follows a space.

For amd64, set `ImageId=/aws/service/debian/release/13/latest/amd64 InstanceType=t3.small`.
"""


def page(template: Mapping[str, Any]) -> str:
    """The page for this template. Each parameter must be in one group."""
    parts = [HEAD]
    for group in template["Metadata"]["AWS::CloudFormation::Interface"]["ParameterGroups"]:
        rows = {name: _row(template["Parameters"][name]) for name in group["Parameters"]}
        title = group["Label"]["default"]
        anchor = f'\n<a id="{EARLIER[title]}"></a>\n' if title in EARLIER else ""
        parts.append(f"{anchor}\n## {title}\n\n| parameter | default | |\n|---|---|---|\n")
        parts += [f"| {names} | {row} |\n" for row, names in _alike(rows).items()]
    return "".join(parts)


def _row(parameter: Mapping[str, Any]) -> str:
    """All cells of the row but the first."""
    text = " ".join(parameter["Description"].split())
    default = f"`{parameter['Default']}`" if parameter.get("Default", "") != "" else ""
    return f"{default} | {f'{text} {_form(parameter, text)}'.rstrip().replace('|', '&#124;')}"


def _form(parameter: Mapping[str, Any], text: str) -> str:
    """The limits of the value, or the allowed values if ``text`` does not mention all of them."""
    allowed = list(dict.fromkeys(str(value).lower() for value in parameter.get("AllowedValues", ())))
    if not all(re.search(rf"\b{re.escape(value)}\b", text) for value in allowed):
        return f"Values: {', '.join(f'`{value}`' for value in allowed)}."
    if "MinValue" in parameter:
        return f"From {parameter['MinValue']} to {parameter['MaxValue']}."
    return ""


def _alike(rows: Mapping[str, str]) -> dict[str, str]:
    """The names of the parameters, by row.

    Parameters whose rows differ only in their number, like Replace1 and Replace2, share one row.
    """
    names_by_row: dict[str, list[str]] = {}
    for name, row in rows.items():
        number = re.search(r"\d+$", name)
        names_by_row.setdefault(re.sub(rf"\b{number[0]}\b", "N", row, count=1) if number else row, []).append(
            _linked(name)
        )
    return {row: " to ".join(dict.fromkeys((names[0], names[-1]))) for row, names in names_by_row.items()}


def _linked(name: str) -> str:
    return f"[`{name}`]({MORE[name]})" if name in MORE else f"`{name}`"


def main() -> None:
    """Write the page."""
    template = yaml.load(TEMPLATE.read_text(encoding="utf-8"), Loader)  # noqa: S506 - a safe one
    PAGE.write_text(page(template), encoding="utf-8")


if __name__ == "__main__":
    main()
