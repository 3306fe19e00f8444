"""Start, stop, reboot and terminate instances, also during the outage of their zone."""

from __future__ import annotations

import re
import time
from collections.abc import Callable
from http import HTTPStatus
from pathlib import Path

from playground.machines.machines import MachineManager
from playground.server import internals, limits
from playground.server.ec2.protection import InstanceProtection
from playground.server.ec2.protocol import (
    INTERNAL_ERROR_MESSAGE,
    Action,
    Ec2Error,
    Parameters,
    Response,
    check_instance_state,
    list_parameter_values,
)
from playground.server.ec2.zone_failures import ZoneFailures
from playground.server.internals import ec2

TERMINATED_VISIBILITY_SECONDS = 3600
"""How long EC2 continues to list a terminated instance."""
STATE_CODES = {"shutting-down": 32, "stopping": 64}
"""The numeric codes of the states in which an instance remains during the outage of its zone."""


class PowerControl:
    """The API actions that start, stop, reboot and terminate instances together with their machines."""

    def __init__(
        self, machines: MachineManager, control_dir: Path, zones: ZoneFailures, protection: InstanceProtection
    ) -> None:
        self._machines, self._control_dir = machines, control_dir
        self._zones, self._protection = zones, protection

    def terminate_instances(self, parameters: Parameters, original_action: Action) -> Response:
        """Handle TerminateInstances. No instance is terminated if one of them cannot be."""
        instance_ids = list_parameter_values(parameters, "InstanceId")
        for instance_id in instance_ids:
            if instance_id in ec2._instances:
                self.check_can_terminate(instance_id)
        response = original_action(parameters)
        if response[0] == HTTPStatus.OK:
            for instance_id in instance_ids:
                self.complete_termination(instance_id)
        return _report_current_states(response)

    def check_can_terminate(self, instance_id: str) -> None:
        """Raise Ec2Error if a protection or the outage of its zone prevents the termination of an instance."""
        self._protection.check_not_protected(instance_id, "terminated")
        self._check_zone_accepts_calls(instance_id)

    def wrap_power_action(self, original_action: Action, *, on: bool) -> Action:
        """Wrap StartInstances or StopInstances, so that the action also starts or stops the machines."""

        def set_power(parameters: Parameters) -> Response:
            for instance_id in list_parameter_values(parameters, "InstanceId"):
                if on:
                    check_instance_state(instance_id, "stopped", "running")
                    self._check_zone_can_start(instance_id)
                else:
                    check_instance_state(instance_id, "stopped", "stopping", "running")
                    self._protection.check_not_protected(instance_id, "stopped")
                    self._check_zone_accepts_calls(instance_id)
            # An instance that had stopped before an outage must not return to the state `stopping`.
            changing = [
                instance_id
                for instance_id in list_parameter_values(parameters, "InstanceId")
                if ec2._instances[instance_id]["State"]["Name"] != "stopped"
                or not self._zones.find_outage(self._zones.get_placement(instance_id))
            ]
            response = original_action(parameters)
            if response[0] == HTTPStatus.OK:
                for instance_id in changing:
                    (self._complete_start if on else self._complete_stop)(instance_id)
            return _report_current_states(response)

        return set_power

    def reboot_instances(self, parameters: Parameters) -> Response:
        """Handle RebootInstances, which works even if an instance is protected or hangs."""
        instance_ids = list_parameter_values(parameters, "InstanceId")
        for instance_id in instance_ids:
            check_instance_state(instance_id, "running")
            self._check_zone_accepts_calls(instance_id)
        for instance_id in instance_ids:
            if not self._zones.find_outage(self._zones.get_placement(instance_id)):
                self._machines.restart(instance_id)
        response: Response = ec2._xml(200, "RebootInstancesResponse", "<return>true</return>")
        return response

    def _complete_start(self, instance_id: str) -> None:
        """Power on the machine of an instance that EC2 has started."""
        self._machines.set_power(instance_id, on=True)
        ec2._instances[instance_id] |= {"LaunchTime": internals.now_iso(), "_state_reason": ""}

    def _complete_stop(self, instance_id: str) -> None:
        """Power off the machine of an instance, or leave it `stopping` until the outage of its zone has ended."""
        if not self._defer_during_outage(instance_id, "stopping", self._complete_stop):
            ec2._stop_instances({"InstanceId.1": [instance_id]})
            self._machines.set_power(instance_id, on=False)

    def complete_termination(self, instance_id: str) -> None:
        """Terminate an instance, or leave it `shutting-down` until the outage of its zone has ended."""
        if not self._defer_during_outage(instance_id, "shutting-down", self.complete_termination):
            ec2._terminate_instances({"InstanceId.1": [instance_id]})
            self._release_resources(instance_id)

    def _defer_during_outage(self, instance_id: str, state: str, complete: Callable[[str], None]) -> bool:
        """Return whether the instance's zone has an outage. If so, keep it in `state`, and call `complete` later."""
        if not self._zones.find_outage(self._zones.get_placement(instance_id)):
            return False
        ec2._instances[instance_id]["State"] = {"Code": STATE_CODES[state], "Name": state}
        self._zones.defer_until_outage_ends(instance_id, lambda: complete(instance_id))
        return True

    def _check_zone_accepts_calls(self, instance_id: str) -> None:
        """Raise Ec2Error if the instance's zone has an outage in which EC2's calls fail."""
        outage = self._zones.find_outage(self._zones.get_placement(instance_id))
        if outage and outage.calls_fail:
            raise Ec2Error("InternalError", INTERNAL_ERROR_MESSAGE)

    def _check_zone_can_start(self, instance_id: str) -> None:
        """Raise Ec2Error if a stopped instance cannot start, because its zone has an outage or no capacity."""
        instance, placement = ec2._instances[instance_id], self._zones.get_placement(instance_id)
        if instance["State"]["Name"] != "stopped":
            return
        if self._zones.find_outage(placement):
            raise Ec2Error("InternalError", INTERNAL_ERROR_MESSAGE)
        if self._zones.lacks_capacity(placement):
            instance["_state_reason"] = "Server.InsufficientInstanceCapacity"
            raise Ec2Error("InsufficientInstanceCapacity", "Insufficient capacity.")

    def _release_resources(self, instance_id: str) -> None:
        """Shut down the machine of a terminated instance, and release the instance's network interface.

        The addresses, security groups and volumes are also cleared from the instance's record, as on AWS.
        """
        self._machines.terminate(instance_id)
        instance = ec2._instances[instance_id]
        cleared_fields = (
            "PrivateIpAddress",
            "PrivateDnsName",
            "PublicIpAddress",
            "PublicDnsName",
            "SubnetId",
            "VpcId",
        )
        instance |= {**dict.fromkeys(cleared_fields, ""), "SecurityGroups": [], "BlockDeviceMappings": []}
        visible_seconds = limits.read_control_number(
            self._control_dir, "terminated-seconds", TERMINATED_VISIBILITY_SECONDS
        )
        # ministack drops the instance one minute after this time.
        instance["_terminated_at"] = time.time() + visible_seconds - 60
        for interface_id, interface in list(ec2._network_interfaces.items()):
            if (interface["Attachment"] or {}).get("InstanceId") == instance_id:
                interface["Attachment"] = None
                interface["Status"] = "available"
                if interface.get("_delete_with_instance"):
                    del ec2._network_interfaces[interface_id]


def _report_current_states(response: Response) -> Response:
    """Correct the states in the response to a start, stop or termination, which ministack reports as complete."""

    def replace_state(match: re.Match[str]) -> str:
        state = ec2._instances[match[2]]["State"]
        return f"{match[1]}<code>{state['Code']}</code><name>{state['Name']}</name>"

    status, headers, body = response
    pattern = r"(?s)(<instanceId>([^<]+)</instanceId>.*?<currentState>).*?(?=</currentState>)"
    return status, headers, re.sub(pattern, replace_state, body.decode()).encode()
