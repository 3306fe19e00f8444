"""Handle ``Custom::EtcdMember``, which generates the UserData of a new instance and never changes the cluster."""

from __future__ import annotations

import logging
from contextlib import suppress
from dataclasses import replace
from itertools import chain

from etcd_resize.cloudformation import response, user_data_parts
from etcd_resize.cloudformation.member_spec import build_member_spec
from etcd_resize.cloudformation.properties import MemberProperties, Settings, UserDataPartProperties
from etcd_resize.cloudformation.request import Request
from etcd_resize.engine.etcd_archive import mirror_and_presign_etcd_archive
from etcd_resize.engine.services import Attributes, Services
from etcd_resize.engine.stack import ManagedStack
from etcd_resize.errors import REPORT_BUG_REMEDY, RETRY_LATER_REMEDY, Forbidden, Missing, Refused, Retryable
from etcd_resize.etcd import releases
from etcd_resize.instance import userdata
from etcd_resize.model.aws.instances import TERMINATED
from etcd_resize.model.aws.stack_description import build_cluster_token
from etcd_resize.model.identity import DesiredMember, Identity
from etcd_resize.model.maintenance.adoption import PEER_NAME_CHECK
from etcd_resize.model.records import MemberRecord, State, get_member_record_key
from etcd_resize.model.specs import AGENT_VERSION, DEFAULT_ROOT_DEVICE, MemberSpec
from etcd_resize.resources.lifecycle import EDITS_PAGE, ignore_cluster_if_gone

logger = logging.getLogger(__name__)


class NameCannotChange(Refused):
    """An event asks for another name at the same address. The resource of an Update keeps its physical ID."""


def handle_member_resource(services: Services, request: Request) -> Attributes:
    """Return the UserData and launch properties of a member's EC2 instance, for a CloudFormation event.

    This handles ``Custom::EtcdMember``. The properties of a new member are stored in its record in S3. Delete
    records that the member has left, and returns nothing.
    """
    properties = request.properties
    previous = request.previous_identity
    if isinstance(properties, UserDataPartProperties):
        return {"UserData": _read_user_data_overflow_chunk(services, properties)}
    if not isinstance(properties, MemberProperties):
        if previous:
            _record_that_member_left(services, previous)
        return {}

    attributes = _find_stored_attributes(services, request, properties)
    if attributes is None:
        stack = ManagedStack(services, properties.settings_prefix)
        attributes = _build_and_store_launch_attributes(stack, request, properties)
    return _truncate_user_data_to_fit_response(request, attributes)


def _find_stored_attributes(
    services: Services, request: Request, properties: MemberProperties
) -> Attributes | None:
    """Return the attributes of a member whose instance exists, or None if the member is new.

    CloudFormation would restart or replace an instance that gets other attributes. This therefore raises Missing if
    they were deleted, and NameCannotChange if the event asks for another name.
    """
    identity = properties.identity
    previous = request.previous_identity
    record = services.state_store.read_member_record(identity)
    stored = _get_attributes(record) if record and record.response else None
    if record and _should_reuse_stored_response(record, request):
        return stored

    state = ManagedStack(services, properties.settings_prefix).state
    is_known = identity in {previous, *(managed.identity for managed in state.members)}
    if request.action == "Update" and is_known and not stored:
        raise Missing(get_member_record_key(identity))

    # The resource may have got another logical ID, so the address tells whether the instance exists.
    running = _find_running_member(services, state, identity.address)
    if running == identity:
        if not stored:
            raise Missing(get_member_record_key(identity))
        return stored

    keeps_address = request.action == "Update" and previous and previous.address == identity.address
    current = previous if keeps_address else running
    if current:
        raise _build_name_error(current, identity)

    # A rename has marked the record as left, but a rollback returns to the instance that still exists.
    if request.action == "Update" and stored and _is_awaiting_cleanup(services, state, identity):
        return stored
    return None


def _get_attributes(record: MemberRecord) -> Attributes:
    """Return the attributes in a member's record. A record that release 0.2 has stored lacks RootDevice."""
    return {"RootDevice": DEFAULT_ROOT_DEVICE, **dict(record.response)}


def _find_running_member(services: Services, state: State, address: str) -> Identity | None:
    """Return the stack's member at this address, unless EC2 shows its instance as terminated."""
    for managed in state.members:
        if managed.identity.address == address and not _is_terminated(services, managed.instance):
            return managed.identity
    return None


def _is_awaiting_cleanup(services: Services, state: State, identity: Identity) -> bool:
    """Return whether the member was desired before the last update, and its instance may still exist."""
    for entry in chain.from_iterable(state.reconciled_member_lists):
        desired = DesiredMember.parse(entry)
        if desired and (desired.name, desired.identity.address) == (identity.name, identity.address):
            return not _is_terminated(services, desired.instance)
    return False


def _is_terminated(services: Services, instance: str) -> bool:
    """Return whether EC2 shows an instance as terminated. A failed lookup must not block a rollback."""
    if not instance:  # A stored member can lack the ID of its instance.
        return False
    try:
        return services.instances.get_state_and_scheduled_stop(instance).state == TERMINATED
    except (Refused, Retryable) as reason:
        logger.warning("%s", reason)
        return False


def _build_name_error(current: Identity, requested: Identity) -> NameCannotChange:
    """Return the refusal of another name for an instance, which reads its name only at its first boot."""
    if current.cluster != requested.cluster:
        return NameCannotChange("ClusterName cannot be changed", f"set it to {current.cluster} again")
    return NameCannotChange(
        f"the member {current.name} cannot get the name {requested.name} while it keeps its address",
        f"set its name to {current.name} again, or also give it a new address, as the other Colour of member.yaml"
        f" does. See {EDITS_PAGE}",
    )


def _record_that_member_left(services: Services, identity: Identity) -> None:
    """Mark a member's record, so that a new member at the same address does not get its UserData.

    A denial is only logged, because a failure would block a rollback, and would not mark the record either.
    """
    try:
        if record := services.state_store.read_member_record(identity):
            # If the record has changed meanwhile, it belongs to a new member at the same address, and must stay.
            services.state_store.write_member_record_if_unchanged(identity, replace(record, state="left"))
    except Forbidden as denial:
        logger.warning("%s", denial)


def _compute_response_bytes_for_user_data(request: Request, attributes: Attributes) -> int:
    """Return how many bytes of UserData fit into the CloudFormation response beside the other attributes."""
    return response.compute_free_response_bytes(
        request.physical_id, request.stack_id, request.logical_id, {**attributes, "UserData": ""}
    )


def _truncate_user_data_to_fit_response(request: Request, attributes: Attributes) -> Attributes:
    """Return the attributes with only as much of the UserData as fits into the response."""
    return {
        **attributes,
        "UserData": user_data_parts.get_first_chunk(
            attributes["UserData"], _compute_response_bytes_for_user_data(request, attributes)
        ),
    }


def _read_user_data_overflow_chunk(services: Services, properties: UserDataPartProperties) -> str:
    """Return one chunk of a member's UserData that did not fit into the first CloudFormation response.

    The chunk is cut from the member's record in S3. If the first response contained the whole UserData, the chunk
    is empty and the record is not read. Raises Missing if the record does not have that UserData.
    """
    if user_data_parts.is_whole_user_data(properties.first_part):
        return ""
    record = services.state_store.read_member_record(properties.identity)
    user_data = dict(record.response).get("UserData", "") if record else ""
    if not user_data.startswith(properties.first_part):
        raise Missing(get_member_record_key(properties.identity))
    return user_data_parts.get_continuation_chunk(user_data, properties.first_part, properties.number)


def _should_reuse_stored_response(record: MemberRecord, request: Request) -> bool:
    """Return whether CloudFormation should get the same response for this member as before.

    The response is stored in the member's record. It is reused if the member stays, if a rollback returns to the
    member, and if Lambda retries the event. It is not reused for a new member that has the address of a member that
    has left.
    """
    if not record.response:
        return False
    if request.action == "Create":
        return record.request_id == request.request_id
    return record.state != "left" or str(request.previous_identity) == request.physical_id


def _build_and_store_launch_attributes(
    stack: ManagedStack, request: Request, properties: MemberProperties
) -> Attributes:
    """Build the UserData and launch properties of a new member's instance, store them in S3, and return them.

    This also copies etcd's release archive into the bucket if the instance needs it. Raises Refused if the member's
    etcd version conflicts with the cluster's.
    """
    services = stack.services
    state = ignore_cluster_if_gone(services, stack.state)

    stored = stack.stored_settings
    settings = stack.settings
    identity = replace(properties.identity, cluster=stack.cluster, tls=settings.tls_settings is not None)
    token = build_cluster_token(settings.cluster, stored.stack_id)
    version = state.version or stored.version
    spec = build_member_spec(stack.settings, stack.authority, identity, token, version)
    upload_url_prefix = services.restore_folder.get_upload_url_prefix(settings.cluster)
    spec = replace(spec, already_validated=True, lenient=stored.lenient, upload_url_prefix=upload_url_prefix)

    if spec.release and not settings.release:
        spec = replace(
            spec,
            release=mirror_and_presign_etcd_archive(
                services, settings.cluster, spec.release, stored.architecture
            ),
        )

    voters = [version] if version else []
    install_method = userdata.RENDERERS[settings.dialect].install_method
    if obstacle := releases.find_version_conflict_in_deployment(spec.version, voters, install_method):
        raise obstacle.with_context(f"{identity.name} cannot {'join' if version else 'start a cluster'}")

    attributes = {
        "Name": identity.name,
        **dict(settings.instance_attributes),
        "VolumeSize": str(max(settings.volume_gib, stored.image_size)),
        "RootDevice": stored.root_device,
        "HttpTokens": userdata.get_imds_http_tokens_option(settings.dialect),
    }
    attributes["UserData"] = _render_user_data_inline_or_via_s3(
        services, settings, spec, _compute_response_bytes_for_user_data(request, attributes)
    )

    instance_settings = {
        **dict(settings.launch_settings),
        "EtcdVersion": spec.version or releases.DISTRIBUTION,
        "Release": AGENT_VERSION,
        **({PEER_NAME_CHECK: "on" if spec.peer_common_name else "off"} if identity.tls else {}),
    }
    record = MemberRecord(
        "added", request.request_id, tuple(attributes.items()), tuple(instance_settings.items())
    )
    if services.state_store.write_member_record_if_unchanged(identity, record):
        return attributes

    # Lambda has run this event twice. Both invocations must return the same attributes, because the further parts
    # of the UserData are cut from the record.
    existing_record = services.state_store.read_member_record(identity)
    if existing_record is None or existing_record.request_id != request.request_id:
        raise Refused(f"another event has written the record of {identity.name}", RETRY_LATER_REMEDY)
    return dict(existing_record.response)


def _render_user_data_inline_or_via_s3(
    services: Services, settings: Settings, spec: MemberSpec, available_bytes: int
) -> str:
    """Render the UserData of a member's instance, and return it in base64.

    If the document does not fit into the ``available_bytes`` of the response, it is stored in the bucket, and a
    short document that fetches it is returned instead.
    """
    document = userdata.render(settings.dialect, spec, settings.base_user_data)
    try:
        return userdata.encode(settings.dialect, document, available_bytes)
    except userdata.TooLarge:
        url = services.snapshots.upload_and_presign_user_data(spec.identity, document)

    fetch_document = userdata.render_fetcher(settings.dialect, url, document)
    with suppress(userdata.TooLarge):
        return userdata.encode(settings.dialect, fetch_document, available_bytes)
    try:
        return userdata.encode(
            settings.dialect, fetch_document, user_data_parts.compute_max_user_data_length(available_bytes)
        )
    except userdata.TooLarge as error:
        raise Refused(
            f"AWS's link to the UserData of {spec.identity} is too long: {error}", REPORT_BUG_REMEDY
        ) from error
