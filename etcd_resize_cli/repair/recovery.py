"""Recover a cluster from a lost quorum, or restore a snapshot, within the same stack.

This module asks the user, and decides which instances to start and to stop. The provider function performs the
recovery itself. All I/O goes through ``StackOperations``.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace
from uuid import uuid4

from botocore.exceptions import ClientError

from etcd_resize.errors import REPAIR_COMMAND, Refused
from etcd_resize.model.aws.instances import MemberInstance
from etcd_resize.model.health.report import (
    HealthReport,
    StoredMember,
)
from etcd_resize.model.instance_status import READY, UNREACHABLE
from etcd_resize.model.recovery.preview import (
    LEASES_AUTO,
    LEASES_REVOKE,
    LeaseSummary,
    RecoveryPreview,
    RecoverySource,
)
from etcd_resize.model.recovery.request import RecoveryReply, RecoveryRequest
from etcd_resize.model.replacement import AUTOMATIC_REPLACEMENT_PARAMETER
from etcd_resize.planning.health.assessment import (
    Quorum,
)
from etcd_resize.planning.recovery.data_loss import EXPIRED_SNAPSHOT_ADVICE, check_data_may_be_passed_over
from etcd_resize.planning.recovery.durations import TIME_LIMIT_REMEDY
from etcd_resize.planning.recovery.fencing import (
    check_recovery_can_leave_running,
    compute_min_voter_count,
    list_instances_to_fence,
)
from etcd_resize.planning.recovery.plans import SurvivingMembers, mark_unknown_if_unwritable
from etcd_resize.planning.recovery.survivors import (
    find_current_members,
    find_members_with_unknown_data,
    indicates_damaged_data,
    may_indicate_damaged_data,
)
from etcd_resize_cli.cloud.functions.invocations import fetch_report_or_empty
from etcd_resize_cli.diagnosis.output import v2_keys
from etcd_resize_cli.errors import CommandError, FunctionTimeoutError
from etcd_resize_cli.interruptions import report_if_interrupted
from etcd_resize_cli.repair.lost_members import LostMembers
from etcd_resize_cli.repair.messages import client_advice, confirmation
from etcd_resize_cli.repair.operations import StackOperations
from etcd_resize_cli.repair.revival import try_regain_quorum

NO_DATA_MESSAGE = (
    "no member has its data any more, and there is no usable snapshot. If etcd-resize snapshot --list shows an older"
    " one, or if you have a copy elsewhere, run etcd-resize restore with it."
    f" {EXPIRED_SNAPSHOT_ADVICE}. If there is none at all, run etcd-resize delete, and create the stack again"
)
UNFINISHED_RECOVERY_NOTE = (
    "The recovery may not have finished, so etcd may be stopped, and no lost member has been replaced."
    " For the next step, run etcd-resize status"
)
STOPPED_AFTER_TIMEOUT_NOTE = (
    f"etcd may be stopped. In a minute, run this again, or bring the cluster back with {REPAIR_COMMAND}"
)


class _SourceFailedError(CommandError):
    """The cluster could not start from the source that the user had confirmed. Another source may work."""

    def __init__(self, text: str, source: RecoverySource) -> None:
        super().__init__(text)
        self.source = source


class Recovery:
    """One run of a repair or restore. The keyword arguments are the values of the command's options."""

    def __init__(
        self,
        operations: StackOperations,
        *,
        leases: str = LEASES_AUTO,
        give_up: Collection[str] = (),
        abandon: Collection[str] = (),
    ) -> None:
        if AUTOMATIC_REPLACEMENT_PARAMETER not in operations.stack.parameters:
            raise CommandError(
                f"release 0.4 or older has deployed the stack {operations.stack.name}: bring the cluster back as"
                " docs/incidents/manual-repair.md says, then run etcd-resize deploy"
            )
        self._operations, self._console, self._name = operations, operations.console, operations.stack.name
        self._leases, self._give_up = leases, tuple(sorted(give_up))
        self._request = RecoveryRequest(
            operations.stack.state_prefix, uuid4().hex, leases=leases, give_up=self._give_up
        )
        """The fields that all requests of this run have in common."""
        self._failed_sources: list[RecoverySource] = []
        self._remaining_client_steps: list[str] = []
        """The lines that say what the user must do for etcd's clients once the recovery has succeeded."""
        self._abandon = abandon
        self._version = operations.stack.outputs.get("EtcdVersion", "")
        self._unstopped_instances: list[MemberInstance] = []

    # --- Repair ---

    def recover_quorum(self, health: HealthReport) -> LostMembers:
        """Recover a cluster that has lost its quorum, and return the members that must be replaced.

        Try a restart of the members first, and otherwise continue from the newest available data. If that cannot be
        restored, offer the next source.
        """
        if not health.recovering and try_regain_quorum(self._operations, self._give_up):
            return LostMembers()
        self._operations.warn_of_outdated_role()
        while True:
            try:
                return self._confirm_and_recover_from_best_source(is_unfinished=health.recovering)
            except _SourceFailedError as failure:
                if any(source.label == failure.source.label for source in self._failed_sources):
                    raise
                self._console.print(
                    f"{self._name} cannot start from {failure.source.label}: {failure.source.problem}"
                )
                self._failed_sources.append(failure.source)

    def _confirm_and_recover_from_best_source(self, *, is_unfinished: bool) -> LostMembers:
        """Say which data the cluster would continue from, ask the user, and return the members to replace."""
        dry_run = replace(self._request, dry_run=True, pause_patroni=True)
        preview = self._get_preview(self._invoke_recovery_until_finished(dry_run))
        if preview and preview.has_quorum:  # No data will be lost.
            self._stop_instances_that_cannot_take_part(spare_healthy=True)
            self._remaining_client_steps = (
                [client_advice.INTERRUPTED_RECOVERY_NOTICE] if is_unfinished else []
            )
            return LostMembers.parse(
                self._invoke_recovery_until_finished(replace(self._request, lossless=True))["Replace"]
            )
        if preview and preview.unusable_members is None:
            preview = self._add_unusable_members_to_release_0_6_preview(preview)
        if preview and not preview.sources and not (is_unfinished or self._failed_sources):
            raise CommandError(NO_DATA_MESSAGE)
        if preview and preview.sources:
            self._check_failed_starts_are_given_up(preview)
        summary = _get_certain_summary(preview)
        request = _add_patroni_terms(self._request, summary)
        self._remaining_client_steps = [*client_advice.describe_remaining_client_steps(summary)]
        if preview is None or preview.sources:
            headline = (
                "the repair can use the next source."
                if self._failed_sources
                else "no majority of the members comes back."
            )
            if self._operations.assess_cluster().quorum == Quorum.UNKNOWN:
                headline += " Those that do not answer may still serve clients, and will be stopped."
            self._operations.print_and_confirm(
                [
                    f"{self._name}: {headline}",
                    *confirmation.describe_quorum_recovery(preview, self._leases, self._version),
                    *self._describe_v2_loss(),
                    *client_advice.describe_client_steps(summary),
                ]
            )
        if preview and preview.sources:
            best_source, lease_summary = preview.sources[0], preview.lease_summary
            keep_data_of = "" if lease_summary and lease_summary.changes_data else best_source.member
            request = replace(request, min_revision=best_source.revision, keep_data_of=keep_data_of)
        self._accept_unstopped_instances(
            self._stop_instances_that_cannot_take_part(self._find_members_to_exclude(preview))
        )
        response = self._invoke_recovery_until_finished(request)
        if "NoData" not in response:
            return LostMembers.parse(response["Replace"])
        return self._confirm_and_restore_newest_snapshot(response["NoData"])

    def _confirm_and_restore_newest_snapshot(self, uri: str) -> LostMembers:
        """Continue from a snapshot after the function has found that no member has data."""
        if not uri:
            raise CommandError(NO_DATA_MESSAGE)
        # The functions of release 0.5 do not check this themselves.
        self._check_data_may_be_passed_over(RecoverySource(uri=uri), self._find_members_with_unknown_data())
        self._operations.print_and_confirm(
            [
                "No member has its data any more. New instances begin with the newest snapshot:",
                self._operations.describe_snapshot(uri),
                "All writes since then are lost.",
                *self._describe_v2_loss(),
                *client_advice.describe_client_steps(None),
            ]
        )
        self._remaining_client_steps = [*client_advice.describe_remaining_client_steps(None)]
        copy = self._operations.copy_snapshot_for_restore(uri)
        return LostMembers.parse(
            self._invoke_recovery_until_finished(replace(self._request, snapshot=copy))["Replace"]
        )

    def _find_members_to_exclude(self, preview: RecoveryPreview | None) -> set[str]:
        """Return the members whose instances must be replaced, even if they respond.

        These are the members that the user has given up, and those whose agent cannot read the data. A member whose
        data has merely failed to restore keeps its instance.
        """
        unusable_members = (preview.unusable_members or ()) if preview else ()
        unreadable = {source.member for source in unusable_members if not source.is_damaged}
        return {*self._give_up, *(unreadable - {source.member for source in self._failed_sources})}

    def _add_unusable_members_to_release_0_6_preview(self, preview: RecoveryPreview) -> RecoveryPreview:
        """Complete a preview of release 0.6, whose functions take a member with unknown data for one without data.

        Raise CommandError if the repair would fall back to a snapshot without the consent of ``--give-up``.
        """
        excluded = [
            replace(source, problem=source.problem or "you have given it up")
            for source in preview.sources
            if source.member and (source.member in self._give_up or (source.problem and not source.revision))
        ]
        names = {source.member for source in excluded}
        sources = tuple(source for source in preview.sources if source.member not in names)
        unusable_members = (*self._find_members_with_unknown_data(), *excluded)
        self._check_data_may_be_passed_over(next(iter(sources), None), unusable_members)
        is_same_source = sources[:1] == preview.sources[:1]
        lease_summary = preview.lease_summary if is_same_source else None
        return replace(
            preview, sources=sources, unusable_members=unusable_members, lease_summary=lease_summary
        )

    def _find_members_with_unknown_data(self) -> list[RecoverySource]:
        """Return the members whose instances exist, but do not say what data they have."""
        state = self._operations.read_state()
        instances = {instance.id: instance for instance in self._operations.instances.list_instances()}
        statuses = self._operations.instances.read_statuses(instances.values())
        existing = tuple(managed for managed in state.members if managed.instance in instances)
        survivors = SurvivingMembers(
            existing,
            {managed.identity: statuses[instances[managed.instance]] for managed in existing},
            {instance.id: instance.state for instance in instances.values()},
        )
        return find_members_with_unknown_data(state, survivors)

    def _check_failed_starts_are_given_up(self, preview: RecoveryPreview) -> None:
        """Raise CommandError if a member cannot take part only because the calls to start it have failed."""
        unusable = {source.member for source in preview.unusable_members or ()}
        failed_starts = self._operations.instances.failed_starts
        self._check_data_may_be_passed_over(
            preview.sources[0], [source for source in failed_starts if source.member in unusable]
        )

    def _check_data_may_be_passed_over(
        self, source: RecoverySource | None, unusable_members: Collection[RecoverySource]
    ) -> None:
        try:
            check_data_may_be_passed_over(source, unusable_members, self._give_up)
        except Refused as reason:
            raise CommandError(str(reason)) from reason

    # --- Restore ---

    def restore_snapshot(self, uri: str, *, dry_run: bool) -> LostMembers:
        """Restore a snapshot after confirmation, and return the members that must be replaced."""
        operations = self._operations
        operations.warn_of_outdated_role()
        description, uri = operations.describe_snapshot(uri), operations.copy_snapshot_for_restore(uri)
        request = replace(self._request, snapshot=uri)
        check_response = self._invoke_recovery_until_finished(
            replace(request, dry_run=True, pause_patroni=True)
        )
        preview = self._get_preview(check_response)
        promises_final_snapshot = bool(preview and preview.has_quorum and not preview.legacy_members)
        if promises_final_snapshot:
            operations.check_final_snapshot_upload_allowed()
        summary, users = _get_certain_summary(preview), check_response.get("Users", "")
        downtime = confirmation.describe_downtime(preview)
        lines = [
            f"{self._name} goes back to this snapshot, and does not answer for {downtime}:",
            description,
            *confirmation.describe_restore(preview, users, self._leases, self._version),
            *self._describe_v2_loss(),
            *client_advice.describe_client_steps(summary, had_users=bool(users)),
        ]
        if dry_run:
            self._console.print("\n".join([*lines, "This was a dry run: nothing has changed."]))
            return LostMembers()
        operations.print_and_confirm(lines)
        if preview and preview.silent_serving_members:
            operations.take_last_snapshot()
        with report_if_interrupted(
            "The snapshot has not been restored, but instances may have been stopped."
        ):
            self._accept_unstopped_instances(self._stop_instances_that_cannot_take_part())
        self._remaining_client_steps = [
            *client_advice.describe_remaining_client_steps(summary, had_users=bool(users))
        ]
        request = replace(request, requires_final_snapshot=promises_final_snapshot)
        return LostMembers.parse(
            self._invoke_recovery_until_finished(_add_patroni_terms(request, summary))["Replace"]
        )

    def replace_lost_members(self, lost_members: LostMembers) -> None:
        """Update the stack to replace the members that ``recover_quorum`` or ``restore_snapshot`` has returned.

        Print what the clients need as soon as the cluster works. That can be before the update, because the clients
        should not wait for it, and it may fail.

        Members in a zone that has failed are left for the user to move.
        """
        if not lost_members.is_whole_cluster:
            # After a failed growth, the stored state has members that the stack does not.
            wanted = self._operations.stack.parameters.member_names
            lost_members = LostMembers(tuple(name for name in wanted if name in lost_members.names))
        if lost_members and (obstacle := self._operations.explain_blocked_replacement(lost_members)):
            if lost_members.is_whole_cluster:
                self._print_remaining_client_steps()
                raise CommandError(f"the cluster is down until it has new members, but {obstacle}")
            self._console.print(f"{self._name} works again, but {obstacle}")
            lost_members = LostMembers()
        if lost_members.is_whole_cluster:
            self._console.print(
                f"{self._name}: all members will be replaced. The cluster is down until the first new one has started."
            )
        elif lost_members:
            self._print_remaining_client_steps()
            self._console.print(
                f"{self._name}: {', '.join(lost_members.names)} will be replaced. The cluster works meanwhile."
            )
        unprinted_steps = [] if lost_members.names else self._remaining_client_steps
        try:
            with report_if_interrupted(*client_advice.defer_client_steps(unprinted_steps)):
                self._operations.update_stack(lost_members)
        except CommandError as error:
            if not lost_members.is_whole_cluster or not may_indicate_damaged_data(str(error)):
                raise
            verdict = "is damaged" if indicates_damaged_data(str(error)) else "may be damaged"
            raise CommandError(
                f"{error}\nThe snapshot {verdict}. Choose an older one with etcd-resize snapshot --list, and run"
                " etcd-resize restore with it."
            ) from error
        if not lost_members.names:
            self._print_remaining_client_steps()
        elif self._remaining_client_steps:
            self._console.print("If you have not done so yet, follow the steps above for etcd's clients.")

    def _print_remaining_client_steps(self) -> None:
        for line in self._remaining_client_steps:
            self._console.print(line)

    def _describe_v2_loss(self) -> list[str]:
        report = fetch_report_or_empty(self._operations.fetch_health_report)
        return v2_keys.describe_recovery_loss(report, self._version)

    # --- The provider function ---

    def _invoke_recovery_until_finished(self, request: RecoveryRequest) -> RecoveryReply:
        """Send a recovery request to the provider Lambda function, and return the final response.

        The request is repeated while the function reports that it has not finished. Raise CommandError if the
        function refuses the request.
        """
        request = replace(
            request,
            failed_sources=tuple(self._failed_sources),
            unstopped_instances=tuple(instance.id for instance in self._unstopped_instances),
            abandoned_instances=tuple(
                instance.id
                for instance in self._unstopped_instances
                if instance.id in self._abandon or instance.member in self._abandon
            ),
        )
        notes = (
            []
            if request.dry_run
            else [UNFINISHED_RECOVERY_NOTE, *client_advice.defer_client_steps(self._remaining_client_steps)]
        )
        is_continuation = False
        while True:
            try:
                with report_if_interrupted(*notes):
                    response = self._operations.send_recovery_request(request)
            except FunctionTimeoutError as error:
                state = "Nothing has changed" if request.dry_run else STOPPED_AFTER_TIMEOUT_NOTE
                raise CommandError(f"{error}. {state}. If it times out again, {TIME_LIMIT_REMEDY}") from error
            except (ClientError, CommandError) as error:  # The function may have run in part.
                if notes and not hasattr(error, "__notes__"):
                    error.add_note(UNFINISHED_RECOVERY_NOTE)
                raise
            if "FailedSource" in response:
                raise _SourceFailedError(response["Refused"], response["FailedSource"])
            if "Refused" in response:
                # A function that fails before it has read the state cannot know that an earlier one has stopped etcd.
                raise CommandError("\n".join([response["Refused"], *(notes[:1] if is_continuation else ())]))
            if "Unfinished" not in response:
                return response
            is_continuation = True

    def _get_preview(self, response: RecoveryReply) -> RecoveryPreview | None:
        """Return the preview of the recovery from a response of the provider Lambda function.

        Return None if the stack runs release 0.5, whose functions send no preview. Those functions cannot revoke
        leases either, so raise CommandError if the user has asked for that.
        """
        if "Outlook" in response:
            return response["Outlook"]
        if self._leases == LEASES_REVOKE:
            raise CommandError("the stack's functions cannot revoke leases: run etcd-resize deploy first")
        return None

    # --- Instances ---

    def _stop_instances_that_cannot_take_part(
        self, excluded_members: Collection[str] = (), *, spare_healthy: bool = False
    ) -> list[MemberInstance]:
        """Stop the instances that cannot be told to stop etcd, because their members may still be running.

        The instances of ``excluded_members`` are stopped in any case. With ``spare_healthy``, a healthy member keeps
        its instance even if its agent is silent, because it belongs to the cluster that continues. Return the instances
        that EC2 could not stop.
        """
        control = self._operations.instances
        healthy_addresses = {
            member.address
            for member in (self._operations.fetch_health_report().members if spare_healthy else ())
            if member.healthy
        }
        running = [
            instance
            for instance in control.list_instances()
            if instance.state not in {"stopped", "shutting-down"}
            and instance.address not in healthy_addresses
        ]
        to_stop = []
        for instance, status in control.read_statuses(running).items():
            if mark_unknown_if_unwritable(status).state != READY or instance.member in excluded_members:
                reason = "does not answer" if status.state == UNREACHABLE else "cannot take part"
                self._console.print(f"{instance.label} {reason}, so it is stopped.")
                to_stop.append(instance)
        return control.stop(to_stop)

    def _accept_unstopped_instances(self, unstopped: Collection[MemberInstance]) -> None:
        """Let the recovery go on although these instances may still run, or raise CommandError if that is unsafe.

        Instances that are still shutting down count, too, and so do foreign instances at the members' addresses, which
        are never stopped. Those that an earlier recovery has abandoned do not count, because they belong to an even
        older cluster.
        """
        operations = self._operations
        self._unstopped_instances = []
        unstopped, state = (
            [*unstopped, *operations.instances.wait_for_terminations()],
            operations.read_state(),
        )
        earlier = list_instances_to_fence(state)
        names = {instance.id: instance.member for instance in unstopped if instance.id not in earlier}
        records = [
            StoredMember(managed.name, managed.identity.address, managed.instance)
            for managed in find_current_members(state)
        ]
        foreign = {
            instance.id: instance.member for instance in operations.instances.list_foreign_instances(records)
        }
        if names or foreign:
            health, size = operations.fetch_health_report(), operations.stack.parameters.size
            voters = 0 if health.recovering else sum(not member.learner for member in health.members)
            old_size = min(voters or compute_min_voter_count(state), size)
            try:
                self._console.print(check_recovery_can_leave_running(names, old_size, self._abandon, foreign))
            except Refused as reason:
                raise CommandError(str(reason)) from reason
        operations.instances.permit_automatic_stop(unstopped)
        self._unstopped_instances = unstopped


def _get_certain_summary(preview: RecoveryPreview | None) -> LeaseSummary | None:
    """Return the summary of the data that the cluster will continue from, or None if that data was not read.

    An instance of release 0.5 reports its revision only after the stop. It may then turn out to have the newest data,
    in which nothing can be paused.
    """
    if preview is None or preview.lease_summary is None:
        return None
    if any(source.member and not source.revision for source in preview.sources):
        return replace(preview.lease_summary, paused_prefixes=(), is_patroni_list_complete=False)
    return preview.lease_summary


def _add_patroni_terms(request: RecoveryRequest, summary: LeaseSummary | None) -> RecoveryRequest:
    """Return a request that makes the function pause the Patroni clusters that the user was told of."""
    if summary is None:
        return request
    # Without any Patroni cluster, the request must equal that of the preview, whose result the function has cached.
    may_pause = bool(summary.paused_prefixes) or not summary.patroni_prefixes
    return replace(request, pause_patroni=may_pause, confirmed_summary=summary)
