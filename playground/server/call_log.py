"""Record each AWS API call of a function, and reject the calls that its permissions boundary denies.

`cloud/calls.jsonl` has one call per line, with these fields:

    by         The function's access key, which is its account number. Calls with other keys are not recorded.
    action     The IAM action, such as `s3:PutObject`.
    resource   The ARN of the resource.
    context    The condition keys of the call that a policy of this project could use.

As in IAM, a request to a presigned URL or a presigned POST counts as a call of the function that signed it. This
covers the instances, which have no credentials of their own. The session token identifies the role that signed a
request.
"""

from __future__ import annotations

import json
import re
from collections.abc import Awaitable, Callable, Iterator, Mapping
from dataclasses import asdict, dataclass, replace
from typing import Any
from urllib.parse import parse_qs

from playground.host.journal import Journal
from playground.server import boundaries, function_environment, parts
from playground.server.boundaries import Permission

Message = dict[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]
App = Callable[[Message, Receive, Send], Awaitable[None]]

SIGV4_CREDENTIAL_PATTERN = re.compile(
    r"(?P<key>\w+)/\d{8}/(?P<region>[a-z0-9-]+)/(?P<service>[a-z0-9-]+)/aws4_request"
)
"""The credential scope of Signature Version 4
(https://docs.aws.amazon.com/IAM/latest/UserGuide/create-signed-request.html)."""
FUNCTION_ACCESS_KEY_PATTERN = re.compile(r"\d{12}")
FORM_CONTENT_TYPE, JSON_CONTENT_TYPE = "application/x-www-form-urlencoded", "application/x-amz-json-1.1"
MULTIPART_CONTENT_TYPE = "multipart/form-data"
FORM_FIELD_PATTERN = re.compile(rb'; name="([^"]+)"\r\n\r\n([^\r]*)\r\n')
"""A text field in the body of a presigned POST."""
KMS_KEY_HEADER = "x-amz-server-side-encryption-aws-kms-key-id"
EC2_RESOURCE_TYPE_BY_ID_PREFIX = {
    "i": "instance",
    "eni": "network-interface",
    "rtb": "route-table",
    "vpc": "vpc",
    "vpce": "vpc-endpoint",
}
"""The type in the ARN of an EC2 resource, by the prefix of its ID."""


@dataclass(frozen=True)
class Request:
    """An HTTP request that a function has signed."""

    account: str
    region: str
    service: str
    token: str
    """The session token."""
    method: str
    path: str
    headers: Mapping[str, str]
    query: Mapping[str, list[str]]
    body: bytes
    """The body of a form or of a JSON request. It is empty for the upload of an S3 object."""

    @property
    def form(self) -> dict[str, list[str]]:
        """Return the form fields in the body of an AWS Query API request.

        The result is empty for a JSON request or an S3 request.
        """
        return {} if self.body.startswith(b"{") or self.service == "s3" else parse_qs(self.body.decode())


class CallLogMiddleware:
    """ASGI middleware that records and authorizes the API calls of functions."""

    def __init__(self, app: App, journal: Journal) -> None:
        self._app, self._journal = app, journal

    async def __call__(self, scope: Message, receive: Receive, send: Send) -> None:
        """Log and authorize each request that a Lambda function has signed.

        A request that the function's permissions boundary denies gets an error response. All other requests are
        passed to the wrapped application.
        """
        if scope["type"] == "http":
            receive, request = await _parse_request_if_signed_by_function(scope, receive)
            if request and (denial := self._log_and_authorize_call(request)):
                await _send_access_denied_response(request, denial, receive, send)
                return
        await self._app(scope, receive, send)

    def _log_and_authorize_call(self, request: Request) -> str:
        """Log an API call, and check it against the permissions boundary of the caller's role.

        Return IAM's error message if the call is denied, or an empty string if it is allowed.
        """
        with parts.request_scope(request.account, request.region):
            call = _derive_main_permission(request)
            what = f"{request.method} {request.path}"
            self._journal.write("call", by=request.account, what=what, **asdict(call))
            role = function_environment.find_role_arn(request.token)
            if role is None:  # Tests also use an account number as their access key.
                return ""
            return boundaries.find_denial_message(
                role, request.region, _list_required_permissions(request, call)
            )


async def _parse_request_if_signed_by_function(
    scope: Message, receive: Receive
) -> tuple[Receive, Request | None]:
    """Parse an HTTP request if a Lambda function has signed it.

    Return a new ASGI `receive` callable and the parsed request. The callable replays any part of the body that was
    read here. The parsed request is None if no Lambda function has signed the request.
    """
    headers = {name.decode("latin-1").lower(): value.decode("latin-1") for name, value in scope["headers"]}
    query = parse_qs(scope["query_string"].decode(), keep_blank_values=True)
    fields = {name.lower(): values[0] for name, values in query.items()} | headers
    method, path, content_type = scope["method"], scope["path"], headers.get("content-type", "")
    # A presigned POST needs the same permissions as a PUT.
    if method == "POST" and content_type.startswith(MULTIPART_CONTENT_TYPE):
        receive, form = await _buffer_request_body(receive)
        before_file = form.partition(b'; name="file"')[0]
        fields |= {
            name.decode().lower(): value.decode() for name, value in FORM_FIELD_PATTERN.findall(before_file)
        }
        method, path, headers = "PUT", f"{path.rstrip('/')}/{fields.get('key', '')}", fields
    credential = SIGV4_CREDENTIAL_PATTERN.search(
        fields.get("authorization") or fields.get("x-amz-credential", "")
    )
    if not credential or not FUNCTION_ACCESS_KEY_PATTERN.fullmatch(credential["key"]):
        return receive, None
    body = b""
    if content_type.startswith((FORM_CONTENT_TYPE, JSON_CONTENT_TYPE)):
        receive, body = await _buffer_request_body(receive)
    account, region, service = credential.group("key", "region", "service")
    token = fields.get("x-amz-security-token", "")
    return receive, Request(account, region, service, token, method, path, headers, query, body)


def _derive_main_permission(request: Request) -> Permission:
    """Return the main IAM permission that a request needs, with its action, resource ARN and condition keys."""
    service, form, account = request.service, request.form, request.account
    arguments = (service, request.method, request.path, request.headers, request.body)
    action = parts.iam_actions.extract_iam_action(*arguments, request.query) or ""
    resource = parts.iam_actions.extract_resource_arn(
        *arguments, {**request.query, **form}, request.region, account
    )
    context = {"s3:prefix": request.query["prefix"][0]} if "prefix" in request.query else {}
    if service == "secretsmanager":
        _, secret = parts.find_secret(json.loads(request.body)["SecretId"])
        resource = secret["ARN"] if secret else resource
    if service == "ssm":
        tags = parts.ssm._tags.get(resource, {})
        context |= {f"aws:ResourceTag/{key}": value for key, value in tags.items()}
        # The ARN of a public parameter has no account number.
        resource = resource.replace(f":{account}:parameter/aws/service/", "::parameter/aws/service/")
    instance = form.get("InstanceId", form.get("InstanceId.1", [""]))[0]
    if service == "ec2":
        context |= _get_tag_condition_keys(instance or form.get("NetworkInterfaceId", [""])[0])
    if service == "ec2" and instance:
        resource = f"arn:aws:ec2:{request.region}:{account}:instance/{instance}"
        context |= _get_attribute_condition_keys(form)
    return Permission(action, resource, context)


def _list_required_permissions(request: Request, call: Permission) -> Iterator[Permission]:
    """Yield every permission that AWS checks for a request."""
    if request.service == "ec2":
        yield from _list_ec2_permissions(request, call)
    elif call.action != "sts:GetCallerIdentity":  # No policy can deny this action.
        yield call
    if request.service == "s3":
        yield from _list_additional_s3_permissions(request, call)


def _list_ec2_permissions(request: Request, call: Permission) -> list[Permission]:
    """Return the IAM permissions that an EC2 request needs.

    There is one permission for each resource that the request names, with that resource's tags as condition keys.
    Describe actions other than DescribeInstanceAttribute need a single permission on `*` instead.
    """
    if call.action.startswith("ec2:Describe") and call.action != "ec2:DescribeInstanceAttribute":
        return [Permission(call.action, "*")]
    prefix, form = f"arn:aws:ec2:{request.region}:{request.account}", request.form
    identifiers = [values[0] for name, values in form.items() if re.search(r"Id(\.\d+)?$", name)]
    permissions = [
        Permission(
            call.action,
            f"{prefix}:{resource_type}/{identifier}",
            _get_tag_condition_keys(identifier) | _get_attribute_condition_keys(form),
        )
        for identifier in identifiers
        if (resource_type := EC2_RESOURCE_TYPE_BY_ID_PREFIX.get(identifier.partition("-")[0]))
    ]
    if call.action == "ec2:CreateVpcEndpoint":
        permissions.append(Permission(call.action, f"{prefix}:vpc-endpoint/*"))
    return permissions or [call]


def _get_tag_condition_keys(identifier: str) -> dict[str, str]:
    """Return the tags of an EC2 resource as IAM condition keys of the form `aws:ResourceTag/NAME`."""
    return {f"aws:ResourceTag/{tag['Key']}": tag["Value"] for tag in parts.ec2._tags.get(identifier, [])}


def _get_attribute_condition_keys(form: Mapping[str, list[str]]) -> dict[str, str]:
    """Return the attributes that an EC2 request sets, as IAM condition keys of the form `ec2:Attribute/NAME`."""
    return {
        f"ec2:Attribute/{name.removesuffix('.Value')}": values[0]
        for name, values in form.items()
        if name.endswith(".Value")
    }


def _list_additional_s3_permissions(request: Request, call: Permission) -> Iterator[Permission]:
    """Yield the IAM permissions that an S3 request needs in addition to its main action.

    These cover the source object of a copy, and the KMS keys with which S3 encrypts or decrypts the object.
    """
    checks = parts.iam_actions.s3_additional_checks(
        request.method, request.path, request.headers, request.body, request.query
    )
    additional = [Permission(action, resource) for action, resource in checks]
    yield from additional
    if key := parts.kms._resolve_key(request.headers.get(KMS_KEY_HEADER)):
        yield Permission("kms:GenerateDataKey", key["Arn"])
    for permission in (call, *additional):
        if permission.action == "s3:GetObject" and request.method != "HEAD":
            bucket, _, name = permission.resource.removeprefix("arn:aws:s3:::").partition("/")
            stored = (parts.s3._buckets.get(bucket) or {}).get("objects", {}).get(name, {})
            if key := parts.kms._resolve_key(stored.get("preserved_headers", {}).get(KMS_KEY_HEADER)):
                yield replace(permission, action="kms:Decrypt", resource=key["Arn"])


async def _send_access_denied_response(request: Request, message: str, receive: Receive, send: Send) -> None:
    """Send an access denied response in the format of the AWS service that was called.

    The request body is read first, because an upload would otherwise fail with a broken pipe.
    """
    while (await receive()).get("more_body"):
        pass
    codes = {"ec2": "UnauthorizedOperation", "ssm": "AccessDeniedException"}
    status, headers, body = parts.iam_actions.access_denied_response(
        request.service,
        "",
        "",
        parts.new_uuid(),
        error_code=codes.get(request.service, ""),
        message=message,
        headers=request.headers,
    )
    if request.service == "s3":
        headers = {**headers, **_build_bucket_region_header(request.path.strip("/"))}
    encoded = [(name.lower().encode(), value.encode()) for name, value in headers.items()]
    await send({"type": "http.response.start", "status": status, "headers": encoded})
    await send({"type": "http.response.body", "body": b"" if request.method == "HEAD" else body})


def _build_bucket_region_header(bucket: str) -> dict[str, str]:
    """Return the header `x-amz-bucket-region` for a bucket, or an empty dictionary if the bucket is missing.

    S3 sends this header even when it denies a request.
    """
    for (_, name), record in list(parts.s3._buckets._data.items()):
        if name == bucket:
            return {"x-amz-bucket-region": record.get("region") or parts.get_region()}
    return {}


async def _buffer_request_body(receive: Receive) -> tuple[Receive, bytes]:
    """Read the whole body of an ASGI request, and keep it available for the application to read again.

    Return a new `receive` callable, which replays the messages that were read, and the body.
    """
    messages = [await receive()]
    while messages[-1].get("more_body"):
        messages.append(await receive())
    replay = iter(messages)

    async def replay_receive() -> Message:
        return next(replay, None) or await receive()

    return replay_receive, b"".join(message.get("body", b"") for message in messages)
