"""Route ministack's CloudFormation API to the playground's engine, and refuse the requests that AWS refuses."""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import Callable, Coroutine, Mapping
from http import HTTPStatus
from typing import Any
from urllib.parse import parse_qs

from playground.server import internals
from playground.server.cloudformation.engine import Engine, store_template_and_parameters
from playground.server.cloudformation.parameters import patch_parameter_validation
from playground.server.cloudformation.templates import (
    apply_conditions_to_change_sets,
    enable_intrinsic_functions_in_conditions,
    pass_parameters_to_sam_transform,
    patch_name_truncation,
    patch_nested_template_urls,
)
from playground.server.iam import authorization, service_roles
from playground.server.internals import Record

MAX_LONG_POLL_SECONDS = 25.0
"""The longest time for which a response to a waiter is delayed. It is shorter than any client's read timeout."""
POLL_INTERVAL_SECONDS = 0.1
WAITER_USER_AGENT_PATTERN = re.compile(r"\bm/(?:\w+,)*B\b")
"""The marker that botocore's waiters add to their User-Agent header."""

UPDATABLE_STATUSES = frozenset(
    {
        *("CREATE_COMPLETE", "UPDATE_COMPLETE", "UPDATE_ROLLBACK_COMPLETE"),
        *("IMPORT_COMPLETE", "IMPORT_ROLLBACK_COMPLETE"),
    }
)
"""The statuses in which a stack accepts an update. Unlike ministack, AWS can also resume an operation that failed
without a rollback, in CREATE_FAILED and UPDATE_FAILED
(https://docs.aws.amazon.com/AWSCloudFormation/latest/UserGuide/stack-failure-options.html)."""


def install_engine(engine: Engine) -> None:
    """Patch ministack's CloudFormation API, so that the playground's engine runs all stack operations.

    Further patches make change sets, conditions, parameters, service roles and generated names behave as on AWS.
    """
    operations = _EngineAdapter(engine)
    for module in (internals.stack_operations, internals.changesets, internals.handlers):
        module._deploy_stack_async = operations.deploy
        module._delete_stack_async = operations.delete
    internals.handlers._roll_back_operation = operations.roll_back
    internals.handlers._continue_update_rollback_async = operations.continue_rollback
    # By default, ministack only checks a stack's capabilities if it also checks permissions.
    internals.handlers._capabilities_enforced = lambda: True
    _patch_cancel_update(engine)
    _patch_continue_rollback(engine)
    _reject_change_sets_unless_updatable()
    _reject_deletion_during_update()
    _keep_deleted_stacks()
    enable_intrinsic_functions_in_conditions()
    apply_conditions_to_change_sets()
    patch_parameter_validation()
    patch_nested_template_urls()
    patch_name_truncation()
    pass_parameters_to_sam_transform()
    service_roles.install_service_roles()
    authorization.install_permissions_boundaries()
    authorization.install_bucket_policies()
    authorization.install_character_escapes()
    _install_long_polling_and_authorization()


class _EngineAdapter:
    """An adapter that exposes the engine's operations with the signatures that ministack's API expects."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine

    async def deploy(
        self,
        stack_name: str,
        _stack_id: str,
        template: Record,
        param_values: Record,
        disable_rollback: bool,  # noqa: FBT001 - ministack's own signature
        _tags: list[Record],
        *,
        is_update: bool = False,
        previous_stack: Mapping[str, object] | None = None,
        retain_except_on_create: bool = False,
        imports: Record | None = None,
    ) -> None:
        """Create or update a stack."""
        verb = "UPDATE" if is_update else "CREATE"
        record = internals.stacks[stack_name]
        previous = previous_stack if is_update else None
        if imports:
            self._engine.fail_stack_with_internal_error(
                stack_name, verb, NotImplementedError("the playground cannot import resources")
            )
            return
        if _fail_stack_if_properties_invalid(record, template, param_values, previous):
            return
        store_template_and_parameters(record, template, param_values)
        await self._run_in_thread(
            stack_name,
            verb,
            lambda: self._engine.deploy(
                stack_name,
                previous,
                disable_rollback=disable_rollback,
                keep_retained=not retain_except_on_create,
            ),
        )

    def delete(
        self, stack_name: str, _stack_id: str, retain: frozenset[str] = frozenset(), *, force: bool = False
    ) -> Coroutine[None, None, None]:
        """Set a stack's status to DELETE_IN_PROGRESS, and return a coroutine that deletes the stack.

        ministack calls this method before DeleteStack responds, so the new status is visible immediately.
        """
        self._engine.set_status_unless_in_progress(stack_name, "DELETE_IN_PROGRESS")
        return self._run_in_thread(
            stack_name, "DELETE", lambda: self._engine.delete(stack_name, retain, force=force)
        )

    async def roll_back(self, stack_name: str, *_: object, **__: object) -> None:
        """Handle RollbackStack for a deployment that failed with its rollback disabled."""
        await self._run_in_thread(stack_name, "ROLLBACK", lambda: self._engine.roll_back(stack_name))

    def continue_rollback(
        self, stack_name: str, _stack_id: str, skip: frozenset[str]
    ) -> Coroutine[None, None, None]:
        """Set a stack's status to UPDATE_ROLLBACK_IN_PROGRESS, and return a coroutine that resumes its rollback.

        ministack calls this method before ContinueUpdateRollback responds, so the new status is visible
        immediately.
        """
        self._engine.set_status_unless_in_progress(stack_name, "UPDATE_ROLLBACK_IN_PROGRESS")
        return self._run_in_thread(
            stack_name, "UPDATE_ROLLBACK", lambda: self._engine.continue_rollback(stack_name, skip)
        )

    async def _run_in_thread(self, stack_name: str, verb: str, operation: Callable[[], None]) -> None:
        """Run an engine operation in its own thread, and fail the stack if the operation raises an exception."""
        try:
            await internals.run_reentrant(operation, thread_name=f"stack-{stack_name}")
        except Exception as error:  # noqa: BLE001 - the stack must not stay in progress forever
            self._engine.fail_stack_with_internal_error(stack_name, verb, error)


def _patch_cancel_update(engine: Engine) -> None:
    """Make CancelUpdateStack cancel the engine's update, after ministack has validated the request."""
    original_action = internals.handlers._ACTION_HANDLERS["CancelUpdateStack"]

    def cancel_update(parameters: Record) -> Any:
        response = original_action(parameters)
        if response[0] == HTTPStatus.OK:
            engine.cancel_update(parameters["StackName"][0])
        return response

    internals.handlers._ACTION_HANDLERS["CancelUpdateStack"] = cancel_update


def _patch_continue_rollback(engine: Engine) -> None:
    """Make ContinueUpdateRollback reject a nested stack, and accept the resources that the engine can skip."""
    original_action = internals.handlers._ACTION_HANDLERS["ContinueUpdateRollback"]

    def continue_rollback(parameters: Record) -> Any:
        stack = _find_stack_record(parameters["StackName"][0])
        if "ParentId" in stack:
            return internals.handlers._error(
                "ValidationError", "ContinueUpdateRollback cannot be invoked on child stacks"
            )
        if stack.get("StackStatus") == "UPDATE_ROLLBACK_FAILED":
            # ministack validates ResourcesToSkip against this field.
            stack["_rollback_failed"] = dict.fromkeys(engine.list_skippable_resources(stack["StackId"]))
        return original_action(parameters)

    internals.handlers._ACTION_HANDLERS["ContinueUpdateRollback"] = continue_rollback


def _reject_change_sets_unless_updatable() -> None:
    """Patch CreateChangeSet and ExecuteChangeSet to reject a stack whose status does not allow an update.

    Otherwise, two concurrent deployments of the same stack would both succeed.
    """
    actions = internals.handlers._ACTION_HANDLERS
    create, execute = actions["CreateChangeSet"], actions["ExecuteChangeSet"]

    def check_updatable(stack: Record) -> Any:
        """Return CloudFormation's error response if the stack cannot be updated, or None if it can."""
        state = stack.get("StackStatus", "DELETE_COMPLETE")
        # ministack reports a deleted stack as missing.
        if state in {*UPDATABLE_STATUSES, "DELETE_COMPLETE"}:
            return None
        message = f"Stack:{stack['StackId']} is in {state} state and can not be updated."
        return internals.handlers._error("ValidationError", message)

    def create_change_set(parameters: Record) -> Any:
        stack = _find_stack_record(parameters["StackName"][0])
        is_update = parameters.get("ChangeSetType", ["UPDATE"])[0] == "UPDATE"
        return (is_update and check_updatable(stack)) or create(parameters)

    def execute_change_set(parameters: Record) -> Any:
        name, stack = parameters["ChangeSetName"][0], parameters.get("StackName", [""])[0]
        _, change_set = internals.changesets._find_change_set(name, stack)
        is_update = change_set and change_set.get("ChangeSetType", "UPDATE") == "UPDATE"
        return (is_update and check_updatable(_find_stack_record(change_set["StackId"]))) or execute(
            parameters
        )

    actions |= {"CreateChangeSet": create_change_set, "ExecuteChangeSet": execute_change_set}


def _reject_deletion_during_update() -> None:
    """Patch DeleteStack to reject a stack until its update has ended, including the rollback and the cleanup."""
    actions = internals.handlers._ACTION_HANDLERS
    delete = actions["DeleteStack"]

    def delete_stack(parameters: Record) -> Any:
        name = parameters.get("StackName", [""])[0]
        status = _find_stack_record(name).get("StackStatus", "")
        if status.startswith("UPDATE_") and status.endswith("_IN_PROGRESS"):
            message = f"Stack [{name}] cannot be deleted while in status {status}"
            return internals.handlers._error("ValidationError", message)
        return delete(parameters)

    actions["DeleteStack"] = delete_stack


def _keep_deleted_stacks() -> None:
    """Patch ministack to keep a deleted stack accessible by its ID after a new stack reuses its name."""
    actions = internals.handlers._ACTION_HANDLERS

    def wrap_create_action(create: Callable[[Record], Any]) -> Callable[[Record], Any]:
        def preserve_and_create(parameters: Record) -> Any:
            deleted = internals.stacks.get(parameters["StackName"][0]) or {}
            if deleted.get("StackStatus") == "DELETE_COMPLETE":
                internals.stacks[deleted["StackId"]] = deleted
            return create(parameters)

        return preserve_and_create

    actions |= {name: wrap_create_action(actions[name]) for name in ("CreateStack", "CreateChangeSet")}


def _find_stack_record(name_or_id: str) -> Record:
    """Return the record of a stack, or an empty dictionary if there is no such stack."""
    matches = (
        stack for name, stack in internals.stacks.items() if name_or_id in (name, stack.get("StackId"))
    )
    return next(matches, {})


def _fail_stack_if_properties_invalid(
    record: Record, template: Record, parameters: Record, previous: Mapping[str, object] | None
) -> bool:
    """Mark a stack's operation as failed if its template has invalid resource properties.

    Return True if the operation was marked as failed.
    """
    conditions = internals.evaluate_conditions(template, parameters, record["StackName"])
    definitions = template.get("Resources", {})
    has_failed: bool = internals.fail_property_validation(
        record,
        record["StackId"],
        record["StackName"],
        definitions,
        list(definitions),
        parameters,
        conditions,
        template.get("Mappings", {}),
        record.get("DisableRollback", False),
        previous_stack=previous,
    )
    return has_failed


def _install_long_polling_and_authorization() -> None:
    """Patch ministack's CloudFormation API to authorize each request, and to use long polling for waiters.

    A DescribeStacks call from a botocore waiter is delayed until the stack operation has finished, up to
    MAX_LONG_POLL_SECONDS. sam's waiters poll every 15 seconds while its bucket is created, and every 30 seconds in
    `sam delete`, although the operations are much faster here. All other clients get an immediate response.
    """
    handle = internals.cloudformation.handle_request

    async def handle_with_long_polling(
        method: str, path: str, headers: Mapping[str, str], body: bytes, query: Record
    ) -> Any:
        form = parse_qs(body.decode(errors="replace"))
        if form.get("Action") == ["DescribeStacks"] and WAITER_USER_AGENT_PATTERN.search(
            headers.get("user-agent", "")
        ):
            deadline = time.monotonic() + MAX_LONG_POLL_SECONDS
            while _is_stack_in_progress(form.get("StackName", [""])[0]) and time.monotonic() < deadline:  # noqa: ASYNC110
                await asyncio.sleep(POLL_INTERVAL_SECONDS)
        if error_response := service_roles.authorize_request_and_record_session_expiry(headers, form):
            return error_response
        return await handle(method, path, headers, body, query)

    internals.cloudformation.handle_request = handle_with_long_polling


def _is_stack_in_progress(name_or_id: str) -> bool:
    return any(
        name_or_id in (name, record["StackId"]) and record["StackStatus"].endswith("_IN_PROGRESS")
        for name, record in internals.stacks.items()
    )
