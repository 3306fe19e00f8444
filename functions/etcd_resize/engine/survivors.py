"""Read what the agents and EC2 report about the members' instances. This module changes nothing."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass, field

from etcd_resize.engine.services import Services
from etcd_resize.errors import Refused
from etcd_resize.model.aws.instances import TERMINATED
from etcd_resize.model.instance_status import READY, UNREACHABLE, InstanceStatus
from etcd_resize.model.records import ManagedMember
from etcd_resize.planning.health.assessment import SILENCE_TIMEOUT_SECONDS
from etcd_resize.planning.recovery.plans import SurvivingMembers, mark_unknown_if_unwritable

SILENCE_RETRY_SECONDS = 2.0


@dataclass(frozen=True)
class SurvivorReader:
    """Reads the state of the members' instances. One missed request does not make an agent count as silent."""

    _services: Services
    _termination_cache: dict[str, bool] = field(default_factory=dict)
    _silent_instances: set[str] = field(default_factory=set)
    """The instances whose agents have stayed silent for a whole timeout, and are not awaited again."""

    def read(self, members: tuple[ManagedMember, ...], not_awaited: Collection[str] = ()) -> SurvivingMembers:
        """Return the status of each member's instance, and ask an agent again for a while if it misses a request.

        The agents of the instances in ``not_awaited`` are asked only once. The result has no launch times.
        """
        clock = self._services.clock
        deadline = clock.monotonic() + SILENCE_TIMEOUT_SECONDS
        survivors = self._read_once(members)
        self._silent_instances.difference_update(managed.instance for managed in survivors.responding_members)

        while awaited := _list_awaited_members(survivors, {*self._silent_instances, *not_awaited}):
            if clock.monotonic() >= deadline:
                self._silent_instances.update(managed.instance for managed in awaited)
                break
            clock.sleep(SILENCE_RETRY_SECONDS)
            survivors = survivors.with_later_statuses(self._read_once(awaited))
        return survivors

    def _read_once(self, members: tuple[ManagedMember, ...]) -> SurvivingMembers:
        """Return the status of each member's instance, and EC2's state of the instances that are not ready."""
        services = self._services
        reported = services.proxy.get_instance_statuses(managed.identity for managed in members)
        statuses = {identity: mark_unknown_if_unwritable(status) for identity, status in reported.items()}
        for managed in members:
            # The agent that answers in place of a terminated instance runs on a foreign one, and gets no command.
            if statuses[managed.identity].state != UNREACHABLE and self._is_terminated(managed.instance):
                statuses[managed.identity] = InstanceStatus()

        ec2_statuses = {
            managed.instance: services.instances.get_state_and_scheduled_stop(managed.instance)
            for managed in members
            if statuses[managed.identity].state != READY and managed.instance
        }
        ec2_states = {
            instance: "shutting-down" if status.is_shutting_down else status.state
            for instance, status in ec2_statuses.items()
        }
        return SurvivingMembers(members, statuses, ec2_states)

    def _is_terminated(self, instance: str) -> bool:
        """Return whether EC2 is known to have finished terminating an instance. Each instance is looked up once."""
        if instance and instance not in self._termination_cache:
            self._termination_cache[instance] = False
            # An outage of EC2's API must not block a recovery whose agents all respond.
            with suppress(Refused):
                status = self._services.instances.get_state_and_scheduled_stop(instance)
                self._termination_cache[instance] = status.state == TERMINATED and not status.is_shutting_down
        return self._termination_cache.get(instance, False)


def _list_awaited_members(
    survivors: SurvivingMembers, not_awaited: Collection[str]
) -> tuple[ManagedMember, ...]:
    """Return the members whose agents are silent on a running instance, except those on these instances."""
    return tuple(
        managed
        for managed in survivors.members
        if survivors.get_instance_status(managed).state == UNREACHABLE
        and not survivors.is_instance_stopped(managed)
        and managed.instance not in not_awaited
    )
