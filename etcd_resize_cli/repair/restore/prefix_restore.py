"""Implement ``etcd-resize restore --prefix``, which restores some keys while the cluster keeps running.

The provider function compares and writes the keys. This module never sends a recovery request, so that it cannot
cause a full restore, whichever release the stack runs.
"""

from __future__ import annotations

import hashlib
from dataclasses import replace
from uuid import uuid4

from botocore.exceptions import BotoCoreError, ClientError
from rich.console import Console

from etcd_resize.model.formats.s3_uris import parse_s3_uri
from etcd_resize.model.probes.key_values import encode_key
from etcd_resize.model.recovery.prefix_restore import (
    PROOF_FILE,
    SNAPSHOT_FILE,
    PrefixRestorePlan,
    PrefixRestoreProgress,
    PrefixRestoreRequest,
    format_run_folder,
)
from etcd_resize.planning.recovery.prefix_restore import format_key
from etcd_resize_cli.access import connection
from etcd_resize_cli.access.keys import KEY_FILE
from etcd_resize_cli.cloud.cloudformation.stacks import (
    Stack,
    describe_missing_stack,
    find_project_stack,
    require_operable,
)
from etcd_resize_cli.cloud.functions.invocations import send_request
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.prompt import Prompt
from etcd_resize_cli.repair.messages import prefix_restore_texts as texts

RESUME_ADVICE = "Keys that are already restored stay. To restore the others, run the same command again."


def restore_prefix(
    account: Account,
    name: str,
    snapshot: str,
    prefix: bytes,
    console: Console,
    *,
    overwrite: bool,
    dry_run: bool,
    needs_confirmation: bool,
) -> None:
    """Show how a snapshot differs from the cluster under a prefix, and restore the keys after confirmation."""
    stack = find_project_stack(account, name)
    if stack is None:
        raise CommandError(
            f"{describe_missing_stack(account, name)}. The option --prefix restores keys only into a running cluster"
        )
    if not stack.was_created:
        require_operable(stack)

    try:
        run = PrefixRestoreRun(account, stack, console, snapshot, prefix, overwrite=overwrite)
        plan, obstacle = run.compare_keys()
        console.print("\n".join(texts.describe_plan(plan, overwrite=overwrite)))
        if obstacle:
            raise CommandError(obstacle)
        if dry_run:
            console.print("This was a dry run: nothing has changed.")
            return
        if not plan.write_count:
            console.print("There is no key to write: nothing has changed.")
            return

        # The function writes only the planned keys, and each only if no client has changed it since the comparison.
        action = f"write {texts.format_key_count(plan.write_count)}"
        Prompt(account, stack, needs_confirmation, action).confirm_fixed_terms()
    except KeyboardInterrupt as interrupt:
        raise CommandError("\ninterrupted: nothing was changed") from interrupt
    console.print("\n".join(texts.describe_outcome(run.write_keys(plan))))


class PrefixRestoreRun:
    """One run of the command, which invokes the provider function until each action has finished."""

    def __init__(
        self, account: Account, stack: Stack, console: Console, source: str, prefix: bytes, *, overwrite: bool
    ) -> None:
        self._account = account
        self._stack = stack
        self._console = console
        self._prefix = prefix
        run = uuid4().hex
        self._bucket = stack.get_output("SnapshotsBucket")
        self._run_folder = format_run_folder(stack.cluster_name, run)
        request = PrefixRestoreRequest(
            stack.state_prefix, run, "begin", "", encode_key(prefix), source, overwrite
        )
        self._request = replace(request, proof=self._prove_access(request))

    def _prove_access(self, request: PrefixRestoreRequest) -> str:
        """Return the checksum of a secret that is available only with access to the cluster's keys.

        With TLS, the secret is the shared client key, as for ``etcd-resize client add``. Without TLS, it is a random
        object that the function stores in the same folder of the bucket.
        """
        file = KEY_FILE
        if not self._stack.parameters.has_tls:
            send_request(self._account, self._stack, replace(request, action="create-secret"))
            file = PROOF_FILE
        try:
            secret = connection.download_shared_bundle_file(self._account, self._stack, file)
        except ClientError as error:
            raise CommandError(
                f"cannot prove your access to the cluster's keys with the bucket {self._bucket}:"
                f" {error.response['Error'].get('Message')}. See docs/reference/permissions.md"
            ) from error
        return hashlib.sha256(secret).hexdigest()

    def compare_keys(self) -> tuple[PrefixRestorePlan, str]:
        """Return the complete plan, and the reason why it cannot be applied, or an empty string."""
        with self._console.status("checking the cluster") as spinner:
            response = send_request(self._account, self._stack, self._request)
            plan = response["Plan"]

            spinner.update("copying the snapshot")
            self._copy_snapshot()

            self._console.print(
                f"Comparing the keys under {format_key(self._prefix)} in {self._stack.name} with {self._request.source}"
            )
            spinner.update("reading the snapshot, and comparing the keys")
            while plan.next_key is not None:
                if compared := sum(tally.count for tally in plan.tallies.values()):
                    self._console.print(f"  {texts.format_key_count(compared)} compared")
                response = send_request(
                    self._account, self._stack, replace(self._request, action="compare", plan=plan)
                )
                plan = response["Plan"]

        return plan, response["Obstacle"]

    def _copy_snapshot(self) -> None:
        """Copy the snapshot into the folder of the run with the user's permissions, which must allow reading it."""
        bucket, key = parse_s3_uri(self._request.source)
        try:
            self._account.client("s3").copy(
                {"Bucket": bucket, "Key": key}, self._bucket, self._run_folder + SNAPSHOT_FILE
            )
        except ClientError as error:
            raise CommandError(
                f"cannot copy the snapshot {self._request.source} into the stack's bucket:"
                f" {error.response['Error'].get('Message')}. List all snapshots with etcd-resize snapshot --list"
            ) from error

    def write_keys(self, plan: PrefixRestorePlan) -> PrefixRestoreProgress:
        """Apply the plan, print the progress, and return the outcome."""
        progress = PrefixRestoreProgress()
        try:
            with self._console.status("restoring"):
                while progress.finished_batches < len(plan.batches):
                    response = send_request(
                        self._account,
                        self._stack,
                        replace(self._request, action="write", plan=plan, progress=progress),
                    )
                    previous, progress = progress, response["Progress"]
                    if progress.backup_uri != previous.backup_uri:
                        self._console.print(f"The present values are saved in {progress.backup_uri}")
                    elif progress.finished_batches < len(plan.batches):
                        self._console.print(f"  {progress.restored:,} of {plan.write_count:,} keys restored")
        except KeyboardInterrupt as interrupt:
            raise CommandError(
                f"\ninterrupted: the writes stop within seconds. {RESUME_ADVICE}"
            ) from interrupt
        except (BotoCoreError, ClientError, CommandError) as error:
            raise CommandError(f"{error}\n{RESUME_ADVICE}") from error

        return progress
