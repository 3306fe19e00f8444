"""Decode and validate the user's ``BaseUserData``, and combine it with the stack's own part.

The document is interpreted by the program on the instance. This module refuses only the mistakes that no instance
could report. For example, Ignition ignores an unknown key, and does not boot if a value has the wrong type
(https://coreos.github.io/ignition/configuration-v3_6/).
"""

from __future__ import annotations

import base64
import codecs
import email
import hashlib
import json
import posixpath
import re
import zlib
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, TypeAlias, cast

from etcd_resize.errors import InvalidRequest, quote_value
from etcd_resize.model.formats.text import decode_text

MAX_DOCUMENT_BYTES = 65_536
"""The maximum size after decompression. It is four times EC2's limit, and small enough to be parsed within a second."""
_GENERATED_DOCUMENT_PROBLEM = (
    "is the UserData of an instance that a stack made: pass your own document instead"
)
GENERATED_DOCUMENT_MESSAGE = f"BaseUserData {_GENERATED_DOCUMENT_PROBLEM}"
"""The error message, in every dialect, for a document that already contains the stack's own units."""
_GZIP_MAGIC = b"\x1f\x8b"
_BASE64_PATTERN = re.compile(rb"[A-Za-z0-9+/\s]{8,}={0,2}\s*")
_PREAMBLE_PATTERN = re.compile(rb"\A\s*(?:---\s*(?=#cloud-config))?")
"""Matches the meaningless text that may precede a document."""
_DESCRIBE_ATTRIBUTE_PATTERN = re.compile(rb"\s*\{\s*\"(?:InstanceId\"\s*:[^{]*,\s*\")?UserData\"\s*:")
_DOCUMENT_PREFIXES = (
    b"#",
    b"{",
    b"content-type:",
    b"mime-version:",
    _GZIP_MAGIC,
    codecs.BOM_UTF8,
    codecs.BOM_UTF16_LE,
    codecs.BOM_UTF16_BE,
)
"""The ways in which a document can begin. Text that decodes from base64 to anything else is not an encoded document."""


def decode_document(data: bytes) -> bytes:
    """Convert the user's UserData into plain UTF-8, by undoing any gzip compression and base64 encoding.

    A byte order mark, blank lines and a ``---`` at the start are removed. No reader of UserData needs them, and
    most readers fail on them. Raises ValueError if the document is too large or is not UTF-8. The message has no
    subject, such as "is damaged gzip", so that the caller can put the document's name first.
    """
    for _ in range(3):
        unpacked = _gunzip(data) if data.startswith(_GZIP_MAGIC) else _decode_if_base64(data)
        if unpacked == data:
            break
        data = unpacked

    if _DESCRIBE_ATTRIBUTE_PATTERN.match(data):
        raise ValueError("is the output of describe-instance-attribute: pass only its UserData.Value")
    if len(data) > MAX_DOCUMENT_BYTES:
        # The stack's own part alone exceeds the limit, so the validators would never see it.
        if _GENERATED_PATTERN.search(data[:MAX_DOCUMENT_BYTES].decode(errors="replace")):
            raise ValueError(_GENERATED_DOCUMENT_PROBLEM)
        raise ValueError(f"must have at most {MAX_DOCUMENT_BYTES} bytes when it is unpacked")

    data = decode_text(data).encode()
    if b"\n" not in data:
        data = data.replace(b"\r", b"\n")  # Classic Mac OS ended lines with a carriage return.
    stripped = _PREAMBLE_PATTERN.sub(b"", data)
    return data if stripped.startswith(b"{") else stripped


def _decode_if_base64(data: bytes) -> bytes:
    """Decode ``data`` if it is UserData in base64, and otherwise return it unchanged.

    EC2 shows UserData in base64, so users often pass it in that form.
    """
    if not _BASE64_PATTERN.fullmatch(data):
        return data
    try:
        decoded = base64.b64decode(b"".join(data.split()), validate=True)
    except ValueError:  # This includes binascii.Error.
        return data
    return decoded if decoded.lstrip().lower().startswith(_DOCUMENT_PREFIXES) else data


def _gunzip(data: bytes) -> bytes:
    """Decompress gzip data, and stop as soon as the output exceeds ``MAX_DOCUMENT_BYTES``.

    The result then has one byte more than the limit, so that the caller can refuse it. Raises ValueError if the
    data is damaged.
    """
    decompressor = zlib.decompressobj(wbits=31)
    try:
        unpacked = decompressor.decompress(data, MAX_DOCUMENT_BYTES + 1)
    except zlib.error as error:
        raise ValueError(f"is damaged gzip: {error}") from error
    if len(unpacked) <= MAX_DOCUMENT_BYTES and not decompressor.eof:
        raise ValueError("is damaged gzip: it is truncated")
    return unpacked


_MULTIPART_PATTERN = re.compile(
    rb"(?is)\A\s*[a-z-]+:.{0,4000}?^mime-version:|\A\s*mime-version:", re.MULTILINE
)
"""Matches the beginning of a multipart document. Other documents may have such a line further down."""
_PLAIN_ASCII_PATTERN = re.compile(rb"[\t\n -~]*")


def build_mime_part(content_type: str, text: bytes) -> bytes:
    """Wrap a document in a MIME part.

    A document with non-ASCII characters or carriage returns is encoded in base64, because cloud-init would damage
    those. For the content type text/plain, cloud-init detects the format from the first line.
    """
    if _PLAIN_ASCII_PATTERN.fullmatch(text):
        return b"Content-Type: %b\n\n%b" % (content_type.encode(), text)
    return b"Content-Type: %b\nContent-Transfer-Encoding: base64\n\n%b" % (
        content_type.encode(),
        base64.encodebytes(text),
    )


def is_multipart(base: bytes) -> bool:
    """Return whether cloud-init treats the document as a multipart document."""
    return bool(_MULTIPART_PATTERN.match(base))


def wrap_as_mime_part(base: bytes) -> bytes:
    """Wrap the user's UserData in a MIME part, without changing its content.

    A multipart document is returned as it is, because cloud-init finds nested parts.
    """
    return base if is_multipart(base) else build_mime_part("text/plain", base)


def build_multipart(*parts: bytes) -> bytes:
    """Join the parts into a MIME multipart document. The same parts always give the same bytes."""
    boundary = b"etcd-resize-" + hashlib.sha256(b"\0".join(parts)).hexdigest()[:16].encode()
    header = b'MIME-Version: 1.0\nContent-Type: multipart/mixed; boundary="%b"\n\n' % boundary
    return (
        header
        + b"".join(b"--%b\n%b\n" % (boundary, mime_part) for mime_part in parts)
        + b"--%b--\n" % boundary
    )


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


SCRIPT_MARKER = "# This part is of etcd-resize."
"""A comment in the stack's script, by which the generated UserData of an instance is recognized."""
_GENERATED_PATTERN = re.compile(
    rf"^{SCRIPT_MARKER}|/etcd-talk\.socket\b|^content-type: text/x-etcd-resize", re.IGNORECASE | re.MULTILINE
)
_COMMENT_PATTERN = re.compile(r"^[ \t]*[#;](?!!|cloud-).*\n?", re.MULTILINE)
_CLOUD_INIT_HEADER_PATTERN = re.compile(
    r"#(?:cloud-config|cloud-boothook|!|include|part-handler)|## template: *jinja", re.IGNORECASE
)
_OTHER_FORMAT_HINTS = {
    "{": "Ignition JSON: set Dialect=ignition",
    "variant:": "Butane: translate it with butane --strict",
}


def strip_comments_and_join_continued_lines(base: bytes) -> str:
    """Return the user's UserData without comment lines, and with backslash-continued lines joined.

    The stack searches this text for etcd settings, proxies and packages.
    """
    return re.sub(r"\\\r?\n", " ", _COMMENT_PATTERN.sub("", base.decode(errors="replace")))


def validate_cloud_init_document(base: bytes) -> None:
    """Raise InvalidRequest if the user's UserData is not a usable cloud-init document.

    The document is refused if cloud-init would ignore it, or if its YAML is invalid. UserData that etcd-resize
    generated for another instance is refused, too.
    """
    from etcd_resize.instance import cloud_config  # noqa: PLC0415 - Most events do not need yaml.

    text = base.decode()
    if _GENERATED_PATTERN.search(text):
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
    if _GENERATED_PATTERN.search(text):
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
            beginning = _gunzip(data) if data.startswith(_GZIP_MAGIC) else data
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
