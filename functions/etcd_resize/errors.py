"""A problem as a value, and the errors that carry one. Programs decide by its kind, and never read its text.

``etcd`` and ``aws`` translate what etcd, S3 and EC2 answer into these errors, once, and chain them with ``from``. They
become a FAILED answer only in ``provider``.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Literal, Self

REASON_LIMIT = 240
"""Characters of a problem's text that reach the stack's events. Its remedy has as many again."""
LATER, BUG = "try again later", "please report this with the output of etcd-resize logs"
REPAIR, REPLACE_ALL = "etcd-resize repair", "etcd-resize replace --all"

Kind = Literal[
    "quorum", "corrupt", "no-space", "unhealthy", "slow", "data-gone", "learner", "ghost", "stray", "foreign", "size",
    "login", "password", "certificate", "snapshot", "memory", "outdated", "instance", "stack", "automatic", "alarm",
    "missing", "invalid", "refused", "client", "revocation",
]  # fmt: skip
"""The command of one release reads the functions of another, so a kind keeps its name and its meaning."""


@dataclass(frozen=True)
class Problem:
    """One thing that is wrong, made where it is known."""

    kind: Kind
    text: str
    remedy: str = ""
    """What to do, in words."""
    command: str = ""
    """What ``etcd-resize status`` names as the next command; empty if a person must decide."""
    member: str = ""
    """The ID of the member that it is about, or its name if the cluster does not list it."""

    def __str__(self) -> str:
        return ": ".join(filter(None, (self.text, self.remedy)))


def sentence(text: str, limit: int = REASON_LIMIT) -> str:
    """``text`` on one line, at most ``limit`` characters.

    The middle is left out, because a text starts with what was wanted and ends with the cause.
    """
    line = " ".join(text.split())
    if len(line) <= limit:
        return line
    head = (limit - 3) * 2 // 3
    return f"{line[:head]}...{line[len(line) - (limit - 3 - head) :]}"


def quoted(value: object, limit: int) -> str:
    """``value`` as a sentence quotes it: at most ``limit`` characters of it."""
    text = value if isinstance(value, str) else repr(value)
    return repr(text if len(text) <= limit else f"{text[: limit - 3]}...")


def listed(problems: tuple[str, ...]) -> str:
    """As many ``problems`` as a reason has room for, and where to find the others."""
    whole = "; ".join(problems)
    if len(whole) <= REASON_LIMIT or len(problems) == 1:
        return sentence(whole)
    for shown in range(len(problems) - 1, 0, -1):
        rest = f"; etcd-resize logs has {len(problems) - shown} more"
        text = "; ".join(problems[:shown])
        if len(text) + len(rest) <= REASON_LIMIT:
            return text + rest
    return sentence(problems[0], REASON_LIMIT - len(rest)) + rest


class EtcdResizeError(Exception):
    """Base of all errors of this package. As text, it is its ``problem`` on one line, fit for a stack event.

    ``whole``: the same without a limit, for the log and for a terminal. Lambda passes on only the class of an error and
    its text, so the class has a ``kind`` and a ``command``, too.
    """

    kind: Kind = "refused"
    command = ""

    def __init__(self, text: str, remedy: str = "") -> None:
        super().__init__(str(Problem(self.kind, sentence(text), sentence(remedy))))
        self.problem = Problem(self.kind, " ".join(text.split()), remedy, self.command)
        self.whole = str(self.problem)

    def __reduce__(self) -> tuple[object, ...]:
        """Python would call the constructor with the text alone, to copy an error or to pass it to another process."""
        return BaseException.__new__, (type(self), *self.args), vars(self)

    @classmethod
    def of(cls, problem: Problem) -> Self:
        """The error for this problem."""
        error = cls(problem.text, problem.remedy)
        error.problem = problem
        return error

    def within(self, context: str) -> Refused:
        """A refusal with the same remedy, whose text begins with ``context``."""
        return Refused.of(replace(self.problem, text=f"{context}: {self.problem.text}"))


class InvalidRequest(EtcdResizeError):
    """The event's properties are wrong. The text names all that is wrong, and what each must be."""

    kind = "invalid"

    def __init__(self, *problems: str) -> None:
        super().__init__("; ".join(problems))
        self.args, self.problems = (listed(problems),), problems


class Refused(EtcdResizeError):
    """The change is unsafe, or it did not become possible in time. The step that was refused has changed nothing."""

    def __init__(self, text: str, remedy: str) -> None:
        super().__init__(text, remedy)


class Missing(Refused):
    """Somebody has deleted objects of the stored state. Nothing may be concluded from that, and nothing changed."""

    kind, command = "missing", REPAIR

    def __init__(self, *keys: str) -> None:
        self.keys = tuple(sorted(keys))
        super().__init__(f"the bucket has no {', '.join(self.keys)}", f"run {REPAIR}, then try again")


class MalformedRecord(Refused):
    """A stored object, an event or a response does not have the form that any release writes."""


class LockedOut(Refused):
    """etcd does not accept the functions' user, and has a quorum. So the cluster works."""

    kind = "login"


class GaveUp(Refused):
    """Refused after a wait that was too long, with what it waited for."""


class OutOfTime(GaveUp):
    """Refused because Lambda's time is over, with what the event waited for."""


class Overtaken(EtcdResizeError):
    """A later event holds the lock.

    This one stops, and answers nobody: CloudFormation does not wait for it any more.
    """


class Unfinished(EtcdResizeError):
    """Lambda's time is over. Lambda runs the event again, and the next run goes on."""


class Retryable(EtcdResizeError):
    """A member or AWS did not answer, or answered "not now". Look again, then decide again.

    The change that was asked for may or may not have happened: never repeat it without a new look.
    """


class Unreached(Retryable):
    """The function inside the VPC could not be asked. That says nothing about the cluster, and nothing was changed."""


class Unanswered(Unreached):
    """The answer of that function was lost. It may have done what it was asked for, or may still be doing it."""
