"""Plan how members join and leave until the cluster has the desired members."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import takewhile

from etcd_resize.errors import Problem
from etcd_resize.etcd import releases
from etcd_resize.model.formats.text import format_command
from etcd_resize.model.identity import DesiredMember, Identity
from etcd_resize.model.instance_status import (
    FAILED,
    READY,
    RESTORE_FAILED_PREFIX,
    RESTORING_PREFIX,
    UNFIT_MESSAGE_PREFIX,
    UNREACHABLE,
    InstanceStatus,
    LastAnswer,
)
from etcd_resize.model.membership import CORRUPT_ALARM, NOSPACE_ALARM, ClusterView, Member, format_hex_id
from etcd_resize.model.plan import (
    CHECK_STATUS_REMEDY,
    AddLearner,
    Generation,
    JoinCommand,
    Plan,
    Promote,
    ProtectInstance,
    PublishAddresses,
    Refuse,
    RemoveMember,
    StartEtcd,
    Step,
    TakeSnapshot,
    UnprotectInstance,
    Wait,
    WaitUntilStable,
    WithdrawAddresses,
)
from etcd_resize.planning import v2_api
from etcd_resize.planning.boot_errors import advise_on_boot_errors, describe_boot_errors, list_blocking_errors
from etcd_resize.planning.deletion.departure import plan_departure
from etcd_resize.planning.health.assessment import assess_view
from etcd_resize.planning.health.causes import (
    CHECK_OPTIONS_REMEDY,
    explain_failed_start,
    explain_missing_contact,
)
from etcd_resize.planning.health.startup import MAX_ETCD_EXITS, SLOW_START_REMEDY, is_first_member_at_work
from etcd_resize.planning.rules import (
    HEALTH_TIMEOUT_SECONDS,
    Progress,
    choose_snapshot_source,
    plan_disarm_nospace_alarm,
    plan_leadership_transfer,
    plan_refusal_if_corrupt,
    plan_refusal_if_over_quota,
    plan_refusal_if_wrong_peer_port,
    plan_wait_if_learner_pending,
    plan_wait_if_no_quorum,
    plan_wait_if_removal_unsafe,
    plan_wait_if_unhealthy,
    plan_wait_until_safe,
)
from etcd_resize.planning.silence import (
    FAILED_RESTORE_REMEDY,
    PENDING_SHUTDOWN_REMEDY,
    UNEXPLAINED_SILENCE_REMEDY,
    advise_on_firewall,
    advise_on_silence,
    describe_silence,
    join_remedies,
)

DEAD_MEMBER_SECONDS = 10.0
"""If a departing member stays unhealthy for this long, it is removed before the new members join.

This is longer than a restart of etcd takes. Nothing is lost if the member comes back later, because the others have
a quorum without it.
"""
_SAFE_NAME_PATTERN = re.compile(r"[A-Za-z0-9_.-]+")
LEARNER_START_TIMEOUT_SECONDS = 5.0
"""How long a learner may take to start, while its etcd retries once a second. After the timeout, the learner is
removed, receives its join command again, and is added again."""
USUAL_CONTACT_SECONDS = 15.0
"""How long the etcd of a new instance may need to reach the other members, before the wait is worded as a problem."""
MAX_JOIN_ATTEMPTS = 3
"""The maximum number of times that a member is added if its etcd does not start."""
CRASH_LOOP_UPTIME_SECONDS = 5
"""An etcd that has been running for this long may have overcome the cause of its earlier exits."""
REBOOT_DURATION_SECONDS = 180.0
"""How long a new instance is expected to need at most from the start of a reboot until it is ready again."""
MAX_OPTIONAL_WAIT_SECONDS = 600.0
"""How long an operation that must not fail may wait for reboots. It needs the rest of its time for the joins."""


@dataclass(frozen=True)
class DesiredState:
    """The state that one event must reach.

    Members that are neither in ``members`` nor in ``managed_members`` are never changed.
    """

    members: tuple[DesiredMember, ...]
    """The desired members, in the order in which they join."""
    managed_members: tuple[DesiredMember, ...] = ()
    """The members that this stack has added, including those that must leave."""
    previous_size: int = 0
    """The previous number of desired members."""
    ready_timeout: float = float("inf")
    """The remaining number of seconds for new instances to become ready."""
    stabilization_seconds: float = 0.0
    """How long all members must stay healthy after a join or a removal, before another member leaves."""
    protect: bool = False
    """Whether EC2 must protect the instances of voters against being stopped or terminated."""
    protected: frozenset[str] = frozenset()
    """The IDs of the instances that are already protected."""
    quota: float = float("inf")
    """The database quota of a new member, in bytes."""
    quotas: Mapping[str, int] = field(default_factory=dict)
    """The database quota of each member that has already been added, in bytes, by the member's address."""
    rollback: bool = False
    is_recovered: bool = False
    """Whether a repair or a restore starts the cluster, or has started it."""
    is_recovering: bool = False
    """Whether a repair or a restore is in progress, so that the members join on their own instances."""
    is_created_from_snapshot: bool = False
    """Whether this event creates the stack's cluster from a snapshot."""
    user_data_hashes: Mapping[DesiredMember, str] = field(default_factory=dict)
    """The hash of the ``BaseUserData`` with which each member was launched. It is empty without a document."""
    install_method: str = "archive"
    """How new instances install etcd. A refusal names only releases that are known for this method."""

    @property
    def addresses(self) -> frozenset[str]:
        """Return the IP addresses of all members of this stack, including the members that must leave."""
        return frozenset(entry.identity.address for entry in (*self.members, *self.managed_members))

    @property
    def goal(self) -> str:
        """Return a short description of the desired state for the log."""
        names = ", ".join(desired.name for desired in self.members)
        return f"{self.previous_size} → {len(self.members)} members ({names or 'none'})"

    @property
    def generations(self) -> dict[str, Generation]:
        """Return the generation of each member that takes part in a replacement, by address."""
        desired_addresses = {desired.name: desired.identity.address for desired in self.members}

        generations: dict[str, Generation] = {}
        for managed in self.managed_members:
            address = managed.identity.address
            desired_address = desired_addresses.get(managed.name, address)
            if desired_address != address:
                generations[address] = "new" if self.rollback else "old"
                generations[desired_address] = "old" if self.rollback else "new"
        return generations


@dataclass(frozen=True)
class Publication:
    """What this event has changed in DNS so far."""

    addresses: frozenset[str] | None = None
    """The addresses that it has last published or tried to publish, or None before the first attempt."""
    has_failed: bool = False
    """Whether that attempt has failed."""
    withdrawn: frozenset[str] = frozenset()
    """The addresses that it has withdrawn or tried to withdraw."""
    blocker: Wait | Refuse | None = None
    """The reason why the members at those addresses must not be sent away yet."""


@dataclass(frozen=True)
class ObservedState:
    """The state of the cluster and of the new instances at one point in time."""

    view: ClusterView | None
    """The view of the cluster, or None until the cluster has started."""
    instances: Mapping[Identity, InstanceStatus]
    """The status of each instance whose member has not joined, or is not healthy yet."""
    publication: Publication | None = None
    """The progress in DNS, or None if this event manages no DNS records."""
    unhealthy_seconds: Mapping[int, float] = field(default_factory=dict)
    """How long each unhealthy voter has been unhealthy, by member ID. Unlike the time of a wait, this does not start
    again when the plan has to wait for something else in between."""
    learner_causes: Mapping[int, Problem] = field(default_factory=dict)
    """What has been found to hold up a learner, by its member ID. It only explains a wait, and decides nothing."""
    last_answers: Mapping[str, LastAnswer] = field(default_factory=dict)
    """What each polled instance has last reported during this event, by address."""
    firewall: str = ""
    """The firewall that ``BaseUserData`` mentions, if any. It only explains a wait."""
    voter_statuses: Mapping[Identity, InstanceStatus] = field(default_factory=dict)
    """The status of each serving voter with a ``BaseUserData``. It is read only after a new instance's error."""

    def get_instance_status(self, desired: DesiredMember) -> InstanceStatus:
        """Return the status of a member's instance. An instance that was not polled counts as unreachable."""
        return self.instances.get(desired.identity, InstanceStatus())

    def get_answer_before_silence(self, desired: DesiredMember) -> LastAnswer | None:
        """Return the last answer of an instance that has fallen silent, or None if it answers or never has."""
        is_silent = self.get_instance_status(desired).state == UNREACHABLE
        return self.last_answers.get(desired.identity.address) if is_silent else None


def track_unhealthy_voters(since: Mapping[int, float], view: ClusterView, now: float) -> dict[int, float]:
    """Return when each unhealthy voter became unhealthy, by member ID. ``since`` is the previous result.

    No member serves without a quorum, so such a view neither starts nor ends the count for any member.
    """
    if not view.has_quorum:
        return dict(since)
    return {voter.id: since.get(voter.id, now) for voter in view.voters if not voter.health.serving}


# --- Reconciliation ---


def plan_reconciliation(target: DesiredState, observed: ObservedState, progress: Progress) -> Plan:
    """Plan the next steps that make the cluster's members match the desired members.

    The plan waits for the new instances, adds their members, and then removes the old members.

    The cluster is not changed until all new instances are ready, and no member leaves until all new members have
    joined. CloudFormation deletes instances only after this event. If a step fails, the update is therefore rolled
    back while every instance still exists.
    """
    view = observed.view
    new_members = [
        desired for desired in target.members if view is None or _find_cluster_member(view, desired) is None
    ]

    if view is None:
        steps = (
            _plan_refusal_if_new_instance_failed_or_incompatible(target, observed, new_members, ())
            or _plan_refusal_if_new_user_data_failed(target, observed, new_members)
            or _plan_wait_if_new_instances_not_ready(target, observed, progress, new_members)
            or _plan_bootstrap(target, observed, progress)
        )
    else:
        steps = (
            _plan_removal_or_refusal_for_duplicate_member(target, view)
            # Disarm NOSPACE after all members with a full database have left, and also before the first member
            # joins, because a restored snapshot may contain the alarm.
            or plan_disarm_nospace_alarm(view, target.quotas, disarmed=progress.disarmed)
            or _plan_dns_change(target, view, progress, observed.publication)
            or (new_members and _find_join_blocker(target, view))
            or _plan_refusal_if_new_instance_failed_or_incompatible(
                target, observed, new_members, [member.health.version for member in view.voters]
            )
            or _plan_refusal_if_new_user_data_failed(target, observed, new_members)
            or _plan_early_join_commands(target, view, observed, progress, new_members)
            or _plan_wait_if_new_instances_not_ready(target, observed, progress, new_members)
            or _plan_join(target, view, observed, progress, new_members)
            or plan_instance_protection_changes(target, progress)
            or _plan_stabilization(target, view, progress)
            or (
                *_plan_voter_removals(target, view, progress, observed.publication),
                *_plan_unprotect_removed_instances(target, view, progress),
            )
        )

        begins_with_removal = bool(steps) and isinstance(steps[0], RemoveMember)
        blocked = plan_wait_if_no_quorum(view) if begins_with_removal else None
        if blocked:
            steps = (blocked,)  # etcd would not respond, and a rollback would wait for it.

    return Plan(target.goal, tuple(steps), generations=target.generations)


def _find_cluster_member(view: ClusterView, desired: DesiredMember) -> Member | None:
    """Return the cluster's member at the address of a desired member, or None."""
    return view.find_member_by_url(desired.identity.peer_url)


def _find_desired_member(entries: Iterable[DesiredMember], member: Member) -> DesiredMember | None:
    """Return the desired member in ``entries`` that has the same address as ``member``, or None."""
    return next((entry for entry in entries if entry.identity.address in member.hosts), None)


def _is_departing(target: DesiredState, member: Member) -> bool:
    """Return whether this stack has added the member, and the member is no longer desired."""
    return (
        _find_desired_member(target.members, member) is None
        and _find_desired_member(target.managed_members, member) is not None
    )


def _list_departing_voters(target: DesiredState, view: ClusterView) -> list[Member]:
    """Return the voters that are no longer desired, in the order of their removal: the unhealthy ones first.

    A leader goes last in its group, even if it does not respond to the functions. Otherwise, another member that must
    leave could win the election, and nothing shows whether an unhealthy one reaches all the members that stay.
    """
    return sorted(
        (member for member in view.voters if _is_departing(target, member)),
        key=lambda member: (member.health.serving, member == view.leader),
    )


def _plan_removal_or_refusal_for_duplicate_member(
    target: DesiredState, view: ClusterView
) -> tuple[Step, ...]:
    """Return a step for an existing member that already has the address or the name of a desired member.

    The step is ``Refuse`` if this stack does not manage the existing member. The step is ``RemoveMember`` if the
    member belongs to an earlier instance of this stack with the same address. The result is empty if there is no
    such member.
    """
    for member in view.members:
        desired = _find_desired_member(target.members, member)
        managed = _find_desired_member(target.managed_members, member)
        if desired and managed and managed.instance not in {"", desired.instance}:
            return (RemoveMember(member),)  # The new instance reuses an old instance's address.
        if desired and not managed:
            reason = f"{member.label} already has the address {member.peer_urls[0]}, and does not belong to this stack"
            return (Refuse(reason, "remove that member first"),)
        if not managed and member.name in {entry.name for entry in target.members}:
            reason = f"{member.label} at {member.peer_urls[0]} already has the name {member.name}"
            return (Refuse(reason, "choose another ClusterName, or remove that member"),)
    return ()


def _find_join_blocker(target: DesiredState, view: ClusterView) -> tuple[Step, ...]:
    """Return a ``Wait`` or ``Refuse`` step if the cluster cannot accept new members now, or an empty tuple.

    A dead member that is about to leave does not block joins. A full database does not block them either, because a
    restored snapshot can contain the NOSPACE alarm, and because a rollback must bring members back. The
    ``Settings`` resource refuses all other changes while the database is full.
    """
    staying = [member for member in view.voters if member.health.serving or not _is_departing(target, member)]
    blocker = (
        plan_wait_if_no_quorum(view)
        or plan_refusal_if_corrupt(view)
        or plan_refusal_if_wrong_peer_port(staying, target.addresses)
        or plan_wait_if_unhealthy(staying, target.addresses, is_resize=True)
        or (None if _is_already_full(target, view) else plan_refusal_if_over_quota(view, target.quota))
    )
    return (blocker,) if blocker else ()


def _is_already_full(target: DesiredState, view: ClusterView) -> bool:
    """Return whether etcd refuses writes already, so that the quota of a new member makes nothing worse.

    A restored database can exceed the quota without the alarm, which only the next write raises.
    """
    has_full_voter = any(
        voter.health.db_size >= target.quotas.get(host, float("inf"))
        for voter in view.voters
        for host in voter.hosts
    )
    return has_full_voter or bool(view.find_alarms(NOSPACE_ALARM))


def _plan_refusal_if_new_instance_failed_or_incompatible(
    target: DesiredState,
    observed: ObservedState,
    new_members: Sequence[DesiredMember],
    voter_versions: Sequence[str],
) -> tuple[Step, ...]:
    """Return a ``Refuse`` step if a new instance has failed, or if its etcd is incompatible with the cluster.

    Otherwise, return an empty tuple.
    """
    statuses = [(desired.name, observed.get_instance_status(desired)) for desired in new_members]
    names_by_message: dict[str, list[str]] = {}
    for name, status in statuses:
        if status.state == FAILED:
            names_by_message.setdefault(status.last_message, []).append(name)

    problems = [
        f"{', '.join(names)} {'' if message.startswith(UNFIT_MESSAGE_PREFIX) else 'could not install etcd: '}{message}"
        for message, names in names_by_message.items()
    ]
    remedies = ["correct BaseUserData, the image, EtcdVersion or EtcdRelease"] if names_by_message else []

    for name, status in statuses:
        if error := releases.find_version_conflict_in_deployment(
            status.version, voter_versions, target.install_method
        ) or v2_api.find_v2_crash_error(status.last_message):
            problems.append(f"{name} cannot join: {error.problem.text}")
            remedies.append(error.problem.remedy)

    return (Refuse("; ".join(problems), "; ".join(dict.fromkeys(remedies))),) if problems else ()


def _plan_refusal_if_new_user_data_failed(
    target: DesiredState, observed: ObservedState, new_members: Sequence[DesiredMember]
) -> tuple[Step, ...]:
    """Return a ``Refuse`` step if an unproven ``BaseUserData`` has failed on a new instance.

    An instance that is about to reboot is refused only afterwards, when its output can be saved. It does not join in
    the meantime.
    """
    view = observed.view
    is_starting_recovered_cluster = view is None and target.is_recovered
    if is_starting_recovered_cluster or _is_restoring_service(target, view, new_members):
        return ()

    proven_hashes = _collect_proven_user_data_hashes(target, observed)
    errors_by_member: dict[str, list[str]] = {}
    for desired in new_members:
        user_data_hash = target.user_data_hashes.get(desired)
        is_new = bool(user_data_hash) and user_data_hash not in proven_hashes
        status = observed.get_instance_status(desired)
        errors = list_blocking_errors(status.boot_errors)
        if is_new and errors and not status.is_about_to_shut_down:
            errors_by_member[desired.name] = errors

    if not errors_by_member:
        return ()

    read_log = _format_saved_log_command(next(iter(errors_by_member)))
    remedy = f"run {read_log} to see the output, and {advise_on_boot_errors(errors_by_member)}"
    return (Refuse(describe_boot_errors(errors_by_member), remedy),)


def _collect_proven_user_data_hashes(target: DesiredState, observed: ObservedState) -> set[str]:
    """Return the hashes of the documents that are known to have worked on one of the stack's serving voters.

    A document that all these voters run counts even if it has failed, because it makes the cluster no worse.
    """
    serving = list_serving_members(target.managed_members, observed.view)
    running_hashes = {target.user_data_hashes.get(managed, "") for managed in serving}
    if len(running_hashes) == 1:
        return running_hashes

    proven_hashes = set()
    for managed in serving:
        status = observed.voter_statuses.get(managed.identity, InstanceStatus())
        if status.state == READY and not list_blocking_errors(status.boot_errors):
            proven_hashes.add(target.user_data_hashes.get(managed, ""))
    return proven_hashes


def list_serving_members(members: Sequence[DesiredMember], view: ClusterView | None) -> list[DesiredMember]:
    """Return those of ``members`` that are serving voters."""
    voters = view.voters if view else ()
    serving = (_find_desired_member(members, voter) for voter in voters if voter.health.serving)
    return [member for member in serving if member]


def _plan_wait_if_new_instances_not_ready(
    target: DesiredState, observed: ObservedState, progress: Progress, new_members: Sequence[DesiredMember]
) -> tuple[Step, ...]:
    """Return a ``Wait`` step if any new instance is not ready to join, or otherwise an empty tuple."""
    unready = _list_unready_members(target, observed, progress, new_members)
    if not unready:
        return ()

    reason = "; ".join(_explain_unready_member(observed, desired) for desired in unready)
    remedy = _choose_remedy_for_unready_members(target, observed, unready)
    names = tuple(desired.name for desired in unready)
    return (Wait("instances", reason, target.ready_timeout, remedy=remedy, unready_members=names),)


def _list_unready_members(
    target: DesiredState, observed: ObservedState, progress: Progress, new_members: Sequence[DesiredMember]
) -> list[DesiredMember]:
    """Return the new members whose instances are not ready, or must reboot before they join.

    New instances have the same UserData, so they would reboot together, and could cost the cluster its quorum.
    """
    must_not_fail = _is_restoring_service(target, observed.view, new_members)

    def is_ready(status: InstanceStatus) -> bool:
        if status.state != READY:
            return False
        if not status.pending_shutdown:
            return True
        return must_not_fail and not _can_afford_to_wait_for_reboot(target, progress, status)

    return [desired for desired in new_members if not is_ready(observed.get_instance_status(desired))]


def _is_restoring_service(
    target: DesiredState, view: ClusterView | None, new_members: Sequence[DesiredMember]
) -> bool:
    """Return whether the event is a rollback, a recovery or a restore, or only replaces dead or lost members."""
    if target.rollback or target.is_recovering or target.is_created_from_snapshot:
        return True

    voters = view.voters if view else ()
    serving = [voter for voter in voters if voter.health.serving and voter.hosts & target.addresses]
    return len(serving) + len(new_members) <= target.previous_size


def _can_afford_to_wait_for_reboot(target: DesiredState, progress: Progress, status: InstanceStatus) -> bool:
    """Return whether an event that must not fail has the time to wait until an instance has rebooted.

    Such an event waits if it can, because a reboot during the joins could make it fail, too. The decision is final
    once the joins have begun.
    """
    has_begun = progress.started or any(not command.sent_early for command in progress.accepted_commands)
    if has_begun or target.rollback or target.is_recovering:
        return False

    waited = progress.waited if progress.waited_for == "instances" else 0.0
    seconds_until_reboot = max(status.shutdown_seconds or 0, 0)
    total_wait = waited + seconds_until_reboot + REBOOT_DURATION_SECONDS
    return total_wait <= min(target.ready_timeout, MAX_OPTIONAL_WAIT_SECONDS)


def _explain_unready_member(observed: ObservedState, desired: DesiredMember) -> str:
    """Return why a new member cannot join yet."""
    if answer := observed.get_answer_before_silence(desired):
        return describe_silence(desired.name, answer)

    status = observed.get_instance_status(desired)
    if status.running_program:  # An early script, such as bootcmd, runs before etcd is installed.
        return (
            f"{desired.name} is still booting, and cloud-init waits for the program {status.running_program}"
        )
    return f"{desired.name} {status.not_ready_reason}"


def _choose_remedy_for_unready_members(
    target: DesiredState, observed: ObservedState, unready: Sequence[DesiredMember]
) -> str:
    """Return what the user should do if these members do not become ready in time."""
    if any(observed.get_instance_status(desired).pending_shutdown for desired in unready):
        return PENDING_SHUTDOWN_REMEDY

    silent = [desired for desired in unready if observed.get_instance_status(desired).state == UNREACHABLE]
    if not silent:
        return _advise_on_unfinished_boot(observed, unready)

    if answers := list(filter(None, map(observed.get_answer_before_silence, silent))):
        is_old = target.rollback or target.is_recovering  # These instances stay, so status can examine them.
        fallback = CHECK_STATUS_REMEDY if is_old else UNEXPLAINED_SILENCE_REMEDY
        return advise_on_silence(answers, observed.firewall) or fallback

    remedy = "check that the image boots and fits Dialect, and that no network ACL blocks port 2378"
    if any(desired in target.managed_members for desired in silent):
        remedy = CHECK_STATUS_REMEDY  # This instance has answered an earlier event, so its image does boot.
    elif observed.last_answers:  # Another instance has booted from the same image.
        remedy = "check that the instance runs and reaches S3, and that no network ACL blocks port 2378"
    return join_remedies(advise_on_firewall(observed.firewall), remedy)


def _advise_on_unfinished_boot(observed: ObservedState, unready: Sequence[DesiredMember]) -> str:
    """Return the remedy for instances that answer, but have not finished their boot. More time ends no hang."""
    stuck = [desired for desired in unready if observed.get_instance_status(desired).running_program]
    read_log = _format_saved_log_command((stuck or unready)[0].name)
    if stuck:
        return f"run {read_log} to see the command and its output, and correct BaseUserData"
    return f"increase TimeoutSeconds, or run {read_log} to see how far the boot got"


def _format_saved_log_command(member: str) -> str:
    """Return the command that prints the log which a new instance saves if it does not join."""
    return format_command("etcd-resize", "logs", member, "--saved")


def _plan_early_join_commands(
    target: DesiredState,
    view: ClusterView,
    observed: ObservedState,
    progress: Progress,
    new_members: Sequence[DesiredMember],
) -> tuple[Step, ...]:
    """Plan to send join commands to up to two ready instances while other instances are still installing etcd.

    This gives those instances time to reach the existing members. No command is sent early while the cluster has a
    learner. The same applies if a dead member must be removed first, because the removal would invalidate the
    command.
    """
    if view.learners or any(
        _is_departing(target, member) and not member.health.serving for member in view.voters
    ):
        return ()

    unready = _list_unready_members(target, observed, progress, new_members)
    if not unready:
        return ()

    ready = list(takewhile(lambda desired: desired not in unready, new_members))
    commands = (
        JoinCommand(desired, _build_initial_cluster_option(target, view, desired), sent_early=True)
        for desired in ready[:2]
    )
    return tuple(command for command in commands if command not in progress.accepted_commands)


def _plan_bootstrap(target: DesiredState, observed: ObservedState, progress: Progress) -> tuple[Step, ...]:
    """Plan the next step to start a new cluster on the first desired member.

    The step sends the start command, or waits for etcd if the command has been sent. The step is ``Refuse`` if the
    instance could not restore its snapshot, or if its etcd keeps exiting. A recovery waits for such an etcd, because
    that member may have the newest data. An instance that already has data rejects the command.
    """
    first = target.members[0]
    command = JoinCommand(first, f"{first.identity.name}={first.identity.peer_url}", "new")
    if command in progress.accepted_commands:
        status = observed.get_instance_status(first)
        if status.last_message.startswith(RESTORE_FAILED_PREFIX):
            return (Refuse(f"{first.identity.name} {status.last_message}", FAILED_RESTORE_REMEDY),)

        exits = 0 if target.is_recovered else _count_failed_starts(status)
        if exits >= MAX_ETCD_EXITS:
            cause = explain_failed_start(first.name, status)
            return (Refuse(f"the etcd of {first.name} stopped {exits} times: {cause.text}", cause.remedy),)

        reason = f"{first.identity.name} has not started etcd yet"
        if status.may_have_failed_start or status.last_message.startswith(RESTORING_PREFIX):
            reason += f": {status.last_message or 'it has logged nothing'}"
        remedy = CHECK_OPTIONS_REMEDY
        if is_first_member_at_work(status):
            remedy = f"{SLOW_START_REMEDY}, or increase TimeoutSeconds. With little data, {remedy}"
            remedy = join_remedies(remedy, advise_on_firewall(observed.firewall))

        # The pauses must grow, because each poll takes processor time from an instance that restores a snapshot.
        return (
            Wait(
                "start",
                reason,
                target.ready_timeout,
                poll_quickly=True,
                remedy=remedy,
                extends_for_starts=True,
                unready_members=(first.name,),
            ),
        )

    return (command,)


def _count_failed_starts(status: InstanceStatus) -> int:
    """Return how often the etcd of a first member has exited, or 0 if its current start may still succeed.

    The agent counts exits only once etcd has written data. Until then, systemd's restarts count if etcd has logged a
    fatal error. Without one, the unit may be retrying the download of its container image.
    """
    if status.unit_state == "inactive" or (status.etcd_uptime_seconds or 0) >= CRASH_LOOP_UPTIME_SECONDS:
        return 0
    return max(status.exit_count, status.restarts or 0) if status.fatal_error else status.exit_count


def _plan_join(
    target: DesiredState,
    view: ClusterView,
    observed: ObservedState,
    progress: Progress,
    new_members: Sequence[DesiredMember],
) -> tuple[Step, ...]:
    """Plan the next steps to add the new members one at a time, because etcd allows only one learner.

    A new member always joins as a learner, because a voter that fails to start would cost a single-member cluster
    its quorum (https://etcd.io/docs/v3.5/learning/design-learner/).
    """
    for learner in view.learners:
        if _find_desired_member(target.members, learner):
            return _plan_promotion(target, view, observed, progress, learner)
        if _is_departing(target, learner):
            return (RemoveMember(learner),)

    if not new_members:
        return ()
    if pending := plan_wait_if_learner_pending(view):
        return (pending,)
    if dead := [member for member in _list_departing_voters(target, view) if not member.health.serving]:
        return _plan_dead_member_removal(view, observed, progress, dead[0])
    return _plan_add_learner(target, view, observed, progress, new_members)


def _plan_add_learner(
    target: DesiredState,
    view: ClusterView,
    observed: ObservedState,
    progress: Progress,
    new_members: Sequence[DesiredMember],
) -> tuple[Step, ...]:
    """Plan the steps that add the first of ``new_members`` to the cluster as a learner.

    The instance receives its join command first. The learner is added once its etcd has reached the other members.
    The plan refuses the change if the learner has failed to start ``MAX_JOIN_ATTEMPTS`` times.

    To save time, the following instance receives its command while this instance's etcd contacts the members. For
    the same reason, EC2 protection is enabled while this instance's etcd receives the data.
    """
    desired = new_members[0]
    name = desired.name
    status = observed.get_instance_status(desired)
    if progress.unstarted.count(desired.identity.peer_url) >= MAX_JOIN_ATTEMPTS:
        cause = explain_failed_start(name, status)
        reason = f"{name} was added {MAX_JOIN_ATTEMPTS} times, and its etcd did not start: {cause.text}"
        return (Refuse(reason, cause.remedy),)

    command, *later_commands = (
        JoinCommand(new_member, _build_initial_cluster_option(target, view, new_member))
        for new_member in new_members[:2]
    )
    unsent_commands = [
        later_command for later_command in later_commands if later_command not in progress.accepted_commands
    ]

    protection = (
        (ProtectInstance(desired.instance),) if _needs_instance_protection(target, progress, desired) else ()
    )
    add_steps = (AddLearner(desired.identity), StartEtcd(desired), *protection)

    if command not in progress.accepted_commands:
        return (command, *unsent_commands, *add_steps)
    if status.is_waiting_to_be_added:
        return (*add_steps, *unsent_commands)

    is_overdue = progress.waited_for == "unreachable" and progress.waited >= LEARNER_START_TIMEOUT_SECONDS
    if status.joined and is_overdue:
        return (command,)  # The member was removed externally, but still has its data.
    return (_plan_wait_for_contact(name, status, progress, observed.firewall),)


def _plan_wait_for_contact(name: str, status: InstanceStatus, progress: Progress, firewall: str) -> Wait:
    """Wait for the etcd of a new instance to reach the members. Only an exit or a long wait suggests a problem."""
    cause = explain_missing_contact(name, status)
    is_overdue = progress.waited_for == "unreachable" and progress.waited >= USUAL_CONTACT_SECONDS

    reason = cause.text
    suggests_problem = status.may_have_failed_start or is_overdue
    if cause.kind == "join" and not suggests_problem:
        reason = f"{name} has not contacted the other members yet"

    remedy = join_remedies(advise_on_firewall(firewall) if cause.kind == "join" else "", cause.remedy)
    return Wait("unreachable", reason, HEALTH_TIMEOUT_SECONDS, poll_quickly=True, remedy=remedy)


def _plan_promotion(
    target: DesiredState, view: ClusterView, observed: ObservedState, progress: Progress, learner: Member
) -> tuple[Step, ...]:
    """Plan the steps that turn a learner into a voter.

    The instance is protected first, so that CloudFormation can never terminate a voter. This costs no extra time
    while the learner is still receiving its data.
    """
    if blocked := plan_wait_if_no_quorum(view):  # The learner would never receive its data.
        return (blocked,)

    desired = _find_desired_member(target.members, learner)
    assert desired  # noqa: S101 - for mypy
    status = observed.get_instance_status(desired)
    protection = (
        (ProtectInstance(desired.instance),) if _needs_instance_protection(target, progress, desired) else ()
    )

    cause = observed.learner_causes.get(learner.id)
    step = _plan_step_for_unready_learner(learner, desired, status, progress)
    if isinstance(step, Wait) and step.cause in {"data", "not serving"}:
        return (*protection, _explain_wait_for_learner(step, observed, desired, cause))
    if step:
        return (step,)

    return (
        *protection,
        _delay_promotion_if_v2_api_may_crash_learner(view, learner, progress) or Promote(learner, cause),
    )


def _explain_wait_for_learner(
    wait: Wait, observed: ObservedState, desired: DesiredMember, cause: Problem | None
) -> Wait:
    """Return the wait for a learner that does not serve, with all that is known about the reason."""
    if answer := observed.get_answer_before_silence(desired):
        reason = describe_silence(desired.name, answer)
        remedy = advise_on_silence([answer], observed.firewall)
        if cause and cause.text != answer.report:
            reason = f"{reason}, and had not caught up: {cause.text}"
            remedy = join_remedies(cause.remedy, remedy)
        return replace(wait, reason=reason, remedy=remedy or UNEXPLAINED_SILENCE_REMEDY)

    firewall_remedy = advise_on_firewall(observed.firewall)
    if cause:
        remedy = join_remedies(firewall_remedy if cause.kind == "partition" else "", cause.remedy)
        return replace(wait, reason=f"{desired.name} has not caught up: {cause.text}", remedy=remedy)
    return replace(wait, remedy=join_remedies(wait.remedy, firewall_remedy))


def _delay_promotion_if_v2_api_may_crash_learner(
    view: ClusterView, learner: Member, progress: Progress
) -> Wait | None:
    """Return a ``Wait`` step that briefly delays the promotion of an etcd 3.6 learner in an older cluster.

    etcd 3.6 has no v2 API. A v2 request from the older members can crash a learner that has already responded, and
    etcd would still allow its promotion. The learner must therefore stay healthy for ``v2_api.PROBATION_SECONDS``.
    """
    is_on_probation = progress.waited_for == "probation" and progress.waited_for_member == learner.id
    passed = is_on_probation and progress.waited >= v2_api.PROBATION_SECONDS
    if passed or not v2_api.is_removed_by_upgrade(view.version, learner.health.version):
        return None
    return Wait("probation", f"{learner.label} must be healthy before it votes", member_id=learner.id)


def _plan_step_for_unready_learner(
    learner: Member, desired: DesiredMember, status: InstanceStatus, progress: Progress
) -> Step | None:
    """Return the next step for a learner that is not ready for promotion, or None if the learner is ready.

    The step usually starts the learner's etcd or waits for it. If that etcd crashes or does not start, the step
    removes the learner or refuses the change.
    """
    name = desired.name
    if not learner.health.serving and v2_api.find_v2_crash_error(status.last_message):
        return RemoveMember(learner)  # The next plan then refuses the change.
    if status.exit_count >= MAX_ETCD_EXITS:
        cause = explain_failed_start(name, status)
        return Refuse(
            f"{name} has joined, but its etcd stopped {status.exit_count} times: {cause.text}", cause.remedy
        )

    if not learner.started:
        return _plan_learner_start(learner, desired, status, progress)
    if learner.health.serving:
        return None

    problem = learner.health.problem or "no answer"
    # Transferring a large database takes a long time, so there is no timeout while the instance responds.
    timeout = float("inf") if status.is_known else HEALTH_TIMEOUT_SECONDS
    return Wait("not serving", f"{learner.label} is not healthy yet: {problem}", timeout, poll_quickly=True)


def _plan_learner_start(
    learner: Member, desired: DesiredMember, status: InstanceStatus, progress: Progress
) -> Step:
    """Return the next step for a learner that has been added, but whose etcd has not started yet."""
    if status.joined:
        reason = f"{desired.name} has joined, and is receiving its data"
        return Wait(
            "data", reason, poll_quickly=True, remedy="defragment the cluster, or use a faster InstanceType"
        )

    if StartEtcd(desired) not in progress.started:
        return StartEtcd(desired)
    if progress.waited_for == "unstarted" and progress.waited >= LEARNER_START_TIMEOUT_SECONDS:
        return RemoveMember(learner)
    return Wait(
        "unstarted",
        f"{desired.name} was added, but has not started etcd yet",
        poll_quickly=True,
        remedy=CHECK_OPTIONS_REMEDY,
    )


def _plan_dead_member_removal(
    view: ClusterView, observed: ObservedState, progress: Progress, dead: Member
) -> tuple[Step, ...]:
    """Plan the removal of a dead departing member, which must happen before the new members join.

    etcd adds a member only if the connected voters would still be a quorum with one more voter. In a cluster of
    three voters, all three must be connected.
    """
    if blocked := plan_wait_if_removal_unsafe(view, dead):
        return (blocked,)
    if observed.unhealthy_seconds.get(dead.id, 0.0) < DEAD_MEMBER_SECONDS:
        reason = f"{dead.label} is not healthy: if it stays so, it is removed before the others join"
        return (Wait("dead", reason),)
    snapshot = () if progress.snapshot_taken else (TakeSnapshot(choose_snapshot_source(view, avoid=[dead])),)
    return (*snapshot, RemoveMember(dead))


def _build_initial_cluster_option(target: DesiredState, view: ClusterView, new_member: DesiredMember) -> str:
    """Build the value of etcd's ``--initial-cluster`` option for ``new_member``, as ``name=url,name=url``.

    The value lists the members that will exist when ``new_member`` joins. It does not depend on how many of the
    preceding members have already joined.

    Every name must be unique. If two members share a name during a replacement, the older member gets its ID
    appended. A name with characters that the agent does not accept is replaced by the member's ID. This is safe
    because etcd compares the list with its own only by peer URLs (``ValidateClusterAndAssignIDs``).
    """
    joined_by_then = target.members[: target.members.index(new_member) + 1]
    present = [
        desired
        for desired in target.members
        if desired in joined_by_then or _find_cluster_member(view, desired)
    ]
    other_members = [member for member in view.members if _find_desired_member(present, member) is None]
    names = [*(desired.name for desired in present), *(member.name for member in other_members)]

    other_entries = [
        (name if names.count(member.name) == 1 else f"{name}-{format_hex_id(member.id)}", url)
        for member in other_members
        for name in [member.name if _SAFE_NAME_PATTERN.fullmatch(member.name) else format_hex_id(member.id)]
        for url in member.peer_urls
    ]
    desired_entries = [
        (desired.name, url)
        for desired in present
        for member in [_find_cluster_member(view, desired)]
        for url in (member.peer_urls if member else [desired.identity.peer_url])
    ]

    return ",".join(f"{name}={url}" for name, url in (*other_entries, *desired_entries))


def _needs_instance_protection(target: DesiredState, progress: Progress, desired: DesiredMember) -> bool:
    """Return whether EC2's stop and termination protection still has to be enabled for a member's instance."""
    return target.protect and desired.instance not in target.protected | progress.protected


def plan_instance_protection_changes(target: DesiredState, progress: Progress) -> tuple[Step, ...]:
    """Plan to enable or disable EC2's stop and termination protection for the desired members' instances.

    ``target.protect`` selects the setting. Call this function only after all desired members have become voters.
    """
    if target.protect:
        return tuple(
            ProtectInstance(desired.instance)
            for desired in target.members
            if _needs_instance_protection(target, progress, desired)
        )
    protected = (target.protected | progress.protected) - progress.unprotected
    return tuple(
        UnprotectInstance(desired.instance) for desired in target.members if desired.instance in protected
    )


def _plan_stabilization(target: DesiredState, view: ClusterView, progress: Progress) -> tuple[Step, ...]:
    """Plan to wait until the cluster is stable after a member has joined or left.

    The cluster is stable once all members have stayed healthy for the stabilization period. There is no wait after
    the last removal.

    The clients of a removed member all reconnect to the other members at once. If the next member left immediately,
    hundreds of clients could not reconnect in time.
    """
    has_departing_voters = any(_is_departing(target, member) for member in view.voters)
    is_between_removals = progress.left and has_departing_voters
    if not progress.joined and not is_between_removals:
        return ()
    if blocked := plan_wait_if_no_quorum(view) or _plan_wait_if_staying_member_unhealthy(
        target, [member for member in view.voters if not _is_departing(target, member)]
    ):
        return (blocked,)
    are_removals_finished = progress.left and not has_departing_voters
    settled = progress.healthy_for >= target.stabilization_seconds or are_removals_finished
    return () if settled else (WaitUntilStable(target.stabilization_seconds),)


def _plan_wait_if_staying_member_unhealthy(target: DesiredState, staying: Sequence[Member]) -> Wait | None:
    """Return a ``Wait`` step if a member that remains in the cluster is unhealthy.

    A rollback does not wait, because an unhealthy member may be the cause of the rollback. Neither does a stack that
    leaves a joined cluster, because it cannot repair the members that remain.
    """
    return (
        None
        if target.rollback or not target.members
        else plan_wait_if_unhealthy(staying, target.addresses, is_resize=True)
    )


def _plan_dns_change(
    target: DesiredState, view: ClusterView, progress: Progress, publication: Publication | None
) -> tuple[Step, ...]:
    """Plan to publish the addresses of new voters, or to withdraw the addresses of all leaving ones.

    The withdrawal comes as soon as the healthy leaving members could be removed, so that the clients' caches expire
    during the stabilization and the snapshot. A failed publication is not repeated here, because it must not delay
    the joins.
    """
    if publication is None or not view.has_quorum:
        return ()

    voters = view.voter_hosts & target.addresses
    desired = frozenset(member.identity.address for member in target.members)
    if voters - desired - publication.withdrawn and desired <= voters:
        removals = _plan_voter_removals(target, view, progress)
        if any(isinstance(step, RemoveMember) and step.member.health.serving for step in removals):
            return (WithdrawAddresses(voters - desired, desired),)

    addresses = voters - publication.withdrawn
    if view.learners or publication.has_failed or addresses == publication.addresses:
        return ()
    return (PublishAddresses(addresses),)


def _plan_voter_removals(
    target: DesiredState, view: ClusterView, progress: Progress, publication: Publication | None = None
) -> tuple[Step, ...]:
    """Plan to remove the voters that are no longer desired, starting with the unhealthy ones.

    Before the first removal, the plan takes a snapshot, and transfers the leadership to a member that stays. The
    healthy members also wait until their clients have noticed the withdrawal of their addresses.

    All removals are checked in advance. The plan waits if the healthy voters would not be a quorum after each
    removal. It refuses to remove the last voter.
    """
    departing = _list_departing_voters(target, view)
    if not departing:
        return ()

    staying = [member for member in view.voters if member not in departing]
    if not staying:
        return (
            Refuse(
                "no voting member would be left, and the last one is never removed",
                "keep at least one member",
            ),
        )

    if blocked := _find_removal_blocker(target, view, departing, staying):
        return (blocked,)

    steps: list[Step] = []
    if not progress.snapshot_taken:
        steps.append(TakeSnapshot(choose_snapshot_source(view, avoid=departing)))

    dead = [member for member in departing if not member.health.serving]
    if publication and publication.blocker and dead != departing:
        return (
            *steps,
            *(RemoveMember(member) for member in dead if member != view.leader),
            publication.blocker,
        )

    if view.leader and view.leader in departing:
        steps.append(plan_leadership_transfer(view, view.leader, departing, progress.transfers))
    return (*steps, *map(RemoveMember, departing))


def _find_removal_blocker(
    target: DesiredState, view: ClusterView, departing: Sequence[Member], staying: Sequence[Member]
) -> Wait | Refuse | None:
    """Return the step that holds the removals back. A stack without desired members is leaving a joined cluster."""
    if target.members:
        return (
            plan_wait_if_no_quorum(view)
            or plan_refusal_if_corrupt(view)
            or _plan_wait_if_staying_member_unhealthy(target, staying)
            or plan_wait_if_removal_unsafe(view, *departing)
        )
    assessment = assess_view(view)
    is_corrupt = bool(view.find_alarms(CORRUPT_ALARM))
    refusal = plan_departure(assessment, assessment.select(*departing), has_corrupt_alarm=is_corrupt).refusal
    return plan_wait_until_safe(refusal.text, refusal.remedy) if refusal else None


def _plan_unprotect_removed_instances(
    target: DesiredState, view: ClusterView, progress: Progress
) -> tuple[Step, ...]:
    """Plan to disable EC2's stop and termination protection for the instances of removed members.

    CloudFormation cannot terminate a protected instance. Without a quorum, the member list may be stale, so the
    plan waits even if nothing is protected. If it ended instead, CloudFormation could terminate a voter.

    The stored state may be missing a protection if a function ended before recording it. If protection is enabled,
    the instances of all removed members are therefore unprotected, whatever the stored state says.
    """
    present = {
        managed
        for member in view.members
        if (managed := _find_desired_member(target.managed_members, member))
    }
    desired_instances = {desired.instance for desired in target.members}
    removed_instances = (
        {desired.instance for desired in target.managed_members if desired not in present}
        - desired_instances
        - progress.unprotected
        - {""}
    )

    steps = tuple(
        UnprotectInstance(instance)
        for instance in sorted(removed_instances)
        if target.protect or instance in target.protected
    )

    blocked = plan_wait_if_no_quorum(view) if removed_instances else None
    return (blocked,) if blocked else steps
