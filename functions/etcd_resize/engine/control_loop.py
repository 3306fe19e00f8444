"""Execute a plan: observe the cluster, plan, apply the first step, and observe again.

``ControlLoop`` is the only control loop of the package. It knows nothing about resources or rules. It only tracks
how long it has waited, and fails with the last reason for waiting when a timeout expires. It also fails rather than
restart or pause the same member again and again, or after its deadline.
"""

from __future__ import annotations

import json
import logging
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace
from itertools import takewhile
from typing import Any, TypeAlias, TypeVar

from etcd_resize import change_log
from etcd_resize.errors import GaveUp, OutOfTime, Problem, Refused, Retryable
from etcd_resize.model.formats.text import format_command
from etcd_resize.model.membership import Member
from etcd_resize.model.plan import (
    CHECK_STATUS_REMEDY,
    PLAN_LOG_PREFIX,
    UNREADY_LOG_PREFIX,
    WAIT_LOG_PREFIX,
    Clock,
    Defragment,
    DisarmAlarm,
    Drain,
    Generation,
    JoinCommand,
    MoveLeader,
    Plan,
    Promote,
    ProtectInstance,
    Refuse,
    RemoveMember,
    RestartMember,
    StartEtcd,
    Step,
    StopEtcd,
    TakeSnapshot,
    UnprotectInstance,
    Wait,
    WaitCause,
    WaitUntilStable,
)
from etcd_resize.planning.change_descriptions import describe_step
from etcd_resize.planning.health.startup import START_GRACE_SECONDS
from etcd_resize.planning.rules import HEALTH_TIMEOUT_SECONDS, Progress

POLL_INTERVAL_SECONDS = 0.1
"""The pause between two observations."""
BACKOFF_FRACTION = 0.1
"""In a wait, the pause grows to this fraction of the time waited so far, because each poll takes processor time from
instances that are booting or receiving a large database."""
QUICK_BACKOFF_FRACTION = 0.03
"""The fraction for a wait that is usually short."""
MAX_BACKOFF_SECONDS = 1.0
WAIT_LOG_INTERVAL_SECONDS = 10.0
"""How often a wait is logged, so that a user who watches the log sees that the function is alive."""
START_CHECK_INTERVAL_SECONDS = 10.0
"""How long a wait lasts before the agents are asked whether a member is starting, and how often that is repeated."""
MAX_DISRUPTIONS = 3
"""How often one kind of step may restart or pause the same member. A plan that makes progress needs it only once."""
MAX_MAINTENANCE_REJECTIONS = 3
"""How often such a step may be rejected in an operation that is cheap to run again, unlike a stack update."""
DISRUPTION_RETRY_SECONDS = 5.0
"""The pause before such a step is attempted again after an error. It is long enough for an election."""
UNDO_TRANSFER_INTERVAL_SECONDS = 60.0
"""How often a rollback attempts to move the leadership after ``MAX_DISRUPTIONS``. It does not give up, because the
members that it must remove would then stay in the cluster."""

logger = logging.getLogger(__name__)

ObservationT = TypeVar("ObservationT")
StepHandler: TypeAlias = Callable[[Any], None]
DisruptiveStep: TypeAlias = RestartMember | Drain | Defragment | MoveLeader
"""The steps that restart or pause a running member. A leader accepts no write while it transfers the leadership."""


@dataclass
class _Attempts:
    """The attempts of one kind of disruptive step on one member."""

    disruptions: int = 0
    """How many of them have restarted or paused the member, or may have."""
    rejections: int = 0
    last_problem: Problem | None = None
    last_began_at: float = 0.0


@dataclass
class ControlLoop:
    """A control loop that observes, plans and applies the first step, until the plan is empty."""

    handlers: Mapping[type, StepHandler]
    """The function that applies a step, by the type of the step."""
    clock: Clock
    deadline: float
    """The deadline in monotonic seconds. It limits waits and disruptions, but interrupts no step that has begun."""
    progress: Progress = field(default_factory=Progress)
    max_rejections: float = float("inf")
    """How often a disruptive step may be rejected without effect. By default, it is retried until the deadline."""
    is_undoing: bool = False
    """Whether the loop belongs to a rollback or a deletion, which may remove members even after the deadline."""
    explain_start: Callable[[], Wait | None] | None = None
    """Returns a wait for the members that are still starting, if there are any. Without it, no wait is extended."""
    _start_checked_at: float = float("-inf")
    _last_start: tuple[Wait, float] | None = None
    """The last wait that ``explain_start`` has returned, and the time of that."""
    _attempts: dict[tuple[type, int], _Attempts] = field(default_factory=lambda: defaultdict(_Attempts))
    """The attempts so far, by the type of the step and the ID of its member."""
    _wait_key: tuple[WaitCause, int] | None = None
    _waiting_since: float = 0.0
    _wait_logged_at: float = 0.0
    _healthy_since: float | None = None
    _last_logged_plan: str = ""

    def run(
        self, observe: Callable[[], ObservationT], plan: Callable[[ObservationT, Progress], Plan]
    ) -> ObservationT:
        """Observe, plan and apply steps until the plan is empty, and return the last observation.

        ``observe`` raises Retryable if no member responds, and is then retried. Raises Refused, GaveUp or
        OutOfTime.
        """
        while True:
            try:
                observed = observe()
            except Retryable as observe_error:
                self._sleep_or_raise_on_timeout(
                    Wait(
                        "silence",
                        observe_error.problem.text,
                        HEALTH_TIMEOUT_SECONDS,
                        remedy=observe_error.problem.remedy,
                        extends_for_starts=True,
                    ),
                    observe_error,
                )
                continue

            current_plan = plan(observed, self.progress)
            self._log_plan_if_changed(current_plan)
            if not current_plan.steps:
                return observed

            step = current_plan.steps[0]
            self._check_deadline_allows(step)
            if isinstance(step, DisruptiveStep):
                self._apply_disruptive_step(step, current_plan.symptom)
                continue

            try:
                for step in _get_next_step_batch(current_plan.steps):
                    self._apply_step(step, generations=current_plan.generations)
            except Retryable as step_error:
                wait = Wait("retry", step_error.problem.text, remedy=step_error.problem.remedy)
                if isinstance(step, JoinCommand | StopEtcd):  # The instance has reported what is wrong.
                    self._sleep_or_raise_on_timeout(replace(wait, timeout=HEALTH_TIMEOUT_SECONDS), step_error)
                else:  # etcd may need a long time, but a temporary refusal of etcd ends within seconds.
                    self._sleep_or_raise_on_timeout(replace(wait, poll_quickly=True), step_error)

    def apply_steps(self, steps: Iterable[Step]) -> None:
        """Apply the steps in order, without observing the cluster between them."""
        for step in steps:
            self._apply_step(step)

    def _check_deadline_allows(self, step: Step) -> None:
        """Raise OutOfTime if the deadline has passed, unless the step disrupts no voter, or undoes a change."""
        match step:
            case RemoveMember(member):
                may_begin = self.is_undoing or member.is_learner
            case MoveLeader():
                may_begin = self.is_undoing and not self._get_attempts(step).disruptions
            case StopEtcd():  # A recovery also stops an etcd that has failed to start, in order to undo that start.
                may_begin = not step.is_serving
            case _:
                may_begin = not isinstance(step, DisruptiveStep)
        if not may_begin and self.clock.monotonic() >= self.deadline:
            raise OutOfTime(f"no time was left to {step}", CHECK_STATUS_REMEDY)

    def _get_attempts(self, step: DisruptiveStep) -> _Attempts:
        return self._attempts[type(step), _get_disrupted_member(step).id]

    def _apply_disruptive_step(self, step: DisruptiveStep, symptom: str) -> None:
        """Restart or pause a member, or raise GaveUp if the same step has repeatedly failed to end ``symptom``."""
        attempts = self._get_attempts(step)
        if attempts.disruptions >= MAX_DISRUPTIONS or attempts.rejections >= self.max_rejections:
            problem = _describe_failed_attempts(step, attempts, symptom)
            if not (self.is_undoing and isinstance(step, MoveLeader)):
                raise GaveUp.from_problem(problem)
            if self.clock.monotonic() < attempts.last_began_at + UNDO_TRANSFER_INTERVAL_SECONDS:
                self._sleep_or_raise_on_timeout(
                    Wait("transfer", problem.text, remedy=problem.remedy, restarts_stabilization=False)
                )
                return

        attempts.last_began_at = self.clock.monotonic()
        if isinstance(step, MoveLeader):
            self.progress = replace(self.progress, transfers=(*self.progress.transfers, step))

        try:
            self._apply_step(step)
        except Retryable as error:
            if error.may_have_disrupted:
                attempts.disruptions += 1
            else:
                attempts.rejections += 1
            attempts.last_problem = problem = error.problem
            self._sleep_or_raise_on_timeout(Wait("retry", problem.text, remedy=problem.remedy))
            self._sleep_within_deadline(problem.text, DISRUPTION_RETRY_SECONDS, problem.remedy)
        else:
            attempts.disruptions += 1
            attempts.last_problem = None

    def _apply_step(self, step: Step, *, generations: Mapping[str, Generation] | None = None) -> None:
        """Apply one step, and record it in ``progress``."""
        if isinstance(step, Refuse):
            raise Refused(step.reason, step.remedy)
        if isinstance(step, Wait):
            self._sleep_or_raise_on_timeout(step)
            return
        if isinstance(step, WaitUntilStable):
            self._track_healthy_time_and_sleep()
            return

        with change_log.log_attempt(describe_step(step, generations)):
            self.handlers[type(step)](step)

        if not (isinstance(step, JoinCommand) and step.sent_early):
            self._wait_key = None
        self.progress = _advance_progress(step, self.progress)
        if not self.progress.healthy_for:
            self._healthy_since = None

    def _track_healthy_time_and_sleep(self) -> None:
        """Update how long the members have been healthy without interruption, and sleep for one poll interval."""
        now = self.clock.monotonic()
        self._wait_key = None
        if self._healthy_since is None:
            self._healthy_since = now
        self.progress = replace(self.progress, healthy_for=now - self._healthy_since)
        self._sleep_within_deadline(
            "the members have not been healthy for long enough", POLL_INTERVAL_SECONDS
        )

    def _sleep_or_raise_on_timeout(self, wait: Wait, error: Retryable | None = None) -> None:
        """Sleep until the next poll, or raise GaveUp if the loop has already waited too long for the same cause.

        The time waited is recorded in ``progress``. Raises OutOfTime if the loop's deadline has passed. If the wait
        follows an ``error``, that becomes the cause of both, so that a failed call does not pass for a silent member.
        """
        now = self.clock.monotonic()
        if wait.restarts_stabilization:
            self._healthy_since = None
            self.progress = replace(self.progress, healthy_for=0.0)

        key = wait.cause, wait.member_id
        if key != self._wait_key:
            self._wait_key = key
            self._waiting_since = now
        self.progress = replace(
            self.progress,
            waited_for=wait.cause,
            waited_for_member=wait.member_id,
            waited=now - self._waiting_since,
        )

        wait = self._extend_wait_if_starting(wait, now)
        if now - self._waiting_since >= wait.timeout:
            raise GaveUp(
                f"{wait.reason} (waited {now - self._waiting_since:.0f} s)",
                wait.remedy or CHECK_STATUS_REMEDY,
            ) from error

        if now - self._wait_logged_at >= WAIT_LOG_INTERVAL_SECONDS:
            self._wait_logged_at = now
            logger.info("%s%s", WAIT_LOG_PREFIX, wait.reason)
            _log_unready_members(wait)
        seconds = _compute_poll_interval(wait, now - self._waiting_since)
        self._sleep_within_deadline(wait.reason, seconds, wait.remedy, error)

    def _extend_wait_if_starting(self, wait: Wait, now: float) -> Wait:
        """Return the wait without its timeout if a member has just been seen starting, and otherwise unchanged."""
        if not (wait.extends_for_starts and self.explain_start):
            return wait

        if (
            now - self._waiting_since >= min(wait.timeout, START_CHECK_INTERVAL_SECONDS)
            and now - self._start_checked_at >= START_CHECK_INTERVAL_SECONDS
        ):
            self._start_checked_at = now
            if start := self.explain_start():
                self._last_start = start, self.clock.monotonic()

        if self._last_start:
            start, seen_at = self._last_start
            if now - seen_at < min(start.timeout, START_GRACE_SECONDS):
                return replace(wait, reason=start.reason, remedy=start.remedy, timeout=float("inf"))
        return wait

    def _sleep_within_deadline(
        self, reason: str, seconds: float, remedy: str = "", error: Retryable | None = None
    ) -> None:
        """Sleep for ``seconds``, but not past the deadline. Raises OutOfTime if the deadline has passed."""
        remaining = self.deadline - self.clock.monotonic()
        if remaining <= 0:
            raise OutOfTime(f"{reason} (timed out)", remedy or CHECK_STATUS_REMEDY) from error
        self.clock.sleep(min(seconds, remaining))

    def _log_plan_if_changed(self, plan: Plan) -> None:
        if str(plan) != self._last_logged_plan:
            self._last_logged_plan = str(plan)
            logger.info("%s%s", PLAN_LOG_PREFIX, plan)
            if plan.steps:
                _log_unready_members(plan.steps[0])


def _log_unready_members(step: Step) -> None:
    if isinstance(step, Wait) and step.unready_members:
        logger.info("%s%s", UNREADY_LOG_PREFIX, json.dumps(step.unready_members))


def _compute_poll_interval(wait: Wait, seconds_waited: float) -> float:
    """Return the pause before the next observation, which grows with the time waited."""
    shortest = POLL_INTERVAL_SECONDS
    fraction = BACKOFF_FRACTION
    if wait.poll_quickly:
        shortest = POLL_INTERVAL_SECONDS / 5
        fraction = QUICK_BACKOFF_FRACTION
    return max(shortest, min(fraction * seconds_waited, MAX_BACKOFF_SECONDS))


def _get_disrupted_member(step: DisruptiveStep) -> Member:
    return step.leader if isinstance(step, MoveLeader) else step.member


def _describe_failed_attempts(step: DisruptiveStep, attempts: _Attempts, symptom: str) -> Problem:
    """Describe what the attempts of a step have not changed, and the last error."""
    member = _get_disrupted_member(step)
    action = str(step)
    if isinstance(step, MoveLeader):
        symptom = "{member} is still the leader"
        action = "move the leadership"
    problem = attempts.last_problem or Problem("unknown", f"it did not help to {action}")
    return Problem(
        GaveUp.kind,
        f"{symptom.format(member=member.label)}: {problem.text}"
        f" (attempted {attempts.disruptions + attempts.rejections} times)",
        problem.remedy or f"look for the cause with etcd-resize logs {format_command(member.name)}",
    )


def _get_next_step_batch(steps: tuple[Step, ...]) -> tuple[Step, ...]:
    """Return the first steps of a plan, as many as can be applied before the cluster must be observed again.

    The batch has the first step, and the steps directly after it that do not change etcd's membership.
    """
    return (
        steps[0],
        *takewhile(
            lambda step: isinstance(step, JoinCommand | StopEtcd | StartEtcd | ProtectInstance), steps[1:]
        ),
    )


def _advance_progress(step: Step, progress: Progress) -> Progress:  # noqa: C901 - one case for each step
    """Return a copy of the control loop's progress that records ``step`` as applied."""
    match step:
        case JoinCommand():
            changes = {
                "accepted_commands": progress.accepted_commands | {step},
                "joined": progress.joined or step.state == "new",
            }
            changes |= {"waited_for": None, "waited": 0.0}
        case StartEtcd():
            changes = {"started": progress.started | {step}}
        case Promote() | RestartMember():
            changes = {"joined": True, "left": False, "healthy_for": 0.0}
        case RemoveMember():  # A member that rejoins needs a new join command.
            unstarted = () if step.member.started else step.member.peer_urls
            changes = {
                "left": True,
                "healthy_for": 0.0,
                "disarmed": False,
                "accepted_commands": frozenset(),
                "started": frozenset(),
                "waited_for": None,
                "waited": 0.0,
                "unstarted": (*progress.unstarted, *unstarted),
            }
        case TakeSnapshot():
            changes = {"snapshot_taken": True}
        case DisarmAlarm():
            changes = {"disarmed": True}
        case Drain():
            changes = {"drained": progress.drained | {step.member.id}}
        case Defragment():
            changes = {"defragmented": progress.defragmented | {step.member.id}}
        case ProtectInstance():
            changes = {"protected": progress.protected | {step.instance}}
        case UnprotectInstance():
            changes = {"unprotected": progress.unprotected | {step.instance}}
        case _:
            changes = {}
    return replace(progress, **changes)  # type: ignore[arg-type]
