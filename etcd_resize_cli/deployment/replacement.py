"""Build the stack parameters that replace members, and read the stored settings of current and new members."""

from __future__ import annotations

from collections.abc import Iterable

from etcd_resize.aws import get_error_code
from etcd_resize.errors import Missing, Refused
from etcd_resize.etcd.releases import substitute_architecture_in_url
from etcd_resize.model.records import State, StoredSettings
from etcd_resize.model.replacement import AUTOMATIC_REPLACEMENT_PARAMETER
from etcd_resize.planning.replacement.markers import build_replacement_parameter
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.s3.stored_state import open_state_store, read_state
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.command_line.assignments import split_words
from etcd_resize_cli.errors import CommandError


def build_replacement_parameters(account: Account, stack: Stack, members: Iterable[str]) -> dict[str, str]:
    """Return the stack parameters that replace the named members, or all members if none is named.

    Raise CommandError if a member does not exist.

    A later deploy with the previous parameters normally replaces no member. It replaces the members again if the
    user may not read the bucket now, or if an edited template lacks the parameter for automatic replacements.
    """
    requested = set(members)
    replace_values = _parse_assignments(stack.get_output("ReplaceOne"))
    parameter_by_member = {
        f"{stack.cluster_name}-{name.removeprefix('Replace')}": name for name in replace_values
    }
    if missing := sorted(requested - parameter_by_member.keys()):
        raise CommandError(
            f"there is no member {', '.join(missing)}: the members are {', '.join(parameter_by_member)}"
        )

    if AUTOMATIC_REPLACEMENT_PARAMETER in stack.parameters and (
        settings := _read_stored_settings(account, stack)
    ):
        member_numbers = [
            int(parameter_by_member[name].removeprefix("Replace")) for name in sorted(requested)
        ]
        return build_replacement_parameter(stack.parameters, settings.markers, member_numbers)

    if not requested:
        return _parse_assignments(stack.get_output("ReplaceAll"))
    return {parameter_by_member[name]: replace_values[parameter_by_member[name]] for name in requested}


def get_cpu_architecture(account: Account, stack: Stack) -> str:
    """Return the CPU architecture that new members get, ``amd64`` or ``arm64``, or an empty string if it is unknown."""
    settings = _read_stored_settings(account, stack)
    return substitute_architecture_in_url("{arch}", settings.architecture) if settings else ""


def try_read_state(account: Account, stack: Stack) -> State | None:
    """Return the cluster's stored state, or None if it cannot be read for any reason."""
    try:
        return read_state(account, stack)
    except (CommandError, Refused):
        return None


def _read_stored_settings(account: Account, stack: Stack) -> StoredSettings | None:
    """Return the stack's stored settings, or None if the user may not read the bucket.

    Raise CommandError if the settings have been deleted.
    """
    try:
        settings = open_state_store(account, stack).read_settings(stack.state_prefix)
    except Refused as refused:
        if get_error_code(refused) != "AccessDenied":
            raise
        return None
    if settings is None:
        raise CommandError(str(Missing(f"{stack.state_prefix}/settings.json")))
    return settings


def _parse_assignments(output: str) -> dict[str, str]:
    return dict(split_words(output.split())[0])
