"""Compare two sets of properties of ``Custom::EtcdSettings`` for the log of changes."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from etcd_resize.cloudformation.properties import SETTINGS_RESOURCE_TYPE
from etcd_resize.cloudformation.schemas import PROPERTY_DEFAULTS, RESOURCE_SCHEMAS
from etcd_resize.model.change_record import ChangedSetting
from etcd_resize.model.etcd_options import fill_default_retention
from etcd_resize.model.specs import EtcdVersion

PUBLIC_PROPERTIES = frozenset(
    {
        "AutoCompactionMode",
        "AutoCompactionRetention",
        "ClientCertAuth",
        "ClusterSize",
        "Dialect",
        "ElectionMilliseconds",
        "EtcdVersion",
        "HeartbeatMilliseconds",
        "InstanceType",
        "MaxRequestBytes",
        "Prometheus",
        "ProtectMachines",
        "PublicAddresses",
        "QuotaBackendBytes",
        "Release",
        "RestoreLeases",
        "StabilizationSeconds",
        "TimeoutSeconds",
        "Tls",
        "TlsAuthorities",
        "VolumeSize",
    }
)
"""The properties whose valid values cannot hold a secret. Every reader of the account can see the log."""

_PARSERS, _ = RESOURCE_SCHEMAS[SETTINGS_RESOURCE_TYPE]


def list_changed_names(old: Mapping[str, Any], new: Mapping[str, Any]) -> list[str]:
    """Return the names of the known properties that differ. The properties do not have to be valid."""
    old = _fill_defaults(old)
    new = _fill_defaults(new)
    return [name for name in _PARSERS if old.get(name) != new.get(name)]


def list_changed_settings(old: Mapping[str, Any], new: Mapping[str, Any]) -> list[ChangedSetting]:
    """Return the properties that an accepted update changes, with the values that may be shown."""
    changed = []
    for name in list_changed_names(old, new):
        old_value = _format_public_value(old, name)
        new_value = _format_public_value(new, name)

        if old_value is None or new_value is None or old_value == new_value:
            changed.append(ChangedSetting(name))
        else:
            changed.append(ChangedSetting(name, old_value, new_value))
    return changed


def _format_public_value(properties: Mapping[str, Any], name: str) -> str | None:
    """Return the value of a property, or None unless it is both public and valid."""
    if name not in PUBLIC_PROPERTIES:
        return None

    value = _fill_defaults(properties).get(name, "")
    try:
        parsed = _PARSERS[name](value)
    except ValueError:
        return None

    return parsed.name if isinstance(parsed, EtcdVersion) else str(value).strip()


def _fill_defaults(properties: Mapping[str, Any]) -> dict[str, Any]:
    return fill_default_retention({**PROPERTY_DEFAULTS, **properties})
