"""Check for members that are down or slow, and for those on which etcd and the stack disagree."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import replace

from etcd_resize.errors import REPAIR_COMMAND
from etcd_resize.model.formats.text import format_command
from etcd_resize.model.formats.versions import parse_version
from etcd_resize.model.membership import (
    ProbeFailure,
    compute_quorum_size,
)
from etcd_resize.planning.health.assessment import (
    AssessedMember,
    Condition,
    Role,
    join_names,
)
from etcd_resize.planning.health.load import describe_excessive_load
from etcd_resize.planning.health.slowness import describe_slowness, is_short_of_resources
from etcd_resize.planning.health.startup import is_starting
from etcd_resize.planning.rules import find_members_that_block_joins
from etcd_resize.planning.safety import ACCESS_REMEDY, judge_removal
from etcd_resize_cli.diagnosis import sizing
from etcd_resize_cli.diagnosis.actions import (
    REPAIR,
    Replace,
    Restart,
    Subcommand,
)
from etcd_resize_cli.diagnosis.checks.load import defer_replacement_if_clients_leak
from etcd_resize_cli.diagnosis.findings import Finding, Severity
from etcd_resize_cli.diagnosis.preconditions import STARTING_OBSTACLE, find_obstacle
from etcd_resize_cli.diagnosis.situation import Situation

KINDS_THAT_NEED_REPLACEMENT = {"disk", "port", "crash", "out-of-memory", "partition"}
"""The causes that a restart of the instance does not remove. systemd already restarts an etcd that has exited."""
START_FAILURES_THAT_NEED_REPLACEMENT = {
    "Client.InstanceInitiatedShutdown",  # The operating system shuts itself down.
    "Client.InternalError",  # EC2 cannot attach the volume.
    "IncorrectInstanceState",  # The instance hangs between two states.
    "InvalidParameterValue",  # The instance has no root volume.
}
"""EC2's reasons for a failed start that lie with the instance. Any other, such as a quota or a blocked account, says
nothing against the member, and may stop a new instance, too."""
REJECTED_START_REMEDY = "first remove the cause of the failed start (docs/incidents/dead-member.md)"
RECENT_RESTART_RANGE_SECONDS = (240.0, 3600.0)
"""If a member is down although its instance was restarted within this range of time ago, another restart will not
help."""
UNPROVEN_SLOWNESS_REMEDY = (
    "that does not prove a fault of its instance, because a request also waits for the network and for other members."
    " Run etcd-resize status again in a minute (docs/incidents/overloaded-member.md)"
)


def check_starting_members(situation: Situation) -> Iterator[Finding]:
    """Report the members that are still starting, and how long to wait for them."""
    if pending := situation.pending_start:
        names = tuple(member.name for member in pending.members)
        yield replace(Finding.from_problem(pending.problem), members=names, obstacle=STARTING_OBSTACLE)


def check_causes(situation: Situation) -> Iterator[Finding]:
    """Report the broken links between members, why each unhealthy member is down, and what holds up a learner.

    A member is left out if another finding gives the reason: its instance does not run, it is starting, slow or cut
    off, or it waits for the leader.
    """
    yield from map(Finding.from_problem, situation.report.select_problems("partition"))

    explained = {
        *(
            instance.member
            for instance in situation.instances
            if instance.is_stopped or instance.is_terminated
        ),
        *(member.name for member in situation.slowness.delayed),
        *(
            member.name
            for member in (situation.pending_start.members if situation.pending_start else ())
            if not member.has_known_cause
        ),
    }
    # While the stack changes, members start and stop without any fault.
    hidden_kinds = {"partition", "starting", "unknown"} if situation.is_changing else {"partition"}

    # A learner has the name of the member that it replaces. If that one is unhealthy, the cause may be its own.
    learners = {member.name for member in situation.assessment.members if member.role == Role.LEARNER}
    learners -= {voter.name for voter in situation.assessment.unhealthy_voters}

    names_by_cause = defaultdict(list)
    for cause in sorted(situation.report.causes, key=lambda cause: cause.member):
        if situation.is_changing and cause.member in learners:
            if cause.kind not in {"starting", "unknown"}:
                text = f"the new member {cause.member} has not caught up: {cause.text}"
                yield Finding(cause.kind, text, cause.remedy, members=(cause.member,))
        elif cause.member not in explained and cause.kind not in hidden_kinds:
            names_by_cause[replace(cause, member="")].append(cause.member)

    for cause, names in names_by_cause.items():
        yield Finding(cause.kind, f"{', '.join(names)}: {cause.text}", cause.remedy, members=tuple(names))


def check_consoles(situation: Situation) -> Iterator[Finding]:
    """Quote the failures on the consoles of the instances whose agents give no usable answer."""
    for name, line in situation.console_failures.items():
        yield Finding("console", f'{name}: the console of its instance shows "{line}"', members=(name,))


def find_removable_foreign_members(situation: Situation) -> list[AssessedMember]:
    """Return the silent members that this stack did not add, and that can safely be removed.

    If the stack has joined an existing cluster, a member that has run before is excluded, because its owner may
    start it again.
    """
    is_joined_cluster = bool(situation.parameters.existing_endpoints)
    members = [
        member
        for member in situation.assessment.members
        if not (member.is_own or member.is_responding or (is_joined_cluster and member.reported.name))
        and member.reported.failure is not ProbeFailure.SPLIT
    ]
    return [] if judge_removal(situation.assessment, members).is_unsafe else members


def check_foreign_members(situation: Situation) -> Iterator[Finding]:
    """Report each member that this stack did not add, unless it is a healthy voter."""
    removable = find_removable_foreign_members(situation)
    size = len(situation.assessment.voters)
    for member in situation.assessment.members:
        if member.name in situation.report.list_affected_members("split"):
            continue
        if member.is_own or (member.is_serving and (member.role == Role.VOTER or situation.is_changing)):
            continue

        state = "is not healthy" if member.is_responding else "does not answer"
        remedy = f"start it again. If it is lost, run etcdctl member remove {member.id}"
        if member.is_serving:
            state = "is a learner"
            remedy = f"run etcdctl member promote {member.id}, or remove it"

        text = f"{member.name} ({member.id}) {state}, and the stack has not added it"
        if member.role == Role.VOTER and (needed := compute_quorum_size(size)) > compute_quorum_size(
            size - 1
        ):
            text += f". Because of it, a quorum needs {needed} members, and not {needed - 1}"

        finding = Finding("foreign", text, remedy, members=(member.name,))
        yield replace(finding, remedy="", actions=(REPAIR,)) if member in removable else finding


def check_restartable_members(situation: Situation) -> Iterator[Finding]:
    """Report the members that are down, and that a restart of their instances may bring back."""
    if down := [
        member for member in _list_down_members(situation) if not _is_restart_futile(member, situation)
    ]:
        names = tuple(dict.fromkeys(member.name for member in down))
        safe = tuple(name for name in names if not find_obstacle(Restart((name,)), situation))
        rejections = list(_describe_rejected_starts(down, situation))
        text = ". ".join((*map(_describe_failure, down), *rejections))
        remedy = REJECTED_START_REMEDY if rejections else ""
        yield Finding("unhealthy", text, remedy, (Restart(safe or names),), members=names)


def _list_down_members(situation: Situation) -> list[AssessedMember]:
    """Return the stack's members that etcd lists, and that do not serve for a reason of their own.

    Members that are starting, slow, joining, waiting for a quorum or only in need of a new certificate are left out.
    A member that should have left counts only while the quorum may need it.
    """
    needs_all = judge_removal(situation.assessment, situation.assessment.unhealthy_voters).is_unsafe
    return [
        member
        for member in situation.assessment.members
        if member.reported.id
        and member.is_own
        and (member.is_wanted or needs_all or situation.is_changing)
        and not (member.is_serving or member in situation.slowness.delayed)
        and not is_starting(situation.assessment, member)
        and not (situation.is_changing and member.role == Role.LEARNER)
        and not (member.cause and member.cause.kind == "certificate")
        and (situation.report.has_quorum or member.cause or not member.is_responding)
    ]


def _is_restart_futile(member: AssessedMember, situation: Situation) -> bool:
    """Return whether a restart cannot bring a member back, or has not brought it back."""
    if (
        member.divergence
        or member.would_lose_data_in_restart
        or member.condition == Condition.LOST
        or (member.cause and member.cause.kind in KINDS_THAT_NEED_REPLACEMENT)
    ):
        return True

    instance = member.instance
    if instance and instance.is_stopped:
        # The user's permissions may succeed where those of the health function have not, such as for a volume's key.
        reason = situation.rejected_starts.get(instance.id)
        return situation.report.has_quorum and reason in START_FAILURES_THAT_NEED_REPLACEMENT

    min_seconds, max_seconds = RECENT_RESTART_RANGE_SECONDS
    if not instance or instance.seconds_since_restart <= min_seconds:
        return False

    # EC2 does not show a reboot, so only the health function knows about its own.
    failed_names = situation.report.list_affected_members("restart-failed")
    if situation.report.has_quorum and member.name in failed_names:
        return True
    return instance.state == "running" and instance.seconds_since_restart < max_seconds


def _describe_failure(member: AssessedMember) -> str:
    if member.divergence:
        return f"{member.name} can return only without its data, so the cluster loses any writes that only it has"
    if member.role == Role.ABSENT:  # It was removed, or it has never joined. The report does not say which.
        return f"{member.name} is not a member of the cluster"
    if member.is_serving:
        return f"{member.name} is still a learner, so it has no vote"
    instance = (
        f", and its instance {member.instance.id} is {member.instance.state}" if member.instance else ""
    )
    text = f"{member.name} is not healthy: {member.reported.problem or 'it stops'}{instance}"

    # Deleted files that the agent reports now have a finding of their own.
    if member.would_lose_data_in_restart and not member.figures.deleted_files:
        return f"{text}. Its agent last reported deleted files, so do not reboot it"
    return text


def _describe_rejected_starts(members: Iterable[AssessedMember], situation: Situation) -> Iterator[str]:
    """Yield EC2's reason for each of these members whose instance the user has tried to start in vain."""
    for member in members:
        if member.instance and member.instance.id in situation.rejected_starts:
            reason = situation.rejected_starts[member.instance.id] or "EC2 gives no reason"
            yield f"Your start of {member.instance.id} has failed: {reason}"


def check_members_to_replace(situation: Situation) -> Iterator[Finding]:
    """Report the members of the stack that only a new instance can bring back."""
    futile = [member for member in _list_down_members(situation) if _is_restart_futile(member, situation)]
    if situation.report.has_quorum and not situation.is_changing:
        futile += [
            member
            for member in situation.assessment.members
            if member.role == Role.ABSENT or (member.role == Role.LEARNER and member.is_serving)
        ]

    if situation.assessment.unsaved_members or situation.assessment.needs_choice_of_data:
        futile = [member for member in futile if not member.divergence]
    members = [member for member in futile if member.is_wanted]
    displaced = _list_displaced_names(situation)
    # A displaced member has a voting successor of the same name, which check_incomplete_rollback explains.
    members = [member for member in members if member.role != Role.ABSENT or member.name not in displaced]

    if members:
        # A slow member that keeps new ones from joining must go in the same update.
        slow = [
            member
            for member in find_members_that_block_joins(situation.assessment)
            if member in situation.slowness.slow
        ]
        names = tuple(
            sorted({member.name for member in (*members, *slow) if member.is_wanted} | set(displaced))
        )

        killed = [member for member in members if member.cause and member.cause.kind == "out-of-memory"]
        action = Replace(names, sizing.suggest_larger_instance_type(situation.parameters) if killed else ())
        if not any(voter.is_wanted for voter in situation.assessment.voters):
            action = suggest_reconciliation(situation)

        text = ". ".join((*map(_describe_failure, members), *_describe_rejected_starts(members, situation)))
        may_be_hidden = any(
            member.may_vote
            and not member.is_responding
            and not (member.has_known_cause or member.divergence or member.would_lose_data_in_restart)
            for member in members
        )
        remedy = (
            f"a restart has not helped. If clients can reach it, {ACCESS_REMEDY}" if may_be_hidden else ""
        )
        finding = Finding("stray", text, remedy, (action,), members=names)
        yield defer_replacement_if_clients_leak(finding, situation) if killed == members else finding


def _list_stranded_voters(situation: Situation) -> list[AssessedMember]:
    """Return the voters that a failed update has added, and that the stack no longer has."""
    if situation.is_changing or situation.report.recovering or not situation.report.members:
        return []
    return [voter for voter in situation.assessment.voters if voter.is_own and not voter.is_wanted]


def _list_displaced_names(situation: Situation) -> list[str]:
    """Return the names of the stack's members that have left the cluster, while their successors still vote."""
    names = {voter.name for voter in _list_stranded_voters(situation)}
    names -= {voter.name for voter in situation.assessment.voters if voter.is_wanted}
    return sorted(names.intersection(situation.stack_members))


def check_incomplete_rollback(situation: Situation) -> Iterator[Finding]:
    """Report a replacement or an upgrade that has failed too late for a rollback to bring all members back.

    The cluster now depends on members that the stack no longer has. CloudFormation cannot adopt their instances, so
    the way out is another replacement, with settings that let its members join.
    """
    if not (displaced := _list_displaced_names(situation)):
        return

    stranded = _list_stranded_voters(situation)
    versions = ", ".join(sorted({voter.reported.version for voter in stranded} - {""}))
    version_text = f" with etcd {versions}" if versions else ""
    labels = ", ".join(f"{voter.name} at {voter.address}" for voter in stranded)
    text = (
        f"an update has failed after it had replaced {', '.join(displaced)}, and the previous members have not"
        f" rejoined. The cluster keeps the new members{version_text} ({labels}), although the stack no longer has them"
    )

    remedy = (
        "do not terminate their instances, because they hold the data. Let another update replace them, and then run"
        f" {REPAIR_COMMAND} to delete their instances"
    )
    corrections = (obstacle.actions for obstacle in check_join_obstacles(situation) if obstacle.actions)
    actions = next(corrections, (suggest_reconciliation(situation),))
    yield Finding("ghost", text, remedy, actions, members=tuple(voter.name for voter in stranded))


def check_leftover_members(situation: Situation) -> Iterator[Finding]:
    """Report the members that a failed update has left in etcd or in the stored state, and that are not needed.

    The stack does not have these members, so no command can name them.
    """
    needed = _list_stranded_voters(situation) if _list_displaced_names(situation) else []
    leftovers = [
        member
        for member in situation.assessment.members
        if member.is_own and not member.is_wanted and member not in needed
    ]

    if leftovers and situation.report.members and not situation.is_changing:
        sentences = [
            f"{member.name} is no member, but the stored state still lists it"
            if member.role == Role.ABSENT
            else f"{member.name} ({member.id}) should have left the cluster"
            for member in leftovers
        ]
        yield Finding(
            "ghost",
            f"{'. '.join(sentences)}. The next replacement of a member cleans this up",
            actions=(suggest_reconciliation(situation),),
            members=tuple(member.name for member in leftovers),
        )


def suggest_reconciliation(situation: Situation) -> Replace:
    """Return the smallest replacement that makes the stack reconcile etcd's membership.

    It replaces the members that a failed update has displaced, or else a single member, preferably not the leader.
    If the stack has no member to keep, it replaces all.
    """
    assessment = situation.assessment
    if wanted := [voter for voter in assessment.voters if voter.is_wanted]:
        follower = min(wanted, key=lambda voter: voter == assessment.leader)
        return Replace(tuple(_list_displaced_names(situation)) or (follower.name,))
    size = max((member.db_size for member in situation.report.members), default=0)
    return Replace(parameters=sizing.suggest_larger_quota(situation.parameters, size))


def check_slow_leader(situation: Situation) -> Iterator[Finding]:
    """Report a leader that still serves, but is so slow that another member should take over."""
    if (
        situation.report.has_quorum
        and situation.slowness.successor
        and (leader := situation.assessment.leader)
    ):
        yield Finding(
            "slow",
            f"{leader.name} responds too slowly, {describe_slowness(leader)[0]}. It is the leader, so all clients wait"
            " for it",
            "move the leadership to another member first",
            (REPAIR,),
            members=(leader.name,),
        )


def check_slow_members(situation: Situation) -> Iterator[Finding]:
    """Report each slow member, except for a leader that should step down, and the delays that have no known cause."""
    slowness = situation.slowness
    leader = situation.assessment.leader
    if not situation.report.has_quorum:
        return

    slow = [member for member in slowness.slow if not (slowness.successor and member == leader)]
    unproven = [member for member in slow if _may_be_sound(member, situation)]
    # The clients of an overloaded member would move on to its replacement.
    names = tuple(
        member.name
        for member in slow
        if member.is_wanted
        and member not in unproven
        and not describe_excessive_load(member.figures.client_load)
    )

    for member in slow:
        cause, remedy = describe_slowness(member)
        if member in unproven and not describe_excessive_load(member.figures.client_load):
            remedy = UNPROVEN_SLOWNESS_REMEDY
        actions = (Replace(names),) if member.name in names else ()
        yield Finding(
            "slow", f"{member.name} responds too slowly, {cause}", remedy, actions, members=(member.name,)
        )

    if slowness.unexplained and leader:
        yield Finding(
            "slow",
            f"requests to {join_names(slowness.unexplained)} take too long, and the cause is unknown. Every request"
            f" involves the leader {leader.name}, and nothing shows whether its volume is slow",
            f"run etcd-resize status again in a minute, and look for slow fsyncs with"
            f" etcd-resize logs {format_command(leader.name)}",
            members=tuple(member.name for member in slowness.unexplained),
        )


def _may_be_sound(member: AssessedMember, situation: Situation) -> bool:
    """Return whether a slow member serves, at least at times, and nothing but its delay points to its instance."""
    return (member.is_serving or member.id in situation.recently_serving) and not is_short_of_resources(
        member
    )


def check_join_obstacles(situation: Situation) -> Iterator[Finding]:
    """Report the settings with which a new member could not join.

    An upgrade that fails after the old members have left rolls back ``EtcdVersion`` and the recorded version. The
    functions do not check the recorded version, and check neither while the stored state lists no members, so both
    are also compared with the running version here.
    """
    yield from (Finding.from_problem(problem, Severity.WARNING) for problem in situation.placement_problems)
    if problems := situation.report.select_problems("join"):
        yield from (Finding.from_problem(problem, Severity.WARNING) for problem in problems)
        return

    parameters = situation.parameters
    is_selected = parameters.etcd_version or parameters.etcd_release or parameters.etcd_image
    configured = parse_version(parameters.etcd_version if is_selected else situation.recorded_version)
    versions = {member.version for member in situation.report.members} - {""}
    lowest = min(versions, key=lambda version: parse_version(version) or (), default="")
    running = parse_version(lowest)

    if configured and running and running[:2] > configured[:2]:
        configured_text = ".".join(map(str, configured))
        text = (
            f"the members run etcd {lowest}, but new ones would get {configured_text}, and could not join"
            if is_selected
            else f"the members run etcd {lowest}, but the stack has not completed the upgrade from {configured_text}"
        )
        yield Finding("outdated", text, "", (Subcommand(("upgrade", lowest)),), Severity.WARNING)
