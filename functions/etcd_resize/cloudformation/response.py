"""Build the response to CloudFormation, validate its destination, and send it.

Any principal that may invoke the function can send it an event, and the event specifies where the response goes. A
response contains a failure reason, or even a member's UserData. The origin of an event is therefore validated
before any response is sent.

This module replaces crhelper's sender, which has no timeout, treats every HTTP status as a success, and never gives
up. Lambda would kill such a function at its timeout, and run it again with the same event a minute later. By then,
CloudFormation may have deleted the event's resource.

The response URL is presigned, so it must never be logged.
"""

from __future__ import annotations

import json
import logging
import re
import ssl
import time
from collections.abc import Callable, Iterator, Mapping
from functools import cache, partial
from http.client import HTTPException, HTTPSConnection
from typing import Any
from urllib.parse import SplitResult, urlsplit

from etcd_resize.errors import InvalidRequest, quote_value, shorten_message
from etcd_resize.model.formats.text import add_stack_option, escape_text
from etcd_resize.model.membership import ClusterView, Member, format_hex_id
from etcd_resize.model.records import State
from etcd_resize.model.urls import build_client_url, is_ip_address, parse_host

LOOPBACK_RESPONSES_VARIABLE = "ANSWERS_ON_LOOPBACK"
"""The environment variable that is set when CloudFormation is emulated on the same host. Responses are then sent
only to loopback addresses."""
_S3_DNS_SUFFIXES = {
    "aws": "amazonaws.com",
    "aws-cn": "amazonaws.com.cn",
    "aws-eusc": "amazonaws.eu",
    "aws-iso": "c2s.ic.gov",
    "aws-iso-b": "sc2s.sgov.gov",
    "aws-iso-e": "cloud.adc-e.uk",
    "aws-iso-f": "csp.hci.ic.gov",
    "aws-us-gov": "amazonaws.com",
}
"""The DNS suffix of S3's hosts in each partition, from botocore's ``endpoints.json``."""
_LOOPBACK_HOST_PATTERN = re.compile(r"127(\.[0-9]{1,3}){3}(:[0-9]{1,5})?")
_quote_event_field = partial(quote_value, limit=80)
_GLOBAL_REGION = "us-east-1"
"""The only region whose buckets can also be reached at a host name without the region."""


def check_event_origin(event: object, function_arn: str, *, local: bool = False) -> None:
    """Raise InvalidRequest unless a custom resource event comes from a stack in this account and region.

    The event's ``ServiceToken`` must be this function, and its ``ResponseURL`` must point to CloudFormation's own
    S3 bucket. If ``local`` is true, the URL must point to a loopback address instead.

    ``function_arn`` is the ARN by which the function was invoked. A trailing version or alias is ignored.

    Error messages show only the host of the response URL, because the rest contains a signature that would allow
    anyone to respond.
    """
    _, partition, _, region, account, *_ = arn_parts = function_arn.split(":")[:7]
    unqualified_arn = ":".join(arn_parts)
    fields: Mapping[object, object] = event if isinstance(event, Mapping) else {}

    properties = fields.get("ResourceProperties")
    token = properties.get("ServiceToken") if isinstance(properties, Mapping) else None
    if token != unqualified_arn:
        raise InvalidRequest(
            f"not answered: the event's ServiceToken {_quote_event_field(token)} must be this function,"
            f" {unqualified_arn}"
        )

    stack_arn_prefix = f"arn:{partition}:cloudformation:{region}:{account}:stack/"
    stack_id = fields.get("StackId")
    if not isinstance(stack_id, str) or not re.fullmatch(
        re.escape(stack_arn_prefix) + r"[A-Za-z0-9-]{1,128}/[0-9a-f-]{36}", stack_id
    ):
        raise InvalidRequest(
            f"not answered: the event's StackId {_quote_event_field(stack_id)} must start with {stack_arn_prefix}"
        )

    url = _parse_https_url(fields.get("ResponseURL"))
    if not (
        _LOOPBACK_HOST_PATTERN.fullmatch(url.netloc)
        if local
        else url.netloc in _list_response_bucket_hosts(partition, region)
    ):
        expected = "a loopback address" if local else f"that of CloudFormation's bucket in {region}"
        raise InvalidRequest(
            f"not answered: the host of the event's ResponseURL, {_quote_event_field(url.netloc)}, must be {expected}"
        )


def _parse_https_url(url: object) -> SplitResult:
    """Split an HTTPS URL into its parts.

    All parts are empty if the value is not an HTTPS URL, or if it contains characters that Python's own modules
    would interpret inconsistently.
    """
    if not isinstance(url, str) or not url.startswith("https://") or not re.fullmatch(r"[!-~]+", url):
        return SplitResult("", "", "", "", "")
    try:
        return urlsplit(url)
    except ValueError:
        return SplitResult("", "", "", "", "")


def _list_response_bucket_hosts(partition: str, region: str) -> Iterator[str]:
    """Yield the host names of CloudFormation's response bucket, in all forms that have been seen in events.

    The bucket's name is documented at
    https://docs.aws.amazon.com/AWSCloudFormation/latest/UserGuide/vpc-interface-endpoints.html.
    """
    suffix = _S3_DNS_SUFFIXES.get(partition)
    if suffix is None:
        return
    bucket = f"cloudformation-custom-resource-response-{region.replace('-', '')}"
    yield f"{bucket}.s3.{region}.{suffix}"
    yield f"{bucket}.s3-{region}.{suffix}"
    if region == _GLOBAL_REGION:
        yield f"{bucket}.s3.{suffix}"


ATTEMPT_TIMEOUT_SECONDS = 5.0
"""How long one attempt may wait for S3."""
MIN_ATTEMPT_TIMEOUT_SECONDS = 0.3
"""The shortest timeout of an attempt. crhelper sends a failure response half a second before Lambda's timeout."""
RESERVED_LAMBDA_SECONDS = 1.0
"""The part of Lambda's time that stays unused, so that the function returns before it is killed."""
MAX_REJECTIONS = 5
"""The number of error responses from S3 after which the sender gives up."""
MAX_BACKOFF_SECONDS = 30.0
_FUNCTION_NAME_PATTERN = re.compile(r":function:(?P<stack>[A-Za-z0-9-]+)-etcd-")
_SIGNED_QUERY_PATTERN = re.compile(r"\?[^\s?]*(?:X-Amz-|Signature=|AWSAccessKeyId=)[^\s\"']*", re.IGNORECASE)

logger = logging.getLogger(__name__)


def send_response(
    url: str,
    response: Mapping[str, object],
    remaining: Callable[[], float],
    sleep: Callable[[float], object] = time.sleep,
) -> bool:
    """Upload the response to the presigned ``url``, and return whether S3 has accepted it. This never raises.

    ``remaining`` returns the number of seconds until Lambda's timeout. If S3 rejects the response, the function
    makes at most ``MAX_REJECTIONS`` attempts. If S3 does not respond, the function retries until the time is up.
    """
    body = _serialize_response(response)
    backoff = 1.0
    rejections = 0
    attempts = 0

    while True:
        attempts += 1
        try:
            status = _put_response(url, body, _compute_attempt_timeout(remaining))
            problem = ""
        except (OSError, HTTPException, ValueError) as error:
            status = 0
            problem = _describe_error_without_url(error)

        if 200 <= status < 300:  # noqa: PLR2004 - These are HTTP's status codes for success.
            logger.info("sent the response to CloudFormation: %s", response.get("Status"))
            return True

        rejections += bool(status)
        problem = problem or f"HTTP status {status}"
        if rejections >= MAX_REJECTIONS or remaining() - RESERVED_LAMBDA_SECONDS <= backoff:
            logger.error(
                "CloudFormation did not get the answer: %s (%d tries). It waits for %s of %s until ServiceTimeout.",
                problem,
                attempts,
                response.get("Status"),
                response.get("LogicalResourceId"),
            )
            return False

        logger.warning("CloudFormation did not get the answer yet: %s", problem)
        sleep(backoff)
        backoff = min(2 * backoff, MAX_BACKOFF_SECONDS)


def name_stack_in_reason(reason: str, function_arn: str) -> str:
    """Make each command in the reason of a failure name the stack to which this function belongs.

    The event's ``StackId`` is of no use, because it may be a nested stack, or a stack that only adds a member.
    """
    match = _FUNCTION_NAME_PATTERN.search(function_arn)
    return add_stack_option(reason, match["stack"]) if match else reason


def _serialize_response(response: Mapping[str, object]) -> bytes:
    """Serialize a response, and shorten its reason to CloudFormation's limit without cutting a command.

    Control characters are removed from the reason, because they would make it impossible to list the stack's events
    (https://github.com/aws-cloudformation/cloudformation-coverage-roadmap/issues/1601). So is the query of a
    presigned URL, which an instance may have quoted.
    """
    full_reason = "".join(char if char.isprintable() else " " for char in str(response.get("Reason", "")))
    full_reason = _SIGNED_QUERY_PATTERN.sub("", full_reason)
    reason = full_reason
    limit = len(full_reason)
    # A character can take up to 12 bytes in JSON.
    while len(body := json.dumps({**response, "Reason": reason}).encode()) > MAX_RESPONSE_BYTES and reason:
        limit = limit * 3 // 4
        if limit >= _MIN_TRUNCATED_LENGTH:
            reason = shorten_message(full_reason, limit)
        else:  # Even the clauses with commands are too long. The cause comes first, so the end has to go.
            reason = reason.rpartition(". ")[0] or reason[: len(reason) * 3 // 4]
    return body


def respond_to_event(
    event: Mapping[str, Any],
    context: Any,
    physical_id: str,
    reason: str,
    data: Mapping[str, str],
    *,
    failed: bool,
) -> None:
    """Build a SUCCESS or FAILED response to a custom resource event, and send it to CloudFormation.

    Lambda functions without third-party packages use this function instead of crhelper.
    """
    response = {name: event[name] for name in ("StackId", "RequestId", "LogicalResourceId")}
    response |= {
        "Status": "FAILED" if failed else "SUCCESS",
        "Reason": name_stack_in_reason(reason, context.invoked_function_arn),
        "PhysicalResourceId": physical_id,
    }

    send_response(
        event["ResponseURL"],
        {**response, "Data": data},
        lambda: context.get_remaining_time_in_millis() / 1000,
    )


def _compute_attempt_timeout(remaining: Callable[[], float]) -> float:
    """Return the timeout for one upload of the response in seconds, given Lambda's remaining time."""
    return max(
        MIN_ATTEMPT_TIMEOUT_SECONDS, min(ATTEMPT_TIMEOUT_SECONDS, remaining() - RESERVED_LAMBDA_SECONDS)
    )


def _put_response(url: str, body: bytes, timeout: float) -> int:
    """Make one attempt to upload the response, and return the HTTP status.

    ``timeout`` is in seconds, and applies separately to connecting, sending and reading.
    """
    parts = urlsplit(url)
    connection = HTTPSConnection(parts.netloc, timeout=timeout, context=_get_ssl_context())
    try:
        # The URL is signed for an empty content type.
        connection.request("PUT", f"{parts.path}?{parts.query}", body, {"Content-Type": ""})
        return connection.getresponse().status
    finally:
        connection.close()


@cache
def _get_ssl_context() -> ssl.SSLContext:
    """Return a TLS context with the system's CAs. It is cached, because loading them takes longer than a response."""
    return ssl.create_default_context()


def _describe_error_without_url(error: Exception) -> str:
    """Describe a connection error without quoting its message.

    Some messages of ``http.client`` contain the presigned URL, which must not be logged.
    """
    if isinstance(error, TimeoutError):
        return "no answer in time"
    return (error.strerror if isinstance(error, OSError) else None) or type(error).__name__


MAX_RESPONSE_BYTES = 4096
_ENVELOPE_TEMPLATE = {"Status": "SUCCESS", "Reason": "", "NoEcho": False, "RequestId": "0" * 36}
_RESERVED_BYTES = 64
"""The space that is reserved for a field that a later version of crhelper may add."""
_MIN_TRUNCATED_LENGTH = 80
"""The minimum number of characters that remain of a truncated attribute."""


def compute_free_response_bytes(
    physical_id: str, stack_id: str, logical_id: str, data: Mapping[str, str]
) -> int:
    """Return how many more bytes fit into a CloudFormation response that contains the attributes ``data``."""
    body = {
        **_ENVELOPE_TEMPLATE,
        "PhysicalResourceId": physical_id,
        "StackId": stack_id,
        "LogicalResourceId": logical_id,
        "Data": dict(data),
    }
    return MAX_RESPONSE_BYTES - _RESERVED_BYTES - len(json.dumps(body))


def truncate_attributes(
    data: Mapping[str, str], free_bytes: Callable[[Mapping[str, str]], int]
) -> dict[str, str]:
    """Return a copy of a resource's attributes that is shortened to fit into a CloudFormation response.

    Only ``Warnings``, ``Outdated`` and ``MemberList`` are truncated, in that order. ``free_bytes`` returns how many
    bytes are still available in a response with the given attributes.
    """
    truncated = dict(data)
    for name in ("Warnings", "Outdated", "MemberList"):
        while (excess := -free_bytes(truncated)) > 0 and len(truncated.get(name, "")) > _MIN_TRUNCATED_LENGTH:
            new_length = max(len(truncated[name]) - excess, _MIN_TRUNCATED_LENGTH)
            truncated[name] = f"{truncated[name][: new_length - 3]}..."
    return truncated


def build_cluster_attributes(view: ClusterView) -> dict[str, str]:
    """Build the attributes of the ``Cluster`` resource that describe the running cluster."""
    # The members of another stack all advertise the name of their cluster.
    client_urls = dict.fromkeys(url for member in view.voters for url in member.client_urls)
    return {
        "Endpoints": ",".join(client_urls),
        "InitialCluster": ",".join(
            f"{escape_text(member.name)}={url}" for member in view.voters for url in member.peer_urls
        ),
        "Version": view.version,
        "MemberList": format_member_list(view),
    }


def format_outdated_members(state: State, attributes: Mapping[str, str]) -> str:
    """List the members whose launch settings differ from the current settings in ``attributes``.

    Each entry names the member and the settings that differ, such as ``etcd-1 (ImageId)``. The result is ``none``
    if all members are up to date.
    """
    entries = []
    for managed in state.members:
        launch_settings = managed.launch_settings
        differing = [name for name, value in attributes.items() if launch_settings.get(name, value) != value]
        if differing:
            entries.append(f"{managed.name} ({', '.join(differing)})")
    return "; ".join(entries) or "none"


def format_dns_endpoints(state: State, domain: str) -> str:
    """Format the members' client URLs as a comma-separated list, with DNS names instead of IP addresses.

    The names survive a replacement, so clients have to be configured only once. The list has each member's own
    name, so that a client can fail over to another member. A single member is listed under the cluster's name,
    which resolves to all members once the cluster grows. Members of other stacks are listed by address.
    """
    members = {managed.identity.client_url: managed.identity for managed in state.members}
    urls = dict(state.response).get("Endpoints", "").split(",")

    def to_dns_url(url: str) -> str:
        if url not in members:
            return url
        member_name, cluster_name = members[url].build_dns_names(domain)
        return build_client_url(cluster_name if len(urls) == 1 else member_name, tls=members[url].tls)

    return ",".join(sorted(map(to_dns_url, urls)))  # Sorting keeps the text stable across replacements.


def derive_client_endpoints(state: State, domain: str, *, tls: bool) -> str:
    """Return the value of ``ClientEndpoints`` from the stored state, for use while CloudFormation omits the outputs."""
    addresses = dict(state.response).get("Endpoints", "")
    has_names = not tls or all(managed.launch_settings.get("Domain") == domain for managed in state.members)
    if addresses and domain and has_names and not state.dns_names_unresolvable:
        return format_dns_endpoints(state, domain)
    return addresses or ",".join(state.endpoints)


def format_address_warning(endpoints: str, remedy: str) -> str:
    """Return a warning if any of the comma-separated client URLs has an IP address, or otherwise an empty string.

    Without a ``remedy``, the addresses are those of members that do not belong to the stack.
    """
    if not any(is_ip_address(parse_host(url)) for url in endpoints.split(",")):
        return ""
    remedy = remedy or "They belong to members outside this stack"
    return f"ClientEndpoints has IP addresses, which change whenever a member is replaced. {remedy}"


def format_member_list(view: ClusterView) -> str:
    """Format the members one per line, like ``etcdctl member list`` in etcd 2."""
    return "\n".join(escape_text(_format_member_line(member, view)) for member in view.members)


def _format_member_line(member: Member, view: ClusterView) -> str:
    peers = ",".join(member.peer_urls)
    if not member.started:
        return f"{format_hex_id(member.id)}[unstarted]: peerURLs={peers}"
    is_leader = str(member == view.leader).lower()
    learner_suffix = " isLearner=true" if member.is_learner else ""
    clients = ",".join(member.client_urls)
    return (
        f"{format_hex_id(member.id)}: name={member.name} peerURLs={peers} clientURLs={clients}"
        f" isLeader={is_leader}{learner_suffix}"
    )
