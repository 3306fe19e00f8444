"""Derive the cases of the denial sweep from the calls that the functions have made. This module does no I/O."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from enum import StrEnum
from itertools import cycle
from typing import NamedTuple


class Phase(StrEnum):
    """An operation on a stack. The phases run in this order."""

    CREATION = "creation"
    GROWTH = "growth"
    SHRINK = "shrink"
    DELETION = "deletion"


class Call(NamedTuple):
    """An IAM action and its caller, which is named as in the control file ``denied``."""

    caller: str
    action: str


SERVICE_ROLE_CALLER = "CloudFormation"
POLICY_TYPE_BY_OWNER = {"role": "identity-based policy", "organisation": "service control policy"}
ADDITIONAL_CALLS = (
    # An earlier phase also makes these calls, but a deletion must handle their denial differently.
    (Phase.DELETION, Call("Provider", "ec2:ModifyInstanceAttribute")),
    (Phase.DELETION, Call("Provider", "lambda:InvokeFunction")),
    (Phase.DELETION, Call("Provider", "s3:GetObject")),
    (Phase.DELETION, Call("Inside", "s3:PutObject")),
    (Phase.DELETION, Call("Network", "route53:ListResourceRecordSets")),
    (Phase.CREATION, Call(SERVICE_ROLE_CALLER, "cloudwatch:PutMetricAlarm")),
    (Phase.GROWTH, Call(SERVICE_ROLE_CALLER, "ec2:RunInstances")),
    (Phase.DELETION, Call(SERVICE_ROLE_CALLER, "ec2:TerminateInstances")),
)
CASE_NAME_PATTERN = re.compile(
    rf"denied (\S+) to (\w+) in a ({'|'.join(Phase)}) by the ({'|'.join(POLICY_TYPE_BY_OWNER)})"
)


@dataclass(frozen=True)
class DenialCase:
    """The denial of one call during one phase, by a policy of the caller's role or of the organisation."""

    phase: Phase
    call: Call
    policy_owner: str

    @property
    def name(self) -> str:
        """Return the name of the case's fault."""
        return f"denied {self.call.action} to {self.call.caller} in a {self.phase} by the {self.policy_owner}"

    @property
    def policy_type(self) -> str:
        """Return the type of policy that AWS names in its message."""
        return POLICY_TYPE_BY_OWNER[self.policy_owner]


def parse_case_name(name: str) -> DenialCase | None:
    """Return the case that has this name, or None if the text is not the full name of a case."""
    if not (match := CASE_NAME_PATTERN.fullmatch(name)):
        return None
    action, caller, phase, policy_owner = match.groups()
    return DenialCase(Phase(phase), Call(caller, action), policy_owner)


def generate_cases(calls_by_phase: Mapping[Phase, Collection[Call]]) -> list[DenialCase]:
    """Return a case for each call in its first phase, and those of ``ADDITIONAL_CALLS``. The policies alternate."""
    first_phases: dict[Call, Phase] = {}
    for phase in Phase:
        for call in sorted(calls_by_phase[phase]):
            first_phases.setdefault(call, phase)
    targets = dict.fromkeys((*((phase, call) for call, phase in first_phases.items()), *ADDITIONAL_CALLS))
    owners = cycle(POLICY_TYPE_BY_OWNER)
    return [DenialCase(phase, call, next(owners)) for phase, call in targets]
