"""Implement ``etcd-resize restore --prefix``, which restores some keys while the cluster keeps running.

The provider function compares and writes the keys. This module never sends a recovery request, so that it cannot
cause a full restore, whichever release the stack runs.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from botocore.exceptions import BotoCoreError, ClientError
from rich.console import Console

from etcd_resize.model.recovery.prefix_restore import (
    BeginRestore,
    CompareKeys,
    CompareRange,
    HistoryGap,
    PrefixRestorePlan,
    PrefixRestoreProgress,
    WriteKeys,
)
from etcd_resize.planning.recovery.point_in_time import SnapshotTimeline
from etcd_resize.planning.recovery.prefix_restore import format_key
from etcd_resize_cli.cloud.cloudformation.stacks import (
    Stack,
    describe_missing_stack,
    find_project_stack,
    require_operable,
)
from etcd_resize_cli.cloud.functions.invocations import request_snapshot, send_request
from etcd_resize_cli.cloud.s3.snapshots import list_snapshots
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.confirmation.prompt import Prompt
from etcd_resize_cli.deployment.checks.kms_keys import describe_key_dropped_by_stack
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.repair.messages import point_in_time_texts
from etcd_resize_cli.repair.messages import prefix_restore_texts as texts
from etcd_resize_cli.repair.messages.point_in_time_texts import PrefixSelection
from etcd_resize_cli.repair.restore.session import RestoreSession
from etcd_resize_cli.repair.restore.temporary_copies import describe_remaining_copy
from etcd_resize_cli.terminal.output import print_to_stderr

RESUME_ADVICE = "Keys that are already restored stay. To restore the others, run the same command again."


class _MissingStateError(Exception):
    """A snapshot lacks the state of the keys at the selected time."""

    def __init__(self, gap: HistoryGap) -> None:
        super().__init__(gap.cause)
        self.gap = gap


@dataclass(frozen=True)
class PrefixComparison:
    """The complete comparison of the cluster with one snapshot."""

    snapshot: str
    plan: PrefixRestorePlan
    obstacle: str
    """The reason why the plan cannot be applied, or empty if it can."""

    def check_no_obstacle(self) -> None:
        """Raise CommandError if the plan cannot be applied."""
        if self.obstacle:
            raise CommandError(self.obstacle)


def restore_prefix(
    account: Account,
    name: str,
    snapshot: str,
    selection: PrefixSelection,
    console: Console,
    *,
    dry_run: bool,
    needs_confirmation: bool,
) -> None:
    """Show how a snapshot differs from the cluster under a prefix, and restore the keys after confirmation.

    If ``selection`` has a time, ``snapshot`` may be empty, and one of the stack's snapshots is then used.
    """
    run = None
    try:
        with _name_history_after_error(selection):
            stack = _get_running_stack(account, name)
            if warning := describe_key_dropped_by_stack(account, stack, snapshot):
                console.print(warning)

            run = PrefixRestoreRun(account, stack, console, selection)
            comparison = run.compare_keys(snapshot)

        plan = comparison.plan
        _print_preview(comparison, selection, console)

        comparison.check_no_obstacle()
        if dry_run:
            console.print(f"This was a dry run: {run.describe_absent_changes()}.")
            return
        if not plan.write_count:
            console.print(f"There is no key to write: {run.describe_absent_changes()}.")
            return

        # The function writes only the planned keys, and each only if no client has changed it since the comparison.
        action = f"write {texts.format_key_count(plan.write_count)}"
        Prompt(account, stack, needs_confirmation, action).confirm_fixed_terms()
    except KeyboardInterrupt as interrupt:
        raise CommandError("\ninterrupted: nothing was changed") from interrupt
    except CommandError:
        if run and run.copy_uri:
            console.print(describe_remaining_copy(run.copy_uri))
        raise

    console.print("\n".join(texts.describe_outcome(run.write_keys(comparison))))


def _print_preview(comparison: PrefixComparison, selection: PrefixSelection, console: Console) -> None:
    """Print which keys were compared, and what the plan does with them."""
    plan = comparison.plan
    if plan.recorded_time:
        console.print(point_in_time_texts.describe_state(plan.recorded_time))
    if plan.revisions:
        console.print(point_in_time_texts.describe_range(plan.revisions, overwrite=selection.overwrite))
    if selection.before:
        # Standard output has the names of keys, so a command there would not get the user's --stack.
        print_to_stderr(point_in_time_texts.describe_repetition(comparison.snapshot, selection))

    console.print("\n".join(texts.describe_plan(plan, overwrite=selection.overwrite)))
    if selection.before:
        print_to_stderr(point_in_time_texts.describe_history_alternative(selection.prefix))


@contextmanager
def _name_history_after_error(selection: PrefixSelection) -> Iterator[None]:
    """Add the line about ``etcd-resize history`` to an error of the block, if the user has given a time."""
    try:
        yield
    except (BotoCoreError, ClientError, CommandError) as error:
        if selection.before:
            error.add_note(point_in_time_texts.describe_history_alternative(selection.prefix))
        raise


def _get_running_stack(account: Account, name: str) -> Stack:
    stack = find_project_stack(account, name)
    if stack is None:
        raise CommandError(
            f"{describe_missing_stack(account, name)}. The option --prefix restores keys only into a running cluster"
        )
    if not stack.was_created:
        require_operable(stack)
    return stack


class PrefixRestoreRun:
    """One run of the command, which invokes the provider function until each action has finished."""

    def __init__(self, account: Account, stack: Stack, console: Console, selection: PrefixSelection) -> None:
        self._account = account
        self._stack = stack
        self._console = console
        self._selection = selection
        self._has_taken_snapshot = False

        self._session = RestoreSession(account, stack, selection.prefix)

    @property
    def copy_uri(self) -> str:
        """Return the URI of this run's copy of a snapshot, or an empty string if it has made none."""
        return self._session.copy_uri

    def describe_absent_changes(self) -> str:
        """Say what a run that writes no key has left alone."""
        return (
            "a snapshot was taken, and no key has changed"
            if self._has_taken_snapshot
            else "nothing has changed"
        )

    # --- The comparison ---

    def compare_keys(self, snapshot: str) -> PrefixComparison:
        """Compare the cluster with the selected keys. Raise CommandError if no snapshot has the state at their time."""
        request = BeginRestore(**self._session.arguments, source="")
        with self._console.status("checking the cluster"):
            response = send_request(self._account, self._stack, request)
        empty_plan = response["Plan"]

        before = self._selection.before
        if before is None:
            return self._compare_with_snapshot(snapshot, empty_plan)

        self._console.print(
            f"Looking for the keys as they were before {point_in_time_texts.format_time(before)}"
        )
        if snapshot:
            return self._compare_with_named_history(snapshot, empty_plan, before, response["RecoveredAt"])
        return self._compare_with_own_history(empty_plan, before, response["RecoveredAt"])

    def _compare_with_named_history(
        self, snapshot: str, empty_plan: PrefixRestorePlan, before: int, recovered_at: float
    ) -> PrefixComparison:
        """Compare the cluster with a state in the user's snapshot, whichever cluster that is from."""
        try:
            return self._compare_with_snapshot(snapshot, empty_plan)
        except _MissingStateError as error:
            gaps = {snapshot: error.gap}

        # The stack's snapshots are an alternative only to one of their own.
        own_snapshots = list_snapshots(self._account, self._stack)
        has_other_snapshot = False
        if snapshot in own_snapshots:
            timeline = SnapshotTimeline.from_uris(own_snapshots, before, recovered_at)
            has_other_snapshot = timeline.needs_new_snapshot or bool(
                {*timeline.list_candidates()} - {snapshot}
            )
        else:
            timeline = SnapshotTimeline.from_uris([snapshot], before, recovered_at=0)

        lines = point_in_time_texts.describe_refusal(
            timeline, gaps, self._selection, has_other_snapshot=has_other_snapshot
        )
        raise CommandError("\n".join(lines))

    def _compare_with_own_history(
        self, empty_plan: PrefixRestorePlan, before: int, recovered_at: float
    ) -> PrefixComparison:
        """Compare the cluster with a state in one of the stack's snapshots, after taking one if that is necessary."""
        snapshots = [*list_snapshots(self._account, self._stack)]
        timeline = SnapshotTimeline.from_uris(snapshots, before, recovered_at)
        if timeline.needs_new_snapshot:
            timeline = SnapshotTimeline.from_uris([*snapshots, self._take_snapshot()], before, recovered_at)

        gaps = dict[str, HistoryGap]()
        for snapshot in timeline.list_candidates():
            try:
                comparison = self._compare_with_snapshot(snapshot, empty_plan)
            except _MissingStateError as error:
                gaps[snapshot] = error.gap
                continue

            # A recovery with an old version of etcd leaves the earlier history in place.
            recorded = comparison.plan.recorded_time
            if recorded and not timeline.is_separated(recorded.time):
                return comparison
            gaps[snapshot] = HistoryGap("recovery")

        raise CommandError("\n".join(point_in_time_texts.describe_refusal(timeline, gaps, self._selection)))

    def _take_snapshot(self) -> str:
        self._console.print("Taking a new snapshot, because the stack has none since that time")
        with self._console.status("taking a snapshot"):
            snapshot = request_snapshot(self._account, self._stack)

        self._has_taken_snapshot = True
        return snapshot

    def _compare_with_snapshot(self, snapshot: str, plan: PrefixRestorePlan) -> PrefixComparison:
        """Complete an empty plan. Raise _MissingStateError if the snapshot lacks the state at the selected time."""
        with self._console.status("copying the snapshot") as spinner:
            self._session.copy_into_folder(snapshot)

            prefix = format_key(self._selection.prefix)
            self._console.print(f"Comparing the keys under {prefix} in {self._stack.name} with {snapshot}")
            spinner.update("reading the snapshot, and comparing the keys")
            while True:
                response = send_request(self._account, self._stack, self._build_comparison(snapshot, plan))
                if "Gap" in response:
                    raise _MissingStateError(response["Gap"])

                plan = response["Plan"]
                self._check_plan_follows_selection(plan)
                if plan.next_key is None:
                    return PrefixComparison(snapshot, plan, response["Obstacle"])
                if compared := sum(tally.count for tally in plan.tallies.values()):
                    self._console.print(f"  {texts.format_key_count(compared)} compared")

    def _build_comparison(self, snapshot: str, plan: PrefixRestorePlan) -> CompareKeys | CompareRange:
        """Return the request that extends the plan."""
        selection, arguments = self._selection, self._session.arguments
        if selection.revisions:
            return CompareRange(
                **arguments,
                source=snapshot,
                plan=plan,
                revisions=selection.revisions,
                overwrite=selection.overwrite,
            )

        return CompareKeys(
            **arguments,
            source=snapshot,
            plan=plan,
            overwrite=selection.overwrite,
            before=selection.before,
            before_revision=selection.before_revision,
        )

    def _check_plan_follows_selection(self, plan: PrefixRestorePlan) -> None:
        """Raise CommandError unless a reply confirms ``--before``. A rollback can come between any two requests."""
        selection = self._selection
        needs_recorded_time = selection.before or selection.before_revision is not None
        if plan.revisions != selection.revisions or (needs_recorded_time and not plan.recorded_time):
            # Such a plan would restore the state at the end of the snapshot.
            raise CommandError(
                "the stack's functions have ignored --before, so no key was written: run etcd-resize status"
            )

    # --- The writes ---

    def write_keys(self, comparison: PrefixComparison) -> PrefixRestoreProgress:
        """Apply the plan, print the progress, and return the outcome."""
        advice = RESUME_ADVICE
        if before := self._selection.before:
            # An age like "20m" would mean a later state in the next run.
            command = self._selection.format_command(comparison.snapshot, before)
            advice = f"Keys that are already restored stay. To restore the others, run:\n{command}"

        plan = comparison.plan
        progress = PrefixRestoreProgress()
        try:
            with self._console.status("restoring"):
                while progress.finished_batches < len(plan.batches):
                    request = WriteKeys(
                        **self._session.arguments,
                        source="",
                        plan=plan,
                        overwrite=self._selection.overwrite,
                        progress=progress,
                    )
                    response = send_request(self._account, self._stack, request)
                    previous, progress = progress, response["Progress"]
                    if progress.backup_uri != previous.backup_uri:
                        self._console.print(f"The present values are saved in {progress.backup_uri}")
                    elif progress.finished_batches < len(plan.batches):
                        self._console.print(f"  {progress.restored:,} of {plan.write_count:,} keys restored")
        except KeyboardInterrupt as interrupt:
            raise CommandError(f"\ninterrupted: the writes stop within seconds. {advice}") from interrupt
        except (BotoCoreError, ClientError, CommandError) as error:
            raise CommandError(f"{error}\n{advice}") from error

        return progress
