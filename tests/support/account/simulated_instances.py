"""Show the machines of a fake stack as the instances of the fake account, and pass the command's changes back."""

from __future__ import annotations

from dataclasses import dataclass, field

from etcd_resize.model.aws.instances import PROVIDER_TAG
from tests.support.account.services import REGION, build_error
from tests.support.account.services.ec2 import Ec2Service, InstanceRecord
from tests.support.fakes.builders import events
from tests.support.fakes.recovery.mishaps import Mishap
from tests.support.fakes.stacks.cloudformation import get_entry_number
from tests.support.fakes.stacks.stack import FakeStack

MAX_PENDING_SECONDS = 30.0
FUTILE_START_REASON = {
    "Code": "Client.InternalError",
    "Message": "Client.InternalError: Client error on launch",
}
"""What EC2 reports for an instance that has stopped again, because its volume's key could not be used."""


@dataclass(kw_only=True)
class _SimulatedInstance(InstanceRecord):
    id: str
    world: FakeStack = field(repr=False)
    is_in_failed_zone: bool = False
    pending_since: float = 0.0

    def set_state(self, state: str) -> None:
        if self.is_in_failed_zone and state not in {self.state, "terminated"}:
            raise build_error("InternalError", status=500)
        if state == "terminated" and not hasattr(self.world, "hosts"):
            self.world.terminate(self.id)
        elif state == "terminated":
            self.world.destroy(self.id)
        elif state == "stopped":
            self.world.set_power(self.id, is_powered=False)
        elif self.state == "stopped":
            self._begin_start()

    def _begin_start(self) -> None:
        if self.world.mishaps.strikes(Mishap.NO_CAPACITY, self.id):
            raise build_error("InsufficientInstanceCapacity", status=500)

        self.state = "pending"
        self.pending_since = self.world.clock.now
        self.details.pop("StateReason", None)

    def finish_start(self) -> None:
        """Boot the pending instance, unless it falls back to ``stopped``."""
        if self.world.mishaps.strikes(Mishap.FUTILE_START, self.id):
            self.state = "stopped"
            self.details["StateReason"] = FUTILE_START_REASON
        else:
            self.state = "running"
            self.world.set_power(self.id, is_powered=True)

    def set_protection(self, *, is_protected: bool) -> None:
        (self.world.instances.protect if is_protected else self.world.instances.unprotect)(self.id)

    def refresh(self) -> None:
        if self.state == "pending" and self.world.clock.now >= self.pending_since + MAX_PENDING_SECONDS:
            self.finish_start()

        instances = self.world.instances
        if size := instances.sizes.get(self.id):
            self.volume_gib = size.volume_gib

        if self.id in instances.terminated:
            self.state = "terminated"
        elif self.state != "pending":
            self.state = "stopped" if self.id in instances.stopped else "running"
        if self.is_protected != (
            self.id in instances.protected
        ):  # The functions set both protections together.
            self.is_protected = self.has_stop_protection = not self.is_protected


class SimulatedInstances:
    """The instances of a fake stack, which are spread over three zones by the numbers of their members.

    Only a ``SimulatedStack`` has ``hosts``, which can be stopped and started.
    """

    def __init__(self, world: FakeStack, ec2: Ec2Service) -> None:
        self._world, self._ec2 = world, ec2
        self._instances: dict[str, _SimulatedInstance] = {}

    def refresh(self) -> None:
        """Add the new instances to EC2, and update the states of all."""
        hosts = getattr(self._world, "hosts", {})
        machines = self._world.machines | {instance_id: host.machine for instance_id, host in hosts.items()}
        for instance_id in sorted(machines.keys() - self._instances.keys()):
            identity = machines[instance_id].identity
            number = get_entry_number(identity.name)
            self._instances[instance_id] = self._ec2.instances[instance_id] = _SimulatedInstance(
                identity.address,
                identity.name,
                events.build_nested_stack_id(number),
                tags={PROVIDER_TAG: events.FUNCTION_ARN},
                details={
                    "InstanceType": machines[instance_id].instance_type,
                    "Placement": {"AvailabilityZone": REGION + "abc"[(number - 1) % 3]},
                },
                id=instance_id,
                world=self._world,
            )
        for instance in self._instances.values():
            instance.refresh()
        for instance_id, host in hosts.items():
            instance = self._instances[instance_id]
            instance.started_at, instance.is_in_failed_zone = (
                max(0.0, host.restarted_at),
                host.is_in_failed_zone,
            )
            if host.is_in_failed_zone:
                self._ec2.impaired_zones.add(instance.details["Placement"]["AvailabilityZone"])

    def finish_starts(self) -> bool:
        """Boot the pending instances, and return whether there were any.

        The command's threads run one after the other here. A start therefore stays pending until the command turns to
        another service or waits, so that the instances which it restarts together are also down together.
        """
        pending = [instance for instance in self._instances.values() if instance.state == "pending"]
        for instance in pending:
            instance.finish_start()
        return bool(pending)

    def terminate(self, instance_id: str) -> str:
        """Terminate an instance as CloudFormation would, or return why EC2 refuses."""
        self.refresh()
        return self._instances[instance_id].terminate() if instance_id in self._instances else ""
