"""Implement the stack operations that replace ministack's own.

ministack deploys resources one after the other, sends no Delete after a failed Create, and neither rolls back nor
cleans up nested stacks. This engine behaves like CloudFormation, and updates the records that ministack's API
returns. Its modules are, from top to bottom:

    api.py                routes ministack's API actions to the engine
    engine.py             runs the stack operations, each in its own thread
    deployment.py         applies a create or an update, and cleans up or rolls back
    deletion.py           deletes resources for a stack deletion, a rollback or a cleanup
    resource_handlers.py  handles one resource, along with custom_resources.py and nested_stacks.py
    stack.py              wraps a stack's record, and evaluates its template
    exports.py            publishes a stack's exports, and protects those that are in use
    graph.py              walks a dependency graph in parallel
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Mapping

from playground.host.journal import Journal
from playground.server import internals
from playground.server.cloudformation.custom_resources import CustomResourceHandler
from playground.server.cloudformation.deletion import delete_stack
from playground.server.cloudformation.deployment import Deployment
from playground.server.cloudformation.nested_stacks import Nested
from playground.server.cloudformation.resource_handlers import HandlerRegistry
from playground.server.cloudformation.stack import Revision, Stack
from playground.server.iam import service_roles
from playground.server.internals import Record

logger = logging.getLogger("playground")


class Engine:
    """CloudFormation's stack operations. Each method blocks, and stores its result in the stack's record."""

    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        self._registry = HandlerRegistry(
            CustomResourceHandler(), service_roles.find_resource_permission_error
        )
        self._registry.register_nested_handler(Nested(self._registry, journal))
        self._deployments: dict[str, Deployment] = {}
        """The latest deployment of each stack, by stack ID, so that it can be cancelled or rolled back."""
        self._finished_events: dict[str, threading.Event] = {}
        """The event that is set when a stack's latest deployment has finished, by stack ID."""
        self._pending_deletions: set[str] = set()
        """The IDs of stacks whose deletion waits for their creation to end, which is then not rolled back."""

    def set_status_unless_in_progress(self, name: str, status: str) -> None:
        """Set a stack's status, unless another operation on the stack is in progress.

        This makes a requested operation visible before it starts. No stack event is added, because the operation
        adds one when it starts.
        """
        stack = self._get_stack(name)
        if not stack.state.endswith("_IN_PROGRESS"):
            stack.record["StackStatus"] = status

    def deploy(
        self, name: str, previous: Mapping[str, object] | None, *, disable_rollback: bool, keep_retained: bool
    ) -> None:
        """Create or update a stack, and then clean up after a success or roll back after a failure.

        The stack's record must already contain the new template and parameters. `previous` is the old state of the
        stack, or None for a create.
        """
        stack = self._get_stack(name)
        stack.write_status_to_journal()
        deployment = Deployment(stack, self._registry, previous)
        deployment.keep_retained = keep_retained
        self._deployments[stack.id] = deployment
        finished = self._finished_events[stack.id] = threading.Event()
        try:
            if deployment.apply_changes():
                if previous is not None:
                    deployment.clean_up()
            elif disable_rollback or stack.id in self._pending_deletions:
                deployment.add_created_resources_to_stack()
                # Otherwise, the pending deletion sets the next status.
                if stack.id not in self._pending_deletions:
                    stack.set_status(
                        "CREATE_FAILED" if previous is None else "UPDATE_FAILED", deployment.failure_reason
                    )
            else:
                self.roll_back(name)
        finally:
            finished.set()

    def roll_back(self, name: str) -> None:
        """Roll back the latest deployment of a stack after it has failed."""
        self._roll_back_and_clean_up(name, lambda deployment: deployment.roll_back())

    def continue_rollback(self, name: str, skip: frozenset[str]) -> None:
        """Continue a failed rollback, and treat the resources in `skip` as already rolled back."""
        self._roll_back_and_clean_up(name, lambda deployment: deployment.continue_rollback(skip))

    def list_skippable_resources(self, stack_id: str) -> list[str]:
        """Return the resources that `continue_rollback` can skip."""
        deployment = self._deployments.get(stack_id)
        return deployment.list_skippable_resources() if deployment else []

    def _roll_back_and_clean_up(self, name: str, step: Callable[[Deployment], None]) -> None:
        """Roll back a stack's latest deployment by calling `step`, and then run the cleanup phase.

        The cleanup runs only after the rollback of an update has succeeded.
        """
        stack = self._get_stack(name)
        deployment = self._deployments.get(stack.id)
        if deployment is None:
            return
        step(deployment)
        if stack.state == "UPDATE_ROLLBACK_COMPLETE_CLEANUP_IN_PROGRESS":
            deployment.clean_up()

    def cancel_update(self, name: str) -> None:
        """Ask the running update of a stack to stop and roll back."""
        deployment = self._deployments.get(self._get_stack(name).id)
        if deployment:
            deployment.cancel.set()

    def delete(self, name: str, retain: frozenset[str], *, force: bool) -> None:
        """Delete a stack, except the resources in `retain`.

        With `force`, also retain the resources whose previous deletion failed.
        """
        stack = self._get_stack(name)
        self._cancel_deployment_and_wait(stack)
        revision = Revision(stack, stack.record)

        def get_policy(logical: str) -> str:
            failed_before = stack.resources.get(logical, {}).get("ResourceStatus") == "DELETE_FAILED"
            if logical in retain or (force and failed_before):
                return "Retain"
            return revision.get_retention_policy(logical, "DeletionPolicy")

        delete_stack(stack, self._registry, revision.build_dependency_graph(), get_policy)

    def _cancel_deployment_and_wait(self, stack: Stack) -> None:
        """Cancel the stack's running deployment, if there is one, and wait for it to finish."""
        finished = self._finished_events.get(stack.id)
        if finished and not finished.is_set():
            self._pending_deletions.add(stack.id)
            self.cancel_update(stack.name)
            finished.wait()

    def fail_stack_with_internal_error(self, name: str, operation: str, error: Exception) -> None:
        """Log an unexpected exception in the engine, and mark the stack's operation as failed.

        Otherwise, clients would wait for the operation until they time out.
        """
        logger.error("The %s of stack %s failed with an internal error", operation, name, exc_info=error)
        self._get_stack(name).set_status(f"{operation}_FAILED", f"Internal failure: {error!r}")

    def _get_stack(self, name: str) -> Stack:
        stack = Stack.find(name, self._journal)
        if stack is None:
            raise KeyError(name)
        return stack


def store_template_and_parameters(record: Record, template: Record, parameters: Record) -> None:
    """Write a new template, its parameters and its evaluated conditions to a stack's record.

    The engine needs these values before the operation starts. ministack would store them only when the operation
    ends.
    """
    record["_template"] = template
    record["_resolved_params"] = parameters
    record["_conditions"] = internals.evaluate_conditions(template, parameters, record["StackName"])
