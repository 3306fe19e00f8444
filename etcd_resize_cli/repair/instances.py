"""List, start and stop the instances of a stack's members during a repair or restore.

The functions may not stop a member's instance, so these calls use the user's permissions.
"""

from __future__ import annotations

import time
from collections.abc import Collection
from concurrent.futures import ThreadPoolExecutor

from botocore.exceptions import ClientError, WaiterError
from rich.console import Console

from etcd_resize.model.aws.instances import INSUFFICIENT_CAPACITY_CODE, MemberInstance
from etcd_resize.model.health.report import (
    StoredMember,
)
from etcd_resize.model.instance_status import InstanceStatus
from etcd_resize.model.membership import Identity
from etcd_resize.model.recovery.preview import RecoverySource
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.ec2 import instance_power, power_failures
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.cloud.session.outages import RETRY_PAUSE_SECONDS
from etcd_resize_cli.cloud.stack_watcher import poll_until
from etcd_resize_cli.diagnosis import members
from etcd_resize_cli.diagnosis.zones import survey
from etcd_resize_cli.repair import fencing
from etcd_resize_cli.repair.messages.progress import show_progress
from etcd_resize_cli.repair.state.cluster_connection import create_etcd_proxy_client

FAILED_HOST_CODE = "InternalError"
"""The error of a stop that counts as the failure of an instance's host or zone. Other server errors are EC2's own."""
SERVER_ERROR_RETRY_SECONDS = 60.0
"""How long a restart is attempted while EC2 answers with server errors, although it reports no failure of the zone."""


class InstanceControl:
    """The calls to EC2 and to the instances' agents that a recovery needs."""

    def __init__(self, account: Account, stack: Stack, console: Console) -> None:
        self._account, self._stack, self._console = account, stack, console
        self.failed_starts: list[RecoverySource] = []
        """The members that may be down only because the calls to restart them have failed."""

    def list_instances(self, managed: Collection[StoredMember] = ()) -> list[MemberInstance]:
        """Return the members' instances, without the terminated ones unless ``managed`` has them."""
        return members.list_instances(self._account, self._stack, managed=managed)

    def list_foreign_instances(self, managed: Collection[StoredMember]) -> list[MemberInstance]:
        """Return the foreign instances that may be running at the addresses of these members."""
        return members.list_foreign_instances_at_addresses(self._account, self._stack, managed)

    def read_statuses(self, instances: Collection[MemberInstance]) -> dict[MemberInstance, InstanceStatus]:
        """Ask the agent of each instance for its status, through the proxy function."""
        by_identity = {
            Identity(self._stack.cluster_name, instance.member, instance.address): instance
            for instance in instances
        }
        statuses = create_etcd_proxy_client(self._account, self._stack).get_instance_statuses(by_identity)
        return {by_identity[identity]: status for identity, status in statuses.items()}

    def restart(self, instances: Collection[MemberInstance]) -> list[MemberInstance]:
        """Stop and start these instances at the same time, and return those that EC2 could not stop or start.

        This does not wait until the others have booted.
        """

        def try_restart(instance: MemberInstance) -> bool:
            verbs = ("start",) if instance.state == "stopped" else ("stop", "start")
            return all(
                self._try_ec2_action(verb, instance, failed_zones, SERVER_ERROR_RETRY_SECONDS)
                for verb in verbs
            )

        failed_zones = self._list_failed_zones()
        with (
            show_progress(self._console, "restarting the instances"),
            ThreadPoolExecutor(len(instances)) as pool,
        ):
            return [
                instance
                for instance, ok in zip(instances, pool.map(try_restart, instances), strict=True)
                if not ok
            ]

    def stop(self, instances: Collection[MemberInstance]) -> list[MemberInstance]:
        """Stop these instances at the same time, wait for them, and return those that EC2 could not stop."""
        if not instances:
            return []
        failed_zones = self._list_failed_zones()
        with (
            show_progress(self._console, "stopping the instances"),
            ThreadPoolExecutor(len(instances)) as pool,
        ):
            results = pool.map(
                lambda instance: self._try_ec2_action("stop", instance, failed_zones), instances
            )
            return [instance for instance, ok in zip(instances, results, strict=True) if not ok]

    def wait_for_terminations(self) -> list[MemberInstance]:
        """Wait for the instances that are shutting down, and return those that EC2 has not terminated in time."""
        if not (instances := members.list_terminating_instances(self._account, self._stack)):
            return []
        failed_zones = self._list_failed_zones()
        timeout = max(fencing.choose_stop_timeout(instance, failed_zones) for instance in instances)
        with show_progress(self._console, "waiting for EC2 to terminate instances"):
            poll_until(lambda: not members.list_terminating_instances(self._account, self._stack), timeout)
        return members.list_terminating_instances(self._account, self._stack)

    def permit_automatic_stop(self, instances: Collection[MemberInstance]) -> None:
        """Allow the health function to stop these instances once the recovery has abandoned them."""
        for warning in fencing.permit_automatic_stop(self._account, instances):
            self._console.print(warning)

    def _try_ec2_action(
        self, verb: str, instance: MemberInstance, failed_zones: Collection[str], retry_seconds: float = 0.0
    ) -> bool:
        """Stop or start an instance, and return False if EC2 is unable to. Raise any other error, like a denial."""
        deadline = time.monotonic() + retry_seconds
        while code := self._change_power(verb, instance, failed_zones):
            is_explained = instance.zone in failed_zones or code in {
                INSUFFICIENT_CAPACITY_CODE,
                power_failures.TIMEOUT_CODE,
            }
            if is_explained or time.monotonic() >= deadline:
                text = f"EC2 cannot {verb} {instance.label} in {instance.zone}: {code}"
                self._console.print(f"{text}.")
                if not is_explained and (verb == "start" or code != FAILED_HOST_CODE):
                    self.failed_starts.append(
                        RecoverySource(instance.member, problem=text, is_unexamined=True)
                    )
                return False
            time.sleep(RETRY_PAUSE_SECONDS)
        return True

    def _change_power(self, verb: str, instance: MemberInstance, failed_zones: Collection[str]) -> str:
        """Stop or start an instance, and return the code of an error that lies with EC2, or an empty string."""
        try:
            if verb == "start":
                instance_power.start_instance(self._account, instance.id)
            else:
                timeout = fencing.choose_stop_timeout(instance, failed_zones)
                instance_power.stop_instance(self._account, instance.id, timeout)
        except (ClientError, WaiterError) as error:
            if code := power_failures.classify_error(error):
                return code
            raise
        return ""

    def _list_failed_zones(self) -> Collection[str]:
        layout = survey.try_describe_layout(self._account, self._stack)
        return layout.network.impaired_zones if layout else ()
