"""Define how a call fails, and for how long."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import StrEnum

from botocore.exceptions import ReadTimeoutError

from tests.support.account.services import build_error
from tests.support.sweep.calls import OutsideCall

MINUTE_SECONDS = 60.0
_THROTTLING_ERRORS = {
    "ec2": ("RequestLimitExceeded", 503),
    "lambda": ("TooManyRequestsException", 429),
    "s3": ("SlowDown", 503),
}
_DENIAL_CODES = {"ec2": "UnauthorizedOperation", "lambda": "AccessDeniedException"}


class ErrorKind(StrEnum):
    """A way in which a call still fails after botocore's own retries."""

    THROTTLED = "throttled"
    FAILED = "failed"
    DENIED = "denied"
    UNANSWERED = "unanswered"
    """AWS has carried the request out, but its response is lost."""

    def build_error(self, service: str) -> Exception:
        """Return the exception that boto3 raises for this service."""
        if self == ErrorKind.UNANSWERED:
            return ReadTimeoutError(endpoint_url=service)
        code, status = {
            ErrorKind.THROTTLED: _THROTTLING_ERRORS.get(service, ("Throttling", 400)),
            ErrorKind.FAILED: ("InternalError", 500),
            ErrorKind.DENIED: (_DENIAL_CODES.get(service, "AccessDenied"), 403),
        }[self]
        return build_error(code, status=status)


class Duration(StrEnum):
    """How long a call keeps failing. The longest comes first, because its run often makes the others unnecessary."""

    FOR_GOOD = "for-good"
    MINUTE = "for-a-minute"
    TWICE = "twice"
    ONCE = "once"

    def includes(self, number: int, seconds: float) -> bool:
        """Return whether the attempt with this number fails, which comes so many seconds after the first."""
        return {
            Duration.FOR_GOOD: True,
            Duration.MINUTE: seconds < MINUTE_SECONDS,
            Duration.TWICE: number <= 2,
            Duration.ONCE: number == 1,
        }[self]


@dataclass
class Fault:
    """A failure that begins at one call, and then strikes the same operation on the same target from any site."""

    call: OutsideCall
    kind: ErrorKind | None
    """The error of a call to AWS. The operation of any other call names its mishap, or the change of the world."""
    duration: Duration
    attempt_times: list[float] = field(default_factory=list)

    def __str__(self) -> str:
        return f"{self.kind} {self.duration}: {self.call}" if self.kind else f"{self.duration}: {self.call}"

    def record_attempt(self, now: float) -> bool:
        """Record an attempt of the call, and return whether it fails."""
        self.attempt_times.append(now)
        return self.duration.includes(len(self.attempt_times), now - self.attempt_times[0])

    @property
    def is_brief_outage(self) -> bool:
        """Return whether further attempts for a minute would have got past this fault."""
        is_outage = self.kind not in {None, ErrorKind.DENIED}
        return is_outage and self.list_equivalent_durations() != [Duration.FOR_GOOD]

    def list_equivalent_durations(self) -> list[Duration]:
        """Return the durations that would have failed exactly the same attempts, and so give the same run."""
        times = self.attempt_times
        attempts = [(number, time - times[0]) for number, time in enumerate(times, 1)]
        return [
            other
            for other in Duration
            if all(other.includes(*attempt) == self.duration.includes(*attempt) for attempt in attempts)
        ]
