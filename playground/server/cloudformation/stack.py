"""Wrap a stack's record and events in ministack, and evaluate one revision of its template.

`Stack` represents the existing stack, and `Revision` the state that a template asks for. Neither class creates or
deletes resources.
"""

from __future__ import annotations

import copy
from collections.abc import Mapping
from typing import Any

from playground.host.journal import Journal
from playground.server import internals
from playground.server.cloudformation.graph import Graph
from playground.server.internals import Record

STACK_TYPE = "AWS::CloudFormation::Stack"

SECRET_REFERENCE_PREFIX = "{{resolve:secretsmanager:"  # noqa: S105 - this is the prefix of a reference, not a secret
REVISION_KEYS = (
    "_template",
    "_template_body",
    "_resolved_params",
    "_conditions",
    "Parameters",
    "Tags",
    "Outputs",
)
"""The keys of a stack's record that belong to one revision. A rollback restores their values."""


class Stack:
    """A view of a stack's record in ministack. Every change is immediately visible through the API."""

    def __init__(self, record: Record, journal: Journal) -> None:
        self.record = record
        self.journal = journal

    @classmethod
    def find(cls, name_or_id: str, journal: Journal) -> Stack | None:
        """Return the stack with this name or ID, or None if there is no such stack."""
        for name, record in internals.stacks.items():
            if name_or_id in (name, record.get("StackId")):
                return cls(record, journal)
        return None

    @property
    def name(self) -> str:
        """Return the stack's name."""
        return str(self.record["StackName"])

    @property
    def id(self) -> str:
        """Return the stack's ARN."""
        return str(self.record["StackId"])

    @property
    def state(self) -> str:
        """Return the stack's status, such as CREATE_COMPLETE."""
        return str(self.record["StackStatus"])

    @property
    def resources(self) -> dict[str, Record]:
        """Return the records of the stack's resources, keyed by logical ID."""
        resources: dict[str, Record] = self.record.setdefault("_resources", {})
        return resources

    def set_status(self, status: str, reason: str = "") -> None:
        """Set the stack's status, and record it in the stack's events and in the journal.

        The status changes last, so that a client that has waited for it finds its reason and its records.
        """
        self.record["StackStatusReason"] = reason
        self.record["LastUpdatedTime"] = internals.now_iso()
        self.journal.write("stack", stack=self.name, status=status, reason=reason)
        self.add_event(self.name, STACK_TYPE, status, reason, self.id)
        self.record["StackStatus"] = status

    def write_status_to_journal(self) -> None:
        """Write the stack's current status to the journal."""
        self.journal.write(
            "stack", stack=self.name, status=self.state, reason=self.record.get("StackStatusReason", "")
        )

    def add_event(
        self, logical_id: str, resource_type: str, status: str, reason: str = "", physical_id: str = ""
    ) -> None:
        """Add an event to the stack's history, which DescribeStackEvents returns."""
        internals.add_event(self.id, self.name, logical_id, resource_type, status, reason, physical_id)


class Revision:
    """A stack's template, evaluated with one set of parameters.

    `source` must contain the keys in REVISION_KEYS, as a stack's record does.
    """

    def __init__(self, stack: Stack, source: Mapping[str, Any]) -> None:
        self._stack = stack
        self.template: Record = source.get("_template") or {}
        self.parameters: Record = source.get("_resolved_params") or {}
        self.tags: list[Record] = source.get("Tags") or []
        self.conditions: dict[str, bool] = internals.evaluate_conditions(
            self.template, self.parameters, stack.name
        )
        self.definitions: dict[str, Record] = {
            logical_id: definition
            for logical_id, definition in self.template.get("Resources", {}).items()
            if self.conditions.get(definition.get("Condition"), True)
        }

    def build_dependency_graph(self) -> Graph:
        """Return each resource's dependencies from Ref, GetAtt, Sub and DependsOn.

        References in unused branches of Fn::If are ignored.
        """
        names = set(self.definitions)
        return {
            logical_id: internals.extract_dependencies(self._prune_unused_branches(definition), names)
            for logical_id, definition in self.definitions.items()
        }

    def get_resource_type(self, logical_id: str) -> str:
        """Return the type of a resource, such as AWS::EC2::Instance."""
        return str(self.definitions[logical_id]["Type"])

    def resolve_properties(self, logical: str, old: Record | None) -> tuple[Record, Record]:
        """Return a resource's properties with all references resolved, and the values of its dynamic references.

        `old` is the record of the existing resource. If only a secret has changed, the resource keeps the
        old value until another property changes too. Secrets are masked in the journal. Raise ValueError if a
        reference cannot be resolved.

        As on AWS, a custom resource receives its dynamic references unresolved
        (https://github.com/aws-cloudformation/cloudformation-coverage-roadmap/issues/341).
        """
        properties = self._resolve_references(self.definitions[logical].get("Properties") or {})
        properties = {name: value for name, value in properties.items() if value is not internals.NO_VALUE}
        if self.get_resource_type(logical).startswith("Custom::"):
            return properties, {}
        previous_values = (old or {}).get("_dynamic")
        resolved, values = internals.resolve_dynamic_references(
            properties, previous_values, reuse_secrets=True
        )
        if old is None or resolved != old["Properties"]:
            resolved, values = internals.resolve_dynamic_references(properties, previous_values)
        secrets = (value for literal, value in values.items() if literal.startswith(SECRET_REFERENCE_PREFIX))
        self._stack.journal.register_secrets_to_mask(secrets)
        return resolved, values

    def add_stack_tags(self, logical_id: str, resource_type: str, properties: Record) -> Record:
        """Return a resource's properties with the stack's tags added.

        CloudFormation sends the properties to the resource's service in this form.
        """
        stack = self._stack
        tagged_properties: Record = internals.with_stack_tags(
            resource_type, properties, self.tags, stack.name, stack.id, logical_id
        )
        return tagged_properties

    def get_retention_policy(self, logical_id: str, attribute: str) -> str:
        """Return a resource's DeletionPolicy or UpdateReplacePolicy, whichever `attribute` names.

        The value is Delete, Retain, RetainExceptOnCreate or Snapshot.
        """
        return str(
            internals.resource_policy(
                self.template.get("Resources", {}).get(logical_id),
                attribute,
                self._stack.resources,
                *self._resolution_arguments,
            )
        )

    def resolve_outputs(self) -> tuple[list[Record], dict[str, Record]]:
        """Return the stack's outputs and exports in ministack's format, or raise ValueError if one is invalid."""
        remaining = {
            name: record for name, record in self._stack.resources.items() if name in self.definitions
        }
        return internals.resolve_outputs(  # type: ignore[no-any-return]
            self.template.get("Outputs", {}),
            self.conditions,
            remaining,
            self.parameters,
            self.template.get("Mappings", {}),
            self._stack.name,
            self._stack.id,
        )

    def _resolve_references(self, value: Any) -> Any:
        return internals.resolve_references(
            copy.deepcopy(value),
            self._stack.resources,
            *self._resolution_arguments,
        )

    @property
    def _resolution_arguments(self) -> tuple[Record, dict[str, bool], Record, str, str]:
        """Return the stack's parameters, conditions, mappings, name and ID.

        ministack's functions take these arguments in this order to resolve references.
        """
        mappings = self.template.get("Mappings", {})
        return self.parameters, self.conditions, mappings, self._stack.name, self._stack.id

    def _prune_unused_branches(self, value: Any) -> Any:
        """Return a template fragment in which each Fn::If is replaced by the branch that applies."""
        if isinstance(value, list):
            return [self._prune_unused_branches(element) for element in value]
        if not isinstance(value, dict):
            return value
        if set(value) == {"Fn::If"}:
            condition, if_true, if_false = value["Fn::If"]
            return self._prune_unused_branches(if_true if self.conditions.get(condition) else if_false)
        return {key: self._prune_unused_branches(argument) for key, argument in value.items()}
