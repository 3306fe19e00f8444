"""``Custom::EtcdSettings``: checks all settings of the stack together, before anything costs money, and stores them.

Two more things are read once and stored with the settings: the user's own UserData, if it is an object in a bucket, and
the replacement markers of the members.
"""

from __future__ import annotations

import base64
import hashlib
import json
import logging
import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import cache
from typing import TypeVar

from etcd_resize import member, takeover
from etcd_resize.aws import Forbidden, retried
from etcd_resize.cloudformation.forms import replacements
from etcd_resize.cloudformation.request import Request, Settings, settings_of
from etcd_resize.errors import GaveUp, InvalidRequest, Overtaken, Refused, Retryable
from etcd_resize.etcd import releases
from etcd_resize.instance import user_document, userdata
from etcd_resize.member import spec_of
from etcd_resize.model.membership import ClusterView, Identity
from etcd_resize.model.plan import Plan
from etcd_resize.model.records import Deployed, KeptSettings, LockRecord, Markers, State, child_of, stack_name
from etcd_resize.model.specs import Archives, Image, MemberSpec
from etcd_resize.planning import v2_api
from etcd_resize.planning.advertised import dns_names
from etcd_resize.planning.replacing import (
    all_at_once,
    first_markers,
    next_markers,
    one_by_one,
    restored_markers,
)
from etcd_resize.planning.rules import (
    EMPTY,
    HEALTH_PATIENCE,
    Change,
    Progress,
    forgotten,
    larger_volume,
    plan_look,
    volume_obstacle,
)
from etcd_resize.restore.restorations import Restorations
from etcd_resize.services import Answer, Services
from etcd_resize.stack import Stack, next_lock, rolls_back, with_published
from etcd_resize.steps import Loop
from etcd_resize.upkeep import copies

PATIENCE, PAUSE = 20.0, 4.0
"""Seconds. A permission that the same update has given to the function takes effect only after a while."""
_T = TypeVar("_T")


def documents(services: Services, address: str, before: KeptSettings | None) -> tuple[tuple[str, str], ...]:
    """What the settings are to keep, by address: the document at ``address``, and the one a rollback goes back to.

    ``address``: ``s3://bucket/key``, or empty if ``BaseUserData`` has the document itself. Raises Refused or
    InvalidRequest.
    """
    last = dict(before.properties).get("BaseUserData", "") if before else ""
    stored = {where: text for where, text in before.documents if where == last} if before else {}
    if address and address not in stored:
        try:
            document = user_document.plain(_read(services, address))
        except ValueError as problem:
            raise InvalidRequest(f"BaseUserData {problem}") from problem
        stored[address] = base64.b64encode(document).decode()
    return tuple(stored.items())


def merged_document(before: KeptSettings | None) -> str:
    """See ``KeptSettings``. ``before``: the settings until now, None for a new stack."""
    if before is None:
        return "-"
    last = dict(before.properties).get("BaseUserData", "")
    return last if before.merged_document is None else before.merged_document


def _read(services: Services, address: str) -> bytes:
    return _patiently(services, lambda: services.snapshots.document(address, user_document.LIMIT + 1))


def _patiently(services: Services, call: Callable[[], _T], refusal: type[Refused] = Forbidden) -> _T:
    """The result of ``call``, which raises Retryable or ``refusal`` while it has no permission.

    Raises Refused after a while.
    """
    return retried(call, (refusal, Retryable), PATIENCE, PAUSE, services.clock)


NESTED_MEMBER = re.compile("-Member([1-7])-[A-Z0-9]+$")
"""The end of the name of a member's nested stack."""
MARKER = "Colour"
"""The parameter of ``member.yaml`` that has the marker."""


def in_force(
    services: Services, request: Request, settings: Settings, stored: KeptSettings | None
) -> Markers:
    """The markers before this event; none for a template that does not ask for them.

    If the bucket does not have them, as after an update from release 0.4, they are those of the members' nested stacks.
    """
    if not settings.asked:
        return Markers()
    if stored and stored.markers.current:
        return stored.markers
    before = replacements(dict(stored.properties).get("Replacements", "") if stored else "")
    return first_markers(before or settings.asked, settings.automatic, _existing_markers(services, request))


def updated(last: Markers, settings: Settings) -> Markers:
    """The markers after an update to these settings."""
    return next_markers(last, settings.asked, settings.automatic) if settings.asked else last


def rolled_back(before: Markers, last: Markers, settings: Settings) -> Markers:
    """The markers after a rollback to these settings. ``before`` the last update, there were other ones.

    After several updates that failed without a rollback, the settings are older than that. Then the markers follow from
    what was asked, because a request that is taken back brings the earlier marker back.
    """
    return restored_markers(last, before) if settings.asked == before.asked else updated(last, settings)


def attributes(chosen: Markers, settings: Settings) -> Answer:
    """The attributes that the members' stacks and the outputs get."""
    if not chosen.current:
        return {}
    return {
        **{f"Marker{number}": marker for number, marker in enumerate(chosen.current, 1)},
        "ReplaceOne": one_by_one(settings.asked, settings.size),
        "ReplaceAll": all_at_once(settings.asked, settings.size),
    }


def _existing_markers(services: Services, request: Request) -> dict[int, str]:
    """The markers of the members' nested stacks, by number. Raises Refused if CloudFormation does not show them."""
    stacks = services.instances.stacks(str(dict(request.raw)["ServiceToken"]))
    nested = [
        (int(number[1]), _deployed(services, stack))
        for stack in stacks
        if child_of(request.stack_id, stack) and (number := NESTED_MEMBER.search(stack_name(stack)))
    ]
    return {  # EC2 shows the instance of a deleted stack for another hour
        number: stack.parameters.get(MARKER, "blue")
        for number, stack in nested
        if stack.status != "DELETE_COMPLETE"
    }


def _deployed(services: Services, stack: str) -> Deployed:
    return _patiently(services, lambda: services.stacks.deployed(stack), Refused)


PACKAGES = {
    "136693071363": "https://cdn-aws.deb.debian.org",
    "099720109477": "http://us-east-1.ec2.archive.ubuntu.com",
}
"""Where the images of Debian and of Ubuntu get packages, by the account that owns them."""
_PROXY = re.compile(rb"^(?!\s*#).*(?:https?_proxy|::proxy|acquire::.*proxy)", re.IGNORECASE | re.MULTILINE)
"""A line of the user's own UserData that gives the instances a proxy."""
_MIRROR = re.compile(rb"^apt:|/etc/apt/", re.MULTILINE)
"""A line that names another place for packages."""
_INSTALLS = rb"packages:|package_(?:update|upgrade):\s*true|(?:apt|apt-get|dnf|yum)\s+(?:-\S+\s+)*(?:install|update)\b"
_HOST = rb"https?://(?:[A-Za-z0-9-]+\.)+[A-Za-z][A-Za-z0-9-]*"
_INTERNET = re.compile(rb"^(?!\s*#)(?:.*[^\w-])?(%b|%b)" % (_INSTALLS, _HOST), re.MULTILINE)
"""A line that is no comment, and that installs packages or names a host."""
_DESCRIPTIONS = re.compile(rb"(?:\b|(?<=\\n))(?:Documentation=|Description=|final_message:)[^\n\\\"]*")
"""Text for people, which nothing fetches. In JSON, a line ends with a backslash."""
_INSIDE = re.compile(r"\.(?:internal|local)$|//(?:[\w-]+\.)*s3[.-][\w.-]*amazonaws\.com")
"""Hosts in the VPC, and S3, which has an endpoint there."""

logger = logging.getLogger(__name__)


def handle(services: Services, request: Request, budget: float) -> Answer:
    """Create and Update check the settings and keep them. Delete has nothing to do. ``budget`` in seconds.

    The members' stacks get the domain from this answer, so no name is made in DNS before all is checked.
    """
    if not isinstance(request.properties, Settings):
        return {}
    settings, prefix = request.properties, request.prefix
    if request.action == "Update" and request.previous_physical_id != prefix:
        was = request.previous_physical_id.partition("/")[0]
        raise Refused("ClusterName cannot be changed", f"set it to {was} again")
    before, lock = _take_lock(services, request)
    last = in_force(services, request, settings, before)
    if before and before.properties == request.raw:
        # this is a repeated event, or the rollback of an update that was refused here
        now = replace(before, markers=last)
        _establish(Stack(services, prefix, settings), rolls_back=True)
    elif before and rolls_back(services, request, before):
        now = replace(before, properties=request.raw, before=before.properties)
        running = {name: sums for name, sums in before.published.items() if name == before.version}
        now = replace(now, published=running, warnings=())
        now = replace(now, markers=rolled_back(before.markers_before, last, settings), markers_before=last)
        _establish(Stack(services, prefix, settings), rolls_back=True)
    else:
        _check_release(settings, before)
        now = KeptSettings(request.stack_id, request.raw, before.properties if before else ())
        now = replace(now, documents=documents(services, settings.base_at, before))
        now = replace(now, markers=updated(last, settings), markers_before=last)
        now = replace(now, merged_document=merged_document(before))
        now = replace(now, published=before.published if before else {})
        settings = settings_of(dict(request.raw), now.documents)
        now = _checked(Stack(services, prefix, settings), request, now, budget)
    _write(services, prefix, replace(now, turn=lock))
    return _answer(request, settings, now.markers, now.warnings)


def unchanged(services: Services, request: Request) -> Answer:
    """The answer to a rollback for which the bucket lacks objects. It replaces no member."""
    settings, stored = request.properties, services.state_store.settings(request.prefix)
    assert isinstance(settings, Settings)  # noqa: S101 - for mypy
    last = in_force(services, request, settings, stored)
    if stored and stored.properties != request.raw:
        last = rolled_back(stored.markers_before, last, settings)
    return _answer(request, settings, last)


def _answer(request: Request, settings: Settings, markers: Markers, warnings: Sequence[str] = ()) -> Answer:
    of_template = {"Internet": internet_need(settings.base), "Warnings": "; ".join(warnings) or "none"}
    return {
        "Digest": _digest(request.raw),
        "Domain": settings.domain,
        **attributes(markers, settings),
        **(of_template if settings.asked else {}),
    }


def internet_need(document: bytes) -> str:
    """What in the user's UserData needs the internet: the first host, or the installation of packages; else empty."""
    matches = (match[1].decode() for match in _INTERNET.finditer(_DESCRIPTIONS.sub(b"", document)))
    return next((text for text in matches if not _INSIDE.search(text)), "")


def _take_lock(services: Services, request: Request) -> tuple[KeptSettings | None, LockRecord]:
    """The settings before this Update, None if there are none, and the lock of this event.

    CloudFormation sends the event of a rollback while the function of the cancelled update may still run. So the lock
    is written down first, and the older event can write no more. Raises Overtaken if this event had the lock before.
    """
    while True:
        stored = services.state_store.settings(request.prefix)
        if stored is None or stored.stack_id != request.stack_id:  # of an earlier stack with this name
            return None, next_lock(LockRecord(), request.event, services.clock.time())
        lock = next_lock(stored.turn, request.event, services.clock.time())
        stored = replace(stored, turn=lock)
        if services.state_store.write_settings(request.prefix, stored):
            return stored if request.action == "Update" else None, lock


def _write(services: Services, prefix: str, now: KeptSettings) -> None:
    """Keep the settings. Raises Overtaken, and writes nothing, if a later event holds the lock."""
    stored = services.state_store.settings(prefix)
    later = stored and stored.stack_id == now.stack_id and stored.turn != now.turn
    if later or not services.state_store.write_settings(prefix, now):
        raise Overtaken(f"a later event has changed the settings of {prefix}")


def _digest(raw: tuple[tuple[str, object], ...]) -> str:
    return hashlib.sha256(json.dumps(raw).encode()).hexdigest()[:16]


def _check_release(settings: Settings, before: KeptSettings | None) -> None:
    """Raise Refused if a newer release has deployed the stack: this one may not know what that has written."""
    newer = dict(before.properties).get("Release", "0") if before else "0"
    if tuple(map(int, newer.split("."))) > settings.made_by:
        older = ".".join(map(str, settings.made_by))
        raise Refused(
            f"this stack was deployed with release {newer}, and this is release {older}",
            "update your checkout",
        )


def _checked(stack: Stack, request: Request, now: KeptSettings, budget: float) -> KeptSettings:
    """``now`` with what the checks found out. Raises Refused or InvalidRequest for settings that cannot work."""
    services, settings = stack.services, stack.settings
    state, read = services.state_store.state(request.prefix)
    records = takeover.earlier_records(services, request, settings, state)
    if records:
        state = replace(takeover.earlier_state(settings.cluster, request.stack_id, records), turn=state.turn)
    before = dict(now.before)
    _check_tls(
        settings, state, before.get("ExistingTlsBucketKey", "") if before.get("ExistingEndpoints") else ""
    )
    _check_volume(settings, state, now)
    image = services.instances.image(settings.image_id)
    now = replace(now, root_device=image.root_device, architecture=image.architecture, image_size=image.size)
    _check_restore(settings, state, dict(now.before).get("RestoreFrom"))
    if request.action == "Create" and not (dict(now.properties)["RestoreFrom"] or settings.endpoints):
        _check_forgotten(services, request.stack_id)
    stack.stored = now
    _check_credentials(stack)
    if settings.copy_bucket not in {"", before.get("SnapshotCopyBucket")}:
        _check_copies(stack, state)
    version, warnings = "", [stack.authority.warning() if stack.authority else ""]
    warnings.append(str(larger_volume(settings.volume, image) or ""))
    if state.begins_anew:
        version = state.version
    elif state.members or settings.endpoints:
        joined = bool(dict(now.before).get("ExistingEndpoints"))
        changes = settings.size != len(state.members) or now.markers.current != now.markers_before.current
        alone = joined and not settings.endpoints
        view = _look(stack, state, budget, alone=alone, changes=changes)
        if records and (
            obstacle := takeover.earlier_obstacle(settings.cluster, request.stack_id, records, view)
        ):
            raise obstacle
        version = view.version
        warnings.append(_check_v2(stack, state, now, view, changes=changes))
    longest = Identity(
        settings.cluster, f"{settings.cluster}-7", "255.255.255.255", settings.trust is not None
    )
    now = replace(now, published=_published(services, settings, now, version))
    stack.settings = with_published(settings, now.published)
    # release 0.2 took the document, but did not keep it
    spec = replace(spec_of(stack, longest, "", version), accepted=bool(records))
    _check_document(stack, spec, version)
    services.members.reach(_sources(services, settings, spec, image))
    if settings.restore_from and not state.cluster_id:
        restorations = Restorations(services, settings, spec.version, settings.restore_leases)
        now = replace(now, restoration=restorations.of_snapshot(settings.restore_from)[0])
    if records:
        takeover.take_over(services, request.prefix, state, read)
        now = replace(now, merged_document=dict(now.properties)["BaseUserData"])
    now = replace(now, version=version, warnings=tuple(filter(None, warnings)))
    for warning in now.warnings:
        logger.warning("%s", warning)
    return now


def _check_v2(stack: Stack, state: State, now: KeptSettings, view: ClusterView, *, changes: bool) -> str:
    """Raise Refused for an upgrade that ends the v2 API while a member serves it. Returns a warning, or nothing.

    The replacement of single members, as by healing, is no upgrade unless the same update chooses another etcd.
    """
    settings, before, after = stack.settings, dict(now.before), dict(now.properties)
    chooses = any(before.get(name) != after[name] for name in ("EtcdVersion", "EtcdRelease", "EtcdImage"))
    if not v2_api.can_serve(view.version) or not (changes or chooses):
        return ""
    new = member.etcd_of(with_published(settings, now.published), view.version).version
    upgrades = v2_api.is_lost(view.version, new) and (
        chooses or settings.size > len(state.members) or _replaces_all(now, settings.size)
    )
    try:
        serving = stack.gateway(state).examine(view.cluster_id, "", "").serving_v2
    except Retryable as reason:
        if upgrades:
            raise Refused.of(reason.problem) from reason
        return ""
    if serving and upgrades:
        raise v2_api.refusal(serving)
    return v2_api.warning(serving, new, userdata.configuring(settings.base))


def _replaces_all(now: KeptSettings, size: int) -> bool:
    markers = [*zip(now.markers.current[:size], now.markers_before.current[:size], strict=False)]
    return bool(markers) and all(new != old for new, old in markers)


def _published(services: Services, settings: Settings, now: KeptSettings, version: str) -> Archives:
    """The newer releases of etcd that new members can get. ``version``: of the etcd in the cluster.

    More are looked for if all members are replaced, or if the cluster runs a newer release than the known ones. A
    release that cannot be downloaded does not count, so that the update does not fail.
    """
    known = {**now.published, **releases.ARCHIVES}
    is_behind = version not in known and not releases.newest_patch(version, known)
    is_chosen = settings.version.name or settings.release or settings.image
    if not version or is_chosen or not (is_behind or _replaces_all(now, settings.size)):
        return now.published
    published = {**now.published, **services.published(version)}
    try:
        etcd = member.etcd_of(with_published(settings, published), version)
        if etcd.version in published and etcd.release:
            member.provided_archive(services, settings.cluster, etcd.release, now.architecture)
    except (InvalidRequest, Refused) as reason:
        logger.warning("%s", reason)
        return now.published
    return published


def _check_document(stack: Stack, spec: MemberSpec, version: str) -> None:
    """Raise InvalidRequest if the user's own UserData has mistakes. What an earlier release accepted may stay."""
    settings = stack.settings
    try:
        userdata.render(settings.dialect, spec, settings.base)
    except InvalidRequest as problem:
        earlier_problems = _problems_before(stack, spec.identity, version) if stack.stored.before else ()
        if new := [text for text in problem.problems if text not in earlier_problems]:
            raise InvalidRequest(*new) from problem
        logger.warning("%s", problem.whole)
        userdata.render(settings.dialect, replace(spec, accepted=True), settings.base)


def _problems_before(stack: Stack, member: Identity, version: str) -> tuple[str, ...]:
    """The mistakes in the UserData that the stack had until now."""
    try:
        before = settings_of(dict(stack.stored.before), stack.stored.documents)
        spec = spec_of(Stack(stack.services, stack.prefix, before), member, "", version)
        userdata.render(before.dialect, spec, before.base)
    except InvalidRequest as problem:
        return problem.problems
    return ()


def _check_credentials(stack: Stack) -> None:
    """Raise Refused if the password or the authority's certificate cannot be read."""
    if stack.settings.user:
        _patiently(stack.services, lambda: stack.services.secrets.secret(stack.settings.secret))
    _establish(stack)
    if stack.authority:
        stack.authority.certificate()


def _establish(stack: Stack, *, rolls_back: bool = False) -> None:
    """Create missing certificate authorities. An existing cluster has one already, which only its owner can change."""
    if stack.authority and not stack.settings.endpoints:
        try:
            store, inherited = stack.services.state_store, stack.authority.inherited_clients()
            if inherited and not store.clients(stack.prefix).certificates:
                store.write_clients(stack.prefix, inherited)
            stack.authority.establish()
        except Refused as reason:
            if not rolls_back:
                raise
            logger.warning("%s", reason)


def _sources(services: Services, settings: Settings, spec: MemberSpec, image: Image) -> Iterator[str]:
    """The URLs from which new instances get etcd, as far as they are known.

    The bucket has it unless the user names another place.
    """
    own = settings.base + b"\n" + userdata.configuring(settings.base)
    if spec.release and not settings.release:
        yield member.provided_archive(services, settings.cluster, spec.release, image.architecture).url
    elif settings.public or _PROXY.search(own):
        return  # the functions have neither
    elif spec.release:
        yield spec.release.url
    elif spec.image:
        yield f"https://{spec.image.partition('/')[0]}"
    elif image.owner in PACKAGES and not _MIRROR.search(own):
        yield PACKAGES[image.owner]


def _check_tls(settings: Settings, state: State, adopted: str) -> None:
    """Raise Refused for a change of TLS.

    ``adopted``: where the certificate authority of an existing cluster was until now. The members trust no other one.
    """
    if state.members and adopted and settings.trust and not settings.trust.adopted:
        raise Refused(
            f"the members have certificates of the authority at {adopted}",
            "set ExistingTlsBucketKey and ExistingEndpoints again",
        )
    speaks = {managed.identity.tls for managed in state.members}
    if speaks and speaks != {settings.trust is not None}:
        current = "on" if True in speaks else "off"
        raise Refused("Tls cannot be changed", f"set Tls={current} again, or create a new cluster")


def _check_restore(settings: Settings, state: State, before: str | None) -> None:
    """Raise Refused if there is a cluster: it keeps its data.

    ``before``: the last RestoreFrom, None if it is not known.
    """
    if state.cluster_id and settings.restore_from and before not in (None, settings.restore_from):
        raise Refused(
            "RestoreFrom is only for a new cluster, and this stack has one",
            "leave it out, and create another stack from the snapshot",
        )


def _check_copies(stack: Stack, state: State) -> None:
    """Raise Refused if snapshots cannot be copied. Later, a bucket that fails must not prevent a change."""
    bucket, account = stack.services.copies(stack.settings.copy_bucket), stack.stored.stack_id.split(":")[4]
    _patiently(stack.services, lambda: bucket.check(account))
    _patiently(stack.services, lambda: copies.write_identity(stack, state))


def _check_volume(settings: Settings, state: State, now: KeptSettings) -> None:
    """Raise Refused for a volume that is too small.

    A cluster may keep one until somebody changes the volume or the quota.
    """
    before, after = dict(now.before), dict(now.properties)
    unchanged = all(
        after[name] == before.get(name, after[name]) for name in ("VolumeSize", "QuotaBackendBytes")
    )
    if not (state.members and unchanged) and (problem := volume_obstacle(settings.volume, settings.quota)):
        raise problem


def _look(stack: Stack, state: State, budget: float, *, alone: bool, changes: bool) -> ClusterView:
    """The cluster. Raises Refused if it cannot be changed now, so that no instance is made in vain.

    ``changes``: whether members join or leave, for which the functions need etcd's role root.
    """
    services, settings = stack.services, stack.settings
    change = Change(settings.size, settings.quota, frozenset(state.quotas), alone)
    hosts = settings.base.decode(errors="replace")  # it may write names into /etc/hosts
    resolves = cache(lambda name: name in hosts or services.members.resolves(name))

    def plan(view: ClusterView, _: Progress) -> Plan:
        names = () if change.own_members else dns_names(view)
        return plan_look(view, change, {name for name in names if not resolves(name)})

    patience = min(budget, HEALTH_PATIENCE, settings.timeout)
    gateway = stack.gateway(state, renew=True)

    def look() -> ClusterView:
        view = gateway.view()
        if changes and view.has_quorum:
            gateway.authorize()
        return view

    loop = Loop({}, services.clock, services.clock.monotonic() + patience)
    try:
        return loop.run(look, plan)
    except GaveUp as reason:
        raise Refused.of(reason.problem) from reason


def _check_forgotten(services: Services, stack_id: str) -> None:
    """Raise Refused if an earlier stack of this name was to start from a snapshot, and was never complete.

    This is for a new stack without ``RestoreFrom``, whose cluster would be empty. If CloudFormation does not say which
    stacks there were, nothing is refused.
    """
    name = stack_name(stack_id)
    try:
        snapshot = forgotten(services.stacks.failed_creations(name))
    except Refused as reason:
        logger.warning("whether an earlier stack was to restore a snapshot is not known: %s", reason)
        return
    if snapshot:
        raise Refused(
            f"the last stack {name} failed before it had restored its snapshot",
            f"set RestoreFrom={snapshot}, or for an empty cluster RestoreFrom={EMPTY}",
        )
