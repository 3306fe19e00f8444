"""Describe what would still separate a samconfig environment from its cluster after a deployment.

A change set shows neither the parameters that the stack keeps, nor the settings that running members keep.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace

from etcd_resize.cloudformation.response import format_outdated_members
from etcd_resize.cloudformation.stored_settings import parse_stored_settings
from etcd_resize.errors import REPLACE_ALL_COMMAND, InvalidRequest
from etcd_resize.model.etcd_options import DEFAULT_RETENTION
from etcd_resize.model.formats.text import format_command
from etcd_resize.model.records import State
from etcd_resize.model.replacement import AUTOMATIC_REPLACEMENT_PARAMETER
from etcd_resize.model.specs import ADVERTISED_NAME, AGENT_VERSION
from etcd_resize_cli import release_files
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.ec2 import image_parameter
from etcd_resize_cli.cloud.iam import roles
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.cloud.session.background import start_read
from etcd_resize_cli.deployment import hcl, release_template, replacement
from etcd_resize_cli.deployment.member_changes import Prediction
from etcd_resize_cli.deployment.messages import risks
from etcd_resize_cli.stack_parameters import HIDDEN_VALUE, SECRET_PARAMETERS

INTERNAL_PARAMETERS = {AUTOMATIC_REPLACEMENT_PARAMETER, roles.PREFIX_PARAMETER, hcl.MANAGED_BY_PARAMETER}
"""The parameters that only the command or the stack sets."""


def describe_remaining_differences(
    account: Account, stack: Stack, requested: Mapping[str, str], prediction: Prediction
) -> list[str]:
    """Return the preview's lines on what a deployment of the ``requested`` parameters leaves as it is."""
    get_state = start_read(replacement.try_read_state, account, stack)
    image = image_parameter.fetch_next_image(account, stack, requested)

    if prediction.is_certain:
        outdated = describe_outdated_members(stack, prediction.add_markers(requested), get_state(), image)
    else:
        outdated = _describe_possibly_outdated_members(stack, requested)

    lines = list(describe_kept_parameters(stack, requested))
    return [*lines, outdated] if outdated else lines


def describe_kept_parameters(stack: Stack, listed: Collection[str]) -> Iterator[str]:
    """Yield a note with the parameters that are not ``listed``, and that differ from their defaults.

    The note must not advise a reset, because a default can expire snapshots or cut off clients.
    """
    parameters = stack.parameters
    ignored = {*listed, *INTERNAL_PARAMETERS}
    if roles.is_generated_boundary(parameters.permissions_boundary, parameters.role_prefix):
        ignored.add(roles.BOUNDARY_PARAMETER)
    if parameters.auto_compaction_retention == DEFAULT_RETENTION:
        ignored.add("AutoCompactionRetention")

    kept = [
        f"{name} {HIDDEN_VALUE}"
        if name in SECRET_PARAMETERS
        else format_command(f"{name}={parameters[name]}")
        for name, default in release_template.get_parameter_defaults().items()
        if name not in ignored and parameters.get(name, default) != default
    ]
    if kept:
        yield f"Note: the stack keeps these parameters, which the file does not list: {', '.join(kept)}"


def describe_outdated_members(
    stack: Stack, requested: Mapping[str, str], state: State | None, image: str
) -> str:
    """Say which members would still run with old settings after a deployment, and how to replace them.

    Return an empty string if there are none. ``state`` is None if it cannot be read. ``image`` is the ID of the image
    for new members, or empty if it is unknown.
    """
    kept_names = risks.list_kept_members(stack, requested)
    settings = _predict_launch_settings(stack, requested, image)

    if not kept_names:
        outdated = "none"
    elif state and settings:
        kept_members = tuple(managed for managed in state.members if managed.name in kept_names)
        outdated = format_outdated_members(replace(state, members=kept_members), settings)
    else:
        return _describe_possibly_outdated_members(stack, requested)

    if outdated == "none":
        return ""

    remedy = _advise_replacement(stack)
    if ADVERTISED_NAME in outdated:
        remedy = f"If Domain has changed, first follow {risks.DOMAIN_HELP}. {remedy}"
    return f"Afterwards, these members still run with old settings: {outdated}. {remedy}"


def _predict_launch_settings(stack: Stack, requested: Mapping[str, str], image: str) -> dict[str, str]:
    """Return the settings that a new member gets after the deployment, or an empty mapping if they are unknown."""
    parameters = stack.parameters | requested
    properties = release_template.evaluate_settings_properties(
        release_files.load_template(), stack.name, parameters
    )
    try:
        settings = parse_stored_settings(properties | {image_parameter.IMAGE_ID: image})
    except (
        InvalidRequest
    ):  # The image is unknown, or a value is a reference that only CloudFormation can resolve.
        return {}

    return {**dict(settings.launch_settings), "Release": AGENT_VERSION}


def _describe_possibly_outdated_members(stack: Stack, requested: Mapping[str, str]) -> str:
    """Say what the parameters and the stack's outputs show if the members' settings cannot be compared."""
    sentences = ["This preview cannot compare the members' settings with the new ones."]

    changes_image = (stack.parameters | requested).image_parameter != stack.parameters.image_parameter
    if changes_image:
        sentences.append("Only new members get the new ImageId.")

    outdated = stack.outputs.get("Outdated", "none")
    if outdated != "none":
        sentences.append(f"These members already run with old settings: {outdated}.")

    if changes_image or outdated != "none":
        sentences.append(_advise_replacement(stack))
    return " ".join(sentences)


def _advise_replacement(stack: Stack) -> str:
    """Return the advice to replace all members, if possible with a parameter that the same commit can set."""
    if assignment := stack.outputs.get("ReplaceAll"):
        return f"To replace all members in the same deployment, set {assignment} in the file."
    return f"To replace them, run {REPLACE_ALL_COMMAND} after the deployment."
