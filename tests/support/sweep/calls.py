"""Identify an outside call, so that the repetitions of a polling call count as one."""

from __future__ import annotations

import inspect
import re
import traceback
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from etcd_resize.model.identity import DesiredMember, Identity
from etcd_resize.model.membership import Member
from tests.support.account.fake_account import FakeAccount

PROMPT_PREFIX = "late-answer."
"""The operation of a question begins with this, and ends with the name of a change of the world."""
FOLLOW_UP_PREFIX = "follow-up."
"""The operation that stands for what the user does after a refusal begins with this."""
_TARGET_PATTERN = re.compile(r"(?<=Z-)r\d+|\betcd-\d\b|\bi-[0-9a-f]{8,}|\b[a-z-]+\.json")
"""Matches the revision in a snapshot's name, a member, an instance, or a stored record."""


@dataclass(frozen=True)
class OutsideCall:
    """A call that a function or the command makes to AWS or to an instance, or a question to the user."""

    operation: str
    target: str
    """The snapshot, member, instance or record that the call is about, or an empty string."""
    phase: str
    """The phase of the running recovery, or an empty string."""
    site: tuple[tuple[str, int], ...]
    """The product's functions that have led to the call, each with its line, the innermost first."""

    def __str__(self) -> str:
        callers = " < ".join(name for name, _ in self.site)
        return f"{self.operation}({self.target}){self.phase and ' while ' + self.phase} in {callers}"


def find_call_site(*, includes_invoker: bool) -> tuple[tuple[str, int], ...]:
    """Return the call stack of the running Lambda function or command. Any of its frames may handle an error.

    With ``includes_invoker``, the stack of a function continues with that of the command which has invoked it.
    """
    site = []
    for frame, line in traceback.walk_stack(inspect.currentframe()):
        if frame.f_code is FakeAccount._respond.__code__ and not includes_invoker:
            break
        # Only some versions of Python give a comprehension a frame of its own.
        if frame.f_globals["__name__"].startswith("etcd_resize") and frame.f_code.co_name.isidentifier():
            site.append((frame.f_code.co_name, line))
    return tuple(site)


def find_target(arguments: object) -> str:
    """Return the first snapshot, member, instance or record that the arguments of a call name."""
    matches = filter(None, map(_TARGET_PATTERN.search, _iter_texts(arguments)))
    return next((match[0] for match in matches), "")


def _iter_texts(value: object) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, DesiredMember | Identity | Member):
        yield value.name
    elif isinstance(value, Mapping | list | tuple):
        for item in value.values() if isinstance(value, Mapping) else value:
            yield from _iter_texts(item)
