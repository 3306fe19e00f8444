"""Give a simulated stack a failed status, and simulate the calls to CloudFormation that lead out of it."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import redirect_stdout, suppress
from dataclasses import dataclass, field, replace
from types import SimpleNamespace
from typing import Any, cast

import pytest

from etcd_resize.errors import EtcdResizeError
from etcd_resize.model.report import HealthReport
from etcd_resize.model.stack_description import parse_stack_name
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.resource_inventory import Inventory
from etcd_resize_cli.cloud.stacks import Stack
from etcd_resize_cli.deployment import change_sets, failure_report
from etcd_resize_cli.diagnosis.observation import add_stack_status
from etcd_resize_cli.diagnosis.situation import Situation
from etcd_resize_cli.repair import operations, rollback
from etcd_resize_cli.repair.lost_members import LostMembers
from tests.support.fakes.cloudformation import get_entry_instance, get_entry_number
from tests.support.fakes.deletable_account import DeletableAccount
from tests.support.fakes.simulated_recovery import SimulatedOperations, SimulatedStack, build_member_stack


@dataclass
class StackLifecycle:
    """The status of a simulated stack. A call that AWS would refuse in that status fails the test.

    A failed update has changed the settings and the tags, so its rollback visits each instance, and then the cluster.
    """

    world: SimulatedStack
    status: str = "UPDATE_COMPLETE"
    is_protected: bool = False
    instances_to_revert: dict[str, str] = field(default_factory=dict)
    """The instances that the rollback has yet to visit, by the IDs of their members' stacks."""
    blocked_stack: str = ""
    """The ID of the member stack in which the rollback has failed."""
    reason: str = ""

    def install(self, patch: pytest.MonkeyPatch) -> None:
        """Let the command read the stack's status from this object."""
        watcher = SimpleNamespace(wait_for_completion=lambda: self.describe().status)
        for module in (rollback, change_sets):
            patch.setattr(module, "StackWatcher", lambda *_: watcher)
        patch.setattr(operations, "get_cluster_stack", lambda *_: self.describe())
        patch.setattr(failure_report, "explain_last_failure", lambda *_: self.reason)

    def describe(self) -> Stack:
        stack = SimulatedOperations(self.world).stack
        return replace(stack, status=self.status, has_termination_protection=self.is_protected)

    def set_status(self, status: str) -> None:
        self.status = status
        self.world.stacks.stack = replace(self.world.stacks.stack, status=status)

    def fail(self, status: str, *, is_protected: bool) -> None:
        """End an operation in a failed status."""
        self.set_status(status)
        self.is_protected = is_protected
        self.instances_to_revert = {
            f"arn:stack/etcd-Member{get_entry_number(entry)}-ABCDEF/1": get_entry_instance(entry)
            for entry in self.world.member_entries
        }

    def run_aws_command(self, *words: str) -> None:
        match words:
            case ["rollback-stack", "--stack-name", "etcd"]:
                self.rollback_stack()
            case [
                "update-termination-protection",
                "--no-enable-termination-protection",
                "--stack-name",
                "etcd",
            ]:
                self.is_protected = False
            case _:
                pytest.fail(f"the command is not simulated: {words}")

    def _roll_back(self) -> None:
        world = self.world
        vanished = (
            stack for stack, instance in self.instances_to_revert.items() if instance not in world.hosts
        )
        self.blocked_stack = next(vanished, "")
        self.reason = self.blocked_stack and "The instance does not exist"
        try:
            world.roll_back_settings(world.settings)
            if not self.blocked_stack:
                world.roll_back_cluster(world.member_entries)
        except EtcdResizeError as error:
            self.reason = str(error)
        self.set_status("UPDATE_ROLLBACK_FAILED" if self.reason else "UPDATE_ROLLBACK_COMPLETE")

    # ---- The calls of boto3 ----

    def rollback_stack(self, **_: str) -> None:
        assert self.status == "UPDATE_FAILED"
        self._roll_back()

    def continue_update_rollback(self, **request: Any) -> None:
        assert self.status == "UPDATE_ROLLBACK_FAILED"
        if skipped := request.get("ResourcesToSkip"):
            assert skipped == [f"{parse_stack_name(self.blocked_stack)}.Instance"]
            del self.instances_to_revert[self.blocked_stack]
        self._roll_back()

    def delete_stack(self, **_: str) -> None:
        assert not self.is_protected
        self.set_status("DELETE_COMPLETE")

    def get_paginator(self, operation: str) -> Any:
        return SimpleNamespace(paginate=lambda **request: [getattr(self, operation)(**request)])

    def list_stack_resources(self, **request: str) -> dict[str, Any]:
        stack = request["StackName"]
        instance = {
            "LogicalResourceId": "Instance",
            "PhysicalResourceId": self.instances_to_revert[stack],
            "ResourceType": rollback.INSTANCE_TYPE,
            "ResourceStatus": "UPDATE_FAILED" if stack == self.blocked_stack else "UPDATE_COMPLETE",
        }
        return {"StackResourceSummaries": [instance]}

    def describe_stack_events(self, **request: str) -> dict[str, Any]:
        stack = request["StackName"]
        (failure,) = self.list_stack_resources(**request)["StackResourceSummaries"]
        start = {"PhysicalResourceId": stack, "ResourceStatus": "UPDATE_ROLLBACK_IN_PROGRESS"}
        return {"StackEvents": [event | {"StackId": stack} for event in (failure, start)]}

    def describe_instances(self, **request: Any) -> dict[str, Any]:
        existing = self.world.hosts.keys() & request["Filters"][0]["Values"]
        return {"Reservations": [{"Instances": [{"State": {"Name": "running"}} for _ in existing]}]}


class LifecycleOperations(SimulatedOperations):
    """The operations of one command on a simulated stack whose status can refuse them."""

    def __init__(self, lifecycle: StackLifecycle, answer: Callable[[str], bool] = lambda _: True) -> None:
        super().__init__(lifecycle.world, answer)
        self._lifecycle, self.stack, get_client = lifecycle, lifecycle.describe(), self.account.client
        self.account = cast(
            "Account",
            SimpleNamespace(
                client=lambda name: lifecycle if name in {"cloudformation", "ec2"} else get_client(name)
            ),
        )

    def observe_cluster(self) -> Situation:
        situation = super().observe_cluster() if self.stack.has_cluster else Situation(HealthReport())
        return add_stack_status(situation, self.stack)

    def take_inventory(self) -> Inventory:
        member_stacks = (
            replace(build_member_stack(number), physical_id=stack)
            for number, stack in enumerate(self._lifecycle.instances_to_revert, 1)
        )
        return replace(super().take_inventory(), resources=tuple(member_stacks))

    def update_stack(self, lost_members: LostMembers, *, postpone_member_stacks: bool = False) -> None:
        self.finish_rollback(needs_update=bool(lost_members))
        assert not (lost_members and self._lifecycle.status.endswith("_FAILED")), "AWS refuses the update"
        super().update_stack(lost_members, postpone_member_stacks=postpone_member_stacks)

    def delete_failed_creation(self) -> None:
        """Run the first step of ``deploy`` after a creation that was rolled back."""
        assert self._lifecycle.status.startswith("ROLLBACK_")
        change_sets.StackChanger(self.account, "etcd", self.console)._delete_failed_stack(self.stack)

    def run_delete(self, *options: str) -> None:
        """Run ``delete``. The real functions handle its events, unless a failed deletion has removed them."""
        world, account = self._world, DeletableAccount.observe(self._world)
        account.status, account.has_termination_protection = (
            self._lifecycle.status,
            self._lifecycle.is_protected,
        )

        def send_delete_events() -> None:
            self._lifecycle.set_status("DELETE_IN_PROGRESS")
            with suppress(EtcdResizeError):
                world.delete()
            for instance_id in account.instances.keys() - world.hosts.keys():
                account.instances[instance_id].state = "terminated"

        if account.status == "DELETE_FAILED":
            account.report = None
        else:
            account.handle_delete = send_delete_events
        try:
            with redirect_stdout(self.output):
                account.run_delete(*options)
        finally:
            self._lifecycle.set_status(account.status)
