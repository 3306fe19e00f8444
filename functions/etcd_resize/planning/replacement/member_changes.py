"""Decide which members an update replaces because it changes their parameters, although it does not name them.

An update that makes the members larger, or their etcd newer, replaces each member that lacks the new value. Any other
change of a member's parameter must name the members. The provider function and the command's preview share this rule.

The values of a member are its launch settings, by property name.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from etcd_resize.errors import REPLACE_ALL_COMMAND, Problem
from etcd_resize.etcd import releases
from etcd_resize.etcd.tuning import estimate_usable_memory_bytes
from etcd_resize.model.aws.instances import InstanceSize
from etcd_resize.model.etcd_options import ETCD_DEFAULTS, LAUNCH_SETTING_DEFAULTS
from etcd_resize.model.formats.text import format_name
from etcd_resize.model.formats.versions import parse_minor_version, parse_version
from etcd_resize.model.identity import DesiredMember
from etcd_resize.model.records import State
from etcd_resize.model.specs import ADVERTISED_NAME
from etcd_resize.planning.new_members import get_instance_type_architecture

ETCD = "EtcdVersion"
"""The name under which the rule compares a member's etcd, even if ``EtcdRelease`` or ``EtcdImage`` selects it."""
COMPARED_PROPERTIES = (
    *("InstanceType", "VolumeSize", "Dialect", "BaseUserData"),
    *(ETCD_DEFAULTS | LAUNCH_SETTING_DEFAULTS),
)
"""The members' other properties. ``ImageId`` is not one, because its value changes with each newer image."""

_VERSIONS_BY_CHECKSUM = {
    **{
        checksum: version
        for version, checksums in releases.ARCHIVE_CHECKSUMS.items()
        for checksum in checksums.values()
    },
    **{digest: version for version, digest in releases.IMAGE_DIGESTS.items()},
}
_UNKNOWN = "(unknown)"


@dataclass(frozen=True)
class MemberUpdate:
    """The launch settings of new members before and after an update."""

    before: Mapping[str, str]
    after: Mapping[str, str]
    version: str
    """The etcd release that a new member gets, or empty if only its instance knows that."""
    image_gib: int = 0
    """The size of the image. No volume is smaller."""
    are_names_unresolvable: bool = False

    @property
    def new_values(self) -> dict[str, str]:
        """Return the values that a new member gets."""
        volume_gib = max(int(self.after["VolumeSize"]), self.image_gib)
        return {**self.after, "VolumeSize": str(volume_gib), ETCD: self.version or releases.DISTRIBUTION}


@dataclass(frozen=True)
class RunningMember:
    """A member that the stack has before and after an update."""

    number: int
    name: str
    instance: str
    launch_settings: Mapping[str, str]
    is_stranded: bool = False
    """Whether a rollback could not remove this instance, so that the template has another one in its place."""
    size: InstanceSize | None = None
    """What EC2 reports now, or None if that is unknown."""
    version: str = ""
    """The version that its etcd reports now, or empty if it does not answer."""
    may_have_diverged: bool = False

    @property
    def values(self) -> dict[str, str]:
        """Return the values that the member runs with. Its type and its volume may have been changed by hand."""
        values = {**ETCD_DEFAULTS, **self.launch_settings}
        if self.size and self.size.instance_type:
            values |= {"InstanceType": self.size.instance_type, "VolumeSize": str(self.size.volume_gib)}
        return values


@dataclass(frozen=True)
class MemberChanges:
    """What the rule does with an update."""

    changed: tuple[str, ...] = ()
    """The members' properties that the update changes."""
    replaced: tuple[RunningMember, ...] = ()
    """The members that lack a changed value."""
    objections: tuple[str, ...] = ()
    """The reasons why the update must name these members. If there are none, it replaces them."""

    def describe_refusal(self, next_marker: str) -> Problem:
        """Return the refusal for the objections. ``next_marker`` is the assignment that names all members."""
        return Problem(
            "refused",
            f"this change of {', '.join(self.changed)} must name the members that it replaces, because"
            f" {'; '.join(self.objections)}",
            f"if your parameters are out of date, correct them. Otherwise, add {next_marker} to the same update, or"
            f" give the changed parameters to {REPLACE_ALL_COMMAND}",
        )


class _EtcdBuild(NamedTuple):
    version: str
    checksum: str = ""
    """The checksum of an archive or an image that is not known as an official release."""

    def is_same(self, other: _EtcdBuild) -> bool:
        if self.checksum or other.checksum:
            return self.checksum == other.checksum
        return self.version == other.version


def list_staying_members(state: State, size: int, before: Mapping[str, str]) -> list[RunningMember]:
    """Return the stack's members that a cluster of this size keeps, as the stored state describes them.

    A member that is not in the cluster counts as having the settings from ``before`` the update.
    """
    entries = next(iter(state.reconciled_member_lists), ())[:size]
    by_instance = {managed.instance: managed for managed in state.members}
    by_name = {managed.name: managed for managed in state.members}

    members = []
    for number, desired in enumerate(filter(None, map(DesiredMember.parse, entries)), 1):
        if managed := by_instance.get(desired.instance) or by_name.get(desired.name):
            is_stranded = managed.instance != desired.instance
            members.append(
                RunningMember(number, managed.name, managed.instance, managed.launch_settings, is_stranded)
            )
        else:
            members.append(
                RunningMember(number, desired.name, desired.instance, {ETCD: state.version, **before})
            )
    return members


def list_changed_properties(before: Mapping[str, str], after: Mapping[str, str]) -> list[str]:
    """Return the members' properties for which an update asks for another value."""
    # A listener that stays does no harm, and an empty EtcdVersion accepts the official release that the members have.
    is_ignored = {
        "Prometheus": after["Prometheus"] == "off",
        ETCD: not (_identify_etcd(after).version or _identify_etcd(before).checksum),
    }
    return [name for name in _list_different_properties(before, after) if not is_ignored.get(name)]


def plan_member_changes(update: MemberUpdate, members: Sequence[RunningMember]) -> MemberChanges:
    """Return the members that lack a value which an update changes, and why it may not replace them unasked."""
    changed = list_changed_properties(update.before, update.after)
    replaced = []
    names_by_objections = defaultdict[tuple[str, ...], list[str]](list)

    for member in members:
        differences = _list_different_properties(member.values, update.new_values)
        if not any(member.is_stranded or name in differences for name in changed):
            continue

        replaced.append(member)
        if clauses := (*_list_losses(member, update, differences), *_list_risks(member, update)):
            names_by_objections[clauses].append(member.name)

    objections = (
        f"{', '.join(names)} {', and '.join(clauses)}" for clauses, names in names_by_objections.items()
    )
    return MemberChanges(tuple(changed), tuple(replaced), tuple(objections))


def _list_different_properties(old: Mapping[str, str], new: Mapping[str, str]) -> list[str]:
    """Return the members' properties that differ in more than their spelling."""
    names = [name for name in COMPARED_PROPERTIES if _normalize(old, name) != _normalize(new, name)]
    return names if _identify_etcd(old).is_same(_identify_etcd(new)) else [*names, ETCD]


def _list_losses(member: RunningMember, update: MemberUpdate, differences: Sequence[str]) -> Iterator[str]:
    """Yield a clause for each value of a new member that is not known to be the same as this one's, or larger."""
    old, new = member.values, update.new_values

    for name in differences:
        is_larger = _IS_LARGER.get(name)
        if name == ETCD or (name in old and is_larger and is_larger(old[name], new[name])):
            continue

        if name == "BaseUserData":  # Its value can hold a secret.
            yield "would get another BaseUserData"
        else:
            yield f"would go from {name}={_format_value(old.get(name, _UNKNOWN))} to {_format_value(new[name])}"

    if loss := _find_etcd_loss(member, update, is_different=ETCD in differences):
        yield loss


def _find_etcd_loss(member: RunningMember, update: MemberUpdate, *, is_different: bool) -> str:
    """Return a clause unless a new member gets the same etcd as this one, or a newer one that may be installed."""
    old_name = member.version or _identify_etcd(member.values).version or _UNKNOWN
    new_name = _identify_etcd(update.new_values).version
    old, new = parse_version(old_name), parse_version(new_name)
    transition = f"would go from etcd {format_name(old_name)} to {new_name}"

    if not (old and new):
        return f"{transition}, which is not known to be newer" if is_different else ""
    if new < old:
        return transition
    if new == old:
        return f"would get another build of etcd {new_name}" if is_different else ""

    # A cluster cannot return to an earlier minor version, so a value that has been waiting must not take effect.
    minor_before = parse_minor_version(_identify_etcd(update.before).version)
    if new[:2] > old[:2] and new[:2] == minor_before:
        return f"{transition}, a minor version that this update has not set"
    return ""


def _list_risks(member: RunningMember, update: MemberUpdate) -> Iterator[str]:
    """Yield a clause for each reason why replacing a member needs the user's consent, whatever the new values are."""
    domain = update.after.get(ADVERTISED_NAME, "")
    if not domain or update.are_names_unresolvable or member.launch_settings.get(ADVERTISED_NAME) != domain:
        yield "may be known to clients only by address"

    if member.may_have_diverged:
        yield "may have writes that the cluster lacks"

    if member.size is None:
        yield "may have been enlarged by hand"


def _identify_etcd(values: Mapping[str, str]) -> _EtcdBuild:
    """Return the etcd that these values select. Its version is empty if they accept any."""
    source = values.get("EtcdRelease") or values.get("EtcdImage")
    if not source:
        return _EtcdBuild(values.get(ETCD, ""))

    checksum = re.split("#sha256=|@sha256:", source)[-1]
    if version := _VERSIONS_BY_CHECKSUM.get(checksum):
        return _EtcdBuild(version)
    return _EtcdBuild(releases.extract_version_from_url(source.partition("#")[0]) or _UNKNOWN, checksum)


def _normalize(values: Mapping[str, str], name: str) -> str:
    """Return a value in a spelling that can be compared. etcd reads the periods 1h and 60m alike."""
    value = values.get(name, _UNKNOWN)
    if name == "AutoCompactionRetention" and value.endswith("h"):
        return f"{int(value.removesuffix('h')) * 60}m"
    return value


def _format_value(value: str) -> str:
    return format_name(value) or '""'


def _is_larger_type(old: str, new: str) -> bool:
    """Return whether an instance type is known to have the same architecture as another one, and more memory."""
    architecture = get_instance_type_architecture(old)
    if not architecture or architecture != get_instance_type_architecture(new):
        return False

    old_bytes, new_bytes = estimate_usable_memory_bytes(old), estimate_usable_memory_bytes(new)
    return old_bytes is not None and new_bytes is not None and new_bytes > old_bytes


def _is_larger_number(old: str, new: str) -> bool:
    return int(new) > int(old)


_IS_LARGER: Mapping[str, Callable[[str, str], bool]] = {
    "InstanceType": _is_larger_type,
    "VolumeSize": _is_larger_number,
    "QuotaBackendBytes": _is_larger_number,
    "MaxRequestBytes": _is_larger_number,
    "Prometheus": lambda _, new: new == "on",
}
"""The properties that can grow without taking anything away, each with its test for an old and a new value."""
