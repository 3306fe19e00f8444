"""Make ministack's Secrets Manager treat empty secrets, deleted secrets and version IDs as AWS does.

The sources are the API reference of CreateSecret and PutSecretValue, and https://github.com/boto/boto3/issues/2794.
"""

from __future__ import annotations

import re
from http import HTTPStatus
from typing import Any

from playground.server import internals
from playground.server.internals import Record

SECRET_NAME_PATTERN = re.compile(r"[A-Za-z0-9/_+=.@-]{1,512}")
VALUE_FIELDS = ("SecretString", "SecretBinary")


def patch_create_secret_and_put_secret_value() -> None:
    """Patch CreateSecret and PutSecretValue to treat names, deleted secrets and versions as AWS does."""
    service = internals.secretsmanager
    create, put = service._create_secret, service._put_secret_value

    def create_secret(request: Record) -> Any:
        if not SECRET_NAME_PATTERN.fullmatch(request.get("Name", "")):
            return _build_error_response(
                "ValidationException", "Invalid name. It may have only letters, digits and /_+=.@-"
            )
        _, existing = internals.find_secret(request.get("Name"))
        if existing and existing.get("DeletedDate"):
            return _build_error_response(
                "InvalidRequestException",
                "You can't create this secret because a secret with this name is already scheduled for deletion.",
            )
        response = create(request)
        _, secret = internals.find_secret(request.get("Name"))
        if existing or not secret:
            return response
        # ministack always creates a version, and ignores the ID that the request gives it.
        version_id, version = secret["Versions"].popitem()
        created = {"ARN": secret["ARN"], "Name": secret["Name"]}
        if any(field in request for field in VALUE_FIELDS):
            created["VersionId"] = request.get("ClientRequestToken", version_id)
            secret["Versions"][created["VersionId"]] = version
        return service.json_response(created)

    def put_secret_value(request: Record) -> Any:
        _, secret = internals.find_secret(request.get("SecretId"))
        version_id = request.get("ClientRequestToken")
        if not secret or secret.get("DeletedDate") or version_id not in secret["Versions"]:
            return put(request)
        version = secret["Versions"][version_id]
        if any(version.get(field) != request.get(field) for field in VALUE_FIELDS):
            return _build_error_response(
                "ResourceExistsException",
                "You can't modify an existing version, you can only create a new version.",
            )
        unchanged = {"VersionId": version_id, "VersionStages": version["Stages"]}
        return service.json_response({"ARN": secret["ARN"], "Name": secret["Name"], **unchanged})

    service._create_secret, service._put_secret_value = create_secret, put_secret_value


def _build_error_response(code: str, message: str) -> Any:
    return internals.secretsmanager.error_response_json(code, message, HTTPStatus.BAD_REQUEST.value)
