"""Compare the user's Ignition document with Ignition's schema, and with its rules for values.

Ignition ignores an unknown key, and does not boot if a value has the wrong type
(https://coreos.github.io/ignition/configuration-v3_6/).
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Mapping
from functools import partial
from typing import Any, TypeAlias

from etcd_resize.errors import quote_value

Document: TypeAlias = dict[str, Any]
Schema: TypeAlias = "str | list[Schema] | dict[str, Schema]"
"""The expected type of a value: one of the three scalar types below, a list of a schema, or an object with these
keys."""
Finding: TypeAlias = tuple[str, str, str, str]
"""A problem in a document: what is wrong, in which section, in which entry, and the end of the error message."""

STRING = "a string"
INTEGER = "a whole number"
BOOLEAN = "true or false"

_STRING_LIST: Schema = [STRING]
_RESOURCE: Schema = {
    "source": STRING,
    "compression": STRING,
    "httpHeaders": [{"name": STRING, "value": STRING}],
    "verification": {"hash": STRING},
}
_OWNER: Schema = {"id": INTEGER, "name": STRING}
_NODE: dict[str, Schema] = {"path": STRING, "overwrite": BOOLEAN, "user": _OWNER, "group": _OWNER}
_PARTITION: Schema = {
    **dict.fromkeys(("label", "typeGuid", "guid"), STRING),
    **dict.fromkeys(("number", "sizeMiB", "startMiB"), INTEGER),
    **dict.fromkeys(("wipePartitionEntry", "shouldExist", "resize"), BOOLEAN),
}
_LUKS: Schema = {
    **dict.fromkeys(("name", "label", "uuid", "device"), STRING),
    **dict.fromkeys(("wipeVolume", "discard"), BOOLEAN),
    **dict.fromkeys(("options", "openOptions"), _STRING_LIST),
    "keyFile": _RESOURCE,
    "clevis": {
        "custom": {"pin": STRING, "config": STRING, "needsNetwork": BOOLEAN},
        "tang": [{"url": STRING, "thumbprint": STRING, "advertisement": STRING}],
        "tpm2": BOOLEAN,
        "threshold": INTEGER,
    },
    "cex": {"enabled": BOOLEAN},
}
_FILESYSTEM: Schema = {
    **dict.fromkeys(("path", "device", "format", "label", "uuid"), STRING),
    **dict.fromkeys(("options", "mountOptions"), _STRING_LIST),
    "wipeFilesystem": BOOLEAN,
}
_USER: Schema = {
    **dict.fromkeys(("name", "passwordHash", "gecos", "homeDir", "primaryGroup", "shell"), STRING),
    **dict.fromkeys(("noCreateHome", "noUserGroup", "system", "noLogInit", "shouldExist"), BOOLEAN),
    **dict.fromkeys(("sshAuthorizedKeys", "groups"), _STRING_LIST),
    "uid": INTEGER,
}
_GROUP: Schema = {
    "name": STRING,
    "gid": INTEGER,
    "passwordHash": STRING,
    "system": BOOLEAN,
    "shouldExist": BOOLEAN,
}
_UNIT: Schema = {
    "name": STRING,
    "enabled": BOOLEAN,
    "mask": BOOLEAN,
    "contents": STRING,
    "dropins": [{"name": STRING, "contents": STRING}],
}
_IGNITION_SCHEMA: Schema = {
    "ignition": {
        "version": STRING,
        "config": {"merge": [_RESOURCE], "replace": _RESOURCE},
        "timeouts": {"httpResponseHeaders": INTEGER, "httpTotal": INTEGER},
        "security": {"tls": {"certificateAuthorities": [_RESOURCE]}},
        "proxy": {"httpProxy": STRING, "httpsProxy": STRING, "noProxy": [STRING]},
    },
    "kernelArguments": {"shouldExist": [STRING], "shouldNotExist": [STRING]},
    "passwd": {"users": [_USER], "groups": [_GROUP]},
    "storage": {
        "disks": [{"device": STRING, "wipeTable": BOOLEAN, "partitions": [_PARTITION]}],
        "raid": [
            {"name": STRING, "level": STRING, "spares": INTEGER, "devices": [STRING], "options": [STRING]}
        ],
        "luks": [_LUKS],
        "filesystems": [_FILESYSTEM],
        "files": [{**_NODE, "mode": INTEGER, "contents": _RESOURCE, "append": [_RESOURCE]}],
        "directories": [{**_NODE, "mode": INTEGER}],
        "links": [{**_NODE, "target": STRING, "hard": BOOLEAN}],
    },
    "systemd": {"units": [_UNIT]},
}
_MIN_VERSION_BY_KEY = {"advertisement": (3, 4), "discard": (3, 4), "openOptions": (3, 4), "cex": (3, 5)}
"""The keys that need a newer specification than the one that the stack's own document uses."""
_HINT_BY_FOREIGN_KEY = {
    "enable": "write enabled",
    "filesystem": "leave it out, and write absolute paths",
    "mount": "write its keys one level higher",
    "create": "write its keys one level higher",
    "networkd": "write its units as files in /etc/systemd/network",
    **dict.fromkeys(
        ("inline", "local", "contents_local", "with_mount_unit"), "translate the document with butane"
    ),
}
"""What to write instead of a key from version 2 of the specification, or from Butane."""

_UNIT_NAME_PATTERN = re.compile(
    r".+\.(?:automount|device|mount|path|scope|service|slice|snapshot|socket|swap|target|timer)", re.DOTALL
)
_SOURCE_URL_PATTERN = re.compile(r"(?:(?:https?|tftp|s3|gs|arn|data):.*)?", re.DOTALL)
_SPECIAL_BITS_SINCE = (3, 6)
"""Earlier versions drop the setuid, setgid and sticky bits of a mode."""
_MODES_MEANT_AS_OCTAL = frozenset(
    {400, 440, 444, 500, 550, 555, 600, 640, 644, 660, 664, 666, 700, 711, 750, 755, 770, 775, 777}
)
"""Users write these modes with octal digits. None of them is a useful mode when it is read as a decimal number."""

_quote_short = partial(quote_value, limit=64)


def find_ignition_problems(document: Document, version: tuple[int, int]) -> Iterator[str]:
    """Yield an error message for each kind of mistake in the user's Ignition document.

    These are mistakes that Ignition would silently ignore, or that would stop the boot.

    ``version`` is the specification version of the merged document.
    """
    entries_by_problem: dict[tuple[str, str, str], list[str]] = {}
    for what, section, entry, ending in (
        *_find_schema_violations(document, _IGNITION_SCHEMA, version),
        *_find_unit_problems(document),
        *_find_storage_problems(document, version),
    ):
        entries_by_problem.setdefault((what, section, ending), []).append(entry)
    for (what, section, ending), entries in entries_by_problem.items():
        entry_names = [_quote_short(entry) for entry in dict.fromkeys(entries) if entry]
        more = f" and {len(entry_names) - 1} more" if len(entry_names) > 1 else ""
        where = (f" in {section}" if section else "") + (f" ({entry_names[0]}{more})" if entry_names else "")
        yield f"BaseUserData has {what}{where}{ending}"


def _find_schema_violations(
    value: object, schema: Schema, version: tuple[int, int], section: str = "", entry: str = ""
) -> Iterator[Finding]:
    """Yield a finding for each unknown key and each value of a wrong type in a part of an Ignition document.

    Null values are accepted, because Ignition ignores them.
    """
    if isinstance(value, dict) and isinstance(schema, dict):
        for name, child in value.items():
            if problem := _explain_unknown_key(name, schema, version):
                yield f"the key {_quote_short(name)}", section, entry, problem
            else:
                yield from _find_schema_violations(
                    child, schema[name], version, f"{section}.{name}" if section else name, entry
                )
    elif isinstance(value, list) and isinstance(schema, list):
        for child in value:
            yield from _find_schema_violations(
                child, schema[0], version, section, _get_entry_name(child) or entry
            )
    elif value is not None and not (isinstance(schema, str) and _has_scalar_type(value, schema)):
        parent_section, _, key = section.rpartition(".")
        expected_type = (
            "an object" if isinstance(schema, dict) else "a list" if isinstance(schema, list) else schema
        )
        yield (
            key,
            parent_section,
            entry,
            f", which must be {expected_type}{_suggest_decimal_mode(str(value)) if key == 'mode' else ''}",
        )


def _suggest_decimal_mode(text: str) -> str:
    """Return the end of an error message that suggests a file mode as a decimal number, such as " like 420".

    If ``text`` looks like an octal mode, such as "0644", its decimal value is suggested. Otherwise, the example is
    420.
    """
    octal = re.fullmatch("0[0-7]{3}", text) or (text.isdigit() and int(text) in _MODES_MEANT_AS_OCTAL)
    return f" like {int(text, 8) if octal else 420}"


def _explain_unknown_key(name: str, schema: Mapping[str, Schema], version: tuple[int, int]) -> str:
    """Return why Ignition would ignore a key and what to write instead, or an empty string if the key is valid."""
    if name in schema:
        since = _MIN_VERSION_BY_KEY.get(name, version)
        needed = ".".join(map(str, (*since, 0)))
        return f", which needs version {needed} of the specification" if since > version else ""
    similar_keys = [known for known in schema if _normalize_key(known) == _normalize_key(name)]
    instead = _HINT_BY_FOREIGN_KEY.get(name) or (f"write {similar_keys[0]}" if similar_keys else "")
    return f", which Ignition does not know{instead and f': {instead}'}"


def _normalize_key(key: str) -> str:
    return key.replace("_", "").replace("-", "").casefold()


def _has_scalar_type(value: object, expected_type: str) -> bool:
    if expected_type == INTEGER:
        return isinstance(value, int) and not isinstance(value, bool)
    return isinstance(value, str if expected_type == STRING else bool)


def _get_entry_name(entry: object) -> str:
    """Return the name, path or device that identifies an entry in an error message."""
    candidates = [entry.get(key) for key in ("name", "path", "device")] if isinstance(entry, dict) else []
    return next((candidate for candidate in candidates if isinstance(candidate, str)), "")


# --- Values of the right type that stop the boot, or have no effect ---


def _find_unit_problems(document: Document) -> Iterator[Finding]:
    """Yield the problems of the systemd units in an Ignition document."""
    units = get_section_entries(document, "systemd", "units")
    stems = Counter(_get_entry_name(unit).rpartition(".")[0] for unit in units)
    all_units_text = str(units)

    for unit in units:
        name = _get_entry_name(unit)
        contents = unit.get("contents")
        if name and not _UNIT_NAME_PATTERN.fullmatch(name):
            yield "a name without a suffix like .service", "systemd.units", name, ""
        if name in {"etcd.service", "etcd2.service"} and contents and not unit.get("mask"):
            yield "a second etcd", "systemd.units", name, ", whose start would stop the member: remove it"

        lacks_install_section = unit.get("enabled") is True and contents and "[Install]" not in str(contents)
        # A timer with the same name can still start the unit, and so can another unit that names it.
        if (
            lacks_install_section
            and stems[name.rpartition(".")[0]] == 1
            and all_units_text.count(name) == str(unit).count(name)
        ):
            yield (
                "enabled",
                "systemd.units",
                name,
                ", which does nothing without [Install]: add it to the unit",
            )

        if not all(
            _get_entry_name(dropin).endswith(".conf") for dropin in filter_json_objects(unit.get("dropins"))
        ):
            yield "a drop-in without the suffix .conf", "systemd.units", name, ""


def _find_storage_problems(document: Document, version: tuple[int, int]) -> Iterator[Finding]:
    """Yield the problems of the files, directories and links in an Ignition document."""
    max_mode = 0o7777 if version >= _SPECIAL_BITS_SINCE else 0o777
    for kind in ("files", "directories", "links"):
        for node in get_section_entries(document, "storage", kind):
            path = _get_entry_name(node)
            mode = node.get("mode")
            section = f"storage.{kind}"

            if path and not path.startswith("/"):
                yield "a relative path", section, path, ""
            if kind == "links" and not node.get("target"):
                yield "a link without a target", section, path, ""

            if mode in _MODES_MEANT_AS_OCTAL:
                ending = f", which Ignition reads as a decimal number: write {int(str(mode), 8)}"
                yield f"the mode {mode}", section, path, ending
            elif isinstance(mode, int) and not 0 <= mode <= max_mode:
                yield f"the mode {mode}", section, path, f", of which Ignition takes only {mode & max_mode}"

            for source in filter_json_objects(
                [node.get("contents"), *filter_json_objects(node.get("append"))]
            ):
                if isinstance(url := source.get("source"), str) and not _SOURCE_URL_PATTERN.fullmatch(url):
                    yield (
                        "a source that is not a URL",
                        section,
                        path,
                        ": put 'data:,' in front of inline text",
                    )


def get_section_entries(document: Document, section: str, kind: str) -> list[Document]:
    """Return the JSON objects in the list ``document[section][kind]``, and ignore values of any other type."""
    section_value = document.get(section)
    return filter_json_objects(section_value.get(kind)) if isinstance(section_value, dict) else []


def filter_json_objects(value: object) -> list[Document]:
    """Return the JSON objects in ``value``, or an empty list if ``value`` is not a list."""
    return [entry for entry in value if isinstance(entry, dict)] if isinstance(value, list) else []
