"""Decide whether a command would be accepted now, so that no advice is refused. This module does no I/O."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from etcd_resize.model.aws.stack_status import Allows
from etcd_resize.planning.health.assessment import Role, join_names
from etcd_resize.planning.maintenance.restarts import RestartRefusal, plan_next_restart
from etcd_resize.planning.rules import find_members_that_block_joins, has_quota_headroom
from etcd_resize.planning.safety import judge_removal, judge_stop
from etcd_resize_cli.command_line.assignments import split_words
from etcd_resize_cli.diagnosis.actions import Action, Replace, Restart, Subcommand
from etcd_resize_cli.diagnosis.situation import Situation

UPDATING_SUBCOMMANDS = frozenset({"adopt", "deploy", "replace", "resize", "upgrade"})
LOCKOUT_OBSTACLE = "a replacement would disconnect clients that cannot connect again"
"""The reason why a replacement that can wait is not advised while no name serves a new client."""
KEY_OBSTACLE = "the snapshots' KMS key must be usable first"
STARTING_OBSTACLE = "a member is still starting"


def find_obstacle(action: Action, situation: Situation) -> str:
    """Return why an action would be refused or would fail now, or an empty string if nothing is known to stop it."""
    return next(_find_obstacles(action, situation), "")


def _find_obstacles(action: Action, situation: Situation) -> Iterator[str]:
    yield from _find_stack_obstacles(action, situation)
    if not situation.report.state:
        return

    yield from _find_interrupted_work(action, situation)
    match action:
        case Restart(names):
            yield from _find_restart_obstacles(names, situation)
        case Replace():
            yield from _find_replacement_obstacles(action, situation)
        case Subcommand(("upgrade", *_)):
            yield from _find_replacement_obstacles(Replace(), situation)
        case Subcommand(("deploy", *_)):
            yield from _find_update_obstacles(situation)
        case Subcommand(("defragment", *_)):
            yield from _find_defragmentation_obstacles(situation)
        case Subcommand(("snapshot",) | ("snapshot", "--check")):
            yield from _find_access_obstacles(situation)
            yield from [KEY_OBSTACLE] if situation.report.select_problems("key") else []


def _find_stack_obstacles(action: Action, situation: Situation) -> Iterator[str]:
    """Yield what in the stack's status or template stops the action, whatever the state of the cluster."""
    if situation.is_changing and not isinstance(action, Restart):
        yield "CloudFormation is changing the stack"
    # Without a cluster, a deployment creates the stack instead of updating it.
    if needs_update(action) and situation.status.has_cluster and not situation.status.allows(Allows.UPDATE):
        yield "the stack accepts no update"
    if is_deployment(action) and situation.deployment_obstacle:
        yield situation.deployment_obstacle


def _find_interrupted_work(action: Action, situation: Situation) -> Iterator[str]:
    """Yield the slow work that the action would disturb. Such an action may be accepted, but is never advised."""
    if situation.report.recovery_running:
        yield "a repair or a restore is running"
    if situation.pending_start and isinstance(action, Restart | Replace):
        starting = {member.name for member in situation.pending_start.members}
        if not action.members or starting.intersection(action.members):
            yield STARTING_OBSTACLE


def is_deployment(action: Action) -> bool:
    """Return whether the action puts this command's template on the stack."""
    return isinstance(action, Subcommand) and action.words[:1] == ("deploy",)


def needs_update(action: Action) -> bool:
    """Return whether the action updates the stack."""
    return isinstance(action, Replace | Subcommand) and not UPDATING_SUBCOMMANDS.isdisjoint(action.words[:1])


def _find_restart_obstacles(names: tuple[str, ...], situation: Situation) -> Iterator[str]:
    yield from _find_failed_zones(situation, names)
    existing = [instance.member for instance in situation.instances if not instance.is_terminated]
    if situation.is_changing and any(existing.count(name) > 1 for name in names):
        yield "the member is being replaced"
    decision = plan_next_restart(situation.assessment, names, situation.status)
    if isinstance(decision, RestartRefusal):
        yield decision.reason


def _find_access_obstacles(situation: Situation) -> Iterator[str]:
    """Yield what keeps the functions from doing anything with etcd."""
    report = situation.report
    if report.select_problems("login", "password"):
        yield "the functions have no access to etcd"
    if report.recovering or not report.has_quorum:
        yield "the functions need a quorum"
    if report.select_problems("corrupt"):
        yield "the alarm CORRUPT is raised"


def _find_update_obstacles(situation: Situation) -> Iterator[str]:
    """Yield what in the cluster makes any update of the stack fail."""
    if unsaved := situation.assessment.unsaved_members:
        yield f"the data of {join_names(unsaved)} must be saved first"
    if situation.assessment.needs_choice_of_data:
        yield "you must first choose the data to continue with"
    yield from _find_access_obstacles(situation)
    if situation.slowness.successor:
        yield "the slow leader must step down first"


def _find_replacement_obstacles(action: Replace, situation: Situation) -> Iterator[str]:
    assessment = situation.assessment
    report = situation.report

    yield from _find_update_obstacles(situation)
    if situation.stack_members and (unknown := set(action.members) - set(situation.stack_members)):
        yield f"the stack has no member {', '.join(sorted(unknown))}"
    if report.select_problems("downgrade"):
        yield "a downgrade is enabled"

    changed = dict(split_words(action.parameters)[0])
    if report.select_problems("no-space") and (quota := (situation.parameters | changed).quota_bytes):
        size = max((member.db_size for member in report.members), default=0)
        yield from [] if has_quota_headroom(size, quota) else ["the database is full"]

    # Every update also removes the members that an earlier one has left behind.
    leaving = [
        member
        for member in assessment.members
        if member.is_own and (member.name in action.members or not (action.members and member.is_wanted))
    ]
    if report.select_problems("key") and any(member in assessment.voters for member in leaving):
        yield KEY_OBSTACLE
    if not (action.zone or changed.keys() & {"SubnetIds", "InstanceType"}):
        yield from _find_failed_zones(situation, [member.name for member in leaving if member.is_wanted])

    if blocking := find_members_that_block_joins(assessment, leaving):
        yield f"no member can join until these are healthy voters, or have been removed: {join_names(blocking)}"
    # The update removes unhealthy voters before any member joins.
    if (verdict := judge_removal(assessment, assessment.unhealthy_voters)).is_unsafe:
        yield verdict.reason
    if assessment.leader in assessment.unhealthy_voters and report.links and report.links.broken:
        yield "the next leader may not reach all members"


def _find_defragmentation_obstacles(situation: Situation) -> Iterator[str]:
    assessment = situation.assessment
    yield from _find_access_obstacles(situation)
    for member in assessment.members:
        if member.role == Role.LEARNER or member in assessment.unhealthy_voters:
            yield f"{member.name} must be a healthy voter first"
        elif (verdict := judge_stop(assessment, [member])).is_unsafe:
            yield str(verdict)


def _find_failed_zones(situation: Situation, names: Collection[str]) -> Iterator[str]:
    """Yield an obstacle for each of these members that is in a zone in which EC2 cannot start instances."""
    for member in situation.assessment.members:
        if member.name in names and member.instance and member.instance.zone in situation.failed_zones:
            yield f"the zone of {member.name} has failed"
