"""Protect instances from being stopped or terminated."""

from __future__ import annotations

import math
import time

from playground.machines.machines import MachineManager
from playground.server.ec2.protocol import Ec2Error
from playground.server.internals import Record, ec2

PROTECTIONS = ("DisableApiStop", "DisableApiTermination")
PROTECTION_LAG_SECONDS = 1.0
"""How long a protection stays in effect after it is disabled. On AWS, this once took 25 seconds."""


class InstanceProtection:
    """The stop protection and the termination protection of the instances."""

    def __init__(self, machines: MachineManager) -> None:
        self._machines = machines

    def set_enabled(self, instance: Record, attribute: str, *, protected: bool) -> None:
        """Enable or disable the stop protection or the termination protection of an instance.

        Enabling takes effect immediately. Disabling takes effect after PROTECTION_LAG_SECONDS, because EC2 is
        eventually consistent.
        """
        expiry_times = instance.setdefault("_protected", {})
        if protected:
            expiry_times[attribute] = math.inf
        elif expiry_times.get(attribute) == math.inf:
            expiry_times[attribute] = time.monotonic() + PROTECTION_LAG_SECONDS
        self._machines.record_termination_protection(
            instance["InstanceId"], protected=math.inf in expiry_times.values()
        )

    def check_not_protected(self, instance_id: str, target_state: str) -> None:
        """Raise Ec2Error if a protection prevents the instance from being stopped or terminated.

        Stop protection also prevents termination
        (https://docs.aws.amazon.com/AWSEC2/latest/UserGuide/ec2-stop-protection.html).
        """
        protections = get_active_protections(ec2._instances.get(instance_id, {}))
        blocking = protections - ({"DisableApiTermination"} if target_state == "stopped" else set())
        if blocking:
            attribute = min(blocking)
            self._machines.record_refused_termination(instance_id)
            raise Ec2Error(
                "OperationNotPermitted",
                f"The instance '{instance_id}' may not be {target_state}. "
                f"Modify its '{attribute[0].lower() + attribute[1:]}' instance attribute and try again.",
            )


def get_active_protections(instance: Record) -> set[str]:
    """Return which of DisableApiStop and DisableApiTermination are in effect for an instance.

    A protection stays in effect for PROTECTION_LAG_SECONDS after it was disabled.
    """
    now = time.monotonic()
    return {attribute for attribute, expiry in instance.get("_protected", {}).items() if expiry > now}
