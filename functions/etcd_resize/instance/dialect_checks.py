"""Validate the user's decoded ``BaseUserData`` for each dialect.

The document is interpreted by the program on the instance. This module refuses only the mistakes that no instance
could report.
"""

from __future__ import annotations

import base64
import email
import json
import posixpath
import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, cast

from etcd_resize.errors import InvalidRequest, quote_value
from etcd_resize.instance.base_user_data import (
    GENERATED_DOCUMENT_MESSAGE,
    GENERATED_PATTERN,
    GZIP_MAGIC,
    gunzip,
)
from etcd_resize.instance.ignition_schema import (
    filter_json_objects,
    find_ignition_problems,
    get_section_entries,
)
from etcd_resize.instance.mime import is_multipart

_CLOUD_INIT_HEADER_PATTERN = re.compile(
    r"#(?:cloud-config|cloud-boothook|!|include|part-handler)|## template: *jinja", re.IGNORECASE
)
_OTHER_FORMAT_HINTS = {
    "{": "Ignition JSON: set Dialect=ignition",
    "variant:": "Butane: translate it with butane --strict",
}


def validate_cloud_init_document(base: bytes) -> None:
    """Raise InvalidRequest if the user's UserData is not a usable cloud-init document.

    The document is refused if cloud-init would ignore it, or if its YAML is invalid. UserData that etcd-resize
    generated for another instance is refused, too.
    """
    from etcd_resize.instance import cloud_config  # noqa: PLC0415 - Most events do not need yaml.

    text = base.decode()
    if GENERATED_PATTERN.search(text):
        raise InvalidRequest(GENERATED_DOCUMENT_MESSAGE)
    if is_multipart(base):
        # The text is parsed here, because parsing the bytes would lose the curly quotes in a header.
        for part in email.message_from_string(text).walk():
            if part.get_content_maintype() == "multipart" and not part.is_multipart():
                raise InvalidRequest(
                    f"no part of BaseUserData begins with the boundary {quote_value(part.get_boundary(''), 64)} of its"
                    " Content-Type line, so cloud-init would ignore all parts: write the same boundary there, in"
                    " straight quotes"
                )
        for part in email.message_from_bytes(base).walk():
            if part.get_content_type() == "text/cloud-config":
                cloud_config.parse_yaml(cast("bytes", part.get_payload(decode=True)))
    elif other_format := next(
        (name for start, name in _OTHER_FORMAT_HINTS.items() if text.startswith(start)), ""
    ):
        raise InvalidRequest(f"BaseUserData is {other_format}")
    elif not _CLOUD_INIT_HEADER_PATTERN.match(text):
        raise InvalidRequest(
            f"BaseUserData begins with {quote_value(text.partition(chr(10))[0], 32)}, and cloud-init would ignore it:"
            " begin with #cloud-config or #!"
        )
    elif re.match(r"#cloud-config\s", text, re.IGNORECASE):
        cloud_config.parse_yaml(base)


def validate_coreos_cloud_config(base: bytes) -> None:
    """Raise InvalidRequest if the user's UserData is not a usable ``#cloud-config`` for coreos-cloudinit.

    The document is refused if its YAML is invalid, or if coreos-cloudinit would ignore any of it. UserData that
    etcd-resize generated for another instance is refused, too.
    """
    from etcd_resize.instance import cloud_config  # noqa: PLC0415 - Most events do not need yaml.

    text = base.decode()
    if GENERATED_PATTERN.search(text):
        raise InvalidRequest(GENERATED_DOCUMENT_MESSAGE)
    if (first_line := text.partition("\n")[0].rstrip()) != "#cloud-config":
        raise InvalidRequest(
            f"BaseUserData begins with {quote_value(first_line, 32)}: for Dialect=coreos-cloudinit,"
            " it must be a #cloud-config"
        )
    if problems := list(cloud_config.find_keys_ignored_by_coreos([cloud_config.parse_yaml(base)])):
        raise InvalidRequest(*problems)


def validate_ignition_document(base: bytes) -> None:
    """Raise InvalidRequest if the user's UserData is not a usable Ignition document.

    The document is refused if it would stop the boot, or if Ignition would ignore a part of it. UserData that
    etcd-resize generated for another instance is refused, too.
    """
    expected = "Ignition's JSON with ignition.version, as butane --strict writes it"
    try:
        document = json.loads(base)
        version = str(document["ignition"]["version"])
        config = document["ignition"].get("config") or {}
        replacement_url = (config.get("replace") or {}).get("source")
    except json.JSONDecodeError as error:
        raise InvalidRequest(
            f"BaseUserData is not valid JSON at line {error.lineno}, column {error.colno}: look for a comment, or"
            f" a comma before a bracket. It must be {expected}"
        ) from error
    except RecursionError as error:
        raise InvalidRequest(f"BaseUserData is nested too deeply: it must be {expected}") from error
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise InvalidRequest(f"BaseUserData must be {expected}") from error

    units = [unit.get("name") for unit in get_section_entries(document, "systemd", "units")]
    merges_generated = any(map(_embeds_generated_user_data, filter_json_objects(config.get("merge"))))
    if (
        "etcd-talk.socket" in units
        or merges_generated
        or (replacement_url and "X-Amz-Signature=" in str(replacement_url))
    ):
        raise InvalidRequest(GENERATED_DOCUMENT_MESSAGE)

    if not re.fullmatch(r"3\.[0-6]\.0", version):
        raise InvalidRequest(f"BaseUserData is Ignition of version {version!r}: use 3.0.0 to 3.6.0")

    problems = [
        *find_ignition_problems(document, (3, int(version[2]))),
        *_find_duplicate_or_misnamed_entries(document),
    ]
    if problems:
        raise InvalidRequest(*problems)


def _embeds_generated_user_data(reference: dict[str, Any]) -> bool:
    """Return whether an entry of ``ignition.config.merge`` embeds UserData that etcd-resize has generated."""
    kind, _, packed = str(reference.get("source")).partition(",")
    with suppress(ValueError):
        if kind == "data:;base64":
            # The generated document is larger than a user's may be, so only its beginning is unpacked.
            data = base64.b64decode(packed)
            beginning = gunzip(data) if data.startswith(GZIP_MAGIC) else data
            return b'"etcd-talk.socket"' in beginning or b'"/etc/etcd-resize/agent.sh"' in beginning
    return False


def _find_duplicate_or_misnamed_entries(document: dict[str, Any]) -> Iterator[str]:
    """Yield an error message for each unit, drop-in or path that Ignition refuses as a duplicate.

    Entries without a name and paths that are not normalized are reported, too.
    """
    units = get_section_entries(document, "systemd", "units")
    nodes = [
        node
        for kind in ("directories", "files", "links")
        for node in get_section_entries(document, "storage", kind)
    ]
    lists = {"storage": ("path", nodes), "systemd.units": ("name", units)}
    lists |= {
        f"the dropins of {unit.get('name')}": ("name", filter_json_objects(unit.get("dropins")))
        for unit in units
    }

    for path in [str(node.get("path") or "/") for node in nodes]:
        if (normal := posixpath.normpath(path)) != path:
            yield f"BaseUserData has the path {quote_value(path, 64)}, which Ignition refuses: write {normal}"

    for where, (key, entries) in lists.items():
        # The check of the schema reports the values of other types.
        names = [entry.get(key) for entry in entries if isinstance(entry.get(key), str | None)]
        for name in dict.fromkeys(name for name in names if not name or names.count(name) > 1):
            what = (
                f"{quote_value(name, 64)} twice in {where}: keep one of them"
                if name
                else f"an entry without {key} in {where}"
            )
            yield f"BaseUserData has {what}"
