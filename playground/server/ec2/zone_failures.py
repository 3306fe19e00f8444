"""Simulate the failure of an availability zone, as the control files `no-capacity` and `zone-outage` describe it.

The error codes are those in https://docs.aws.amazon.com/AWSEC2/latest/APIReference/errors-overview.html. AWS does not
document how EC2 behaves during an outage, so a test can choose between calls that hang and calls that fail.
"""

from __future__ import annotations

import contextvars
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from playground.machines.machines import MachineManager
from playground.server import limits

POLL_INTERVAL_SECONDS = 0.2
"""How often the file `zone-outage` is compared with the state of the machines."""
OUTAGE_OPTIONS = frozenset({"fail", "unannounced"})


@dataclass(frozen=True)
class Placement:
    """The properties of an instance by which a line of a control file can select it."""

    zone: str
    instance_type: str = ""
    name: str = ""
    """The instance's Name tag, such as `etcd-2`."""

    def matches(self, words: set[str]) -> bool:
        """Return whether the words name this instance's zone, and otherwise only its cluster or its type."""
        return self.zone in words and words <= {self.zone, self.instance_type, self.name.rpartition("-")[0]}


@dataclass(frozen=True)
class Outage:
    """The way in which EC2 behaves during the outage of a zone."""

    calls_fail: bool
    """Whether requests to stop, reboot or terminate an instance fail. Otherwise, they wait for the outage to end."""
    is_announced: bool
    """Whether DescribeAvailabilityZones reports the zone as impaired."""


class ZoneFailures:
    """The failed zones of a playground. The machines of a zone are unreachable while it has an outage."""

    def __init__(self, machines: MachineManager, control_dir: Path) -> None:
        self._machines, self._control_dir = machines, control_dir
        self._lock = threading.Lock()
        self._placements: dict[str, Placement] = {}
        """The placement of every instance that has been launched, by instance ID."""
        self._unreachable: set[str] = set()
        self._deferred: dict[str, Callable[[], object]] = {}
        """The stop or termination that EC2 completes after the outage, by instance ID."""
        threading.Thread(target=self._reconcile_forever, daemon=True, name="zone-failures").start()

    def register_instance(self, instance: str, placement: Placement) -> None:
        """Remember where a new instance runs."""
        with self._lock:
            self._placements[instance] = placement

    def get_placement(self, instance: str) -> Placement:
        """Return the placement of an instance. An instance without a machine is in no zone that can fail."""
        return self._placements.get(instance, Placement(""))

    def lacks_capacity(self, placement: Placement) -> bool:
        """Return whether EC2 has no capacity to launch or start an instance with this placement."""
        return any(map(placement.matches, self._read_lines("no-capacity")))

    def find_outage(self, placement: Placement) -> Outage | None:
        """Return the outage that affects an instance with this placement, or None."""
        for words in self._read_lines("zone-outage"):
            if placement.matches(words - OUTAGE_OPTIONS):
                return Outage(calls_fail="fail" in words, is_announced="unannounced" not in words)
        return None

    def defer_until_outage_ends(self, instance: str, complete: Callable[[], object]) -> None:
        """Call `complete` when the instance's zone works again, in the account and region of the current request."""
        context = contextvars.copy_context()
        with self._lock:
            self._deferred[instance] = lambda: context.run(complete)

    def _read_lines(self, file_name: str) -> list[set[str]]:
        return [{*line.split()} for line in limits.read_control_lines(self._control_dir, file_name)]

    def _reconcile_forever(self) -> None:
        while True:
            time.sleep(POLL_INTERVAL_SECONDS)
            if self._unreachable or self._deferred or self._read_lines("zone-outage"):
                self._reconcile_machines()

    def _reconcile_machines(self) -> None:
        """Cut off the machines in failed zones. Reconnect all others, and complete their deferred operations."""
        with self._lock:
            placements = dict(self._placements)
        for instance, placement in placements.items():
            if self.find_outage(placement):
                if instance not in self._unreachable:
                    self._machines.set_reachable(instance, reachable=False)
                    self._unreachable.add(instance)
                continue
            if instance in self._unreachable:
                self._machines.set_reachable(instance, reachable=True)
                self._unreachable.remove(instance)
            with self._lock:
                complete = self._deferred.pop(instance, None)
            if complete:
                complete()
