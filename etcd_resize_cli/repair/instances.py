"""List, start and stop the instances of a stack's members during a repair or restore.

The functions may not stop a member's instance, so these calls use the user's permissions.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Collection
from concurrent.futures import ThreadPoolExecutor

from botocore.exceptions import ClientError, WaiterError
from rich.console import Console

from etcd_resize.model.aws.instances import MemberInstance
from etcd_resize.model.health.report import (
    StoredMember,
)
from etcd_resize.model.identity import Identity
from etcd_resize.model.instance_status import UNREACHABLE, InstanceStatus
from etcd_resize.model.recovery.request import NO_EFFECT
from etcd_resize.planning.health.assessment import SILENCE_TIMEOUT_SECONDS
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

RETRY_TIMEOUT_SECONDS = 60.0
"""How long one run of the command repeats the starts and restarts that EC2 refuses, unless their zone has failed."""


class InstanceControl:
    """The calls to EC2 and to the instances' agents that a recovery needs."""

    def __init__(self, account: Account, stack: Stack, console: Console) -> None:
        self._account = account
        self._stack = stack
        self._console = console
        self._first_failure_at = math.inf
        """The monotonic time at which EC2 has first refused a call that is worth repeating."""
        self.restart_results: dict[str, str] = {}
        """What has become of each instance that this run has tried to start or restart, by its ID. The values are those
        of ``RecoveryRequest.failed_restarts``, which matter only for the instances that are still down."""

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
        if not by_identity:
            return {}
        statuses = create_etcd_proxy_client(self._account, self._stack).get_instance_statuses(by_identity)
        return {by_identity[identity]: status for identity, status in statuses.items()}

    def read_statuses_patiently(
        self, instances: Collection[MemberInstance]
    ) -> dict[MemberInstance, InstanceStatus]:
        """Ask the agents for their statuses, and ask the silent ones on running instances again for a while."""
        statuses = dict.fromkeys(instances, InstanceStatus())

        def have_all_answered() -> bool:
            statuses.update(self.read_statuses(list_silent()))
            return not list_silent()

        def list_silent() -> list[MemberInstance]:
            return [
                instance
                for instance, status in statuses.items()
                if status.state == UNREACHABLE and not (instance.is_stopped or instance.is_terminated)
            ]

        poll_until(have_all_answered, SILENCE_TIMEOUT_SECONDS)
        return statuses

    def list_unstoppable_instances(self) -> list[MemberInstance]:
        """Return the instances that may run, and whose zone has failed, or whose stop has recently failed."""
        failed_zones = self._list_failed_zones()
        return [
            instance
            for instance in self.list_instances()
            if instance.state != "stopped" and power_failures.is_stop_hopeless(instance, failed_zones)
        ]

    def start(self, instances: Collection[MemberInstance]) -> list[MemberInstance]:
        """Start these instances without waiting until they have booted, and return those that EC2 could not start."""

        def try_start(instance: MemberInstance, failed_zones: Collection[str]) -> bool:
            return self._try_ec2_action("start", instance, failed_zones, may_retry=True)

        return self._apply_to_all(try_start, instances, "starting the instances")

    def restart(self, instances: Collection[MemberInstance]) -> list[MemberInstance]:
        """Stop and start these instances at the same time, and return those that EC2 could not stop or start.

        This does not wait until the others have booted.
        """

        def try_restart(instance: MemberInstance, failed_zones: Collection[str]) -> bool:
            verbs = ("start",) if instance.state == "stopped" else ("stop", "start")
            return all(self._try_ec2_action(verb, instance, failed_zones, may_retry=True) for verb in verbs)

        return self._apply_to_all(try_restart, instances, "restarting the instances")

    def stop(self, instances: Collection[MemberInstance]) -> list[MemberInstance]:
        """Stop these instances at the same time, wait for them, and return those that EC2 could not stop."""

        def try_stop(instance: MemberInstance, failed_zones: Collection[str]) -> bool:
            return self._try_ec2_action("stop", instance, failed_zones, may_retry=False)

        return self._apply_to_all(try_stop, instances, "stopping the instances")

    def _apply_to_all(
        self,
        action: Callable[[MemberInstance, Collection[str]], bool],
        instances: Collection[MemberInstance],
        description: str,
    ) -> list[MemberInstance]:
        """Run an action for all instances at the same time, and return those for which it has failed."""
        if not instances:
            return []

        failed_zones = self._list_failed_zones()
        with show_progress(self._console, description), ThreadPoolExecutor(len(instances)) as pool:
            results = pool.map(lambda instance: action(instance, failed_zones), instances)
            return [instance for instance, ok in zip(instances, results, strict=True) if not ok]

    def wait_for_terminations(self) -> list[MemberInstance]:
        """Wait for the instances that are shutting down, and return those that EC2 has not terminated in time."""
        instances = members.list_terminating_instances(self._account, self._stack)
        if not instances:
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
        self, verb: str, instance: MemberInstance, failed_zones: Collection[str], *, may_retry: bool
    ) -> bool:
        """Stop or start an instance, and return False if EC2 is unable to. Raise any other error, like a denial."""
        while True:
            code = self._change_power(verb, instance, failed_zones)
            if may_retry:
                self.restart_results[instance.id] = code or NO_EFFECT
            if not code:
                return True

            is_futile = instance.zone in failed_zones or code == power_failures.TIMEOUT_CODE
            is_retryable = may_retry and not is_futile
            if not (is_retryable and self._has_time_to_retry()):
                self._console.print(f"EC2 cannot {verb} {instance.label} in {instance.zone}: {code}.")
                return False
            time.sleep(RETRY_PAUSE_SECONDS)

    def _has_time_to_retry(self) -> bool:
        """Return whether a failed call may be repeated. All instances share the time, because etcd is down."""
        now = time.monotonic()
        self._first_failure_at = min(self._first_failure_at, now)
        return now < self._first_failure_at + RETRY_TIMEOUT_SECONDS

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
