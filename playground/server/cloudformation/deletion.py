"""Delete a stack's resources in reverse dependency order, and independent resources in parallel.

As in CloudFormation, the dependencies of a resource are deleted even if its own deletion fails.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping

from playground.server import internals
from playground.server.cloudformation.graph import Graph, reverse_graph, walk_graph
from playground.server.cloudformation.resource_handlers import HandlerRegistry, ResourceRequest
from playground.server.cloudformation.stack import Stack
from playground.server.internals import Record

CLEANUP_DELETE_ATTEMPTS = 3
"""How many times CloudFormation tries to delete a resource after an update, before it drops the resource from the
stack."""
RETRY_DELAY_SECONDS = 0.2
"""The delay between two attempts. CloudFormation's delay is longer, and is not documented."""


class Deletion:
    """The deletion of a set of resources, for a stack deletion, a rollback or the cleanup after an update."""

    def __init__(
        self,
        stack: Stack,
        registry: HandlerRegistry,
        to_delete: Mapping[str, Record],
        *,
        get_policy: Callable[[str], str],
        max_attempts: int = 1,
        on_visit: Callable[[str], None] = lambda _: None,
    ) -> None:
        self._stack = stack
        self._registry = registry
        self._to_delete = to_delete
        self._get_policy = get_policy
        self._max_attempts = max_attempts
        self._on_visit = on_visit
        """A callback that runs for each resource in the graph when it is visited, even if the resource is not
        deleted."""
        self.failed_ids: list[str] = []

    def delete_resources(self, graph: Graph) -> None:
        """Delete the resources in reverse dependency order, and record the failed ones in `failed_ids`.

        `graph` contains the dependencies with which the resources were created.
        """
        dependencies: dict[str, set[str]] = {logical_id: set() for logical_id in self._to_delete}
        dependencies |= {logical_id: set(needed) for logical_id, needed in graph.items()}
        walk_graph(reverse_graph(dependencies), self._delete_or_retain_resource)
        self.failed_ids.sort()

    def _delete_or_retain_resource(self, logical: str) -> bool:
        """Delete one resource unless its policy retains it, and report the outcome in the stack's events.

        A retained resource is only removed from the stack's record. A failed deletion is retried, and if all
        attempts fail, the resource is added to `failed_ids`. The return value is always True, so that the other
        resources are still deleted.
        """
        self._on_visit(logical)
        record = self._to_delete.get(logical)
        if record is None:
            return True
        if self._get_policy(logical) in internals.RETAINING_POLICIES:
            self._add_event(logical, record, "DELETE_SKIPPED")
            self._remove_from_stack(logical, record)
            return True
        for attempts_left in reversed(range(self._max_attempts)):
            if reason := self._attempt_delete(logical, record):
                self._add_event(logical, record, "DELETE_FAILED", reason)
                record |= {"ResourceStatus": "DELETE_FAILED", "ResourceStatusReason": reason}
                if attempts_left:
                    time.sleep(RETRY_DELAY_SECONDS)
            else:
                self._add_event(logical, record, "DELETE_COMPLETE")
                self._remove_from_stack(logical, record)
                return True
        self.failed_ids.append(logical)
        return True

    def _attempt_delete(self, logical_id: str, record: Record) -> str:
        """Try once to delete a resource, and return the error message, or an empty string on success."""
        self._add_event(logical_id, record, "DELETE_IN_PROGRESS")
        resource_type, physical_id, properties = (
            record["ResourceType"],
            record["PhysicalResourceId"],
            record["Properties"],
        )
        try:
            if self._get_policy(logical_id) == "Snapshot":
                internals.snapshot_resource(resource_type, physical_id, properties)
            self._registry.get_handler(resource_type).delete(
                ResourceRequest(self._stack, logical_id, resource_type, properties), physical_id
            )
        except Exception as error:  # noqa: BLE001 - whatever a handler raises is the reason in the event
            return str(error) or repr(error)
        return ""

    def _add_event(self, logical_id: str, record: Record, status: str, reason: str = "") -> None:
        self._stack.add_event(
            logical_id, record["ResourceType"], status, reason, record["PhysicalResourceId"]
        )

    def _remove_from_stack(self, logical_id: str, record: Record) -> None:
        """Remove a resource's record from the stack, unless a newer record has replaced it."""
        if self._stack.resources.get(logical_id) is record:
            del self._stack.resources[logical_id]


def delete_stack(
    stack: Stack, registry: HandlerRegistry, graph: Graph, get_policy: Callable[[str], str]
) -> bool:
    """Delete a whole stack, and return whether all of its resources were deleted.

    After a failure, the stack is in DELETE_FAILED and can be deleted again.
    """
    stack.set_status("DELETE_IN_PROGRESS")
    deletion = Deletion(stack, registry, dict(stack.resources), get_policy=get_policy)
    deletion.delete_resources(graph)
    if deletion.failed_ids:
        stack.set_status("DELETE_FAILED", format_failure_reason("delete", deletion.failed_ids))
        return False
    for output in stack.record.get("Outputs", []):
        internals.exports.pop(output.get("ExportName"), None)
    stack.set_status("DELETE_COMPLETE")
    return True


def format_failure_reason(verb: str, logical_ids: list[str]) -> str:
    """Return CloudFormation's status reason for resources that failed to create, update or delete."""
    return f"The following resource(s) failed to {verb}: [{', '.join(logical_ids)}]."
