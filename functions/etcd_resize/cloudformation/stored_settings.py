"""Prepare the properties of ``Custom::EtcdSettings`` for storage, and read and compare the stored ones."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable, Mapping
from typing import Any

from etcd_resize.cloudformation.properties import SETTINGS_RESOURCE_TYPE, Settings
from etcd_resize.cloudformation.schemas import PROPERTY_DEFAULTS, RESOURCE_SCHEMAS, parse_properties
from etcd_resize.model.etcd_options import fill_default_retention
from etcd_resize.model.records import StoredSettings

_ALWAYS_STORED_PROPERTIES = frozenset(
    {
        "Prometheus",
        "PublicAddresses",
        "Replacements",
        "AutomaticReplacement",
        "SnapshotCopyBucket",
        "MaxRequestBytes",
    }
)
"""The properties that stored settings contain even with their default values. Do not change this set.

Omitting one of them would change the digest of existing settings, and adding one would break rollbacks.
"""


def parse_setting(properties: Mapping[str, Any], name: str) -> Any:
    """Parse one property of stored settings, so that its spelling does not matter.

    A missing property counts as empty. A value that is no longer valid is returned as it was stored.
    """
    parsers, _ = RESOURCE_SCHEMAS[SETTINGS_RESOURCE_TYPE]
    value = properties.get(name, "")
    try:
        return parsers[name](value)
    except ValueError:
        return value


def changes_settings(record: StoredSettings, *names: str) -> bool:
    """Return whether the update that ``record`` describes changes any of these properties in more than its spelling."""
    before = dict(record.previous_properties)
    after = dict(record.properties)
    return any(
        (name in before, parse_setting(before, name)) != (name in after, parse_setting(after, name))
        for name in names
    )


def has_protection_enabled(properties: tuple[tuple[str, Any], ...]) -> bool:
    """Return whether these stored settings have ProtectMachines=true. Earlier settings may no longer be valid."""
    return str(dict(properties).get("ProtectMachines")).lower() == "true"


def hash_properties(properties: tuple[tuple[str, Any], ...]) -> str:
    """Return the digest of a resource's properties. That of the settings is their attribute ``Digest``."""
    return hashlib.sha256(json.dumps(properties).encode()).hexdigest()[:16]


def omit_default_properties(raw: Mapping[str, Any]) -> tuple[tuple[str, Any], ...]:
    """Prepare a resource's properties for storage by omitting the newer properties that have their default values.

    The result is sorted by name. After a failed upgrade, the previous release reads the stored properties, and
    rejects any that it does not know. An empty retention is stored as its default, so that both have the same digest.
    """
    omitted = [pair for pair in PROPERTY_DEFAULTS.items() if pair[0] not in _ALWAYS_STORED_PROPERTIES]
    return tuple(sorted(pair for pair in fill_default_retention(raw).items() if pair not in omitted))


def parse_stored_settings(raw: Mapping[str, str], documents: Iterable[tuple[str, str]] = ()) -> Settings:
    """Parse the stored properties of ``Custom::EtcdSettings``. Raise InvalidRequest if they are invalid.

    ``documents`` contains pairs of an S3 URI and the downloaded document in base64. If ``BaseUserData`` is one of
    these URIs, the document takes its place.
    """
    base_user_data = raw.get("BaseUserData", "")
    settings = parse_properties(
        SETTINGS_RESOURCE_TYPE, {**raw, "BaseUserData": dict(documents).get(base_user_data, base_user_data)}
    )
    assert isinstance(settings, Settings)  # noqa: S101 - This narrows the type for mypy.
    return settings
