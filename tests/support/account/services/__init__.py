"""Simulate the services of AWS, with one module for each.

An operation is a method that has boto3's name, takes the request, and returns the response. The services have the
rules of AWS, and none of the product's.
"""

from __future__ import annotations

from typing import Any

from botocore.exceptions import ClientError

Document = dict[str, Any]
"""A request, a response, or a part of one, in the form that boto3 uses."""
ACCOUNT_ID, REGION = "000000000000", "eu-west-1"


def build_error(code: str, message: str = "", status: int = 400) -> ClientError:
    """Build an error response. The session adds the name of the operation, and chooses the exception's class."""
    error = {"Code": code, "Message": message or code}
    return ClientError({"Error": error, "ResponseMetadata": {"HTTPStatusCode": status}}, "")


ACCESS_DENIED = build_error("AccessDenied", "not here", 403)
