"""An event of CloudFormation, parsed: frozen values, one class for the properties of each resource."""

from __future__ import annotations

import difflib
import hashlib
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, TypeAlias

from etcd_resize.cloudformation import forms
from etcd_resize.cloudformation.forms import clip
from etcd_resize.cloudformation.user_data_parts import PARTS
from etcd_resize.errors import InvalidRequest
from etcd_resize.instance.userdata import RENDERERS
from etcd_resize.model.membership import DesiredMember, Identity, is_tls
from etcd_resize.model.outlook import AUTO, LEASES
from etcd_resize.model.records import AutomaticReplacement, stack_name
from etcd_resize.model.specs import (
    ETCD_OPTIONS,
    LEAST_HEARTBEATS,
    OPTIONAL,
    EtcdVersion,
    Parser,
    Release,
    matching,
    one_of,
    pasted,
    whole_number,
)

SETTINGS = "Custom::EtcdSettings"
MEMBER = "Custom::EtcdMember"
CLUSTER = "Custom::EtcdCluster"
VOTER = "Custom::EtcdVoter"
"""A resource of release 0.2. When CloudFormation deletes it, its member has left already, so there is nothing to do."""


@dataclass(frozen=True)
class Trust:
    """The certificate authorities of a cluster with TLS."""

    adopted: str
    """Location of an existing cluster's authority, ``<bucket>/<key>``; empty for an authority of the stack."""
    authorities: tuple[int, ...] = (1,)
    """Numbers of the stack's authorities. The first one signs."""
    domain: str = ""
    """Domain of the DNS names in the members' certificates; empty for none."""
    inherited: str = ""
    """Location of the authority that a restored cluster starts with, ``<bucket>/<key>``; empty for a new one."""


@dataclass(frozen=True)
class Settings:
    """``Custom::EtcdSettings``: all settings of a stack's cluster. The members are not among them."""

    cluster: str
    size: int
    endpoints: tuple[str, ...]
    """Client URLs of an existing cluster that the members join; empty for a cluster of the stack's own."""
    trust: Trust | None
    """None without TLS."""
    user: str
    """The function's user in etcd; empty if etcd has no users."""
    secret: str
    """Secret with the password of ``user``; empty if etcd has no users."""
    domain: str
    """DNS domain of the members' names; empty for none."""
    dialect: str
    """Format of the UserData, like ``cloud-init``."""
    base: bytes
    """The user's own UserData, unpacked; empty as long as it is only at ``base_at``."""
    base_at: str
    """Location of the user's own UserData, ``s3://bucket/key``."""
    version: EtcdVersion
    """Version of etcd for new members, unless ``release`` or ``image`` is set."""
    release: Release | None
    """Archive of etcd for new members."""
    image: str
    """Container image of etcd for new members."""
    tuning: tuple[tuple[str, str], ...]
    """``ETCD_*`` variables from the stack's own parameters."""
    prometheus: bool
    """Whether new members have a port for Prometheus."""
    public: bool
    """Whether all members have public addresses."""
    instance: tuple[tuple[str, str], ...]
    """Attributes of new instances, including ``image_id`` and ``volume``."""
    image_id: str
    volume: int
    """Size in GiB."""
    quota: int
    """Maximum size of a member's database, in bytes."""
    restore_from: str
    """Snapshot that a new cluster starts from, ``s3://bucket/key``; empty for none."""
    restore_leases: str
    """What happens to the leases in that snapshot: one of ``LEASES``."""
    copy_bucket: str
    """Bucket in another region or account to which snapshots are copied; empty for none."""
    protect: bool
    """Whether EC2 refuses to stop or terminate the instances of voters."""
    stabilization: int
    """Seconds for which all members must be healthy after one has joined."""
    timeout: int
    """Timeout in seconds for new instances to get ready."""
    made_by: tuple[int, ...]
    """Release of the template, as numbers."""
    described: tuple[tuple[str, str], ...]
    """Settings that an instance keeps, as short texts by property."""
    asked: tuple[str, ...]
    """See ``Markers``; empty in a template without ``Replacements``."""
    automatic: AutomaticReplacement
    """Replacement that the stack began itself."""


@dataclass(frozen=True)
class MemberProperties:
    """``Custom::EtcdMember``: a new member."""

    identity: Identity
    settings: str
    """Prefix in the bucket under which the settings of the member's stack are stored."""


@dataclass(frozen=True)
class PartProperties:
    """``Custom::EtcdMember`` with ``Part``: more of a member's UserData.

    It has no type of its own, because after a failed upgrade an older release must accept its Delete.
    """

    identity: Identity
    number: int
    after: str
    """The start of the UserData, as the member's own resource has answered it."""


@dataclass(frozen=True)
class ClusterProperties:
    """``Custom::EtcdCluster``: the list of the members that the stack wants, in the order in which they join."""

    cluster: str
    members: tuple[DesiredMember, ...]
    digest: str
    """Hash of the stack's settings."""


Properties: TypeAlias = Settings | MemberProperties | PartProperties | ClusterProperties


@dataclass(frozen=True)
class Request:
    """One event."""

    action: str
    resource: str
    stack_id: str
    request_id: str
    logical_id: str
    previous_physical_id: str
    url: str = field(repr=False)
    """Presigned URL for the response."""
    properties: Properties | None
    """None for a Delete, because the physical ID says what to delete."""
    raw: tuple[tuple[str, Any], ...] = field(default=(), repr=False)
    """Properties as they came. Those of a Delete may be of an older release."""

    @property
    def physical_id(self) -> str:
        """The ID for the answer. It is made of the properties, so it is known before any change.

        A Delete keeps its ID, because CloudFormation ignores any other.
        """
        match self.properties:
            case Settings():
                return self.prefix
            case MemberProperties():
                return str(self.properties.identity)
            case PartProperties():
                return f"part-{self.properties.number}"
            case ClusterProperties():
                return f"{self.cluster}/cluster"
        return self.previous_physical_id

    @property
    def cluster(self) -> str:
        """The name of the cluster. If a resource never got an answer, its ID does not have the name."""
        cluster, slash, _ = self.previous_physical_id.partition("/")
        named = str(dict(self.raw).get("ClusterName", ""))
        return cluster if slash and self.properties is None else named

    @property
    def prefix(self) -> str:
        """Where this stack's settings, and the state of its cluster, are in the stored state."""
        return f"{self.cluster}/stacks/{stack_name(self.stack_id)}"

    @property
    def event(self) -> str:
        """An ID for the event.

        CloudFormation uses a ``RequestId`` again when it repeats a deployment, so this is made of the URL.
        """
        return hashlib.sha256(self.url.encode()).hexdigest()[:16]

    @property
    def previous_identity(self) -> Identity | None:
        """The member that this resource had until now."""
        return Identity.parse(self.previous_physical_id)


SMALLEST_CLUSTER, LARGEST_CLUSTER = 1, 7
"""etcd's advice is at most seven members (https://etcd.io/docs/v3.5/faq/)."""
SHORTEST_TIMEOUT, LONGEST_TIMEOUT = 5, 840
"""Seconds. The longest leaves a minute of Lambda's fifteen for the answer."""

LATER = {
    "Prometheus": "off",
    "PublicAddresses": "off",
    "Replacements": "",
    "AutomaticReplacement": "",
    "SnapshotCopyBucket": "",
    "RestoreLeases": AUTO,
    **OPTIONAL,
}
"""Properties that are newer than their resource, with a value that changes nothing.

Older templates of users do not have them. So each new property needs a line here.
"""


def properties(resource: str, raw: object) -> Properties:
    """The values in an event's properties. Raises InvalidRequest with all that is wrong."""
    if not isinstance(raw, Mapping):
        raise InvalidRequest(f"{resource}: the event has no ResourceProperties")
    fields, build = _PART if resource == MEMBER and "Part" in raw else FIELDS[resource]
    defaults = {name: value for name, value in LATER.items() if name in fields}
    defaults |= {key: value for key, value in raw.items() if key not in {"ServiceToken", "ServiceTimeout"}}
    problems = []
    if missing := [name for name in fields if name not in defaults]:
        problems.append(f"missing: {', '.join(missing)}")
    if unknown := [_with_suggestion(str(name), fields) for name in defaults if name not in fields]:
        problems.append(f"unknown: {', '.join(unknown)}")
    values: dict[str, Any] = {}
    for name, parser in fields.items():
        if name in defaults:
            try:
                values[name] = parser(defaults[name])
            except ValueError as problem:
                problems.append(f"{name} {clip(defaults[name])} {problem}")
    problems += _wrong_together(values)
    if problems:
        raise InvalidRequest(f"{resource}: {problems[0]}", *problems[1:])
    return build(values)


def _wrong_together(values: Mapping[str, Any]) -> list[str]:
    """What is wrong with properties that are right by themselves, but not together."""
    problems = [*_badly_tuned(values)]
    if {"EtcdUser", "EtcdPasswordSecret"} <= values.keys() and bool(values["EtcdUser"]) != bool(
        values["EtcdPasswordSecret"]
    ):
        problems.append("EtcdUser and EtcdPasswordSecret belong together: set both, or neither")
    if values.get("HostedZoneId") and not values.get("Domain", "?"):
        problems.append("HostedZoneId needs a Domain: set Domain to a name in that zone")
    endpoints = values.get("ExistingEndpoints")
    if endpoints and values.get("TlsAuthorities", (1,)) != (1,):
        problems.append("TlsAuthorities is only for the stack that created the cluster: leave it at 1 here")
    if endpoints and _restores(values):
        problems.append("RestoreFrom is only for a new cluster: leave RestoreFrom or ExistingEndpoints empty")
    tls = values.get("Tls")
    if tls is None or endpoints is None:
        return problems
    if mismatched := [url for url in endpoints if is_tls(url) != tls]:
        is_on, advice = ("on", "set Tls=off if that cluster has no TLS") if tls else ("off", "set Tls=on")
        problems.append(f"ExistingEndpoints has {clip(mismatched[0])}, but Tls is {is_on}: {advice}")
    if values.get("ExistingTlsBucketKey"):
        if not tls:
            problems.append(
                "ExistingTlsBucketKey is set, but Tls is off: set Tls=on, or leave ExistingTlsBucketKey empty"
            )
        elif not (endpoints or _restores(values)):
            problems.append(
                "ExistingTlsBucketKey is only for ExistingEndpoints or RestoreFrom: leave it empty for a new cluster"
            )
    return problems


def _restores(values: Mapping[str, Any]) -> bool:
    return values.get("RestoreFrom", "off") not in {"", "off"}


def _badly_tuned(values: Mapping[str, Any]) -> Iterator[str]:
    """Settings with which etcd would not start, or would do something else than the user wants."""
    heartbeat, election = values.get("HeartbeatMilliseconds"), values.get("ElectionMilliseconds")
    if heartbeat and election and election < LEAST_HEARTBEATS * heartbeat:
        yield f"ElectionMilliseconds {election} must be {LEAST_HEARTBEATS} times HeartbeatMilliseconds or more"
    mode, retention = values.get("AutoCompactionMode"), values.get("AutoCompactionRetention", "0")
    if mode == "revision" and not retention.isdigit():
        yield f"AutoCompactionRetention {retention} must be a number of revisions with AutoCompactionMode=revision"
    if mode == "periodic" and retention.isdigit() and retention != "0":
        yield f"AutoCompactionRetention {retention} must have a unit with AutoCompactionMode=periodic, like 1h or 30m"


def _with_suggestion(name: str, fields: Mapping[str, Parser]) -> str:
    close = difflib.get_close_matches(name, fields, n=1)
    return f"{clip(name)} ({close[0]}?)" if close else clip(name)


# --- the fields of each resource, and what is made of them -------------------------------------------

_CLUSTER_NAME = matching(r"[A-Za-z][A-Za-z0-9-]{0,31}", "a letter and up to 31 letters, digits or hyphens")
_MEMBER_NAME = matching(r"[A-Za-z0-9][A-Za-z0-9_-]{0,62}", "up to 63 letters, digits, hyphens or underscores")

_INSTANCE: dict[str, Parser] = {
    "ImageId": matching(r"ami-[0-9a-f]{8,17}", "an image ID like ami-0123456789abcdef0"),
    "InstanceType": pasted(matching(r"[a-z0-9-]+\.[a-z0-9-]+", "an instance type like t4g.small")),
    "VolumeSize": whole_number(8, 16384),
}
_PREFIX = matching(
    r"[A-Za-z][A-Za-z0-9-]{0,31}/stacks/[A-Za-z0-9-]{1,128}", "the Ref of Custom::EtcdSettings"
)


def _described(values: Mapping[str, Any]) -> tuple[tuple[str, str], ...]:
    """The settings that an instance keeps, as short texts.

    The user's own UserData may have a secret in it, so here is only its digest. If the user wants no special
    EtcdVersion, it is left out, because every version is right then. The domain is left out if members have no
    certificates.
    """
    release = values["EtcdRelease"]
    base = values["BaseUserData"] if isinstance(values["BaseUserData"], bytes) else b""
    version = "" if release or values["EtcdImage"] else values["EtcdVersion"].name
    return (
        ("Dialect", values["Dialect"]),
        ("BaseUserData", hashlib.sha256(base).hexdigest()[:16] if base else ""),
        *((("EtcdVersion", version),) if version else ()),
        ("EtcdRelease", f"{release.url}#sha256={release.sums[0]}" if release else ""),
        ("EtcdImage", values["EtcdImage"]),
        *((name, str(values[name])) for name in _INSTANCE),
        *((("Domain", values["Domain"]),) if values["Domain"] and values["Tls"] else ()),
        *((name, str(values[name])) for name in ETCD_OPTIONS),
        ("Prometheus", "on" if values["Prometheus"] else "off"),
    )


def _settings(values: Mapping[str, Any]) -> Settings:
    base = values["BaseUserData"]
    existing = values["ExistingTlsBucketKey"]
    adopted, inherited = (existing, "") if values["ExistingEndpoints"] else ("", existing)
    trust = Trust(adopted, values["TlsAuthorities"], values["Domain"], inherited)
    return Settings(
        cluster=values["ClusterName"],
        size=values["ClusterSize"],
        endpoints=values["ExistingEndpoints"],
        trust=trust if values["Tls"] else None,
        user=values["EtcdUser"],
        secret=values["EtcdPasswordSecret"],
        domain=values["Domain"],
        dialect=values["Dialect"],
        base=base if isinstance(base, bytes) else b"",
        base_at="" if isinstance(base, bytes) else base,
        version=values["EtcdVersion"],
        release=values["EtcdRelease"],
        image=values["EtcdImage"],
        tuning=tuple(
            (option.variable, str(values[name]))
            for name, option in ETCD_OPTIONS.items()
            if str(values[name]) != OPTIONAL.get(name)
        ),
        prometheus=values["Prometheus"],
        public=values["PublicAddresses"],
        instance=tuple((name, str(values[name])) for name in _INSTANCE),
        image_id=values["ImageId"],
        volume=values["VolumeSize"],
        quota=values["QuotaBackendBytes"],
        restore_from=values["RestoreFrom"].removeprefix("off"),
        restore_leases=values["RestoreLeases"],
        copy_bucket=values["SnapshotCopyBucket"],
        protect=values["ProtectMachines"],
        stabilization=values["StabilizationSeconds"],
        timeout=values["TimeoutSeconds"],
        made_by=tuple(map(int, values["Release"].split("."))),
        described=_described(values),
        asked=values["Replacements"],
        automatic=values["AutomaticReplacement"],
    )


def _member(values: Mapping[str, Any]) -> MemberProperties:
    identity = Identity(values["ClusterName"], values["Name"], values["Address"])
    return MemberProperties(identity, values["Settings"])


def _identity(value: object) -> Identity:
    if not (identity := Identity.parse(str(value))):
        raise ValueError(f"is not the Ref of {MEMBER}")
    return identity


def _part(values: Mapping[str, Any]) -> PartProperties:
    return PartProperties(values["Member"], values["Part"], values["After"])


_PART: tuple[dict[str, Parser], Callable[[Mapping[str, Any]], Properties]] = (
    {"Member": _identity, "Part": whole_number(1, PARTS), "After": str},
    _part,
)


def _cluster(values: Mapping[str, Any]) -> ClusterProperties:
    return ClusterProperties(values["ClusterName"], values["Members"], values["SettingsDigest"])


FIELDS: dict[str, tuple[dict[str, Parser], Callable[[Mapping[str, Any]], Properties]]] = {
    SETTINGS: (
        {
            "Release": matching(r"[0-9]{1,4}(\.[0-9]{1,4}){2}", "a release like 0.3.0"),
            "ClusterName": _CLUSTER_NAME,
            "ClusterSize": whole_number(SMALLEST_CLUSTER, LARGEST_CLUSTER),
            "ExistingEndpoints": forms.client_urls,
            "Tls": forms.on_or_off,
            "TlsAuthorities": pasted(forms.authorities),
            "ExistingTlsBucketKey": matching(
                r"([a-z0-9][a-z0-9.-]{2,62}/[A-Za-z0-9!_.*'()/-]{1,256})?",
                "an object in a bucket like bucket/key",
            ),
            "EtcdUser": pasted(
                matching(r"[A-Za-z0-9._@-]{0,64}", "up to 64 letters, digits or any of . _ @ -")
            ),
            "EtcdPasswordSecret": matching(r"[A-Za-z0-9/_+=.@:-]{0,600}", "the name or the ARN of a secret"),
            "Domain": forms.domain,
            "HostedZoneId": matching(r"(Z[A-Z0-9]{1,31})?", "the ID of a hosted zone like Z0123456789ABC"),
            "Dialect": one_of(*RENDERERS),
            "BaseUserData": forms.base_user_data,
            "EtcdVersion": pasted(forms.etcd_version),
            "EtcdRelease": pasted(forms.release),
            "EtcdImage": pasted(forms.image),
            **_INSTANCE,
            **{name: option.parser for name, option in ETCD_OPTIONS.items()},
            "Prometheus": forms.on_or_off,
            "PublicAddresses": forms.on_or_off,
            "RestoreFrom": matching(rf"({forms.OBJECT}|off)?", "a snapshot like s3://bucket/key.db, or off"),
            "RestoreLeases": one_of(*LEASES),
            "SnapshotCopyBucket": matching(r"([a-z0-9][a-z0-9.-]{2,62})?", "the name of a bucket"),
            "ProtectMachines": forms.boolean,
            "StabilizationSeconds": whole_number(0, 300),
            "TimeoutSeconds": whole_number(SHORTEST_TIMEOUT, LONGEST_TIMEOUT),
            "Replacements": forms.replacements,
            "AutomaticReplacement": forms.automatic_replacement,
        },
        _settings,
    ),
    MEMBER: (
        {
            "ClusterName": _CLUSTER_NAME,
            "Name": _MEMBER_NAME,
            "Address": forms.address,
            "Settings": _PREFIX,
        },
        _member,
    ),
    CLUSTER: (
        {
            "ClusterName": _CLUSTER_NAME,
            "Members": forms.members,
            "SettingsDigest": matching(r"[0-9a-f]{16}", "the Digest of Custom::EtcdSettings"),
        },
        _cluster,
    ),
}


_UNSAID = ("RestoreLeases", AUTO)
"""Not stored: after a failed upgrade, release 0.5 reads the stored properties, and refuses an unknown one."""
_ACTIONS = ("Create", "Update", "Delete")
_OPTIONAL = "PhysicalResourceId"
_ENVELOPE = ("RequestType", "ResourceType", "StackId", "RequestId", "LogicalResourceId", _OPTIONAL)
_ENVELOPE_LIMIT = 512
"""Bytes of each of these; CloudFormation's are far shorter, and four of them go back in the answer."""


def answerable(event: object) -> dict[str, Any]:
    """The event in a form that crhelper can answer: it has all fields, and they are strings that are not too long.

    An event of CloudFormation comes back as it is. If fields of another event are wrong, ``EnvelopeProblem`` says
    which, and ``parse`` refuses it. Raises InvalidRequest if the event has no URL for the answer.
    """
    url = event.get("ResponseURL") if isinstance(event, Mapping) else None
    if not isinstance(event, Mapping) or not isinstance(url, str) or not url.startswith("https://"):
        raise InvalidRequest("the event has no ResponseURL with https, so the function cannot answer")
    missing = [name for name in _ENVELOPE if not _is_text(event.get(name, "" if name == _OPTIONAL else None))]
    completed: dict[str, Any] = {**event, **dict.fromkeys(missing, "")}
    if completed["RequestType"] not in _ACTIONS:
        missing.append(f"RequestType {clip(event.get('RequestType'))} must be one of {', '.join(_ACTIONS)}")
        completed["RequestType"] = "Create"  # crhelper answers only what it has a function for
    if missing:
        completed["EnvelopeProblem"] = (
            f"these fields of the event are wrong: {'; '.join(dict.fromkeys(missing))}"
        )
    return completed


def parse(event: Mapping[str, Any]) -> Request:
    """The request in ``event``; raises InvalidRequest with all that is wrong in one sentence."""
    if "EnvelopeProblem" in event:
        raise InvalidRequest(event["EnvelopeProblem"])
    action, resource = event["RequestType"], event["ResourceType"]
    if resource not in (*FIELDS, VOTER):
        raise InvalidRequest(f"ResourceType {clip(resource)} must be one of {', '.join(FIELDS)}")
    if resource == VOTER and action != "Delete":
        raise InvalidRequest(
            f"{VOTER} belongs to release 0.2: update the whole template, not only the function"
        )
    raw = event.get("ResourceProperties")
    # a Delete may have the properties of an older release, so they are not checked
    return Request(
        action=action,
        resource=resource,
        stack_id=event["StackId"],
        request_id=event["RequestId"],
        logical_id=event["LogicalResourceId"],
        previous_physical_id=event.get("PhysicalResourceId", ""),
        url=event["ResponseURL"],
        properties=None if action == "Delete" else properties(resource, raw),
        raw=tuple(sorted(pair for pair in raw.items() if pair != _UNSAID))
        if isinstance(raw, Mapping)
        else (),
    )


def settings_of(raw: Mapping[str, str], documents: Iterable[tuple[str, str]] = ()) -> Settings:
    """The settings in properties that the stored state has. Raises InvalidRequest if this release cannot read them.

    ``documents``: the UserData that ``BaseUserData`` names, in base64, by its URI.
    """
    base = raw.get("BaseUserData", "")
    settings = properties(SETTINGS, {**raw, "BaseUserData": dict(documents).get(base, base)})
    assert isinstance(settings, Settings)  # noqa: S101 - for mypy
    return settings


def _is_text(value: object) -> bool:
    return isinstance(value, str) and len(value.encode(errors="replace")) <= _ENVELOPE_LIMIT
