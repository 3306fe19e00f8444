"""Log who has changed what, for ``etcd-resize logs --changes``.

``entry`` passes each event through ``handle_and_log_changes``, which logs the request, and remembers its caller for the
changes that are logged on the way, such as the steps of a control loop. ``planning.change_descriptions`` decides what
is a change.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any

from etcd_resize.cloudformation.changed_settings import list_changed_names, list_changed_settings
from etcd_resize.cloudformation.properties import SETTINGS_RESOURCE_TYPE
from etcd_resize.errors import Unfinished
from etcd_resize.model.change_record import UNKNOWN_CALLER, ChangeRecord, Outcome, format_change_record
from etcd_resize.model.formats.operation import FunctionOperation
from etcd_resize.model.records import StoredSettings
from etcd_resize.planning import change_descriptions as descriptions
from etcd_resize.planning.change_descriptions import Change

MAX_NAME_LENGTH = 128
"""How many characters of a name are logged. etcd does not limit the names of users and members."""

logger = logging.getLogger(__name__)


@dataclass
class _Invocation:
    """What the log must know about the event that the function is handling."""

    caller: str = UNKNOWN_CALLER
    stack: str = ""
    attempts: int = 0
    """How many attempts at a change have ended. A later refusal no longer means that nothing was changed."""
    failures: dict[Change, Outcome] = field(default_factory=dict)
    """The changes whose last attempt has raised an error. They are logged at the end, because a retry may follow."""
    error: BaseException | None = None
    """The error that has ended the request."""


_current_invocation = ContextVar[_Invocation]("current_invocation")


def handle_and_log_changes(
    function: str, handler: Callable[[object, Any], Any], event: object, context: Any
) -> Any:
    """Pass an event to the handler of a function, and log the outcome if the event asks for a change."""
    if not isinstance(event, Mapping):
        return handler(event, context)

    request = descriptions.parse_request(function, event)
    invocation = _Invocation(descriptions.identify_caller(event), descriptions.identify_stack(event, request))
    token = _current_invocation.set(invocation)

    response = None
    try:
        response = handler(event, context)
    except BaseException as error:
        invocation.error = error
        raise
    finally:
        _log_outcomes(event, request, response or {})
        _current_invocation.reset(token)
    return response


def _log_outcomes(
    event: Mapping[str, Any], request: FunctionOperation[Any] | None, response: Mapping[str, Any]
) -> None:
    """Log the changes that have not succeeded in the end, and then the request itself."""
    invocation = _get_invocation()
    for failed_change, outcome in invocation.failures.items():
        log_change(failed_change, outcome)

    if request and (change := descriptions.describe_request(request, response)):
        outcome = descriptions.judge_response(request, response, invocation.error)
        change = descriptions.omit_invalid_subject(change, request, outcome)
    elif invocation.error and (change := _describe_failed_stack_event(event, invocation.error)):
        outcome = descriptions.judge_error(invocation.error)
    else:
        return

    is_partly_done = outcome == Outcome.REFUSED and invocation.attempts
    log_change(change, Outcome.FAILED if is_partly_done else outcome)


def _describe_failed_stack_event(event: Mapping[str, Any], error: BaseException) -> Change | None:
    """Describe a failed event of CloudFormation, with the names of the settings that it was to change."""
    old = event.get("OldResourceProperties")
    new = event.get("ResourceProperties")

    names = []
    is_for_settings = event.get("ResourceType") == SETTINGS_RESOURCE_TYPE
    if is_for_settings and isinstance(old, Mapping) and isinstance(new, Mapping):
        names = list_changed_names(old, new)
    return descriptions.describe_failed_stack_event(event, error, names)


def log_stored_settings(previous: StoredSettings | None, current: StoredSettings) -> None:
    """Log how the settings that were just stored differ from the previous ones. A repeated event logs nothing."""
    if previous is None or previous.properties == current.properties:
        return

    settings = list_changed_settings(dict(previous.properties), dict(current.properties))
    for change in descriptions.describe_stored_update(previous, current, settings):
        log_change(change, Outcome.DONE)


def record_error(error: BaseException) -> None:
    """Remember an error that the handler returns instead of raising it, because its text hides its type."""
    _get_invocation().error = error


@contextmanager
def log_attempt(change: Change | None) -> Iterator[None]:
    """Log the block as one attempt at a change, and pass its errors on. Log nothing if there is no change."""
    if change is None:
        yield
        return

    invocation = _get_invocation()
    earlier_attempts = invocation.attempts
    try:
        yield
    except Unfinished:  # Lambda retries the event, and that attempt logs the outcome.
        raise
    except Exception as error:
        may_have_effect = invocation.attempts > earlier_attempts or change in invocation.failures
        invocation.failures[change] = Outcome.FAILED if may_have_effect else descriptions.judge_error(error)
        raise
    finally:
        invocation.attempts += 1

    invocation.failures.pop(change, None)
    log_change(change, Outcome.DONE)


def log_change(change: Change, outcome: Outcome, stack: str = "") -> None:
    """Write one line to the log. Name the ``stack`` if the event concerns several."""
    invocation = _get_invocation()
    record = ChangeRecord(
        change.action,
        _truncate_name(change.subject),
        outcome,
        invocation.caller,
        stack or invocation.stack,
        change.settings,
    )
    logger.info("%s", format_change_record(record))


def _get_invocation() -> _Invocation:
    return _current_invocation.get(_Invocation())


def _truncate_name(name: str) -> str:
    return name if len(name) <= MAX_NAME_LENGTH else f"{name[:MAX_NAME_LENGTH]}..."
