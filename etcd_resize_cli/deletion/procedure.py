"""Delete a cluster's stack: check that it is safe, ask for confirmation, and retry what has failed."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from typing import NoReturn

from botocore.exceptions import ClientError
from rich.console import Console

from etcd_resize.aws import format_aws_error, parse_busy_stack_status
from etcd_resize.errors import DELETE_COMMAND, FAILED_DELETION_REMEDY, Refused
from etcd_resize.model.aws.instances import MemberInstance
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize.model.forced_deletion import ForcedDeletion
from etcd_resize.model.health.report import UNAVAILABLE
from etcd_resize.model.records import State
from etcd_resize.planning.data_gate import Consent
from etcd_resize.planning.deletion.deletion_plan import find_threat_to_foreign_voters
from etcd_resize.planning.deletion.departure import plan_departure
from etcd_resize.planning.health.assessment import Assessment, join_names
from etcd_resize.planning.safety import Risk, judge_stop
from etcd_resize_cli.cloud.cloudformation.retained_resources import build_retain_option
from etcd_resize_cli.cloud.cloudformation.stack_kinds import StackKind
from etcd_resize_cli.cloud.cloudformation.stacks import Stack, get_cluster_stack
from etcd_resize_cli.cloud.ec2 import instance_power
from etcd_resize_cli.cloud.resource_inventory import list_resources
from etcd_resize_cli.cloud.s3.stored_state import open_state_store
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.cloud.stack_watcher import StackWatcher
from etcd_resize_cli.command_line.global_options import GlobalOptions
from etcd_resize_cli.confirmation.prompt import Prompt
from etcd_resize_cli.deletion import (
    borrowing,
    leftover_records,
    losses,
    manual_steps,
    permanent_copy,
    unsaved_data,
)
from etcd_resize_cli.deletion.declaration import read_declaration
from etcd_resize_cli.deletion.deletion_terms import DeletionPreview, get_terms
from etcd_resize_cli.deletion.forecast import (
    DeletionForecast,
    forecast_deletion,
    list_remaining_resources,
    take_trial_snapshot,
)
from etcd_resize_cli.deletion.report import DeletionReport, are_members_gone
from etcd_resize_cli.deletion.running_update import require_no_running_update
from etcd_resize_cli.deployment import hcl
from etcd_resize_cli.deployment.checks.termination_protection import require_no_termination_protection
from etcd_resize_cli.deployment.messages import failure_report
from etcd_resize_cli.deployment.roles import service_roles
from etcd_resize_cli.diagnosis import leftovers, members
from etcd_resize_cli.diagnosis.actions import Subcommand, format_actions
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.repair import cluster_repair
from etcd_resize_cli.repair.stack import member_stacks
from etcd_resize_cli.terminal.interruptions import report_if_interrupted

CONTINUING_DELETION_NOTE = (
    "Nothing is lost, and the report above is complete."
    f" If the stack does not go away, run {DELETE_COMMAND} again."
)


def delete_cluster(
    account: Account,
    name: str,
    global_options: GlobalOptions,
    console: Console,
    *,
    force: bool,
    needs_confirmation: bool,
) -> None:
    """Delete the stack after confirmation, save its parameters for sam, and print the command that recreates it.

    The provider Lambda function takes a last snapshot during the deletion. ``force`` stands for
    ``--without-snapshot``, and deletes even a stack that can take no snapshot.
    """
    stack = get_cluster_stack(account, name)
    options = global_options.format_target()
    require_no_running_update(stack, options)
    require_no_termination_protection(stack, options)

    declaration = read_declaration(account, stack)
    if stack.kind == StackKind.OWN_TEMPLATE:
        stack = replace(stack, parameters=stack.parameters | declaration.settings)

    deletion = _Deletion(account, stack, console, options, declaration.retained_cluster, force=force)
    preview = deletion.observe()
    console.print(_describe_deletion(account, stack, preview, force=force))
    denials.warn_about_skipped_steps()

    prompt = Prompt(account, stack, needs_confirmation, "delete it", "nothing was deleted")
    forecast = prompt.confirm(preview, deletion.observe, get_terms).forecast
    with report_if_interrupted("This command has not deleted anything."):
        deletion.check_trial_snapshot(forecast)

    has_survivors = _predict_cluster_survival(stack, forecast, force=force)
    report = DeletionReport(account, stack, global_options, has_survivors=has_survivors)
    with ExitStack() as notes:

        def report_early() -> None:
            if report.print_early():
                notes.close()
                notes.enter_context(report_if_interrupted(CONTINUING_DELETION_NOTE))

        cleanup_note = _describe_unfinished_cleanup(options, force=force)
        notes.enter_context(report_if_interrupted(cleanup_note, *report.list_interruption_notes()))
        deletion.delete_stack(report_early)

    report.print_final()


class _Deletion:
    """One run of the command, which terminates no instance with unsaved writes unless ``force`` is set."""

    def __init__(
        self,
        account: Account,
        stack: Stack,
        console: Console,
        options: str,
        retained_cluster: str,
        *,
        force: bool,
    ) -> None:
        self._account = account
        self._stack = stack
        self._console = console
        self._options = options
        self._force = force
        self._retained_cluster = retained_cluster
        """The logical ID of the cluster's resource if it gets no Delete, and otherwise an empty string."""
        self._status = stack.status
        """The stack's status after the latest attempt."""
        self._has_started = False
        """Whether CloudFormation has accepted a request of this run to delete the stack."""
        self._on_members_gone: Callable[[], None] | None = None
        """What to call when the members are gone, or None after it has been called."""

    def observe(self) -> DeletionPreview:
        """Return what the deletion would do now. Raise CommandError if it must not begin."""
        account = self._account
        stack = self._stack
        forecast = self._forecast_and_check()
        preview = DeletionPreview(forecast, borrowers=borrowing.list_borrowers(account, stack))
        if not self._force:  # The forecast has asked the gate, so no data is lost.
            return preview

        if self._retained_cluster or not forecast.is_followed:
            self._require_no_harm_to_joined_cluster(forecast)

        instances = []
        if not forecast.assessment.members:
            with denials.skip_on_error("find the instances with unsaved writes"):
                instances = unsaved_data.find_unsaved_instances(account, stack)
        divergences = losses.list_unsaved_divergences(account, stack, forecast.assessment)
        return replace(preview, lost_instances=tuple(instances), lost_divergences=tuple(divergences or ()))

    def _forecast_and_check(self) -> DeletionForecast:
        """Raise CommandError if the stack cannot be deleted safely, and otherwise return the forecast.

        An unsafe deletion would fail halfway, after CloudFormation has deleted the functions that a retry needs.
        """
        if self._stack.status == StackStatus.DELETE_FAILED:
            return self._check_after_failed_deletion()
        if self._stack.status == StackStatus.DELETE_IN_PROGRESS:
            return DeletionForecast(is_followed=False)
        forecast = forecast_deletion(self._account, self._stack)
        _require_no_foreign_voters(self._stack, forecast.assessment)
        if self._retained_cluster and self._stack.was_created:
            forecast = replace(forecast, obstacle=_describe_retained_cluster(self._retained_cluster))

        if not self._force:
            self._require_no_refusal(forecast)
        elif forecast.health.has_quorum and not forecast.obstacle and not self._take_trial_snapshot():
            raise CommandError(
                "--without-snapshot is only for a stack that can take no snapshot, or whose deletion has failed: run"
                " etcd-resize delete"
            )
        return forecast

    def _check_after_failed_deletion(self) -> DeletionForecast:
        """Return the forecast, which is followed only if the failed deletion has left functions that would succeed."""
        account = self._account
        stack = self._stack

        forecast = DeletionForecast()
        remaining = list_remaining_resources(account, stack)
        # After an accepted deletion, the stored state and the bucket show what is saved, so no forecast is needed.
        gets_event = {"Cluster", "Provider", "Inside", "Watch"} <= remaining and not self._retained_cluster
        if gets_event and not _has_stack_accepted_deletion(account, stack):
            forecast = forecast_deletion(account, stack)
            _require_no_foreign_voters(stack, forecast.assessment)
            if forecast.departure_refusal and not self._force:
                self._require_no_refusal(forecast)
            if (forecast.health.has_quorum or forecast.health.state == UNAVAILABLE) and not forecast.obstacle:
                return forecast

        if not self._force:
            self._require_saved_data(forecast)
            if (
                "Cluster" in remaining
                and "Provider" not in remaining
                and not self._may_retain_custom_resources()
            ):
                self._refuse(
                    "nothing was deleted, because the functions that a retry needs are gone", forecast
                )

        return replace(forecast, is_followed=False)

    def _require_no_harm_to_joined_cluster(self, forecast: DeletionForecast) -> None:
        """Raise CommandError if no function will remove the stack's voters, and a working cluster needs their votes."""
        account = self._account
        stack = self._stack
        if not stack.parameters.existing_endpoints:
            return
        assessment = (
            forecast.assessment
            if forecast.health.members
            else borrowing.assess_through_lender(account, stack)
        )
        if not (assessment and assessment.report.has_quorum):
            return

        own = [voter for voter in assessment.voters if voter.is_own]
        others = [voter for voter in assessment.voters if voter.is_serving and not voter.is_own]
        if own and others and judge_stop(assessment, own).risk >= Risk.INTERRUPTION:
            departure = plan_departure(assessment, own, has_corrupt_alarm=False)
            self._refuse(
                f"nothing was deleted, because {join_names(others)} would lose the quorum. The stack will not remove"
                f" {join_names(own)}, and a terminated member still counts as a voter",
                DeletionForecast(assessment, departure=departure),
            )

    def check_trial_snapshot(self, forecast: DeletionForecast) -> None:
        """Raise CommandError if the deletion relies on a snapshot from the quorum, and a trial of it fails."""
        if self._force or not forecast.is_followed:
            return
        # The functions take no snapshot of a cluster that the stack's members have left.
        if forecast.health.has_quorum and (not forecast.departure or forecast.departure.leaving):
            self._require_no_refusal(replace(forecast, obstacle=self._take_trial_snapshot()))

    def _take_trial_snapshot(self) -> str:
        """Take a trial snapshot. Return the error message, or an empty string on success."""
        with self._console.status("taking a trial snapshot before the deletion"):
            return take_trial_snapshot(self._account, self._stack)

    def _require_no_refusal(self, forecast: DeletionForecast) -> None:
        """Raise CommandError if the functions would refuse the deletion, and say what to do instead."""
        refusal = forecast.departure_refusal
        is_safe = bool(forecast.departure and forecast.departure.is_safe)
        reason = (
            "nothing was deleted, because the stack cannot leave the cluster:"
            f" {refusal}. Then run {DELETE_COMMAND}"
        )

        if (
            refusal and forecast.health.has_quorum and not is_safe
        ):  # Any other way would harm a working cluster.
            raise CommandError(reason)

        if forecast.obstacle:
            self._refuse(
                f"nothing was deleted, because the functions cannot take a last snapshot: {forecast.obstacle}",
                forecast,
            )

        if refusal and is_safe:
            steps = manual_steps.describe_how_to_leave(self._account, self._stack, self._options, forecast)
            raise CommandError(f"{reason}.\n{steps}")
        if refusal:
            self._refuse(f"{reason}. Continue below only if that is impossible", forecast)

    def _require_saved_data(self, forecast: DeletionForecast) -> None:
        if unsaved := unsaved_data.find_unsaved_instances(self._account, self._stack):
            self._refuse(
                f"nothing was deleted, because {_describe_unsaved_writes(unsaved)}, and the stack can take no snapshot"
                " after its failed deletion",
                forecast,
            )

    def _refuse(self, reason: str, forecast: DeletionForecast) -> NoReturn:
        """Raise CommandError with the reason, and with the steps that save the data and delete the stack."""
        steps = manual_steps.describe_how_to_save_data(self._account, self._stack, self._options, forecast)
        raise CommandError(f"{reason}.\n{steps}")

    def delete_stack(self, on_members_gone: Callable[[], None]) -> None:
        """Delete the stack, or raise CommandError. With ``force``, the instances go even if the functions refuse.

        ``on_members_gone`` is called at most once, if the members are gone while CloudFormation is still at work.
        """
        self._on_members_gone = on_members_gone
        account = self._account
        stack = self._stack
        console = self._console
        force = self._force

        role_option = service_roles.choose_role_argument_for_stack_deletion(account, stack, console)
        try_delete = partial(self._try_delete_stack, role_option)
        earlier_state = None if force else unsaved_data.read_own_state(account, stack)
        if force:
            instances = members.list_owned_instance_ids(account, stack)
            with self._undo_preparation_unless_started(instances):
                self._store_forced_deletion(ForcedDeletion(stack.id, time.time()))
                instance_power.disable_instance_protection(account.client("ec2"), instances)
                deleted = try_delete()
        else:
            deleted = try_delete()

        if not deleted:
            self._require_saved_data_after_attempt(earlier_state)
        deleted = deleted or (member_stacks.delete_orphaned_member_stacks(account, stack) and try_delete())

        remaining = [] if deleted else members.list_owned_instance_ids(account, stack)
        if remaining and (force or _has_stack_accepted_deletion(account, stack)):
            # CloudFormation forgets an instance that it could not delete after a rollback.
            with console.status(f"terminating {', '.join(remaining)}, which CloudFormation has left running"):
                cluster_repair.terminate_instances_and_delete_their_stacks(account, stack, remaining)
            leftover_records.delete_leftover_records(account, stack, console)
            deleted = try_delete()

        if not deleted and force:
            deleted = self._abandon_resources_and_delete_stack(role_option)
        elif self._may_retain_custom_resources() and (
            build_retain_option(account, stack, stack.id)
            or member_stacks.has_member_without_function(account, stack)
        ):
            deleted = try_delete()

        if not deleted:
            explanation = failure_report.explain_last_failure(account, stack.id, StackStatus.DELETE_FAILED)
            raise CommandError("\n".join((explanation, *self._describe_next_step())))

    @contextmanager
    def _undo_preparation_unless_started(self, instances: Sequence[str]) -> Iterator[None]:
        """Protect the instances as before, and withdraw the forced deletion, if the block starts no deletion."""
        ec2 = self._account.client("ec2")
        protections = instance_power.list_enabled_protections(ec2, instances)
        try:
            yield
        finally:
            if not self._has_started:
                instance_power.restore_protections(ec2, protections)
                self._store_forced_deletion(ForcedDeletion())

    def _store_forced_deletion(self, record: ForcedDeletion) -> None:
        """Tell the provider function whether the user has given up the unsaved data. A failure costs only time."""
        try:
            store = open_state_store(self._account, self._stack)
            store.write_forced_deletion(self._stack.state_prefix, record)
        except (CommandError, Refused) as error:
            denials.dismiss(error)

    def _abandon_resources_and_delete_stack(self, role_option: dict[str, str]) -> bool:
        """Name the resources that cannot be deleted, delete the stack without them, and return whether it is gone.

        An attempt can reach further such resources, so it is repeated for as long as it finds new ones.
        """
        abandoned = self._warn_about_abandoned_resources(set())
        while True:
            member_stacks.delete_orphaned_member_stacks(
                self._account, self._stack, include_owned=True, include_watch=True
            )
            if self._try_delete_stack(role_option, "FORCE_DELETE_STACK"):
                return True
            if not (further := self._warn_about_abandoned_resources(abandoned)):
                return False
            abandoned |= further

    def _warn_about_abandoned_resources(self, already_named: set[str]) -> set[str]:
        """Name the further resources that a forced deletion leaves behind, and return their labels."""
        failures = {
            leftover.label: leftover.failure
            for leftover in leftovers.list_leftovers(self._account, self._stack) or ()
            if leftover.failure and leftover.can_outlive_stack and leftover.label not in already_named
        }
        for label, failure in failures.items():
            self._console.print(f"The {label} stays, so delete it yourself when nothing uses it: {failure}")
        return set(failures)

    def _describe_next_step(self) -> Iterator[str]:
        """Yield the lines that say how to finish a deletion that has just failed."""
        account = self._account
        stack = self._stack
        if not self._force and (remaining := leftovers.list_leftovers_of_deleted_cluster(account, stack)):
            command = format_actions([Subcommand(("delete", "--without-snapshot"))], self._options)
            yield (
                "The stack has no member or instance left. If you can remove the cause, do that, and repeat the"
                f" deletion. Otherwise, this finishes it, and loses no data:\n  {command}"
            )
            yield from leftovers.describe_what_would_stay(remaining)
        elif not stack.was_created:
            # Only the next run, which finds a failed deletion, examines the data that a failed creation has left.
            yield f"Now {FAILED_DELETION_REMEDY}"

    def _may_retain_custom_resources(self) -> bool:
        """Return whether the next attempt may skip the custom resources whose functions are gone.

        Without instances, they guard nothing, unless ``Cluster`` has yet to remove members from a joined cluster.
        """
        account = self._account
        stack = self._stack
        if self._status != StackStatus.DELETE_FAILED:
            return False
        # The inventory is of no use here, because it is empty for a stack whose creation has failed.
        return self._force or not (
            members.list_owned_instance_ids(account, stack)
            or (
                stack.parameters.existing_endpoints
                and any(resource.logical_id == "Cluster" for resource in list_resources(account, stack.id))
            )
        )

    def _try_delete_stack(self, role_option: dict[str, str], mode: str = "STANDARD") -> bool:
        """Delete the stack and the records that outlive it, and return whether the stack is gone."""
        account = self._account
        stack = self._stack
        console = self._console

        can_retain = mode == "STANDARD" and self._may_retain_custom_resources()
        if can_retain and member_stacks.has_member_without_function(account, stack):
            member_stacks.delete_orphaned_member_stacks(account, stack, include_owned=True)
        retain_option = build_retain_option(account, stack, stack.id) if can_retain else {}
        if "Cluster" in retain_option.get("RetainResources", ()):
            self._keep_newest_snapshot()

        watcher = StackWatcher(account, stack, console)
        try:
            account.client("cloudformation").delete_stack(
                StackName=stack.id, DeletionMode=mode, **role_option, **retain_option
            )
        except ClientError as error:
            # An update may have begun since the stack was described.
            require_no_running_update(replace(stack, status=parse_busy_stack_status(error)), self._options)
            raise
        self._has_started = True

        had_records = False
        until = partial(are_members_gone, account, stack) if self._on_members_gone else None
        self._status = watcher.wait_for_completion(until=until)

        if self._on_members_gone and self._status.is_changing:
            # The records go first, so that an interruption after the report leaves nothing undone.
            had_records = leftover_records.delete_leftover_records(account, stack, console)
            self._on_members_gone()
            self._on_members_gone = None
            self._status = watcher.wait_for_completion()

        is_complete = self._status == StackStatus.DELETE_COMPLETE

        if not is_complete and members.list_owned_instance_ids(account, stack):
            return False

        had_records |= leftover_records.delete_leftover_records(account, stack, console)
        # The records have kept the hosted zone from being deleted, and a forced deletion would leave it behind.
        return is_complete or (had_records and self._try_delete_stack(role_option, mode))

    def _keep_newest_snapshot(self) -> None:
        """Keep the newest snapshot in place of the skipped resource ``Cluster``. Only ``force`` permits a failure."""
        try:
            permanent_copy.keep_newest_snapshot(self._account, self._stack)
        except denials.CALL_ERRORS as error:
            reason = f"the newest snapshot cannot be kept from expiring: {format_aws_error(error)}"
            if not self._force:
                raise CommandError(
                    f"the deletion has stopped, because {reason}.\nCorrect that, and run {DELETE_COMMAND} again. To let"
                    f" the snapshot expire instead, run {DELETE_COMMAND} --without-snapshot"
                ) from error
            self._console.print(f"Warning: {reason}")

    def _require_saved_data_after_attempt(self, earlier_state: State | None) -> None:
        """Raise CommandError unless the command may terminate the instances that a failed attempt has left."""
        if not self._stack.was_created:
            return

        attempt = unsaved_data.Attempt(earlier_state)
        consent = Consent(gives_up_everything=self._force)
        if unsaved := unsaved_data.find_unsaved_instances(self._account, self._stack, attempt, consent):
            # The attempt has proved the forecast wrong, so the steps must not rely on it.
            self._refuse(
                f"the deletion has stopped, because {_describe_unsaved_writes(unsaved)}", DeletionForecast()
            )


def _describe_unsaved_writes(instances: Sequence[MemberInstance]) -> str:
    return f"{', '.join(instance.label for instance in instances)} may hold writes that no snapshot has"


def _describe_retained_cluster(logical_id: str) -> str:
    return (
        f"the DeletionPolicy of the resource {logical_id} keeps CloudFormation from telling them of the deletion, so no"
        f" member would leave, either. Remove that policy, deploy the template, and run {DELETE_COMMAND} again"
    )


def _describe_unfinished_cleanup(options: str, *, force: bool) -> str:
    """Return what the command leaves undone if it is interrupted while CloudFormation deletes the stack."""
    command = format_actions(
        [Subcommand(("delete", "--without-snapshot") if force else ("delete",))], options
    )
    protection = "The instances may have lost their termination protection. " if force else ""
    return (
        f"{protection}The instances and DNS records that CloudFormation may leave behind have not been deleted. While"
        f" the stack exists, finish with {command}. If it is gone, check your hosted zone for the members' records."
    )


def _describe_deletion(account: Account, stack: Stack, preview: DeletionPreview, *, force: bool) -> str:
    """Return the lines that say what the deletion will do, for the user to confirm."""
    forecast = preview.forecast
    is_forced_retry = force and stack.status == StackStatus.DELETE_FAILED
    remaining = leftovers.list_leftovers_of_deleted_cluster(account, stack) if is_forced_retry else []
    if remaining:
        bucket_description = "stays. An earlier attempt has already deleted the members and their instances."
    elif force:
        bucket_description = (
            "is not deleted, but may get no last snapshot. All writes that no snapshot has can be lost."
        )
    elif not forecast.is_followed:
        bucket_description = (
            "stays. This command continues an earlier deletion, and takes no further snapshot."
        )
    else:
        bucket_description = forecast.bucket_description

    bucket = stack.outputs.get("SnapshotsBucket", "with the snapshots")
    lines = [
        f"This deletes the stack {stack.name}, its members and their data.\nThe bucket {bucket} {bucket_description}"
        if stack.was_created
        else f"This deletes what is left of {stack.name}, whose first deploy failed."
    ]
    lines += losses.describe_losses(account, stack, forecast, force=force)
    lines += leftovers.describe_what_would_stay(remaining)

    if stack.was_created and stack.parameters.has_tls and not forecast.departure:
        lines.append("A new stack has a new certificate authority, so its clients need new certificates.")
    if preview.borrowers:
        lines.append(borrowing.describe_borrowers(preview.borrowers, stack))
    if stack.parameters.route_tables:
        lines.append("The last cluster in the VPC deletes the S3 endpoint that clusters share.")
    if stack.parameters.managed_by:
        lines.append(hcl.TERRAFORM_DELETE_WARNING)

    return "\n".join(lines)


def _predict_cluster_survival(stack: Stack, forecast: DeletionForecast, *, force: bool) -> bool | None:
    """Return whether a joined cluster keeps running on its other members, or None if that is unknown."""
    if not stack.parameters.existing_endpoints:
        return False
    if not (departure := forecast.departure):
        return False if forecast.health.members else None
    leaves_safely = not departure.leaving or (forecast.is_followed and not force)
    return True if departure.is_safe and leaves_safely else None


def _has_stack_accepted_deletion(account: Account, stack: Stack) -> bool:
    """Return whether the provider function has agreed to a deletion. That does not prove that the data is saved."""
    state = unsaved_data.read_own_state(account, stack)
    return bool(state and state.deleting)


def _require_no_foreign_voters(stack: Stack, assessment: Assessment) -> None:
    """Raise CommandError if members of other stacks would lose their quorum."""
    threat = find_threat_to_foreign_voters(assessment)
    if threat and not stack.parameters.existing_endpoints:
        raise CommandError(
            f"nothing was deleted, because {threat.text}: first {threat.remedy}, or run etcdctl member remove for each"
            " of them. To leave the cluster to them instead, see"
            " docs/guides/migrating.md#move-a-cluster-out-of-a-stack"
        )
