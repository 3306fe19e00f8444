"""Decide which parameters and tags a run writes into an environment of a samconfig file. This module does no I/O.

A value in the file is replaced only if the run was asked to change it, and only if nothing else has changed it since
the run began. Any other value of the stack can only be added.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from etcd_resize.model.recovery.deleted_stacks import PERMANENT_CONFIRMATION, remove_confirmation
from etcd_resize_cli.cloud.network.networks import VPC_SPECIFIC_PARAMETERS

CLIENT_RANGE_CONDITIONS = ("Tls", "ClientSecurityGroupId")
"""The parameters on which the default of ``ClientCidr`` depends."""


@dataclass(frozen=True)
class StackValues:
    """The parameters or the tags that a run offers for saving."""

    asked: Mapping[str, str] = field(default_factory=dict)
    """The values that the run was asked to change, by an argument or by the purpose of its subcommand."""
    others: Mapping[str, str] = field(default_factory=dict)
    """The other values of a stack that the run has created or deleted."""
    defaults: Mapping[str, str] = field(default_factory=dict)
    """The values that a new stack gets anyway. They are not added, because they would hide a later release's."""


@dataclass(frozen=True)
class SavePlan:
    """The values to write, and those of the stack that stay out of the file."""

    writes: Mapping[str, str]
    conflicts: Mapping[str, str]
    """The values that are not written, because the file's have changed since the run began."""
    differences: Mapping[str, str]
    """The values that the run was not asked to change, and for which the file lists others."""
    withheld: tuple[str, ...] = ()
    """The parameters that are not added, because they do not fit the network that the file describes."""


def plan_save(
    offered: StackValues, listed: Mapping[str, str], initial: Mapping[str, str], *, are_parameters: bool
) -> SavePlan:
    """Plan the save in an environment that has the ``listed`` values, and had the ``initial`` ones as the run began."""
    asked = {name: value for name, value in offered.asked.items() if value != listed.get(name)}
    if not are_parameters:  # An empty value asks for the removal of a tag.
        asked = {name: value for name, value in asked.items() if value}
        asked |= {name: "" for name in listed if offered.asked.get(name) == ""}

    # A restore confirms its snapshot once, which must not end a test cluster's permanent confirmation.
    if (
        listed.get("RestoreFrom")
        == remove_confirmation(asked.get("RestoreFrom", "")) + PERMANENT_CONFIRMATION
    ):
        asked.pop("RestoreFrom", None)

    others = {name: value for name, value in offered.others.items() if name not in offered.asked}

    differences = {name: value for name, value in others.items() if value != listed.get(name, value)}
    lacking = {
        name: value
        for name, value in others.items()
        if name not in listed and value != offered.defaults.get(name)
    }

    edited = {name for name in (*asked, *lacking) if listed.get(name) != initial.get(name)}
    replacements = {name: value for name, value in asked.items() if name not in edited}

    unfit = set[str]()
    if are_parameters:
        unfit = _list_unfit_parameters({**others, **offered.asked}, {**listed, **replacements})
    wanted = asked | {name: value for name, value in lacking.items() if name not in unfit}

    return SavePlan(
        writes={name: value for name, value in wanted.items() if name not in edited},
        conflicts={name: value for name, value in wanted.items() if name in edited},
        differences=differences,
        withheld=tuple(name for name in lacking if name in unfit),
    )


def _list_unfit_parameters(stack: Mapping[str, str], listed: Mapping[str, str]) -> set[str]:
    """Return the parameters of a stack that would be invalid or unsafe beside the ``listed`` ones.

    A range that the stack has admitted with TLS must not reach an environment that turns TLS off, or that admits a
    security group instead.
    """
    differing = {name for name, value in listed.items() if value != stack.get(name, value)}

    if "VpcId" in differing:
        return set(VPC_SPECIFIC_PARAMETERS)
    if differing.intersection(CLIENT_RANGE_CONDITIONS):
        return {"ClientCidr"}
    return set()
