"""Save a deleted stack's parameters in the samconfig file, and say what the next ``sam deploy`` would create."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize.model.formats.text import format_name
from etcd_resize.model.recovery.deleted_stacks import PERMANENT_CONFIRMATION
from etcd_resize.model.replacement import AUTOMATIC_REPLACEMENT_PARAMETER
from etcd_resize.planning.recovery.recreation import DELETED_STACK_PAGE
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.command_line.global_options import GlobalOptions
from etcd_resize_cli.deletion.saved_data import Recreation
from etcd_resize_cli.deployment import release_template, saved_changes
from etcd_resize_cli.diagnosis import sizing
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.samconfig import selection
from etcd_resize_cli.samconfig.files import OVERRIDES_KEY, TAGS_KEY, Environment
from etcd_resize_cli.stack_parameters import StackParameters
from etcd_resize_cli.terminal.output import print_text

RESTORE_PARAMETER = "RestoreFrom"
JOINING_PARAMETERS = ("ExistingEndpoints", "ExistingTlsBucketKey")
"""The parameters that apply only while the cluster that the stack had joined may still run."""


def save_parameters(account: Account, recreation: Recreation, options: GlobalOptions) -> None:
    """Add the stack's parameters and tags to each of its environments that lacks them, and print the result.

    A failed creation saves nothing, because the user may already have corrected the file for the next attempt.
    """
    stack = recreation.stack
    if stack.kind.is_foreign or not _had_cluster(recreation):
        return

    others = {OVERRIDES_KEY: select_parameters(recreation), TAGS_KEY: saved_changes.get_own_tags(stack)}
    for environment in saved_changes.find_proven_environments(stack, options, account.region):
        listed = _read_parameters(environment)
        is_outdated = recreation.snapshot and _is_leftover_snapshot(listed, stack)
        asked = {RESTORE_PARAMETER: recreation.snapshot} if is_outdated else {}

        # The stack's quota can be too small for the snapshot. A listed value is the user's, so it stays.
        if recreation.snapshot_bytes and "QuotaBackendBytes" not in listed:
            raised = sizing.suggest_room_for_snapshot(stack.parameters | listed, recreation.snapshot_bytes)
            asked |= {name: value for name, value in raised.items() if name not in listed}

        saved_changes.save_in_environment(environment, asked, others=others, options=options).show(print_text)

    # The file is read again, so that the advice also holds if it could not be edited.
    for environment in _list_used_environments(stack, options, account.region):
        for line in _describe_next_deployment(recreation, environment):
            print_text(line)


def select_parameters(recreation: Recreation) -> dict[str, str]:
    """Return the deleted stack's parameters that apply to a new stack."""
    declared = release_template.get_parameter_types()

    omitted = {RESTORE_PARAMETER, AUTOMATIC_REPLACEMENT_PARAMETER}
    if recreation.has_survivors is False:
        omitted.update(JOINING_PARAMETERS)

    return {
        name: value
        for name, value in recreation.stack.parameters.items()
        if name in declared and name not in omitted
    }


def describe_unsaved_parameters(stack: Stack, options: GlobalOptions, region: str) -> str:
    """Return what an interrupted deletion says about the samconfig file, or an empty string if sam does not use it."""
    environments = _list_used_environments(stack, options, region)
    if not (environments and stack.was_created):
        return ""

    return (
        f"{environments[0].file} has not been updated, so a later sam deploy can create an empty cluster, or one with"
        f" old data. First read etcd-resize help {DELETED_STACK_PAGE}"
    )


def _is_leftover_snapshot(listed: StackParameters, stack: Stack) -> bool:
    """Return whether a file's ``RestoreFrom`` is left over from the stack's creation, and is no new choice."""
    if listed.restore_from_with_confirmation.endswith(PERMANENT_CONFIRMATION):
        return False

    # Until a failed update has rolled back, the stack shows the value that it has refused.
    if stack.status.is_update and not stack.status.is_complete:
        return False

    return listed.restore_from not in {"", "off"} and listed.restore_from == stack.parameters.restore_from


def _had_cluster(recreation: Recreation) -> bool:
    """Return whether the stack is known to have had a cluster. A failed deletion can also follow a failed creation."""
    stack = recreation.stack
    was_running = stack.has_cluster and stack.status != StackStatus.DELETE_FAILED
    return bool(was_running or recreation.snapshot or recreation.has_survivors)


def _read_parameters(environment: Environment) -> StackParameters:
    """Return the parameters of an environment. If they cannot be parsed, the attempt to save them reports that."""
    with suppress(CommandError):
        return StackParameters(environment.parse_overrides())
    return StackParameters()


def _list_used_environments(stack: Stack, options: GlobalOptions, region: str) -> list[Environment]:
    """Return the environments that have parameters and may deploy the stack, even if that is not proven."""
    with suppress(CommandError):  # Each command has already reported a broken file.
        return [
            environment
            for environment in selection.find_environments_of_stack(options, stack.name, region)
            if _read_parameters(environment) and not saved_changes.names_other_account(environment, stack)
        ]
    return []


def _describe_next_deployment(recreation: Recreation, environment: Environment) -> Iterator[str]:
    """Yield the lines that say with which data an environment would create the stack, and how to get the newest."""
    listed = _read_parameters(environment)
    location = environment.describe_location(OVERRIDES_KEY)

    if listed.existing_endpoints and recreation.has_survivors is not False:
        yield f"With {location}, sam deploy would join the cluster at {listed.existing_endpoints} again."
        return

    if listed.existing_endpoints:
        yield f"The cluster that the stack had joined is gone, so remove ExistingEndpoints from {location}."

    if listed.restore_from in {"", "off"}:
        yield f"With {location}, sam deploy would create an empty cluster."
    elif listed.restore_from == recreation.snapshot:
        yield f"With {location}, sam deploy creates the cluster again from its newest snapshot."
        return
    else:
        yield (
            f"Warning: with {location}, sam deploy would restore {format_name(listed.restore_from)}, which lacks the"
            " deleted stack's later writes."
        )

    if recreation.snapshot and recreation.has_survivors is False:
        yield (
            "To get the deleted stack's data with sam instead, first set"
            f' "{RESTORE_PARAMETER}={recreation.snapshot}" there.'
        )
