"""Recover a cluster on one of its own instances, for ``etcd-resize repair`` and ``etcd-resize restore``.

Both commands invoke the function ``Provider`` directly.

    repair    after the quorum is lost, start from the newest data of any member or snapshot
    restore   start from a given snapshot, after saving the members' newest data in a final snapshot

All members are stopped first, so that there are never two clusters. One member bootstraps the new cluster, like the
first member of a new stack, and the others join it as in a resize. The command then updates the stack to replace
the members that did not join. If no member has its data any more, all members are replaced, and start from the
snapshot.

The stored state records an unfinished recovery, so ``repair`` resumes it after any interruption. After a refusal,
the stopped members are restarted, and the previous stored state is written back.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

from etcd_resize.cloudformation.request import CLUSTER_RESOURCE_TYPE, ClusterProperties, Request
from etcd_resize.cloudformation.response import build_cluster_attributes
from etcd_resize.compatibility.recovery_record import backfill_recovery_record
from etcd_resize.engine.executor import StepExecutor, take_snapshot
from etcd_resize.engine.restore_sources import RestoreSources
from etcd_resize.engine.services import Services
from etcd_resize.engine.stack import Stack
from etcd_resize.errors import EtcdResizeError, GaveUp, LockedOut, Refused, Retryable, Unfinished
from etcd_resize.etcd.proxy_client import Gateway
from etcd_resize.instance.agent import REVISION_BUMP
from etcd_resize.model import snapshot_names
from etcd_resize.model.membership import ClusterView, DesiredMember, build_client_url, parse_host
from etcd_resize.model.plan import StopEtcd
from etcd_resize.model.records import RecoveryRecord, State
from etcd_resize.model.recovery_preview import (
    LEASES_AUTO,
    LEASES_KEEP,
    LeaseSummary,
    RecoveryPreview,
    RecoverySource,
)
from etcd_resize.model.serialization import from_dict, json_keys, to_dict
from etcd_resize.model.specs import UNREACHABLE, RestoreSnapshot
from etcd_resize.planning.recovery import (
    SurvivingMembers,
    find_too_old_to_stop_error,
    has_quorum_without_unreachable,
    plan_stop_members,
    sort_stopped_members_by_revision,
)
from etcd_resize.planning.rules import HEALTH_TIMEOUT_SECONDS, choose_snapshot_source
from etcd_resize.recovery.member_data import MemberDataClient
from etcd_resize.resources.cluster import ClusterReconciler

HEARTBEAT_TIMEOUT_SECONDS = 60.0
"""A recovery that has not written a heartbeat for this long is considered to have ended."""
HEARTBEAT_INTERVAL_SECONDS = 15.0
PATRONI_DEMOTION_SECONDS = 45.0
"""Within 20 seconds without etcd, Patroni begins to restart its primary as read-only. If etcd came back before that
restart has finished, an outdated replica would see no rival, and would take over."""

logger = logging.getLogger(__name__)


Reply = dict[str, Any]


@json_keys(run_id="run", dry_run="check", min_revision="least", keep_data_of="own_data")
@dataclass(frozen=True)
class RecoveryRequest:
    """The request that ``etcd-resize repair`` or ``etcd-resize restore`` sends."""

    stack: str
    """The prefix of the stack's stored state."""
    run_id: str
    """The ID of this run of the command."""
    snapshot: str = ""
    """The URI of the snapshot to restore, or empty for a repair."""
    dry_run: bool = False
    """Whether to only preview the recovery, without changing anything."""
    leases: str = LEASES_AUTO
    min_revision: int | None = None
    """The revision that the user has accepted for a repair. It is None for a command of release 0.5, which does not
    ask the user."""
    lossless: bool = False
    """Whether the user was not asked for confirmation, because the preview found that no recovery is needed."""
    keep_data_of: str = ""
    """The name of a member that starts from its data unchanged, because the data has no lease to revoke or cannot
    be uploaded."""


def handle_recovery_request(services: Services, event: Mapping[str, Any], budget: float) -> Reply:
    """Preview or run the cluster repair or snapshot restore that ``event`` requests, and return the reply.

    ``RecoveryRequest`` describes the event. The reply can have these keys:

    - "Refused": why nothing was changed, or what went wrong
    - "Unfinished": why the recovery did not finish before Lambda's timeout. The same request resumes it
    - "Replace": the members that the command must replace
    - "NoData": no member has its data any more. The command must send another request with this snapshot
    - after a preview, "Outlook", and for a snapshot also its "Revision" and what happens to etcd's "Users"
    """
    try:
        request = from_dict(RecoveryRequest, event)
        recovery = _RecoveryProcedure(services, request, services.clock.monotonic() + budget)
        return recovery.preview() if request.dry_run else recovery.run()
    except (GaveUp, Unfinished) as reason:
        logger.warning("%s", reason.full_message)
        return {"Unfinished" if isinstance(reason, Unfinished) else "Refused": reason.full_message}
    except EtcdResizeError as reason:
        return {"Refused": reason.full_message}


class _WorksElsewhere(Refused):
    """The cluster is working, but without any member of this stack."""

    def __init__(self, reason: str, remedy: str, view: ClusterView) -> None:
        super().__init__(reason, remedy)
        self.view = view


class _RecoveryProcedure:
    """The handling of one recovery request. Only ``run`` changes anything."""

    def __init__(self, services: Services, request: RecoveryRequest, deadline: float) -> None:
        self._services, self._recovery_request, self._deadline = services, request, deadline
        self._stack = Stack(services, request.stack)
        state = self._stack.reload_state_and_check_ready_for_change(is_recovery=True)
        settings, last_recovery = self._stack.settings, state.recovery
        if (
            last_recovery.unfinished
            and last_recovery.run_id != request.run_id
            and services.clock.time() - last_recovery.last_heartbeat < HEARTBEAT_TIMEOUT_SECONDS
        ):
            raise Refused(
                "another etcd-resize repair or restore is running, or has just ended",
                "run this again in a minute",
            )
        _check_no_foreign_members(settings.endpoints, has_quorum=True)
        self._initial_state = state
        self._member_data = MemberDataClient(self._stack, state.stack_id, deadline)
        self._restore_sources = RestoreSources(
            services,
            settings,
            state.version or self._stack.stored_settings.version,
            request.leases,
            summarize=request.dry_run or bool(request.snapshot),
        )
        self._stopped_instances = set(last_recovery.paused_instances)
        """The instances whose etcd was running until this recovery, or the interrupted one, stopped it."""
        self._requested_snapshot: RestoreSnapshot | None = None
        """The prepared snapshot of a restore, or None for a repair."""
        self._lease_summary: LeaseSummary | None = None
        if request.snapshot:
            self._requested_snapshot, self._lease_summary = (
                self._restore_sources.prepare_snapshot_and_check_same_cluster(request.snapshot)
            )

    def preview(self) -> Reply:
        """Describe what the repair or restore would do, and raise the errors that can be detected in advance.

        The cluster is not changed. For a restore, the reply also says what happens to etcd's users. They are
        "replaced" by those of the snapshot, or "disabled" because the snapshot predates authentication.
        """
        state = self._initial_state
        try:
            view, survivors = self._observe_and_check_recoverable(state)
        except _WorksElsewhere:
            if self._requested_snapshot:
                raise
            return to_dict({"Outlook": RecoveryPreview(has_quorum=True)})
        is_working = bool(view and view.has_quorum)
        preview = RecoveryPreview(self._lease_summary, is_working, survivors.legacy_member_names)
        if not self._requested_snapshot:
            can_resume = is_working or state.recovery.paused_instances
            return to_dict(
                {
                    "Outlook": replace(preview, has_quorum=True)
                    if can_resume
                    else self._preview_repair_sources(survivors)
                }
            )
        self._check_final_snapshot_can_be_uploaded(state.recovery, survivors, has_quorum=is_working)
        auth_enabled = (
            self._stack.connect_to_endpoints(state.endpoints).asks_for_users()
            if is_working
            else self._stack.settings.user
        )
        users = "replaced" if self._requested_snapshot.admins else "disabled" if auth_enabled else ""
        preview = replace(preview, has_quorum=bool(view and has_quorum_without_unreachable(view, survivors)))
        return to_dict(
            {"Revision": str(self._requested_snapshot.revision), "Users": users, "Outlook": preview}
        )

    def _observe_and_check_recoverable(self, state: State) -> tuple[ClusterView | None, SurvivingMembers]:
        """Observe the cluster and its instances, and raise Refused if a repair or restore is impossible.

        Returns the view of the cluster and the statuses of the instances. A recovery is impossible if the members
        would have to be stopped, but come from a release that cannot stop them. The cluster must also have no
        members outside this stack. A restore of a working cluster needs administrative access to etcd.
        """
        view, survivors = (
            self._read_view_and_check_no_foreign_members(state),
            self._read_instance_statuses(state),
        )
        is_working = bool(view and view.has_quorum)
        if (self._requested_snapshot or not is_working) and (
            obstacle := find_too_old_to_stop_error(survivors.responding_members, has_quorum=is_working)
        ):
            raise obstacle
        if self._requested_snapshot and is_working:
            self._stack.connect_to_endpoints(state.endpoints).authorize()
        return view, survivors

    def _check_upload_allowed(
        self, last_recovery: RecoveryRecord, survivors: SurvivingMembers, *, has_quorum: bool
    ) -> None:
        """Raise Refused if the recovery needs a member to upload its database, and S3 would deny the upload."""
        if self._requested_snapshot:
            self._check_final_snapshot_can_be_uploaded(last_recovery, survivors, has_quorum=has_quorum)
        else:
            self._check_repair_source_can_be_uploaded(survivors)

    def _check_final_snapshot_can_be_uploaded(
        self, last_recovery: RecoveryRecord, survivors: SurvivingMembers, *, has_quorum: bool
    ) -> None:
        """Raise Refused if the restore requires a final snapshot, and S3 would deny its upload.

        That snapshot is optional if the cluster had already lost its quorum when the restore began. If a working
        cluster has members that cannot upload, the snapshot comes from etcd instead.
        """
        is_resumed = last_recovery.unfinished and last_recovery.snapshot == self._requested_snapshot
        is_required = (
            not survivors.legacy_member_names if has_quorum else bool(last_recovery.paused_instances)
        )
        can_upload = any(
            survivors.get_instance_status(managed).upload for managed in survivors.responding_members
        )
        if is_required and can_upload and not is_resumed:
            self._services.restore_folder.check_writable(self._stack.cluster)

    def _check_repair_source_can_be_uploaded(self, survivors: SurvivingMembers) -> None:
        """Raise Refused if the repair needs an upload of a member's database, and S3 would deny the upload.

        The upload is needed to revoke the leases in that database.
        """
        if self._recovery_request.leases == LEASES_KEEP:
            return
        try:
            self._services.restore_folder.check_writable(self._stack.cluster)
        except Refused as denial:
            sources, _ = self._rank_repair_sources(
                survivors
            )  # This can be slow, so it is done only after a denial.
            newest = sources[0].member if sources else ""
            if newest and newest not in {self._recovery_request.keep_data_of, *survivors.legacy_member_names}:
                remedy = f"{denial.problem.remedy}. With --leases keep, a repair needs no upload"
                raise Refused.from_problem(replace(denial.problem, remedy=remedy)) from denial

    def _rank_repair_sources(
        self, survivors: SurvivingMembers
    ) -> tuple[list[RecoverySource], LeaseSummary | None]:
        """Return the members and snapshots from which a repair could start, with the newest data first.

        The second value is the lease summary of the newest source if that is a snapshot, and otherwise None.
        """
        members, sources = self._find_members_with_data(survivors), list[RecoverySource]()
        for name, member in members.items():
            status = survivors.statuses[member.identity]
            try:
                revision = self._member_data.read_revision(member) if status.upload else status.revision
                if revision or not status.upload:
                    sources.append(RecoverySource(name, revision=revision))
            except Refused as reason:
                sources.append(RecoverySource(name, problem=reason.full_message))
        sources, _, lease_summary = self._restore_sources.choose_and_prepare_newest_source(
            sources, self._get_last_recovery(self._initial_state)
        )
        return sources, lease_summary

    def _preview_repair_sources(self, survivors: SurvivingMembers) -> RecoveryPreview:
        """Compare the data of the members and the snapshots, and report where a repair would start from.

        No member is stopped for this comparison. The member with the newest data may upload its database to S3, so
        that its leases can be summarized.
        """
        members = self._find_members_with_data(survivors)
        sources, lease_summary = self._rank_repair_sources(survivors)
        first = sources[0] if sources else RecoverySource()
        if (
            first.member
            and not first.problem
            and first.member not in survivors.legacy_member_names
            and self._recovery_request.leases != LEASES_KEEP
        ):
            try:
                _, lease_summary = self._restore_sources.join_snapshot_parts_and_revoke_leases(
                    self._member_data.upload_database(members[first.member])
                )
                sources[0] = replace(
                    first, complete_until=max(first.complete_until, lease_summary.last_report_time)
                )
            except Refused as reason:
                sources[0] = replace(first, problem=reason.full_message)
        return RecoveryPreview(
            lease_summary, legacy_members=survivors.legacy_member_names, sources=tuple(sources)
        )

    def _find_members_with_data(self, survivors: SurvivingMembers) -> dict[str, DesiredMember]:
        """Map the name of each responding member that still has the cluster's data on disk to that member.

        Members that missed a restore are skipped, because their data is stale.
        """
        discarded = self._initial_state.recovery.stale_addresses if self._initial_state.cluster_id else ()
        return {
            managed.name: managed.desired
            for managed in survivors.responding_members
            if managed.identity.address not in discarded
            and (
                status.revision
                if (status := survivors.get_instance_status(managed)).stopped
                else status.joined
            )
        }

    def _get_last_recovery(self, state: State) -> RecoveryRecord:
        """Return the record of the last repair or restore.

        If the record has no start time, the time is estimated from the snapshots in the bucket.
        """
        snapshots = self._services.snapshots.list_snapshot_uris(self._stack.cluster)
        return backfill_recovery_record(state.recovery, snapshots, self._services.clock.time())

    # --- Steps that change the cluster ---

    def run(self) -> Reply:
        """Repair or restore the cluster, and return the reply for the ``etcd-resize`` command.

        The reply names the members to replace, or says that no member has its data any more. After a failure, the
        recovery is undone if that is safe. Another command can then start immediately.
        """
        foreign_view = None
        try:
            self._observe_and_check_recoverable(self._initial_state)
        except _WorksElsewhere as reason:
            if self._requested_snapshot:
                raise
            foreign_view = reason.view
        request = self._build_cluster_request(self._initial_state, ())
        lock = self._stack.acquire_lock(request)
        self._executor = StepExecutor(self._stack, request, self._deadline)
        self._executor.wait_for_interrupted_change()
        self._initial_state = state = lock.state
        # No recovery is needed. The next update finds the cluster at these endpoints.
        if foreign_view:
            recovery = replace(state.recovery, unfinished=False, paused_instances=())
            lock.write_state(
                replace(
                    state, response=tuple(build_cluster_attributes(foreign_view).items()), recovery=recovery
                )
            )
            return {"Replace": self._format_members_to_replace(foreign_view)}
        try:
            return self._recover_cluster()
        except (Refused, Retryable) as reason:
            is_undone = False
            with suppress(EtcdResizeError):
                is_undone = self._try_undo_recovery()
            if is_undone:
                raise reason.with_context("the cluster is unchanged") from reason
            with suppress(EtcdResizeError):  # A later event may hold the lock.
                lock.write_state(
                    replace(
                        lock.state, recovery=replace(self._get_last_recovery(lock.state), last_heartbeat=0.0)
                    )
                )
            raise

    def _recover_cluster(self) -> Reply:
        """Stop all members and bootstrap the cluster again, or resume a recovery that was interrupted.

        A restore takes a final snapshot before the bootstrap. A repair of a cluster that has a quorum only returns
        the members to replace.
        """
        lock = self._stack.lock
        last_recovery = self._get_last_recovery(lock.state)
        # A restore was interrupted before its bootstrap.
        if last_recovery.paused_instances and not self._requested_snapshot and self._try_undo_recovery():
            return {
                "Replace": self._format_members_to_replace(
                    self._read_view_and_check_no_foreign_members(lock.state)
                )
            }
        view, survivors = self._observe_and_check_recoverable(lock.state)
        is_working = bool(view and view.has_quorum)
        if is_working and not self._requested_snapshot and not last_recovery.unfinished:
            return {"Replace": self._format_members_to_replace(view)}
        is_resumed = last_recovery.unfinished and last_recovery.snapshot == self._requested_snapshot
        # The cluster is up, but other members must still join.
        if is_working and (is_resumed or not self._requested_snapshot):
            self._write_state_with_heartbeat(replace(lock.state, cluster_id=view.cluster_id))  # type: ignore[union-attr]
            return self._join_members_and_finish_recovery(self._find_responding_members())
        if self._recovery_request.lossless:
            raise Refused("the cluster has just lost its quorum", "run etcd-resize repair again")
        self._check_upload_allowed(last_recovery, survivors, has_quorum=is_working)
        if view and is_working and survivors.legacy_member_names:
            take_snapshot(self._stack, self._connect_to_cluster(), choose_snapshot_source(view), last=True)
        elif is_working:
            running = (
                managed
                for managed in survivors.responding_members
                if not survivors.get_instance_status(managed).stopped
            )
            last_recovery = replace(
                last_recovery,
                paused_instances=tuple(
                    {*last_recovery.paused_instances, *(managed.instance for managed in running)}
                ),
            )
        # No member has started from this snapshot yet, even if the last recovery used the same one.
        started_recovery = replace(
            last_recovery, snapshot=None, run_id=self._recovery_request.run_id, unfinished=True
        )
        self._write_state_with_heartbeat(replace(lock.state, recovery=started_recovery, settled=False))
        survivors = self._stop_all_members()
        stopped_at = self._services.clock.monotonic()
        if self._requested_snapshot and not is_resumed and not (is_working and survivors.legacy_member_names):
            try:
                self._take_final_snapshot(survivors, view.leader.name if view and view.leader else "")
            except (Refused, Retryable) as reason:
                if last_recovery.paused_instances:
                    raise reason.with_context("cannot take the last snapshot") from reason
                logger.warning("there is no last snapshot: %s", reason)
        self._wait_for_patroni_demotion(stopped_at)
        return self._bootstrap_cluster_and_join_members(survivors)

    def _wait_for_patroni_demotion(self, stopped_at: float) -> None:
        """Keep etcd down until Patroni has demoted its primaries, if the data contains a Patroni cluster."""
        if not (self._lease_summary and self._lease_summary.patroni_prefixes):
            return
        logger.info(
            "etcd stays down for %.0f s, until Patroni has restarted its primaries", PATRONI_DEMOTION_SECONDS
        )
        clock = self._services.clock
        while clock.monotonic() < min(stopped_at + PATRONI_DEMOTION_SECONDS, self._deadline):
            clock.sleep(1)
            self._write_heartbeat_if_due()

    def _take_final_snapshot(self, survivors: SurvivingMembers, leader: str) -> None:
        """Store the newest data of the stopped members as a final snapshot.

        The member with the highest revision has all acknowledged writes, because a member applies a write before it
        acknowledges it. Among members with the same revision, the leader is preferred, because it has the most of
        what has no revision: leases and users.
        """
        members = self._find_members_with_data(survivors)
        statuses = {name: survivors.statuses[member.identity] for name, member in members.items()}
        newest = max(statuses, key=lambda name: (statuses[name].revision, name == leader), default="")
        if not newest or newest in survivors.legacy_member_names:
            raise Refused("no instance can upload the newest data", "see docs/lost-quorum.md")
        name_prefix = snapshot_names.format_name_prefix(self._services.clock.time(), last=True)
        name = snapshot_names.format_name(name_prefix, statuses[newest].revision, newest)
        chunks = self._services.restore_folder.stream_and_verify_snapshot_parts(
            self._member_data.upload_database(members[newest])
        )
        uri = self._services.snapshots.upload_snapshot(
            self._stack.cluster, name, chunks, statuses[newest].version
        )
        logger.info("snapshot from %s: %s", newest, uri)

    def _try_undo_recovery(self) -> bool:
        """Restart the members that this recovery stopped, and write the previous cluster state back to S3.

        Returns False, and changes nothing, if undoing the recovery would be unsafe.
        """
        initial_state, lock = self._initial_state, self._stack.lock
        if initial_state.recovery.unfinished and not initial_state.recovery.paused_instances:
            return False
        survivors = self._poll_instances_and_write_heartbeat()
        stopped = [
            managed
            for managed in survivors.members
            if managed.instance in self._stopped_instances and not survivors.is_instance_stopped(managed)
        ]
        are_all_stopped = all(
            survivors.get_instance_status(managed).stopped or survivors.is_instance_stopped(managed)
            for managed in survivors.members
        )
        if lock.state.recovery.number != initial_state.recovery.number and (
            lock.state.cluster_id or not are_all_stopped
        ):
            return False  # A member may already have bootstrapped the new cluster.
        if any(managed.name in survivors.legacy_member_names for managed in stopped):
            return False
        for managed in sorted(
            stopped, key=lambda managed: survivors.get_instance_status(managed).state == UNREACHABLE
        ):
            lock.check_held()
            self._member_data.resume_etcd(managed.desired)
        recovery = replace(initial_state.recovery, unfinished=False, paused_instances=())
        lock.write_state(
            replace(initial_state, lock=lock.state.lock, members=lock.state.members, recovery=recovery)
        )
        self._wait_for_restarted_members(len(stopped))
        return True

    def _wait_for_restarted_members(self, restarted_count: int) -> None:
        """Wait until the restarted members are healthy, or until a timeout expires.

        Without the wait, the command would exit or check the cluster while the members are still starting. This
        returns immediately if too few members were restarted for a quorum.
        """
        clock, state = self._services.clock, self._initial_state
        deadline = min(clock.monotonic() + HEALTH_TIMEOUT_SECONDS, self._deadline)
        while 2 * restarted_count > len(state.members) and clock.monotonic() < deadline:
            view = self._try_read_cluster_view(state.endpoints)
            if view and sum(member.health.serving for member in view.voters) >= restarted_count:
                return
            clock.sleep(0.5)

    def _bootstrap_cluster_and_join_members(self, survivors: SurvivingMembers) -> Reply:
        """Bootstrap the cluster on one member, let the others join, and return the outcome for ``etcd-resize``.

        If that member fails, for example because its disk is full, the next member is tried. No cluster is started
        if there is no data to start from, or if no instance is left to start it. The reply then says so.
        """
        failed_members = list[DesiredMember]()
        while True:
            stopped_members = sort_stopped_members_by_revision(survivors)
            snapshot, owner = self._requested_snapshot, None
            if not snapshot:
                source, snapshot, owner = self._choose_and_prepare_repair_source(survivors, failed_members)
                if not source or (
                    self._recovery_request.min_revision is None
                    and not self._find_members_with_data(survivors)
                ):
                    # There is no data to start from, so allow the stack to be deleted.
                    if not source and not self._try_undo_recovery():
                        state = self._stack.state
                        self._write_state_with_heartbeat(
                            replace(state, recovery=replace(state.recovery, unfinished=False))
                        )
                    return {"NoData": source.uri if source else ""}
            candidates = (
                [owner]
                if owner
                else [desired for desired in stopped_members if desired not in failed_members]
            )
            self._record_planned_bootstrap(survivors, snapshot, candidates[:1])
            if not stopped_members:
                return {"Replace": "all"}
            try:
                return self._join_members_and_finish_recovery(
                    (candidates[0], *(other for other in stopped_members if other != candidates[0]))
                )
            except LockedOut:  # The new cluster is already running.
                raise
            except Refused as reason:
                failed_members.append(candidates[0])
                if len(failed_members) == len(stopped_members) or self._stack.state.cluster_id:
                    raise
                logger.warning("%s, so another member bootstraps the cluster", reason)
            survivors = self._stop_all_members()

    def _choose_and_prepare_repair_source(
        self, survivors: SurvivingMembers, failed_members: Sequence[DesiredMember]
    ) -> tuple[RecoverySource | None, RestoreSnapshot | None, DesiredMember | None]:
        """Choose the member or snapshot with the newest data, from which a repair starts the cluster.

        Returns the source, the snapshot to restore, and the member that starts from its own data. At most one of
        the last two is set, and all three are None if there is no data. A member may have to upload its database,
        so that its leases can be revoked.

        Raises Refused if the newest data is older than the revision that the user has accepted.
        """
        request, members = self._recovery_request, self._find_members_with_data(survivors)
        candidates = [
            RecoverySource(name, revision=survivors.statuses[member.identity].revision)
            for name, member in members.items()
            if member not in failed_members or name not in survivors.legacy_member_names
        ]
        sources, snapshot, _ = self._restore_sources.choose_and_prepare_newest_source(
            candidates, self._get_last_recovery(self._initial_state)
        )
        if not sources and failed_members:
            raise Refused(
                f"{failed_members[-1].identity.name} cannot start from its data, and there is no other data",
                "see docs/lost-quorum.md",
            )
        if (sources[0].revision if sources else 0) < (request.min_revision or 0):
            raise Refused(
                f"the data of revision {request.min_revision} is no longer there",
                "run etcd-resize repair again",
            )
        if not sources or snapshot:
            return next(iter(sources), None), snapshot, None
        name = sources[0].member
        owner = members[name]
        if owner in failed_members or not (
            name in {request.keep_data_of, *survivors.legacy_member_names} or request.leases == LEASES_KEEP
        ):
            snapshot, lease_summary = self._restore_sources.join_snapshot_parts_and_revoke_leases(
                self._member_data.upload_database(owner)
            )
            if owner in failed_members or lease_summary.revoked:
                return sources[0], snapshot, None
        return sources[0], None, owner

    def _record_planned_bootstrap(
        self, survivors: SurvivingMembers, snapshot: RestoreSnapshot | None, first: list[DesiredMember]
    ) -> None:
        """Store in S3 which member bootstraps the recovered cluster, and from which snapshot and revision.

        Call this before the member gets its command, so that two members never bootstrap a cluster each.
        """
        state = self._stack.state
        source_revision = snapshot.revision if snapshot else survivors.statuses[first[0].identity].revision
        revisions = (status.revision for status in survivors.statuses.values())
        revision = max(*revisions, state.recovery.revision, source_revision) + REVISION_BUMP
        discarded = (
            state.quotas.keys() if self._requested_snapshot else self._initial_state.recovery.stale_addresses
        )
        recovery = RecoveryRecord(
            state.recovery.number + 1,
            snapshot,
            revision,
            revision - source_revision,
            self._recovery_request.run_id,
            unfinished=bool(first),
            started_at=self._services.clock.time(),
            snapshot_uri=snapshot.uri if snapshot else "",
            stale_addresses=tuple(sorted({*discarded} - {desired.identity.address for desired in first})),
        )
        self._write_state_with_heartbeat(
            replace(
                state,
                cluster_id=0,
                bootstrap_member="".join(map(str, first)),
                recovery=recovery,
                settled=False,
            )
        )

    def _join_members_and_finish_recovery(self, desired_members: tuple[DesiredMember, ...]) -> Reply:
        """Add these members to the recovered cluster, and return the names of the members that need replacing.

        If there is no cluster yet, the first member bootstraps it. The recovery is then recorded as finished.

        The state keeps the desired members that CloudFormation last sent, because a rollback needs them. It also
        keeps the members that are down, so that the next update unprotects their instances.
        """
        previous_state = self._stack.state
        reconciler = ClusterReconciler(
            replace(self._executor, request=self._build_cluster_request(previous_state, desired_members))
        )
        # Stopping may have taken minutes.
        elapsed_seconds = self._services.clock.time() - previous_state.lock.started_at
        try:
            reconciler.resize(self._stack.settings.timeout + elapsed_seconds)
        except Refused as reason:
            if not self._stack.state.cluster_id:
                raise
            logger.warning("the cluster is working, but not all members have joined: %s", reason)
        state = self._stack.state
        absent_members = tuple(
            managed for managed in previous_state.members if managed.desired not in desired_members
        )
        joined = tuple(managed for managed in state.members if managed not in absent_members)
        recovery = replace(state.recovery, unfinished=False)
        self._write_state_with_heartbeat(
            replace(
                state,
                reconciled_member_lists=previous_state.reconciled_member_lists,
                members=(*joined, *absent_members),
                settled=False,
                recovery=recovery,
            )
        )
        return {"Replace": self._format_members_to_replace(self._connect_to_cluster().view())}

    # --- Observation ---

    def _stop_all_members(self) -> SurvivingMembers:
        """Stop the etcd of all members, and return the status of their instances."""
        confirmed_instances = set[str]()

        def stop_member(step: StopEtcd) -> None:
            self._stopped_instances.add(step.desired.instance)  # Record it even if the response is lost.
            self._executor.send_stop_command_with_new_certificate(step)
            confirmed_instances.add(step.desired.instance)

        loop = self._executor.create_loop(None, {StopEtcd: stop_member})
        return self._executor.run_loop_until_done_or_out_of_time(
            loop,
            self._poll_instances_and_write_heartbeat,
            lambda survivors, _: plan_stop_members(survivors, frozenset(confirmed_instances)),
        )

    def _poll_instances_and_write_heartbeat(self) -> SurvivingMembers:
        """Poll the members' instances, and return their statuses.

        This also passes the statuses to the executor, and refreshes the recovery's heartbeat in S3 if that is due.
        """
        survivors = self._read_instance_statuses(self._stack.state)
        self._executor.statuses |= survivors.statuses
        self._write_heartbeat_if_due()
        return survivors

    def _read_instance_statuses(self, state: State) -> SurvivingMembers:
        """Return the status of each member's instance, and EC2's state of the instances that do not respond."""
        members, instances = state.members, self._services.instances
        statuses = self._services.proxy.get_instance_statuses(managed.identity for managed in members)
        unreachable = [
            managed.desired for managed in members if statuses[managed.identity].state == UNREACHABLE
        ]
        return SurvivingMembers(
            members,
            statuses,
            {
                desired.instance: instances.get_state_and_scheduled_stop(desired.instance).state
                for desired in unreachable
            },
        )

    def _find_responding_members(self) -> tuple[DesiredMember, ...]:
        """Return the members whose instances respond."""
        survivors = self._poll_instances_and_write_heartbeat()
        return tuple(
            managed.desired
            for managed in survivors.members
            if survivors.get_instance_status(managed).state != UNREACHABLE
        )

    def _read_view_and_check_no_foreign_members(self, state: State) -> ClusterView | None:
        """Read the cluster's members and health, and raise Refused if some members are outside this stack.

        Such members would continue as the old cluster after a recovery. The result is None if no member responds,
        or if the members belong to different clusters.

        Raises LockedOut if a working cluster rejects the functions' user. Such a cluster must not be stopped, and a
        restore could not take its final snapshot.
        """
        view = self._try_read_cluster_view(state.endpoints)
        if view is None and (
            other_endpoints := [*state.external_endpoints, *self._get_client_urls_from_snapshot()]
        ):
            view = self._try_read_cluster_view(other_endpoints)
            # Another cluster now has these addresses.
            if view and view.cluster_id != state.cluster_id:
                view = None
        foreign_members, has_quorum = [*state.external_endpoints], bool(view and view.has_quorum)
        if view and has_quorum:
            foreign_members = [
                member.label for member in view.members if not member.hosts & state.quotas.keys()
            ]
            serving_hosts = {
                host for member in view.members if member.health.serving for host in member.hosts
            }
            if foreign_members and not serving_hosts & state.quotas.keys():
                raise _WorksElsewhere(
                    f"the cluster has members outside this stack ({', '.join(foreign_members)}),"
                    " and is working with its newest data",
                    "run etcd-resize repair",
                    view,
                )
        elif view:
            hosts = {host for member in view.members for host in member.hosts}
            foreign_members = [url for url in foreign_members if parse_host(url) in hosts]
        _check_no_foreign_members(foreign_members, has_quorum=has_quorum)
        return view

    def _get_client_urls_from_snapshot(self) -> list[str]:
        """Return the client URLs of the members that a snapshot lists.

        A restore uses the requested snapshot, and a repair uses the newest one.
        """
        members = (
            self._requested_snapshot.members
            if self._requested_snapshot
            else self._restore_sources.read_newest_snapshot_members()
        )
        tls = self._stack.settings.tls_settings is not None
        return [build_client_url(text.partition("@")[2], tls=tls) for text in members]

    def _try_read_cluster_view(self, endpoints: Iterable[str]) -> ClusterView | None:
        """Return the members and health of the cluster at these endpoints, or None if they cannot be read.

        Raises LockedOut if etcd rejects the login of the Lambda functions.
        """
        try:
            return self._stack.connect_to_endpoints(endpoints).view()
        except LockedOut:
            raise
        except (Refused, Retryable) as reason:
            logger.info("%s", reason)
            return None

    def _connect_to_cluster(self) -> Gateway:
        return self._stack.connect_to_endpoints(self._stack.state.endpoints)

    def _format_members_to_replace(self, view: ClusterView | None) -> str:
        """Return the comma-separated names of the stack's members that are not in the cluster, or are unhealthy."""
        members = [managed.identity for managed in self._stack.state.members]
        member_by_identity = {
            identity: view and view.find_member_by_url(identity.peer_url) for identity in members
        }
        return ", ".join(
            sorted(
                identity.name
                for identity, member in member_by_identity.items()
                if not (member and member.health.serving)
            )
        )

    # --- The stored state ---

    def _write_state_with_heartbeat(self, state: State) -> None:
        now = self._services.clock.time()
        self._stack.lock.write_state(replace(state, recovery=replace(state.recovery, last_heartbeat=now)))

    def _write_heartbeat_if_due(self) -> None:
        """Refresh the heartbeat in the stored state, so that no other recovery starts in the meantime."""
        state = self._stack.state
        if self._services.clock.time() - state.recovery.last_heartbeat > HEARTBEAT_INTERVAL_SECONDS:
            self._write_state_with_heartbeat(state)

    def _build_cluster_request(self, state: State, desired_members: tuple[DesiredMember, ...]) -> Request:
        """Build a synthetic CloudFormation Update request of ``Custom::EtcdCluster`` for this recovery.

        The recovery acquires the cluster's lock with this request, so that a later CloudFormation event stops the
        recovery.
        """
        cluster = self._stack.cluster
        properties = ClusterProperties(cluster, desired_members, state.digest)
        raw = (("ClusterName", cluster),)
        run_id = self._recovery_request.run_id
        return Request(
            "Update", CLUSTER_RESOURCE_TYPE, state.stack_id, run_id, "Cluster", "", run_id, properties, raw
        )


def _check_no_foreign_members(foreign_members: Collection[str], *, has_quorum: bool) -> None:
    """Raise Refused if the cluster has any members that do not belong to this stack."""
    if foreign_members:
        remedy = "remove them from the cluster first"
        if not has_quorum:
            remedy = (
                "start them again, or restore the newest snapshot with --stack and the name of a new stack"
            )
        raise Refused(f"the cluster has members outside this stack ({', '.join(foreign_members)})", remedy)
