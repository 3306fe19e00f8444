"""Simulate the API of CloudFormation. It refuses the calls that the status of a stack does not allow."""

from __future__ import annotations

import json
from typing import Any

from tests.support.account.services import ACCOUNT_ID, Document, build_error
from tests.support.account.services.stacks import StackRecord
from tests.support.fakes.clock import FakeClock

UPDATABLE_STATUSES = (
    *("REVIEW_IN_PROGRESS", "CREATE_COMPLETE", "UPDATE_COMPLETE", "UPDATE_ROLLBACK_COMPLETE"),
    *("IMPORT_COMPLETE", "IMPORT_ROLLBACK_COMPLETE"),
)
STACK_OPTIONS = ("RoleARN", "Tags", "NotificationARNs")


class CloudFormationService:
    def __init__(self, region: str, clock: FakeClock) -> None:
        self._region, self._clock = region, clock
        self.stacks: dict[str, StackRecord] = {}
        """The stacks by ID, including the deleted ones."""
        self.change_sets: dict[str, Document] = {}
        """The requests of the change sets that have been neither executed nor deleted, by ID."""
        self.events_per_page = 100

    def add_stack(
        self, name_or_id: str = "etcd", status: str = "CREATE_COMPLETE", **fields: Any
    ) -> StackRecord:
        """Add a stack without events, and return it."""
        new_id = (
            f"arn:aws:cloudformation:{self._region}:{ACCOUNT_ID}:stack/{name_or_id}/{len(self.stacks) + 1}"
        )
        stack = StackRecord(name_or_id if "/" in name_or_id else new_id, self._clock, status, **fields)
        self.stacks[stack.id] = stack
        return stack

    def find_stack(self, name_or_id: str) -> StackRecord | None:
        """Return a stack. A deleted stack can be found only by its ID."""
        named = (stack for stack in self._list_existing_stacks() if stack.name == name_or_id)
        return self.stacks.get(name_or_id) or next(named, None)

    def _list_existing_stacks(self) -> list[StackRecord]:
        return [stack for stack in self.stacks.values() if stack.status != "DELETE_COMPLETE"]

    def _get_stack(self, request: Document, *allowed_statuses: str) -> StackRecord:
        if not (stack := self.find_stack(request["StackName"])):
            raise build_error("ValidationError", f"Stack with id {request['StackName']} does not exist")
        if allowed_statuses and stack.status not in allowed_statuses:
            raise build_error("ValidationError", f"Stack:{stack.id} is in {stack.status} state")
        return stack

    # --- Reads ---

    def describe_stacks(self, request: Document) -> Document:
        stacks = [self._get_stack(request)] if "StackName" in request else self._list_existing_stacks()
        return {"Stacks": [stack.describe() for stack in stacks]}

    def list_stacks(self, request: Document) -> Document:
        fields = ("StackId", "StackName", "StackStatus", "CreationTime", "ParentId", "RootId")
        stacks = [
            stack.describe() for stack in self.stacks.values() if stack.status in request["StackStatusFilter"]
        ]
        summaries = [{name: stack[name] for name in fields if name in stack} for stack in stacks]
        return {"StackSummaries": summaries}

    def describe_stack_events(self, request: Document) -> Document:
        events = self._get_stack(request).events
        end = int(request.get("NextToken", len(events)))
        start = max(0, end - self.events_per_page)
        return {"StackEvents": events[start:end][::-1]} | ({"NextToken": str(start)} if start else {})

    def describe_events(self, request: Document) -> Document:
        return {"OperationEvents": []}

    def list_stack_resources(self, request: Document) -> Document:
        resources = self._get_stack(request).resources
        return {"StackResourceSummaries": [resource.describe(name) for name, resource in resources.items()]}

    def get_template(self, request: Document) -> Document:
        return {"TemplateBody": self._get_stack(request).template}

    def get_template_summary(self, request: Document) -> Document:
        template = self._get_stack(request).template
        transforms = template.get("Transform", [])
        return {
            "DeclaredTransforms": transforms if isinstance(transforms, list) else [transforms],
            "Metadata": json.dumps(template.get("Metadata", {}), default=str),
            "ResourceTypes": [resource["Type"] for resource in template.get("Resources", {}).values()],
            "Parameters": [
                {"ParameterKey": name, "ParameterType": parameter["Type"]}
                for name, parameter in template.get("Parameters", {}).items()
            ],
        }

    # --- Change sets ---

    def create_change_set(self, request: Document) -> Document:
        if request["ChangeSetType"] == "CREATE":
            stack = self.find_stack(name := request["StackName"]) or self.add_stack(
                name, "REVIEW_IN_PROGRESS"
            )
            if stack.status != "REVIEW_IN_PROGRESS":
                raise build_error(
                    "ValidationError", f"Stack [{name}] already exists and cannot be created again"
                )
        stack, change_set_id = (
            self._get_stack(request, *UPDATABLE_STATUSES),
            f"arn:{request['ChangeSetName']}",
        )
        self.change_sets[change_set_id] = request
        return {"Id": change_set_id, "StackId": stack.id}

    def describe_change_set(self, request: Document) -> Document:
        creation = self._get_change_set(request)
        stack = self._get_stack(creation)
        has_new_template_or_options = creation.keys() & {"TemplateURL", *STACK_OPTIONS}
        if not has_new_template_or_options and _resolve_parameters(stack, creation) == stack.parameters:
            return {"Status": "FAILED", "StatusReason": "No updates are to be performed."}
        return {"Status": "CREATE_COMPLETE", "ExecutionStatus": "AVAILABLE", "Changes": []}

    def list_change_sets(self, request: Document) -> Document:
        stack = self._get_stack(request)
        ids = [key for key, creation in self.change_sets.items() if creation["StackName"] == stack.name]
        return {"Summaries": [{"ChangeSetId": key} for key in ids]}

    def delete_change_set(self, request: Document) -> None:
        del self.change_sets[request["ChangeSetName"]]

    def execute_change_set(self, request: Document) -> None:
        creation = self._get_change_set(request)
        self.delete_change_set(request)
        self.update_stack(creation)

    def _get_change_set(self, request: Document) -> Document:
        if request["ChangeSetName"] not in self.change_sets:
            raise build_error("ChangeSetNotFound", status=404)
        return self.change_sets[request["ChangeSetName"]]

    # --- Changes of a stack ---

    def update_stack(self, request: Document) -> None:
        stack = self._get_stack(request, *UPDATABLE_STATUSES)
        stack.details |= {name: request[name] for name in STACK_OPTIONS if name in request}
        stack.update(_resolve_parameters(stack, request))

    def cancel_update_stack(self, request: Document) -> None:
        self._get_stack(request, "UPDATE_IN_PROGRESS").roll_back()

    def rollback_stack(self, request: Document) -> None:
        self._get_stack(request, "UPDATE_FAILED").roll_back()

    def continue_update_rollback(self, request: Document) -> None:
        self._get_stack(request, "UPDATE_ROLLBACK_FAILED").roll_back(request.get("ResourcesToSkip", ()))

    def update_termination_protection(self, request: Document) -> None:
        self._get_stack(request).is_protected = request["EnableTerminationProtection"]

    def delete_stack(self, request: Document) -> None:
        retained, is_forced = (
            request.get("RetainResources", []),
            request.get("DeletionMode") == "FORCE_DELETE_STACK",
        )
        stack = (
            self._get_stack(request, "DELETE_FAILED") if retained or is_forced else self._get_stack(request)
        )
        if stack.status.startswith(("UPDATE_", "IMPORT_")) and stack.status.endswith("_IN_PROGRESS"):
            message = f"Stack [{stack.id}] cannot be deleted while in status {stack.status}"
            raise build_error("ValidationError", message)
        if stack.is_protected:
            raise build_error("ValidationError", f"Stack [{stack.name}] has TerminationProtection enabled")
        if is_forced:
            retained = [
                name for name, resource in stack.resources.items() if resource.status == "DELETE_FAILED"
            ]
        stack.delete(retained)


def _resolve_parameters(stack: StackRecord, request: Document) -> dict[str, str]:
    return {
        entry["ParameterKey"]: (
            stack.parameters[entry["ParameterKey"]]
            if entry.get("UsePreviousValue")
            else entry["ParameterValue"]
        )
        for entry in request.get("Parameters", ())
    }
