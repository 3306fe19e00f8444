"""EC2, CloudFormation and Secrets Manager in memory. For unit tests."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from etcd_resize.aws import Forbidden
from etcd_resize.errors import Refused
from etcd_resize.model.membership import DesiredMember
from etcd_resize.model.records import Deployed
from etcd_resize.model.specs import TERMINATED, Condition, Image
from tests.support import events


@dataclass
class FakeInstances:
    """EC2. If ``broken`` is set, EC2 answers with this error message."""

    protected: set[str] = field(default_factory=set)
    terminated: set[str] = field(default_factory=set)
    """The instances that CloudFormation has terminated."""
    strangers: set[str] = field(default_factory=set)
    """The instances that this stack did not create."""
    nested: set[str] = field(default_factory=set)
    """The IDs of the nested stacks that have created the instances."""
    root_devices: dict[str, str] = field(default_factory=dict)
    """The names of root devices, by image, if they are not ``/dev/xvda``."""
    image_size: int = 8
    owner: str = ""
    """The account that owns the images."""
    stopped: set[str] = field(default_factory=set)
    ends: dict[str, str] = field(default_factory=dict)
    """When AWS will stop an instance, if it has announced that."""
    power_actions: list[str] = field(default_factory=list)
    """The starts and restarts that the function has asked for."""
    broken: str = ""

    def check(self) -> None:
        if self.broken:
            raise Refused(self.broken, remedy="")

    def image(self, image: str) -> Image:
        self.check()
        return Image(self.root_devices.get(image, "/dev/xvda"), "arm64", self.owner, self.image_size)

    def confirm(self, listed: DesiredMember, stack_id: str) -> None:
        self.check()
        if listed.instance in self.strangers:
            raise Refused(f"{listed.identity.name}: this stack did not create that instance", remedy="")

    def stacks(self, provider: str) -> set[str]:
        self.check()
        assert provider == events.FUNCTION
        return self.nested

    def protect(self, instance: str) -> None:
        self.check()
        self.protected.add(instance)

    def unprotect(self, instance: str) -> None:
        self.check()
        self.protected.discard(instance)

    def is_protected(self, instance: str) -> bool:
        return instance in self.protected

    def last_line(self, instance: str) -> str:
        return f"{instance} login:"

    def condition(self, instance: str) -> Condition:
        self.check()
        state = (
            TERMINATED
            if instance in self.terminated
            else "stopped"
            if instance in self.stopped
            else "running"
        )
        return Condition(state, self.ends.get(instance, ""))

    def start(self, instance: str) -> None:
        assert self.condition(instance).state == "stopped", f"{instance} was started"
        self.power_actions.append(f"start {instance}")

    def reboot(self, instance: str) -> None:
        assert self.condition(instance).state == "running", f"{instance} was restarted"
        self.power_actions.append(f"restart {instance}")


@dataclass
class FakeImages:
    """The ``current`` image for new members, and the dates of images: None if the owner has withdrawn one.

    If ``broken`` is set, AWS answers with this error message when it is asked for the newest image.
    """

    current: str = "ami-0123456789abcdef0"
    dates: dict[str, float | None] = field(default_factory=dict)
    broken: str = ""

    def newest(self, stack: str, *, afresh: bool = False) -> str:
        assert stack == "etcd", afresh
        if self.broken:
            raise Refused(self.broken, remedy="")
        return self.current

    def created(self, image: str) -> float | None:
        return self.dates.get(image, 1.0)


@dataclass
class FakeStacks:
    """CloudFormation. If ``broken`` is set, it refuses updates with this error message."""

    stack: Deployed = field(
        default_factory=lambda: Deployed(
            "UPDATE_COMPLETE",
            "arn:aws:iam::000000000000:role/deployer",
            parameters={"AutomaticReplacement": ""},
        )
    )
    nested: dict[str, Deployed] = field(default_factory=dict)
    """The nested stacks, by ID."""
    failed: list[Mapping[str, str]] = field(default_factory=list)
    """The parameters of earlier stacks of this name, whose creation failed."""
    updates: list[dict[str, str]] = field(default_factory=list)
    broken: str = ""

    def deployed(self, name: str) -> Deployed:
        if name in self.nested:
            return self.nested[name]
        if name not in {"etcd", events.STACK}:
            raise Refused(f"cannot look up the stack {name}: AccessDenied", remedy="")
        return self.stack

    def failed_creations(self, name: str) -> list[Mapping[str, str]]:
        return self.failed if name == "etcd" else []

    def update(self, name: str, changed: Mapping[str, str], token: str) -> None:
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
    """Secrets Manager. ``texts`` has the secrets by name."""

    texts: dict[str, str] = field(default_factory=dict)
    denials: int = 0
    """How many calls come before the permission takes effect."""

    def secret(self, where: str) -> str:
        if self.denials:
            self.denials -= 1
            raise Forbidden(f"cannot read the secret {where}: AccessDeniedException", remedy="")
        if where not in self.texts:
            raise Refused(f"cannot read the secret {where}: ResourceNotFoundException", remedy="")
        return self.texts[where]
