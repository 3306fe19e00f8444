"""Hold the state of one CloudFormation stack: its status, its resources and its events."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Any

from etcd_resize_cli import release_files
from tests.support.account.services import Document
from tests.support.fakes.clock import FakeClock

STACK_TYPE = "AWS::CloudFormation::Stack"
LONG_AGO = datetime.fromtimestamp(0, UTC)


@dataclass
class ResourceRecord:
    """A resource of a stack."""

    type: str
    physical_id: str
    status: str = "CREATE_COMPLETE"
    reason: str = ""
    delete: Callable[[], str] = str
    """Deletes the physical resource, and returns the reason of a failure."""
    is_independent: bool = False
    """Whether a deletion reaches this resource even after it has failed on an earlier one."""

    def describe(self, logical_id: str) -> Document:
        return {
            "LogicalResourceId": logical_id,
            "PhysicalResourceId": self.physical_id,
            "ResourceType": self.type,
            "ResourceStatus": self.status,
            "ResourceStatusReason": self.reason,
        }


@dataclass
class StackRecord:
    """A stack whose operations end at once. Its hooks take the place of a template, and return why they have failed."""

    id: str
    clock: FakeClock
    status: str = "CREATE_COMPLETE"
    parameters: dict[str, str] = field(default_factory=dict)
    outputs: dict[str, str] = field(default_factory=dict)
    resources: dict[str, ResourceRecord] = field(default_factory=dict)
    """The resources by logical ID, in the order of their deletion."""
    events: list[Document] = field(default_factory=list)
    """The events, the oldest first."""
    template: Mapping[str, Any] = field(default_factory=release_files.load_template, repr=False)
    details: Document = field(default_factory=dict)
    """Further fields of the description, such as ``RoleARN`` or ``RootId``."""
    is_protected: bool = False
    apply_parameters: Callable[[dict[str, str]], str] = lambda _: ""
    """Gets the changed parameters of an update. If it fails, it has also reverted its changes."""
    revert_resources: Callable[[Collection[str]], str] = lambda _: ""
    """Gets the resources that a manual rollback must skip."""
    after_status_change: Callable[[], object] = lambda: None

    @property
    def name(self) -> str:
        return self.id.split("/")[1]

    def describe(self) -> Document:
        return {
            "StackName": self.name,
            "StackId": self.id,
            "StackStatus": self.status,
            "CreationTime": LONG_AGO,
            "EnableTerminationProtection": self.is_protected,
            "Parameters": [
                {"ParameterKey": key, "ParameterValue": value} for key, value in self.parameters.items()
            ],
            "Outputs": [{"OutputKey": key, "OutputValue": value} for key, value in self.outputs.items()],
            **self.details,
        }

    def set_status(self, *statuses: str) -> None:
        """Pass through these statuses, and record an event for each."""
        for status in statuses:
            self.status = status
            self.add_event(self.name, ResourceRecord(STACK_TYPE, self.id, status))
            if status == "UPDATE_IN_PROGRESS":
                self.details["LastUpdatedTime"] = self.events[-1]["Timestamp"]
            self.after_status_change()

    def set_resource_status(self, logical_id: str, status: str, reason: str = "") -> None:
        resource = self.resources[logical_id]
        resource.status, resource.reason = status, reason
        self.add_event(logical_id, resource)

    def add_event(self, logical_id: str, resource: ResourceRecord) -> None:
        """Record the status of a resource. Each event is later than the last, even if the clock stands still."""
        number = len(self.events)
        time = datetime.fromtimestamp(self.clock.time(), UTC) + timedelta(microseconds=number)
        event = {
            "StackId": self.id,
            "StackName": self.name,
            "EventId": f"{self.id}/{number}",
            "Timestamp": time,
        }
        self.events.append(event | resource.describe(logical_id))

    def update(self, parameters: dict[str, str]) -> None:
        """Create or update the stack, and roll back if that fails."""
        action = "CREATE" if self.status == "REVIEW_IN_PROGRESS" else "UPDATE"
        previous, self.parameters = self.parameters, parameters
        self.set_status(f"{action}_IN_PROGRESS")
        if reason := self.apply_parameters(dict(sorted(parameters.items() - previous.items()))):
            self.add_event(
                "Cluster", ResourceRecord("Custom::EtcdCluster", "cluster", "UPDATE_FAILED", reason)
            )
            self.parameters = previous
            self.set_status("UPDATE_ROLLBACK_IN_PROGRESS", "UPDATE_ROLLBACK_COMPLETE")
        else:
            self.set_status(f"{action}_COMPLETE")

    def roll_back(self, skipped: Collection[str] = ()) -> None:
        self.set_status("UPDATE_ROLLBACK_IN_PROGRESS")
        self.set_status(
            "UPDATE_ROLLBACK_FAILED" if self.revert_resources(skipped) else "UPDATE_ROLLBACK_COMPLETE"
        )

    def delete(self, retained: Collection[str] = ()) -> str:
        """Delete the resources in their order, and return the reason of the first failure."""
        self.set_status("DELETE_IN_PROGRESS")
        failure = ""
        for logical_id, resource in [*self.resources.items()]:
            if logical_id in retained:
                del self.resources[logical_id]
            elif failure and not resource.is_independent:
                continue
            elif reason := resource.delete():
                self.set_resource_status(logical_id, "DELETE_FAILED", reason)
                failure = failure or reason
            else:
                del self.resources[logical_id]
        self.set_status("DELETE_FAILED" if failure else "DELETE_COMPLETE")
        return failure
