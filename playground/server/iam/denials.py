"""Word a denial as AWS does, and find the denials that a test has injected with the control file ``denied``.

See https://docs.aws.amazon.com/IAM/latest/UserGuide/troubleshoot_access-denied.html.
"""

from __future__ import annotations

import base64
import hashlib
import re
from collections.abc import Mapping
from pathlib import Path

from playground.server.control_files import read_if_exists

IDENTITY_POLICY, BOUNDARY_POLICY = "identity-based policy", "permissions boundary"
SERVICE_ROLE_CALLER = "CloudFormation"
FUNCTION_ROLE_PATTERN = re.compile(r"(?P<stack>.+?)(-Watch-\w+)?-(?P<caller>\w+)Role-\w+")
ENCODED_EC2_MESSAGE = base64.urlsafe_b64encode(hashlib.shake_128().digest(690)).decode()
"""A stand-in for the long text that only ``sts:DecodeAuthorizationMessage`` can read."""

_control_dirs: list[Path] = []


def install_injected_denials(control_dir: Path) -> None:
    """Make the local AWS obey the files ``<stack>/denied`` in this folder."""
    _control_dirs.append(control_dir)


def read_injected_denials(stack: str, caller: str) -> dict[str, str]:
    """Return the explanation for each action that the stack's control file denies to a function or the service role."""
    lines = [
        line.split(maxsplit=2)
        for folder in _control_dirs
        for line in read_if_exists(folder / stack / "denied").splitlines()
    ]
    return {
        action: _explain_denial(action, policy_type, is_explicit=policy_type != IDENTITY_POLICY)
        for denied_caller, action, policy_type in lines
        if denied_caller == caller
    }


def read_demanded_actions(stack: str, resource_type: str) -> list[str]:
    """Return the further actions that the stack's control file ``demanded`` makes a resource's handlers need."""
    lines = [
        line for folder in _control_dirs for line in read_if_exists(folder / stack / "demanded").splitlines()
    ]
    return [action for demanding_type, action in map(str.split, lines) if demanding_type == resource_type]


def read_injected_denials_of_role(role_name: str) -> dict[str, str]:
    """Return the injected denials of the function that has this role. Other roles have none."""
    match = FUNCTION_ROLE_PATTERN.fullmatch(role_name)
    return read_injected_denials(match["stack"], match["caller"]) if match else {}


def explain_decisions(action: str, decisions: Mapping[str, str]) -> str:
    """Explain the first denial among the decisions of each type of policy, or return an empty string if all allow."""
    for policy_type, decision in decisions.items():
        if decision != "Allow":
            return _explain_denial(action, policy_type, is_explicit=decision == "Deny")
    return ""


def _explain_denial(action: str, policy_type: str, *, is_explicit: bool) -> str:
    """Return the end of IAM's error message, which names the type of the policy that denies an action."""
    if not is_explicit:
        return f"because no {policy_type} allows the {action} action"
    article = "an" if policy_type == IDENTITY_POLICY else "a"
    return f"with an explicit deny in {article} {policy_type}"


def format_denial(principal: str, action: str, resource: str, explanation: str) -> str:
    """Return the error message of the action's service.

    S3 quotes the resource. EC2 adds an introduction, and an encoded text if the action applies to a resource.
    """
    service = action.partition(":")[0]
    target = f' on resource: "{resource}"' if service == "s3" else f" on resource: {resource}"
    refusal = f"User: {principal} is not authorized to perform: {action}"
    if service != "ec2":
        return f"{refusal}{target} {explanation}"
    refusal = f"You are not authorized to perform this operation. {refusal}"
    if resource == "*":
        return f"{refusal} {explanation}"
    return f"{refusal}{target} {explanation}. Encoded authorization failure message: {ENCODED_EC2_MESSAGE}"
