"""Save a cluster's data before its deletion, as ``plan_deletion`` decides. Nothing in this module stops etcd."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from typing import TypeVar

from etcd_resize.aws import call_with_retries
from etcd_resize.engine.deletion.disks import DiskSaver
from etcd_resize.engine.deletion.protection import DeletionBlocked, SavedData, protect_instances
from etcd_resize.engine.executor import StepExecutor
from etcd_resize.engine.recovery.failed_calls import is_outage
from etcd_resize.engine.recovery.snapshot_validation import (
    describe_snapshot_as_source,
    replace_origin_if_unreadable,
)
from etcd_resize.engine.snapshots import take_snapshot
from etcd_resize.errors import Problem, Refused, Retryable
from etcd_resize.etcd.proxy_client import ProxyGateway
from etcd_resize.etcd.proxy_operations import SNAPSHOT_TIMEOUT_SECONDS
from etcd_resize.maintenance.observation import add_comparison_and_history, observe_members
from etcd_resize.maintenance.report.document import build_document
from etcd_resize.maintenance.report.results import Observations, Topic
from etcd_resize.maintenance.report.verdict import build_report
from etcd_resize.model.aws.instances import MemberInstance
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize.model.membership import ClusterView
from etcd_resize.model.plan import PLAN_LOG_PREFIX, WAIT_LOG_PREFIX, TakeSnapshot
from etcd_resize.model.records import DeletionStop
from etcd_resize.model.recovery import snapshot_names
from etcd_resize.model.recovery.preview import UNLISTED_SNAPSHOTS, RecoverySource
from etcd_resize.planning.deletion.deletion_plan import (
    DeletionPlan,
    Upload,
    find_threat_to_foreign_voters,
    list_snapshot_candidates,
    plan_deletion,
)
from etcd_resize.planning.deletion.member_stop import choose_instances_to_stop
from etcd_resize.planning.deletion.stakes import DeletionEvidence, collect_earlier_waivers
from etcd_resize.planning.health.assessment import Quorum, assess_cluster
from etcd_resize.planning.health.startup import START_GRACE_SECONDS, find_pending_start
from etcd_resize.planning.recovery.data_loss import record_failure
from etcd_resize.planning.recovery.snapshot_lineage import backfill_recovery_record
from etcd_resize.planning.recovery.standing import get_last_effective_recovery, get_replacing_recovery
from etcd_resize.planning.recovery.survivors import is_current_cluster
from etcd_resize.planning.rules import HEALTH_TIMEOUT_SECONDS, choose_snapshot_source

QUORUM_TIMEOUT_SECONDS = 120.0
"""How long a deletion waits for members that may be booting, or electing a leader."""
FALLBACK_SECONDS = 180.0
"""The time that a deletion keeps for saving other data and for its refusal, while it waits for the newest data."""
REFUSAL_DELAY_SECONDS = 30.0
"""How long a deletion keeps observing before it refuses, because a member may have missed just one request."""
FOREIGN_VOTER_RETRIES = 2
"""How often a silent voter of another owner is asked again, before it counts as one that needs no quorum."""
POLL_INTERVAL_SECONDS = 5.0

_T = TypeVar("_T")

logger = logging.getLogger(__name__)


class LastSnapshotSaver:
    """The attempts of one Delete event to save the cluster's data."""

    def __init__(self, executor: StepExecutor) -> None:
        self._executor = executor
        self._stack = executor.stack
        self._services = executor.stack.services
        state = executor.stack.state
        # The health report needs a list of desired members, which the state lacks until a reconciliation has succeeded.
        self._state = replace(state, reconciled_member_lists=state.reconciled_member_lists or ((),))
        self._snapshots: tuple[RecoverySource, ...] = ()
        self._failures: list[RecoverySource] = []
        self._saved: list[RecoverySource] = []
        self._seen_revisions: dict[str, int] = {}
        self._disks = DiskSaver(executor.stack, executor.deadline)
        self._is_forced = self._read_is_forced()
        """Whether the user has given up what cannot be saved at once, so that nothing is waited for."""
        self._protected: set[str] = set()
        self._quorum_deadline: float | None = None
        self._foreign_voter_retries = FOREIGN_VOTER_RETRIES
        self._silence_deadline: float | None = None
        self._has_final_snapshot = False
        self._has_failed_call = False
        """Whether a call to AWS has kept data from being saved since the failures were last forgotten."""

    def save_data(self) -> SavedData:
        """Save the data, and return the gate's verdict about the instances.

        Raises Refused or Retryable if the members must not be terminated. The cluster is observed again after each
        step but the last snapshot, because the members may have begun to serve.
        """
        observations = self._iter_observations()
        while True:
            view, evidence = next(observations)
            plan = plan_deletion(evidence)
            self._stack.lock.check_held()
            if plan.waits_for_quorum and self._wait_for_quorum(plan, evidence):
                continue
            if plan.takes_final_snapshot and not plan.refusal and self._wait_for_foreign_voters(evidence):
                continue

            logger.info("%s%s", PLAN_LOG_PREFIX, replace(plan, waits_for_quorum=False))
            if plan.source:
                self._try_to_save(plan.source, view)
            elif plan.uploads:
                self._try_to_upload(plan.uploads[0])
            elif view and plan.takes_final_snapshot and not self._ensure_final_snapshot(view, plan, evidence):
                self._services.clock.sleep(POLL_INTERVAL_SECONDS)
            elif plan.refusal and self._should_try_again(plan.refusal, evidence):
                self._forget_failures()
                self._services.clock.sleep(POLL_INTERVAL_SECONDS)
            elif plan.refusal:
                raise self._build_error(plan.refusal)
            else:
                return SavedData(plan.verdict, self._protected, self._prepare_stop(view, plan, evidence))

    def _prepare_stop(
        self, view: ClusterView | None, plan: DeletionPlan, evidence: DeletionEvidence
    ) -> DeletionStop:
        """Return the record for the stop of the members, which only a cluster with a quorum still needs.

        Without a quorum, the record of an earlier deletion stays, but its members are examined again.
        """
        if not (view and plan.takes_final_snapshot):
            return replace(self._state.deletion_stop, is_complete=False)

        database_bytes = max(member.health.db_size for member in view.members)
        return DeletionStop(
            choose_instances_to_stop(evidence), database_bytes, self._executor.last_snapshot_uri
        )

    def _read_is_forced(self) -> bool:
        try:
            record = self._services.state_store.read_forced_deletion(self._stack.prefix)
        except Refused as error:
            logger.warning("%s", error)
            return False
        return record.applies_to(self._state.stack_id, self._services.clock.time())

    def _wait_for_quorum(self, plan: DeletionPlan, evidence: DeletionEvidence) -> bool:
        """Protect the instances, and sleep for a moment. Return False if the time for a quorum is up."""
        clock = self._services.clock
        if self._quorum_deadline is None:
            logger.info("%s%s", PLAN_LOG_PREFIX, plan)
            self._protected = protect_instances(self._stack, self._state.members)
            self._quorum_deadline = min(clock.monotonic() + QUORUM_TIMEOUT_SECONDS, self._executor.deadline)

        if find_pending_start(evidence.assessment):
            # The snapshot must still fit into this invocation.
            latest = self._executor.deadline - SNAPSHOT_TIMEOUT_SECONDS
            extended = min(clock.monotonic() + START_GRACE_SECONDS, latest)
            self._quorum_deadline = max(self._quorum_deadline, extended)

        if self._is_forced or clock.monotonic() >= self._quorum_deadline:
            return False
        logger.info("%sthe last snapshot needs a quorum", WAIT_LOG_PREFIX)
        clock.sleep(POLL_INTERVAL_SECONDS)
        return True

    def _wait_for_foreign_voters(self, evidence: DeletionEvidence) -> bool:
        """Sleep for a moment if a voter of another owner is silent, because it may only have missed a request."""
        is_any_silent = any(not (voter.is_own or voter.is_serving) for voter in evidence.assessment.voters)
        if self._is_forced or not is_any_silent or not self._foreign_voter_retries:
            return False

        self._foreign_voter_retries -= 1
        self._services.clock.sleep(POLL_INTERVAL_SECONDS)
        return True

    def _should_try_again(self, refusal: Problem, evidence: DeletionEvidence) -> bool:
        """Return whether a refusal may still pass. It is worth the wait, because the functions are gone afterwards."""
        now = self._services.clock.monotonic()
        if self._is_forced or now >= self._executor.deadline - FALLBACK_SECONDS:
            return False

        has_unread_snapshot = any(
            snapshot.problem and not snapshot.is_damaged for snapshot in evidence.snapshots
        )
        has_failed_call = self._has_failed_call or self._disks.has_met_outage or has_unread_snapshot
        if refusal.kind == "starting" or (has_failed_call and refusal.kind in {"snapshot", "split"}):
            return True

        if self._silence_deadline is None:
            self._silence_deadline = now + REFUSAL_DELAY_SECONDS
        return refusal.kind in {"snapshot", "split", "quorum", "unknown"} and now < self._silence_deadline

    def _forget_failures(self) -> None:
        """Let each source be tried again, unless it is damaged."""
        self._failures = [failure for failure in self._failures if failure.is_damaged]
        self._disks.forget_failures()
        self._has_failed_call = False

    def _iter_observations(self) -> Iterator[tuple[ClusterView | None, DeletionEvidence]]:
        """Yield observations without end. Once the proxy function has answered, its brief outages are tolerated."""
        yield self._observe()
        while True:
            yield self._retry(self._observe, Retryable)

    def _retry(self, call: Callable[[], _T], *errors: type[Exception]) -> _T:
        """Return the result of a call, and repeat it for a short while after one of these errors."""
        timeout = 0.0 if self._is_forced else HEALTH_TIMEOUT_SECONDS
        return call_with_retries(call, errors, timeout, POLL_INTERVAL_SECONDS, self._services.clock)

    def _observe(self) -> tuple[ClusterView | None, DeletionEvidence]:
        """Assess the cluster as ``etcd-resize status`` does. Without a quorum, also look for other data to save."""
        observed = self._observe_members()
        report = build_document(build_report(observed))
        try:
            evidence = DeletionEvidence(assess_cluster(report, self._describe_instances()))
        except Refused as error:
            evidence = DeletionEvidence(assess_cluster(report), ec2_problem=error.problem.text)

        was_examined = observed.view or observed.foreign_view or observed.no_member_responds
        problem = observed.unknown.get(Topic.HISTORY, "") if was_examined else str(observed.problem)
        if evidence.assessment.quorum != Quorum.LOST:
            self._disks.forget_files_of_cluster()
        evidence = replace(
            evidence,
            observation_problem=problem,
            disks=self._disks.readings,
            earlier_waivers=collect_earlier_waivers(self._state),
            replacing_recovery=get_replacing_recovery(self._state),
        )
        is_failed_creation = self._executor.request.verdict.stack_status == StackStatus.ROLLBACK_IN_PROGRESS
        if evidence.assessment.quorum == Quorum.PRESENT:
            # Members of another owner show that the cluster is in use, although its creation has failed.
            is_in_use = not is_failed_creation or bool(find_threat_to_foreign_voters(evidence.assessment))
            return observed.view, replace(evidence, destroys_user_data=is_in_use)

        self._has_final_snapshot = False
        self._seen_revisions |= {
            member.address: member.revision for member in report.members if member.revision
        }
        if not self._snapshots or any(snapshot.problem for snapshot in self._snapshots):
            self._snapshots = self._describe_snapshots()
        return observed.view, replace(
            evidence,
            snapshots=self._snapshots,
            failures=(*self._failures, *(snapshot for snapshot in self._snapshots if snapshot.problem)),
            saved=tuple(self._saved),
            seen_revisions=self._seen_revisions,
            destroys_user_data=not is_failed_creation,
        )

    def _observe_members(self) -> Observations:
        """Ask the members and their agents, and compare their answers with the records."""
        stack = self._stack
        observed = observe_members(
            stack, Observations(stack.cluster, self._services.clock.time(), self._state), ""
        )
        view = observed.foreign_view
        if view and is_current_cluster(self._state, view):  # A rebuilt state lacks the cluster's ID.
            self._state = replace(self._state, cluster_id=view.cluster_id)
            return self._observe_members()
        return add_comparison_and_history(stack, observed, store=False)

    def _describe_instances(self) -> list[MemberInstance]:
        """Return the state of each member's instance. Raises Refused if EC2 does not answer."""
        get_status = self._services.instances.get_state_and_scheduled_stop
        return [
            MemberInstance(
                managed.name, managed.identity.address, managed.instance, get_status(managed.instance).state
            )
            for managed in self._state.members
            if managed.instance
        ]

    def _describe_snapshots(self) -> tuple[RecoverySource, ...]:
        """Return the snapshots that may have the newest data, each with its revision or with its problem."""
        try:
            uris = self._services.snapshots.list_snapshot_uris(self._stack.cluster)
        except Refused as error:
            return (record_failure(RecoverySource(uri=UNLISTED_SNAPSHOTS), error),)
        recovery = backfill_recovery_record(
            get_last_effective_recovery(self._state), uris, self._services.clock.time()
        )
        recovery = replace_origin_if_unreadable(self._services, recovery, uris)
        return tuple(
            describe_snapshot_as_source(self._services, uri, recovery)
            for uri in list_snapshot_candidates(uris, recovery)
        )

    def _ensure_final_snapshot(
        self, view: ClusterView, plan: DeletionPlan, evidence: DeletionEvidence
    ) -> bool:
        """Take a snapshot of a cluster with a quorum. Return False after a temporary error, if time is left.

        While a refusal stands, one snapshot suffices. An accepted deletion needs a new one.
        """
        if self._has_final_snapshot and plan.refusal:
            return True

        has_diverged = bool(evidence.assessment.report.divergences)
        gateway = (
            self._connect_to_answering_members(view) if has_diverged else self._stack.connect(self._state)
        )
        loop = self._executor.create_loop(gateway)
        try:
            loop.apply_steps([TakeSnapshot(choose_snapshot_source(view), last=True)])
        except (Refused, Retryable) as error:
            if self._is_forced:  # Without its cause, the error does not make the whole event start again.
                raise Refused(
                    f"cannot take the last snapshot: {error.problem.text}", error.problem.remedy
                ) from None
            if isinstance(error, Refused):
                raise
            if self._services.clock.monotonic() + POLL_INTERVAL_SECONDS >= self._executor.deadline:
                raise error.with_context("cannot take the last snapshot") from error
            logger.warning("the last snapshot is tried again: %s", error)
            return False

        self._has_final_snapshot = True
        return True

    def _try_to_save(self, source: RecoverySource, view: ClusterView | None) -> None:
        """Store a member's data or a snapshot under a name that never expires, and remember the outcome."""
        save = (
            partial(self._save_member, source, view)
            if view and source.member
            else partial(self._keep_snapshot, source)
        )

        try:
            uri = self._retry(save, Refused, Retryable)
        except Refused as error:
            logger.warning("cannot save %s: %s", source.label, error)
            failure = record_failure(source, error)
            is_damaged = failure.is_damaged or (not source.member and _has_wrong_checksum(error))
            self._failures.append(replace(failure, is_damaged=is_damaged))
            self._has_failed_call |= is_outage(error)
        else:
            self._saved.append(source)
            self._executor.last_snapshot_uri = f"{uri} (it may lack the last writes)"

    def _try_to_upload(self, upload: Upload) -> None:
        """Take the next step towards saving a member's database file, and remember the outcome."""
        uri = self._disks.try_to_save(upload)
        if uri and not upload.is_split:
            self._executor.last_snapshot_uri = f"{uri} (it may lack the last writes)"

    def _save_member(self, source: RecoverySource, view: ClusterView) -> str:
        """Take a snapshot of a member that answers without a quorum, and return its URI."""
        member = next(
            member
            for member in view.members
            if member.health.reachable and source.uri in {*member.client_urls, *member.peer_urls}
        )
        return take_snapshot(self._stack, self._connect_to_answering_members(view), member, last=True)

    def _connect_to_answering_members(self, view: ClusterView) -> ProxyGateway:
        """Return a gateway without the other addresses. If they answered for another cluster, it would refuse."""
        answering = [member for member in view.members if member.health.reachable]
        return self._stack.connect_to_endpoints(url for member in answering for url in member.client_urls)

    def _keep_snapshot(self, source: RecoverySource) -> str:
        """Verify and copy a snapshot, unless the bucket already keeps it forever, and return the lasting URI."""
        cluster = self._stack.cluster
        folder = self._services.restore_folder
        if snapshot_names.is_permanent(
            source.uri
        ) and source.uri in self._services.snapshots.list_snapshot_uris(cluster):
            return source.uri
        name = snapshot_names.format_copy_name(source.uri, source.revision, self._state.lock.started_at)
        return folder.verify_and_store_snapshot(
            cluster, name, [source.uri], folder.describe_snapshot(source.uri).version
        )

    def _build_error(self, refusal: Problem) -> Refused:
        """Return the error for a refusal. Only some remedies still work after the functions have been deleted."""
        if refusal.kind == "foreign":
            return DeletionBlocked(
                refusal.text, f"{refusal.remedy}. The last snapshot is {self._executor.last_snapshot_uri}"
            )
        error_type = DeletionBlocked if refusal.kind == "stopped" else Refused
        return error_type(f"cannot take the last snapshot: {refusal.text}", refusal.remedy)


def _has_wrong_checksum(error: Refused) -> bool:
    """Return whether the copy of a snapshot has kept failing its verification. A failed call to S3 is no Retryable."""
    return type(error.list_causes()[-1]) is Retryable
