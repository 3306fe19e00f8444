"""Refuse the update of a stack that is older than the previous release, and let that update roll back.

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
from etcd_resize.model.formats.versions import parse_release_number
from etcd_resize.model.previous_release import (
    OLDER_STACK_ADVICE,
    PREVIOUS_RELEASE,
    PREVIOUS_RELEASE_NAME,
)
from etcd_resize.model.records import StoredSettings


def check_update_skips_no_release(services: Services, request: Request) -> None:
    """Raise Refused if the event updates a stack that is older than the previous release.

    Call this before anything is written. The old functions return with the rollback, and may be unable to read the
    objects that this release writes.
    """
    if not _is_update_to_this_release(request):
        return

    stored = _try_to_read_settings(services, request)
    if stored and stored.previous_properties == request.raw_properties:
        return  # The stack has had these settings, so this may be the rollback of a downgrade.

    if _get_deployed_release(request, stored) < PREVIOUS_RELEASE:
        raise Refused(
            f"this stack has a release before {PREVIOUS_RELEASE_NAME}, which cannot be updated directly",
            OLDER_STACK_ADVICE,
        )


def find_settings_of_refused_old_stack(services: Services, request: Request) -> StoredSettings | None:
    """Return the unchanged stored settings if the event rolls back an update that has tried to skip a release."""
    settings = request.properties
    if request.action != "Update" or not isinstance(settings, Settings) or not _owns_functions(request):
        return None
    if not settings.template_release < PREVIOUS_RELEASE < request.previous_release:
        return None

    stored = _try_to_read_settings(services, request)
    is_unchanged = stored and omit_default_properties(dict(stored.properties)) == request.raw_properties
    return stored if is_unchanged else None


def _is_update_to_this_release(request: Request) -> bool:
    """Return whether the event comes from an update that deploys functions that are newer than the previous release."""
    settings = request.properties
    if request.action != "Update" or request.verdict.rolls_back or not isinstance(settings, Settings):
        return False
    return settings.template_release > PREVIOUS_RELEASE and _owns_functions(request)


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
