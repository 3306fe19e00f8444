"""Check which members an update replaces, without the product's rule.

The checks compare the parameters that each instance was launched with. They know only the values that the random
histories and the state machine on the fakes draw.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass

LARGER_VALUES = {
    "InstanceType": "t4g.medium",
    "MaxRequestBytes": "2097152",
    "QuotaBackendBytes": "2415919104",
    "VolumeSize": "30",
}
"""A value above the default for each parameter that makes the members larger."""
MEMBER_PARAMETERS = (
    *LARGER_VALUES,
    *("AutoCompactionMode", "AutoCompactionRetention", "BaseUserData", "ClientCertAuth", "Dialect"),
    *("ElectionMilliseconds", "EtcdOptions", "EtcdVersion", "HeartbeatMilliseconds"),
    "PrometheusSecurityGroupId",
)
"""The parameters that only a new instance can get, apart from ``ImageId``."""
OPTIONAL_PARAMETERS = ("EtcdVersion", "PrometheusSecurityGroupId")
"""The parameters whose empty value asks for no change."""
INSTANCE_TYPES = ("t4g.small", "t4g.medium", "t4g.large", "t4g.xlarge")
REFUSAL_TEXT = "must name the members"


@dataclass(frozen=True)
class StackState:
    """The parameters of a stack at rest, and the instances of its members in their order."""

    parameters: Mapping[str, str]
    instances: Sequence[str]


class ReplacementLedger:
    """The parameters that each instance of a stack was launched with."""

    def __init__(self) -> None:
        self._launch_parameters: dict[str, dict[str, str]] = {}
        self._requests: set[str] = set()
        """The sequence numbers of ``AutomaticReplacement`` in all earlier updates, including failed ones."""

    def record_stack(self, stack: StackState, versions: Mapping[str, str] | None = None) -> None:
        """Record the new instances. ``versions`` has their etcd, which an empty ``EtcdVersion`` does not tell."""
        for instance in stack.instances:
            version = {"EtcdVersion": versions[instance]} if versions and instance in versions else {}
            self._launch_parameters.setdefault(instance, {**stack.parameters, **version})

    def record_attempt(self, parameters: Mapping[str, str]) -> None:
        """Record the parameters of an update that has ended in any way."""
        self._requests.add(_get_request_number(parameters))

    def find_violations(
        self, old: StackState, new: StackState, absent: Collection[int] = ()
    ) -> Iterator[str]:
        """Yield what a successful update has done wrong. The members in ``absent`` did not vote before it."""
        pairs = enumerate(zip(old.instances, new.instances, strict=False), 1)
        replaced = {number for number, (before, after) in pairs if before != after}
        named = _list_named_members(old, new.parameters)
        moved = _list_moved_members(old, new.parameters)
        lacking = self._list_lacking_members(old, new.parameters)

        # The stack ignores a repeated request if it has already stored the number.
        may_be_ignored = _get_request_number(new.parameters) in self._requests - {
            _get_request_number(old.parameters)
        }
        allowed = named | moved
        if may_be_ignored or not named:
            allowed |= lacking | (set(absent) if _list_changes(old.parameters, new.parameters) else set())

        for number in sorted(replaced - allowed):
            yield f"member {number} was replaced without a reason"
        if named:
            return

        for number in sorted(lacking - replaced):
            yield f"member {number} lacks a value that the update has changed"
        for number in sorted((lacking & replaced) - moved - set(absent)):
            if losses := self._list_losses(old.instances[number - 1], new.parameters):
                yield f"member {number} was not named, but has lost its {', '.join(losses)}"

    def must_name_members(self, old: StackState, parameters: Mapping[str, str]) -> bool:
        """Return whether an update names no member, although one would lose a value or may have no name."""
        if _list_named_members(old, parameters):
            return False

        for number in self._list_lacking_members(old, parameters):
            instance = old.instances[number - 1]
            has_name = self._launch_parameters[instance]["Domain"] == parameters["Domain"] != "off"
            if not has_name or self._list_losses(instance, parameters):
                return True
        return False

    def _list_lacking_members(self, old: StackState, parameters: Mapping[str, str]) -> set[int]:
        """Return the numbers of the staying members that lack a value which the update changes."""
        changed = _list_changes(old.parameters, parameters)
        return {
            number
            for number in _list_staying_members(old, parameters)
            if any(
                _get_value(self._launch_parameters[old.instances[number - 1]], name)
                != _get_value(parameters, name)
                for name in changed
            )
        }

    def _list_losses(self, instance: str, parameters: Mapping[str, str]) -> list[str]:
        """Return the parameters for which the successor of an instance gets another value that is not larger."""
        launched = self._launch_parameters[instance]
        return [
            name
            for name in _list_changes(launched, parameters)
            if not _is_larger(name, launched[name], parameters[name])
        ]


def _get_value(parameters: Mapping[str, str], name: str) -> str:
    return parameters[name] or ("1h" if name == "AutoCompactionRetention" else "")


def _list_changes(old: Mapping[str, str], new: Mapping[str, str]) -> list[str]:
    return [
        name
        for name in MEMBER_PARAMETERS
        if _get_value(old, name) != _get_value(new, name) and (new[name] or name not in OPTIONAL_PARAMETERS)
    ]


def _is_larger(name: str, old: str, new: str) -> bool:
    if name == "InstanceType":
        return INSTANCE_TYPES.index(new) > INSTANCE_TYPES.index(old)
    if name in LARGER_VALUES or name == "EtcdVersion":
        return _parse_numbers(new) > _parse_numbers(old)
    return name == "PrometheusSecurityGroupId"


def _parse_numbers(value: str) -> list[int]:
    return [int(number) for number in re.findall(r"\d+", value.partition("#")[0])]


def _get_request_number(parameters: Mapping[str, str]) -> str:
    return parameters["AutomaticReplacement"].partition("-")[0]


def _list_staying_members(old: StackState, parameters: Mapping[str, str]) -> range:
    return range(1, min(len(old.instances), int(parameters["ClusterSize"])) + 1)


def _list_named_members(old: StackState, parameters: Mapping[str, str]) -> set[int]:
    """Return the numbers of the staying members whose replacement an update requests."""
    changed = {name for name, value in parameters.items() if value != old.parameters[name]}
    requested = []
    if "AutomaticReplacement" in changed:
        requested = parameters["AutomaticReplacement"].partition("-")[2].split(",")

    return {
        number
        for number in _list_staying_members(old, parameters)
        if changed & {"Members", f"Replace{number}"} or {"all", str(number)} & {*requested}
    }


def _list_moved_members(old: StackState, parameters: Mapping[str, str]) -> set[int]:
    """Return the numbers of the staying members that an update puts into another subnet."""
    before, after = old.parameters["SubnetIds"].split(","), parameters["SubnetIds"].split(",")
    return {
        number
        for number in _list_staying_members(old, parameters)
        if before[(number - 1) % len(before)] != after[(number - 1) % len(after)]
    }
