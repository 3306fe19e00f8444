"""Describe what a change set would do and cost. This module does no I/O."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from etcd_resize.model.aws.kms_keys import SNAPSHOT_KEY_PARAMETER, describe_key_changes
from etcd_resize_cli.cloud.cloudformation.snapshot_keys import (
    NO_KEY,
    SNAPSHOT_KEY_NAME,
    EffectiveKey,
    predict_snapshot_key,
)
from etcd_resize_cli.deployment.messages import costs
from etcd_resize_cli.stack_parameters import HIDDEN_VALUE, SECRET_PARAMETERS, StackParameters
from etcd_resize_cli.terminal.formatting import format_size

ResourceChange = Mapping[str, Any]
"""A ``ResourceChange`` entry in the response of CloudFormation's ``DescribeChangeSet``."""
MEMBER_LOGICAL_ID_PATTERN = re.compile(r"Member(\d)")
"""The logical ID of a member's nested stack. A change set lists all of these stacks, even the unchanged ones."""
GIB = 1024**3
LAYER_TYPE = "AWS::Lambda::LayerVersion"
LAYER_HASH_PATTERN = re.compile(r"[0-9a-f]{10}$")
"""The end of a layer's logical ID. SAM derives it from the properties, which include the place of the upload."""


def predict_key_after_changes(
    current: EffectiveKey, after: StackParameters, changes: Sequence[ResourceChange]
) -> EffectiveKey:
    """Return the key of the snapshots after a change set with these parameters and changes."""
    actions = {change["Action"] for change in changes if change["LogicalResourceId"] == SNAPSHOT_KEY_NAME}
    return predict_snapshot_key(
        NO_KEY if "Remove" in actions else current, after, creates_key="Add" in actions
    )


def summarize_changes(
    before: StackParameters,
    after: StackParameters,
    changes: Sequence[ResourceChange],
    absent: Collection[str] = (),
    keys: tuple[EffectiveKey, EffectiveKey] = (NO_KEY, NO_KEY),
    *,
    unnamed: Collection[int] = (),
    is_certain: bool = True,
) -> Iterator[str]:
    """Yield lines that describe the changes to members, parameters and other resources.

    ``before`` holds the current parameters, and is empty for a new stack. ``absent`` names the stack's members that
    etcd does not list, as after a removal by hand. ``keys`` are the snapshots' keys before and after the change.
    ``unnamed`` are the numbers of the members that a changed parameter replaces, or without ``is_certain`` may replace.
    """
    actions = {
        int(match[1]): change["Action"]
        for change in changes
        if (match := MEMBER_LOGICAL_ID_PATTERN.fullmatch(change["LogicalResourceId"]))
    }
    member_lines = _describe_member_changes(before, after, actions, absent, unnamed, is_certain=is_certain)
    yield from member_lines or ["no member joins, leaves or is replaced"]

    if before:
        yield from _describe_parameter_changes(before, after)

    old_key, new_key = (
        {SNAPSHOT_KEY_PARAMETER: "" if key == NO_KEY else key.arn or key.label} for key in keys
    )
    yield from describe_key_changes(before | old_key if before else {}, after | new_key)

    remaining = [
        change
        for change in changes
        if not MEMBER_LOGICAL_ID_PATTERN.fullmatch(change["LogicalResourceId"])
        and not _is_moved_layer(change, changes)
    ]
    for verb, key, value in (
        ("created", "Action", "Add"),
        ("deleted", "Action", "Remove"),
        ("replaced", "Replacement", "True"),
    ):
        if before and (matching := [change for change in remaining if change.get(key) == value]):
            yield f"{verb}: " + ", ".join(
                f"{change['LogicalResourceId']} ({change['ResourceType']})" for change in matching
            )


def summarize_requested_changes(before: StackParameters, after: StackParameters) -> Iterator[str]:
    """Yield the lines of ``summarize_changes`` that follow from the parameters alone, without a change set."""
    if before.has_size and after.has_size:
        actions = dict.fromkeys(range(1, before.size + 1), "Remove")
        for number in range(1, after.size + 1):
            actions[number] = "Modify" if number in actions else "Add"
        yield from _describe_member_changes(before, after, actions)

    yield from _describe_parameter_changes(before, after)


def summarize_option_changes(before: Mapping[str, Any], request: Mapping[str, Any]) -> Iterator[str]:
    """Yield lines that describe the changes to the stack's service role, tags and SNS topics.

    Both arguments have the keys of a CreateChangeSet request. An option that ``request`` omits stays as it is.
    """
    old = _flatten_options(before)
    new = _flatten_options({**before, **request})
    for name in sorted(old.keys() | new.keys()):
        if old.get(name) != new.get(name):
            yield f"{name}: {old.get(name, 'none')} → {new.get(name, 'none')}"


@dataclass(frozen=True)
class CostEstimate:
    """The estimated monthly cost of a stack."""

    dollars: float | None
    """The cost after the change, or None if a price is not known."""
    text: str
    """A line with the cost before and after the change, and with what it leaves out."""


def estimate_cost(
    before: Mapping[str, str],
    after: Mapping[str, str],
    main_template: Any,
    watch_template: Any,
    keys: tuple[EffectiveKey, EffectiveKey] | None = None,
    database_bytes: int | None = None,
) -> CostEstimate:
    """Estimate the monthly cost before and after a change. If ``before`` is empty, there is only one estimate.

    ``keys`` are the snapshots' keys before and after the change. By default, they follow from the parameters. Without
    ``database_bytes``, the estimate assumes a database of 1 GB.
    """
    defaults = {
        name: str(default.get("Default", "")) for name, default in main_template["Parameters"].items()
    }
    stages = [StackParameters(defaults) | parameters for parameters in (before, after)]
    for index, key in enumerate(keys or ()):
        if key == NO_KEY:  # The stack's template may have no key, although the parameter is empty.
            stages[index] |= {SNAPSHOT_KEY_PARAMETER: "off"}
    stages = stages if before else stages[1:]

    # Both prices assume the same database, which must fit into both quotas.
    database_bytes = database_bytes or min(GIB, *(values.quota_bytes or GIB for values in stages))
    database_gb = database_bytes / GIB
    database = "1 GB" if database_bytes == GIB else format_size(database_bytes)

    totals = []
    omissions = ""
    if any(values.snapshot_rate.startswith("cron") for values in stages):
        # Both prices omit the snapshots, so that they can be compared.
        stages = [values | {"SnapshotRate": "off"} for values in stages]
        price = sum(dollars for _, dollars in costs.estimate_snapshot_costs(stages[-1], 1, database_gb))
        omissions += f" Scheduled snapshots are not included: add ${price:.2f} for each snapshot per day."
    if any(values.snapshot_copy_bucket for values in stages):
        omissions += " The copies in SnapshotCopyBucket are not included."

    for values in stages:
        if costs.get_hourly_price(values.instance_type) is None:
            return CostEstimate(None, f"the price of {values.instance_type} is not known here")
        rows = [
            *costs.estimate_member_and_snapshot_costs(values, database_gb),
            *costs.estimate_monitoring_costs(values, watch_template["Resources"]),
        ]
        totals.append(sum(dollars for _, dollars in rows))

    prices = " → ".join(f"${total:.0f}" for total in totals)
    return CostEstimate(
        round(totals[-1], 2),
        f"estimated price of a month, without traffic: {prices}, for a database of {database}"
        f" at the prices of us-east-1.{omissions}",
    )


def find_replaced_member_numbers(
    before: StackParameters, after: StackParameters, numbers: Collection[int]
) -> list[int]:
    """Return the numbers of the members that get a new instance when the stack's parameters change.

    ``before`` and ``after`` hold the old and the new parameters. Only the members in ``numbers`` are considered.
    """
    replaced = {
        number
        for number in numbers
        if before.get_values_that_replace_member(number) != after.get_values_that_replace_member(number)
    }
    old = before.automatic_replacement
    new = after.automatic_replacement
    if new.number > old.number:
        replaced |= set(new.members or numbers)
    return sorted(replaced.intersection(numbers))


def _describe_parameter_changes(before: StackParameters, after: StackParameters) -> Iterator[str]:
    """Yield a line for each changed parameter, and one for the restarts that a change causes."""
    if before.trusted_ca_numbers != after.trusted_ca_numbers:
        yield "restarted, one after the other: the etcd of each member, to load the new certificate authorities"

    for name in sorted(name for name in after if before.get(name) != after[name]):
        scope_note = ", for new members only" if name == "ImageId" else ""
        yield f"{name}: {_format_value(before, name)} → {_format_value(after, name)}{scope_note}"


def _format_value(parameters: StackParameters, name: str) -> str:
    """Return a parameter's value for the preview, unless it can hold a secret."""
    if parameters.get(name) and name in SECRET_PARAMETERS:
        return HIDDEN_VALUE
    return parameters.get(name, "none") or "empty"


def _flatten_options(options: Mapping[str, Any]) -> dict[str, str]:
    """Return the value of each stack option and of each tag, by its name in the preview."""
    return {
        "service role": options.get("RoleARN") or "none",
        "topics": ", ".join(sorted(options.get("NotificationARNs", ()))) or "none",
        **{f"tag {tag['Key']}": tag["Value"] or "empty" for tag in options.get("Tags", ())},
    }


def _is_moved_layer(change: ResourceChange, changes: Sequence[ResourceChange]) -> bool:
    """Return whether a change adds or removes a layer that the stack has both before and after the update."""
    name = LAYER_HASH_PATTERN.sub("", change["LogicalResourceId"])
    actions = {
        other["Action"]
        for other in changes
        if other["ResourceType"] == LAYER_TYPE
        and LAYER_HASH_PATTERN.sub("", other["LogicalResourceId"]) == name
    }
    return actions == {"Add", "Remove"}


def _describe_member_changes(
    before: StackParameters,
    after: StackParameters,
    actions: Mapping[int, str],
    absent: Collection[str] = (),
    unnamed: Collection[int] = (),
    *,
    is_certain: bool = True,
) -> list[str]:
    """Return lines that name the members which join, rejoin, leave or are replaced.

    ``actions`` maps each member's number to CloudFormation's action for its nested stack.
    """
    replaced_numbers = find_replaced_member_numbers(before, after, actions)
    if is_certain:
        replaced_numbers += unnamed

    numbers_by_change = {
        "joining": [number for number, action in actions.items() if action == "Add"],
        "leaving": [number for number, action in actions.items() if action == "Remove"],
        "replaced": [
            number for number, action in actions.items() if action == "Modify" and number in replaced_numbers
        ],
        "may be replaced": [number for number in unnamed if number not in replaced_numbers],
    }

    # Any change of the members reconciles the whole cluster with the stack.
    if absent and (changed := {number for numbers in numbers_by_change.values() for number in numbers}):
        numbers_by_change["rejoining"] = [
            number
            for number in range(1, after.size + 1)
            if number not in changed and after.format_member_name(number) in absent
        ]

    return [
        f"{reason}: " + ", ".join(map(after.format_member_name, sorted(numbers)))
        for reason, numbers in numbers_by_change.items()
        if numbers
    ]
