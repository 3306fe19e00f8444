"""Refuse the tags that only AWS may set."""

from __future__ import annotations

import re
from collections.abc import Iterable

from playground.server.ec2.protocol import Action, Ec2Error, Parameters, Response


def check_no_reserved_tags(keys: Iterable[str]) -> None:
    """Raise Ec2Error if one of a user's tag keys has the prefix ``aws:``, which only AWS may set or remove."""
    if any(key.lower().startswith("aws:") for key in keys):
        raise Ec2Error("InvalidParameterValue", "Tag keys starting with 'aws:' are reserved for internal use")


def refuse_reserved_tags(original_action: Action, parameters: Parameters) -> Response:
    """Pass a request on to ``original_action``, unless it sets or removes a reserved tag."""
    check_no_reserved_tags(
        values[0] for name, values in parameters.items() if re.search(r"\bTag\.\d+\.Key$", name)
    )
    return original_action(parameters)
