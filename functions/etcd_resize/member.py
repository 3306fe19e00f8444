"""``Custom::EtcdMember``: writes the UserData of a new instance. It changes no cluster.

Instances get etcd's archive from the stack's bucket, so they need no internet stack.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from dataclasses import replace

from etcd_resize.aws.bucket import record_key
from etcd_resize.cloudformation import response, user_data_parts
from etcd_resize.cloudformation.request import MemberProperties, PartProperties, Request, Settings
from etcd_resize.errors import BUG, LATER, Missing, Refused
from etcd_resize.etcd import releases
from etcd_resize.etcd.releases import of_machine
from etcd_resize.etcd.tuning import client_settings, log_settings
from etcd_resize.instance import userdata
from etcd_resize.model.membership import Identity, metrics_url
from etcd_resize.model.records import MemberRecord, cluster_token
from etcd_resize.model.specs import PROGRAMS, ROOT_DEVICE, EtcdSource, MemberSpec, Release
from etcd_resize.services import Answer, Services
from etcd_resize.stack import Stack

logger = logging.getLogger(__name__)


def provided_archive(services: Services, cluster: str, release: Release, architecture: str) -> Release:
    """The same archive at a URL of the bucket, which works for an hour.

    The function downloads it once for each cluster. ``architecture`` as EC2 calls it. Raises Refused if that fails.
    """
    url, name = _named(release, architecture)
    there = services.snapshots.archived(cluster, name)
    if not there:
        there = services.snapshots.archive(cluster, name, _downloaded(services, url, release))
        logger.info("new instances get etcd from %s", there)
    return replace(release, url=services.snapshots.lend(there))


def read_archive(services: Services, cluster: str, release: Release, architecture: str) -> bytes:
    """The archive, from the bucket if it is there, else from the internet."""
    url, name = _named(release, architecture)
    there = services.snapshots.archived(cluster, name)
    return _downloaded(services, services.snapshots.lend(there) if there else url, release)


def _named(release: Release, architecture: str) -> tuple[str, str]:
    """The URL of the archive, and its name in the bucket, in which its sha256 is."""
    url = of_machine(release.url, architecture)
    return url, f"{'-'.join(checksum[:8] for checksum in release.sums)}/{url.rpartition('/')[2]}"


def _downloaded(services: Services, url: str, release: Release) -> bytes:
    try:
        return services.download(url, release.sums)
    except (OSError, ValueError) as problem:
        where = url.partition("?")[0]
        raise Refused(
            f"cannot download etcd from {where} ({problem})", "deploy again, or set EtcdRelease to a mirror"
        ) from problem


def handle(services: Services, request: Request) -> Answer:
    """Create and Update answer with the properties of the instance. Delete notes that its member has left."""
    properties, previous = request.properties, request.previous_identity
    if isinstance(properties, PartProperties):
        return {"UserData": _part(services, properties)}
    if not isinstance(properties, MemberProperties):
        if previous and (record := services.state_store.member(previous)):
            services.state_store.record_member(previous, replace(record, state="left"))
        return {}
    record = services.state_store.member(properties.identity)
    if record and _is_answered_again(record, request):
        return _fitted(request, {"RootDevice": ROOT_DEVICE, **dict(record.answer)})  # release 0.2 lacks it
    stack = Stack(services, properties.settings)
    state = stack.state
    stays = properties.identity in {previous, *(managed.identity for managed in state.members)}
    if request.action == "Update" and stays and not (record and record.answer):
        raise Missing(record_key(properties.identity))  # other UserData would restart its instance
    return _fitted(request, _create(stack, request, properties))


def _room(request: Request, answered: Answer) -> int:
    """Bytes that the answer has for UserData."""
    return response.room(
        request.physical_id, request.stack_id, request.logical_id, {**answered, "UserData": ""}
    )


def _fitted(request: Request, answered: Answer) -> Answer:
    return {**answered, "UserData": user_data_parts.start(answered["UserData"], _room(request, answered))}


def _part(services: Services, properties: PartProperties) -> str:
    """More of the UserData in the member's record. If the member's answer was whole, the record is not needed."""
    if user_data_parts.is_whole(properties.after):
        return ""
    record = services.state_store.member(properties.identity)
    user_data = dict(record.answer).get("UserData", "") if record else ""
    if not user_data.startswith(properties.after):
        raise Missing(record_key(properties.identity))
    return user_data_parts.part(user_data, properties.after, properties.number)


def _is_answered_again(record: MemberRecord, request: Request) -> bool:
    """Whether the event gets the earlier answer again.

    It does if the member stays, if a rollback goes back to it, and if Lambda runs the event again. It does not for a
    new member that has the address of one that has left.
    """
    if not record.answer:
        return False
    if request.action == "Create":
        return record.request_id == request.request_id
    return record.state != "left" or str(request.previous_identity) == request.physical_id


def _create(stack: Stack, request: Request, properties: MemberProperties) -> Answer:
    services, state = stack.services, stack.state
    if request.action == "Update" and state.cluster_id and not state.accepted:
        raise Refused(
            "an update to another release cannot replace members",
            "deploy it with the old colours first, then replace them",
        )
    stored, settings = stack.stored, stack.settings
    identity = replace(properties.identity, cluster=stack.cluster, tls=settings.trust is not None)
    token = cluster_token(settings.cluster, stored.stack_id)
    version = state.version or stored.version
    spec = spec_of(stack, identity, token, version)
    uploads = services.restore_folder.uploads(settings.cluster)
    spec = replace(spec, accepted=True, lenient=stored.lenient, uploads=uploads)
    if spec.release and not settings.release:
        spec = replace(
            spec, release=provided_archive(services, settings.cluster, spec.release, stored.architecture)
        )
    if obstacle := releases.obstacle(spec.version, [version] if version else []):
        raise obstacle.within(f"{identity.name} cannot {'join' if version else 'start a cluster'}")
    answered = {
        "Name": identity.name,
        **dict(settings.instance),
        "VolumeSize": str(max(settings.volume, stored.image_size)),
        "RootDevice": stored.root_device,
        "HttpTokens": userdata.http_tokens(settings.dialect),
    }
    answered["UserData"] = _user_data(services, settings, spec, _room(request, answered))
    made_with = {
        **dict(settings.described),
        "EtcdVersion": spec.version or releases.DISTRIBUTION,
        "Release": PROGRAMS,
    }
    record = MemberRecord("added", request.request_id, tuple(answered.items()), tuple(made_with.items()))
    if services.state_store.add_member(identity, record):
        return answered
    # Lambda runs the event twice. Both must answer the same, because the other parts are cut from the record
    other = services.state_store.member(identity)
    if other is None or other.request_id != request.request_id:
        raise Refused(f"another event has written the record of {identity.name}", LATER)
    return dict(other.answer)


def spec_of(stack: Stack, identity: Identity, token: str, version: str) -> MemberSpec:
    """All that the instance must be told. ``version``: of the etcd in the cluster, empty for a new cluster."""
    settings, authority = stack.settings, stack.authority
    configured = userdata.configuring(settings.base)
    etcd = etcd_of(settings, version or None)
    metrics = (("ETCD_LISTEN_METRICS_URLS", metrics_url(identity.address)),) if settings.prometheus else ()
    return MemberSpec(
        identity,
        token,
        settings=(
            *settings.tuning,
            *metrics,
            *releases.corruption_checks(etcd.version, configured),
            *log_settings(etcd.version, dict(settings.instance)["InstanceType"], configured),
            *client_settings(etcd.version, configured),
        ),
        release=etcd.release,
        image=etcd.image,
        version=etcd.version,
        authority=authority.certificate() if authority else "",
        peers=authority.peers() if authority else "",
    )


def etcd_of(settings: Settings, version: str | None) -> EtcdSource:
    """The etcd of a new instance: that of the user's mirror, or else what fits the cluster.

    ``version``: of the etcd in the cluster, None if the instance starts one.
    """
    if settings.release or settings.image:
        named = releases.of_release(settings.release.url if settings.release else settings.image)
        return EtcdSource(named, settings.release, settings.image)
    configured = userdata.configuring(settings.base)
    installs = userdata.RENDERERS[settings.dialect].installs
    return releases.choose(settings.version, installs, configured, None if version is None else [version])


def _user_data(services: Services, settings: Settings, spec: MemberSpec, room: int) -> str:
    """The UserData. One that is too large for the answer is kept in the bucket, and a short one fetches it."""
    document = userdata.render(settings.dialect, spec, settings.base)
    try:
        return userdata.encode(settings.dialect, document, room)
    except userdata.TooLarge:
        url = services.snapshots.keep(spec.identity, document)
    short = userdata.fetching(settings.dialect, url, document)
    with suppress(userdata.TooLarge):
        return userdata.encode(settings.dialect, short, room)
    try:
        return userdata.encode(settings.dialect, short, user_data_parts.capacity(room))
    except userdata.TooLarge as problem:
        raise Refused(
            f"AWS's link to the UserData of {spec.identity} is too long: {problem}", BUG
        ) from problem
