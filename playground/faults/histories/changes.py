"""Define the changes that a user makes in a stack update.

A history is generated before it runs, and an update can roll back. A change is therefore relative to the stack's
current parameters, so that it is valid after any earlier step.
"""

from __future__ import annotations

import time
from dataclasses import dataclass
from typing import Literal

from playground.faults.histories.parameters import EXAMPLE_KEY, SETTING_VALUES
from playground.faults.histories.replacements import LARGER_VALUES
from playground.faults.world import FaultWorld
from playground.host import tools

MAX_CLUSTER_SIZE = 5
COMPANION_VALUES = {
    "AutoCompactionMode": {"AutoCompactionRetention": "0"},
    "AutoCompactionRetention": {"AutoCompactionMode": "periodic"},
}
"""The values of other parameters with which both values of a setting are valid."""

DomainKind = Literal["default", "renamed", "own zone", "mistyped", "off"]


@dataclass(frozen=True)
class Resize:
    """A change of ClusterSize by ``difference``, or in the other direction if the size is already at its limit."""

    difference: int
    parameter_names = ("ClusterSize",)

    def __str__(self) -> str:
        return f"{'grow' if self.difference > 0 else 'shrink'} by {abs(self.difference)}"

    def compute_size(self, size: int) -> int:
        """Return the size that a cluster of ``size`` members has after this change."""
        limited = min(max(size + self.difference, 1), MAX_CLUSTER_SIZE)
        return limited if limited != size else size - self.difference

    def build_parameters(self, world: FaultWorld) -> dict[str, str]:
        """Return the stack parameters that make this change."""
        return {"ClusterSize": str(self.compute_size(world.size))}


@dataclass(frozen=True)
class Replace:
    """A replacement of the member with this number, or of all members if ``number`` is None."""

    number: int | None = None

    @property
    def parameter_names(self) -> tuple[str, ...]:
        """Return the parameters that this change sets, if the cluster has a member with its number."""
        return (f"Replace{self.number}" if self.number else "Members",)

    def __str__(self) -> str:
        return f"replace member {self.number}" if self.number else "replace all members"

    def build_parameters(self, world: FaultWorld) -> dict[str, str]:
        """Return the stack parameters that make this change. A number above the size means the last member."""
        if self.number:
            return world.build_replacement_parameters(min(self.number, world.size))
        return {"Members": "green" if world.get_parameter("Members") == "blue" else "blue"}


@dataclass(frozen=True)
class RequestReplacement:
    """A replacement of the first member, as ``etcd-resize replace`` and the automatic healing request it."""

    parameter_names = ("AutomaticReplacement",)

    def __str__(self) -> str:
        return "request the replacement of member 1"

    def build_parameters(self, _: FaultWorld) -> dict[str, str]:
        """Return the stack parameters that make this change. The number must be higher than all earlier ones."""
        return {"AutomaticReplacement": f"{int(time.time()) % 10**8 + 1}-1"}


@dataclass(frozen=True)
class SwapSubnets:
    """A swap of the first two subnets, which replaces their members without a change of the settings or the markers."""

    parameter_names = ("SubnetIds",)

    def __str__(self) -> str:
        return "swap two subnets"

    def build_parameters(self, world: FaultWorld) -> dict[str, str]:
        """Return the stack parameters that make this change."""
        first, second, *others = world.get_parameter("SubnetIds").split(",")
        return {"SubnetIds": ",".join((second, first, *others))}


@dataclass(frozen=True)
class Upgrade:
    """An upgrade to the next minor version of etcd. A cluster of the newest version only has its members replaced."""

    parameter_names = ("EtcdVersion", "Members")

    def __str__(self) -> str:
        return "upgrade etcd"

    def build_parameters(self, world: FaultWorld) -> dict[str, str]:
        """Return the stack parameters that make this change."""
        versions = tools.SUPPORTED_ETCD_VERSIONS
        current = versions.index(world.playground.get_outputs(world.stack)["EtcdVersion"])
        version = world.playground.format_etcd_version_parameter(
            versions[min(current + 1, len(versions) - 1)]
        )
        return {"EtcdVersion": version, **Replace().build_parameters(world)}


@dataclass(frozen=True)
class Enlarge:
    """A larger value for the members, which names none of them. A stack that has this value only gets a new timeout."""

    name: str

    @property
    def parameter_names(self) -> tuple[str, ...]:
        """Return the parameters that this change sets, unless the stack has the value already."""
        return (self.name,)

    def __str__(self) -> str:
        return f"raise {self.name}"

    def build_parameters(self, world: FaultWorld) -> dict[str, str]:
        """Return the stack parameters that make this change."""
        if world.get_parameter(self.name) == LARGER_VALUES[self.name]:
            return SwitchSetting("TimeoutSeconds").build_parameters(world)
        return {self.name: LARGER_VALUES[self.name]}


@dataclass(frozen=True)
class SetDomain:
    """A change of Domain and HostedZoneId. A mistyped domain lies outside the user's own hosted zone."""

    kind: DomainKind
    parameter_names = ("Domain", "HostedZoneId")

    def __str__(self) -> str:
        return f"set the domain to {self.kind!r}"

    def build_parameters(self, world: FaultWorld) -> dict[str, str]:
        """Return the stack parameters that make this change. A stack that has this domain already gets another."""
        parameters = _build_domain_parameters(world, self.kind)
        if parameters["Domain"] == world.get_parameter("Domain"):
            return _build_domain_parameters(world, "renamed" if self.kind == "default" else "default")
        return parameters


def _build_domain_parameters(world: FaultWorld, kind: DomainKind) -> dict[str, str]:
    if kind in {"own zone", "mistyped"}:
        return world.build_own_zone_parameters(is_mistyped=kind == "mistyped")
    domains = {"default": "", "renamed": f"{world.stack}-renamed.internal", "off": "off"}
    return {"Domain": domains[kind], "HostedZoneId": ""}


@dataclass(frozen=True)
class SwitchSetting:
    """A change of a parameter that names no member. It can still replace the members, or be refused for that reason."""

    name: str

    @property
    def parameter_names(self) -> tuple[str, ...]:
        """Return the parameters that this change sets."""
        return (self.name, *COMPANION_VALUES.get(self.name, ()))

    def __str__(self) -> str:
        return f"change {self.name}"

    def build_parameters(self, world: FaultWorld) -> dict[str, str]:
        """Return the stack parameters that make this change."""
        first, second = SETTING_VALUES[self.name]
        value = second if world.get_parameter(self.name) == first else first
        if value == EXAMPLE_KEY:
            value = world.playground.client("kms").create_key()["KeyMetadata"]["Arn"]
        return {self.name: value, **COMPANION_VALUES.get(self.name, {})}


Change = Resize | Replace | RequestReplacement | SwapSubnets | Upgrade | Enlarge | SetDomain | SwitchSetting
