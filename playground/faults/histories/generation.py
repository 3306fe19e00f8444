"""Derive a history from a seed. This module does no I/O, and the same seed always gives the same history."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from random import Random
from typing import Literal, get_args

from playground.faults.histories import changes, injections, parameters
from playground.faults.histories.changes import Change, DomainKind
from playground.faults.histories.injections import Injection
from playground.faults.histories.replacements import LARGER_VALUES
from playground.faults.rows.aws import DESCRIBE_INSTANCES_CALL, UNPROTECT_CALL
from playground.faults.rows.dns import ROUTE_53_CALLS
from playground.host import tools

STEP_COUNT = 4
FAULT_PROBABILITY = 0.7
SCHEDULES_PROBABILITY = 0.4
"""How often the schedules fire between the events of Settings and Cluster."""
ENLARGEMENT_PROBABILITY = 0.4
"""How often one of a history's steps makes the members larger."""
DISABLED_ROLLBACK_PROBABILITY = 0.4
AWKWARD_PROBABILITY = 0.5
EARLY_DELETION_PROBABILITY = 0.3
TLS_PROBABILITY = 0.85

COMMON_POINTS = ("before-turn", "after-turn", "before-answer", "after-answer")
"""The injection points that every update reaches. At the last two, the resource Cluster has already succeeded."""
SETTINGS_POINTS = ("before-settings", "after-settings")
"""The points in the event of the resource Settings, which precedes that of Cluster."""
JOIN_POINTS = ("after-order", "at-add", "after-add", "after-protect", "at-promote", "after-promote")
REMOVAL_POINTS = ("before-withdraw", "after-withdraw", "before-remove", "after-remove", "after-unprotect")
FAILING_CALLS = (
    *(ROUTE_53_CALLS,) * 3,
    *(DESCRIBE_INSTANCES_CALL, UNPROTECT_CALL, "/state.json", "/settings.json", "/snapshots/", "/members/"),
)


@dataclass(frozen=True)
class Step:
    """One stack update, and the fault that it meets, if any."""

    changes: tuple[Change, ...]
    injection: Injection | None = None
    fires_schedules: bool = False
    """Whether all schedules fire after the event of Settings, and before that of Cluster."""
    disables_rollback: bool = False
    """Whether the update has ``--disable-rollback``, so that the user rolls it back after a failure."""

    def __str__(self) -> str:
        schedules = "the schedules fire before the event of Cluster" if self.fires_schedules else None
        rollback = "the rollback is disabled" if self.disables_rollback else None
        parts = (" and ".join(map(str, self.changes)), rollback, schedules, self.injection)
        return "; ".join(str(part) for part in parts if part)


@dataclass(frozen=True)
class History:
    """The life of one stack. ``deleted_by`` is "etcd-resize" for that command, or "CloudFormation" for any other."""

    size: int
    version: str
    steps: tuple[Step, ...]
    deleted_by: Literal["CloudFormation", "etcd-resize"] = "CloudFormation"
    tls: bool = True
    is_awkward: bool = False
    """Whether CloudFormation describes the stack with a delay, and without its outputs during each operation."""
    is_deleted_unrepaired: bool = False
    """Whether the stack is deleted in the state that the last update has left, without any advice being followed."""

    @property
    def creation_parameters(self) -> dict[str, str]:
        """Return the parameters that the seed has chosen for the new stack."""
        return {
            "ClusterSize": str(self.size),
            "EtcdVersion": self.version,
            "Tls": "on" if self.tls else "off",
        }

    @property
    def creation_text(self) -> str:
        """Return the description of the stack's creation."""
        remarks = (
            "" if self.tls else ", without TLS",
            ", in an awkward CloudFormation" if self.is_awkward else "",
        )
        return f"create a cluster of size {self.size} with etcd {self.version}{''.join(remarks)}"

    @property
    def deletion_text(self) -> str:
        """Return the description of the stack's deletion."""
        return f"delete the {'unrepaired ' if self.is_deleted_unrepaired else ''}stack with {self.deleted_by}"


def generate_history(seed: int) -> History:
    """Return the history of this seed."""
    random = Random(seed)  # noqa: S311 - the history must be repeatable
    initial_size = size = random.choice((1, 2, 3, 3, 3))
    version = random.choice(tools.SUPPORTED_ETCD_VERSIONS[:-1])
    steps = []
    for _ in range(STEP_COUNT):
        main_change = _draw_change(random, size)
        has_fault = random.random() < FAULT_PROBABILITY
        steps.append(
            Step(
                _add_further_changes(random, main_change),
                _draw_injection(random, main_change, size) if has_fault else None,
                random.random() < SCHEDULES_PROBABILITY,
            )
        )
        # The size is a guess, which only makes later steps fit better. Most faults cause a rollback.
        if isinstance(main_change, changes.Resize) and not has_fault:
            size = main_change.compute_size(size)

    enlargement = Random(f"enlargement {seed}")  # noqa: S311 - the history must be repeatable
    if enlargement.random() < ENLARGEMENT_PROBABILITY:
        steps[enlargement.randrange(STEP_COUNT - 1)] = _draw_enlargement(enlargement, initial_size)

    return History(
        initial_size,
        version,
        tuple(steps),
        deleted_by=random.choice(("CloudFormation", "etcd-resize")),
        tls=random.random() < TLS_PROBABILITY,
        is_awkward=random.random() < AWKWARD_PROBABILITY,
        is_deleted_unrepaired=random.random() < EARLY_DELETION_PROBABILITY and bool(steps[-1].injection),
    )


def _draw_enlargement(random: Random, size: int) -> Step:
    """Draw a step that makes the members larger, for a cluster that probably has ``size`` members."""
    change = changes.Enlarge(random.choice([*LARGER_VALUES]))
    if random.random() < DISABLED_ROLLBACK_PROBABILITY:
        failure: Injection = random.choice((injections.LoseResponse(), injections.FailInstallation(1)))
        return Step((change,), failure, disables_rollback=True)
    return Step((change,), random.choice((None, _draw_injection(random, change, size))))


def _draw_change(random: Random, size: int) -> Change:
    """Draw the main change of a step, for a cluster that probably has ``size`` members."""
    differences = [step for step in (-2, -1, 1, 2) if 1 <= size + step <= changes.MAX_CLUSTER_SIZE]
    weights: dict[Change, int] = {
        changes.Resize(random.choice(differences)): 6,
        changes.Replace(random.randint(1, size)): 2,
        changes.RequestReplacement(): 1,
        changes.SwapSubnets(): 1,
        changes.Replace(): 1,
        changes.Upgrade(): 3,
        _draw_domain(random): 4,
        _draw_setting(random): 2,
    }
    return random.choices([*weights], [*weights.values()])[0]


def _add_further_changes(random: Random, main_change: Change) -> tuple[Change, ...]:
    """Return the main change together with changes that replace no member, up to the limit of parameters."""
    drawn, names = [main_change], {*main_change.parameter_names}
    for _ in range(random.choice((0, 1, 2, 2))):
        change = random.choice((_draw_domain, _draw_setting, _draw_setting, _draw_setting))(random)
        all_names = names.union(change.parameter_names)
        if names.isdisjoint(change.parameter_names) and len(all_names) <= parameters.MAX_CHANGED_PARAMETERS:
            drawn, names = [*drawn, change], all_names
    return tuple(drawn)


def _draw_domain(random: Random) -> Change:
    return changes.SetDomain(random.choice(get_args(DomainKind)))


def _draw_setting(random: Random) -> Change:
    return changes.SwitchSetting(parameters.draw_setting_name(random, parameters.SETTING_VALUES))


def _draw_injection(random: Random, change: Change, size: int) -> Injection:
    """Draw a fault, at one of the points that the change passes."""
    has_join, has_removal = _predict_membership_changes(change)
    points = (*COMMON_POINTS, *JOIN_POINTS * has_join, *REMOVAL_POINTS * has_removal)
    # Once the function has responded, CloudFormation accepts no cancellation, and cannot time the event out.
    earlier_points = [point for point in points if point != "after-answer"]

    def flip_coin() -> bool:
        return random.choice((False, True))

    weights: dict[Injection, int] = {
        injections.KillFunction(random.choice((*SETTINGS_POINTS, *earlier_points)), flip_coin()): 4,
        injections.CancelUpdate(random.choice(earlier_points), flip_coin()): 4,
        injections.LoseResponse(): 4,
        injections.FailAwsCalls(
            random.choice((*SETTINGS_POINTS, *points)),
            random.choice(FAILING_CALLS),
            random.choice(("refuse", "unreachable")),
        ): 5,
        injections.FailProxy(random.choice(earlier_points), random.choice(("throttle", "unanswered"))): 1,
        injections.BreakMachine(
            random.choice(points), random.randrange(2 * size), random.choice(("dies", "hangs")), flip_coin()
        ): 5,
        injections.FailInstallation(_predict_new_member(change, size)): 1 if has_join else 0,
        injections.FireSchedules(random.choice(points)): 3,
        injections.RemoveMemberByHand(): 2 if size > 1 else 0,
    }
    return random.choices([*weights], [*weights.values()])[0]


def _predict_membership_changes(change: Change) -> Sequence[bool]:
    """Return whether the change adds a member, and whether it removes one."""
    if isinstance(change, changes.Resize):
        return change.difference > 0, change.difference < 0
    return (not isinstance(change, changes.SetDomain | changes.SwitchSetting),) * 2


def _predict_new_member(change: Change, size: int) -> int:
    """Return the number of a member for which the change launches an instance, if it launches any."""
    if isinstance(change, changes.Resize):
        return change.compute_size(size)
    if isinstance(change, changes.RequestReplacement | changes.SwapSubnets):
        return 1
    return change.number if isinstance(change, changes.Replace) and change.number else size
