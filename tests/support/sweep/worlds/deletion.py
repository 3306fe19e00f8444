"""Define the worlds of a deletion, by ``etcd-resize delete`` or by CloudFormation alone."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import replace
from functools import partial

from etcd_resize.errors import EtcdResizeError, Unavailable
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize.model.credentials import User
from etcd_resize.model.formats.s3_uris import get_file_name
from etcd_resize.model.identity import Identity
from etcd_resize.model.membership import Member
from tests.support.account.services import build_error
from tests.support.fakes.recovery.simulated_recovery import Host
from tests.support.fakes.stacks.stack import FakeMachine
from tests.support.sweep.operations import Operation, SweptWorld
from tests.support.sweep.stack import SweptCluster, SweptStack
from tests.support.sweep.worlds import situations

_MANUAL_SNAPSHOT_PATTERN = re.compile(
    r"ETCDCTL_ENDPOINTS=\S+//([\d.]+):(.*?)aws s3 cp \S+ (s3://\S+)", re.DOTALL
)
_FOREIGN_ADDRESS = "10.9.0.1"
_LAST_STEP_PATTERN = re.compile(r"^ +(etcd-resize delete --without-snapshot)$", re.MULTILINE)


class _DeletedCluster(SweptCluster):
    """A stack whose unprotected instances are terminated even after a refusal, as CloudFormation does."""

    def _refresh_stack(self) -> None:
        super()._refresh_stack()
        for resource in self.stack.resources.values():
            resource.is_independent = True

    def _delete_cluster(self) -> str:
        if "Provider" not in self.stack.resources:
            return "Function not found"
        try:
            self.world.send_cluster_event(self.world.member_entries, action="Delete")
        except EtcdResizeError as error:
            return str(error)
        return ""


class Deletion(Operation):
    """A run of ``etcd-resize delete``."""

    cluster_type = _DeletedCluster

    def __init__(self, world: SweptStack) -> None:
        super().__init__(world, "delete --yes")
        self.cluster.account.refresh_service("cloudformation")
        # Only the world with a disabled key tests an upload.
        self.cluster.account.responses["create_multipart_upload"] = build_error("KMS.DisabledException")

    def attempt(self) -> None:
        self.run_command(self.choose_command_line())
        self.is_finished = self.cluster.stack.status == "DELETE_COMPLETE"

    def read_advice(self) -> str:
        """Return the last of the manual steps. While the stack is intact, the user just repeats the command."""
        last_step = _LAST_STEP_PATTERN.search(self.transcript[-1])
        return last_step[1] if last_step and self.cluster.stack.status == "DELETE_FAILED" else ""

    def follow_advice(self) -> None:
        """Save the data as the printed steps say, and only then take the last of them."""
        if last_step := self.read_advice():
            self._save_members_by_hand(self.transcript[-1])
            self.run_command(last_step)
            self.is_finished = self.cluster.stack.status == "DELETE_COMPLETE"

    def _save_members_by_hand(self, steps: str) -> None:
        world = self.world
        databases = {
            host.machine.identity.address: host.database for host in world.hosts.values() if host.runs_etcd
        }
        for address, commands, uri in _MANUAL_SNAPSHOT_PATTERN.findall(steps):
            needs_quorum = "endpoint health" in commands
            if (database := databases.get(address)) and (world.read_database() or not needs_quorum):
                world.bucket.snapshots.append(uri.replace("$revision", str(database.revision)))
                world.files[get_file_name(world.bucket.snapshots[-1])] = database
                if needs_quorum:
                    return


class DeleteEvent(Deletion):
    """A deletion without the command's checks, as by ``sam delete``. The command finishes it after a refusal."""

    outlasts_outages = True

    def attempt(self) -> None:
        if self.transcript:
            super().attempt()
        else:
            reason = self.cluster.stack.delete()
            self.transcript.append(f"$ sam delete\n{reason}")
            self.is_finished = not reason


class _DeletionByUpdate(Deletion):
    """The cleanup of an update to a template without a cluster, of which only DescribeStacks tells the function."""

    def attempt(self) -> None:
        stacks = self.world.stacks
        stacks.history.error = Unavailable("Rate exceeded", "")
        stacks.stack = replace(stacks.stack, status=StackStatus.UPDATE_COMPLETE_CLEANUP_IN_PROGRESS)
        reason = self.cluster.stack.resources["Cluster"].delete()
        for entry in self.world.member_entries:
            self.world.terminate(entry)
        self.transcript.append(f"$ sam deploy\n{reason}")
        self.is_finished = not reason


def _define_worlds(name: str, arrange: Callable[[], SweptStack], **options: bool) -> tuple[SweptWorld, ...]:
    # The command's own worlds leave the event to those of ``sam delete``.
    return (
        SweptWorld(f"delete-event-{name}", lambda: DeleteEvent(arrange()), **options),
        SweptWorld(
            f"delete-command-{name}",
            lambda: Deletion(arrange()),
            covered_caller="dispatch_request",
            **options,
        ),
    )


def _hide_unprotected_members() -> SweptStack:
    world = situations.create_healthy_stack(ProtectMachines="false")
    return situations.break_hosts(world, 1, 2, 3, is_firewalled=True)


def _interrupt_recovery_of_unprotected_members() -> SweptStack:
    world = situations.interrupt_recovery()
    world.instances.protected.clear()
    return world


def _lock_functions_out() -> SweptStack:
    world = situations.create_healthy_stack()
    world.etcd.root = User("root", "unknown")
    return world


def _create_foreign_host() -> Host:
    return Host(FakeMachine(Identity("other", "other-1", _FOREIGN_ADDRESS), ready_at=0))


def _add_foreign_voter() -> SweptStack:
    """Add a voter of another owner, which would lose its quorum with the stack's members."""
    world, host = situations.create_healthy_stack(), _create_foreign_host()
    identity, world.hosts["i-foreign"] = host.machine.identity, host
    world.etcd.members.append(Member(1, identity.name, (identity.peer_url,), (identity.client_url,)))
    return world


def _crash_member_of_joined_cluster() -> SweptStack:
    """Join a cluster whose own member then fails, so that the stack's members cannot leave."""
    host = _create_foreign_host()
    world = SweptStack(existing={host.name: _FOREIGN_ADDRESS}, hosts={"i-foreign": host})
    world.resize(2)
    host.has_crashed = True
    world.write()
    return world


def _leave_split_member_without_quorum() -> SweptStack:
    return situations.terminate_members(situations.split_member_off(), 1)


def _prepare_command_after_refusal(arrange: Callable[[], SweptStack]) -> Deletion:
    operation = Deletion(arrange())
    operation.cluster.fail_operation("DELETE_FAILED")
    operation.cluster.stack.set_resource_status("Cluster", "DELETE_FAILED", "SlowDown")
    return operation


def _prepare_deletion_without_snapshot() -> Deletion:
    operation = Deletion(situations.stop_newest_survivor())
    operation.command = "etcd-resize delete --without-snapshot --yes"
    return operation


WORLDS = (
    *_define_worlds("healthy", partial(situations.create_healthy_stack, ProtectMachines="false")),
    *_define_worlds("two-survivors", situations.leave_two_survivors),
    *_define_worlds("rebooted-survivor", situations.reboot_survivor),
    *_define_worlds("stale-survivor", situations.leave_stale_survivor),
    *_define_worlds("only-snapshots", situations.leave_only_snapshots),
    *_define_worlds("stopped-survivor", situations.stop_newest_survivor, holds_back=True),
    *_define_worlds("hidden-members", _hide_unprotected_members, holds_back=True),
    *_define_worlds("split-member", _leave_split_member_without_quorum),
    *_define_worlds(
        "stopped-split-member", partial(situations.split_member_off, is_stopped=True), holds_back=True
    ),
    *_define_worlds("split-member-with-quorum", situations.split_member_off, fails_aws_calls=False),
    *_define_worlds("rejected-login", _lock_functions_out, holds_back=True),
    *_define_worlds("foreign-voter", _add_foreign_voter, holds_back=True),
    *_define_worlds("joined-cluster", _crash_member_of_joined_cluster, holds_back=True),
    *_define_worlds("disabled-key", situations.disable_snapshot_key, holds_back=True),
    *_define_worlds("unfinished-recovery", _interrupt_recovery_of_unprotected_members, holds_back=True),
    SweptWorld("delete-without-snapshot", _prepare_deletion_without_snapshot, fails_aws_calls=False),
    SweptWorld(
        "delete-by-update", lambda: _DeletionByUpdate(situations.create_healthy_stack()), holds_back=True
    ),
    SweptWorld(
        "delete-again-with-members",
        partial(_prepare_command_after_refusal, situations.create_healthy_stack),
        holds_back=True,
    ),
    SweptWorld(
        "delete-again-without-members",
        partial(_prepare_command_after_refusal, situations.leave_only_snapshots),
    ),
)
