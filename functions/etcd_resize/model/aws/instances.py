"""Model what EC2 reports about the instance of a member, and about its image."""

from __future__ import annotations

from dataclasses import dataclass

PROVIDER_TAG = "etcd-resize:provider"
"""The tag that an instance must have before the stack's functions are permitted to change it."""
TERMINATED = "terminated"
"""The EC2 state of an instance that no longer exists."""
INSUFFICIENT_CAPACITY_CODE = "InsufficientInstanceCapacity"
"""EC2's error code if a zone has no room for another instance of a type."""
FAILED_ZONE_STATES = frozenset({"impaired", "unavailable"})
"""The states with which EC2 announces that an availability zone has failed."""


@dataclass(frozen=True)
class Ec2Status:
    """The status that EC2 reports for an instance."""

    state: str
    """The name of the EC2 instance state, such as ``running``."""
    scheduled_stop_date: str = ""
    """The date on which AWS will stop the instance, or empty if no stop is scheduled."""
    zone: str = ""
    """The name of the instance's availability zone, or empty if EC2 no longer knows the instance."""
    is_shutting_down: bool = False
    """Whether the state ``terminated`` is not reached yet. In a zone that has failed, the instance may still run."""


@dataclass(frozen=True)
class InstanceSize:
    """The type and the root volume that an instance has now. Both are empty if the instance is terminated."""

    instance_type: str = ""
    volume_gib: int = 0


@dataclass(frozen=True)
class ImageDescription:
    """EC2's description of a machine image."""

    root_device: str
    """The name of the root device, such as ``/dev/xvda``."""
    architecture: str
    """The CPU architecture."""
    owner: str = ""
    """The AWS account that owns the image."""
    size: int = 0
    """The minimum size of the root volume in GiB, or 0 if EC2 does not report it."""
    name: str = ""
    """The name that its owner has given the image, such as ``debian-13-arm64-20250814-2204``."""


@dataclass(frozen=True)
class MemberInstance:
    """The EC2 instance of a member."""

    member: str
    """The name of the member."""
    address: str
    id: str
    state: str
    """The EC2 state name. It is also ``terminated`` if EC2 no longer knows the instance."""
    seconds_since_restart: float = float("inf")
    """The time since the instance was stopped and started again, or infinity if that never happened."""
    has_provider_tag: bool = True
    """Whether the instance has the tag that permits the Lambda functions to modify it."""
    zone: str = ""
    """The name of the availability zone, or empty if EC2 no longer knows the instance."""
    launched_at: float = 0.0
    """The time of the last launch or start, in seconds since the epoch."""
    state_reason: str = ""
    """EC2's code for the last change of the state, such as ``Server.InsufficientInstanceCapacity``."""
    state_changed_at: float | None = None
    """The time at which a stop or a termination was requested, in seconds since the epoch, or None if it is unknown."""
    is_own: bool = True
    """Whether the stack's records name the instance, or one of its member stacks has created it. No other instance may
    be changed."""
    instance_type: str = ""
    """The current EC2 instance type, or empty if it is unknown."""
    created_at: float = 0.0
    """The time of the first launch, in seconds since the epoch, or 0 if it is unknown."""

    def loses_changed_type(self, launch_type: str, new_type: str) -> bool:
        """Return whether the type was changed since the launch, and a replacement with ``new_type`` would undo that."""
        is_known = all((self.instance_type, launch_type, new_type))
        return is_known and self.instance_type not in {launch_type, new_type}

    def describe_undone_start(self) -> str:
        """Say that the instance is stopped again after a start, and give EC2's reason."""
        return f"{self.label} is stopped again after its start: {self.state_reason or 'EC2 gives no reason'}"

    @property
    def label(self) -> str:
        """Return the member name and the instance ID, as messages show them."""
        return f"{self.member} ({self.id})"

    @property
    def is_stopped(self) -> bool:
        """Return whether the instance has stopped, or is stopping."""
        return self.state in {"stopping", "stopped"}

    @property
    def is_terminated(self) -> bool:
        """Return whether the instance is terminated, or is being terminated."""
        return self.state in {"shutting-down", TERMINATED}
