"""Says what a change set would do, for ``--dry-run``. PURE."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any

from etcd_resize.model.records import AUTOMATIC, AutomaticReplacement
from etcd_resize.model.specs import UNTUNED
from etcd_resize_cli.deployment import costs

ResourceChange = Mapping[str, Any]
"""An entry ``ResourceChange`` of CloudFormation's ``DescribeChangeSet``."""
MEMBER = re.compile(r"Member(\d)")
"""The nested stack of a member. Each change set lists all of them, also those in which nothing changes."""
DEFAULT_MARKER = "blue"
FOR_NEW_MEMBERS = {
    *("ImageId", "InstanceType", "VolumeSize", "Dialect", "BaseUserData", "PrometheusSecurityGroupId"),
    *("EtcdVersion", "EtcdRelease", "EtcdImage", *UNTUNED),
}
"""The parameters of which running members keep their value."""


def summary(
    before: Mapping[str, str], after: Mapping[str, str], changes: Sequence[ResourceChange]
) -> Iterator[str]:
    """What happens to members, parameters and other resources, one line each.

    ``before``: the parameters of the stack, empty for a new one.
    """
    yield from _members(before, after, changes) or ["no member joins, leaves or is replaced"]
    if before and _authorities(before) != _authorities(after):
        yield "restarted, one after the other: the etcd of each member, which trusts other certificate authorities then"
    for name in sorted(name for name in before.keys() & after.keys() if before[name] != after[name]):
        later = ", for new members only" if name in FOR_NEW_MEMBERS else ""
        yield f"{name}: {before[name] or 'empty'} → {after[name] or 'empty'}{later}"
    remaining = [change for change in changes if not MEMBER.fullmatch(change["LogicalResourceId"])]
    for verb, key, value in (
        ("created", "Action", "Add"),
        ("deleted", "Action", "Remove"),
        ("replaced", "Replacement", "True"),
    ):
        if before and (chosen := [change for change in remaining if change.get(key) == value]):
            yield f"{verb}: " + ", ".join(
                f"{change['LogicalResourceId']} ({change['ResourceType']})" for change in chosen
            )


def cost(before: Mapping[str, str], after: Mapping[str, str], whole: Any, watch: Any) -> str:
    """What a month costs, before and after. ``whole`` and ``watch``: template.yaml and watch.yaml."""
    defaults = {name: str(default.get("Default", "")) for name, default in whole["Parameters"].items()}
    sums = []
    for parameters in [before, after] if before else [after]:
        chosen = {**defaults, **parameters}
        if costs.hourly(chosen["InstanceType"]) is None:
            return f"the price of {chosen['InstanceType']} is not known here"
        rows = [*costs.members(chosen), *costs.monitoring(chosen, whole["Resources"], watch["Resources"])]
        sums.append(f"${sum(dollars for _, dollars in rows):.0f}")
    return f"estimated price of a month, without traffic: {' → '.join(sums)}"


def find_replaced(before: Mapping[str, str], after: Mapping[str, str], numbers: Collection[int]) -> list[int]:
    """Return the numbers of those existing members that a change of parameters replaces."""
    replaced = {number for number in numbers if _instance(before, number) != _instance(after, number)}
    old, new = (AutomaticReplacement.parse(parameters.get(AUTOMATIC, "")) for parameters in (before, after))
    if new.number > old.number:
        replaced |= {*(new.members or numbers)}
    return sorted(replaced.intersection(numbers))


def _members(
    before: Mapping[str, str], after: Mapping[str, str], changes: Sequence[ResourceChange]
) -> list[str]:
    actions = {
        int(match[1]): change["Action"]
        for change in changes
        if (match := MEMBER.fullmatch(change["LogicalResourceId"]))
    }
    moved = find_replaced(before, after, actions)
    chosen = {
        "joining": [number for number, action in actions.items() if action == "Add"],
        "leaving": [number for number, action in actions.items() if action == "Remove"],
        "replaced": [number for number, action in actions.items() if action == "Modify" and number in moved],
    }
    cluster = after.get("ClusterName") or "etcd"
    return [
        f"{reason}: " + ", ".join(f"{cluster}-{number}" for number in sorted(numbers))
        for reason, numbers in chosen.items()
        if numbers
    ]


def _instance(parameters: Mapping[str, str], number: int) -> tuple[str, ...]:
    """What replaces a member if it changes: its parameters for that, and its subnet."""
    markers = parameters.get("Members", DEFAULT_MARKER).split(",")
    subnets = parameters.get("SubnetIds", "").split(",")
    requested = markers[(number - 1) % len(markers)], parameters.get(f"Replace{number}", DEFAULT_MARKER)
    return *requested, subnets[(number - 1) % len(subnets)].strip()


def _authorities(parameters: Mapping[str, str]) -> set[str]:
    return set(re.findall(r"\d+", parameters.get("TlsAuthorities", "1")))
