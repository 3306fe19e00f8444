"""Test how the denial sweep derives and selects its cases. test_main.py runs one of them."""

from __future__ import annotations

from playground.faults import registry
from playground.faults.denials.cases import ADDITIONAL_CALLS, Call, Phase, generate_cases, parse_case_name

READ, UPLOAD = Call("Provider", "s3:GetObject"), Call("Inside", "s3:PutObject")
CASES = generate_cases(
    {
        Phase.CREATION: {READ},
        Phase.GROWTH: {READ, Call("Network", READ.action)},
        Phase.SHRINK: {READ, UPLOAD},
        Phase.DELETION: {READ, UPLOAD},
    }
)
NAMES = [case.name for case in CASES]


def test_each_call_is_denied_in_its_first_phase_by_alternating_policies() -> None:
    assert NAMES[: -len(ADDITIONAL_CALLS)] == [
        "denied s3:GetObject to Provider in a creation by the role",
        "denied s3:GetObject to Network in a growth by the organisation",
        "denied s3:PutObject to Inside in a shrink by the role",
    ]


def test_name_identifies_its_case() -> None:
    assert [*map(parse_case_name, NAMES)] == CASES


def test_full_name_selects_a_case_without_the_recording_and_only_once() -> None:
    assert [fault.name for fault in registry.select_faults(NAMES[:1])] == NAMES[:1]
    assert [fault.name for fault in registry.select_generated_faults(NAMES, ["denials", NAMES[0]])] == NAMES[
        1:
    ]
    assert not registry.select_generated_faults(NAMES, ["denied nothing"])
