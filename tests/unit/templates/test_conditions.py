"""Test that no reference points to an absent resource, whatever the comparisons in the conditions yield.

In a change set with nested stacks, which ``cdk deploy`` and the console create, a parameter that depends on a resource
is a placeholder. AWS does not document how a condition treats it, so each comparison counts as unknown here.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from itertools import product
from pathlib import Path
from typing import Any

import pytest

from playground.host.tools import ROOT
from scripts.history import read_release_files
from scripts.interface import files
from tests.support.checkout.templates import load_template

Expression = Any
"""A condition's definition, or a part of it."""


def list_references(node: Any, guards: Sequence[Expression]) -> Iterator[tuple[str, Sequence[Expression]]]:
    """Yield each name that a part of a template refers to, with the conditions under which it does so."""
    match node:
        case {"Fn::If": [name, if_true, if_false]}:
            yield from list_references(if_true, [*guards, {"Condition": name}])
            yield from list_references(if_false, [*guards, {"Fn::Not": [{"Condition": name}]}])
        case {"Ref": str(name)} | {"Fn::GetAtt": str(name) | [name, _]}:
            yield name.partition(".")[0], guards
        case {"Fn::Sub": str(text)}:
            yield from list_references({"Fn::Sub": [text, {}]}, guards)
        case {"Fn::Sub": [text, variables]}:
            yield from ((name, guards) for name in re.findall(r"\$\{(\w+)", text) if name not in variables)
            yield from list_references(variables, guards)
        case dict():
            yield from list_references(list(node.values()), guards)
        case list():
            for child in node:
                yield from list_references(child, guards)


def list_comparisons(expression: Expression, conditions: Mapping[str, Expression]) -> set[str]:
    """Return each ``Fn::Equals`` on which an expression depends, as JSON."""
    ((function, operands),) = expression.items()
    if function == "Fn::Equals":
        return {json.dumps(expression)}
    if function == "Condition":
        return list_comparisons(conditions[operands], conditions)
    return {comparison for operand in operands for comparison in list_comparisons(operand, conditions)}


def evaluate(
    expression: Expression, conditions: Mapping[str, Expression], results: Mapping[str, bool]
) -> bool:
    """Return whether an expression holds if its comparisons have these results."""
    ((function, operands),) = expression.items()
    if function == "Fn::Equals":
        return results[json.dumps(expression)]
    if function == "Condition":
        return evaluate(conditions[operands], conditions, results)

    values = [evaluate(operand, conditions, results) for operand in operands]
    return {"Fn::And": all(values), "Fn::Or": any(values), "Fn::Not": not values[0]}[function]


def can_hold(expression: Expression, conditions: Mapping[str, Expression]) -> bool:
    """Return whether any results of its comparisons make an expression true."""
    comparisons = list_comparisons(expression, conditions)
    return any(
        evaluate(expression, conditions, dict(zip(comparisons, results, strict=True)))
        for results in product((False, True), repeat=len(comparisons))
    )


def find_unresolved_references(template: Mapping[str, Any]) -> set[str]:
    """Return the resources that can be absent while a resource or an output refers to them."""
    resources = template["Resources"]
    unresolved = set()

    for entry in (*resources.values(), *template.get("Outputs", {}).values()):
        own_guards = [{"Condition": entry["Condition"]}] if "Condition" in entry else []
        depends_on = entry.get("DependsOn", [])
        dependencies = [
            {"Ref": name} for name in ([depends_on] if isinstance(depends_on, str) else depends_on)
        ]

        for name, guards in list_references([entry, dependencies], own_guards):
            if condition := resources.get(name, {}).get("Condition"):
                is_absent = {"Fn::Not": [{"Condition": condition}]}
                if can_hold({"Fn::And": [*guards, is_absent]}, template["Conditions"]):
                    unresolved.add(name)

    return unresolved


@pytest.mark.parametrize(
    "path",
    [
        *(ROOT / name for name in ("template.yaml", "member.yaml", "watch.yaml", "network.yaml")),
        *(ROOT / name for name in ("role.yaml", "prefix-role.yaml")),
        *sorted((ROOT / "examples").rglob("*.yaml")),
    ],
    ids=lambda path: path.name,
)
def test_no_reference_points_to_an_absent_resource(path: Path) -> None:
    assert find_unresolved_references(load_template(path)) == set()


@pytest.mark.parametrize(
    ("name", "expected"),
    [("member.yaml", {"GreenInterface"}), ("template.yaml", {"PackagesX8664", "CertificatesX8664"})],
)
def test_unresolved_references_of_release_0_18_are_found(name: str, expected: set[str]) -> None:
    released_files = read_release_files("0.18.0")
    assert find_unresolved_references(files.load_template(released_files, name)) == expected
