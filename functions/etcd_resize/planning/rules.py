"""Define the rules that all plans share: which conditions block a change, and which member to use for a task.

This module does no I/O.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from urllib.parse import urlsplit

from etcd_resize.errors import REPAIR_COMMAND, Problem, Refused
from etcd_resize.model.aws.instances import ImageDescription
from etcd_resize.model.formats.text import format_command, format_hash_comparison_command
from etcd_resize.model.membership import (
    CORRUPT_ALARM,
    NOSPACE_ALARM,
    ClusterView,
    Member,
    compute_quorum_size,
    format_hex_id,
)
from etcd_resize.model.plan import (
    CHECK_STATUS_REMEDY,
    DisarmAlarm,
    JoinCommand,
    MoveLeader,
    Plan,
    Refuse,
    StartEtcd,
    Wait,
    WaitCause,
    format_replacement_remedy,
)
from etcd_resize.model.urls import PEER_PORT, build_peer_url, is_tls
from etcd_resize.planning.health.assessment import (
    AssessedMember,
    Assessment,
    Condition,
    Quorum,
    Role,
    assess_view,
    join_names,
)
from etcd_resize.planning.health.links import NETWORK_REMEDY
from etcd_resize.planning.health.slowness import assess_slowness
from etcd_resize.planning.network.advertised_urls import plan_refusal_if_unreachable_urls
from etcd_resize.planning.safety import (
    Risk,
    Verdict,
    choose_successor,
    judge_removal,
    judge_stop,
)


@dataclass(frozen=True)
class Progress:
    """The progress of one event. It is not stored, so each event starts without any progress."""

    accepted_commands: frozenset[JoinCommand] = frozenset()
    """The join commands that instances have accepted."""
    started: frozenset[StartEtcd] = frozenset()
    """The commands to start etcd immediately that have been sent."""
    joined: bool = False
    """Whether a member has become a voter, or has been restarted."""
    left: bool = False
    """Whether a member has been removed, and no member has joined since."""
    snapshot_taken: bool = False
    protected: frozenset[str] = frozenset()
    """The IDs of the instances that this event has protected."""
    unprotected: frozenset[str] = frozenset()
    """The IDs of the instances that this event has unprotected."""
    unstarted: tuple[str, ...] = ()
    """The peer URL of each learner that was removed because it did not start. A URL appears once for each attempt."""
    drained: frozenset[int] = frozenset()
    """The IDs of the members whose clients have been drained before a defragmentation."""
    defragmented: frozenset[int] = frozenset()
    """The IDs of the members that have been defragmented."""
    transfers: tuple[MoveLeader, ...] = ()
    """The attempts to move the leadership, including the failed ones."""
    disarmed: bool = False
    """Whether the NOSPACE alarm has been disarmed, and no member has left since."""
    healthy_for: float = 0.0
    """The number of seconds for which all members have been continuously healthy."""
    waited_for: WaitCause | None = None
    """The cause of the current wait."""
    waited_for_member: int = 0
    """The ``member_id`` of the current wait."""
    waited: float = 0.0
    """The number of seconds for which ``waited_for`` has been the only cause of waiting."""


HEALTH_TIMEOUT_SECONDS = 30.0
"""How long to wait for unhealthy members, for a quorum, or for a learner that was added outside this stack.

An election takes one to two seconds, and the restart of a small member a few seconds more. A problem that lasts longer
needs an operator, unless ``health.startup`` finds that a member is still starting.
"""


def format_member_labels(members: Iterable[Member]) -> str:
    """Join the labels of the members with commas, for use in an error message."""
    return ", ".join(member.label for member in members)


def plan_wait_if_no_quorum(view: ClusterView) -> Wait | None:
    """Return a wait step if the cluster has no quorum. Its message names the members that must be started again."""
    if view.has_quorum:
        return None

    voters = view.voters
    down = [member for member in voters if not member.health.reachable]
    needed = compute_quorum_size(len(voters))
    advice = f"start {format_member_labels(down)}" if down else "wait until they have elected a leader"

    summary = "the cluster has no quorum"
    if assess_view(view).quorum == Quorum.UNKNOWN:
        summary = f"as far as the functions can see, {summary}"
    elif any(voter.health.leader == voter.id for voter in voters) and not down:
        summary = "the cluster serves no reads in time"
        advice = "its leader may be too slow"

    reason = (
        f"{summary}: {len(voters) - len(down)} of {len(voters)} voting members answer,"
        f" and {needed} must; {advice}"
    )
    # A repair does not help if the cause is a blocked port or a full disk, which a view does not show.
    remedy = f"{CHECK_STATUS_REMEDY}, which shows whether to run {REPAIR_COMMAND}"
    return Wait("no quorum", reason, HEALTH_TIMEOUT_SECONDS, remedy=remedy, extends_for_starts=True)


def plan_refusal_if_alarm(view: ClusterView, quota: float = 0) -> Refuse | None:
    """Return a refusal if an etcd alarm prevents new members from joining.

    During a NOSPACE alarm, etcd rejects writes but still adds members. That alarm is therefore accepted if the new
    members' ``quota`` is large enough to end it.
    """
    nospace_alarms = view.find_alarms(NOSPACE_ALARM)
    if refusal := plan_refusal_if_corrupt(view):
        return refusal
    if not nospace_alarms:
        return None
    if has_quota_headroom(max(member.health.db_size for member in view.members), quota):
        return None
    advice = (
        "free space, or set a larger QuotaBackendBytes and switch Members, which replaces all members."
        f" To see what fills the database, {CHECK_STATUS_REMEDY}"
    )
    return Refuse(f"etcd has raised the alarm {', '.join(map(str, nospace_alarms))}", advice)


DOWNGRADE_CANCEL_COMMAND = "etcdctl downgrade cancel"


def plan_refusal_if_downgrade_enabled(view: ClusterView) -> Refuse | None:
    """Return a refusal if ``etcdctl downgrade enable`` has run, after which etcd rejects members of its own version."""
    if not view.downgrade_target:
        return None
    return Refuse(
        f"a downgrade to etcd {view.downgrade_target} is enabled, so no member can be added or replaced",
        f"run {DOWNGRADE_CANCEL_COMMAND}",
    )


def plan_refusal_if_corrupt(view: ClusterView) -> Refuse | None:
    """Return a refusal if the CORRUPT alarm is active, because the cluster must not be changed during that alarm."""
    corrupt_alarms = view.find_alarms(CORRUPT_ALARM)
    if not corrupt_alarms:
        return None
    advice = "run etcd-resize repair, then replace this member"
    if not all(alarm.member_id for alarm in corrupt_alarms):
        command = format_hash_comparison_command(
            url for voter in view.voters for url in voter.client_urls[:1]
        )
        advice = f"{command} shows whose data differ. Remove that member, then disarm the alarm"
    return Refuse(
        f"etcd has raised the alarm {', '.join(map(str, corrupt_alarms))}, and refuses all writes", advice
    )


DISARM_QUOTA_FRACTION = 0.9
"""The NOSPACE alarm is disarmed only if each member's database is smaller than this fraction of its quota."""


def has_quota_headroom(size: int, quota: float) -> bool:
    """Return whether a database of ``size`` bytes uses less than ``DISARM_QUOTA_FRACTION`` of ``quota``."""
    return size < DISARM_QUOTA_FRACTION * quota


def plan_disarm_nospace_alarm(
    view: ClusterView, quotas: Mapping[str, int], *, disarmed: bool
) -> tuple[DisarmAlarm, ...]:
    """Plan to disarm the NOSPACE alarm if every member has enough space again. etcd never does this by itself.

    The result is empty while the CORRUPT alarm is active, or if ``disarmed`` says that the step has already been
    taken.

    ``quotas`` maps each member's address to its quota in bytes. The quotas of members that were added outside this
    stack are unknown, so such members never count as having enough space.
    """
    if disarmed or not view.find_alarms(NOSPACE_ALARM) or view.find_alarms(CORRUPT_ALARM):
        return ()
    all_have_headroom = all(
        member.health.reachable
        and any(has_quota_headroom(member.health.db_size, quotas.get(host, 0)) for host in member.hosts)
        for member in view.members
    )
    return (DisarmAlarm(),) if all_have_headroom else ()


def describe_members_that_stay_full(
    view: ClusterView, quotas: Mapping[str, int], staying_names: Collection[str]
) -> str:
    """Return a warning if an update keeps members whose quota prevents the end of a NOSPACE alarm, or an empty string.

    ``quotas`` maps each managed member's address to its quota in bytes.
    """
    full_members = [
        member
        for member in view.members
        for host in member.hosts & quotas.keys()
        if member.name in staying_names and not has_quota_headroom(member.health.db_size, quotas[host])
    ]
    if not (full_members and view.find_alarms(NOSPACE_ALARM)):
        return ""
    return (
        "the database is full, and some members lack the larger QuotaBackendBytes, so clients cannot write"
        f" until these are replaced: {format_member_labels(full_members)}. Run etcd-resize replace --all"
    )


def plan_refusal_if_wrong_peer_port(members: Iterable[Member], own_hosts: Collection[str]) -> Refuse | None:
    """Return a ``Refuse`` step if one of the stack's members is registered in etcd with the wrong peer port.

    The member does not listen on that port, so a new member would fail to fetch the member list from it.
    ``own_hosts`` contains the addresses of the stack's members.
    """
    for member in members:
        address = next(iter(member.hosts & set(own_hosts)), "")
        if address and all(urlsplit(url).port != PEER_PORT for url in member.peer_urls):
            url = member.peer_urls[0]
            expected = build_peer_url(address, tls=is_tls(url))
            return Refuse(
                f"{member.label} is registered with the peer URL {url}, at which no new member can reach it",
                f"run etcdctl member update {format_hex_id(member.id)} --peer-urls={expected}",
            )
    return None


def plan_wait_if_unhealthy(
    voters: Sequence[Member], own_hosts: Collection[str] | None = None, *, is_resize: bool = False
) -> Wait | None:
    """Return a wait step if any of ``voters`` is unhealthy.

    ``own_hosts`` contains the addresses of the stack's members, or is None if all voters belong to the stack. Other
    members get different advice, because a stack cannot replace them. With ``is_resize``, the remedy names the
    parameters that replace the stack's own members.
    """
    unhealthy_voters = [member for member in voters if not member.health.serving]
    if not unhealthy_voters:
        return None

    for member in unhealthy_voters:
        if own_hosts is not None and not member.hosts & set(own_hosts):
            reason = (
                f"{member.label} is not healthy, and does not belong to this stack: start it again,"
                f" or if it is lost, run etcdctl member remove {format_hex_id(member.id)}, then deploy again"
            )
            return Wait("unhealthy", reason, HEALTH_TIMEOUT_SECONDS)

    reasons = ", ".join(
        f"{member.label} {'is not healthy' if member.started else 'has not started'}"
        for member in unhealthy_voters
    )
    remedy = format_replacement_remedy(member.name for member in unhealthy_voters) if is_resize else ""
    return Wait("unhealthy", reasons, HEALTH_TIMEOUT_SECONDS, remedy=remedy, extends_for_starts=True)


def find_members_that_block_joins(
    assessment: Assessment, leaving: Collection[AssessedMember] = ()
) -> list[AssessedMember]:
    """Return the members that must be healthy voters again, or be among the ``leaving``, before a new one can join.

    If a follower is unhealthy only because it waits for the leader, the leader is returned instead. The stack and the
    command both refuse an update in advance by this list. ``planning.resize`` checks again before each join.
    """
    waiting = [member for member in assess_slowness(assessment).waiting if not member.is_serving]

    def blocks_joins(member: AssessedMember) -> bool:
        if member.role != Role.VOTER:
            return True
        if waiting and member == assessment.leader:
            return True
        return not (member.is_serving or member in waiting)

    return [member for member in assessment.members if member not in leaving and blocks_joins(member)]


def plan_wait_if_learner_pending(view: ClusterView) -> Wait | None:
    """Return a ``Wait`` step if the cluster has a learner, or otherwise None.

    etcd allows only one learner at a time, so no other member can join until that learner is promoted or removed.
    """
    if not view.learners:
        return None
    reason = (
        f"{format_member_labels(view.learners)} is still a learner, and etcd allows only one at a time:"
        " promote or remove it, then deploy again"
    )
    # A learner that is receiving its data will be promoted by the tool that added it, so there is no timeout.
    all_started = all(learner.started for learner in view.learners)
    return Wait("learner", reason, float("inf") if all_started else HEALTH_TIMEOUT_SECONDS)


def find_quota_error(quota: float, size: int) -> Refused | None:
    """Return an error if a database of ``size`` bytes does not fit into a member's ``quota``, or otherwise None.

    As soon as such a member applies a write, even as a learner, etcd raises the NOSPACE alarm and rejects all
    writes. This was observed with 3.5.36, 3.6.17 and 3.7.4.
    """
    if size < quota:
        return None
    return Refused(
        f"the database has {size} bytes and QuotaBackendBytes is {quota}, so etcd would stop all writes",
        "increase it for all members, or defragment the cluster",
    )


def plan_refusal_if_over_quota(view: ClusterView, quota: float) -> Refuse | None:
    """Return a refusal if the database is too large for new members with the given ``quota``."""
    size = max((member.health.db_size for member in view.voters), default=0)
    error = find_quota_error(quota, size)
    return Refuse(error.problem.text, error.problem.remedy) if error else None


SYSTEM_VOLUME_GIB = 4
"""The space that a root volume needs for the operating system and etcd's write-ahead log.

The log stays small (0.5 GiB with values of 512 KiB written at full speed), because etcd takes an internal snapshot
every ``tuning.SNAPSHOT_COUNT`` entries.
"""
MAX_DATABASE_COPIES = 3
"""The number of copies of the data that a root volume may hold at once.

The copies are the database, a snapshot that the member receives, and the copy that a defragmentation makes.
"""


def compute_min_volume_gib(quota: int) -> int:
    """Return the smallest root volume for a database of ``quota`` bytes."""
    return SYSTEM_VOLUME_GIB + math.ceil(MAX_DATABASE_COPIES * quota / 1024**3)


def find_volume_size_error(volume_gib: int, quota: int) -> Refused | None:
    """Return an error if a root volume is too small for a database of ``quota`` bytes, or otherwise None."""
    min_gib = compute_min_volume_gib(quota)
    if volume_gib >= min_gib:
        return None
    return Refused(
        f"VolumeSize {volume_gib} is too small for QuotaBackendBytes {quota},"
        f" because a member can need room for {MAX_DATABASE_COPIES} copies of its data",
        f"set VolumeSize to {min_gib} or more",
    )


def find_volume_size_warning(volume_gib: int, image: ImageDescription) -> Problem | None:
    """Return a warning if the AMI needs a larger root volume than ``volume_gib``, or otherwise None.

    EC2 cannot launch the image on a smaller volume, so new members get a volume of the image's size. This is not an
    error, because an error would block every replacement, including automatic ones, as soon as a larger image is
    published.
    """
    if image.size <= volume_gib:
        return None
    text = f"the image needs {image.size} GiB, so new members get a volume of that size"
    remedy = f"set VolumeSize={image.size} when you next replace all members, or choose another ImageId"
    return Problem("instance", text, remedy)


def plan_wait_if_unsafe(verdict: Verdict) -> Wait | None:
    """Return a wait step if an action would cost the quorum."""
    return plan_wait_until_safe(verdict.reason, verdict.remedy) if verdict.is_unsafe else None


def plan_wait_if_removal_unsafe(view: ClusterView, *members: Member) -> Wait | None:
    """Return a wait step if removing these members one after the other would cost the quorum."""
    assessment = assess_view(view)
    return plan_wait_if_unsafe(judge_removal(assessment, assessment.select(*members)))


def plan_wait_until_safe(reason: str, remedy: str = "") -> Wait:
    """Return the step that postpones an action which is not known to be safe, and that refuses it in the end."""
    return Wait(
        "weak",
        reason,
        HEALTH_TIMEOUT_SECONDS,
        remedy=remedy,
        restarts_stabilization=False,
        extends_for_starts=True,
    )


def plan_leadership_transfer(
    view: ClusterView, leader: Member, leaving: Sequence[Member] = (), attempts: Sequence[MoveLeader] = ()
) -> MoveLeader | Wait:
    """Plan to hand the leadership to a healthy voter that can keep it while the members in ``leaving`` are removed.

    Every leadership transfer can lose writes in etcd, so a plan transfers the leadership only once. If earlier
    ``attempts`` have not moved it away from this leader, the voters that were tried least often are preferred.
    """
    assessment = assess_view(view)
    healthy = [voter for voter in assessment.voters if voter.is_serving]
    failures = Counter(format_hex_id(step.target.id) for step in attempts if step.leader.id == leader.id)

    for count in sorted({failures[voter.id] for voter in healthy}):
        candidates = [voter for voter in healthy if failures[voter.id] == count]
        if successor := choose_successor(assessment, candidates, assessment.select(*leaving)):
            return MoveLeader(
                leader, next(voter for voter in view.voters if format_hex_id(voter.id) == successor.id)
            )

    reason = f"no member could lead a majority instead of {leader.label}"
    if view.links and view.links.broken:
        return plan_wait_until_safe(f"{reason}: {view.links.describe_broken_links()}", NETWORK_REMEDY)
    return plan_wait_until_safe(reason)


def judge_restart(view: ClusterView, *members: Member) -> Verdict:
    """Judge whether the cluster keeps its quorum while these members restart."""
    assessment = assess_view(view)
    return judge_stop(assessment, assessment.select(*members))


def can_drain_member(view: ClusterView, member: Member) -> bool:
    """Return whether a member's etcd can be shut down safely to move its clients to other members.

    The member must be a follower, all voters must be healthy, and the other voters must form a quorum. The member's
    etcd restarts afterwards, unless the member is removed.
    """
    is_follower = any(voter.id == member.id and voter != view.leader for voter in view.voters)
    are_all_healthy = all(voter.health.serving for voter in view.voters)
    return is_follower and are_all_healthy and judge_restart(view, member).risk < Risk.INTERRUPTION


def can_drain_beside_other_stack(view: ClusterView, own_addresses: Collection[str]) -> bool:
    """Return whether this stack may drain a leaving member, although another stack may be shrinking, too.

    The stacks of one cluster have separate locks. Only one of them can have a majority of the voters, so any other
    needs a quorum that survives two drains at once.
    """
    quorum_size = compute_quorum_size(len(view.voters))
    own_count = sum(not voter.hosts.isdisjoint(own_addresses) for voter in view.voters)
    return own_count >= quorum_size or len(view.voters) - 2 >= quorum_size


def choose_snapshot_source(view: ClusterView, *, avoid: Collection[Member] = ()) -> Member:
    """Choose a healthy voter to take a snapshot from.

    A member that etcd has named corrupt comes last. If possible, the choice is also neither the leader, which has the
    highest load, nor a member in ``avoid``.
    """
    serving = [member for member in view.voters if member.health.serving]
    return min(
        serving,
        key=lambda member: (
            view.is_named_corrupt(member),
            member == view.leader,
            member in avoid,
            member.name,
        ),
    )


RESTORE_FROM_OFF = "off"
"""The value of ``RestoreFrom`` that starts an empty cluster, even if the previous stack of the same name was
supposed to restore a snapshot."""


def build_cluster_name_error(current: str) -> Refused:
    """Return the refusal of an update that renames the cluster."""
    return Refused("ClusterName cannot be changed", f"set it to {current} again")


def build_release_downgrade_error(deployed: str, requested: str) -> Refused:
    """Return the refusal of an update to an earlier release of etcd-resize, which may not understand the state."""
    return Refused(
        f"this stack was deployed with release {deployed}, and this is release {requested}",
        "update your checkout",
    )


def find_tls_error(*, has_tls: bool, wants_tls: bool) -> Refused | None:
    """Return an error if an update turns TLS on or off, or otherwise None."""
    if wants_tls == has_tls:
        return None
    current = "on" if has_tls else "off"
    return Refused("Tls cannot be changed", f"set Tls={current} again, or create a new cluster")


def find_restore_from_error(current: str, requested: str) -> Refused | None:
    """Return an error if an update names a new snapshot for an existing cluster, which would keep its data."""
    if requested in {"", RESTORE_FROM_OFF, current}:
        return None
    return Refused(
        "RestoreFrom is only for a new cluster, and this stack has one",
        'set RestoreFrom="". To get the snapshot\'s data without a deletion, run'
        f" etcd-resize restore {format_command(requested)} instead. If another stack has taken the"
        " snapshot, even a deleted one of this name, set --stack to an unused name",
    )


@dataclass(frozen=True)
class RequestedChange:
    """The cluster configuration that a deployment requests."""

    size: int
    """The requested number of members of the stack."""
    quota: int
    """The database quota of each member of the stack, in bytes."""
    managed_addresses: frozenset[str]
    """The addresses of the stack's current members."""
    takes_ownership: bool = False
    """Whether the stack takes over the cluster with this deployment, so that deleting the stack deletes the cluster."""
    replaces_members: bool = False
    """Whether the deployment replaces any member."""


def preflight_check(view: ClusterView, change: RequestedChange, unresolved_names: Collection[str]) -> Plan:
    """Check whether the cluster can accept a requested change, before any instance is created.

    Return an empty plan if the change can proceed. Otherwise, return a plan with one ``Wait`` or ``Refuse`` step.

    ``unresolved_names`` contains the host names from ``collect_dns_names`` that DNS cannot resolve. The URLs of an
    existing cluster are checked only when a stack joins that cluster. A stack that has already joined may stay.
    """
    external_voters = [member for member in view.voters if not member.hosts & change.managed_addresses]
    blocker = plan_wait_if_no_quorum(view) or plan_refusal_if_alarm(view, change.quota)
    if not change.managed_addresses:
        blocker = blocker or plan_refusal_if_unreachable_urls(external_voters, unresolved_names)

    external_members = [member for member in view.members if not member.hosts & change.managed_addresses]
    if change.takes_ownership and external_members:
        labels = format_member_labels(external_members)
        reason = f"without ExistingEndpoints, the cluster is deleted with this stack, and {labels} with it"
        advice = "set ExistingEndpoints again. To remove these members, run etcd-resize adopt"
        blocker = blocker or Refuse(reason, advice)

    if change.replaces_members or change.size > len(change.managed_addresses):
        blocker = blocker or plan_refusal_if_downgrade_enabled(view)
    if change.size > len(change.managed_addresses):
        blocker = (
            blocker
            or plan_refusal_if_over_quota(view, change.quota)
            or plan_refusal_if_wrong_peer_port(view.voters, change.managed_addresses)
            or plan_wait_if_unhealthy(external_voters, change.managed_addresses)
        )

    return Plan("look at the cluster before instances are made", (blocker,) if blocker else ())


def find_resize_blocker(
    assessment: Assessment, staying_addresses: Collection[str], *, grows: bool, removes_voter: bool
) -> Wait | Refuse | None:
    """Return a step that holds a resize back if a member at one of the ``staying_addresses`` is certainly down.

    No member joins or leaves beside such a voter, and a member that has no vote would have to join first. A shrink
    whose members have all left already changes nothing in etcd, so it succeeds beside a voter that is down.

    A member that is only silent may be back in time. One whose agent finds no etcd holds only a growth back, and gets a
    moment, because its instance may be booting.
    """
    staying = [
        member for member in find_members_that_block_joins(assessment) if member.address in staying_addresses
    ]
    needs_join = grows or any(member.role != Role.VOTER for member in staying)
    summary = f"no member can {'join' if grows else 'leave'}, because these are down"

    halted = {}
    for member in staying:
        instance = member.instance
        if not instance:
            continue
        if instance.is_stopped or instance.is_terminated:
            halted[member.name] = f"{member.name} (its instance {instance.id} is {instance.state})"

    changes_membership = needs_join or removes_voter
    if halted and changes_membership:
        return Refuse(f"{summary}: {', '.join(halted.values())}", format_replacement_remedy(halted))

    down = [member for member in staying if member.role == Role.VOTER and not member.may_vote]
    if not (grows and down):
        return None

    reason = f"{summary}: {join_names(down)}"
    remedy = format_replacement_remedy(member.name for member in down)
    if any(member.condition == Condition.LOST for member in down):
        return Refuse(reason, remedy)
    return Wait("unhealthy", reason, HEALTH_TIMEOUT_SECONDS, remedy=remedy)


def find_restore_uri_of_failed_stack(failed_stacks: Iterable[Mapping[str, str]]) -> str:
    """Return the URI of the snapshot that an earlier, failed stack was supposed to restore.

    The URI is the newest value of the parameter ``RestoreFrom``. Return an empty string if no stack has set the
    parameter, or if its newest value is ``off``.

    ``failed_stacks`` contains the parameters of each failed stack, newest first. Stacks without ``RestoreFrom`` are
    skipped, because they were refused on account of an earlier stack.
    """
    restore_from = next(
        filter(None, (parameters.get("RestoreFrom", "") for parameters in failed_stacks)), RESTORE_FROM_OFF
    )
    return "" if restore_from == RESTORE_FROM_OFF else restore_from
