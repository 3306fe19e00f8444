"""Recover a cluster from a lost quorum, or restore a snapshot, within the same stack.

This module performs the steps that need the user's permissions, such as starting and stopping instances. The
provider function performs the recovery itself.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from urllib.parse import urlsplit
from uuid import uuid4

from botocore.exceptions import ClientError, WaiterError
from rich.console import Console

from etcd_resize.model.membership import Identity, compute_quorum_size
from etcd_resize.model.records import AUTOMATIC_REPLACEMENT_PARAMETER, RECOVERY_EVENT_KEY
from etcd_resize.model.recovery_preview import LEASES_AUTO, LEASES_REVOKE, RecoveryPreview
from etcd_resize.model.serialization import from_dict
from etcd_resize.model.specs import UNREACHABLE
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stack_watcher import StackWatcher, poll_until
from etcd_resize_cli.cloud.stacks import Stack, fetch_health_report, invoke_function
from etcd_resize_cli.compatibility.upload_permission import check_release_0_6_boundary_allows_upload
from etcd_resize_cli.deployment import service_roles
from etcd_resize_cli.diagnosis import members
from etcd_resize_cli.diagnosis.findings import MemberInstance
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.repair import confirmation
from etcd_resize_cli.repair.state_repair import create_etcd_proxy_client

QUORUM_TIMEOUT_SECONDS = 180.0
"""How long restarted members may take to elect a leader."""
BOOT_TIMEOUT_SECONDS = 120.0
"""How long a restarted instance may take to respond."""
NO_DATA_MESSAGE = (
    "no member has its data any more, and there is no snapshot since the last restore or repair. Choose one with"
    " etcd-resize snapshot --list, or a copy elsewhere, and run etcd-resize restore with it. Otherwise, run etcd-resize"
    " delete, and create the stack again"
)


def confirm_with_stack_name(
    name: str, action: str = "do this", abort_message: str = "nothing was changed"
) -> None:
    """Ask the user to type the name of the stack as confirmation. Raise CommandError for any other input."""
    print(f"Type the name of the stack, {name}, to {action}: ", end="", flush=True)
    user_input = sys.stdin.readline()
    if not user_input:
        raise CommandError(f"\n{abort_message}: without a terminal, add --yes")
    if user_input.strip() != name:
        raise CommandError(abort_message)


class Recovery:
    """One run of a repair or restore.

    ``needs_confirmation`` says whether the user must confirm the loss of data. ``leases`` is the value of the
    option ``--leases``.
    """

    def __init__(
        self,
        account: Account,
        stack: Stack,
        console: Console,
        *,
        needs_confirmation: bool,
        leases: str = LEASES_AUTO,
    ) -> None:
        if AUTOMATIC_REPLACEMENT_PARAMETER not in stack.parameters:
            raise CommandError(
                f"release 0.4 or older has deployed the stack {stack.name}: bring the cluster back as"
                " docs/lost-quorum.md says, then run etcd-resize deploy"
            )
        self._account, self._stack, self._console, self._needs_confirmation = (
            account,
            stack,
            console,
            needs_confirmation,
        )
        self._run_id, self._leases = uuid4().hex, leases

    def recover_quorum(self, health: Mapping[str, Any]) -> str:
        """Recover a cluster that has lost its quorum, and return the members that must be replaced.

        Try a restart of the members first, and otherwise continue from the newest available data. The result is a
        comma-separated list of names, ``all``, or empty.
        """
        if not health.get("recovering") and self._try_regain_quorum_by_restarting_members(health):
            return ""
        self._warn_of_outdated_role()
        preview = self._parse_preview(self._invoke_recovery_until_finished(check=True))
        if preview and preview.has_quorum:  # No data will be lost.
            self._stop_unreachable_instances()
            return str(self._invoke_recovery_until_finished(lossless=True)["Replace"])
        if preview and not preview.sources and not health.get("recovering"):
            raise CommandError(NO_DATA_MESSAGE)
        confirmed_terms: dict[str, Any] = {}
        if preview is None or preview.sources:
            self._console.print(f"{self._stack.name}: no majority of the members comes back.")
            self._print_and_confirm(confirmation.describe_quorum_recovery(preview, self._leases))
        if preview and preview.sources:
            best_source, lease_summary = preview.sources[0], preview.lease_summary
            confirmed_terms = {
                "least": best_source.revision,
                "own_data": "" if lease_summary and lease_summary.revoked else best_source.member,
            }
        self._stop_unreachable_instances()
        response = self._invoke_recovery_until_finished(**confirmed_terms)
        if "NoData" not in response:
            return str(response["Replace"])
        if not response["NoData"]:
            raise CommandError(NO_DATA_MESSAGE)
        self._console.print("No member has its data any more. New instances begin with the newest snapshot:")
        self._print_and_confirm(
            [self._describe_snapshot(response["NoData"]), "All writes since then are lost."]
        )
        return str(
            self._invoke_recovery_until_finished(
                snapshot=self._copy_snapshot_for_restore(response["NoData"])
            )["Replace"]
        )

    def _parse_preview(self, response: Mapping[str, Any]) -> RecoveryPreview | None:
        """Deserialize the preview of the recovery from a response of the provider Lambda function.

        Return None if the stack runs release 0.5, whose functions send no preview. Those functions cannot revoke
        leases either, so raise CommandError if the user has asked for that.
        """
        if "Outlook" in response:
            return from_dict(RecoveryPreview, response["Outlook"])
        if self._leases == LEASES_REVOKE:
            raise CommandError("the stack's functions cannot revoke leases: run etcd-resize deploy first")
        return None

    def _try_regain_quorum_by_restarting_members(self, health: Mapping[str, Any]) -> bool:
        """Restart the members that do not respond, and return whether the cluster has a quorum again."""
        instances = members.list_instances(self._account, self._stack)
        responding = {
            urlsplit(member["endpoint"]).hostname for member in health["members"] if member["version"]
        }
        self._restart_instances([instance for instance in instances if instance.address not in responding])
        voters = len(health["members"]) or health["wanted"]
        return len(instances) >= compute_quorum_size(voters) and self._wait_for_quorum()

    def restore_snapshot(self, uri: str, *, dry_run: bool) -> str:
        """Restore a snapshot after confirmation, and return the members that must be replaced.

        The result is a comma-separated list of names, ``all``, or empty.
        """
        self._warn_of_outdated_role()
        description, uri = self._describe_snapshot(uri), self._copy_snapshot_for_restore(uri)
        check_response = self._invoke_recovery_until_finished(snapshot=uri, check=True)
        preview = self._parse_preview(check_response)
        if preview and preview.has_quorum and not preview.legacy_members:
            # A member must upload the last snapshot.
            check_release_0_6_boundary_allows_upload(self._account, self._stack)
        lines = [
            f"{self._stack.name} goes back to this snapshot, and does not answer for about a minute:",
            description,
            *confirmation.describe_restore(preview, check_response.get("Users", ""), self._leases),
        ]
        if dry_run:
            self._console.print("\n".join([*lines, "This was a dry run: nothing has changed."]))
            return ""
        self._print_and_confirm(lines)
        self._stop_unreachable_instances()
        return str(self._invoke_recovery_until_finished(snapshot=uri)["Replace"])

    # --- the provider function ---

    def _invoke_recovery_until_finished(self, **fields: Any) -> dict[str, Any]:
        """Send a recovery request to the provider Lambda function, and return the final response.

        The request is repeated while the function reports that it has not finished. Progress is printed meanwhile.
        Raise CommandError if the function refuses the request.
        """
        event = {
            RECOVERY_EVENT_KEY: {
                "stack": self._stack.state_prefix,
                "run": self._run_id,
                "leases": self._leases,
                **fields,
            }
        }
        watcher = StackWatcher(self._account, self._stack, self._console)
        while True:
            response = watcher.run_with_progress(
                lambda: invoke_function(self._account, self._stack, "resize", event)
            )
            if "Refused" in response:
                raise CommandError(response["Refused"])
            if "Unfinished" not in response:
                return response

    def _wait_for_quorum(self) -> bool:
        """Wait until the cluster has a quorum, and return False if it has none after the timeout."""
        with self._console.status("waiting for a quorum"):
            return poll_until(
                lambda: bool(fetch_health_report(self._account, self._stack).get("has_quorum")),
                QUORUM_TIMEOUT_SECONDS,
            )

    # --- instances ---

    def _restart_instances(self, instances: Iterable[MemberInstance]) -> None:
        """Restart the instances of unresponsive members, and wait for them to boot.

        These members may have the newest data.
        """
        names = {instance.id: instance.member for instance in instances}
        if not names:
            return
        self._console.print(f"Restarting {', '.join(names.values())}. The data stays.")
        with self._console.status("restarting"), ThreadPoolExecutor(len(names)) as pool:
            list(pool.map(lambda instance: members.stop_and_start_instance(self._account, instance), names))
            poll_until(lambda: not self._find_unreachable_instances(), BOOT_TIMEOUT_SECONDS)

    def _find_unreachable_instances(self) -> list[str]:
        """Return the IDs of the instances that are not stopped, but do not respond to the proxy Lambda function."""
        running = {
            Identity(self._stack.cluster_name, instance.member, instance.address): instance.id
            for instance in members.list_instances(self._account, self._stack)
            if instance.state != "stopped"
        }
        statuses = create_etcd_proxy_client(self._account, self._stack).get_instance_statuses(running)
        return [running[identity] for identity, status in statuses.items() if status.state == UNREACHABLE]

    def _stop_unreachable_instances(self) -> None:
        """Stop the instances that cannot be reached, because their members may still be running."""
        for instance in self._find_unreachable_instances():
            self._console.print(f"{instance} does not answer, so it is stopped.")
            try:
                members.stop_instance(self._account, instance)
            except WaiterError as error:
                raise CommandError(
                    f"EC2 cannot stop {instance}, so its member may still serve clients, and a recovery is not safe."
                    " Run this again when AWS has repaired the instance or its availability zone"
                ) from error

    # --- snapshots ---

    def _describe_snapshot(self, uri: str) -> str:
        """Return a line with the time and the URI of a snapshot. Raise CommandError if it cannot be read."""
        bucket, _, key = uri.removeprefix("s3://").partition("/")
        s3 = self._account.client("s3")
        try:
            head = s3.head_object(Bucket=bucket, Key=key)
        except ClientError as error:  # The response to a HEAD request has no body that explains the error.
            raise CommandError(
                f"cannot read the snapshot {uri}: {error.response['Error'].get('Message')}. List all with etcd-resize"
                " snapshot --list"
            ) from error
        return f"  {head['LastModified'].astimezone():%Y-%m-%d %H:%M:%S}  {uri}"

    def _copy_snapshot_for_restore(self, uri: str) -> str:
        """Copy a snapshot to the cluster's ``restore/`` prefix, and return the URI of the copy.

        The Lambda functions may read snapshots only from that prefix, where objects expire.
        """
        bucket = self._stack.get_output("SnapshotsBucket")
        source, _, key = uri.removeprefix("s3://").partition("/")
        copy = f"{self._stack.cluster_name}/restore/{key.rpartition('/')[2]}"
        self._account.client("s3").copy({"Bucket": source, "Key": key}, bucket, copy)
        return f"s3://{bucket}/{copy}"

    # --- confirmation ---

    def _warn_of_outdated_role(self) -> None:
        """Print a warning if the service role is outdated.

        This is not an error, because an older revision does not prove that a needed permission is missing.
        """
        if problem := service_roles.find_outdated_role_problem(self._account, self._stack):
            self._console.print(f"Warning: {problem}")

    def _print_and_confirm(self, lines: Iterable[str]) -> None:
        self._console.print("\n".join(lines))
        if self._needs_confirmation:
            confirm_with_stack_name(self._stack.name)
