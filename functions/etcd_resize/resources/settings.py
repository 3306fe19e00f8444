"""Handle ``Custom::EtcdSettings``, which validates and stores the stack's settings.

All settings are validated together, before any resource that costs money is created. Two more things are read once
and stored with the settings: ``BaseUserData``, if it is an object in a bucket, and the replacement markers of the
members.
"""

from __future__ import annotations

import base64
import hashlib
import json
import logging
import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cache
from typing import TypeVar

from etcd_resize.aws import Forbidden, call_with_retries
from etcd_resize.cloudformation.member_spec import (
    build_member_spec,
    choose_etcd_source,
    collect_user_configuration,
)
from etcd_resize.cloudformation.request import Request, Settings, parse_stored_settings
from etcd_resize.cloudformation.validators import parse_replacement_markers
from etcd_resize.compatibility import takeover
from etcd_resize.compatibility.base_user_data import get_legacy_base_user_data
from etcd_resize.engine import ca_import, existing_cluster, new_members, ownership
from etcd_resize.engine.control_loop import ControlLoop
from etcd_resize.engine.etcd_archive import mirror_and_presign_etcd_archive
from etcd_resize.engine.restore_sources import RestoreSources
from etcd_resize.engine.services import Attributes, Services
from etcd_resize.engine.stack import (
    Stack,
    build_next_lock_record,
    is_rollback_request,
    with_published_etcd_releases,
)
from etcd_resize.errors import REPLACE_ALL_COMMAND, GaveUp, InvalidRequest, Overtaken, Refused, Retryable
from etcd_resize.etcd import releases
from etcd_resize.etcd.options import check_version_has_options
from etcd_resize.instance import base_user_data, userdata
from etcd_resize.maintenance import offsite_copies
from etcd_resize.model.membership import ClusterView, Identity
from etcd_resize.model.plan import Plan
from etcd_resize.model.records import (
    LockRecord,
    ReplacementMarkers,
    StackDescription,
    State,
    StoredSettings,
    is_nested_stack,
    parse_stack_name,
)
from etcd_resize.model.specs import ImageDescription, MemberSpec
from etcd_resize.planning import v2_api
from etcd_resize.planning.advertised_urls import collect_dns_names
from etcd_resize.planning.replacement import (
    compute_initial_markers,
    compute_next_markers,
    format_replace_all_output,
    format_replace_one_output,
    roll_back_markers,
)
from etcd_resize.planning.rules import (
    HEALTH_TIMEOUT_SECONDS,
    RESTORE_FROM_OFF,
    Progress,
    RequestedChange,
    find_restore_uri_of_failed_stack,
    find_volume_size_error,
    find_volume_size_warning,
    preflight_check,
)

PERMISSION_TIMEOUT_SECONDS, PERMISSION_RETRY_INTERVAL_SECONDS = 20.0, 4.0
"""How long and how often a denied call is retried, because a permission from the same update takes time to apply."""
_T = TypeVar("_T")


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
    return _retry_until_permitted(
        services,
        lambda: services.snapshots.read_base_user_data_from_s3(uri, base_user_data.MAX_DOCUMENT_BYTES + 1),
    )


def _retry_until_permitted(
    services: Services, call: Callable[[], _T], error_type: type[Refused] = Forbidden
) -> _T:
    """Return the result of ``call``, and retry it while a new IAM permission has not taken effect yet.

    The call is retried after Retryable or ``error_type``. Raises Refused after ``PERMISSION_TIMEOUT_SECONDS``.
    """
    return call_with_retries(
        call,
        (error_type, Retryable),
        PERMISSION_TIMEOUT_SECONDS,
        PERMISSION_RETRY_INTERVAL_SECONDS,
        services.clock,
    )


MEMBER_STACK_NAME_PATTERN = re.compile("-Member([1-7])-[A-Z0-9]+$")
"""Matches the end of the name of a member's nested stack, and captures the member's number."""
MARKER_PARAMETER = "Colour"
"""The parameter of ``member.yaml`` that holds the replacement marker."""


def get_current_replacement_markers(
    services: Services, request: Request, settings: Settings, stored: StoredSettings | None
) -> ReplacementMarkers:
    """Return each member's replacement marker as it was before this CloudFormation event.

    A replacement marker is a value that the template passes to a member, and changing it replaces the member's
    instance. The result is empty if the template does not use markers. If the bucket does not have the markers, as
    after an upgrade from release 0.4, they are read from the members' nested stacks.
    """
    if not settings.replacement_parameters:
        return ReplacementMarkers()
    if stored and stored.markers.current:
        return stored.markers
    previous_requests = parse_replacement_markers(
        dict(stored.properties).get("Replacements", "") if stored else ""
    )
    return compute_initial_markers(
        previous_requests or settings.replacement_parameters,
        settings.automatic_replacement,
        _read_replacement_markers_from_stacks(services, request),
    )


def compute_replacement_markers_after_update(
    current: ReplacementMarkers, settings: Settings
) -> ReplacementMarkers:
    """Return each member's replacement marker after a stack update to these settings.

    CloudFormation replaces the instance of each member whose marker changes.
    """
    return (
        compute_next_markers(current, settings.replacement_parameters, settings.automatic_replacement)
        if settings.replacement_parameters
        else current
    )


def compute_replacement_markers_after_rollback(
    previous: ReplacementMarkers, current: ReplacementMarkers, settings: Settings
) -> ReplacementMarkers:
    """Return each member's replacement marker after a stack rollback to these settings.

    CloudFormation replaces the instance of each member whose marker changes.

    ``previous`` holds the markers from before the last update. After several updates that failed without a
    rollback, the settings are older than ``previous``. The markers are then derived from the requested
    replacements, because withdrawing a request restores the earlier marker.
    """
    return (
        roll_back_markers(current, previous)
        if settings.replacement_parameters == previous.parameter_values
        else compute_replacement_markers_after_update(current, settings)
    )


def build_replacement_marker_attributes(markers: ReplacementMarkers, settings: Settings) -> Attributes:
    """Return the custom resource attributes through which the template replaces members.

    Each member's nested stack receives its replacement marker. ``ReplaceOne`` and ``ReplaceAll`` are for the
    stack's outputs.
    """
    if not markers.current:
        return {}
    return {
        **{f"Marker{number}": marker for number, marker in enumerate(markers.current, 1)},
        "ReplaceOne": format_replace_one_output(settings.replacement_parameters, settings.size),
        "ReplaceAll": format_replace_all_output(settings.replacement_parameters, settings.size),
    }


def _read_replacement_markers_from_stacks(services: Services, request: Request) -> dict[int, str]:
    """Read the replacement marker of each member from the parameters of the member's nested stack.

    The result is a dictionary by member number. Changing a marker replaces the member's instance. Raises Refused if
    the nested stacks cannot be described.
    """
    stacks = services.instances.find_stack_ids_of_member_instances(
        str(dict(request.raw_properties)["ServiceToken"])
    )
    nested = [
        (int(number[1]), _describe_stack_with_retry(services, stack))
        for stack in stacks
        if is_nested_stack(request.stack_id, stack)
        and (number := MEMBER_STACK_NAME_PATTERN.search(parse_stack_name(stack)))
    ]
    # Deleted stacks are skipped, because EC2 lists their instances for another hour.
    return {
        number: stack.parameters.get(MARKER_PARAMETER, "blue")
        for number, stack in nested
        if stack.status != "DELETE_COMPLETE"
    }


def _describe_stack_with_retry(services: Services, stack: str) -> StackDescription:
    return _retry_until_permitted(services, lambda: services.stacks.describe(stack), Refused)


PACKAGE_MIRROR_BY_IMAGE_OWNER = {
    "136693071363": "https://cdn-aws.deb.debian.org",
    "099720109477": "http://us-east-1.ec2.archive.ubuntu.com",
}
"""The package mirrors of the Debian and Ubuntu images, by the AWS account that owns the images."""
_PROXY_PATTERN = re.compile(
    rb"^(?!\s*#).*(?:https?_proxy|::proxy|acquire::.*proxy)", re.IGNORECASE | re.MULTILINE
)
"""Matches a line of ``BaseUserData`` that configures a proxy for the instances."""
_CUSTOM_MIRROR_PATTERN = re.compile(rb"^apt:|/etc/apt/", re.MULTILINE)
"""Matches a line that configures a different package mirror."""
_PACKAGE_INSTALL_PATTERN = (
    rb"packages:|package_(?:update|upgrade):\s*true"
    rb"|(?:apt|apt-get|dnf|yum)\s+(?:-\S+\s+)*(?:install|update)\b"
)
_URL_HOST_PATTERN = rb"https?://(?:[A-Za-z0-9-]+\.)+[A-Za-z][A-Za-z0-9-]*"
_INTERNET_ACCESS_PATTERN = re.compile(
    rb"^(?!\s*#)(?:.*[^\w-])?(%b|%b)" % (_PACKAGE_INSTALL_PATTERN, _URL_HOST_PATTERN), re.MULTILINE
)
"""Matches a line that is not a comment, and that installs packages or contains the URL of a host."""
_DESCRIPTION_PATTERN = re.compile(rb"(?:\b|(?<=\\n))(?:Documentation=|Description=|final_message:)[^\n\\\"]*")
"""Matches descriptive text, whose URLs are never fetched. In JSON, the line ends at a backslash."""
_VPC_HOST_PATTERN = re.compile(r"\.(?:internal|local)$|//(?:[\w-]+\.)*s3[.-][\w.-]*amazonaws\.com")
"""Matches hosts in the VPC, and S3, which has an endpoint in the VPC."""

logger = logging.getLogger(__name__)


def handle_settings_resource(services: Services, request: Request, budget: float) -> Attributes:
    """Handle an event of ``Custom::EtcdSettings``, and return the attributes for the response.

    Create and Update validate and store the settings, and Delete does nothing. ``budget`` is the number of seconds
    that are left for this event.

    The members' stacks get the domain from this response, so no DNS record is created before all checks have
    passed.
    """
    if not isinstance(request.properties, Settings):
        return {}
    settings, prefix = request.properties, request.prefix
    if request.action == "Update" and request.previous_physical_id != prefix:
        previous_name = request.previous_physical_id.partition("/")[0]
        raise Refused("ClusterName cannot be changed", f"set it to {previous_name} again")
    previous, lock = _lock_and_read_stored_settings(services, request)
    current_markers = get_current_replacement_markers(services, request, settings, previous)
    if previous and previous.properties == request.raw_properties:
        # This is a repeated event, or the rollback of an update that was refused here.
        record = replace(previous, markers=current_markers)
        _ensure_certificate_authorities(Stack(services, prefix, settings), is_rollback=True)
    elif previous and is_rollback_request(services, request, previous):
        record = replace(previous, properties=request.raw_properties, previous_properties=previous.properties)
        running_release = {
            name: checksums
            for name, checksums in previous.published_releases.items()
            if name == previous.version
        }
        record = replace(record, published_releases=running_release)
        if settings.image_id != dict(previous.properties).get("ImageId"):
            with suppress(Refused, Retryable):  # The earlier image may have been deregistered.
                record = _with_image(record, services.instances.describe_image(settings.image_id))
        cluster = new_members.describe_running_cluster(services.state_store.read_state(prefix)[0], None)
        record = replace(record, warnings=tuple(new_members.format_join_warnings(record, cluster)))
        record = replace(
            record,
            markers=compute_replacement_markers_after_rollback(
                previous.previous_markers, current_markers, settings
            ),
            previous_markers=current_markers,
        )
        _ensure_certificate_authorities(Stack(services, prefix, settings), is_rollback=True)
    else:
        _check_no_etcd_resize_downgrade(settings, previous)
        record = StoredSettings(
            request.stack_id, request.raw_properties, previous.properties if previous else ()
        )
        record = replace(
            record,
            documents=load_current_and_previous_user_data(services, settings.base_user_data_uri, previous),
        )
        record = replace(
            record,
            markers=compute_replacement_markers_after_update(current_markers, settings),
            previous_markers=current_markers,
        )
        record = replace(record, legacy_user_data=get_legacy_base_user_data(previous))
        record = replace(record, published_releases=previous.published_releases if previous else {})
        settings = parse_stored_settings(dict(request.raw_properties), record.documents)
        record = _validate_and_prepare_settings(
            Stack(services, prefix, settings), request, record, previous, budget
        )
    _write_settings_if_lock_held(services, prefix, replace(record, lock=lock))
    return _build_response_attributes(request, settings, record.markers, record.warnings)


def build_rollback_response_without_storing(services: Services, request: Request) -> Attributes:
    """Return the response attributes for a rollback, without validating or storing the settings.

    Use this when objects are missing from the stack's bucket. The attributes cause no member to be replaced.
    """
    settings, stored = request.properties, services.state_store.read_settings(request.prefix)
    assert isinstance(settings, Settings)  # noqa: S101 - This narrows the type for mypy.
    markers = get_current_replacement_markers(services, request, settings, stored)
    if stored and stored.properties != request.raw_properties:
        markers = compute_replacement_markers_after_rollback(stored.previous_markers, markers, settings)
    return _build_response_attributes(request, settings, markers)


def _build_response_attributes(
    request: Request, settings: Settings, markers: ReplacementMarkers, warnings: Sequence[str] = ()
) -> Attributes:
    template_attributes = {
        "Internet": find_internet_dependency(settings.base_user_data),
        "Warnings": "; ".join(warnings) or "none",
    }
    return {
        "Digest": _hash_properties(request.raw_properties),
        "Domain": settings.domain,
        **build_replacement_marker_attributes(markers, settings),
        **(template_attributes if settings.replacement_parameters else {}),
    }


def find_internet_dependency(document: bytes) -> str:
    """Return the first thing in the user's UserData that needs internet access, or an empty string.

    That is either the URL of a host outside the VPC, or an instruction that installs packages.
    """
    matches = (
        match[1].decode()
        for match in _INTERNET_ACCESS_PATTERN.finditer(_DESCRIPTION_PATTERN.sub(b"", document))
    )
    return next((text for text in matches if not _VPC_HOST_PATTERN.search(text)), "")


def _lock_and_read_stored_settings(
    services: Services, request: Request
) -> tuple[StoredSettings | None, LockRecord]:
    """Acquire the lock on the stack's settings in S3, and return the previous settings and the new lock.

    The previous settings are None unless the event is an Update of a stack that has stored settings.

    CloudFormation sends the event of a rollback while the function of the cancelled update may still be running.
    The lock is therefore written first, so that the older event can no longer write. Raises Overtaken if this event
    has already lost the lock to a later one.
    """
    while True:
        stored = services.state_store.read_settings(request.prefix)
        # Ignore settings that an earlier stack with this name has left behind.
        if stored is None or stored.stack_id != request.stack_id:
            return None, build_next_lock_record(LockRecord(), request.event_id, services.clock.time())
        lock = build_next_lock_record(stored.lock, request.event_id, services.clock.time())
        stored = replace(stored, lock=lock)
        if services.state_store.write_settings(request.prefix, stored):
            return stored if request.action == "Update" else None, lock


def _write_settings_if_lock_held(services: Services, prefix: str, record: StoredSettings) -> None:
    """Store the settings. Raises Overtaken, and writes nothing, if a later event holds the lock."""
    stored = services.state_store.read_settings(prefix)
    is_overtaken = stored and stored.stack_id == record.stack_id and stored.lock != record.lock
    if is_overtaken or not services.state_store.write_settings(prefix, record):
        raise Overtaken(f"a later event has changed the settings of {prefix}")


def _hash_properties(properties: tuple[tuple[str, object], ...]) -> str:
    return hashlib.sha256(json.dumps(properties).encode()).hexdigest()[:16]


def _check_no_etcd_resize_downgrade(settings: Settings, previous: StoredSettings | None) -> None:
    """Raise Refused if a newer release of etcd-resize has deployed the stack.

    This release may not understand the state that the newer one has stored.
    """
    deployed_release = dict(previous.properties).get("Release", "0") if previous else "0"
    if tuple(map(int, deployed_release.split("."))) > settings.template_release:
        this_release = ".".join(map(str, settings.template_release))
        raise Refused(
            f"this stack was deployed with release {deployed_release}, and this is release {this_release}",
            "update your checkout",
        )


def _validate_and_prepare_settings(
    stack: Stack, request: Request, record: StoredSettings, previous: StoredSettings | None, budget: float
) -> StoredSettings:
    """Validate new stack settings, prepare what they need, and return the settings record to store.

    The result is ``record`` with the values that the checks have looked up, such as the image's root device. The
    preparation creates missing certificate authorities, copies etcd's archive into the bucket, prepares the
    snapshot to restore, and takes over a cluster of release 0.2. Raises Refused or InvalidRequest for settings that
    cannot work.
    """
    services, settings = stack.services, stack.settings
    state, state_version = services.state_store.read_state(request.prefix)
    legacy_records = takeover.find_legacy_records(services, request, settings, state)
    if legacy_records:
        state = replace(
            takeover.build_state_from_legacy_records(settings.cluster, request.stack_id, legacy_records),
            lock=state.lock,
        )
    previous_properties = dict(record.previous_properties)
    _check_tls_unchanged(settings, state)
    _check_volume_fits_database_quota(settings, state, record)
    image = services.instances.describe_image(settings.image_id)
    record = _with_image(record, image)
    _check_restore_parameter_unchanged(settings, state, dict(record.previous_properties).get("RestoreFrom"))
    if request.action == "Create" and not (dict(record.properties)["RestoreFrom"] or settings.endpoints):
        _check_no_earlier_stack_failed_to_restore(services, request.stack_id)
    stack.stored_settings = record
    ownership.check_existing_endpoints_are_other_voters(stack, state, previous)
    ca_import.select_and_verify_authority(stack, state)
    _ensure_ca_and_check_credentials_readable(stack)
    if settings.copy_bucket not in {"", previous_properties.get("SnapshotCopyBucket")}:
        _check_offsite_bucket_by_writing_copies(stack, state)
    version, view, warnings = (
        "",
        None,
        [stack.authority.build_strict_tls_verification_warning() if stack.authority else ""],
    )
    warnings.append(str(find_volume_size_warning(settings.volume_gib, image) or ""))
    if state.restarts_on_new_instances:
        version = state.version
    elif state.members or settings.endpoints:
        view, cluster_warnings = _check_running_cluster(stack, state, record, budget)
        if legacy_records and (
            obstacle := takeover.find_foreign_member_blocking_upgrade(
                settings.cluster, request.stack_id, legacy_records, view
            )
        ):
            raise obstacle
        version = view.version
        warnings += cluster_warnings
    warnings.append(existing_cluster.check_logins_without_client_cert_auth(stack, state))
    longest_identity = Identity(
        settings.cluster, f"{settings.cluster}-7", "255.255.255.255", settings.tls_settings is not None
    )
    record = _add_published_etcd_releases(services, settings, record, version)
    stack.settings = with_published_etcd_releases(settings, record.published_releases)
    warnings[:0] = new_members.check_settings_of_update(record, previous, state, view)
    # Release 0.2 accepted the document, but did not store it.
    spec = replace(
        build_member_spec(stack.settings, stack.authority, longest_identity, "", version),
        already_validated=bool(legacy_records),
    )
    check_version_has_options(settings.etcd_options, spec.version)
    _check_user_data_has_no_new_problems(stack, spec, version)
    services.proxy.check_urls_reachable(_mirror_etcd_and_iter_download_urls(services, settings, spec, image))
    if settings.restore_from and not state.cluster_id:
        restore_sources = RestoreSources(services, settings, spec.version, settings.restore_leases)
        record = replace(
            record,
            restore_snapshot=restore_sources.validate_snapshot_and_revoke_leases(settings.restore_from)[0],
        )
    if legacy_records:
        takeover.write_migrated_state(services, request.prefix, state, state_version)
        record = replace(record, legacy_user_data=dict(record.properties)["BaseUserData"])
    warnings += [
        ca_import.build_shared_ca_warning(stack),
        releases.describe_untested_version(spec.version or version),
        *record.warnings,
    ]
    ca_import.import_authority_if_pending(stack)
    record = replace(record, version=version, warnings=tuple(filter(None, warnings)))
    for warning in record.warnings:
        logger.warning("%s", warning)
    return record


def _with_image(record: StoredSettings, image: ImageDescription) -> StoredSettings:
    """Return a copy of the settings record that describes this image."""
    return replace(
        record,
        root_device=image.root_device,
        architecture=image.architecture,
        image_size=image.size,
        image_name=image.name,
    )


def _check_running_cluster(
    stack: Stack, state: State, record: StoredSettings, budget: float
) -> tuple[ClusterView, list[str]]:
    """Raise Refused if the running cluster cannot take the new settings. Otherwise, return its view and warnings."""
    settings = stack.settings
    had_existing_endpoints = bool(dict(record.previous_properties).get("ExistingEndpoints"))
    replaces_members = record.markers.current != record.previous_markers.current
    changes_members = replaces_members or settings.size != len(state.members)
    becomes_standalone = had_existing_endpoints and not settings.endpoints
    with existing_cluster.add_join_obstacles_to_refusal(stack, state):
        view = _run_preflight_check(
            stack, state, budget, becomes_standalone=becomes_standalone, replaces_members=replaces_members
        )
    existing_cluster.check_upgrade_keeps_login(stack, state, view)
    return view, [
        ownership.format_disowned_cluster_warning(stack, state, view),
        *existing_cluster.examine_existing_members(stack, state, view),
        _check_upgrade_keeps_v2_api(stack, state, record, view, changes_members=changes_members),
    ]


def _check_upgrade_keeps_v2_api(
    stack: Stack, state: State, record: StoredSettings, view: ClusterView, *, changes_members: bool
) -> str:
    """Raise Refused if an etcd upgrade would remove the v2 API while a member still serves that API.

    Otherwise, return a warning about the v2 API, or an empty string. Replacing single members, as healing does, is
    not an upgrade unless the same update also selects a different etcd.
    """
    settings, before, after = stack.settings, dict(record.previous_properties), dict(record.properties)
    selects_other_etcd = any(
        before.get(name) != after[name] for name in ("EtcdVersion", "EtcdRelease", "EtcdImage")
    )
    if not v2_api.is_supported_by(view.version) or not (changes_members or selects_other_etcd):
        return ""
    new_version = choose_etcd_source(
        with_published_etcd_releases(settings, record.published_releases), view.version
    ).version
    loses_v2_api = v2_api.is_removed_by_upgrade(view.version, new_version) and (
        selects_other_etcd
        or settings.size > len(state.members)
        or _replaces_all_members(record, settings.size)
    )
    try:
        serving_members = stack.connect(state).examine(view.cluster_id, "", "").v2_member_names
    except Retryable as reason:
        if loses_v2_api:
            raise Refused.from_problem(reason.problem) from reason
        return ""
    if serving_members and loses_v2_api:
        raise v2_api.build_upgrade_error(serving_members)
    return v2_api.build_v2_api_loss_warning(
        serving_members, new_version, collect_user_configuration(settings)
    )


def _replaces_all_members(record: StoredSettings, size: int) -> bool:
    """Return whether this stack update replaces the instance of every member."""
    markers = [*zip(record.markers.current[:size], record.previous_markers.current[:size], strict=False)]
    return bool(markers) and all(new != old for new, old in markers)


def _should_look_up_etcd_releases(settings: Settings, record: StoredSettings, version: str) -> bool:
    """Return whether to look for etcd releases that are newer than the known ones.

    A stack that pins its etcd never looks. A new cluster looks if it installs etcd's official archives. A running
    cluster looks if all its members are replaced, or if it runs a release that is newer than all known ones.
    """
    if settings.version.name or settings.release or settings.image:
        return False
    if not version:
        return not record.published_releases and choose_etcd_source(settings, None).release is not None
    known = {**record.published_releases, **releases.ARCHIVE_CHECKSUMS}
    is_behind = version not in known and not releases.find_newer_patch_release(version, known)
    return is_behind or _replaces_all_members(record, settings.size)


def _add_published_etcd_releases(
    services: Services, settings: Settings, record: StoredSettings, version: str
) -> StoredSettings:
    """Look up newer patch releases of etcd if necessary, and return ``record`` with their checksums added.

    ``version`` is the etcd version of the cluster, or empty for a new cluster. The archive of the release that new
    members will get is copied into the bucket. If the lookup or the download fails, they get a known release
    instead, and the record of a new cluster gets a warning.
    """
    if not _should_look_up_etcd_releases(settings, record, version):
        return record
    # The cached lookup hides a failure, which a new cluster must report.
    look_up = services.find_published_releases if version else services.fetch_newer_releases
    try:
        published = {**record.published_releases, **look_up(version or releases.DEFAULT_VERSION)}
        etcd = choose_etcd_source(with_published_etcd_releases(settings, published), version or None)
        if etcd.version in published and etcd.release:
            mirror_and_presign_etcd_archive(services, settings.cluster, etcd.release, record.architecture)
    except (InvalidRequest, Refused) as error:
        if version:
            logger.warning("%s", error)
            return record
        warning = (
            f"the cluster starts on etcd {releases.DEFAULT_VERSION}, which may be outdated: {error.problem.text}."
            f" If etcd-resize status names a newer patch release, run {REPLACE_ALL_COMMAND}"
        )
        return replace(record, warnings=(*record.warnings, warning))
    return replace(record, published_releases=published)


def _check_user_data_has_no_new_problems(stack: Stack, spec: MemberSpec, version: str) -> None:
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
        logger.warning("%s", error.full_message)
        userdata.render(settings.dialect, replace(spec, already_validated=True), settings.base_user_data)


def _find_previous_user_data_problems(stack: Stack, member: Identity, version: str) -> tuple[str, ...]:
    """Return the mistakes in the ``BaseUserData`` that the stack had before this update."""
    try:
        previous_settings = parse_stored_settings(
            dict(stack.stored_settings.previous_properties), stack.stored_settings.documents
        )
        previous_stack = Stack(stack.services, stack.prefix, previous_settings)
        spec = build_member_spec(previous_stack.settings, previous_stack.authority, member, "", version)
        userdata.render(previous_settings.dialect, spec, previous_settings.base_user_data)
    except InvalidRequest as error:
        return error.problems
    return ()


def _ensure_ca_and_check_credentials_readable(stack: Stack) -> None:
    """Raise Refused if the etcd user's password or the CA certificate cannot be read.

    A missing certificate authority is created first.
    """
    if stack.settings.user:
        _retry_until_permitted(
            stack.services, lambda: stack.services.secrets.read_password(stack.settings.secret)
        )
    if not ca_import.is_import_pending(stack):
        _ensure_certificate_authorities(stack)
    if stack.authority:
        stack.authority.get_ca_bundle()


def _ensure_certificate_authorities(stack: Stack, *, is_rollback: bool = False) -> None:
    """Create the cluster's certificate authorities if they are missing.

    If the stack inherits the CA of an earlier cluster, the records of its client certificates are imported, too. A
    stack that joins an existing cluster creates nothing, because only the owner of that cluster can change its CA.
    During a rollback, a failure is logged and is not raised.
    """
    if stack.authority and not stack.settings.endpoints:
        try:
            store, inherited = stack.services.state_store, stack.authority.read_inherited_clients()
            if inherited and not store.read_client_certificate_registry(stack.prefix).certificates:
                store.write_client_certificate_registry(stack.prefix, inherited)
            stack.authority.ensure_authorities()
        except Refused as reason:
            if not is_rollback:
                raise
            logger.warning("%s", reason)


def _mirror_etcd_and_iter_download_urls(
    services: Services, settings: Settings, spec: MemberSpec, image: ImageDescription
) -> Iterator[str]:
    """Yield the URL from which new instances download etcd, so that the caller can test its reachability.

    Nothing is yielded if the URL is unknown or cannot be tested. Unless the user has configured another source,
    this copies etcd's archive into the bucket, and yields its presigned URL.
    """
    user_data = (
        settings.base_user_data
        + b"\n"
        + userdata.decode_user_data_and_strip_comments(settings.base_user_data)
    )
    if spec.release and not settings.release:
        yield mirror_and_presign_etcd_archive(
            services, settings.cluster, spec.release, image.architecture
        ).url
    elif settings.public_addresses or _PROXY_PATTERN.search(user_data):
        # The proxy function has no public address and no HTTP proxy, so it cannot test the URL.
        return
    elif spec.release:
        yield spec.release.url
    elif spec.image:
        yield f"https://{spec.image.partition('/')[0]}"
    elif image.owner in PACKAGE_MIRROR_BY_IMAGE_OWNER and not _CUSTOM_MIRROR_PATTERN.search(user_data):
        yield PACKAGE_MIRROR_BY_IMAGE_OWNER[image.owner]


def _check_tls_unchanged(settings: Settings, state: State) -> None:
    """Raise Refused if the update turns TLS on or off."""
    member_tls_modes = {managed.identity.tls for managed in state.members}
    if member_tls_modes and member_tls_modes != {settings.tls_settings is not None}:
        current = "on" if True in member_tls_modes else "off"
        raise Refused("Tls cannot be changed", f"set Tls={current} again, or create a new cluster")


def _check_restore_parameter_unchanged(
    settings: Settings, state: State, previous_snapshot: str | None
) -> None:
    """Raise Refused if the parameter RestoreFrom names a new snapshot although the cluster already exists.

    An existing cluster keeps its data, so the snapshot would not be restored. ``previous_snapshot`` is the previous
    value of RestoreFrom, or None if that is unknown.
    """
    if state.cluster_id and settings.restore_from and previous_snapshot not in (None, settings.restore_from):
        raise Refused(
            "RestoreFrom is only for a new cluster, and this stack has one",
            'set RestoreFrom="", and create another stack if you want the data of the snapshot',
        )


def _check_offsite_bucket_by_writing_copies(stack: Stack, state: State) -> None:
    """Raise Refused if the bucket for offsite snapshot copies is not durable or not writable.

    The test writes the stack's parameters and its certificate authority to the bucket. Call this only when
    ``SnapshotCopyBucket`` changes. A bucket that fails later must not block other updates.
    """
    bucket, account = (
        stack.services.open_copy_bucket(stack.settings.copy_bucket),
        stack.stored_settings.stack_id.split(":")[4],
    )
    _retry_until_permitted(stack.services, lambda: bucket.check_is_offsite_with_object_lock(account))
    _retry_until_permitted(stack.services, lambda: offsite_copies.copy_parameters_and_authority(stack, state))


def _check_volume_fits_database_quota(settings: Settings, state: State, record: StoredSettings) -> None:
    """Raise Refused if the EBS volume is too small for etcd's database quota.

    An existing cluster may keep a volume that is too small until an update changes the volume or the quota.
    """
    before, after = dict(record.previous_properties), dict(record.properties)
    is_unchanged = all(
        after[name] == before.get(name, after[name]) for name in ("VolumeSize", "QuotaBackendBytes")
    )
    if not (state.members and is_unchanged) and (
        error := find_volume_size_error(settings.volume_gib, settings.quota)
    ):
        raise error


def _run_preflight_check(
    stack: Stack, state: State, budget: float, *, becomes_standalone: bool, replaces_members: bool
) -> ClusterView:
    """Check that the cluster can be changed now, and return its members and their health.

    Raises Refused if the cluster cannot be changed, so that no instance is created in vain. ``replaces_members``
    says whether the update replaces any member. ``becomes_standalone`` says whether it removes ExistingEndpoints.
    """
    services, settings = stack.services, stack.settings
    change = RequestedChange(
        settings.size, settings.quota, frozenset(state.quotas), becomes_standalone, replaces_members
    )
    # The functions need etcd's role root only if members join or leave.
    changes_members = replaces_members or settings.size != len(state.members)
    # A name that occurs in BaseUserData counts as resolvable, because the document may add it to /etc/hosts.
    user_data = settings.base_user_data.decode(errors="replace")
    resolves = cache(lambda name: name in user_data or services.proxy.can_resolve(name))

    def plan_preflight(view: ClusterView, _: Progress) -> Plan:
        names = () if change.managed_addresses else collect_dns_names(view)
        return preflight_check(view, change, {name for name in names if not resolves(name)})

    timeout = min(budget, HEALTH_TIMEOUT_SECONDS, settings.timeout)
    gateway = stack.connect(state, renew=True)

    def observe() -> ClusterView:
        view = gateway.view()
        if changes_members and view.has_quorum:
            gateway.authorize()
        return view

    loop = ControlLoop({}, services.clock, services.clock.monotonic() + timeout)
    try:
        return loop.run(observe, plan_preflight)
    except GaveUp as reason:
        raise Refused.from_problem(reason.problem) from reason


def _check_no_earlier_stack_failed_to_restore(services: Services, stack_id: str) -> None:
    """Raise Refused if an earlier stack with this name failed before it had restored its snapshot.

    This protects a new stack without ``RestoreFrom``, whose cluster would be empty. If the earlier stacks cannot be
    listed, nothing is refused.
    """
    name = parse_stack_name(stack_id)
    try:
        snapshot = find_restore_uri_of_failed_stack(services.stacks.list_parameters_of_failed_stacks(name))
    except Refused as reason:
        logger.warning("cannot determine whether an earlier stack failed to restore a snapshot: %s", reason)
        return
    if snapshot:
        raise Refused(
            f"the last stack {name} failed before it had restored its snapshot",
            f"set RestoreFrom={snapshot}, or for an empty cluster RestoreFrom={RESTORE_FROM_OFF}",
        )
