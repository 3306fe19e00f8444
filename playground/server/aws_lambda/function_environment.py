"""Build the environment of a Lambda function, which determines the networks that it can reach.

Whether a function reaches the VPC, S3 and the internet depends on its subnets. The restrictions are passed to its
process as environment variables, and ``playground/client/functions/sitecustomize.py`` enforces them.
"""

from __future__ import annotations

import base64
import hashlib
import ipaddress
import os
import tempfile
from functools import cache
from pathlib import Path

from playground.server import internals
from playground.server.ec2 import routing
from playground.server.iam import authorization
from playground.server.internals import Record

UNREACHABLE_ADDRESS = "127.0.0.1:1"
"""An address on which nothing listens."""
LONG_SESSION_TOKEN = base64.b64encode(hashlib.shake_128(b"session").digest(3072)).decode()
"""A session token of 4,096 characters that compresses no better than a real one."""
TYPICAL_TOKEN_LENGTH = 1200
"""The typical length of Lambda's session tokens. Releases up to 0.5 do not work with much longer tokens."""
SESSION_PREFIX_LENGTH = 16
"""How many characters at the start of a token identify its session."""


def issue_session_token(function: Record, code: bytes, event: object = None) -> str:
    """Return a fake session token for a Lambda function, and register the session of the function's role.

    The token has 4,096 characters. It is shorter if the function or the template of the event's stack belongs to
    release 0.5 or earlier. The function's release is detected from ``code``, its zip file, which contains the names
    of its modules as plain text.
    """
    is_legacy = b"user_data_parts.py" not in code
    if isinstance(event, dict) and event.get("ResourceType") == "Custom::EtcdMember":
        is_legacy |= any(
            stack.get("StackId") == event.get("StackId")
            and "UserData1" not in stack["_template"]["Resources"]
            for stack in list(internals.stacks._data.values())
        )
    session = authorization.Session(function["Role"].rpartition("/")[2], function["FunctionArn"])
    prefix = base64.b64encode(hashlib.sha256(repr(session).encode()).digest()).decode()[
        :SESSION_PREFIX_LENGTH
    ]
    token = prefix + LONG_SESSION_TOKEN[SESSION_PREFIX_LENGTH : TYPICAL_TOKEN_LENGTH if is_legacy else None]
    authorization.function_sessions[token] = session
    return token


def build_restriction_variables(function: Record, control_dir: Path) -> dict[str, str]:
    """Return the environment variables that restrict a function's network, and on request its sandbox."""
    variables = build_network_restriction_variables(function)
    if (control_dir / "lambda-sandbox").exists():
        variables["LAMBDA_SANDBOX"] = str(Path(tempfile.gettempdir(), "sandbox", function["FunctionName"]))
    return variables


def build_network_restriction_variables(function: Record) -> dict[str, str]:
    """Return the environment variables that restrict a function to the networks it could reach on AWS."""
    vpc = ipaddress.IPv4Network(internals.ec2._vpcs[internals.ec2._DEFAULT_VPC_ID]["CidrBlock"])
    playground_range = next(vpc.subnets(new_prefix=24))  # This range has the playground's own addresses.
    subnets = (function.get("VpcConfig") or {}).get("SubnetIds")
    if not subnets:
        return {"OUT_OF_REACH": " ".join(map(str, vpc.address_exclude(playground_range)))}
    environment, reachability = {"IN_VPC": "yes"}, routing.get_s3_and_internet_reachability(subnets)
    server_address = os.environ["INTERNET_ON_LOOPBACK"]
    if not reachability.internet:
        s3 = os.environ.get("AWS_ENDPOINT_URL_S3", f"https://{server_address}")
        environment |= {"AWS_ENDPOINT_URL": f"https://{UNREACHABLE_ADDRESS}", "AWS_ENDPOINT_URL_S3": s3}
        environment["INTERNET_ON_LOOPBACK"] = UNREACHABLE_ADDRESS
        environment |= _get_certificate_variables()
    if not reachability.s3:
        environment["OUT_OF_REACH"] = f"{server_address.partition(':')[0]}/32 {playground_range}"
    return environment


@cache
def _get_certificate_variables() -> dict[str, str]:
    """Return the environment variables that make a function trust the certificate of the local AWS.

    The result is cached, because the certificate does not change while the playground runs.
    """
    environment: dict[str, str] = {}
    internals.trust_gateway(environment)
    return environment
