"""Check that the roles suffice, and that a permissions boundary limits presigned requests."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from typing import Any

from scripts.aws_trial.checks import CheckResult
from scripts.aws_trial.context import TrialContext
from scripts.aws_trial.observations import TrialObservations

UPLOADED_KEY = "probes/inside"
ACCESS_DENIED_FILTER = "?AccessDenied ?UnauthorizedOperation"
MAX_LOG_LINE_LENGTH = 300
DENIAL_PATTERN = re.compile("not authorized|Unauthorized tagging operation|key policy will not allow you")
"""The wordings of a denial in a stack's events. The last one is that of KMS's lockout check."""


def probe_presigned_upload_statuses(lambda_: Any, function: str, bucket: str) -> tuple[str, str]:
    """Have the Lambda function make two presigned S3 uploads, and return their HTTP statuses.

    The function's permissions boundary allows the first object key, but not the second.
    """

    def upload(key: str) -> str:
        event = {"upload": {"Bucket": bucket, "Key": key}}
        response = json.load(lambda_.invoke(FunctionName=function, Payload=json.dumps(event))["Payload"])
        return str(response.get("status", response))

    return upload(UPLOADED_KEY), upload("probes/outside")


def find_logged_access_denials(trial: TrialContext) -> list[str]:
    """Return the messages about missing permissions that the cluster's functions have logged."""
    denials = set()
    for function in ("resize", "inside", "health", "upkeep", "check", "net"):
        lines = trial.search_log(function, ACCESS_DENIED_FILTER)
        denials |= {f"{function}: {line.split(chr(9))[-1].strip()[:MAX_LOG_LINE_LENGTH]}" for line in lines}
    return sorted(denials)


def check_service_role_permissions(facts: TrialObservations) -> CheckResult | None:
    denied = {event.reason for event in facts.events if DENIAL_PATTERN.search(event.reason)}
    return (not denied, "; ".join(sorted(denied)) or "no event reports a denial") if facts.events else None


def make_resource_operation_check(
    resource_type: str, operation: str
) -> Callable[[TrialObservations], CheckResult | None]:
    """Return a check that the service role was allowed an operation, such as ``CREATE``, on one type of resource."""

    def check(facts: TrialObservations) -> CheckResult | None:
        events = [
            event
            for event in facts.events
            if event.resource_type == resource_type and event.status.startswith(operation)
        ]

        if denials := {event.reason for event in events if DENIAL_PATTERN.search(event.reason)}:
            return False, "; ".join(sorted(denials))

        status = f"{operation}_COMPLETE"
        return (True, status) if any(event.status == status for event in events) else None

    return check


def check_function_permissions(facts: TrialObservations) -> CheckResult | None:
    if facts.access_denials is None:
        return None
    return (not facts.access_denials, "; ".join(facts.access_denials) or "no log reports a denial")


def check_boundary_limits_presigned_uploads(facts: TrialObservations) -> CheckResult | None:
    if facts.presigned is None:
        return None
    inside, outside = facts.presigned
    return ((inside, outside) == ("200", "403"), f"{inside} inside the boundary, {outside} outside it")
