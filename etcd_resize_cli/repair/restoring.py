"""Brings a cluster back after a lost quorum, or to a snapshot, in the same stack.

Here is what needs the user's permissions: instances are started and stopped, and lost members replaced. The function
``Provider`` does the rest, see ``etcd_resize.recovery``.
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

from etcd_resize.model.membership import Identity, quorum
from etcd_resize.model.outlook import AUTO, REVOKE, Outlook
from etcd_resize.model.records import AUTOMATIC, RECOVER
from etcd_resize.model.serialization import from_dict
from etcd_resize.model.specs import SILENT
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stacks import Stack, health_report, invoke
from etcd_resize_cli.cloud.watching import Watcher, patiently
from etcd_resize_cli.deployment import service_roles
from etcd_resize_cli.diagnosis import members
from etcd_resize_cli.diagnosis.findings import Instance
from etcd_resize_cli.problem import Failed
from etcd_resize_cli.repair import confirmation
from etcd_resize_cli.repair.repairing import members_of

QUORUM_SECONDS = 180.0
"""How long restarted members may take to elect a leader."""
BOOT_SECONDS = 120.0
"""How long a restarted instance may take to answer."""
NO_DATA = (
    "no member has its data any more, and there is no snapshot since the last restore or repair. Choose one with"
    " etcd-resize snapshot --list, or a copy elsewhere, and run etcd-resize restore with it. Otherwise, run etcd-resize"
    " delete, and create the stack again"
)


def confirm(name: str, action: str = "do this", unchanged: str = "nothing was changed") -> None:
    """Ask for the name of the stack. Raises Failed without it."""
    print(f"Type the name of the stack, {name}, to {action}: ", end="", flush=True)
    typed = sys.stdin.readline()
    if not typed:
        raise Failed(f"\n{unchanged}: without a terminal, add --yes")
    if typed.strip() != name:
        raise Failed(unchanged)


class Recovery:
    """One command. ``asks``: whether the user confirms what will be lost. ``leases``: one of ``LEASES``."""

    def __init__(
        self, account: Account, stack: Stack, console: Console, *, asks: bool, leases: str = AUTO
    ) -> None:
        if AUTOMATIC not in stack.parameters:
            raise Failed(
                f"release 0.4 or older has deployed the stack {stack.name}: bring the cluster back as"
                " docs/lost-quorum.md says, then run etcd-resize deploy"
            )
        self._account, self._stack, self._console, self._asks = account, stack, console, asks
        self._run, self._leases = uuid4().hex, leases

    def after_outage(self, health: Mapping[str, Any]) -> str:
        """Bring back a cluster without a quorum; the names of the members to replace, or ``all``."""
        if not health.get("recovering") and self._comes_back(health):
            return ""
        self._warn_of_outdated_role()
        outlook = self._outlook(self._ask(check=True))
        if outlook and outlook.has_quorum:  # no data is lost
            self._stop_silent()
            return str(self._ask(lossless=True)["Replace"])
        if outlook and not outlook.sources and not health.get("recovering"):
            raise Failed(NO_DATA)
        accepted: dict[str, Any] = {}
        if outlook is None or outlook.sources:
            self._console.print(f"{self._stack.name}: no majority of the members comes back.")
            self._confirm(confirmation.of_repair(outlook, self._leases))
        if outlook and outlook.sources:
            first, survey = outlook.sources[0], outlook.survey
            accepted = {
                "least": first.revision,
                "own_data": "" if survey and survey.revoked else first.member,
            }
        self._stop_silent()
        answer = self._ask(**accepted)
        if "NoData" not in answer:
            return str(answer["Replace"])
        if not answer["NoData"]:
            raise Failed(NO_DATA)
        self._console.print("No member has its data any more. New instances begin with the newest snapshot:")
        self._confirm([self._described(answer["NoData"]), "All writes since then are lost."])
        return str(self._ask(snapshot=self._readable(answer["NoData"]))["Replace"])

    def _outlook(self, checked: Mapping[str, Any]) -> Outlook | None:
        """None from the functions of release 0.5, which keep all leases."""
        if "Outlook" in checked:
            return from_dict(Outlook, checked["Outlook"])
        if self._leases == REVOKE:
            raise Failed("the stack's functions cannot revoke leases: run etcd-resize deploy first")
        return None

    def _comes_back(self, health: Mapping[str, Any]) -> bool:
        """Restart the members that do not answer. Return whether the cluster has a quorum again."""
        instances = members.instances(self._account, self._stack)
        answering = {
            urlsplit(member["endpoint"]).hostname for member in health["members"] if member["version"]
        }
        self._restart([instance for instance in instances if instance.address not in answering])
        voters = len(health["members"]) or health["wanted"]
        return len(instances) >= quorum(voters) and self._has_quorum()

    def to_snapshot(self, uri: str, *, dry_run: bool) -> str:
        """Let the cluster go back to a snapshot; the names of the members to replace, or ``all``."""
        self._warn_of_outdated_role()
        described, uri = self._described(uri), self._readable(uri)
        checked = self._ask(snapshot=uri, check=True)
        outlook = self._outlook(checked)
        if outlook and outlook.has_quorum and not outlook.older:  # A member must upload the last snapshot.
            service_roles.check_upload_allowed(self._account, self._stack)
        lines = [
            f"{self._stack.name} goes back to this snapshot, and does not answer for about a minute:",
            described,
            *confirmation.of_restore(outlook, checked.get("Users", ""), self._leases),
        ]
        if dry_run:
            self._console.print("\n".join([*lines, "This was a dry run: nothing has changed."]))
            return ""
        self._confirm(lines)
        self._stop_silent()
        return str(self._ask(snapshot=uri)["Replace"])

    # --- the function ---

    def _ask(self, **asked: Any) -> dict[str, Any]:
        """Ask ``Provider``, as often as it needs. Raises Failed if it refuses."""
        event = {RECOVER: {"stack": self._stack.prefix, "run": self._run, "leases": self._leases, **asked}}
        watcher = Watcher(self._account, self._stack, self._console)
        while True:
            answer = watcher.during(lambda: invoke(self._account, self._stack, "resize", event))
            if "Refused" in answer:
                raise Failed(answer["Refused"])
            if "Unfinished" not in answer:
                return answer

    def _has_quorum(self) -> bool:
        with self._console.status("waiting for a quorum"):
            return patiently(
                lambda: bool(health_report(self._account, self._stack).get("has_quorum")), QUORUM_SECONDS
            )

    # --- instances ---

    def _restart(self, instances: Iterable[Instance]) -> None:
        """Restart instances whose members do not answer. They may have the newest data."""
        names = {instance.id: instance.member for instance in instances}
        if not names:
            return
        self._console.print(f"Restarting {', '.join(names.values())}. The data stays.")
        with self._console.status("restarting"), ThreadPoolExecutor(len(names)) as pool:
            list(pool.map(lambda instance: members.restart(self._account, instance), names))
            patiently(lambda: not self._silent(), BOOT_SECONDS)

    def _silent(self) -> list[str]:
        """The instances that run, and that the function does not reach."""
        running = {
            Identity(self._stack.cluster, instance.member, instance.address): instance.id
            for instance in members.instances(self._account, self._stack)
            if instance.state != "stopped"
        }
        statuses = members_of(self._account, self._stack).ask(running)
        return [running[identity] for identity, status in statuses.items() if status.state == SILENT]

    def _stop_silent(self) -> None:
        """Stop them, because their members may still run."""
        for instance in self._silent():
            self._console.print(f"{instance} does not answer, so it is stopped.")
            try:
                members.stop(self._account, instance)
            except WaiterError as unstopped:
                raise Failed(
                    f"EC2 cannot stop {instance}, so its member may still serve clients, and the cluster must not begin"
                    " anew. Run this again when AWS has mended the instance or its availability zone"
                ) from unstopped

    # --- snapshots ---

    def _described(self, uri: str) -> str:
        bucket, _, key = uri.removeprefix("s3://").partition("/")
        s3 = self._account.client("s3")
        try:
            head = s3.head_object(Bucket=bucket, Key=key)
        except ClientError as error:  # the answer to HEAD has no text
            raise Failed(
                f"cannot read the snapshot {uri}: {error.response['Error'].get('Message')}. List all with etcd-resize"
                " snapshot --list"
            ) from error
        return f"  {head['LastModified'].astimezone():%Y-%m-%d %H:%M:%S}  {uri}"

    def _readable(self, uri: str) -> str:
        """A copy of the snapshot. Only there, the functions may read one, and only for some days."""
        bucket = self._stack.output("SnapshotsBucket")
        source, _, key = uri.removeprefix("s3://").partition("/")
        copy = f"{self._stack.cluster}/restore/{key.rpartition('/')[2]}"
        self._account.client("s3").copy({"Bucket": source, "Key": key}, bucket, copy)
        return f"s3://{bucket}/{copy}"

    # --- the user ---

    def _warn_of_outdated_role(self) -> None:
        """Warn, but do not refuse, because an older revision does not prove that a needed permission is missing."""
        if problem := service_roles.find_outdated_role(self._account, self._stack):
            self._console.print(f"Warning: {problem}")

    def _confirm(self, lines: Iterable[str]) -> None:
        self._console.print("\n".join(lines))
        if self._asks:
            confirm(self._stack.name)
