"""List, start and stop the instances of a stack's members during a repair or restore.

The functions may not stop an instance, so these calls use the user's permissions. This module decides nothing.
"""

from __future__ import annotations

from collections.abc import Collection
from concurrent.futures import ThreadPoolExecutor

from botocore.exceptions import WaiterError
from rich.console import Console

from etcd_resize.model.membership import Identity
from etcd_resize.model.specs import InstanceStatus
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stacks import Stack
from etcd_resize_cli.diagnosis import members
from etcd_resize_cli.diagnosis.findings import MemberInstance
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.repair.progress import show_progress
from etcd_resize_cli.repair.state_repair import create_etcd_proxy_client


class InstanceControl:
    """The calls to EC2 and to the instances' agents that a recovery needs."""

    def __init__(self, account: Account, stack: Stack, console: Console) -> None:
        self._account, self._stack, self._console = account, stack, console

    def list_instances(self) -> list[MemberInstance]:
        """Return the members' instances, except for those that are terminated."""
        return members.list_instances(self._account, self._stack)

    def read_statuses(self, instances: Collection[MemberInstance]) -> dict[MemberInstance, InstanceStatus]:
        """Ask the agent of each instance for its status, through the proxy function."""
        by_identity = {
            Identity(self._stack.cluster_name, instance.member, instance.address): instance
            for instance in instances
        }
        statuses = create_etcd_proxy_client(self._account, self._stack).get_instance_statuses(by_identity)
        return {by_identity[identity]: status for identity, status in statuses.items()}

    def restart(self, instances: Collection[MemberInstance]) -> None:
        """Stop and start these instances at the same time. This does not wait until they have booted."""
        with (
            show_progress(self._console, "restarting the instances"),
            ThreadPoolExecutor(len(instances)) as pool,
        ):
            list(
                pool.map(
                    lambda instance: members.stop_and_start_instance(self._account, instance.id), instances
                )
            )

    def stop(self, instances: Collection[MemberInstance]) -> None:
        """Stop these instances, and wait until they have stopped. Raise CommandError if EC2 cannot stop one."""
        for instance in instances:
            try:
                with show_progress(self._console, f"stopping {instance.label}"):
                    members.stop_instance(self._account, instance.id)
            except WaiterError as error:
                raise CommandError(
                    f"EC2 cannot stop {instance.id}, so its member may still serve clients, and a recovery is not"
                    " safe. Run this again when AWS has repaired the instance or its availability zone"
                ) from error
