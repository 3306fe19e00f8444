"""Tell the user about each permission that AWS has denied, whether the command fails or continues without it.

Every boto3 client reports its denied calls to this module. Code that catches such an error to skip an optional step
therefore needs to do nothing else. If that code prints the error itself, it calls ``dismiss``.

A step that only informs runs under ``skip_on_error``, which also reports an outage or throttling of AWS.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any

from botocore.exceptions import BotoCoreError, ClientError, WaiterError

from etcd_resize.aws import ACCESS_DENIED_CODES, is_outage_error, is_permanent_error
from etcd_resize.errors import MISSING_PERMISSION_PAGE, Forbidden
from etcd_resize.model.aws.denials import sanitize_aws_message
from etcd_resize_cli.cloud.session.permissions import describe_purpose, get_iam_action
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.manual.topics import format_reading_hints
from etcd_resize_cli.terminal.output import print_to_stderr

IAM_MESSAGE_PATTERN = re.compile(r'not authorized to perform: ([\w-]+:\w+)(?: on resource: "?([^\s"]+))?')
"""The denied action and resource in AWS's message. The action can differ from the call's, as ``iam:PassRole`` does."""
SERVICE_CONTROL_POLICY_MESSAGE = "service control policy"
"""The words with which AWS reports that the organization denies a call, regardless of the caller's permissions."""
RESPONSE_KEY = "EtcdResizeDenial"
"""The key under which the ``Denial`` is added to boto3's error response."""
CALL_ERRORS = (BotoCoreError, ClientError, CommandError)
"""The errors with which a call to AWS or to one of the stack's functions can fail."""
PAGE = "docs/reference/permissions.md"


@dataclass(frozen=True, order=True)
class Denial:
    """A permission that AWS has denied, and the purpose for which the command needs it."""

    purpose: str
    action: str
    resource: str = field(default="", compare=False)
    """The ARN or the name of the resource, or empty if AWS has not named it."""


@dataclass(frozen=True)
class Log:
    """The denials and the skipped steps of a run of the command, or of a read in the background."""

    is_reported: dict[Denial, bool] = field(default_factory=dict)
    """The denials, and whether the user has been told about each."""
    failures: dict[str, str | None] = field(default_factory=dict)
    """The error that has ended each skipped step, by the step's purpose. It is None once the user has been told."""


_command_log = Log()
_current_log = ContextVar("current_log", default=_command_log)


def record_into(log: Log) -> None:
    """Keep what the current context records from now on in a separate log. It causes no warning until it is merged."""
    _current_log.set(log)


def merge(log: Log) -> None:
    """Record the entries of a separate log as if the current context had made its calls."""
    current = _current_log.get()
    for denial, is_reported in log.is_reported.copy().items():
        current.is_reported[denial] = is_reported or current.is_reported.get(denial, False)
    for purpose, error in log.failures.copy().items():
        current.failures.setdefault(purpose, error)


def register_handlers(events: Any) -> None:
    """Record the denied calls of all clients that a boto3 session with this event system creates."""
    events.register("before-parameter-build.s3", _remember_s3_arn)
    events.register("after-call", _record_denial)


def _remember_s3_arn(params: Mapping[str, Any], context: dict[str, Any], **_: object) -> None:
    """Keep the ARN of the bucket or the object for ``_record_denial``, because S3 does not always name it."""
    context["s3_arn"] = f"arn:aws:s3:::{params.get('Bucket', '*')}/{params.get('Key', '')}".rstrip("/")


def _record_denial(parsed: dict[str, Any], model: Any, context: Mapping[str, Any], **_: object) -> None:
    """Record a response if it is a denial, and make sure that its message names the permission."""
    error = parsed.get("Error", {})
    # A server error means that AWS has denied a call of the service, as when Lambda starts a function.
    if error.get("Code") not in ACCESS_DENIED_CODES or is_outage_error(ClientError(parsed, model.name)):
        return

    message = sanitize_aws_message(error.get("Message") or "Access denied")
    if match := IAM_MESSAGE_PATTERN.search(message):
        action, resource = match.groups("")
    else:
        action = get_iam_action(model.service_model.service_name, model.name)
        resource = ""
        message = f"{message} (the call needs {action})"

    resource = resource or context.get("s3_arn", "")
    denial = Denial(describe_purpose(action, resource), action, resource)
    error["Message"] = message
    parsed[RESPONSE_KEY] = denial
    _current_log.get().is_reported.setdefault(denial, False)


def reset() -> None:
    """Forget the denials of an earlier run of the command in this process."""
    _command_log.is_reported.clear()
    _command_log.failures.clear()


class skip_on_error:  # noqa: N801 - It is used like contextlib.suppress.
    """A context manager that skips the rest of its block after an error of AWS, and warns of that later.

    ``purpose`` completes the sentence "The command cannot …". The ``other_errors`` are treated in the same way.
    """

    def __init__(self, purpose: str, *other_errors: type[Exception], warn_if_denied: bool = True) -> None:
        self._purpose = purpose
        self._warn_if_denied = warn_if_denied
        self._errors = (BotoCoreError, ClientError, *other_errors)

    def __enter__(self) -> None:
        pass

    def __exit__(self, _type: object, error: BaseException | None, _traceback: object) -> bool:
        if not isinstance(error, self._errors):
            return False
        if not self._warn_if_denied:
            dismiss(error)
        record_failure(self._purpose, error)
        return True


def record_failure(purpose: str, error: BaseException) -> None:
    """Remember that the result of a step is unknown, unless AWS has rejected the request for good.

    A denial has its own warning. Any other rejection means that there is nothing to check, as in a region that lacks
    the API.
    """
    if not is_permanent_error(error):
        _current_log.get().failures.setdefault(purpose, str(error))


def dismiss(error: BaseException) -> None:
    """Suppress the warnings about the denials that have led to an error, because the caller deals with it."""
    if denial := _get_response(error).get(RESPONSE_KEY):
        _current_log.get().is_reported[denial] = True
    if cause := error.__cause__ or error.__context__:
        dismiss(cause)


def format_denial(error: BaseException) -> str:
    """Return the message for a denial that ends the command, or an empty string if the error is something else."""
    response = _get_response(error)
    if not (denial := response.get(RESPONSE_KEY)):
        return ""

    message = response["Error"]["Message"]
    advice = f"See {PAGE}"
    if SERVICE_CONTROL_POLICY_MESSAGE in message and denial.action == "s3:PutObject":
        advice = (
            "Your organization denies it, so no IAM policy can grant it. Its policy may demand an encryption header,"
            f" which this upload lacks. See {MISSING_PERMISSION_PAGE}#exempt-the-roles-from-a-policy"
        )
    elif SERVICE_CONTROL_POLICY_MESSAGE in message:
        advice = (
            "Your organization denies it, so no IAM policy can grant it. If the account is locked to one region, add"
            " --region with that region. Otherwise, show this message to the organization's administrator."
        )

    return (
        f"cannot {denial.purpose} without the permission {denial.action}. {advice}\nAWS responded: {message}"
    )


def find_grantable_denial(error: BaseException) -> Denial | None:
    """Return the denial that has caused an error, or None if there is none, or if no IAM policy can end it."""
    response = _get_response(error)
    if RESPONSE_KEY not in response:
        return find_grantable_denial(error.__cause__) if error.__cause__ else None

    is_grantable = SERVICE_CONTROL_POLICY_MESSAGE not in response["Error"]["Message"]
    return response[RESPONSE_KEY] if is_grantable else None


def warn_about_skipped_steps() -> None:
    """Print one warning for each step that was skipped after an error or a denial, unless it was reported before."""
    for purpose, error in sorted(_command_log.failures.copy().items()):
        if error is not None:
            _command_log.failures[purpose] = None
            print_to_stderr(f"Skipped: cannot {purpose}, so the result is unknown: {error}")

    actions_by_purpose: dict[str, list[str]] = {}
    for denial, is_reported in sorted(_command_log.is_reported.copy().items()):
        if not is_reported:
            _command_log.is_reported[denial] = True
            actions_by_purpose.setdefault(denial.purpose, []).append(denial.action)

    for purpose, actions in actions_by_purpose.items():
        permissions = f"permission{'s' if actions[1:] else ''} {', '.join(actions)}"
        print_to_stderr(f"Skipped: cannot {purpose} without the {permissions}.")
    if actions_by_purpose:
        print_to_stderr(*format_reading_hints(PAGE))


def _get_response(error: BaseException) -> Mapping[str, Any]:
    """Return the response of AWS that an error of boto3 contains, or an empty mapping for any other error."""
    if (
        isinstance(error, Forbidden) and error.__cause__
    ):  # The command shares some clients with the functions.
        return _get_response(error.__cause__)
    if isinstance(error, WaiterError):
        return error.last_response or {}
    return error.response if isinstance(error, ClientError) else {}
