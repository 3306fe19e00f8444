"""Extend the simulated stack with what the sweep must see: the writes in each snapshot, and failed rollbacks."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

from etcd_resize.errors import EtcdResizeError
from etcd_resize.model.formats.s3_uris import get_file_name
from etcd_resize.model.membership import Health, Member
from etcd_resize.model.recovery.snapshot_names import is_permanent
from playground.client.account import DeploymentResult
from tests.support.account.damaged_cluster import DamagedCluster
from tests.support.account.services.stacks import StackRecord
from tests.support.fakes.recovery.simulated_recovery import Host, SimulatedStack
from tests.support.fakes.recovery.tracking_bucket import TrackingBucket
from tests.support.fakes.services.route53 import OWN_ZONE_ID
from tests.support.fakes.stacks.cloudformation import get_entry_name
from tests.support.fakes.stacks.named_stack import NamedStack

SPLIT_CLUSTER_ID = 0xBAD
"""The ID of a cluster that somebody has restored on a member by hand."""


@dataclass
class SweptStack(SimulatedStack, NamedStack):
    """A simulated stack with DNS names, which records how its members were disturbed."""

    bucket: TrackingBucket = field(default_factory=TrackingBucket)
    disruptions: set[str] = field(default_factory=set)
    before_update: Callable[[frozenset[str]], object] = lambda _: None
    """A hook that gets the names of the changed parameters, which include ``Replace2`` for a replaced member."""
    _had_quorum: bool = False
    _original_hosts: dict[str, Host] = field(default_factory=dict)
    _original_members: dict[int, list[Member]] = field(default_factory=dict)
    """The members when the recording began, under the ID of their cluster."""

    def __post_init__(self) -> None:
        self.bucket.world = self
        super().__post_init__()
        self.etcd.get_health = partial(self._add_revision, self.etcd.get_health)  # type: ignore[method-assign]
        self.etcd.connect = partial(self._connect, self.etcd.connect)  # type: ignore[method-assign]

    def _connect(self, connect: Callable[..., Any], *arguments: object) -> Any:
        """Return a client that names each snapshot after the revision of its own member."""
        client = connect(*arguments)
        client.read_revision = lambda member: self.etcd.get_health(member).revision
        return client

    def _find_member_host(self, member: Member) -> Host | None:
        return next(
            (host for host in self.hosts.values() if host.machine.identity.peer_url in member.peer_urls), None
        )

    def _add_revision(self, get_health: Callable[[Member], Health], member: Member) -> Health:
        """Let a member that answers without a quorum report the revision of its own data."""
        health = get_health(member)
        if health.reachable and not health.serving and (host := self._find_member_host(member)):
            return replace(health, revision=host.database.revision)
        return health

    def collect_kept_writes(self) -> frozenset[float]:
        """Return the writes that are on a disk, or in a snapshot that never expires."""
        databases = [host.database for host in self.hosts.values()]
        databases += [self.files[get_file_name(uri)] for uri in self.bucket.snapshots if is_permanent(uri)]
        return frozenset(
            write for database in databases if not database.is_damaged for write in database.writes
        )

    def begin_recording(self) -> None:
        """Record the disruptions of the present members from now on. A rollback may remove later ones."""
        self.synchronize()
        self.disruptions, self._original_hosts = set(), {**self.hosts}
        self._original_members = {self.etcd.cluster_id: [*self.etcd.members]}

    def synchronize(self) -> None:
        super().synchronize()
        self.etcd.split = {
            host.machine.identity.address: (SPLIT_CLUSTER_ID, host.database.revision)
            for host in self.hosts.values()
            if host.database.cluster_id == SPLIT_CLUSTER_ID and host.runs_etcd
        }
        had_quorum, self._had_quorum = self._had_quorum, self.etcd.has_quorum
        if had_quorum and not self._had_quorum:
            self.disruptions.add("interrupt the quorum")
        for instance, host in self._original_hosts.items():
            if instance not in self.hosts:
                self.disruptions.add(f"terminate {host.name}")
            elif host.machine.stopped:
                self.disruptions.add(f"stop {host.name}")
        for member in self._original_members.get(self.etcd.cluster_id, ()):
            if all(member.id != listed.id for listed in self.etcd.members):
                self.disruptions.add(f"remove {member.name}")

    def set_power(self, instance: str, *, is_powered: bool) -> None:
        if not is_powered and self.hosts[instance].runs_etcd:
            self.disruptions.add(f"power off {self.hosts[instance].name}")
        super().set_power(instance, is_powered=is_powered)

    def deploy(self, size: int, **parameters: str) -> DeploymentResult:
        self.before_update(frozenset(parameters))
        return super().deploy(size, **parameters)

    def delete_obsolete_members(self, entries: Iterable[str]) -> None:
        """Delete each member even if another one fails, as CloudFormation's cleanup does."""
        for entry in entries:
            with suppress(EtcdResizeError):
                super().delete_obsolete_members([entry])


class SweptCluster(DamagedCluster):
    """A stack in the fake account whose rollback can fail, too."""

    world: SweptStack

    def __init__(self, world: SweptStack) -> None:
        super().__init__(world)
        self.stack.update = partial(self._update, self.stack.update)  # type: ignore[method-assign]

    def _update(self, update: Callable[[dict[str, str]], None], parameters: dict[str, str]) -> None:
        previous = self.stack.parameters
        try:
            update(parameters)
        except EtcdResizeError as error:
            self.stack.parameters = previous
            self.stack.set_status("UPDATE_ROLLBACK_IN_PROGRESS")
            self.stack.set_resource_status("Cluster", "UPDATE_FAILED", str(error))
            self.stack.set_status("UPDATE_ROLLBACK_FAILED")

    def _build_outputs(self) -> dict[str, str]:
        """Add the outputs without which the command does not look at the DNS records."""
        return super()._build_outputs() | {
            "HostedZoneId": OWN_ZONE_ID,
            "Domain": self.world.settings["Domain"],
        }

    def _add_member_stack(self, entry: str) -> StackRecord:
        stack = super()._add_member_stack(entry)
        stack.parameters["Colour"] = marker = self.world.markers.get(entry, "blue")
        stack.outputs["Names"] = (
            f"{OWN_ZONE_ID}/{self.world.settings['Domain']}/{get_entry_name(entry)}-{marker}"
        )
        return stack

    def _copy_snapshot(self, source_key: str, target_key: str) -> None:
        super()._copy_snapshot(source_key, target_key)
        self.world.bucket.record_copy(source_key, target_key)

    def _revert_resources(self, skipped: Collection[str]) -> str:
        if not (reason := super()._revert_resources(skipped)):
            hosts = self.world.hosts.items()
            self.world.delete_obsolete_members(
                [f"{host.name}@{host.machine.identity.address}/{instance}" for instance, host in hosts]
            )
        return reason

    def _revert_instances(self) -> str:
        """Revert nothing, because the updates of the sweep do not touch the instances that stay."""
        return ""
