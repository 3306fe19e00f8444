"""Restore the keys under one prefix while the cluster keeps running, for ``etcd-resize restore --prefix``.

The command sends three requests, and repeats the last two until they have finished:

    BeginRestore                checks the cluster, and notes its revision
    CompareKeys, CompareRange   compares the snapshot with the cluster, and stores the writes as batches in the bucket
    WriteKeys                   applies the batches, after the user has confirmed the plan

Without TLS, ``CreateSecret`` comes first. It stores the secret that the command must read as its proof.

``etcd-resize history`` needs the same proof. Its two requests only read, and need no quorum:

    BeginHistory   returns the time of the last recovery
    ReadHistory    lists the deletions and overwrites in a snapshot

Only the planned writes are applied, and each one only if its key is still as the comparison found it. So the restore
needs no lock, and can be interrupted or repeated at any time. Neither keys nor values are logged.
"""

from __future__ import annotations

import hashlib
import hmac
import logging
import re
import secrets
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from dataclasses import replace
from functools import partial
from typing import Any, TypeVar

from etcd_resize import change_log
from etcd_resize.aws.prefix_restore_folder import PrefixRestoreFolder
from etcd_resize.certificates import issuing
from etcd_resize.engine import snapshots
from etcd_resize.engine.services import Services
from etcd_resize.engine.stack import ManagedStack
from etcd_resize.errors import REPAIR_COMMAND, EtcdResizeError, Refused, Retryable
from etcd_resize.etcd.bolt import ReadAt
from etcd_resize.model.etcd_options import ETCD_OPTIONS
from etcd_resize.model.formats.operation import index_routes
from etcd_resize.model.formats.serialization import from_dict, to_dict
from etcd_resize.model.membership import ClusterView
from etcd_resize.model.plan import CHECK_STATUS_REMEDY
from etcd_resize.model.probes.key_values import (
    GuardedWrite,
    KeyPage,
    decode_key,
    encode_key,
    group_writes,
    serialize_writes,
)
from etcd_resize.model.records import State
from etcd_resize.model.recovery.prefix_restore import (
    SNAPSHOT_FILE,
    Batch,
    BeginHistory,
    BeginHistoryReply,
    BeginRestore,
    BeginRestoreReply,
    CompareKeys,
    CompareRange,
    ComparisonReply,
    CreateSecret,
    HistoryGap,
    HistoryReply,
    KeyCategory,
    KeyTally,
    PrefixRestorePlan,
    PrefixRestoreProgress,
    PrefixRestoreRequest,
    ReadHistory,
    WriteKeys,
    WriteReply,
    format_proof_key,
    format_run_folder,
)
from etcd_resize.planning.recovery import prefix_restore as decisions
from etcd_resize.planning.recovery.patroni import is_patroni_marker_key
from etcd_resize.planning.rules import HEALTH_TIMEOUT_SECONDS, choose_snapshot_source
from etcd_resize.recovery.range_index import RangeIndex
from etcd_resize.recovery.snapshot_history import read_history
from etcd_resize.recovery.snapshot_index import SnapshotIndex, download_and_read_snapshot, index_keys

COMPARE_KEYS = 4000
"""The most keys of the snapshot in one step of the comparison. etcd counts the whole range for each read, so the range
must be short."""
COMPARE_BYTES = 32 * 1024**2
"""The size limit for the snapshot's keys in one step of the comparison."""
COMPARE_RESERVE_SECONDS = 120.0
"""The part of an invocation in which no further step of the comparison begins."""
BATCH_KEYS = 2000
"""The most keys in a batch, which the proxy function applies in one invocation."""
BATCH_BYTES = 2 * 1024**2
"""The size limit of a batch."""
WRITE_SECONDS = 5.0
"""How long an invocation begins further batches. It is short, so that the writes stop soon after an interrupt."""
RETRY_INTERVAL_SECONDS = 1.0
_RUN_PATTERN = re.compile(r"[0-9a-f]{32}")

logger = logging.getLogger(__name__)

_T = TypeVar("_T")


def handle_prefix_restore_request(
    services: Services, folder: PrefixRestoreFolder, event: object, budget: float
) -> dict[str, Any]:
    """Handle one request of ``etcd-resize restore --prefix`` within ``budget`` seconds, and return the reply.

    The subclasses of ``PrefixRestoreRequest`` describe the event. A refusal is returned under the key "Refused",
    because a raised error would fire an alarm.
    """
    try:
        action = event.get("action") if isinstance(event, dict) else None
        if action == CreateSecret.wire_name:
            _create_secret_if_missing(ManagedStack(services, from_dict(CreateSecret, event).stack), folder)
            return {}

        route = ROUTES.get(str(action))
        if route is None:
            raise _build_unknown_request_error()

        request: Any = from_dict(route.operation, event)
        restore = PrefixRestore(ManagedStack(services, request.stack), folder, request, budget)
        logger.info("restore of a prefix in %s: %r", request.stack, action)
        return to_dict(route.handler(restore, request))
    except EtcdResizeError as reason:
        change_log.record_error(reason)
        return {"Refused": str(reason)}


def _build_unknown_request_error() -> Refused:
    return Refused("the stack's functions do not understand this request", "run etcd-resize deploy first")


def _create_secret_if_missing(stack: ManagedStack, folder: PrefixRestoreFolder) -> None:
    """Store the secret that proves access to a stack without TLS.

    This needs no proof itself. An existing secret is kept, so that the action cannot disturb a running restore.
    """
    stack.reload()
    key = format_proof_key(stack.cluster)
    if not stack.authority and not folder.read_object(key):
        folder.write_secret(key, secrets.token_hex().encode())


class PrefixRestore:
    """One invocation of the function for a restore of a prefix. The methods raise Refused."""

    def __init__(
        self,
        stack: ManagedStack,
        folder: PrefixRestoreFolder,
        request: PrefixRestoreRequest[Any],
        budget: float,
    ) -> None:
        """Verify the caller's proof of access, the prefix and the state of the stack."""
        self._stack = stack
        self._folder = folder
        self._request = request
        self._clock = stack.services.clock
        self._deadline = self._clock.monotonic() + budget
        self._run_folder = format_run_folder(stack.cluster, request.run)

        self._state = self._reload_state()
        if not (_RUN_PATTERN.fullmatch(request.run) and self._has_proof_of_access()):
            raise Refused("the request does not prove access to the cluster's keys", "run the command again")

        self._prefix = decode_key(request.prefix)
        if not isinstance(request, ReadHistory):
            decisions.check_prefix(self._prefix)
        self._gateway = stack.connect(self._state)

    def _has_proof_of_access(self) -> bool:
        """Return whether the caller has read the shared client key, or without TLS, the function's secret."""
        if authority := self._stack.authority:
            return issuing.matches_shared_key_checksum(authority, self._request.proof)
        secret = self._folder.read_object(format_proof_key(self._stack.cluster))
        expected = hashlib.sha256(secret or b"").hexdigest()
        return bool(secret) and hmac.compare_digest(expected.encode(), self._request.proof.encode())

    def begin_history(self, _request: BeginHistory) -> BeginHistoryReply:
        """Return the start of the last recovery."""
        return {"RecoveredAt": self._state.recovery.started_at}

    def list_changes(self, request: ReadHistory) -> HistoryReply:
        """Return the deletions and overwrites in the snapshot."""
        reader = partial(
            read_history,
            prefix=self._prefix,
            before_revision=request.before_revision,
        )
        with self._read_snapshot(reader, "read the history") as history:
            return {"History": history}

    def _read_snapshot(self, reader: Callable[[ReadAt], _T], purpose: str) -> AbstractContextManager[_T]:
        chunks = self._folder.stream_object(self._run_folder + SNAPSHOT_FILE)
        return download_and_read_snapshot(chunks, self._request.source, reader, purpose)

    def begin(self, _request: BeginRestore) -> BeginRestoreReply:
        """Check that the cluster serves the functions, and return an empty plan with its current revision."""
        view = self._call_with_retries(self._read_view_with_quorum)
        page = self._call_with_retries(
            lambda: self._gateway.read_key_page(self._prefix, self._prefix + b"\0")
        )
        plan = PrefixRestorePlan(view.cluster_id, page.revision, encode_key(self._prefix))
        return {"Plan": plan, "RecoveredAt": self._state.recovery.started_at}

    # --- The comparison ---

    def compare_keys(self, request: CompareKeys) -> ComparisonReply:
        """Compare the cluster with the keys that exist at one point of the snapshot's history."""
        reader = partial(
            index_keys, prefix=self._prefix, before=request.before, before_revision=request.before_revision
        )
        with self._read_snapshot(reader, "restore keys") as index:
            if isinstance(index, HistoryGap):
                return {"Gap": index}

            decisions.check_snapshot_has_keys(index.keys, self._prefix, request.source, index.recorded_time)
            plan = replace(request.plan, recorded_time=index.recorded_time)
            return self._extend_plan(plan, index, overwrite=request.overwrite)

    def compare_range(self, request: CompareRange) -> ComparisonReply:
        """Compare the cluster with the keys that a range of revisions has deleted or changed."""
        revisions, overwrite = request.revisions, request.overwrite
        reader = partial(RangeIndex, prefix=self._prefix, revisions=revisions, overwrite=overwrite)
        with self._read_snapshot(reader, "restore keys") as index:
            decisions.check_range_has_keys(
                index.keys, self._prefix, request.source, revisions, overwrite=overwrite
            )
            plan = replace(request.plan, revisions=revisions)
            return self._extend_plan(plan, index, overwrite=overwrite)

    def _extend_plan(
        self, plan: PrefixRestorePlan, index: SnapshotIndex, *, overwrite: bool
    ) -> ComparisonReply:
        """Extend the plan until it is complete or the time is up. Each invocation takes at least one step.

        With a complete plan, the key "Obstacle" of the reply says why it cannot be applied, if there is a reason.
        """
        while plan.next_key is not None:
            plan = self._compare_next_keys(plan, index, decode_key(plan.next_key), overwrite=overwrite)
            if self._clock.monotonic() >= self._deadline - COMPARE_RESERVE_SECONDS:
                break
        if plan.next_key is not None:
            return {"Plan": plan}

        logger.info("the plan writes %d keys", plan.write_count)
        obstacle = self._find_write_obstacle(self._read_view_of_planned_cluster(plan), plan.batches)
        return {"Plan": plan, "Obstacle": str(obstacle) if obstacle else ""}

    def _compare_next_keys(
        self, plan: PrefixRestorePlan, index: SnapshotIndex, start: bytes, *, overwrite: bool
    ) -> PrefixRestorePlan:
        """Compare one page of keys from ``start`` on, store the resulting writes, and return the extended plan."""
        keys, next_key = index.select_keys(start, COMPARE_KEYS, COMPARE_BYTES)
        end = next_key or decisions.compute_range_end(self._prefix)
        if plan.revisions and keys:
            # A range may select a few keys among millions, and its plan does not list the others.
            start, end = keys[0], keys[-1] + b"\0"

        page = self._call_with_retries(lambda: self._gateway.read_key_page(start, end))
        if page.next_key:
            keys = keys[: bisect_left(keys, page.next_key)]
            next_key = page.next_key

        patroni_prefixes = index.patroni_prefixes | self._find_live_patroni_prefixes(keys, page)
        rules = decisions.RestoreRules(
            overwrite, plan.revision, self._get_max_request_bytes(), patroni_prefixes
        )
        keys_by_category = defaultdict[KeyCategory, list[bytes]](list)
        if not plan.revisions:
            keys_by_category["cluster-only"] = sorted(page.keys.keys() - set(keys))

        def plan_writes() -> Iterator[GuardedWrite]:
            for key in keys:
                category, write = index.plan_key(key, rules, page.keys.get(key))
                keys_by_category[category].append(key)
                if write:
                    yield write

        batches = tuple(map(self._store_batch, group_writes(plan_writes(), BATCH_KEYS, BATCH_BYTES)))
        tallies: dict[str, KeyTally] = {
            category: decisions.add_to_tally(
                plan.get_tally(category), found, name_all=category == "too-large"
            )
            for category, found in keys_by_category.items()
        }
        return replace(
            plan,
            next_key=encode_key(next_key) if next_key else None,
            tallies={**plan.tallies, **tallies},
            batches=plan.batches + batches,
        )

    def _find_live_patroni_prefixes(self, keys: Sequence[bytes], page: KeyPage) -> set[bytes]:
        """Find the running Patroni clusters around these keys. The snapshot may lack their marker keys."""
        markers = [*filter(is_patroni_marker_key, page.keys), *decisions.list_boundary_patroni_markers(keys)]
        return self._call_with_retries(lambda: self._gateway.find_patroni_prefixes(markers))

    def _get_max_request_bytes(self) -> int:
        """Return the largest limit for a request that a member may have. etcd enforces the actual one."""
        option = ETCD_OPTIONS["MaxRequestBytes"]
        limits = [member.launch_settings["MaxRequestBytes"] for member in self._state.members]
        return max(
            map(int, [*limits, dict(self._stack.settings.tuning).get(option.variable, option.default)])
        )

    def _store_batch(self, writes: Sequence[GuardedWrite]) -> Batch:
        content = serialize_writes(writes)
        batch = Batch(hashlib.sha256(content).hexdigest(), len(writes), decisions.estimate_growth(writes))
        self._folder.write_object(self._run_folder + batch.sha256, content)
        return batch

    # --- The writes ---

    def write(self, request: WriteKeys) -> WriteReply:
        """Apply the next batches of the plan for a few seconds, and return the progress.

        If the plan overwrites keys, the first invocation only takes a snapshot, so that the command can name that
        snapshot before anything is overwritten.
        """
        plan, progress = request.plan, request.progress
        if plan.next_key is not None:
            raise _build_unknown_request_error()

        needs_backup = request.overwrite and plan.get_tally("different").count and not progress.backup_uri
        deadline = min(self._deadline, self._clock.monotonic() + WRITE_SECONDS)

        while progress.finished_batches < len(plan.batches):
            remaining = plan.batches[progress.finished_batches :]
            view = self._read_view_of_planned_cluster(plan)
            if obstacle := self._find_write_obstacle(view, remaining):
                raise obstacle
            if needs_backup:
                return {"Progress": replace(progress, backup_uri=self._take_backup(view))}
            progress = self._apply_batch(remaining[0], progress)
            if self._clock.monotonic() >= deadline:
                break

        logger.info("%d of %d keys are restored", progress.restored, plan.write_count)
        return {"Progress": progress}

    def _take_backup(self, view: ClusterView) -> str:
        try:
            return snapshots.take_snapshot(self._stack, self._gateway, choose_snapshot_source(view))
        except EtcdResizeError as error:
            raise error.with_context("no key was written, because the snapshot before it failed") from error

    def _apply_batch(self, batch: Batch, progress: PrefixRestoreProgress) -> PrefixRestoreProgress:
        """Let the proxy function apply one batch, and return the progress after it."""
        url = self._folder.presign_object(self._run_folder + batch.sha256)
        rejected = self._call_with_retries(lambda: self._gateway.write_batch(url, batch.sha256))
        conflicting = list(map(decode_key, rejected.conflicting))
        too_large = list(map(decode_key, rejected.too_large))
        return replace(
            progress,
            finished_batches=progress.finished_batches + 1,
            restored=progress.restored + batch.key_count - len(conflicting) - len(too_large),
            changed=decisions.add_to_tally(progress.changed, conflicting),
            too_large=decisions.add_to_tally(progress.too_large, too_large, name_all=True),
        )

    # --- The cluster ---

    def _reload_state(self) -> State:
        """Read the stack's state, and raise Refused while a repair or a full restore may discard the keys again."""
        state = self._stack.reload()
        if state.recovery.unfinished:
            raise Refused(
                "a repair or restore of the whole cluster has not finished", f"run {REPAIR_COMMAND}"
            )
        return state

    def _find_write_obstacle(self, view: ClusterView, batches: Sequence[Batch]) -> Refused | None:
        return decisions.find_write_obstacle(view, batches, self._state.quotas, self._stack.settings.quota)

    def _read_view_with_quorum(self) -> ClusterView:
        view = self._gateway.view()
        decisions.check_quorum(view)
        return view

    def _read_view_of_planned_cluster(self, plan: PrefixRestorePlan) -> ClusterView:
        view = self._call_with_retries(self._read_view_with_quorum)
        decisions.check_same_cluster(view.cluster_id, plan.cluster_id)
        return view

    def _call_with_retries(self, call: Callable[[], _T]) -> _T:
        """Return the result of an idempotent call of etcd, and retry it for as long as an election may take.

        Each retry connects again, because an update of the stack may have replaced members.
        """
        deadline = self._clock.monotonic() + HEALTH_TIMEOUT_SECONDS
        while True:
            try:
                return call()
            except Retryable as error:
                if self._clock.monotonic() >= deadline:
                    raise Refused(error.problem.text, error.problem.remedy or CHECK_STATUS_REMEDY) from error
            self._clock.sleep(RETRY_INTERVAL_SECONDS)
            previous, self._state = self._state, self._reload_state()
            decisions.check_same_cluster(self._state.cluster_id, previous.cluster_id)
            self._gateway = self._stack.connect(self._state)


ROUTES = index_routes(
    BeginRestore.route_to(PrefixRestore.begin),
    CompareKeys.route_to(PrefixRestore.compare_keys),
    CompareRange.route_to(PrefixRestore.compare_range),
    WriteKeys.route_to(PrefixRestore.write),
    BeginHistory.route_to(PrefixRestore.begin_history),
    ReadHistory.route_to(PrefixRestore.list_changes),
)
"""The handler of each request that needs the proof of access."""
