"""Define the denial sweep. Only its first fault is listed, because that fault's calls determine the others."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from functools import partial

from playground.faults.denials import cases, scenario
from playground.faults.fault import Fault

GROUP = "denials"
RECORDING_FAULT = Fault(
    "denied nothing",
    GROUP,
    "a stack is created, grown, shrunk and deleted",
    "each call of a function becomes a fault of this group",
    size=0,
    next_size=0,
    run=scenario.record_calls_and_generate_cases,
    ends_deleted=True,
    alone=True,
)
FAULTS = (RECORDING_FAULT,)


def build_faults(names: Iterable[str]) -> list[Fault]:
    """Return a fault for each of these names that is the full name of a case."""
    return [
        replace(
            RECORDING_FAULT,
            name=case.name,
            cause=f"AWS denies {case.call.action}, and names the {case.policy_type}",
            after=f"the {case.phase} succeeds, or it fails with the cause and the advice leads out",
            run=partial(scenario.check_denial, case),
        )
        for case in map(cases.parse_case_name, names)
        if case
    ]
