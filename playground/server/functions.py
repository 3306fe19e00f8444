"""What a function can reach: the VPC, S3 and the internet. This depends on its subnets.

Environment variables tell the function's process, and ``playground/client/functions/sitecustomize.py`` applies them.
"""

from __future__ import annotations

import base64
import hashlib
import ipaddress
import os
from functools import cache

from playground.server import parts, ways
from playground.server.stack import Record

NOWHERE = "127.0.0.1:1"
"""Nothing listens at this address."""
TOKEN = base64.b64encode(hashlib.shake_128(b"session").digest(3072)).decode()
"""A session token of 4,096 characters, which gzip cannot shorten more than a real one."""
USUAL_TOKEN = 1200
"""Characters of the token that Lambda usually gives. Releases up to 0.5 cannot work with a much longer one."""
ROLE_PREFIX = 16
"""How many characters at the start of a token identify its role."""

_roles: dict[str, str] = {}
"""The ARN of the role of each token that was issued."""


def find_role(token: str) -> str | None:
    """Return the ARN of the role that a session token belongs to, or None if no function has received the token."""
    return _roles.get(token)


def issue_session_token(role: str, code: bytes, event: object = None) -> str:
    """Return the role's session token for an event. Functions and templates of earlier releases get the usual length.

    ``code``: the function's zip file, which has the names of its modules as plain text.
    """
    earlier = b"user_data_parts.py" not in code
    if isinstance(event, dict) and event.get("ResourceType") == "Custom::EtcdMember":
        earlier |= any(
            stack.get("StackId") == event.get("StackId")
            and "UserData1" not in stack["_template"]["Resources"]
            for stack in list(parts.stacks._data.values())
        )
    prefix = base64.b64encode(hashlib.sha256(role.encode()).digest()).decode()[:ROLE_PREFIX]
    token = prefix + TOKEN[ROLE_PREFIX : USUAL_TOKEN if earlier else None]
    _roles[token] = role
    return token


def variables(function: Record) -> dict[str, str]:
    """The environment variables for a function's process."""
    vpc = ipaddress.IPv4Network(parts.ec2._vpcs[parts.ec2._DEFAULT_VPC_ID]["CidrBlock"])
    first = next(vpc.subnets(new_prefix=24))  # the playground's own addresses
    subnets = (function.get("VpcConfig") or {}).get("SubnetIds")
    if not subnets:
        return {"OUT_OF_REACH": " ".join(map(str, vpc.address_exclude(first)))}
    environment, reached = {"IN_VPC": "yes"}, ways.of(subnets)
    here = os.environ["INTERNET_ON_LOOPBACK"]
    if not reached.internet:
        s3 = os.environ.get("AWS_ENDPOINT_URL_S3", f"https://{here}")
        environment |= {"AWS_ENDPOINT_URL": f"https://{NOWHERE}", "AWS_ENDPOINT_URL_S3": s3}
        environment["INTERNET_ON_LOOPBACK"] = NOWHERE
        environment |= _trusted()
    if not reached.s3:
        environment["OUT_OF_REACH"] = f"{here.partition(':')[0]}/32 {first}"
    return environment


@cache
def _trusted() -> dict[str, str]:
    """The variables that name the local AWS's certificate. It does not change while the playground runs."""
    environment: dict[str, str] = {}
    parts.trust_gateway(environment)
    return environment
