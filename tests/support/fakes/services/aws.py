"""Provide in-memory fakes of EC2, CloudFormation and Secrets Manager for unit tests."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from etcd_resize.aws.queries import list_stack_history
from etcd_resize.errors import Forbidden, NoCapacity, Refused, UnusableSource
from etcd_resize.model.aws.instances import TERMINATED, Ec2Status, ImageDescription, InstanceSize
from etcd_resize.model.aws.stack_description import StackDescription
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize.model.events import HistoryEntry
from etcd_resize.model.identity import DesiredMember
from etcd_resize.model.plan import Clock
from etcd_resize.model.recovery.deleted_stacks import DeletedStack
from tests.support.fakes.builders import events
from tests.support.fakes.hooks import do_nothing
from tests.support.fakes.services.stack_history import FakeStackHistory


@dataclass
class FakeInstances:
    """A fake of EC2. If ``broken`` is set, calls fail with that error message."""

    protected: set[str] = field(default_factory=set)
    terminated: set[str] = field(default_factory=set)
    """The instances that CloudFormation has terminated."""
    foreign_instances: set[str] = field(default_factory=set)
    """The instances that this stack did not create."""
    nested: set[str] = field(default_factory=set)
    """The IDs of the nested stacks that have created the instances."""
    root_devices: dict[str, str] = field(default_factory=dict)
    """The root device name by image, for the images that do not use ``/dev/xvda``."""
    image_size: int = 8
    image_names: dict[str, str] = field(default_factory=dict)
    """The names of some images. An image is for x86_64 if its name has ``amd64``, and otherwise for arm64."""
    owner: str = ""
    """The account that owns the images."""
    stopped: set[str] = field(default_factory=set)
    launch_times: dict[str, float] = field(default_factory=dict)
    """The time of the last start, for the instances that were started again."""
    scheduled_stops: dict[str, str] = field(default_factory=dict)
    """The time at which AWS will stop an instance, for the instances with such an announcement."""
    power_actions: list[str] = field(default_factory=list)
    """The starts and restarts that the function has requested."""
    zone: str = "us-east-1b"
    """The availability zone that the status of an instance has, unless ``zones`` names one."""
    zones: dict[str, str] = field(default_factory=dict)
    """The availability zones of the instances that a test has placed."""
    sizes: dict[str, InstanceSize] = field(default_factory=dict)
    """The types and the volumes of the instances that a stack has launched."""
    failed_zones: frozenset[str] = frozenset()
    has_capacity: bool = True
    broken: str = ""
    after_reboot: Callable[[str], None] = do_nothing

    def raise_if_broken(self) -> None:
        if self.broken:
            raise Refused(self.broken, remedy="")

    def describe_image(self, image: str) -> ImageDescription:
        self.raise_if_broken()
        name, root_device = self.image_names.get(image, ""), self.root_devices.get(image, "/dev/xvda")
        architecture = "x86_64" if "amd64" in name else "arm64"
        return ImageDescription(root_device, architecture, self.owner, self.image_size, name)

    def verify_member_instance(self, member: DesiredMember, stack_id: str) -> None:
        self.raise_if_broken()
        if member.instance in self.foreign_instances:
            raise UnusableSource(
                f"{member.identity.name}: this stack did not create that instance", remedy=""
            )

    def find_stack_ids_of_member_instances(self, provider: str) -> set[str]:
        self.raise_if_broken()
        assert provider == events.FUNCTION_ARN
        return self.nested

    def protect(self, instance: str) -> None:
        self.raise_if_broken()
        self.protected.add(instance)

    def unprotect(self, instance: str, *, presume_protected: bool = True) -> None:
        self.raise_if_broken()
        self.protected.discard(instance)

    def is_protected(self, instance: str) -> bool | None:
        return None if self.broken else instance in self.protected

    def is_fully_protected(self, instance: str) -> bool:
        self.raise_if_broken()
        return instance in self.protected

    def read_console_line(self, instance: str) -> str:
        return f"{instance} has not booted"

    def get_state_and_scheduled_stop(self, instance: str) -> Ec2Status:
        self.raise_if_broken()
        state = (
            TERMINATED
            if instance in self.terminated
            else "stopped"
            if instance in self.stopped
            else "running"
        )
        return Ec2Status(state, self.scheduled_stops.get(instance, ""), self.zones.get(instance, self.zone))

    def read_launch_time(self, instance: str) -> float:
        self.raise_if_broken()
        return self.launch_times.get(instance, 0.0)

    def list_scheduled_stops(self, instances: list[str]) -> dict[str, str]:
        self.raise_if_broken()
        return {instance: date for instance, date in self.scheduled_stops.items() if instance in instances}

    def list_zones(self, instances: list[str]) -> dict[str, str]:
        self.raise_if_broken()
        return {instance: zone for instance, zone in self.zones.items() if instance in instances}

    def list_sizes(self, instances: list[str]) -> dict[str, InstanceSize]:
        self.raise_if_broken()
        existing = {
            instance: size for instance, size in self.sizes.items() if instance not in self.terminated
        }
        return {instance: existing.get(instance, InstanceSize()) for instance in instances}

    def list_failed_zones(self) -> frozenset[str]:
        self.raise_if_broken()
        return self.failed_zones

    def start(self, instance: str) -> None:
        assert self.get_state_and_scheduled_stop(instance).state == "stopped", f"{instance} was started"
        self.power_actions.append(f"start {instance}")
        if not self.has_capacity:
            raise NoCapacity(f"cannot start {instance}: InsufficientInstanceCapacity", remedy="")

    def force_stop(self, instance: str) -> None:
        self.raise_if_broken()
        self.power_actions.append(f"stop {instance}")
        self.stopped.add(instance)

    def reboot(self, instance: str) -> None:
        assert self.get_state_and_scheduled_stop(instance).state == "running", f"{instance} was restarted"
        self.power_actions.append(f"restart {instance}")
        self.after_reboot(instance)


@dataclass
class FakeImages:
    """A fake of the image lookup. ``current`` is the image for new members.

    ``dates`` holds the creation time of each image, or None if its owner has withdrawn it. If ``broken`` is set,
    looking up the newest image fails with that error message.
    """

    current: str = "ami-0123456789abcdef0"
    dates: dict[str, float | None] = field(default_factory=dict)
    broken: str = ""

    def get_newest_image_id(self, stack: str, *, bypass_cache: bool = False) -> str:
        assert stack == "etcd", bypass_cache
        if self.broken:
            raise Refused(self.broken, remedy="")
        return self.current

    def get_creation_time(self, image: str) -> float | None:
        return self.dates.get(image, 1.0)


@dataclass
class FakeStacks:
    """A fake of CloudFormation's API. If ``broken`` is set, updates fail with that error message."""

    stack: StackDescription = field(
        default_factory=lambda: StackDescription(
            StackStatus.UPDATE_COMPLETE,
            "arn:aws:iam::000000000000:role/deployer",
            parameters={"AutomaticReplacement": ""},
        )
    )
    nested: dict[str, StackDescription] = field(default_factory=dict)
    """The nested stacks, by ID."""
    failed: list[Mapping[str, str]] = field(default_factory=list)
    """The parameters of earlier stacks with this name whose creation failed."""
    deleted: list[DeletedStack] = field(default_factory=list)
    """The deleted stacks with this name that had run, newest first."""
    updates: list[dict[str, str]] = field(default_factory=list)
    broken: str = ""
    history: FakeStackHistory = field(default_factory=FakeStackHistory)

    def begin_turn(self, event: Mapping[str, Any], clock: Clock) -> dict[str, Any]:
        """Begin to wait for an event under the current status, and return it with a presigned response URL."""
        return self.history.begin_turn(event, self.stack.status, clock)

    def list_history(self, stack_id: str, since: float) -> list[HistoryEntry]:
        if stack_id != events.STACK_ID:
            raise Forbidden(f"cannot list the events of the stack {stack_id}: AccessDenied", remedy="")
        return list_stack_history(self.history, stack_id, since)

    def describe(self, name: str) -> StackDescription:
        if name in self.nested:
            return self.nested[name]
        if name not in {"etcd", events.STACK_ID}:
            raise Forbidden(f"cannot look up the stack {name}: AccessDenied", remedy="")
        return self.stack

    def is_being_deleted(self, stack_id: str) -> bool:
        stack = self.stack if stack_id == events.STACK_ID else self.nested.get(stack_id)
        return bool(stack and stack.status == StackStatus.DELETE_IN_PROGRESS)

    def find_member_stack(self, parent_id: str, number: int) -> StackDescription | None:
        return next((stack for name, stack in self.nested.items() if f"-Member{number}-" in name), None)

    def list_parameters_of_failed_stacks(self, name: str) -> list[Mapping[str, str]]:
        return self.failed if name == "etcd" else []

    def list_deleted_stacks(self, name: str, limit: int | None = None) -> list[DeletedStack]:
        return self.deleted[:limit] if name == "etcd" else []

    def update_parameters(self, name: str, changed: Mapping[str, str], token: str) -> None:
        assert name == "etcd"
        assert re.fullmatch("[a-zA-Z0-9][-a-zA-Z0-9]{0,127}", token)
        assert not self.stack.status.endswith("_IN_PROGRESS"), "updated while it is in progress"
        assert all(self.stack.parameters[key] != value for key, value in changed.items()), "no updates"
        if self.broken:
            raise Refused(self.broken, remedy="")
        self.updates.append(dict(changed))
        self.stack = replace(self.stack, parameters={**self.stack.parameters, **changed})


@dataclass
class FakeSecrets:
    """A fake of Secrets Manager. ``texts`` holds the secrets by name."""

    texts: dict[str, str] = field(default_factory=dict)
    denials: int = 0
    """How many calls are denied before the permission takes effect."""

    def read_password(self, reference: str) -> str:
        if self.denials:
            self.denials -= 1
            raise Forbidden(f"cannot read the secret {reference}: AccessDeniedException", remedy="")
        if reference not in self.texts:
            raise Refused(f"cannot read the secret {reference}: ResourceNotFoundException", remedy="")
        return self.texts[reference]
