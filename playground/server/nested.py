"""Nested stacks: complete stacks, which the same engine deploys as part of their parent's deployment."""

from __future__ import annotations

import copy
import random
import string
from typing import cast

from playground.host.journal import Journal
from playground.server import parts
from playground.server.deletion import delete_stack
from playground.server.deployment import Deployment
from playground.server.graph import Cancel
from playground.server.kinds import Failed, Job, Kind, Kinds, Result, noted
from playground.server.stack import REVISION_KEYS, STACK_TYPE, Record, Revision, Stack

END_OF_NAME = 6, 13
"""Minimum and maximum number of random characters at the end of a nested stack's name."""


class Nested(Kind):
    """A resource of the type AWS::CloudFormation::Stack. Its physical ID is the ARN of the nested stack, the child."""

    reverts_failed_updates = True

    def __init__(self, kinds: Kinds, journal: Journal) -> None:
        self._kinds = kinds
        self._journal = journal

    def unchanged(self, job: Job, old: Record, before: Record) -> bool:  # noqa: ARG002 - the child's record says more
        """Whether template, parameters and tags are the same, also in all stacks nested in this one."""
        child = Stack.find(old["PhysicalResourceId"], self._journal)
        if child is None or child.state.startswith("DELETE_"):
            return False
        revision = _revision(job.properties)
        if any(child.record.get(key) != revision[key] for key in ("_template", "_resolved_params", "Tags")):
            return False
        return all(
            self.unchanged(Job(child, logical, STACK_TYPE, record["Properties"]), record, {})
            for logical, record in child.resources.items()
            if record["ResourceType"] == STACK_TYPE
        )

    def create(self, job: Job) -> Result:
        """Create the child. If this fails, the child rolls back itself, and the parent's rollback deletes it."""
        child = self._new_child(job)
        with noted(job, "create", child.id):
            deployment = Deployment(child, self._kinds, None, Cancel(job.cancel))
            if deployment.go_forward():
                return Result(child.id, _outputs(child))
            deployment.roll_back()
            raise Failed(
                f"Embedded stack {child.id} was not successfully created: {deployment.reason}",
                physical=child.id,
            )

    def update(self, job: Job, old: Record, before: Record) -> Result:  # noqa: ARG002 - the child knows its old properties
        """Update the child. Its clean-up waits for the parent's. If the update fails, the child rolls back at once."""
        child = Stack.find(old["PhysicalResourceId"], self._journal)
        if child is None:
            raise Failed(f"Stack {old['PhysicalResourceId']} does not exist")
        if child.state.startswith("DELETE_"):
            raise Failed(f"Stack:{child.id} is in {child.state} state and can not be updated.")
        with noted(job, "update", child.id):
            previous = _snapshot(child)
            child.record.update(_revision(job.properties))
            child.become("UPDATE_IN_PROGRESS")
            deployment = Deployment(child, self._kinds, previous, Cancel(job.cancel))
            if deployment.go_forward():
                return Result(child.id, _outputs(child), pending=deployment)
            deployment.roll_back()
            raise Failed(
                f"Embedded stack {child.id} was not successfully updated. "
                f"Currently in {child.state} with reason: {deployment.reason}",
                pending=deployment,
            )

    def delete(self, job: Job, physical: str) -> None:
        """Delete the child."""
        child = Stack.find(physical, self._journal)
        if child is None or child.state == "DELETE_COMPLETE":
            return
        revision = Revision(child, child.record)
        with noted(job, "delete", child.id):
            if not delete_stack(
                child,
                self._kinds,
                revision.dependencies(),
                lambda logical: revision.policy(logical, "DeletionPolicy"),
            ):
                reason = child.record["StackStatusReason"]
                raise Failed(f"Embedded stack {child.id} was not successfully deleted: {reason}")

    def _new_child(self, job: Job) -> Stack:
        revision = _revision(job.properties)
        letters = random.randint(*END_OF_NAME)  # noqa: S311 - a name, no secret
        end = "".join(random.choices(string.ascii_uppercase + string.digits, k=letters))  # noqa: S311 - the same
        name = f"{job.stack.name}-{job.logical}-{end}"
        arn = f"arn:aws:cloudformation:{parts.get_region()}:{parts.get_account_id()}:stack/{name}/{parts.new_uuid()}"
        record = {
            "StackName": name,
            "StackId": arn,
            "StackStatus": "CREATE_IN_PROGRESS",
            "CreationTime": parts.now_iso(),
            "Outputs": [],
            "DisableRollback": False,
            "Capabilities": job.stack.record.get("Capabilities", []),
            "ParentId": job.stack.id,
            "RootId": job.stack.record.get("RootId", job.stack.id),
            "_region": parts.get_region(),
            "_resources": {},
            **revision,
        }
        parts.stacks[name] = record
        parts.stack_events[arn] = []
        child = Stack(record, self._journal)
        child.become("CREATE_IN_PROGRESS")
        return child


def _revision(properties: Record) -> Record:
    """The entries for a child's record that follow from these properties. Raises Failed or ValueError."""
    body = _template_body(properties.get("TemplateURL", ""))
    provided = [
        {"Key": name, "Value": _parameter(name, value)}
        for name, value in (properties.get("Parameters") or {}).items()
    ]
    template = parts.apply_transforms(parts.parse_template(body), provided)
    if unknown := [
        parameter["Key"] for parameter in provided if parameter["Key"] not in template.get("Parameters", {})
    ]:
        raise Failed(f"Parameters: [{', '.join(unknown)}] do not exist in the template")
    parameters = parts.resolve_parameters(template, provided)
    tags = parts.tag_map(properties.get("Tags"))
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
        "_conditions": parts.evaluate_conditions(template, parameters),
    }


def _parameter(name: str, value: object) -> str:
    if isinstance(value, list):
        raise Failed(
            f"Value of property Parameters must be an object with String (or simple type) properties: {name}"
        )
    return "" if value is None else str(value)


def _template_body(url: str) -> str:
    body, error = parts.fetch_template({"TemplateURL": [url]})
    if error is not None or not body:
        raise Failed(f"TemplateURL must reference a valid S3 object to which you have access: {url}")
    return cast("str", body)


def _snapshot(child: Stack) -> Record:
    return {key: copy.deepcopy(child.record.get(key)) for key in ("_resources", *REVISION_KEYS)}


def _outputs(child: Stack) -> Record:
    return {f"Outputs.{output['OutputKey']}": output["OutputValue"] for output in child.record["Outputs"]}
