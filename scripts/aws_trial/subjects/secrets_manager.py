"""Probe how Secrets Manager treats empty secrets, reused tokens and scheduled deletions."""

from __future__ import annotations

import uuid
from typing import Any

from scripts.aws_trial.checks import CheckResult
from scripts.aws_trial.observations import TrialObservations
from scripts.aws_trial.responses import ACCEPTED, call_and_describe_outcome


def probe_secret_without_value(secrets: Any, name: str) -> tuple[str, str]:
    """Create a temporary secret without a value, and return AWS's responses to reading it and to writing it."""
    arn = secrets.create_secret(Name=name)["ARN"]
    try:
        read = call_and_describe_outcome(secrets.get_secret_value, SecretId=arn)
        return read, call_and_describe_outcome(secrets.put_secret_value, SecretId=arn, SecretString="probe")
    finally:
        secrets.delete_secret(SecretId=arn, ForceDeleteWithoutRecovery=True)


def probe_secret_request_token_reuse(secrets: Any, name: str) -> tuple[bool, str]:
    """Test whether Secrets Manager lets a ClientRequestToken be reused for a different secret value.

    Create a secret with a token, write another value with the same token, and delete the secret. Return whether the
    token became the VersionId, and the response to the write.
    """
    token = str(uuid.uuid4())
    arn = secrets.create_secret(Name=name, SecretString="first", ClientRequestToken=token)["ARN"]
    try:
        outcome = call_and_describe_outcome(
            secrets.put_secret_value, SecretId=arn, SecretString="second", ClientRequestToken=token
        )
        return secrets.get_secret_value(SecretId=arn)["VersionId"] == token, outcome
    finally:
        secrets.delete_secret(SecretId=arn, ForceDeleteWithoutRecovery=True)


def probe_secret_scheduled_for_deletion(secrets: Any, name: str) -> tuple[str, str]:
    """Schedule a new secret for deletion, and return the responses to reading it and to creating it again.

    The secret is deleted immediately afterwards.
    """
    arn = secrets.create_secret(Name=name, SecretString="probe")["ARN"]
    try:
        secrets.delete_secret(SecretId=arn, RecoveryWindowInDays=7)
        read = call_and_describe_outcome(secrets.get_secret_value, SecretId=arn)
        created = call_and_describe_outcome(secrets.create_secret, Name=name, SecretString="probe")
        secrets.restore_secret(SecretId=arn)
        return read, created
    finally:
        secrets.delete_secret(SecretId=arn, ForceDeleteWithoutRecovery=True)


def check_empty_secret_unreadable_but_writable(facts: TrialObservations) -> CheckResult | None:
    if facts.empty_secret is None:
        return None
    read, written = facts.empty_secret
    held = read.startswith("ResourceNotFoundException") and written == ACCEPTED
    return (held, f"reading: {read}; writing: {written}")


def check_secret_request_token_not_reusable(facts: TrialObservations) -> CheckResult | None:
    if facts.reused_secret_token is None:
        return None
    is_version_id, response = facts.reused_secret_token
    details = f"the token {'is' if is_version_id else 'is not'} the VersionId; writing: {response}"
    return (is_version_id and response.startswith("ResourceExistsException"), details)


def check_errors_mention_scheduled_secret_deletion(facts: TrialObservations) -> CheckResult | None:
    if facts.scheduled_secret is None:
        return None
    read, created = facts.scheduled_secret
    held = all(
        response.startswith("InvalidRequestException") and "for deletion" in response
        for response in (read, created)
    )
    return (held, f"reading: {read}; creating: {created}")
