"""Describe AWS's response to a probe, and recognize a call that the account forbids."""

from __future__ import annotations

from collections.abc import Callable

from botocore.exceptions import ClientError

from etcd_resize.aws import ACCESS_DENIED_CODES, format_aws_error, get_error_code
from etcd_resize_cli.cloud.session.denials import SERVICE_CONTROL_POLICY_MESSAGE

ACCEPTED = "accepted"
FORBIDDEN_CODES = {*ACCESS_DENIED_CODES, "OptInRequired", "SubscriptionRequiredException"}
"""The error codes for a call that a policy or the account's plan forbids."""


def is_forbidden(error: Exception) -> bool:
    """Return whether an error shows that the account forbids a call, or a resource of a stack."""
    return get_error_code(error) in FORBIDDEN_CODES or SERVICE_CONTROL_POLICY_MESSAGE in str(error)


def call_and_describe_outcome(call: Callable[..., object], **arguments: object) -> str:
    """Call an AWS API, and return ``ACCEPTED`` if it succeeds, or the error's code and message if it fails.

    A denial is raised, because it reveals nothing about the behaviour that is probed.
    """
    try:
        call(**arguments)
    except ClientError as error:
        if is_forbidden(error):
            raise
        return format_aws_error(error)
    return ACCEPTED
