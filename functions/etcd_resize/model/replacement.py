"""Define the requests to replace members, and the stored records from which automatic replacements are planned."""

from __future__ import annotations

from dataclasses import dataclass

from etcd_resize.model.formats.serialization import json_keys

MEMBER_NUMBERS = range(1, 8)
"""The numbers that the members of a stack can have."""
OPPOSITE_MARKER = {"blue": "green", "green": "blue"}
"""The two replacement markers. A member and its replacement have opposite ones."""
AUTOMATIC_REPLACEMENT_PARAMETER = "AutomaticReplacement"
"""The stack parameter that the stack itself and ``etcd-resize`` change in order to replace members."""
REPLACEMENT_MARKER_PARAMETERS = {
    "Members",
    AUTOMATIC_REPLACEMENT_PARAMETER,
    *(f"Replace{number}" for number in MEMBER_NUMBERS),
}
"""All stack parameters whose only purpose is to replace members."""
_ALL_MEMBERS = "all"


@json_keys(parameter_values="asked", last_automatic_number="automatic")
@dataclass(frozen=True)
class ReplacementMarkers:
    """The replacement markers of members 1 to 7. The fields are empty if the markers are unknown.

    Only the replacement planner computes new markers.
    """

    current: tuple[str, ...] = ()
    """The marker of each member, ``blue`` or ``green``. Changing a marker replaces the member."""
    parameter_values: tuple[str, ...] = ()
    """For each member, the values that the parameters ``Members`` and ``Replace<number>`` had when ``current`` was
    computed."""
    last_automatic_number: int = 0
    """The sequence number of the last ``AutomaticReplacement``."""


NO_MARKERS = ReplacementMarkers()


@dataclass(frozen=True)
class AutomaticReplacement:
    """A request by the stack or by ``etcd-resize`` to replace members."""

    number: int = 0
    """The sequence number, which is higher than that of every earlier replacement."""
    members: tuple[int, ...] = ()
    """The numbers of the members to replace. An empty tuple means all members."""

    @classmethod
    def parse(cls, text: str) -> AutomaticReplacement:
        """Parse a value of the stack parameter ``AutomaticReplacement``, such as ``4-1,3`` or ``5-all``.

        The sequence number comes before the hyphen, and the numbers of the members follow it. An empty string
        requests no replacement.
        """
        number, _, members = text.partition("-")
        return cls(
            int(number or 0), () if members in {"", _ALL_MEMBERS} else tuple(map(int, members.split(",")))
        )

    def __str__(self) -> str:
        return f"{self.number}-{','.join(map(str, self.members)) or _ALL_MEMBERS}"


@json_keys(started_at="since", restart_attempted="revived")
@dataclass(frozen=True)
class Outage:
    """The outage of one unhealthy member of this stack."""

    instance: str
    started_at: float
    """The start of the outage, in seconds since the epoch."""
    restart_attempted: bool = False
    """Whether the instance has been started or rebooted during this outage. That is attempted only once."""
    no_capacity_at: float = 0.0
    """The time at which EC2 had no capacity for the last start, in seconds since the epoch, or 0. Such a start is
    repeated."""
    restarted_at: float = 0.0
    """The time of the start or the reboot, in seconds since the epoch, or 0."""
    seen_starting_at: float = 0.0
    """The last time at which the member was still starting, in seconds since the epoch, or 0."""
    would_lose_data: bool = False
    """Whether the agent's last answer has shown that a restart would lose the member's data."""
    seen_cut_off_at: float = 0.0
    """The last time at which the member answered, but could not reach its peers, in seconds since the epoch, or 0."""
    seen_overloaded_at: float = 0.0
    """The last time at which the member answered, but its clients overloaded it, in seconds since the epoch, or 0."""


@dataclass(frozen=True)
class AutomaticRestart:
    """A start or a reboot with which the health function has tried to bring a dead member back."""

    member: str
    """The member's name."""
    instance: str
    requested_at: float
    """The time of the request to EC2, in seconds since the epoch."""
    was_stopped: bool = False
    """Whether the instance was started. Otherwise, it was rebooted."""


@dataclass(frozen=True)
class SelfUpdate:
    """An attempt of the stack to update itself, in order to replace a dead member or all outdated ones."""

    replacement: str
    """The value that the update gives the parameter ``AutomaticReplacement``."""
    requested_at: float
    """The time of the request to CloudFormation, in seconds since the epoch."""


@json_keys(observed_at="seen")
@dataclass(frozen=True)
class Outages:
    """All outages at the time of the last observation, and what the stack has recently done by itself."""

    members: tuple[Outage, ...] = ()
    observed_at: float = 0.0
    """The time of the last observation, in seconds since the epoch."""
    restarts: tuple[AutomaticRestart, ...] = ()
    """The automatic restarts, oldest first. They outlast their outages."""
    self_update: SelfUpdate | None = None
    """The stack's last own update, until that or a later update is known to have succeeded."""


@json_keys(started_at="at", failed_images="failed")
@dataclass(frozen=True)
class RefreshRecord:
    """The last refresh, in which the stack replaced all its members automatically. It is empty before the first."""

    image: str = ""
    """The image that the new members were supposed to get."""
    started_at: float = 0.0
    """The start of the refresh, in seconds since the epoch."""
    instances: tuple[str, ...] = ()
    """The instances that were supposed to be replaced."""
    failed_images: tuple[str, ...] = ()
    """The images of earlier refreshes that did not replace all members."""
    release: str = ""
    """The etcd release that the new members were supposed to get, or empty if the settings pin the release."""
