"""One create or update of one stack: first forward, then either the clean-up or the rollback.

A create is an update of an empty stack, so one class does both. The phases are those of CloudFormation:

    go_forward   create and update resources in the order of their dependencies. Delete nothing, so that a rollback can
                 restore everything.
    clean_up     after the whole update has succeeded: delete the replaced and removed resources.
    roll_back    after a failure: a create deletes its new resources. An update sends the old properties again, and
                 leaves its new resources to the clean-up.

A nested stack has its own deployment, which goes forward as part of its parent's. The clean-up of a nested update waits
for the parent's (`Pending`). So does its rollback, unless the nested update itself has failed.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Mapping

from playground.server import parts
from playground.server.deletion import CLEAN_UP_TRIES, Deletion, failed_sentence
from playground.server.graph import Cancel, Graph, walk
from playground.server.kinds import Failed, Job, Kinds, Pending, Result
from playground.server.stack import REVISION_KEYS, Record, Revision, Stack

REPLACING = "Requested update requires the creation of a new physical resource; hence creating one."
PROVIDER_REPLACED = "Requested update required the provider to create a new physical resource"


@dataclasses.dataclass
class Change:
    """What this deployment did with one resource."""

    type: str
    old: Record | None
    """The record of the old resource, None if there was none."""
    before: Record
    """The old properties as the service got them."""
    after: Record = dataclasses.field(default_factory=dict)
    """The new properties as the service got them, empty until then."""
    new: Record | None = None
    """The record of the resource after this deployment, None if the attempt failed."""
    leftover: Record | None = None
    """The record of a resource that a failed attempt may have left."""
    leftovers: list[Callable[[], object]] = dataclasses.field(default_factory=list)
    pending: Pending | None = None

    @property
    def verb(self) -> str:
        """CREATE or UPDATE, as in the resource's events."""
        return "CREATE" if self.old is None else "UPDATE"

    @property
    def replaced(self) -> bool:
        """Whether the old resource still exists beside the new one."""
        old, new = self.old, self.new
        return bool(old and new and old["PhysicalResourceId"] != new["PhysicalResourceId"])

    @property
    def created(self) -> Record | None:
        """The record of the new resource, which a rollback deletes."""
        return self.new if self.old is None or self.replaced else None


class Deployment:
    """A create (`previous` is None) or an update of one stack.

    `previous` is the old state of the stack: `_resources` and REVISION_KEYS. The stack's record has the new revision.
    """

    def __init__(
        self, stack: Stack, kinds: Kinds, previous: Mapping[str, object] | None, cancel: Cancel | None = None
    ) -> None:
        self.stack = stack
        self.cancel = cancel or Cancel()
        self.reason = ""
        """CloudFormation's message about the failure."""
        self.rolled_back = False
        self.stuck = ""
        self.keep_retained = True
        """Whether a rollback keeps new resources with DeletionPolicy Retain. RetainExceptOnCreate turns this off."""
        self._kinds = kinds
        self._previous = previous
        self._verb = "CREATE" if previous is None else "UPDATE"
        self._old_resources: dict[str, Record] = dict((previous or {}).get("_resources") or {})  # type: ignore[call-overload]
        self._old = Revision(stack, previous or {})
        self._new = Revision(stack, stack.record)
        self._changes: dict[str, Change] = {}
        self._failed: dict[str, list[str]] = {"CREATE": [], "UPDATE": []}
        self._reverts_left: set[str] = set()
        stack.record["_resources"] = dict(self._old_resources)

    # ---- forward ----

    def go_forward(self) -> bool:
        """Create and update all resources. If all succeed, set the stack's status and return True."""
        outputs: list[Record] = []
        exports: dict[str, Record] = {}
        self.reason = self._other_types()
        if self.reason:
            return False
        try:
            if walk(self._new.dependencies(), self._apply):
                outputs, exports = self._new.outputs()
        except Exception as error:  # noqa: BLE001 - an output that does not resolve fails the stack, however it fails
            self.reason = str(error) or repr(error)
            self.stack.become(f"{self._verb}_FAILED", self.reason)
        self.reason = self.reason or self._sentence() or ("User Initiated" if self.cancel.is_set() else "")
        if self.reason:
            return False
        self.stack.record["Outputs"] = outputs
        parts.exports.update(exports)
        self.stack.become(
            "CREATE_COMPLETE" if self._verb == "CREATE" else "UPDATE_COMPLETE_CLEANUP_IN_PROGRESS"
        )
        return True

    def _other_types(self) -> str:
        """The error message if the new template changes the type of a resource. Then nothing is updated."""
        changed = [
            logical
            for logical, old in self._old_resources.items()
            if logical in self._new.definitions and self._new.type_of(logical) != old["ResourceType"]
        ]
        if not changed:
            return ""
        return (
            "Update of resource type is not permitted. The new template modifies resource type of the following"
            f" resources: [{', '.join(sorted(changed))}]"
        )

    def _apply(self, logical: str) -> bool:
        """Create or update one resource. If this fails, ask everything else to stop, and return False."""
        if self.cancel.is_set():
            return False
        old = self._old_resources.get(logical)
        before = self._old.sent(logical, old["ResourceType"], old["Properties"]) if old else {}
        change = Change(self._new.type_of(logical), old, before)
        try:
            return self._change(logical, change)
        except Exception as error:  # noqa: BLE001 - whatever a handler raises is the reason in the event
            self._changes[logical] = change
            self._fail(logical, change, error)
            return False

    def _change(self, logical: str, change: Change) -> bool:
        properties, dynamic = self._new.resolve(logical, change.old)
        kind = self._kinds.of(change.type)
        job = self._job(logical, change.type, self._new.sent(logical, change.type, properties))
        if change.old and kind.unchanged(job, change.old, change.before):
            return True
        self._changes[logical] = change
        physical = change.old["PhysicalResourceId"] if change.old else ""
        self._say(logical, change, "IN_PROGRESS", physical=physical)
        if change.old and parts.replacing_change(change.type, change.before, job.properties):
            self._say(logical, change, "IN_PROGRESS", REPLACING, physical)
        change.after = job.properties
        result = kind.update(job, change.old, change.before) if change.old else kind.create(job)
        self._keep(logical, change, result, properties, dynamic)
        return True

    def _keep(
        self, logical: str, change: Change, result: Result, properties: Record, dynamic: Record
    ) -> None:
        """Record the resource after its create or update."""
        change.leftovers, change.pending = result.leftovers, result.pending
        change.new = {
            "LogicalResourceId": logical,
            "PhysicalResourceId": result.physical,
            "ResourceType": change.type,
            "ResourceStatus": f"{change.verb}_COMPLETE",
            "Properties": properties,
            "Attributes": result.attributes,
            "Timestamp": parts.now_iso(),
            "_dynamic": dynamic,
            "_name_seed": result.seed,
        }
        self.stack.resources[logical] = change.new
        if change.old is None:
            self._say(logical, change, "IN_PROGRESS", "Resource creation Initiated", result.physical)
        elif change.replaced:
            self._say(logical, change, "IN_PROGRESS", PROVIDER_REPLACED, result.physical)
        self._say(logical, change, "COMPLETE", physical=result.physical)

    def _fail(self, logical: str, change: Change, error: Exception) -> None:
        """Record a failure, and ask everything else to stop."""
        old_physical = change.old["PhysicalResourceId"] if change.old else ""
        physical = error.physical if isinstance(error, Failed) else ""
        if physical and physical != old_physical:
            change.leftover = {
                "PhysicalResourceId": physical,
                "ResourceType": change.type,
                "Properties": change.after,
                "ResourceStatus": f"{change.verb}_FAILED",
            }
        change.pending = error.pending if isinstance(error, Failed) else None
        self._failed[change.verb].append(logical)
        self._say(logical, change, "FAILED", str(error) or repr(error), physical or old_physical)
        self.cancel.set()

    # ---- the clean-up ----

    def clean_up(self) -> None:
        """Delete the resources that are no longer needed, and end the update."""
        if self.rolled_back:
            doomed = self._created_records()
            graph, policy, end = self._new.dependencies(), self._rollback_policy, "UPDATE_ROLLBACK_COMPLETE"
        else:
            doomed = self._superseded()
            graph, policy, end = self._old.dependencies(), self._clean_up_policy, "UPDATE_COMPLETE"
        deletion = Deletion(
            self.stack,
            self._kinds,
            doomed,
            policy=policy,
            tries=CLEAN_UP_TRIES,
            also=self._clean_up_leftovers,
        )
        nested = [logical for logical, change in self._changes.items() if change.pending]
        walk(
            {"": (), **dict.fromkeys(nested, ())},
            lambda logical: self._clean_up_part(logical, deletion, graph),
        )
        for logical in deletion.failed:
            if self.stack.resources.get(logical) is doomed[logical]:
                del self.stack.resources[logical]  # CloudFormation does this, too
        self.stack.become(end)

    def _superseded(self) -> dict[str, Record]:
        """The records of the removed and replaced resources."""
        replaced = {
            logical: change.old for logical, change in self._changes.items() if change.old and change.replaced
        }
        removed = self._old_resources.keys() - self._new.definitions.keys()
        return replaced | {logical: self._old_resources[logical] for logical in removed}

    def _created_records(self) -> dict[str, Record]:
        """The records of the new resources, and of those that failed attempts may have left."""
        records = {logical: change.created or change.leftover for logical, change in self._changes.items()}
        return {logical: record for logical, record in records.items() if record}

    def _clean_up_part(self, logical: str, deletion: Deletion, graph: Graph) -> bool:
        """Clean up one nested stack, or this stack's own resources if `logical` is empty. All run at the same time."""
        if not logical:
            deletion.run(graph)
            return True
        change = self._changes[logical]
        if change.pending:
            change.pending.clean_up()
            self._say(
                logical, change, "COMPLETE", physical=change.old["PhysicalResourceId"] if change.old else ""
            )
        return True

    def _clean_up_leftovers(self, logical: str) -> None:
        """After an update, run the deletes that a ministack handler has postponed."""
        change = self._changes.get(logical)
        if change is None:
            return
        for delete in () if self.rolled_back else change.leftovers:
            try:
                delete()
            except Exception as error:  # noqa: BLE001 - a clean-up goes on
                physical = change.old["PhysicalResourceId"] if change.old else ""
                self.stack.event(logical, change.type, "DELETE_FAILED", str(error) or repr(error), physical)

    def _clean_up_policy(self, logical: str) -> str:
        if logical in self._new.definitions:
            return self._new.policy(logical, "UpdateReplacePolicy")
        return self._old.policy(logical, "DeletionPolicy")

    # ---- the rollback ----

    def roll_back(self) -> None:
        """Undo a create, or return an update to the old revision. After an update, `clean_up` must follow."""
        if self.rolled_back:
            if self.stuck:
                self.continue_rollback()
            return
        self.rolled_back = True
        if self._verb == "CREATE":
            self._roll_back_create()
        else:
            self._reverts_left = {logical for logical, change in self._changes.items() if change.old}
            self.continue_rollback()

    def _roll_back_create(self) -> None:
        self.stack.become("ROLLBACK_IN_PROGRESS", f"{self.reason} Rollback requested by user.")
        created = self._created_records()
        self.stack.resources.update(created)
        deletion = Deletion(self.stack, self._kinds, created, policy=self._rollback_policy)
        deletion.run(self._new.dependencies())
        if deletion.failed:
            self.stuck = failed_sentence("delete", deletion.failed)
        self.stack.become("ROLLBACK_FAILED" if self.stuck else "ROLLBACK_COMPLETE", self.stuck)

    def continue_rollback(self, skip: frozenset[str] = frozenset()) -> None:
        """Send the old properties to each updated resource that still needs them, except those in `skip`.

        If one fails, the stack becomes UPDATE_ROLLBACK_FAILED.
        """
        self.stack.become("UPDATE_ROLLBACK_IN_PROGRESS", self.reason)
        for logical in skip & self._reverts_left:
            self._put_back(logical)
        walk(self._old.dependencies(), self._revert)
        if self._reverts_left:
            self.stuck = failed_sentence("update", sorted(self._reverts_left))
            # ContinueUpdateRollback can skip these
            self.stack.record["_rollback_failed"] = dict.fromkeys(self._reverts_left)
            self.stack.become("UPDATE_ROLLBACK_FAILED", self.stuck)
            return
        self.stuck = ""
        for logical in self._changes.keys() - self._old_resources.keys():
            self.stack.resources.pop(logical, None)
        self.stack.record.update({key: (self._previous or {}).get(key) for key in REVISION_KEYS})
        self.stack.become("UPDATE_ROLLBACK_COMPLETE_CLEANUP_IN_PROGRESS")

    def _revert(self, logical: str) -> bool:
        """Send the old properties to one resource. Return True even if it fails, so that the others follow."""
        if logical not in self._reverts_left:
            return True
        change = self._changes[logical]
        old = change.old or {}
        physical = old["PhysicalResourceId"]
        self._say(logical, change, "IN_PROGRESS", physical=physical)
        try:
            self._send_back(logical, change, old)
        except Exception as error:  # noqa: BLE001 - whatever a handler raises is the reason in the event
            self._say(logical, change, "FAILED", str(error) or repr(error), physical)
            self.stack.resources[logical] = {
                **self.stack.resources[logical],
                "ResourceStatus": "UPDATE_FAILED",
            }
            return True
        self._put_back(logical)
        return True

    def _send_back(self, logical: str, change: Change, old: Record) -> None:
        if change.pending:
            change.pending.roll_back()
            if change.pending.stuck:
                raise Failed(change.pending.stuck)
            return
        kind = self._kinds.of(change.type)
        if change.replaced or old["ResourceType"] != change.type:
            return  # the old resource still exists
        if change.new is None and not (kind.reverts_failed_updates and change.after):
            return  # nothing was changed
        job = self._job(logical, change.type, change.before)
        job.cancel = Cancel()
        kind.update(job, change.new or old, change.after)

    def _put_back(self, logical: str) -> None:
        change = self._changes[logical]
        old = change.old or {}
        self.stack.resources[logical] = {
            **old,
            "ResourceStatus": "UPDATE_COMPLETE",
            "Timestamp": parts.now_iso(),
        }
        self._reverts_left.discard(logical)
        self._say(logical, change, "COMPLETE", physical=old["PhysicalResourceId"])

    def _rollback_policy(self, logical: str) -> str:
        policy = self._new.policy(logical, "DeletionPolicy")
        return "Retain" if policy == "Retain" and self.keep_retained else "Delete"

    def hold(self) -> None:
        """Record the new resources of a failed deployment without a rollback, so that a later delete finds them."""
        self.stack.resources.update(self._created_records())

    # ---- common ----

    def _job(self, logical: str, kind: str, properties: Record) -> Job:
        policy = self._new.policy(logical, "UpdateReplacePolicy")
        return Job(
            self.stack,
            logical,
            kind,
            properties,
            self.cancel,
            retain_replaced=policy in parts.RETAINING_POLICIES,
        )

    def _say(self, logical: str, change: Change, step: str, reason: str = "", physical: str = "") -> None:
        self.stack.event(logical, change.type, f"{change.verb}_{step}", reason, physical)

    def _sentence(self) -> str:
        return " ".join(
            failed_sentence(verb.lower(), sorted(failed)) for verb, failed in self._failed.items() if failed
        )
