"""Read the SSM parameter that a stack has as ``ImageId``, and recreate it if it has been deleted.

CloudFormation reads the parameter for every update, also for one that keeps ``ImageId``. Without it, the members work,
but the cluster cannot be resized, and no member can be replaced.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass

from etcd_resize.aws import format_tags
from etcd_resize.errors import REPAIR_COMMAND, REPLACE_ALL_COMMAND, Problem
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.errors import CommandError

IMAGE_ID = "ImageId"
PARAMETER_TAGS = {"etcd-resize": "image"}
"""The service role and the health check can read a parameter of the account only with this tag."""
CREATABLE_NAME_PATTERN = re.compile(r"(?!/?(aws|ssm))[\w./-]+", re.IGNORECASE)
"""AWS reserves these prefixes. A name with a colon selects a version, or a parameter of another account."""


@dataclass(frozen=True)
class DeletedParameter:
    """An image parameter that SSM reports as missing."""

    name: str
    image: str
    """The image that the parameter named at the stack's last update; empty if CloudFormation does not show it."""

    @property
    def can_be_recreated(self) -> bool:
        """Return whether the parameter's last value is known, and SSM allows the account to create its name."""
        return bool(self.image and CREATABLE_NAME_PATTERN.fullmatch(self.name))

    @property
    def problem(self) -> Problem:
        """Return a ``Problem`` that reports the deleted SSM parameter to the user.

        It suggests ``etcd-resize repair`` if the parameter can be recreated.
        """
        text = (
            f"the SSM parameter {self.name}, which is {IMAGE_ID}, does not exist, so CloudFormation can neither resize"
            " the cluster nor replace a member"
        )
        if self.can_be_recreated:
            return Problem(
                "missing", text, f"create it again with its last value, {self.image}", REPAIR_COMMAND
            )
        return Problem(
            "missing", text, f"choose another parameter, and run {REPLACE_ALL_COMMAND} {IMAGE_ID}=NAME"
        )


def find_deleted_image_parameter(account: Account, stack: Stack) -> DeletedParameter | None:
    """Detect whether the SSM parameter that holds the stack's AMI ID has been deleted, and return it if so.

    The stack's ``ImageId`` names that parameter. Return None if the parameter exists, or if SSM cannot be queried.
    """
    name = stack.parameters.image_parameter
    if not name or name.startswith("ami-"):  # A custom template may take the image ID directly.
        return None
    with denials.skip_on_error("check the image"):
        if account.client("ssm").get_parameters(Names=[name]).get("InvalidParameters"):
            return DeletedParameter(name, stack.resolved_parameters.get(IMAGE_ID, ""))
    return None


def fetch_next_image(account: Account, stack: Stack, requested: Mapping[str, str]) -> str:
    """Return the ID of the image that new members get after an update, or an empty string if it is unknown."""
    name = (stack.parameters | requested).image_parameter
    if not name:
        return ""

    with denials.skip_on_error("check the image"):
        for parameter in account.client("ssm").get_parameters(Names=[name]).get("Parameters", ()):
            return str(parameter["Value"])
    return ""


def recreate_parameter(account: Account, parameter: DeletedParameter) -> None:
    """Recreate the deleted SSM parameter with its last AMI ID. Raise ClientError if the parameter exists."""
    account.client("ssm").put_parameter(
        Name=parameter.name, Type="String", Value=parameter.image, Tags=format_tags(PARAMETER_TAGS)
    )


def require_image_parameter(account: Account, stack: Stack, requested: Mapping[str, str]) -> None:
    """Raise CommandError if ``ImageId`` names a deleted SSM parameter, unless the update changes ``ImageId``."""
    current = stack.parameters.get(IMAGE_ID)
    if requested.get(IMAGE_ID, current) == current and (
        deleted := find_deleted_image_parameter(account, stack)
    ):
        problem = deleted.problem
        command_hint = f". To do so, run {problem.command}" if problem.command else ""
        raise CommandError(f"{problem}{command_hint}", problem.kind, problem.command)
