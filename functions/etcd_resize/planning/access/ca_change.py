"""Decide whether a change of the parameter TlsAuthorities is safe.

The functions and the command's preview share these checks. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass

from etcd_resize.errors import Refused
from etcd_resize.model.certificates.client_registry import ClientRegistry
from etcd_resize.planning.access.clients import get_certificate_state


@dataclass(frozen=True)
class CaHistory:
    """The numbers of the CAs that a stack has."""

    trusted: Sequence[int]
    """The CAs that the stack trusts. The first one signs."""
    used: Collection[int]
    """All CAs that the stack has created or inherited, including those that it no longer trusts. It is empty if they
    are unknown."""
    trusted_by_members: Sequence[int] = ()
    """The CAs of the last step that all members have finished, if they are known."""
    signers: Collection[int] = ()
    """The CAs that may have signed certificates at some time."""

    def is_retired(self, number: int) -> bool:
        """Return whether the members have dropped a CA that has signed, or that a newer one has replaced.

        The rollback of a first step drops a newer CA that has signed nothing, so that step can be retried.
        """
        # A state that is new, or was rebuilt, has a default instead of the members' CAs.
        is_previous_step = self.trusted[0] in self.trusted_by_members
        in_use = (*self.trusted, *self.trusted_by_members) if is_previous_step else self.trusted

        return number not in in_use and (number in self.signers or number < min(in_use))

    @property
    def next_unused(self) -> int:
        """Return the number for a new CA."""
        return max((*self.trusted, *self.used)) + 1


def check_ca_change(
    history: CaHistory, requested: Sequence[int], clients: ClientRegistry, now: float
) -> None:
    """Raise Refused if an update would trust a retired CA, skip a step, or lock out an application.

    Never call this for a rollback. The order of the checks keeps each remedy from leading to an earlier refusal.
    """
    _check_no_ca_is_retired(history, requested)
    check_is_single_step(history.trusted, requested)
    _check_no_client_is_locked_out(history.trusted, requested, clients, now)


def check_is_single_step(trusted: Sequence[int], requested: Sequence[int]) -> None:
    """Raise Refused if the members would not trust each other during a change. The remedy lists the next steps."""
    if requested[0] in trusted and trusted[0] in requested:
        return

    old = trusted[0]
    new = requested[0] if requested[0] not in trusted else next(iter(set(requested) - {old}), 0)
    current = _format_numbers(trusted)
    steps = [numbers for numbers in (f"{old},{new}", f"{new},{old}", str(new)) if numbers != current]
    raise Refused(
        f"TlsAuthorities cannot go from {current} to {_format_numbers(requested)} at once",
        f"deploy {steps[0]} first, then {steps[1]}",
    )


def _check_no_ca_is_retired(history: CaHistory, requested: Sequence[int]) -> None:
    """Raise Refused if the members would trust a CA that another one has replaced, maybe because of a leak."""
    if retired := [number for number in requested if history.is_retired(number)]:
        new_number = (
            f"the next unused number, {history.next_unused}"
            if history.used
            else "a number that was never used"
        )
        raise Refused(
            f"the certificate authority {min(retired)} is retired, and is never trusted again",
            f"set TlsAuthorities={_format_numbers(history.trusted)}. For a new authority, use {new_number}",
        )


def _check_no_client_is_locked_out(
    trusted: Sequence[int], requested: Sequence[int], clients: ClientRegistry, now: float
) -> None:
    """Raise Refused if the change would make the newest certificate of an application invalid."""
    names = [
        issued.name
        for issued in clients.newest_certificates
        if get_certificate_state(issued, trusted, now) == "valid"
        and get_certificate_state(issued, requested, now) != "valid"
    ]
    if names:
        commands = ", ".join(f"etcd-resize client renew {name}" for name in names)
        raise Refused(
            f"TlsAuthorities={_format_numbers(requested)} would lock out {', '.join(names)}",
            f"run {commands}, and install the new files first",
        )


def _format_numbers(numbers: Sequence[int]) -> str:
    return ",".join(map(str, numbers))
