"""The user's own UserData: which forms are accepted, and how it travels beside the stack's part.

People and Windows save documents in many forms. If the meaning is clear, the document becomes UTF-8 without a byte
order mark. Else it keeps its bytes, or is refused. The instance's own program reads it. Here, only that is
refused which no instance could report: Ignition, for instance, ignores a key that it does not know, and does not boot
with a value of another form (https://coreos.github.io/ignition/configuration-v3_6/).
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

from etcd_resize.errors import InvalidRequest, quoted

LIMIT = 65_536
"""Unpacked bytes: four times as many as EC2 takes, and few enough to be read in a second."""
MADE = (
    "BaseUserData is the UserData of an instance that a stack made: give the document that you wrote yourself"
)
"""The error message of each dialect for a document that has the stack's own units."""
_GZIP = b"\x1f\x8b"
_WIDE = (codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE, codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)
_BASE64 = re.compile(rb"[A-Za-z0-9+/\s]{8,}={0,2}\s*")
_HEAD = re.compile(rb"\A\s*(?:---\s*(?=#cloud-config))?")
"""What may stand in front of a document without a meaning."""
_DESCRIBED = re.compile(rb"\s*\{\s*\"(?:InstanceId\"\s*:[^{]*,\s*\")?UserData\"\s*:")
_STARTS = (b"#", b"{", b"content-type:", b"mime-version:", _GZIP, codecs.BOM_UTF8, *_WIDE)
"""How a document may begin. If base64 has something else in it, that is not a document."""


def plain(data: bytes) -> bytes:
    """The document in ``data``, which may be gzipped, and encoded a second time.

    A byte order mark, blank lines and a ``---`` in front are left out: no reader of UserData needs them, and most fail
    with them. Raises ValueError with the rest of a sentence about ``data``.
    """
    for _ in range(3):
        unpacked = _unzipped(data) if data.startswith(_GZIP) else _decoded(data)
        if unpacked == data:
            break
        data = unpacked
    if _DESCRIBED.match(data):
        raise ValueError("is the answer of describe-instance-attribute: give what UserData.Value has in it")
    if len(data) > LIMIT:
        raise ValueError(f"must have at most {LIMIT} bytes when it is unpacked")
    if data.startswith(_WIDE) or b"\0" in data[:4]:
        raise ValueError("is UTF-16, as > of Windows PowerShell writes it: save it as UTF-8")
    try:
        data.decode()
    except UnicodeDecodeError as problem:
        line = data.count(b"\n", 0, problem.start) + 1
        raise ValueError(f"is not UTF-8 at line {line}: save it as UTF-8") from problem
    data = data.removeprefix(codecs.BOM_UTF8)
    if b"\n" not in data:
        data = data.replace(b"\r", b"\n")  # as old Macs ended lines
    written = _HEAD.sub(b"", data)
    return data if written.startswith(b"{") else written


def _decoded(data: bytes) -> bytes:
    """The document in base64. EC2 shows the UserData of an instance in this form."""
    if not _BASE64.fullmatch(data):
        return data
    try:
        inner = base64.b64decode(b"".join(data.split()), validate=True)
    except ValueError:  # binascii.Error is one
        return data
    return inner if inner.lstrip().lower().startswith(_STARTS) else data


def _unzipped(data: bytes) -> bytes:
    unpacking = zlib.decompressobj(wbits=31)
    try:
        unpacked = unpacking.decompress(data, LIMIT + 1)
    except zlib.error as problem:
        raise ValueError(f"is damaged gzip: {problem}") from problem
    if len(unpacked) <= LIMIT and not unpacking.eof:
        raise ValueError("is damaged gzip: it ends too early")
    return unpacked


_PARTS = re.compile(rb"(?is)\A\s*[a-z-]+:.{0,4000}?^mime-version:|\A\s*mime-version:", re.MULTILINE)
"""How a document begins that has several parts itself. Others may have such a line further below."""
_PLAIN = re.compile(rb"[\t\n -~]*")


def part(kind: str, text: bytes) -> bytes:
    """One document. cloud-init would damage characters outside ASCII and other line ends, so these are encoded.

    With the kind text/plain, cloud-init looks at its first line.
    """
    if _PLAIN.fullmatch(text):
        return b"Content-Type: %b\n\n%b" % (kind.encode(), text)
    return b"Content-Type: %b\nContent-Transfer-Encoding: base64\n\n%b" % (
        kind.encode(),
        base64.encodebytes(text),
    )


def has_parts(base: bytes) -> bool:
    """Whether the document is a multi-part one, as cloud-init sees it."""
    return bool(_PARTS.match(base))


def nested(base: bytes) -> bytes:
    """The user's own document as a part, byte for byte. If it has several parts, cloud-init finds them inside."""
    return base if has_parts(base) else part("text/plain", base)


def write(*parts: bytes) -> bytes:
    """All of them; the same parts give the same bytes."""
    mark = b"etcd-resize-" + hashlib.sha256(b"\0".join(parts)).hexdigest()[:16].encode()
    head = b'MIME-Version: 1.0\nContent-Type: multipart/mixed; boundary="%b"\n\n' % mark
    return head + b"".join(b"--%b\n%b\n" % (mark, one) for one in parts) + b"--%b--\n" % mark


Document: TypeAlias = dict[str, Any]
Form: TypeAlias = "str | list[Form] | dict[str, Form]"
"""What a value must be: one of the three below, a list of a form, or an object with these keys."""
Found: TypeAlias = tuple[str, str, str, str]
"""A problem: what is wrong, in which part of the document, in which entry of it, and how the error message ends."""

TEXT, NUMBER, SWITCH = "a text", "a whole number", "true or false"

_OPTIONS: Form = [TEXT]
_RESOURCE: Form = {
    "source": TEXT,
    "compression": TEXT,
    "httpHeaders": [{"name": TEXT, "value": TEXT}],
    "verification": {"hash": TEXT},
}
_OWNER: Form = {"id": NUMBER, "name": TEXT}
_NODE: dict[str, Form] = {"path": TEXT, "overwrite": SWITCH, "user": _OWNER, "group": _OWNER}
_PARTITION: Form = {
    **dict.fromkeys(("label", "typeGuid", "guid"), TEXT),
    **dict.fromkeys(("number", "sizeMiB", "startMiB"), NUMBER),
    **dict.fromkeys(("wipePartitionEntry", "shouldExist", "resize"), SWITCH),
}
_LUKS: Form = {
    **dict.fromkeys(("name", "label", "uuid", "device"), TEXT),
    **dict.fromkeys(("wipeVolume", "discard"), SWITCH),
    **dict.fromkeys(("options", "openOptions"), _OPTIONS),
    "keyFile": _RESOURCE,
    "clevis": {
        "custom": {"pin": TEXT, "config": TEXT, "needsNetwork": SWITCH},
        "tang": [{"url": TEXT, "thumbprint": TEXT, "advertisement": TEXT}],
        "tpm2": SWITCH,
        "threshold": NUMBER,
    },
    "cex": {"enabled": SWITCH},
}
_FILESYSTEM: Form = {
    **dict.fromkeys(("path", "device", "format", "label", "uuid"), TEXT),
    **dict.fromkeys(("options", "mountOptions"), _OPTIONS),
    "wipeFilesystem": SWITCH,
}
_USER: Form = {
    **dict.fromkeys(("name", "passwordHash", "gecos", "homeDir", "primaryGroup", "shell"), TEXT),
    **dict.fromkeys(("noCreateHome", "noUserGroup", "system", "noLogInit", "shouldExist"), SWITCH),
    **dict.fromkeys(("sshAuthorizedKeys", "groups"), _OPTIONS),
    "uid": NUMBER,
}
_GROUP: Form = {"name": TEXT, "gid": NUMBER, "passwordHash": TEXT, "system": SWITCH, "shouldExist": SWITCH}
_UNIT: Form = {
    "name": TEXT,
    "enabled": SWITCH,
    "mask": SWITCH,
    "contents": TEXT,
    "dropins": [{"name": TEXT, "contents": TEXT}],
}
_SPECIFICATION: Form = {
    "ignition": {
        "version": TEXT,
        "config": {"merge": [_RESOURCE], "replace": _RESOURCE},
        "timeouts": {"httpResponseHeaders": NUMBER, "httpTotal": NUMBER},
        "security": {"tls": {"certificateAuthorities": [_RESOURCE]}},
        "proxy": {"httpProxy": TEXT, "httpsProxy": TEXT, "noProxy": [TEXT]},
    },
    "kernelArguments": {"shouldExist": [TEXT], "shouldNotExist": [TEXT]},
    "passwd": {"users": [_USER], "groups": [_GROUP]},
    "storage": {
        "disks": [{"device": TEXT, "wipeTable": SWITCH, "partitions": [_PARTITION]}],
        "raid": [{"name": TEXT, "level": TEXT, "spares": NUMBER, "devices": [TEXT], "options": [TEXT]}],
        "luks": [_LUKS],
        "filesystems": [_FILESYSTEM],
        "files": [{**_NODE, "mode": NUMBER, "contents": _RESOURCE, "append": [_RESOURCE]}],
        "directories": [{**_NODE, "mode": NUMBER}],
        "links": [{**_NODE, "target": TEXT, "hard": SWITCH}],
    },
    "systemd": {"units": [_UNIT]},
}
_SINCE = {"advertisement": (3, 4), "discard": (3, 4), "openOptions": (3, 4), "cex": (3, 5)}
"""Keys that are newer than the version which the stack's own document has."""
_EARLIER = {
    "enable": "write enabled",
    "filesystem": "leave it out, and write whole paths",
    "mount": "write its keys one level higher",
    "create": "write its keys one level higher",
    "networkd": "write its units as files in /etc/systemd/network",
    **dict.fromkeys(("inline", "local", "contents_local", "with_mount_unit"), "let butane translate it"),
}
"""Keys of version 2, and of Butane."""

_UNIT_NAME = re.compile(
    r".+\.(?:automount|device|mount|path|scope|service|slice|snapshot|socket|swap|target|timer)", re.DOTALL
)
_SOURCE = re.compile(r"(?:(?:https?|tftp|s3|gs|arn|data):.*)?", re.DOTALL)
_SPECIAL_BITS_SINCE = (3, 6)
"""Earlier versions drop the setuid, setgid and sticky bits of a mode."""
_LIKE_OCTAL = frozenset(
    {400, 440, 444, 500, 550, 555, 600, 640, 644, 660, 664, 666, 700, 711, 750, 755, 770, 775, 777}
)
"""People write these as octal digits. As a decimal number, none of them is a useful mode."""

_clip = partial(quoted, limit=64)


def spec_problems(document: Document, version: tuple[int, int]) -> Iterator[str]:
    """All that Ignition would ignore or refuse, with one error message for each kind.

    ``version``: of the merged document.
    """
    found: dict[tuple[str, str, str], list[str]] = {}
    for what, part, entry, ending in (
        *_forms(document, _SPECIFICATION, version),
        *_units(document),
        *_nodes(document, version),
    ):
        found.setdefault((what, part, ending), []).append(entry)
    for (what, part, ending), entries in found.items():
        named = [_clip(entry) for entry in dict.fromkeys(entries) if entry]
        more = f" and {len(named) - 1} more" if len(named) > 1 else ""
        where = (f" in {part}" if part else "") + (f" ({named[0]}{more})" if named else "")
        yield f"BaseUserData has {what}{where}{ending}"


def _forms(
    value: object, form: Form, version: tuple[int, int], part: str = "", entry: str = ""
) -> Iterator[Found]:
    """Keys that are not in the specification, and values of another form. Ignition ignores null."""
    if isinstance(value, dict) and isinstance(form, dict):
        for name, inner in value.items():
            if problem := _unknown(name, form, version):
                yield f"the key {_clip(name)}", part, entry, problem
            else:
                yield from _forms(inner, form[name], version, f"{part}.{name}" if part else name, entry)
    elif isinstance(value, list) and isinstance(form, list):
        for inner in value:
            yield from _forms(inner, form[0], version, part, _name(inner) or entry)
    elif value is not None and not (isinstance(form, str) and _fits(value, form)):
        above, _, key = part.rpartition(".")
        wanted = "an object" if isinstance(form, dict) else "a list" if isinstance(form, list) else form
        yield key, above, entry, f", which must be {wanted}{_mode(str(value)) if key == 'mode' else ''}"


def _mode(text: str) -> str:
    """The number for a mode that somebody has written as a text."""
    octal = re.fullmatch("0[0-7]{3}", text) or (text.isdigit() and int(text) in _LIKE_OCTAL)
    return f" like {int(text, 8) if octal else 420}"


def _unknown(name: str, form: Mapping[str, Form], version: tuple[int, int]) -> str:
    """Why Ignition would ignore a key, and what to write; empty if it knows the key."""
    if name in form:
        since = _SINCE.get(name, version)
        needed = ".".join(map(str, (*since, 0)))
        return f", which needs version {needed} of the specification" if since > version else ""
    alike = [known for known in form if _plain(known) == _plain(name)]
    instead = _EARLIER.get(name) or (f"write {alike[0]}" if alike else "")
    return f", which Ignition does not know{instead and f': {instead}'}"


def _plain(key: str) -> str:
    return key.replace("_", "").replace("-", "").casefold()


def _fits(value: object, form: str) -> bool:
    if form == NUMBER:
        return isinstance(value, int) and not isinstance(value, bool)
    return isinstance(value, str if form == TEXT else bool)


def _name(entry: object) -> str:
    """The name by which people know an entry."""
    found = [entry.get(key) for key in ("name", "path", "device")] if isinstance(entry, dict) else []
    return next((one for one in found if isinstance(one, str)), "")


# --- values of the right form that stop the boot, or have no effect ------------------------------------------


def _units(document: Document) -> Iterator[Found]:
    units = spec_entries(document, "systemd", "units")
    stems = Counter(_name(unit).rpartition(".")[0] for unit in units)
    texts = str(units)
    for unit in units:
        name, contents = _name(unit), unit.get("contents")
        if name and not _UNIT_NAME.fullmatch(name):
            yield "a name without an ending like .service", "systemd.units", name, ""
        if name in {"etcd.service", "etcd2.service"} and contents and not unit.get("mask"):
            yield "a second etcd", "systemd.units", name, ", whose start would stop the member: remove it"
        idle = unit.get("enabled") is True and contents and "[Install]" not in str(contents)
        # a timer of the same name can start it, or another unit that names it
        if idle and stems[name.rpartition(".")[0]] == 1 and texts.count(name) == str(unit).count(name):
            yield (
                "enabled",
                "systemd.units",
                name,
                ", which does nothing without [Install]: add it to the unit",
            )
        if not all(_name(dropin).endswith(".conf") for dropin in objects(unit.get("dropins"))):
            yield "a drop-in without the ending .conf", "systemd.units", name, ""


def _nodes(document: Document, version: tuple[int, int]) -> Iterator[Found]:
    largest = 0o7777 if version >= _SPECIAL_BITS_SINCE else 0o777
    for kind in ("files", "directories", "links"):
        for node in spec_entries(document, "storage", kind):
            path, mode, part = _name(node), node.get("mode"), f"storage.{kind}"
            if path and not path.startswith("/"):
                yield "a path without a slash in front", part, path, ""
            if kind == "links" and not node.get("target"):
                yield "a link without a target", part, path, ""
            if mode in _LIKE_OCTAL:
                ending = f", which Ignition reads as a decimal number: write {int(str(mode), 8)}"
                yield f"the mode {mode}", part, path, ending
            elif isinstance(mode, int) and not 0 <= mode <= largest:
                yield f"the mode {mode}", part, path, f", of which Ignition takes only {mode & largest}"
            for source in objects([node.get("contents"), *objects(node.get("append"))]):
                if isinstance(url := source.get("source"), str) and not _SOURCE.fullmatch(url):
                    yield "a source that is not a URL", part, path, ": write data:, in front of a text"


def spec_entries(document: Document, section: str, kind: str) -> list[Document]:
    """The objects in a list of the document, whatever else stands in it."""
    inside = document.get(section)
    return objects(inside.get(kind)) if isinstance(inside, dict) else []


def objects(value: object) -> list[Document]:
    """The objects in a list."""
    return [entry for entry in value if isinstance(entry, dict)] if isinstance(value, list) else []


MARK = "# This part is of etcd-resize."
"""It stands in the stack's script, by which the UserData of an instance is recognized."""
_MADE = re.compile(
    rf"^{MARK}|/etcd-talk\.socket\b|^content-type: text/x-etcd-resize", re.IGNORECASE | re.MULTILINE
)
_COMMENT = re.compile(r"^[ \t]*[#;](?!!|cloud-).*\n?", re.MULTILINE)
_FIRST_LINES = re.compile(
    r"#(?:cloud-config|cloud-boothook|!|include|part-handler)|## template: *jinja", re.IGNORECASE
)
_OTHERS = {"{": "Ignition JSON: set Dialect=ignition", "variant:": "Butane: let butane --strict translate it"}


def uncommented(base: bytes) -> str:
    """The document without its comments, in which the stack looks for settings of etcd, proxies and packages.

    A command on several lines becomes one line.
    """
    return re.sub(r"\\\r?\n", " ", _COMMENT.sub("", base.decode(errors="replace")))


def check_cloud_init(base: bytes) -> None:
    """Raise InvalidRequest for what cloud-init would ignore, for broken YAML, and for the document of an instance."""
    from etcd_resize.instance import cloud_config  # noqa: PLC0415 - loads yaml, which most events do not need

    text = base.decode()
    if _MADE.search(text):
        raise InvalidRequest(MADE)
    if has_parts(base):
        for part in email.message_from_string(
            text
        ).walk():  # from bytes, a header would lose its curly quotes
            if part.get_content_maintype() == "multipart" and not part.is_multipart():
                raise InvalidRequest(
                    f"no part of BaseUserData begins with the boundary {quoted(part.get_boundary(''), 64)} of its"
                    " Content-Type line, so cloud-init would ignore all parts: write the same boundary there, in"
                    " straight quotes"
                )
        for part in email.message_from_bytes(base).walk():
            if part.get_content_type() == "text/cloud-config":
                cloud_config.read(cast("bytes", part.get_payload(decode=True)))
    elif other := next((name for start, name in _OTHERS.items() if text.startswith(start)), ""):
        raise InvalidRequest(f"BaseUserData is {other}")
    elif not _FIRST_LINES.match(text):
        raise InvalidRequest(
            f"BaseUserData begins with {quoted(text.partition(chr(10))[0], 32)}, and cloud-init would ignore it: begin"
            " with #cloud-config or #!"
        )
    elif re.match(r"#cloud-config\s", text, re.IGNORECASE):
        cloud_config.read(base)


def check_coreos(base: bytes) -> None:
    """The same for coreos-cloudinit."""
    from etcd_resize.instance import cloud_config  # noqa: PLC0415 - the same

    text = base.decode()
    if _MADE.search(text):
        raise InvalidRequest(MADE)
    if (first := text.partition("\n")[0].rstrip()) != "#cloud-config":
        raise InvalidRequest(
            f"BaseUserData begins with {quoted(first, 32)}: for Dialect=coreos-cloudinit, it must be a #cloud-config"
        )
    if problems := list(cloud_config.ignored_by_coreos([cloud_config.read(base)])):
        raise InvalidRequest(*problems)


def check_ignition(base: bytes) -> None:
    """Raise InvalidRequest for a document with which no instance would boot, and for that of an instance."""
    expected = "Ignition's JSON with ignition.version, as butane --strict writes it"
    try:
        document = json.loads(base)
        version = str(document["ignition"]["version"])
        config = document["ignition"].get("config") or {}
        replaces = (config.get("replace") or {}).get("source")
    except json.JSONDecodeError as problem:
        raise InvalidRequest(
            f"BaseUserData is not valid JSON at line {problem.lineno}, column {problem.colno}: look for a comment, or"
            f" a comma before a bracket. It must be {expected}"
        ) from problem
    except RecursionError as problem:
        raise InvalidRequest(f"BaseUserData is nested too deeply: it must be {expected}") from problem
    except (ValueError, KeyError, TypeError, AttributeError) as problem:
        raise InvalidRequest(f"BaseUserData must be {expected}") from problem
    units = [unit.get("name") for unit in spec_entries(document, "systemd", "units")]
    merges = any(map(_is_made, objects(config.get("merge"))))
    if "etcd-talk.socket" in units or merges or (replaces and "X-Amz-Signature=" in str(replaces)):
        raise InvalidRequest(MADE)
    if not re.fullmatch(r"3\.[0-6]\.0", version):
        raise InvalidRequest(f"BaseUserData is Ignition of version {version!r}: use 3.0.0 to 3.6.0")
    problems = [*spec_problems(document, (3, int(version[2]))), *_twice(document)]
    if problems:
        raise InvalidRequest(*problems)


def _is_made(reference: dict[str, Any]) -> bool:
    """Whether Ignition would merge the stack's document of another instance."""
    kind, _, packed = str(reference.get("source")).partition(",")
    with suppress(ValueError):
        return kind == "data:;base64" and b'"etcd-talk.socket"' in plain(packed.encode())
    return False


def _twice(document: dict[str, Any]) -> Iterator[str]:
    """Entries that Ignition refuses, because another one has the same name or path. Drop-ins are such a list, too."""
    units = spec_entries(document, "systemd", "units")
    nodes = [
        node for kind in ("directories", "files", "links") for node in spec_entries(document, "storage", kind)
    ]
    lists = {"storage": ("path", nodes), "systemd.units": ("name", units)}
    lists |= {f"the dropins of {unit.get('name')}": ("name", objects(unit.get("dropins"))) for unit in units}
    for path in [str(node.get("path") or "/") for node in nodes]:
        if (normal := posixpath.normpath(path)) != path:
            yield f"BaseUserData has the path {quoted(path, 64)}, which Ignition refuses: write {normal}"
    for where, (key, entries) in lists.items():
        names = [entry.get(key) for entry in entries]
        for name in dict.fromkeys(name for name in names if not name or names.count(name) > 1):
            what = (
                f"{quoted(name, 64)} twice in {where}: keep one of them"
                if name
                else f"an entry without {key} in {where}"
            )
            yield f"BaseUserData has {what}"
