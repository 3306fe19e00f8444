"""Create or update one stack: apply the changes, and then either clean up or roll back.

A create is an update of an empty stack, so one class handles both. The phases are those of CloudFormation:

    apply_changes   Create and update resources in dependency order. Nothing is deleted yet, so that a rollback
                    can restore everything.
    clean_up        After the whole update has succeeded, delete the replaced and the removed resources.
    roll_back       After a failure, a create deletes its new resources. An update restores the old properties,
                    and leaves its new resources to the cleanup.

A nested stack has its own deployment, which is applied as part of the parent's. The cleanup of a nested update
waits for the parent's cleanup (see `PendingUpdate`). Its rollback also waits for the parent's, unless the nested
update itself has failed.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Mapping

from playground.server import internals
from playground.server.cloudformation.deletion import CLEANUP_DELETE_ATTEMPTS, Deletion, format_failure_reason
from playground.server.cloudformation.exports import find_export_in_use_error, publish_exports
from playground.server.cloudformation.graph import CancellationToken, Graph, walk_graph
from playground.server.cloudformation.resource_handlers import (
    Failed,
    HandlerRegistry,
    PendingUpdate,
    ResourceRequest,
    ResourceResult,
    Vanished,
)
from playground.server.cloudformation.stack import REVISION_KEYS, STACK_TYPE, Revision, Stack
from playground.server.ec2.reserved_tags import check_no_reserved_tags
from playground.server.internals import Record

REPLACEMENT_REASON = "Requested update requires the creation of a new physical resource; hence creating one."
PROVIDER_REPLACEMENT_REASON = "Requested update required the provider to create a new physical resource"


@dataclasses.dataclass
class ResourceChange:
    """The change that a deployment has made to one resource."""

    type: str
    old: Record | None
    """The record of the old resource, or None if there was none."""
    old_properties: Record
    """The old properties, as they were sent to the service."""
    new_properties: Record = dataclasses.field(default_factory=dict)
    """The new properties, as they were sent to the service. They are empty until they have been sent."""
    new: Record | None = None
    """The record of the resource after this deployment, or None if the attempt failed."""
    leftover: Record | None = None
    """The record of a resource that a failed attempt may have left behind."""
    deferred_deletes: list[Callable[[], object]] = dataclasses.field(default_factory=list)
    pending: PendingUpdate | None = None
    has_vanished: bool = False
    """Whether the update has failed because the resource no longer exists."""

    @property
    def operation(self) -> str:
        """Return CREATE or UPDATE, which is the prefix of the status in the resource's events."""
        return "CREATE" if self.old is None else "UPDATE"

    @property
    def is_replacement(self) -> bool:
        """Return whether the change has replaced the resource by one with a different physical ID."""
        old, new = self.old, self.new
        return bool(old and new and old["PhysicalResourceId"] != new["PhysicalResourceId"])

    @property
    def created_record(self) -> Record | None:
        """Return the record of the resource that this change has created, or None if it has created none.

        A replacement also counts as a creation. A rollback must delete this resource.
        """
        return self.new if self.old is None or self.is_replacement else None


class Deployment:
    """A create or an update of one stack.

    For an update, `previous` is the old state of the stack, with the keys `_resources` and REVISION_KEYS. For a
    create, it is None. The stack's record must already contain the new revision.
    """

    def __init__(
        self,
        stack: Stack,
        registry: HandlerRegistry,
        previous: Mapping[str, object] | None,
        cancel: CancellationToken | None = None,
    ) -> None:
        self.stack = stack
        self.cancel = cancel or CancellationToken()
        self.failure_reason = ""
        """CloudFormation's status reason if the deployment has failed."""
        self.rolled_back = False
        self.rollback_error = ""
        self.keep_retained = True
        """Whether a rollback keeps new resources whose DeletionPolicy is Retain. RetainExceptOnCreate disables this."""
        self._registry = registry
        self._previous = previous
        self._operation = "CREATE" if previous is None else "UPDATE"
        self._old_resources: dict[str, Record] = dict((previous or {}).get("_resources") or {})  # type: ignore[call-overload]
        self._old_revision = Revision(stack, previous or {})
        self._new_revision = Revision(stack, stack.record)
        self._changes: dict[str, ResourceChange] = {}
        self._failed_ids: dict[str, list[str]] = {"CREATE": [], "UPDATE": []}
        self._ids_to_revert: set[str] = set()
        stack.record["_resources"] = dict(self._old_resources)

    # ---- applying changes ----

    def apply_changes(self) -> bool:
        """Create or update the stack's resources in dependency order, and return whether all of them succeeded.

        On success, set the stack's outputs and status. On failure, store the reason in `failure_reason`.
        """
        outputs: list[Record] = []
        exports: dict[str, Record] = {}
        self.failure_reason = self._find_resource_type_change_error()
        if self.failure_reason:
            return False
        try:
            if walk_graph(self._new_revision.build_dependency_graph(), self._deploy_resource):
                outputs, exports = self._new_revision.resolve_outputs()
        except Exception as error:  # noqa: BLE001 - an output that does not resolve fails the stack, however it fails
            self.failure_reason = str(error) or repr(error)
            self.stack.set_status(f"{self._operation}_FAILED", self.failure_reason)
        self.failure_reason = (
            self.failure_reason
            or self._format_failures()
            or ("User Initiated" if self.cancel.is_set() else "")
            or find_export_in_use_error(self.stack.id, exports)
        )
        if self.failure_reason:
            return False
        self.stack.record["Outputs"] = outputs
        publish_exports(self.stack.id, exports)
        self.stack.set_status(
            "CREATE_COMPLETE" if self._operation == "CREATE" else "UPDATE_COMPLETE_CLEANUP_IN_PROGRESS"
        )
        return True

    def _find_resource_type_change_error(self) -> str:
        """Return an error message if the new template changes a resource's type, or else an empty string.

        Such a template is rejected before any resource is updated.
        """
        changed = [
            logical_id
            for logical_id, old in self._old_resources.items()
            if logical_id in self._new_revision.definitions
            and self._new_revision.get_resource_type(logical_id) != old["ResourceType"]
        ]
        if not changed:
            return ""
        return (
            "Update of resource type is not permitted. The new template modifies resource type of the following"
            f" resources: [{', '.join(sorted(changed))}]"
        )

    def _deploy_resource(self, logical: str) -> bool:
        """Create or update one resource. On failure, cancel the rest of the deployment and return False."""
        if self.cancel.is_set():
            return False
        old = self._old_resources.get(logical)
        old_properties = (
            self._old_revision.add_stack_tags(logical, old["ResourceType"], old["Properties"]) if old else {}
        )
        change = ResourceChange(self._new_revision.get_resource_type(logical), old, old_properties)
        try:
            return self._create_or_update_resource_if_changed(logical, change)
        except Exception as error:  # noqa: BLE001 - whatever a handler raises is the reason in the event
            self._changes[logical] = change
            self._record_failure_and_cancel_deployment(logical, change, error)
            return False

    def _create_or_update_resource_if_changed(self, logical_id: str, change: ResourceChange) -> bool:
        """Resolve a resource's properties, create or update the resource, and add the stack events.

        An existing resource is skipped if its properties are unchanged. The return value is always True, because a
        failure raises an exception.
        """
        properties, dynamic_values = self._new_revision.resolve_properties(logical_id, change.old)
        if change.type.startswith("AWS::EC2::"):
            check_no_reserved_tags(str(tag.get("Key")) for tag in properties.get("Tags") or ())
        handler = self._registry.get_handler(change.type)
        request = self._build_request(
            logical_id, change.type, self._new_revision.add_stack_tags(logical_id, change.type, properties)
        )
        if change.old and handler.unchanged(request, change.old, change.old_properties):
            return True
        self._changes[logical_id] = change
        physical_id = change.old["PhysicalResourceId"] if change.old else ""
        self._add_event(logical_id, change, "IN_PROGRESS", physical_id=physical_id)
        if change.old and internals.replacing_change(change.type, change.old_properties, request.properties):
            self._add_event(logical_id, change, "IN_PROGRESS", REPLACEMENT_REASON, physical_id)
        change.new_properties = request.properties
        result = (
            handler.update(request, change.old, change.old_properties)
            if change.old
            else handler.create(request)
        )
        self._record_success(logical_id, change, result, properties, dynamic_values)
        return True

    def _record_success(
        self,
        logical_id: str,
        change: ResourceChange,
        result: ResourceResult,
        properties: Record,
        dynamic_values: Record,
    ) -> None:
        """Store the record of a created or updated resource, and add its stack events."""
        change.deferred_deletes, change.pending = result.deferred_deletes, result.pending
        change.new = {
            "LogicalResourceId": logical_id,
            "PhysicalResourceId": result.physical_id,
            "ResourceType": change.type,
            "ResourceStatus": f"{change.operation}_COMPLETE",
            "Properties": properties,
            "Attributes": result.attributes,
            "Timestamp": internals.now_iso(),
            "_dynamic": dynamic_values,
            "_name_seed": result.name_seed,
        }
        self.stack.resources[logical_id] = change.new
        if change.old is None:
            self._add_event(
                logical_id, change, "IN_PROGRESS", "Resource creation Initiated", result.physical_id
            )
        elif change.is_replacement:
            self._add_event(
                logical_id, change, "IN_PROGRESS", PROVIDER_REPLACEMENT_REASON, result.physical_id
            )
        self._add_event(logical_id, change, "COMPLETE", physical_id=result.physical_id)

    def _record_failure_and_cancel_deployment(
        self, logical_id: str, change: ResourceChange, error: Exception
    ) -> None:
        """Record that a resource has failed, and cancel the rest of the deployment."""
        old_physical_id = change.old["PhysicalResourceId"] if change.old else ""
        physical_id = error.physical if isinstance(error, Failed) else ""
        if physical_id and physical_id != old_physical_id:
            change.leftover = {
                "PhysicalResourceId": physical_id,
                "ResourceType": change.type,
                "Properties": change.new_properties,
                "ResourceStatus": f"{change.operation}_FAILED",
                "Timestamp": internals.now_iso(),
            }
        change.pending = error.pending if isinstance(error, Failed) else None
        change.has_vanished = isinstance(error, Vanished)
        self._failed_ids[change.operation].append(logical_id)
        self._add_event(
            logical_id, change, "FAILED", str(error) or repr(error), physical_id or old_physical_id
        )
        self.cancel.set()

    # ---- cleanup ----

    def clean_up(self) -> None:
        """Run the cleanup phase of a stack update, and set the stack's final status.

        After a successful update, the replaced and the removed resources are deleted. After a rollback, the new
        resources are deleted. Nested stacks are cleaned up in parallel.
        """
        if self.rolled_back:
            to_delete = self._find_created_resources()
            graph, get_policy, final_status = (
                self._new_revision.build_dependency_graph(),
                self._get_deletion_policy_for_rollback,
                "UPDATE_ROLLBACK_COMPLETE",
            )
        else:
            to_delete = self._find_superseded_resources()
            graph, get_policy, final_status = (
                self._old_revision.build_dependency_graph(),
                self._get_deletion_policy_for_cleanup,
                "UPDATE_COMPLETE",
            )
        deletion = Deletion(
            self.stack,
            self._registry,
            to_delete,
            get_policy=get_policy,
            max_attempts=CLEANUP_DELETE_ATTEMPTS,
            on_visit=self._run_deferred_deletes,
        )
        nested_stack_ids = [logical_id for logical_id, change in self._changes.items() if change.pending]
        walk_graph(
            {"": (), **dict.fromkeys(nested_stack_ids, ())},
            lambda logical_id: self._clean_up_own_or_nested_stack(logical_id, deletion, graph),
        )
        for logical_id in deletion.failed_ids:
            if self.stack.resources.get(logical_id) is to_delete[logical_id]:
                del self.stack.resources[logical_id]  # CloudFormation also drops such a resource.
        self.stack.set_status(final_status)

    def _find_superseded_resources(self) -> dict[str, Record]:
        """Return the records of the removed and the replaced resources, keyed by logical ID."""
        replaced = {
            logical_id: change.old
            for logical_id, change in self._changes.items()
            if change.old and change.is_replacement
        }
        removed = self._old_resources.keys() - self._new_revision.definitions.keys()
        return replaced | {logical_id: self._old_resources[logical_id] for logical_id in removed}

    def _find_created_resources(self) -> dict[str, Record]:
        """Return the records of the new resources, including those that failed attempts may have left behind."""
        records = {
            logical_id: change.created_record or change.leftover
            for logical_id, change in self._changes.items()
        }
        return {logical_id: record for logical_id, record in records.items() if record}

    def _clean_up_own_or_nested_stack(self, logical_id: str, deletion: Deletion, graph: Graph) -> bool:
        """Clean up one nested stack, or this stack's own resources if `logical_id` is empty.

        All of these tasks run in parallel.
        """
        if not logical_id:
            deletion.delete_resources(graph)
            return True
        change = self._changes[logical_id]
        if change.pending:
            change.pending.clean_up()
            self._add_event(
                logical_id,
                change,
                "COMPLETE",
                physical_id=change.old["PhysicalResourceId"] if change.old else "",
            )
        return True

    def _run_deferred_deletes(self, logical: str) -> None:
        """Delete the old physical resources that an update of this resource has replaced.

        ministack defers these deletions until the cleanup phase. Do nothing if the update was rolled back. A failed
        deletion is reported as a stack event.
        """
        change = self._changes.get(logical)
        if change is None:
            return
        for delete in () if self.rolled_back else change.deferred_deletes:
            try:
                delete()
            except Exception as error:  # noqa: BLE001 - the cleanup continues after any failure
                physical_id = change.old["PhysicalResourceId"] if change.old else ""
                self.stack.add_event(
                    logical, change.type, "DELETE_FAILED", str(error) or repr(error), physical_id
                )

    def _get_deletion_policy_for_cleanup(self, logical: str) -> str:
        """Return the UpdateReplacePolicy of a replaced resource, or the DeletionPolicy of a removed one."""
        if logical in self._new_revision.definitions:
            return self._new_revision.get_retention_policy(logical, "UpdateReplacePolicy")
        return self._old_revision.get_retention_policy(logical, "DeletionPolicy")

    # ---- rollback ----

    def roll_back(self, skip: frozenset[str] = frozenset()) -> None:
        """Roll back a failed create or update of the stack.

        For a create, the new resources are deleted. For an update, the old properties are restored, and the caller
        must then call `clean_up` to delete the new resources. If an earlier rollback has failed, it is retried
        without the resources in `skip`.
        """
        if self.rolled_back:
            if self.rollback_error:
                self.continue_rollback(skip)
            return
        self.rolled_back = True
        if self._operation == "CREATE":
            self._roll_back_create()
        else:
            self._ids_to_revert = {logical_id for logical_id, change in self._changes.items() if change.old}
            self.continue_rollback()

    def _roll_back_create(self) -> None:
        self.stack.set_status("ROLLBACK_IN_PROGRESS", f"{self.failure_reason} Rollback requested by user.")
        created = self._find_created_resources()
        self.stack.resources.update(created)
        deletion = Deletion(
            self.stack, self._registry, created, get_policy=self._get_deletion_policy_for_rollback
        )
        deletion.delete_resources(self._new_revision.build_dependency_graph())
        if deletion.failed_ids:
            self.rollback_error = format_failure_reason("delete", deletion.failed_ids)
        self.stack.set_status(
            "ROLLBACK_FAILED" if self.rollback_error else "ROLLBACK_COMPLETE", self.rollback_error
        )

    def continue_rollback(self, skip: frozenset[str] = frozenset()) -> None:
        """Start or resume the rollback of an update by restoring each changed resource's old properties.

        The resources in `skip` are marked as rolled back without being changed. If any resource fails, the stack's
        status becomes UPDATE_ROLLBACK_FAILED.
        """
        self.stack.set_status("UPDATE_ROLLBACK_IN_PROGRESS", self.failure_reason)
        for logical_id in sorted(self._ids_to_revert):
            if self._format_name_to_skip(logical_id) in skip:
                self._mark_reverted(logical_id)
        walk_graph(
            self._old_revision.build_dependency_graph(),
            lambda logical_id: self._roll_back_resource_and_add_events(logical_id, skip),
        )
        if self._ids_to_revert:
            self.rollback_error = format_failure_reason("update", sorted(self._ids_to_revert))
            self.stack.set_status("UPDATE_ROLLBACK_FAILED", self.rollback_error)
            return
        self.rollback_error = ""
        for logical_id in self._changes.keys() - self._old_resources.keys():
            self.stack.resources.pop(logical_id, None)
        self.stack.record.update({key: (self._previous or {}).get(key) for key in REVISION_KEYS})
        self.stack.set_status("UPDATE_ROLLBACK_COMPLETE_CLEANUP_IN_PROGRESS")

    def list_skippable_resources(self) -> list[str]:
        """Return the names that ContinueUpdateRollback accepts in ResourcesToSkip.

        These are the resources whose rollback has failed, including those of nested stacks. A nested stack itself
        can be skipped only once its deletion has begun.
        """
        names = []
        for logical_id in self._ids_to_revert:
            change = self._changes[logical_id]
            physical_id = self._old_resources[logical_id]["PhysicalResourceId"]
            child = Stack.find(physical_id, self.stack.journal) if change.type == STACK_TYPE else None
            if child is None or child.state.startswith("DELETE_"):
                names.append(self._format_name_to_skip(logical_id))
            elif change.pending:
                names += change.pending.list_skippable_resources()
        return names

    def _format_name_to_skip(self, logical_id: str) -> str:
        """Return a resource's name in ResourcesToSkip, which has the name of a nested stack as a prefix."""
        return f"{self.stack.name}.{logical_id}" if "ParentId" in self.stack.record else logical_id

    def _roll_back_resource_and_add_events(self, logical: str, skip: frozenset[str]) -> bool:
        """Roll back one resource. Return True even on failure, so that the other resources are rolled back too."""
        if logical not in self._ids_to_revert:
            return True
        change = self._changes[logical]
        old = change.old or {}
        physical_id = old["PhysicalResourceId"]
        self._add_event(logical, change, "IN_PROGRESS", physical_id=physical_id)
        try:
            self._send_back(logical, change, old, skip)
        except Exception as error:  # noqa: BLE001 - whatever a handler raises is the reason in the event
            self._add_event(logical, change, "FAILED", str(error) or repr(error), physical_id)
            self.stack.resources[logical] = {
                **self.stack.resources[logical],
                "ResourceStatus": "UPDATE_FAILED",
            }
            return True
        self._mark_reverted(logical)
        return True

    def _send_back(self, logical_id: str, change: ResourceChange, old: Record, skip: frozenset[str]) -> None:
        """Revert one resource by updating it with its old properties.

        A nested stack is rolled back instead, and Failed is raised if that rollback fails. Do nothing if the
        resource was replaced, or if its failed update cannot have changed anything.
        """
        if change.pending:
            change.pending.roll_back(skip)
            if change.pending.rollback_error:
                raise Failed(change.pending.rollback_error)
            return
        handler = self._registry.get_handler(change.type)
        if change.is_replacement or old["ResourceType"] != change.type:
            return  # The old resource still exists.
        is_retried = change.has_vanished or handler.reverts_failed_updates
        if change.new is None and not (is_retried and change.new_properties):
            return  # Nothing was changed.
        request = self._build_request(logical_id, change.type, change.old_properties)
        request.cancel = CancellationToken()
        handler.update(request, change.new or old, change.new_properties)

    def _mark_reverted(self, logical_id: str) -> None:
        """Restore a resource's old record in the stack, and report its rollback as complete."""
        change = self._changes[logical_id]
        old = change.old or {}
        self.stack.resources[logical_id] = {
            **old,
            "ResourceStatus": "UPDATE_COMPLETE",
            "Timestamp": internals.now_iso(),
        }
        self._ids_to_revert.discard(logical_id)
        self._add_event(logical_id, change, "COMPLETE", physical_id=old["PhysicalResourceId"])

    def _get_deletion_policy_for_rollback(self, logical: str) -> str:
        """Return `Retain` if a rollback must keep this newly created resource, or `Delete` if it must delete it."""
        policy = self._new_revision.get_retention_policy(logical, "DeletionPolicy")
        return "Retain" if policy == "Retain" and self.keep_retained else "Delete"

    def add_created_resources_to_stack(self) -> None:
        """Record the resources that a failed deployment has created as part of the stack.

        This is needed if the deployment is not rolled back, so that a later deletion of the stack finds them.
        """
        self.stack.resources.update(self._find_created_resources())

    # ---- helpers ----

    def _build_request(self, logical_id: str, resource_type: str, properties: Record) -> ResourceRequest:
        policy = self._new_revision.get_retention_policy(logical_id, "UpdateReplacePolicy")
        return ResourceRequest(
            self.stack,
            logical_id,
            resource_type,
            properties,
            self.cancel,
            retain_replaced=policy in internals.RETAINING_POLICIES,
        )

    def _add_event(
        self,
        logical_id: str,
        change: ResourceChange,
        status_suffix: str,
        reason: str = "",
        physical_id: str = "",
    ) -> None:
        self.stack.add_event(
            logical_id, change.type, f"{change.operation}_{status_suffix}", reason, physical_id
        )

    def _format_failures(self) -> str:
        """Return the status reason that lists the failed resources, or an empty string if none has failed."""
        return " ".join(
            format_failure_reason(verb.lower(), sorted(failed))
            for verb, failed in self._failed_ids.items()
            if failed
        )
