"""Make ministack evaluate templates as CloudFormation does: their conditions, transforms, zones and names."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from playground.server import internals
from playground.server.internals import Record

NATIVE_CONDITION_FUNCTIONS = frozenset({"Condition", "Ref", "Fn::And", "Fn::Equals", "Fn::Not", "Fn::Or"})
"""The intrinsic functions that ministack itself can evaluate in a condition."""

RANDOM_SUFFIX_LENGTH, MAX_LOGICAL_ID_LENGTH = 13, 25
"""The length of the random suffix of a generated name, and the maximum length of the logical ID in a truncated name."""


def enable_intrinsic_functions_in_conditions() -> None:
    """Patch ministack to support Fn::Join, Fn::Split and Fn::Sub in the conditions of a template.

    ministack itself supports only Ref and Fn::Select. The stack's name is available during a deployment, but not
    while ministack compares templates for a change set.
    """
    evaluate = internals.evaluate_conditions

    def resolve_and_evaluate(template: Record, parameters: Record, name: str = "") -> dict[str, bool]:
        def resolve_functions(value: Any) -> Any:
            if isinstance(value, list):
                return [resolve_functions(element) for element in value]
            if isinstance(value, dict) and NATIVE_CONDITION_FUNCTIONS.isdisjoint(value):
                return internals.resolve_references(
                    value, {}, parameters, {}, template.get("Mappings", {}), name, ""
                )
            if isinstance(value, dict):
                return {function: resolve_functions(arguments) for function, arguments in value.items()}
            return value

        conditions = {
            condition: resolve_functions(definition)
            for condition, definition in template.get("Conditions", {}).items()
        }
        evaluated: dict[str, bool] = evaluate({**template, "Conditions": conditions}, parameters)
        return evaluated

    for module in (internals.changesets, internals.handlers, internals.stack_operations):
        module._evaluate_conditions = resolve_and_evaluate
    internals.evaluate_conditions = resolve_and_evaluate  # The engine and nested stacks call this.


def apply_conditions_to_change_sets() -> None:
    """Patch ministack, so that a change set also lists the resources that a changed condition adds or removes."""
    resolve = internals.changesets._resolve_props_for_diff

    def resolve_active_resources(template: Record, parameters: Record, *names: str) -> Record:
        resolved = dict(resolve(template, parameters, *names))
        conditions = internals.evaluate_conditions(template, parameters) if template else {}
        resolved["Resources"] = {
            logical_id: definition
            for logical_id, definition in resolved.get("Resources", {}).items()
            if conditions.get(definition.get("Condition"), True)
        }
        return resolved

    internals.changesets._resolve_props_for_diff = resolve_active_resources


def patch_nested_template_urls() -> None:
    """Patch GetTemplate to rewrite the local TemplateURL of each nested stack as an amazonaws.com URL.

    sam builds a TemplateURL from its endpoint, which is a local address in the playground. However, `sam delete`
    only accepts real S3 addresses, and fails with a ValueError on any other.
    """
    get_template = internals.handlers._ACTION_HANDLERS["GetTemplate"]

    def get_template_with_s3_urls(parameters: Record) -> Any:
        status, headers, body = get_template(parameters)
        local_url = internals.gateway_url()
        return (
            status,
            headers,
            body.replace(
                f"{local_url}/".encode(), f"https://s3.{internals.get_region()}.amazonaws.com/".encode()
            ),
        )

    internals.handlers._ACTION_HANDLERS["GetTemplate"] = get_template_with_s3_urls


def pass_parameters_to_sam_transform() -> None:
    """Give the SAM transform the values of the stack's parameters, as AWS does. ministack gives it only the defaults.

    The transform resolves some references itself, such as those in the name of a layer.
    """
    apply_transforms = internals.apply_transforms

    def apply_with_values(template: Record, provided: Any = None, previous: Any = None) -> Any:
        if "Transform" not in template or not (declared := template.get("Parameters")):
            return apply_transforms(template, provided, previous)
        values = internals.templates._transform_parameters(template, provided, previous)
        with_values = {
            name: {**parameter, "Default": values[name]}
            if name in values and parameter.get("Type") == "String"
            else parameter
            for name, parameter in declared.items()
        }
        transformed = apply_transforms({**template, "Parameters": with_values}, provided, previous)
        transformed["Parameters"] = declared
        return transformed

    internals.apply_transforms = internals.handlers._apply_transforms = apply_with_values
    internals.changesets._apply_transforms = apply_with_values


def patch_name_truncation() -> None:
    """Patch ministack to shorten an overlong generated resource name as CloudFormation does.

    CloudFormation cuts off the end of the stack name. ministack would truncate the logical ID, and drop the hyphen
    after it. Policy patterns such as ``*-MaintenanceRole-*`` would then match nothing.
    """
    generate = internals.provisioners._physical_name

    def generate_truncated_name(stack: str, logical: str, *, max_len: int = 128, **options: bool) -> str:
        full_name: str = generate(
            stack, logical, max_len=len(stack) + len(logical) + 2 + RANDOM_SUFFIX_LENGTH, **options
        )
        if len(full_name) <= max_len:
            return full_name
        resource = full_name[len(stack) + 1 :][: min(len(logical), MAX_LOGICAL_ID_LENGTH)]
        prefix = full_name[: max_len - len(resource) - RANDOM_SUFFIX_LENGTH - 2]
        return f"{prefix}-{resource}-{full_name[-RANDOM_SUFFIX_LENGTH:]}"

    internals.provisioners._physical_name = generate_truncated_name


def limit_availability_zones(file: Path) -> None:
    """Patch Fn::GetAZs to return no more availability zones than the number in `file`.

    A test can change the file at any time. Without the file, there are three zones.
    """
    resolve = internals.templates._resolve_refs

    def resolve_zones(value: Any, *scope: Any) -> Any:
        resolved = resolve(value, *scope)
        if isinstance(value, dict) and "Fn::GetAZs" in value and file.exists():
            return resolved[: int(file.read_text(encoding="utf-8"))]
        return resolved

    internals.templates._resolve_refs = resolve_zones  # The original recurses through this name.
