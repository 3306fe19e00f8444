"""Decide which members a stack update replaces.

The nested stack of each member has a replacement marker, ``blue`` or ``green``, and replaces the member when the
marker changes. Users request a replacement by changing ``Members`` or ``Replace1`` to ``Replace7``. The stack
requests one by setting a new ``AutomaticReplacement``. Because these are separate parameters, a deployment with the
values from a user's parameter file does not undo an automatic replacement. The markers of members that lack a changed
value are flipped by the rule in ``member_changes``.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace

from etcd_resize.model.replacement import (
    AUTOMATIC_REPLACEMENT_PARAMETER,
    MEMBER_NUMBERS,
    OPPOSITE_MARKER,
    AutomaticReplacement,
    ReplacementMarkers,
)


def compute_next_markers(
    previous: ReplacementMarkers, parameters: tuple[str, ...], automatic: AutomaticReplacement
) -> ReplacementMarkers:
    """Compute the members' blue/green markers after a stack update. Flipping a marker replaces the member.

    A member's marker is flipped if its entry in ``parameters`` has changed, or if ``automatic`` includes the
    member. ``automatic`` counts only if its sequence number is higher than that of all earlier automatic
    replacements.
    """
    replaced = {
        number for number in MEMBER_NUMBERS if parameters[number - 1] != previous.parameter_values[number - 1]
    }
    if automatic.number > previous.last_automatic_number:
        replaced |= set(automatic.members or MEMBER_NUMBERS)

    last_number = max(previous.last_automatic_number, automatic.number)
    return flip_markers(ReplacementMarkers(previous.current, parameters, last_number), replaced)


def flip_markers(markers: ReplacementMarkers, numbers: Collection[int]) -> ReplacementMarkers:
    """Return the markers that replace the members with these numbers."""
    current = tuple(
        OPPOSITE_MARKER[marker] if number in numbers else marker
        for number, marker in enumerate(markers.current, 1)
    )
    return replace(markers, current=current)


def build_replacement_parameter(
    parameters: Mapping[str, str], markers: ReplacementMarkers, members: Iterable[int] = ()
) -> dict[str, str]:
    """Build a new value for the stack parameter ``AutomaticReplacement``, which triggers a replacement.

    Return a mapping from the parameter's name to the value. ``members`` contains the numbers of the members to
    replace, or is empty to replace all members.

    ``parameters`` and ``markers`` are the stack's current values. Both are needed because the markers have the
    higher sequence number after a rollback, or after a deployment with old parameters.
    """
    last_number = AutomaticReplacement.parse(parameters.get(AUTOMATIC_REPLACEMENT_PARAMETER, "")).number
    return {
        AUTOMATIC_REPLACEMENT_PARAMETER: str(
            AutomaticReplacement(max(last_number, markers.last_automatic_number) + 1, tuple(members))
        )
    }


def compute_initial_markers(
    parameters: tuple[str, ...], automatic: AutomaticReplacement, existing: Mapping[int, str]
) -> ReplacementMarkers:
    """Compute the members' blue/green replacement markers for a stack that has not stored any yet.

    ``existing`` maps the number of each existing member to its marker. These members keep their markers, so that
    none of them is replaced. The other members get the markers that releases before 0.5 derived from the
    parameters.
    """
    current = tuple(
        existing.get(number, "blue" if len(set(values.split())) == 1 else "green")
        for number, values in enumerate(parameters, 1)
    )
    return ReplacementMarkers(current, parameters, automatic.number)


def roll_back_markers(latest: ReplacementMarkers, previous: ReplacementMarkers) -> ReplacementMarkers:
    """Return the members' blue/green replacement markers from before a stack update that is rolled back.

    The highest sequence number is kept, so that the update's automatic replacement is not treated as new again.
    """
    return ReplacementMarkers(
        previous.current,
        previous.parameter_values,
        max(latest.last_automatic_number, previous.last_automatic_number),
    )


def format_replace_one_output(parameters: tuple[str, ...], size: int) -> str:
    """Format the stack output ``ReplaceOne``, such as ``Replace1=green Replace2=green``.

    Each entry is the parameter assignment with which a user can replace one member.
    """
    flipped = (OPPOSITE_MARKER[values.split()[1]] for values in parameters[:size])
    return " ".join(f"Replace{number}={marker}" for number, marker in enumerate(flipped, 1))


def format_replace_all_output(parameters: tuple[str, ...], size: int) -> str:
    """Format the stack output ``ReplaceAll``, such as ``Members=green``.

    The output is the parameter assignment with which a user can replace all members.
    """
    flipped = [OPPOSITE_MARKER[values.split()[0]] for values in parameters]
    return "Members=" + (flipped[0] if len(set(flipped[:size])) == 1 else ",".join(flipped))
