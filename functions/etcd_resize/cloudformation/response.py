"""The answer to CloudFormation: what fits into it, where it may go, and how it is sent.

Everybody who may invoke the function can send it an event, and the event says where to send the answer. An answer has a
reason, or even a member's UserData. So the event's origin is checked before any answer.

crhelper's own sender has no timeout, takes any HTTP status for a success, and never gives up. Then Lambda would end the
function at its timeout, and run it again with the same event a minute later. By then, CloudFormation may have deleted
the resource of that event. The URL is presigned, so it is never logged.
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

from etcd_resize.errors import InvalidRequest, quoted
from etcd_resize.model.membership import ClusterView, Member, client_url, hex_id
from etcd_resize.model.records import State

LOCAL = "ANSWERS_ON_LOOPBACK"
"""This variable is set where CloudFormation is a program on the same machine. Then answers go only there."""
_SUFFIXES = {
    "aws": "amazonaws.com",
    "aws-cn": "amazonaws.com.cn",
    "aws-eusc": "amazonaws.eu",
    "aws-iso": "c2s.ic.gov",
    "aws-iso-b": "sc2s.sgov.gov",
    "aws-iso-e": "cloud.adc-e.uk",
    "aws-iso-f": "csp.hci.ic.gov",
    "aws-us-gov": "amazonaws.com",
}
"""What the names of S3's hosts end in, by partition (botocore's ``endpoints.json``)."""
_LOOPBACK = re.compile(r"127(\.[0-9]{1,3}){3}(:[0-9]{1,5})?")
_clip = partial(quoted, limit=80)
_GLOBAL_REGION = "us-east-1"
"""The one region whose buckets are also reached without its name."""


def check(event: object, function: str, *, local: bool = False) -> None:
    """Raise InvalidRequest unless the event comes from a stack of this function's account and region.

    ``function``: the ARN by which the function was invoked. A version or an alias at its end is ignored. ``local``:
    answers may go only to the loopback interface. An error message shows only the host of the URL: with the rest, which
    has a signature, anybody could answer.
    """
    _, partition, _, region, account, *_ = named = function.split(":")[:7]
    own = ":".join(named)
    fields: Mapping[object, object] = event if isinstance(event, Mapping) else {}
    properties = fields.get("ResourceProperties")
    token = properties.get("ServiceToken") if isinstance(properties, Mapping) else None
    if token != own:
        raise InvalidRequest(
            f"not answered: the event's ServiceToken {_clip(token)} must be this function, {own}"
        )
    place = f"arn:{partition}:cloudformation:{region}:{account}:stack/"
    stack = fields.get("StackId")
    if not isinstance(stack, str) or not re.fullmatch(
        re.escape(place) + r"[A-Za-z0-9-]{1,128}/[0-9a-f-]{36}", stack
    ):
        raise InvalidRequest(f"not answered: the event's StackId {_clip(stack)} must start with {place}")
    url = _split(fields.get("ResponseURL"))
    if not (_LOOPBACK.fullmatch(url.netloc) if local else url.netloc in _buckets(partition, region)):
        expected = "a loopback address" if local else f"that of CloudFormation's bucket in {region}"
        raise InvalidRequest(
            f"not answered: the host of the event's ResponseURL, {_clip(url.netloc)}, must be {expected}"
        )


def _split(url: object) -> SplitResult:
    """The parts of an HTTPS URL; empty ones for anything else, and for what Python's own parts would differ on."""
    if not isinstance(url, str) or not url.startswith("https://") or not re.fullmatch(r"[!-~]+", url):
        return SplitResult("", "", "", "", "")
    try:
        return urlsplit(url)
    except ValueError:
        return SplitResult("", "", "", "", "")


def _buckets(partition: str, region: str) -> Iterator[str]:
    """The hosts of the bucket that CloudFormation reads answers from, in the forms that events were seen with.

    https://docs.aws.amazon.com/AWSCloudFormation/latest/UserGuide/vpc-interface-endpoints.html names the bucket.
    """
    suffix = _SUFFIXES.get(partition)
    if suffix is None:
        return
    bucket = f"cloudformation-custom-resource-response-{region.replace('-', '')}"
    yield f"{bucket}.s3.{region}.{suffix}"
    yield f"{bucket}.s3-{region}.{suffix}"
    if region == _GLOBAL_REGION:
        yield f"{bucket}.s3.{suffix}"


TRY_SECONDS = 5.0
"""How long one try may wait for S3."""
LEAST_SECONDS = 0.3
"""The least time for a try. Half a second before Lambda's timeout, crhelper answers that the event has failed."""
SPARE_SECONDS = 1.0
"""Kept of Lambda's time, so that the function ends by itself."""
REFUSALS = 5
"""How many refusals of S3 end the tries."""
LONGEST_PAUSE = 30.0

logger = logging.getLogger(__name__)


def send(
    url: str,
    answer: Mapping[str, object],
    remaining: Callable[[], float],
    sleep: Callable[[float], object] = time.sleep,
) -> bool:
    """PUT the answer to the presigned ``url``; whether S3 has accepted it. Never raises.

    ``remaining``: seconds until Lambda's timeout. If S3 refuses, there are ``REFUSALS`` tries. If it does not answer,
    there are tries until the time is up.

    With a control character in a reason, nobody could list the stack's events any more
    (https://github.com/aws-cloudformation/cloudformation-coverage-roadmap/issues/1601).
    """
    reason = "".join(char if char.isprintable() else " " for char in str(answer.get("Reason", "")))
    body = json.dumps({**answer, "Reason": reason}).encode()
    while len(body) > ANSWER_LIMIT and reason:  # JSON writes up to twelve bytes for a character
        reason = reason[: len(reason) * 3 // 4]
        body = json.dumps({**answer, "Reason": reason}).encode()
    pause, refusals, tries = 1.0, 0, 0
    while True:
        tries += 1
        try:
            status, problem = _put(url, body, _patience(remaining)), ""
        except (OSError, HTTPException, ValueError) as error:
            status, problem = 0, _brief(error)
        if 200 <= status < 300:  # noqa: PLR2004 — HTTP's own
            logger.info("CloudFormation was told: %s", answer.get("Status"))
            return True
        refusals += bool(status)
        problem = problem or f"HTTP status {status}"
        if refusals >= REFUSALS or remaining() - SPARE_SECONDS <= pause:
            logger.error(
                "CloudFormation did not get the answer: %s (%d tries). It waits for %s of %s until ServiceTimeout.",
                problem,
                tries,
                answer.get("Status"),
                answer.get("LogicalResourceId"),
            )
            return False
        logger.warning("CloudFormation did not get the answer yet: %s", problem)
        sleep(pause)
        pause = min(2 * pause, LONGEST_PAUSE)


def reply(
    event: Mapping[str, Any],
    context: Any,
    physical: str,
    reason: str,
    data: Mapping[str, str],
    *,
    failed: bool,
) -> None:
    """Send the answer to an event without crhelper, for a function that has no packages."""
    answer = {name: event[name] for name in ("StackId", "RequestId", "LogicalResourceId")}
    answer |= {"Status": "FAILED" if failed else "SUCCESS", "Reason": reason, "PhysicalResourceId": physical}
    send(
        event["ResponseURL"], {**answer, "Data": data}, lambda: context.get_remaining_time_in_millis() / 1000
    )


def _patience(remaining: Callable[[], float]) -> float:
    return max(LEAST_SECONDS, min(TRY_SECONDS, remaining() - SPARE_SECONDS))


def _put(url: str, body: bytes, timeout: float) -> int:
    """The HTTP status of one try. ``timeout`` in seconds bounds each wait: connecting, sending, reading."""
    parts = urlsplit(url)
    connection = HTTPSConnection(parts.netloc, timeout=timeout, context=_trusting())
    try:
        # the signature covers an empty content type
        connection.request("PUT", f"{parts.path}?{parts.query}", body, {"Content-Type": ""})
        return connection.getresponse().status
    finally:
        connection.close()


@cache
def _trusting() -> ssl.SSLContext:
    """The system's certificate authorities. To read them takes longer than to send the answer, so it is done once."""
    return ssl.create_default_context()


def _brief(error: Exception) -> str:
    """What happened, without the URL, which some errors of http.client have."""
    if isinstance(error, TimeoutError):
        return "no answer in time"
    return (error.strerror if isinstance(error, OSError) else None) or type(error).__name__


ANSWER_LIMIT = 4096
_ENVELOPE = {"Status": "SUCCESS", "Reason": "", "NoEcho": False, "RequestId": "0" * 36}
_SPARE = 64
"""Bytes that stay free, for a field that a later version of crhelper may add."""
_LEAST = 80
"""Characters that stay of an attribute that is cut."""


def room(physical_id: str, stack_id: str, logical_id: str, data: Mapping[str, str]) -> int:
    """Bytes that are left in an answer which carries ``data``."""
    body = {
        **_ENVELOPE,
        "PhysicalResourceId": physical_id,
        "StackId": stack_id,
        "LogicalResourceId": logical_id,
        "Data": dict(data),
    }
    return ANSWER_LIMIT - _SPARE - len(json.dumps(body))


def fitted(data: Mapping[str, str], room_beside: Callable[[Mapping[str, str]], int]) -> dict[str, str]:
    """``data``, with the ends cut off those attributes that only people read, as far as the answer needs it."""
    cut = dict(data)
    for name in ("Warnings", "Outdated", "MemberList"):
        while (missing := -room_beside(cut)) > 0 and len(cut.get(name, "")) > _LEAST:
            kept = max(len(cut[name]) - missing, _LEAST)
            cut[name] = f"{cut[name][: kept - 3]}..."
    return cut


def attributes(view: ClusterView) -> dict[str, str]:
    """What ``Cluster`` answers of the cluster itself."""
    return {
        "Endpoints": ",".join(url for member in view.voters for url in member.client_urls),
        "InitialCluster": ",".join(
            f"{member.name}={url}" for member in view.voters for url in member.peer_urls
        ),
        "Version": view.version,
        "MemberList": member_list(view),
    }


def outdated(state: State, attributes: Mapping[str, str]) -> str:
    """The members whose instances have other settings than ``attributes``, and which settings; ``none`` for none."""
    behind = []
    for managed in state.members:
        made_with = managed.made_with
        other = [name for name, value in attributes.items() if made_with.get(name, value) != value]
        if other:
            behind.append(f"{managed.name} ({', '.join(other)})")
    return "; ".join(behind) or "none"


def by_name(state: State, domain: str) -> str:
    """The members' client URLs with names in DNS, so that clients are configured only once.

    A client gets each member's name, so that it can try another one. A single member gets the name of the cluster,
    which later leads to all members. Members of other stacks have only addresses.
    """
    members = {managed.identity.client_url: managed.identity for managed in state.members}
    urls = dict(state.answer).get("Endpoints", "").split(",")

    def named(url: str) -> str:
        if url not in members:
            return url
        own, cluster = members[url].names(domain)
        return client_url(cluster if len(urls) == 1 else own, tls=members[url].tls)

    return ",".join(sorted(map(named, urls)))  # the same text after a replacement


def member_list(view: ClusterView) -> str:
    """The members as ``etcdctl member list`` of etcd 2 wrote them, one a line."""
    return "\n".join(_member_line(member, view) for member in view.members)


def _member_line(member: Member, view: ClusterView) -> str:
    peers = ",".join(member.peer_urls)
    if not member.started:
        return f"{hex_id(member.id)}[unstarted]: peerURLs={peers}"
    leads = str(member == view.leader).lower()
    learns = " isLearner=true" if member.is_learner else ""
    clients = ",".join(member.client_urls)
    return f"{hex_id(member.id)}: name={member.name} peerURLs={peers} clientURLs={clients} isLeader={leads}{learns}"
