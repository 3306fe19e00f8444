"""Refuse an update that skips the bridge, or that would leave members with agents from before it.

Only the stack that owns the Lambda functions is checked, because only its update replaces them. A template that borrows
the functions may name any release.
"""

from __future__ import annotations

from contextlib import suppress

from etcd_resize.cloudformation.properties import Settings
from etcd_resize.cloudformation.request import Request
from etcd_resize.cloudformation.stored_settings import omit_default_properties
from etcd_resize.engine.deletion.protection import is_provider_of_stack
from etcd_resize.engine.services import Services
from etcd_resize.errors import Refused
from etcd_resize.model.aws.stack_description import parse_stack_name
from etcd_resize.model.bridge import (
    BRIDGE_ADVICE,
    BRIDGE_GUIDE,
    BRIDGE_NAME,
    BRIDGE_RELEASE,
    OLDEST_AGENT_NAME,
    OLDEST_AGENT_RELEASE,
)
from etcd_resize.model.formats.text import format_command
from etcd_resize.model.formats.versions import parse_release_number
from etcd_resize.model.records import State, StoredSettings
from etcd_resize.resources.lifecycle import list_remaining_instances


def check_update_does_not_skip_bridge(services: Services, request: Request) -> None:
    """Raise Refused if the event updates a stack from before the bridge to a release after it.

    Call this before anything is written. The old functions return with the rollback, and may be unable to read the
    objects that this release writes.
    """
    if not _is_update_beyond_bridge(request):
        return

    stored = _try_to_read_settings(services, request)
    if stored and stored.previous_properties == request.raw_properties:
        return  # The stack has had these settings, so this may be the rollback of a downgrade.

    if _get_deployed_release(request, stored) < BRIDGE_RELEASE:
        raise Refused(
            f"this stack has a release before {BRIDGE_NAME}, which cannot be updated directly", BRIDGE_ADVICE
        )


def find_settings_of_refused_old_stack(services: Services, request: Request) -> StoredSettings | None:
    """Return the unchanged stored settings if the event rolls back an update that has tried to skip the bridge."""
    settings = request.properties
    if request.action != "Update" or not isinstance(settings, Settings) or not _owns_functions(request):
        return None
    if not settings.template_release < BRIDGE_RELEASE < request.previous_release:
        return None

    stored = _try_to_read_settings(services, request)
    is_unchanged = stored and omit_default_properties(dict(stored.properties)) == request.raw_properties
    return stored if is_unchanged else None


def check_no_member_has_old_agent(
    services: Services, request: Request, stored: StoredSettings | None
) -> None:
    """Raise Refused if the event updates a stack from the bridge, and a member has an agent that is too old.

    The members of the stacks that borrow the functions count, too.
    """
    if not _is_update_beyond_bridge(request) or _get_deployed_release(request, stored) > BRIDGE_RELEASE:
        return

    names: list[str] = []
    remedies = []
    for prefix in services.state_store.list_stack_prefixes():
        state = services.state_store.read_state(prefix)[0]
        if not (old_members := _list_members_with_old_agent(services, state)):
            continue

        stack_name = prefix.rpartition("/")[2]
        if prefix == request.prefix:
            names += old_members
            remedies.append(f"run {format_command('etcd-resize', 'replace', '--stack', stack_name, '--all')}")
        else:
            names += [f"{name} of the stack {stack_name}" for name in old_members]
            remedies.append(f"replace those of {stack_name} one at a time, by changing their Colour")

    if names:
        raise Refused(
            f"these members were not launched by release {OLDEST_AGENT_NAME} or later: {', '.join(names)}",
            f"after the rollback, {', and '.join(remedies)}. Then update the stack again. See {BRIDGE_GUIDE}",
        )


def _list_members_with_old_agent(services: Services, state: State) -> list[str]:
    """Return the names of the members that may still run an old agent. Raise Refused if EC2 does not tell."""
    if state.restarts_on_new_instances:
        return []  # A recovery is waiting for an update that replaces all members.

    old_members = [managed for managed in state.members if managed.release < OLDEST_AGENT_RELEASE]
    if not old_members:
        return []

    # The state of a deleted stack stays in the bucket, and can still list its members.
    remaining = list_remaining_instances(services, state)
    return [managed.name for managed in old_members if (managed.instance or managed.name) in remaining]


def _is_update_beyond_bridge(request: Request) -> bool:
    """Return whether the event comes from an update that deploys the functions of a release after the bridge."""
    settings = request.properties
    if request.action != "Update" or request.verdict.rolls_back or not isinstance(settings, Settings):
        return False
    return settings.template_release > BRIDGE_RELEASE and _owns_functions(request)


def _owns_functions(request: Request) -> bool:
    """Return whether the functions belong to the stack that has sent the event."""
    function_arn = str(dict(request.raw_properties).get("ServiceToken", ""))
    return is_provider_of_stack(function_arn, parse_stack_name(request.stack_id))


def _get_deployed_release(request: Request, stored: StoredSettings | None) -> tuple[int, ...]:
    """Return the release that the stack had before the event. An unrecorded one sorts before every release."""
    if stored is None:
        return request.previous_release
    return parse_release_number(dict(stored.properties).get("Release", ""))


def _try_to_read_settings(services: Services, request: Request) -> StoredSettings | None:
    """Return the stack's stored settings, or None if they are missing or unreadable, which later steps report."""
    with suppress(Refused):
        stored = services.state_store.read_settings(request.previous_physical_id)
        if stored and stored.stack_id == request.stack_id:
            return stored
    return None
