"""Implement nested stacks, which the engine deploys as complete stacks during their parent's deployment."""

from __future__ import annotations

import copy
import random
import string
from typing import cast

from playground.host.journal import Journal
from playground.server import internals
from playground.server.cloudformation.deletion import delete_stack
from playground.server.cloudformation.deployment import Deployment
from playground.server.cloudformation.graph import CancellationToken
from playground.server.cloudformation.resource_handlers import (
    Failed,
    HandlerRegistry,
    ResourceHandler,
    ResourceRequest,
    ResourceResult,
    record_operation_in_journal,
)
from playground.server.cloudformation.stack import REVISION_KEYS, STACK_TYPE, Revision, Stack
from playground.server.internals import Record

NAME_SUFFIX_LENGTH_RANGE = 6, 13
"""The minimum and maximum length of the random suffix of a nested stack's name."""


class Nested(ResourceHandler):
    """The handler for AWS::CloudFormation::Stack, whose physical ID is the ARN of the child stack."""

    reverts_failed_updates = True

    def __init__(self, registry: HandlerRegistry, journal: Journal) -> None:
        self._registry = registry
        self._journal = journal

    def unchanged(self, request: ResourceRequest, old_record: Record, old_properties: Record) -> bool:  # noqa: ARG002 - the child's own record is compared instead
        """Return whether the template, parameters and tags of the child and all its descendants are unchanged."""
        child = Stack.find(old_record["PhysicalResourceId"], self._journal)
        if child is None or child.state.startswith("DELETE_"):
            return False
        revision = _fetch_template_and_build_stack_fields(request.properties)
        if any(child.record.get(key) != revision[key] for key in ("_template", "_resolved_params", "Tags")):
            return False
        return all(
            self.unchanged(ResourceRequest(child, logical_id, STACK_TYPE, record["Properties"]), record, {})
            for logical_id, record in child.resources.items()
            if record["ResourceType"] == STACK_TYPE
        )

    def create(self, request: ResourceRequest) -> ResourceResult:
        """Create a nested stack, and return its ARN and its outputs.

        If the creation fails, roll the nested stack back and raise Failed. The rollback of the parent stack then
        deletes the nested stack.
        """
        child = self._register_child_stack(request)
        with record_operation_in_journal(request, "create", child.id):
            deployment = Deployment(child, self._registry, None, CancellationToken(request.cancel))
            if deployment.apply_changes():
                return ResourceResult(child.id, _get_output_attributes(child))
            deployment.roll_back()
            raise Failed(
                f"Embedded stack {child.id} was not successfully created: {deployment.failure_reason}",
                physical=child.id,
            )

    def update(self, request: ResourceRequest, old: Record, old_properties: Record) -> ResourceResult:  # noqa: ARG002 - the child knows its old properties
        """Update a nested stack, and defer the deletion of its old resources until the parent stack cleans up.

        If the update fails, roll the nested stack back immediately and raise Failed.
        """
        child = Stack.find(old["PhysicalResourceId"], self._journal)
        if child is None:
            raise Failed(f"Stack {old['PhysicalResourceId']} does not exist")
        if child.state.startswith("DELETE_"):
            raise Failed(f"Stack:{child.id} is in {child.state} state and can not be updated.")
        with record_operation_in_journal(request, "update", child.id):
            previous = _copy_stack_state(child)
            child.record.update(_fetch_template_and_build_stack_fields(request.properties))
            child.set_status("UPDATE_IN_PROGRESS")
            deployment = Deployment(child, self._registry, previous, CancellationToken(request.cancel))
            if deployment.apply_changes():
                return ResourceResult(child.id, _get_output_attributes(child), pending=deployment)
            deployment.roll_back()
            raise Failed(
                f"Embedded stack {child.id} was not successfully updated. "
                f"Currently in {child.state} with reason: {deployment.failure_reason}",
                pending=deployment,
            )

    def delete(self, request: ResourceRequest, physical: str) -> None:
        """Delete the child stack if it still exists."""
        child = Stack.find(physical, self._journal)
        if child is None or child.state == "DELETE_COMPLETE":
            return
        revision = Revision(child, child.record)
        with record_operation_in_journal(request, "delete", child.id):
            if not delete_stack(
                child,
                self._registry,
                revision.build_dependency_graph(),
                lambda logical_id: revision.get_retention_policy(logical_id, "DeletionPolicy"),
            ):
                reason = child.record["StackStatusReason"]
                raise Failed(f"Embedded stack {child.id} was not successfully deleted: {reason}")

    def _register_child_stack(self, request: ResourceRequest) -> Stack:
        """Register a new, empty child stack with a generated name, in the status CREATE_IN_PROGRESS."""
        revision = _fetch_template_and_build_stack_fields(request.properties)
        suffix_length = random.randint(*NAME_SUFFIX_LENGTH_RANGE)  # noqa: S311 - the suffix is not a secret
        suffix = "".join(random.choices(string.ascii_uppercase + string.digits, k=suffix_length))  # noqa: S311 - the suffix is not a secret
        name = f"{request.stack.name}-{request.logical_id}-{suffix}"
        region, account = internals.get_region(), internals.get_account_id()
        arn = f"arn:aws:cloudformation:{region}:{account}:stack/{name}/{internals.new_uuid()}"
        record = {
            "StackName": name,
            "StackId": arn,
            "StackStatus": "CREATE_IN_PROGRESS",
            "CreationTime": internals.now_iso(),
            "Outputs": [],
            "DisableRollback": False,
            "Capabilities": request.stack.record.get("Capabilities", []),
            "ParentId": request.stack.id,
            "RootId": request.stack.record.get("RootId", request.stack.id),
            "_region": internals.get_region(),
            "_resources": {},
            **revision,
        }
        internals.stacks[name] = record
        internals.stack_events[arn] = []
        child = Stack(record, self._journal)
        child.set_status("CREATE_IN_PROGRESS")
        return child


def _fetch_template_and_build_stack_fields(properties: Record) -> Record:
    """Load the template of a nested stack, and return the template, parameters and tags for the stack's record.

    `properties` are those of the AWS::CloudFormation::Stack resource. Raise Failed or ValueError if the template or
    the parameters are invalid.
    """
    body = _fetch_template_body(properties.get("TemplateURL", ""))
    provided = [
        {"Key": name, "Value": _stringify_parameter(name, value)}
        for name, value in (properties.get("Parameters") or {}).items()
    ]
    template = internals.apply_transforms(internals.parse_template(body), provided)
    if unknown := [
        parameter["Key"] for parameter in provided if parameter["Key"] not in template.get("Parameters", {})
    ]:
        raise Failed(f"Parameters: [{', '.join(unknown)}] do not exist in the template")
    parameters = internals.resolve_parameters(template, provided)
    tags = internals.tag_map(properties.get("Tags"))
    return {
        "Description": template.get("Description", ""),
        "Parameters": [
            {"ParameterKey": name, "ParameterValue": value["Value"], "NoEcho": value["NoEcho"]}
            for name, value in parameters.items()
        ],
        "Tags": [{"Key": key, "Value": value} for key, value in tags.items() if not key.startswith("aws:")],
        "_template": template,
        "_template_body": body,
        "_resolved_params": parameters,
        "_conditions": internals.evaluate_conditions(template, parameters),
    }


def _stringify_parameter(name: str, value: object) -> str:
    """Convert a parameter value to a string, and raise Failed for a list, as CloudFormation does."""
    if isinstance(value, list):
        raise Failed(
            f"Value of property Parameters must be an object with String (or simple type) properties: {name}"
        )
    return "" if value is None else str(value)


def _fetch_template_body(url: str) -> str:
    body, error = internals.fetch_template({"TemplateURL": [url]})
    if error is not None or not body:
        raise Failed(f"TemplateURL must reference a valid S3 object to which you have access: {url}")
    return cast("str", body)


def _copy_stack_state(child: Stack) -> Record:
    """Return a deep copy of a stack's resources, template, parameters, tags and outputs for a later rollback."""
    return {key: copy.deepcopy(child.record.get(key)) for key in ("_resources", *REVISION_KEYS)}


def _get_output_attributes(child: Stack) -> Record:
    """Return a child's outputs as the attributes that the parent reads with Fn::GetAtt."""
    return {f"Outputs.{output['OutputKey']}": output["OutputValue"] for output in child.record["Outputs"]}
