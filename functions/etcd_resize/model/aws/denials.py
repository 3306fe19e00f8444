"""Build the remedy for a call that AWS has denied.

Every denial has the same remedy. A hint adds a cause for which AWS's message is evidence, or a parameter that avoids
the call.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass

from etcd_resize.errors import DENIAL_REMEDY, Problem

_ENCODED_MESSAGE_PATTERN = re.compile(r"\.? ?Encoded authorization failure message: ?[\w+/=-]*")
_LIFT_PROTECTION_PATTERN = re.compile(
    r" ?Modify its '?disableApi\w+'? instance attribute(?: and try again)?\.?"
)


@dataclass(frozen=True)
class DenialHint:
    """A sentence that follows the remedy if AWS's message matches the regular expression ``evidence``."""

    evidence: str
    advice: str
    command: str = ""
    """The command that ``etcd-resize status`` suggests next."""


WITHOUT_PROTECTION = DenialHint(
    "",
    "If no instance is protected yet, ProtectMachines=false avoids this call, but then EC2 does not keep a voter from"
    " being stopped or terminated",
)
WITHOUT_TLS = DenialHint(
    # Only an organization's policy justifies less encryption, because a grant ends any other denial.
    r"\bkms:(?:CreateKey|Decrypt|EnableKeyRotation|GenerateDataKey|PutKeyPolicy|TagResource)\b"
    r".*(?:service|resource) control policy",
    "In a new stack, Tls=off needs no KMS key together with SnapshotKeyArn=off, but then the bucket's readers can read"
    " the data, and etcd neither encrypts its connections nor checks certificates, which you cannot change later",
)
WITHOUT_DNS = DenialHint(
    r"\broute53:",
    "In a new stack, Domain=off avoids Route 53, but then clients need IP addresses, which change with each"
    " replacement",
)
WITHOUT_ENDPOINT = DenialHint(
    r"\bec2:\w+VpcEndpoint|:vpc-endpoint/",
    "An empty RouteTableIds avoids this call, but then the subnets need their own route to S3",
)
OUTDATED_BOUNDARY = DenialHint(
    "no permissions boundary allows",
    "If the boundary comes with the service role, it may be outdated, so first run etcd-resize role",
)
DOMAIN_OUTSIDE_PREFIX = DenialHint(
    "no permissions boundary allows the route53:ChangeResourceRecordSets",
    "With a prefix role, Domain must be among its Domains",
)
# S3 names no policy to a caller from another organization, and blames s3:ListBucket for a missing object.
USERS_OBJECT = DenialHint(
    r"^(?!.* policy|.* boundary)|s3:ListBucket",
    "S3 also gives this response if the object does not exist, or if the policy of its bucket allows no access",
)
COMMON_HINTS = (OUTDATED_BOUNDARY, DOMAIN_OUTSIDE_PREFIX, WITHOUT_DNS, WITHOUT_ENDPOINT)
"""The hints that hold wherever a function has made the call."""


def sanitize_aws_message(message: str) -> str:
    """Remove the parts of an error message of AWS that must not be passed on to the user.

    EC2 appends a long token to a denial, which only an administrator can decode. It also advises lifting the
    protection of an instance, although that instance may be a voter with the only current data.
    """
    return _LIFT_PROTECTION_PATTERN.sub("", _ENCODED_MESSAGE_PATTERN.sub("", message))


def select_hints(message: str, hints: Iterable[DenialHint]) -> list[DenialHint]:
    """Return the hints for which a message of AWS is evidence."""
    return [hint for hint in hints if re.search(hint.evidence, message)]


def build_denial(text: str, message: str, hints: Iterable[DenialHint] = ()) -> Problem:
    """Return the problem with this ``text``, for a call that AWS has denied with ``message``."""
    selected = select_hints(message, (*hints, *COMMON_HINTS))
    remedy = ". ".join((DENIAL_REMEDY, *(hint.advice for hint in selected)))
    return Problem("denied", text, remedy, next((hint.command for hint in selected if hint.command), ""))
