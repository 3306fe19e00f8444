"""Load ``BaseUserData``, check it for mistakes, and find out what it needs from the internet."""

from __future__ import annotations

import base64
import hashlib
import logging
import re
from dataclasses import replace

from etcd_resize.cloudformation.member_spec import (
    build_member_spec,
)
from etcd_resize.cloudformation.properties import Settings
from etcd_resize.cloudformation.stored_settings import parse_setting, parse_stored_settings
from etcd_resize.engine.services import Services
from etcd_resize.engine.stack import (
    ManagedStack,
)
from etcd_resize.errors import InvalidRequest
from etcd_resize.instance import base_user_data, userdata
from etcd_resize.model.identity import Identity
from etcd_resize.model.records import (
    State,
    StoredSettings,
)
from etcd_resize.model.specs import MemberSpec
from etcd_resize.planning.changes import is_recovery_pending
from etcd_resize.resources.settings.parameter_checks import is_new_cluster
from etcd_resize.resources.settings.permissions import retry_until_permitted

logger = logging.getLogger(__name__)


def load_current_and_previous_user_data(
    services: Services, uri: str, previous: StoredSettings | None
) -> tuple[tuple[str, str], ...]:
    """Return the user's current and previous UserData documents, as pairs of S3 URI and base64 text.

    The documents are stored with the settings, because a rollback needs the previous one. ``uri`` is
    ``s3://bucket/key``, or empty if the parameter ``BaseUserData`` contains the document itself. A document that is
    already stored is not downloaded again. Raises Refused or InvalidRequest.
    """
    previous_uri = dict(previous.properties).get("BaseUserData", "") if previous else ""
    stored = (
        {stored_uri: text for stored_uri, text in previous.documents if stored_uri == previous_uri}
        if previous
        else {}
    )

    if uri and uri not in stored:
        try:
            document = base_user_data.decode_document(_read_base_user_data(services, uri))
        except ValueError as error:
            raise InvalidRequest(f"BaseUserData {error}") from error
        stored[uri] = base64.b64encode(document).decode()
    return tuple(stored.items())


def _read_base_user_data(services: Services, uri: str) -> bytes:
    """Download the user's UserData document from S3.

    At most one byte more than the size limit is read, so that the caller can detect an oversized document.
    """
    return retry_until_permitted(
        services,
        lambda: services.snapshots.read_base_user_data_from_s3(uri, base_user_data.MAX_DOCUMENT_BYTES + 1),
    )


_PACKAGE_INSTALL_PATTERN = (
    rb"packages:|package_(?:update|upgrade):\s*true"
    rb"|(?:apt|apt-get|dnf|yum)\s+(?:-\S+\s+)*(?:install|update)\b"
)
_URL_HOST_PATTERN = rb"https?://(?:[A-Za-z0-9-]+\.)+[A-Za-z][A-Za-z0-9-]*"
_INTERNET_ACCESS_PATTERN = re.compile(rb"(?<![\w-])(?:%b|%b)" % (_PACKAGE_INSTALL_PATTERN, _URL_HOST_PATTERN))
"""Matches an instruction that installs packages, or the URL of a host."""
_COMMENT_PATTERN = re.compile(rb"^[ \t]*#.*", re.MULTILINE)
_DESCRIPTION_PATTERN = re.compile(rb"(?:\b|(?<=\\n))(?:Documentation=|Description=|final_message:)[^\n\\\"]*")
"""Matches descriptive text, whose URLs are never fetched. In JSON, the line ends at a backslash."""
_VPC_HOST_PATTERN = re.compile(r"\.(?:internal|local)$")
_S3_HOST_PATTERN = re.compile(r"[./]s3(?:[.-][\w.-]*amazonaws\.com|(?:[.-](?:dualstack|fips|website))*-?$)")
"""Matches a host of S3. The host ends early if a variable stands for its region."""
_REGION_PATTERN = re.compile(r"[.-]([a-z]{2}(?:-[a-z]+)+-\d+)\.amazonaws\.com(?:\.cn)?$")
"""Matches the region in a public host of AWS. The host of an interface endpoint has another ending."""


def find_internet_dependency(document: bytes, region: str) -> str:
    """Return the first thing in the user's UserData that needs internet access, or an empty string.

    That is either the URL of a host outside the VPC, or an instruction that installs packages. ``region`` is the
    stack's region.
    """
    instructions = _DESCRIPTION_PATTERN.sub(b"", _COMMENT_PATTERN.sub(b"", document))
    matches = (match.decode() for match in _INTERNET_ACCESS_PATTERN.findall(instructions))
    return next((text for text in matches if not _may_be_reachable_in_vpc(text.lower(), region)), "")


def _may_be_reachable_in_vpc(url: str, region: str) -> bool:
    """Return whether a host is in the VPC, or may be behind its S3 endpoint, which serves only its own ``region``."""
    if not _S3_HOST_PATTERN.search(url):
        return bool(_VPC_HOST_PATTERN.search(url))

    shown_region = _REGION_PATTERN.search(url)
    return not shown_region or shown_region[1] == region


def hash_new_user_data(settings: Settings, previous: StoredSettings | None, state: State) -> str:
    """Return the checksum of the document that a deployment introduces, so that its downloads are checked.

    The result is empty if the document is unchanged, or if its predecessor is unknown. It is also empty in a recovery,
    and for a new cluster that restores a snapshot, because a download must not keep the data from coming back.
    """
    if is_recovery_pending(state) or (settings.restore_from and is_new_cluster(state)):
        return ""

    is_new = _changes_user_data(settings, previous) if previous else not state.members
    return hashlib.sha256(settings.base_user_data).hexdigest() if is_new else ""


def _changes_user_data(settings: Settings, previous: StoredSettings) -> bool:
    """Return whether the document differs from the previous one in more than its encoding or its location.

    Settings that ``etcd-resize repair`` has rebuilt may have only the previous URI, which shows no change.
    """
    value = dict(previous.properties).get("BaseUserData", "")
    document = parse_setting({"BaseUserData": dict(previous.documents).get(value, value)}, "BaseUserData")
    return isinstance(document, bytes) and document != settings.base_user_data


def check_user_data_has_no_new_problems(stack: ManagedStack, spec: MemberSpec, version: str) -> None:
    """Raise InvalidRequest if the user's UserData has mistakes that it did not have before this update.

    Mistakes that were already there are logged and are not raised.
    """
    settings = stack.settings
    try:
        userdata.render(settings.dialect, spec, settings.base_user_data)
    except InvalidRequest as error:
        earlier_problems = (
            _find_previous_user_data_problems(stack, spec.identity, version)
            if stack.stored_settings.previous_properties
            else ()
        )
        if new_problems := [text for text in error.problems if text not in earlier_problems]:
            raise InvalidRequest(*new_problems) from error
        logger.warning("%s", error)
        userdata.render(settings.dialect, replace(spec, already_validated=True), settings.base_user_data)


def _find_previous_user_data_problems(stack: ManagedStack, member: Identity, version: str) -> tuple[str, ...]:
    """Return the mistakes in the ``BaseUserData`` that the stack had before this update."""
    try:
        previous_settings = parse_stored_settings(
            dict(stack.stored_settings.previous_properties), stack.stored_settings.documents
        )
        previous_stack = ManagedStack(stack.services, stack.prefix, previous_settings)
        spec = build_member_spec(previous_stack.settings, previous_stack.authority, member, "", version)
        userdata.render(previous_settings.dialect, spec, previous_settings.base_user_data)
    except InvalidRequest as error:
        return error.problems
    return ()


def get_legacy_base_user_data(previous: StoredSettings | None) -> str:
    """Return the ``BaseUserData`` that may keep options which are refused in any other document, or a dash.

    Settings that a release before 0.5 stored have no ``legacy_user_data``, and their document was accepted with such
    options. ``previous`` holds the settings before this event, and is None for a new stack.
    """
    if previous is None:
        return "-"
    previous_document = dict(previous.properties).get("BaseUserData", "")
    return previous_document if previous.legacy_user_data is None else previous.legacy_user_data
