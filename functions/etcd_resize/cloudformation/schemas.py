"""Validate the properties of a custom resource against the schema of its type, and parse them."""

from __future__ import annotations

import difflib
import hashlib
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from etcd_resize.cloudformation import validators
from etcd_resize.cloudformation.properties import (
    CLUSTER_RESOURCE_TYPE,
    MEMBER_RESOURCE_TYPE,
    SETTINGS_RESOURCE_TYPE,
    ClusterProperties,
    MemberProperties,
    Properties,
    Settings,
    TlsSettings,
    UserDataPartProperties,
)
from etcd_resize.cloudformation.user_data_parts import EXTRA_PART_COUNT
from etcd_resize.cloudformation.validators import quote_input
from etcd_resize.errors import InvalidRequest
from etcd_resize.etcd.options import format_etcd_options, parse_etcd_options
from etcd_resize.instance.userdata import RENDERERS
from etcd_resize.model.aws.kms_keys import KEY_ARN_PATTERN, NO_KEY
from etcd_resize.model.dns import MemberNames
from etcd_resize.model.etcd_options import (
    ETCD_OPTIONS,
    LAUNCH_SETTING_DEFAULTS,
    MIN_HEARTBEATS_PER_ELECTION,
    OPTIONAL_OPTION_DEFAULTS,
    fill_default_retention,
)
from etcd_resize.model.formats.parsers import (
    Parser,
    make_choice_parser,
    make_integer_parser,
    make_regex_parser,
    make_whitespace_stripping_parser,
)
from etcd_resize.model.formats.versions import parse_release_number
from etcd_resize.model.identity import Identity
from etcd_resize.model.recovery.deleted_stacks import remove_confirmation
from etcd_resize.model.recovery.preview import LEASE_POLICIES, LEASES_AUTO
from etcd_resize.model.specs import ADVERTISED_NAME
from etcd_resize.model.urls import is_tls

_SERVICE_PROPERTIES = frozenset({"ServiceToken", "ServiceTimeout"})
"""The properties that CloudFormation itself defines for each custom resource."""


MIN_CLUSTER_SIZE = 1
"""The smallest cluster size."""
MAX_CLUSTER_SIZE = 7
"""The largest cluster size. etcd recommends at most seven members (https://etcd.io/docs/v3.5/faq/)."""
MIN_TIMEOUT_SECONDS = 5
"""The lowest value of TimeoutSeconds."""
MAX_TIMEOUT_SECONDS = 840
"""The highest value of TimeoutSeconds. It leaves one of Lambda's fifteen minutes for sending the response."""

PROPERTY_DEFAULTS = {
    "Prometheus": "off",
    "PublicAddresses": "off",
    "Replacements": "",
    "AutomaticReplacement": "",
    "SnapshotCopyBucket": "",
    "SnapshotKeyArn": "",
    "SnapshotCopyKeyArn": "",
    "RestoreLeases": LEASES_AUTO,
    "Names": "",
    **LAUNCH_SETTING_DEFAULTS,
}
"""The defaults of the properties that were added after their resource type. Each default preserves the earlier
behaviour.

Users' older templates do not have these properties, so every new property needs an entry here.
"""


def parse_properties(resource_type: str, raw: object) -> Properties:
    """Validate and parse the properties of a resource. Raise InvalidRequest with a list of all problems."""
    if not isinstance(raw, Mapping):
        raise InvalidRequest(f"{resource_type}: the event has no ResourceProperties")

    parsers, build = (
        _PART_SCHEMA
        if resource_type == MEMBER_RESOURCE_TYPE and "Part" in raw
        else RESOURCE_SCHEMAS[resource_type]
    )
    values, problems = _parse_values(parsers, raw)
    if problems:
        raise InvalidRequest(f"{resource_type}: {problems[0]}", *problems[1:])
    return build(values)


def list_settings_problems(raw: Mapping[str, Any]) -> list[str]:
    """Return each reason why these properties of ``Custom::EtcdSettings`` are invalid."""
    parsers, _ = RESOURCE_SCHEMAS[SETTINGS_RESOURCE_TYPE]
    _, problems = _parse_values(parsers, raw)
    return problems


def _parse_values(parsers: Mapping[str, Parser], raw: Mapping[str, Any]) -> tuple[dict[str, Any], list[str]]:
    """Parse a resource's properties, and return the valid values and the problems."""
    raw_values = {name: value for name, value in PROPERTY_DEFAULTS.items() if name in parsers}
    raw_values |= {key: value for key, value in raw.items() if key not in _SERVICE_PROPERTIES}
    raw_values = fill_default_retention(raw_values)

    problems = []
    if missing := [name for name in parsers if name not in raw_values]:
        problems.append(f"missing: {', '.join(missing)}")
    if unknown := [
        _format_unknown_property(str(name), parsers) for name in raw_values if name not in parsers
    ]:
        problems.append(f"unknown: {', '.join(unknown)}")

    values: dict[str, Any] = {}
    for name, parser in parsers.items():
        if name in raw_values:
            try:
                values[name] = parser(raw_values[name])
            except ValueError as problem:
                problems.append(f"{name} {quote_input(raw_values[name])} {problem}")

    return values, problems + _find_property_conflicts(values)


def _find_property_conflicts(values: Mapping[str, Any]) -> list[str]:
    """Return the problems of properties that are valid individually, but conflict with each other."""
    problems = list(_find_etcd_option_conflicts(values))
    if {"EtcdUser", "EtcdPasswordSecret"} <= values.keys() and bool(values["EtcdUser"]) != bool(
        values["EtcdPasswordSecret"]
    ):
        problems.append("EtcdUser and EtcdPasswordSecret belong together: set both, or neither")
    if values.get("HostedZoneId") and not values.get("Domain", "?"):
        problems.append("HostedZoneId needs a Domain: set Domain to a name in that zone")

    if "Members" in values:
        listed = {desired.name for desired in values["Members"]}
        unlisted = (name for _, _, name, _ in values.get("Names", ()) if name not in listed)
        problems += [
            f"Names has {name}, but Members does not: list the same members in both" for name in unlisted
        ]

    endpoints = values.get("ExistingEndpoints")
    if endpoints and values.get("ExistingTlsBucketKey") and values.get("TlsAuthorities", (1,)) != (1,):
        problems.append("TlsAuthorities is only for the stack that created the cluster: leave it at 1 here")
    if endpoints and _has_restore_source(values):
        problems.append("RestoreFrom is only for a new cluster: leave RestoreFrom or ExistingEndpoints empty")

    tls = values.get("Tls")
    if tls is None or endpoints is None:
        return problems
    if mismatched := [url for url in endpoints if is_tls(url) != tls]:
        tls_value, advice = ("on", "set Tls=off if that cluster has no TLS") if tls else ("off", "set Tls=on")
        problems.append(
            f"ExistingEndpoints has {quote_input(mismatched[0])}, but Tls is {tls_value}: {advice}"
        )
    if values.get("ExistingTlsBucketKey") and not tls:
        problems.append(
            "ExistingTlsBucketKey is set, but Tls is off: set Tls=on, or leave ExistingTlsBucketKey empty"
        )
    return problems


def _has_restore_source(values: Mapping[str, Any]) -> bool:
    return values.get("RestoreFrom", "off") not in {"", "off"}


def _find_etcd_option_conflicts(values: Mapping[str, Any]) -> Iterator[str]:
    """Yield a problem for each combination of options that etcd would reject, or interpret in an unintended way."""
    heartbeat = values.get("HeartbeatMilliseconds")
    election = values.get("ElectionMilliseconds")
    if heartbeat and election and election < MIN_HEARTBEATS_PER_ELECTION * heartbeat:
        yield (
            f"ElectionMilliseconds {election} must be {MIN_HEARTBEATS_PER_ELECTION} times"
            " HeartbeatMilliseconds or more"
        )
    mode = values.get("AutoCompactionMode")
    retention = values.get("AutoCompactionRetention", "0")
    if mode == "revision" and not retention.isdigit():
        yield f"AutoCompactionRetention {retention} must be a number of revisions with AutoCompactionMode=revision"
    if mode == "periodic" and retention.isdigit() and retention != "0":
        yield f"AutoCompactionRetention {retention} must have a unit with AutoCompactionMode=periodic, like 1h or 30m"


def _format_unknown_property(name: str, parsers: Mapping[str, Parser]) -> str:
    """Quote the name of an unknown property, and suggest the most similar known name."""
    similar_names = difflib.get_close_matches(name, parsers, n=1)
    return f"{quote_input(name)} ({similar_names[0]}?)" if similar_names else quote_input(name)


# --- The property parsers and the builder of each resource type ---

_CLUSTER_NAME_PARSER = make_regex_parser(
    r"[A-Za-z][A-Za-z0-9-]{0,31}", "a letter and up to 31 letters, digits or hyphens"
)
_MEMBER_NAME_PARSER = make_regex_parser(
    r"[A-Za-z0-9][A-Za-z0-9_-]{0,62}", "up to 63 letters, digits, hyphens or underscores"
)

_INSTANCE_PARSERS: dict[str, Parser] = {
    "ImageId": make_regex_parser(r"ami-[0-9a-f]{8,17}", "an image ID like ami-0123456789abcdef0"),
    "InstanceType": make_whitespace_stripping_parser(
        make_regex_parser(r"[a-z0-9-]+\.[a-z0-9-]+", "an instance type like t4g.small")
    ),
    "VolumeSize": make_integer_parser(8, 16384),
}
_SETTINGS_PREFIX_PARSER = make_regex_parser(
    r"[A-Za-z][A-Za-z0-9-]{0,31}/stacks/[A-Za-z0-9-]{1,128}", "the Ref of Custom::EtcdSettings"
)


def _summarize_launch_settings(values: Mapping[str, Any]) -> tuple[tuple[str, str], ...]:
    """Summarize the settings that are fixed when an instance is created, as short strings.

    ``BaseUserData`` is represented only by its hash, because it may contain secrets. EtcdVersion is omitted if the
    user has not requested a specific version, because any version is then acceptable. The domain is omitted if the
    members have no certificates.

    Members that join an existing cluster advertise no name. That cluster's clients may be unable to resolve it, and
    could look it up before it is published.
    """
    release = values["EtcdRelease"]
    base_user_data = values["BaseUserData"] if isinstance(values["BaseUserData"], bytes) else b""
    version = "" if release or values["EtcdImage"] else values["EtcdVersion"].name
    return (
        ("Dialect", values["Dialect"]),
        ("BaseUserData", hashlib.sha256(base_user_data).hexdigest()[:16] if base_user_data else ""),
        *((("EtcdVersion", version),) if version else ()),
        ("EtcdRelease", f"{release.url}#sha256={release.checksums[0]}" if release else ""),
        ("EtcdImage", values["EtcdImage"]),
        *((name, str(values[name])) for name in _INSTANCE_PARSERS),
        *((("Domain", values["Domain"]),) if values["Domain"] and values["Tls"] else ()),
        *(() if values["ExistingEndpoints"] else ((ADVERTISED_NAME, values["Domain"]),)),
        *((name, str(values[name])) for name in ETCD_OPTIONS),
        ("EtcdOptions", format_etcd_options(values["EtcdOptions"])),
        ("ClientCertAuth", "on" if values["ClientCertAuth"] else "off"),
        ("Prometheus", "on" if values["Prometheus"] else "off"),
    )


def _build_settings(values: Mapping[str, Any]) -> Settings:
    """Build ``Settings`` from the validated properties of ``Custom::EtcdSettings``."""
    base_user_data = values["BaseUserData"]
    ca_location = values["ExistingTlsBucketKey"]
    adopted, inherited = (ca_location, "") if values["ExistingEndpoints"] else ("", ca_location)
    tls_settings = TlsSettings(adopted, values["TlsAuthorities"], values["Domain"], inherited)

    return Settings(
        cluster=values["ClusterName"],
        size=values["ClusterSize"],
        endpoints=values["ExistingEndpoints"],
        tls_settings=tls_settings if values["Tls"] else None,
        user=values["EtcdUser"],
        secret=values["EtcdPasswordSecret"],
        domain=values["Domain"],
        dialect=values["Dialect"],
        base_user_data=base_user_data if isinstance(base_user_data, bytes) else b"",
        base_user_data_uri="" if isinstance(base_user_data, bytes) else base_user_data,
        version=values["EtcdVersion"],
        release=values["EtcdRelease"],
        image=values["EtcdImage"],
        tuning=tuple(
            (option.variable, str(values[name]))
            for name, option in ETCD_OPTIONS.items()
            if str(values[name]) != OPTIONAL_OPTION_DEFAULTS.get(name)
        ),
        etcd_options=values["EtcdOptions"],
        client_cert_auth=values["ClientCertAuth"],
        prometheus=values["Prometheus"],
        public_addresses=values["PublicAddresses"],
        instance_attributes=tuple((name, str(values[name])) for name in _INSTANCE_PARSERS),
        image_id=values["ImageId"],
        volume_gib=values["VolumeSize"],
        quota=values["QuotaBackendBytes"],
        restore_from=remove_confirmation(values["RestoreFrom"]).removeprefix("off"),
        restore_leases=values["RestoreLeases"],
        copy_bucket=values["SnapshotCopyBucket"],
        snapshot_key=values["SnapshotKeyArn"],
        copy_key=values["SnapshotCopyKeyArn"],
        protect=values["ProtectMachines"],
        stabilization_seconds=values["StabilizationSeconds"],
        timeout=values["TimeoutSeconds"],
        template_release=parse_release_number(values["Release"]),
        launch_settings=_summarize_launch_settings(values),
        replacement_parameters=values["Replacements"],
        automatic_replacement=values["AutomaticReplacement"],
    )


def _build_member_properties(values: Mapping[str, Any]) -> MemberProperties:
    identity = Identity(values["ClusterName"], values["Name"], values["Address"])
    return MemberProperties(identity, values["Settings"])


def _parse_identity(value: object) -> Identity:
    if not (identity := Identity.parse(str(value))):
        raise ValueError(f"is not the Ref of {MEMBER_RESOURCE_TYPE}")
    return identity


def _build_part_properties(values: Mapping[str, Any]) -> UserDataPartProperties:
    return UserDataPartProperties(values["Member"], values["Part"], values["After"])


_PART_SCHEMA: tuple[dict[str, Parser], Callable[[Mapping[str, Any]], Properties]] = (
    {"Member": _parse_identity, "Part": make_integer_parser(1, EXTRA_PART_COUNT), "After": str},
    _build_part_properties,
)


def _build_cluster_properties(values: Mapping[str, Any]) -> ClusterProperties:
    addresses = {desired.name: desired.identity.address for desired in values["Members"]}
    dns_names = tuple(
        MemberNames(zone, domain, name, marker, addresses[name])
        for zone, domain, name, marker in values["Names"]
    )
    return ClusterProperties(values["ClusterName"], values["Members"], values["SettingsDigest"], dns_names)


RESOURCE_SCHEMAS: dict[str, tuple[dict[str, Parser], Callable[[Mapping[str, Any]], Properties]]] = {
    SETTINGS_RESOURCE_TYPE: (
        {
            "Release": make_regex_parser(r"[0-9]{1,4}(\.[0-9]{1,4}){2}", "a release like 0.3.0"),
            "ClusterName": _CLUSTER_NAME_PARSER,
            "ClusterSize": make_integer_parser(MIN_CLUSTER_SIZE, MAX_CLUSTER_SIZE),
            "ExistingEndpoints": validators.parse_client_urls,
            "Tls": validators.parse_on_off,
            "TlsAuthorities": make_whitespace_stripping_parser(validators.parse_ca_numbers),
            "ExistingTlsBucketKey": make_regex_parser(
                r"([a-z0-9][a-z0-9.-]{2,62}/[A-Za-z0-9!_.*'()/-]{1,256})?",
                "an object in a bucket like bucket/key",
            ),
            "EtcdUser": make_whitespace_stripping_parser(
                make_regex_parser(r"[A-Za-z0-9._@-]{0,64}", "up to 64 letters, digits or any of . _ @ -")
            ),
            "EtcdPasswordSecret": make_regex_parser(
                r"[A-Za-z0-9/_+=.@:-]{0,600}", "the name or the ARN of a secret"
            ),
            "Domain": validators.parse_domain,
            "HostedZoneId": make_regex_parser(
                r"(Z[A-Z0-9]{1,31})?", "the ID of a hosted zone like Z0123456789ABC"
            ),
            "Dialect": make_choice_parser(*RENDERERS),
            "BaseUserData": validators.parse_base_user_data,
            "EtcdVersion": make_whitespace_stripping_parser(validators.parse_etcd_version),
            "EtcdRelease": make_whitespace_stripping_parser(validators.parse_release_archive_url),
            "EtcdImage": make_whitespace_stripping_parser(validators.parse_container_image),
            **_INSTANCE_PARSERS,
            **{name: option.parser for name, option in ETCD_OPTIONS.items()},
            "EtcdOptions": parse_etcd_options,
            "ClientCertAuth": validators.parse_on_off,
            "Prometheus": validators.parse_on_off,
            "PublicAddresses": validators.parse_on_off,
            "RestoreFrom": make_regex_parser(
                rf"({validators.S3_URI_PATTERN}|off)?", "a snapshot like s3://bucket/key.db, or off"
            ),
            "RestoreLeases": make_choice_parser(*LEASE_POLICIES),
            "SnapshotCopyBucket": make_regex_parser(r"([a-z0-9][a-z0-9.-]{2,62})?", "the name of a bucket"),
            "SnapshotKeyArn": make_regex_parser(
                f"({KEY_ARN_PATTERN}|{NO_KEY})?", "the ARN of a KMS key, or off"
            ),
            "SnapshotCopyKeyArn": make_regex_parser(f"({KEY_ARN_PATTERN})?", "the ARN of a KMS key"),
            "ProtectMachines": validators.parse_boolean,
            "StabilizationSeconds": make_integer_parser(0, 300),
            "TimeoutSeconds": make_integer_parser(MIN_TIMEOUT_SECONDS, MAX_TIMEOUT_SECONDS),
            "Replacements": validators.parse_replacement_markers,
            "AutomaticReplacement": validators.parse_automatic_replacement,
        },
        _build_settings,
    ),
    MEMBER_RESOURCE_TYPE: (
        {
            "ClusterName": _CLUSTER_NAME_PARSER,
            "Name": _MEMBER_NAME_PARSER,
            "Address": validators.parse_ipv4_address,
            "Settings": _SETTINGS_PREFIX_PARSER,
        },
        _build_member_properties,
    ),
    CLUSTER_RESOURCE_TYPE: (
        {
            "ClusterName": _CLUSTER_NAME_PARSER,
            "Members": validators.parse_members,
            "Names": validators.parse_dns_names,
            "SettingsDigest": make_regex_parser(r"[0-9a-f]{16}", "the Digest of Custom::EtcdSettings"),
        },
        _build_cluster_properties,
    ),
}
