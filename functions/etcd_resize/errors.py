"""Define the package's exceptions, and the ``Problem`` value that each of them carries.

Code must branch on the kind of a problem, and never parse its text.

The packages ``etcd`` and ``aws`` translate the errors of etcd, S3 and EC2 into these exceptions, once, and chain
them with ``from``. Only the handlers of custom resources turn an exception into a FAILED response to CloudFormation.
"""

from __future__ import annotations

import copy
import re
import traceback
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Literal, Self

_PACKAGE_FOLDER = Path(__file__).parent
_CLAUSE_PATTERN = re.compile(r".+?(?:[.;:](?= )|$)")
_COMMAND_PATTERN = re.compile(r"(?<![\w/.-])(?:etcd-resize|etcdctl|etcdutl|aws|sam) [a-z-]")
RETRY_LATER_REMEDY = "try again later"
REPORT_BUG_REMEDY = "please report this message"
MISSING_PERMISSION_PAGE = "docs/incidents/missing-permission.md"
DENIAL_REMEDY = f"get the call allowed as {MISSING_PERMISSION_PAGE} describes"
REPAIR_COMMAND = "etcd-resize repair"
REPLACE_ALL_COMMAND = "etcd-resize replace --all"
DELETE_COMMAND = "etcd-resize delete"
FAILED_DELETION_PAGE = "docs/incidents/failed-deletion.md"
FAILED_DELETION_REMEDY = (
    f"run {DELETE_COMMAND}, which finishes the deletion, or first says how to save the data."
    f" See {FAILED_DELETION_PAGE}"
)
"""The one way out of a failed deletion. It needs none of the functions, which that deletion has usually removed."""

ProblemKind = Literal[
    "quorum", "corrupt", "no-space", "unhealthy", "slow", "data-gone", "learner", "ghost", "stray", "foreign", "size",
    "login", "password", "certificate", "snapshot", "memory", "outdated", "instance", "stack", "automatic", "alarm",
    "missing", "invalid", "refused", "client", "revocation", "patroni-paused",
    "partition", "disk", "read-only", "io-error", "port", "crash", "out-of-memory", "open-files", "slow-fsync",
    "permissions", "deleted-files", "overload", "console",
    "flapping", "downgrade", "starting", "stopped", "unknown",
    "zone", "capacity", "unfenced", "cpu", "security-group", "join", "options", "disowned", "unbuilt",
    "obsolete-dns", "split", "changed", "rolled-back", "denied",
    "new-clients", "dns", "dns-record", "ca-expiring", "ca-expired", "key", "restart-failed", "user-data",
]  # fmt: skip
"""The categories of problems. The CLI of one release reads the responses of another release's functions, so a kind
must never change its name or its meaning."""


@dataclass(frozen=True)
class Problem:
    """A problem and its remedy, created by the code that detects the problem."""

    kind: ProblemKind
    text: str
    remedy: str = ""
    """The instructions that tell the user how to fix the problem."""
    command: str = ""
    """The command that ``etcd-resize status`` suggests next. It is empty if the user has to make a decision."""
    member: str = ""
    """The ID of the affected member, or the member's name if the cluster does not list it."""

    def __str__(self) -> str:
        return ": ".join(filter(None, (self.text, self.remedy)))


def shorten_message(text: str, limit: int) -> str:
    """Collapse ``text`` into a single line, and shorten that to ``limit`` characters without cutting a command.

    If the line is too long, its middle is cut out. An error message starts with the attempted action and ends with
    the cause, so both ends must be kept. So is each clause that contains a command, even if that exceeds the limit.
    """
    line = " ".join(text.split())
    if len(line) <= limit:
        return line

    head_length = (limit - 3) * 2 // 3
    spans = [
        (clause.start(), clause.end() + 1)
        for clause in _CLAUSE_PATTERN.finditer(line)
        if _COMMAND_PATTERN.search(clause[0])
    ]

    shortened = line[:head_length]
    position = head_length
    for start, end in sorted([*spans, (len(line) - (limit - 3 - head_length), len(line))]):
        shortened += f"...{line[start:end]}" if start > position else line[position:end]
        position = max(position, end)
    return shortened


def quote_value(value: object, limit: int) -> str:
    """Quote ``value`` for an error message, truncated to at most ``limit`` characters."""
    text = value if isinstance(value, str) else repr(value)
    return repr(text if len(text) <= limit else f"{text[: limit - 3]}...")


def describe_bug(bug: Exception) -> str:
    """Name an unexpected exception's class, and the innermost file and line of this package that it has passed.

    The exception's message is omitted, because it may contain a secret.
    """
    for frame in reversed(traceback.extract_tb(bug.__traceback__)):
        if (path := Path(frame.filename)).is_relative_to(_PACKAGE_FOLDER):
            return f"{type(bug).__name__} in {path.relative_to(_PACKAGE_FOLDER.parent)}:{frame.lineno}"
    return type(bug).__name__


class EtcdResizeError(Exception):
    """The base class of all errors in this package.

    ``str(error)`` is the error's whole ``problem``. Only the response to CloudFormation shortens it.

    Lambda passes only an error's class name and message to the caller, so ``kind`` and ``command`` are also class
    attributes.
    """

    kind: ProblemKind = "refused"
    command = ""

    def __init__(self, text: str, remedy: str = "") -> None:
        self.problem = Problem(self.kind, " ".join(text.split()), remedy, self.command)
        super().__init__(str(self.problem))

    def __reduce__(self) -> tuple[object, ...]:
        """Support copying and pickling without calling the constructor.

        By default, Python would call the constructor with the message as its only argument.
        """
        return BaseException.__new__, (type(self), *self.args), vars(self)

    @classmethod
    def from_problem(cls, problem: Problem) -> Self:
        """Create an error that carries the given problem."""
        error = cls(problem.text, problem.remedy)
        error.problem = problem
        return error

    def list_causes(self) -> list[BaseException]:
        """Return this error, followed by those that it was raised from. The last one is the root cause."""
        causes: list[BaseException] = [self]
        while (cause := causes[-1].__cause__) and cause not in causes:
            causes.append(cause)
        return causes

    def with_remedy(self, remedy: str) -> Self:
        """Return a copy of this error that has another remedy."""
        error = copy.copy(self)
        EtcdResizeError.__init__(error, self.problem.text, remedy)
        error.problem = replace(error.problem, kind=self.problem.kind)
        return error

    def with_context(self, context: str) -> Refused:
        """Return a new ``Refused`` error whose text is ``context`` followed by the text of this error.

        The new error has the same remedy as this error.
        """
        return Refused.from_problem(replace(self.problem, text=f"{context}: {self.problem.text}"))


class InvalidRequest(EtcdResizeError):
    """The event's properties are invalid. The message lists every invalid property and its expected form."""

    kind = "invalid"

    def __init__(self, *problems: str) -> None:
        super().__init__("; ".join(problems))
        self.problems = problems


class Refused(EtcdResizeError):
    """The change is unsafe, or did not become possible in time. The refused step has changed nothing."""

    def __init__(self, text: str, remedy: str) -> None:
        super().__init__(text, remedy)


class Forbidden(Refused):
    """AWS has denied a call.

    Nothing can be concluded from this error. It means neither that a resource is absent nor that AWS has an outage.
    """

    kind = "denied"


class Unavailable(Refused):
    """A call to AWS has got no response, a server error or throttling. A later attempt may succeed."""


class UnusableSource(Refused):
    """A snapshot or the data of a member is proved to be damaged, absent or incompatible.

    A recovery or a deletion may then go on with older data, so never raise this for a call that has merely failed.
    """


class Missing(Refused):
    """Objects of the stored state have been deleted from the bucket.

    Callers must not draw conclusions about the cluster from the missing objects. Nothing has been changed.
    """

    kind = "missing"
    command = REPAIR_COMMAND

    def __init__(self, *keys: str) -> None:
        self.keys = tuple(sorted(keys))
        super().__init__(f"the bucket has no {', '.join(self.keys)}", f"run {REPAIR_COMMAND}, then try again")


class CannotJoin(Refused):
    """New members would fail to join an existing cluster, or would harm it."""

    @classmethod
    def from_problems(cls, problems: Sequence[Problem]) -> Self:
        """Create an error that lists every problem with its remedy."""
        causes = " ".join(f"({number}) {problem}." for number, problem in enumerate(problems, 1))
        return cls(f"cannot join the existing cluster: {causes if problems[1:] else problems[0]}", "")


class MalformedRecord(Refused):
    """A stored object, an event or a response does not have the form that any release writes."""


class NoCapacity(Refused):
    """EC2 has no capacity for the instance's type in its availability zone."""

    kind = "capacity"


class LockedOut(Refused):
    """etcd rejects the functions' user, but has a quorum, so the cluster itself works."""

    kind = "login"


class GaveUp(Refused):
    """A wait has timed out. The message says what the function was waiting for."""


class OutOfTime(GaveUp):
    """The Lambda invocation ran out of time during a wait. The message says what it was waiting for."""


class Overtaken(EtcdResizeError):
    """A newer event has taken over the lock.

    The current event stops without sending a response, because CloudFormation no longer waits for one.
    """


class Unfinished(EtcdResizeError):
    """The Lambda invocation ran out of time. Lambda retries the event, and the next attempt continues the work."""


class Retryable(EtcdResizeError):
    """A member or an AWS service did not respond, or reported a temporary error.

    The requested change may or may not have been applied. The caller must observe the cluster again and make a new
    decision, instead of simply repeating the change.
    """

    may_have_disrupted = True
    """Whether a request to restart, pause or remove a member may have done so. Only evidence makes this false."""


@contextmanager
def before_disruption() -> Iterator[None]:
    """Mark a ``Retryable`` error of this block or function as one that has disrupted no member."""
    try:
        yield
    except Retryable as error:
        error.may_have_disrupted = False
        raise


class LearnerBehind(Retryable):
    """A learner was not promoted, because it has not caught up. It must apply the Raft entry ``required_index``."""

    def __init__(self, text: str, remedy: str, required_index: int) -> None:
        super().__init__(text, remedy)
        self.required_index = required_index


class Unreached(Retryable):
    """The proxy function in the VPC could not be invoked. Nothing was changed, and the cluster may be healthy."""

    may_have_disrupted = False


class Unanswered(Unreached):
    """The response of the proxy function was lost. The request may have succeeded, or may still be running."""

    may_have_disrupted = True
