"""Stop the members of a stack that is being deleted, and save what they have acknowledged since its first snapshot.

Nothing starts them again, so this is the last step of a Delete that can no longer be refused.
"""

from __future__ import annotations

import logging
from dataclasses import replace
from functools import partial

from etcd_resize.engine.executor import StepExecutor
from etcd_resize.engine.recovery.failed_calls import RETRY_INTERVAL_SECONDS, retry_during_outage
from etcd_resize.engine.recovery.member_data import MemberDataClient
from etcd_resize.errors import OutOfTime, Overtaken, Refused, Retryable, Unfinished
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize.model.identity import DesiredMember
from etcd_resize.model.instance_status import InstanceStatus
from etcd_resize.model.plan import WAIT_LOG_PREFIX
from etcd_resize.model.records import DeletionStop
from etcd_resize.model.recovery import snapshot_names
from etcd_resize.planning.deletion.member_stop import are_revisions_final, select_newest_members
from etcd_resize.planning.recovery.durations import estimate_database_save_seconds
from etcd_resize.planning.recovery.plans import ETCD_STOP_TIMEOUT_SECONDS

RESERVE_SECONDS = 90.0
"""The time that the step leaves for a command that is still being retried, and for storing its result."""
MAX_EVENT_SECONDS = 1800.0
"""Two of the three invocations that Lambda grants an event. The third one is kept for the response."""
RETRY_SECONDS = 90.0
"""How long an agent is asked again if it does not take the stop command, or cannot upload its database."""
POLL_INTERVAL_SECONDS = 1.0

logger = logging.getLogger(__name__)


def stop_members_and_save_last_writes(executor: StepExecutor) -> None:
    """Store a final snapshot with every acknowledged write, and record that in the stored state.

    A failure is only logged, because the deletion has been accepted, and its first snapshot has all earlier writes.
    A repeated event continues the step. If the event's first invocation runs out of time, this raises Unfinished.
    """
    record = executor.stack.state.deletion_stop
    if not record.instances or record.is_complete:
        return

    try:
        _LastWriteSaver(executor).run()
    except Overtaken:
        raise
    except Exception as error:
        if isinstance(error, OutOfTime) and executor.stack.state.lock.attempt == 1:
            raise Unfinished(str(error)) from error
        logger.exception("cannot save the writes after %s", record.snapshot)


class _LastWriteSaver:
    """One attempt to stop the members and to upload the newest database."""

    def __init__(self, executor: StepExecutor) -> None:
        self._request = executor.request
        self._stack = stack = executor.stack
        self._services = stack.services
        self._clock = clock = stack.services.clock

        self._record = stack.state.deletion_stop
        members = {managed.instance: managed.desired for managed in stack.state.members}
        self._members = [members[instance] for instance in self._record.instances]

        event_seconds = clock.time() - stack.state.lock.started_at
        event_deadline = clock.monotonic() + MAX_EVENT_SECONDS - event_seconds
        self._save_seconds = estimate_database_save_seconds(self._record.database_bytes)
        # The verification follows the upload, and cannot be interrupted.
        self._deadline = min(executor.deadline, event_deadline) - RESERVE_SECONDS - self._save_seconds
        self._client = MemberDataClient(stack, stack.state.stack_id, self._deadline)

    def run(self) -> None:
        if not retry_during_outage(self._is_stack_being_deleted, self._clock, self._deadline):
            logger.info("the members keep running, because the stack is not being deleted")
            return

        statuses = self._stop_members()
        self._check_time_for_upload()

        is_complete = are_revisions_final(statuses)
        newest = select_newest_members(statuses)

        # Users and leases change without a new revision, so an equal revision is worth an upload, too.
        saved_revision = snapshot_names.extract_revision(self._record.snapshot)
        min_revision = saved_revision if is_complete else saved_revision + 1
        if not newest or statuses[newest[0]].revision < min_revision:
            logger.warning("no stopped member has newer data than %s", self._record.snapshot)
            return

        uri = self._upload_from_any({member: statuses[member] for member in newest}, is_complete=is_complete)
        self._store_record(replace(self._record, snapshot=uri, is_complete=is_complete))

    def _is_stack_being_deleted(self) -> bool:
        """Return whether the whole stack goes. The function may list a stack that borrows it, but not describe it."""
        if status := self._request.verdict.stack_status:
            return status == StackStatus.DELETE_IN_PROGRESS
        return self._services.stacks.is_being_deleted(self._request.stack_id)

    def _stop_members(self) -> dict[DesiredMember, InstanceStatus]:
        """Stop as many of the members as the time allows, and return the last known status of each."""
        started_at = self._clock.monotonic()
        statuses = dict.fromkeys(self._members, InstanceStatus())
        commanded: set[DesiredMember] = set()

        while self._clock.monotonic() < self._deadline:
            running = [member for member, status in statuses.items() if not status.stopped]
            try:
                self._stack.lock.check_held()
                answers = self._services.proxy.get_instance_statuses(member.identity for member in running)
            except (Refused, Retryable) as error:
                logger.warning("%s", error)
                answers = {}

            for member in running:
                statuses[member] = status = answers.get(member.identity, InstanceStatus())
                needs_command = status.is_known and not status.stopped and member not in commanded
                if needs_command and self._try_to_stop(member):
                    commanded.add(member)

            running = [member for member in running if not statuses[member].stopped]
            timeout = ETCD_STOP_TIMEOUT_SECONDS if commanded.intersection(running) else RETRY_SECONDS
            if not running or self._clock.monotonic() - started_at >= timeout:
                break
            self._clock.sleep(POLL_INTERVAL_SECONDS)

        return statuses

    def _try_to_stop(self, member: DesiredMember) -> bool:
        """Send the stop command, and return whether the agent has taken it."""
        if self._clock.monotonic() >= self._deadline:
            return False

        logger.info("%s%s stops, so that no write follows the last snapshot", WAIT_LOG_PREFIX, member.name)
        try:
            self._client.stop_etcd(member)
        except (Refused, Retryable) as error:
            logger.warning("cannot stop %s: %s", member.name, error)
            return False
        return True

    def _check_time_for_upload(self) -> None:
        if self._clock.monotonic() + self._save_seconds >= self._deadline:
            raise OutOfTime("no time is left to upload a database", "")

    def _upload_from_any(self, statuses: dict[DesiredMember, InstanceStatus], *, is_complete: bool) -> str:
        """Store the database of the first of these members that can upload it, and return the URI."""
        # The names must sort in the order of the snapshots, even within one second.
        taken_at = max(self._clock.time(), snapshot_names.extract_time(self._record.snapshot) + 1)
        prefix = snapshot_names.format_partial_name_prefix(taken_at)
        if is_complete:
            prefix = snapshot_names.format_name_prefix(taken_at, last=True)

        retry_until = self._clock.monotonic() + RETRY_SECONDS
        while True:
            for member, status in statuses.items():
                name = snapshot_names.format_name(prefix, status.revision, member.name)
                try:
                    return self._client.save_database(member, name, status.version)
                except (Refused, Retryable) as error:
                    logger.warning("cannot save the database of %s: %s", member.name, error)
                self._check_time_for_upload()

            if self._clock.monotonic() >= retry_until:
                raise Refused("no member can upload its database", "")
            self._clock.sleep(RETRY_INTERVAL_SECONDS)

    def _store_record(self, record: DeletionStop) -> None:
        write = partial(self._stack.lock.write_state, replace(self._stack.state, deletion_stop=record))
        retry_during_outage(write, self._clock, self._deadline + self._save_seconds)
