"""Parsers for the properties.

Each returns the value, or raises ValueError with the second half of the error message.
"""

from __future__ import annotations

import base64
import ipaddress
import re
from functools import partial
from typing import Any

from etcd_resize.errors import quoted
from etcd_resize.instance import user_document
from etcd_resize.model.membership import DesiredMember
from etcd_resize.model.records import AutomaticReplacement
from etcd_resize.model.specs import EtcdVersion, Release

LARGEST_PORT = 65_535
LONGEST_DOMAIN = 100
"""Characters. An answer to CloudFormation has it eight times."""
LONGEST_IMAGE = 261
"""Characters, of which the digest has 72."""
OBJECT = r"s3://[a-z0-9][a-z0-9.-]{2,62}/[!-~]{1,512}"
_SHA256 = "[0-9A-Fa-f]{64}"
_MEMBER = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{0,62}@[0-9.]{7,15}/i-[0-9a-z]{1,32}")

clip = partial(quoted, limit=32)
"""The value that was given, as an error message quotes it."""


def boolean(value: Any) -> bool:
    """What YAML's true and false arrive as. sam writes them as Python does."""
    switch = str(value).lower()
    if switch not in ("true", "false"):
        raise ValueError("must be true or false")
    return switch == "true"


def on_or_off(value: Any) -> bool:
    """A switch, as a parameter of the stack has it."""
    if value not in ("on", "off"):
        raise ValueError("must be on or off")
    return bool(value == "on")


def address(value: Any) -> str:
    """An IPv4 address."""
    try:
        return str(ipaddress.IPv4Address(value))
    except ipaddress.AddressValueError as problem:
        raise ValueError("must be an IPv4 address") from problem


def client_urls(value: Any) -> tuple[str, ...]:
    """Client URLs with commas between them; each once, without a slash at its end. There may be none."""
    urls = [url.strip().removesuffix("/") for url in value.split(",")] if isinstance(value, str) else [":"]
    distinct = tuple(dict.fromkeys(filter(None, urls)))
    for url in distinct:
        form = re.fullmatch(r"https?://[A-Za-z0-9.-]{1,253}:([0-9]{1,5})", url)
        if not form or not 0 < int(form[1]) <= LARGEST_PORT:
            raise ValueError("must be client URLs like https://10.0.0.5:2379, with commas between them")
    return distinct


def authorities(value: Any) -> tuple[int, ...]:
    """One number, or two while the authority is being changed."""
    if not isinstance(value, str) or not re.fullmatch(r"[1-9][0-9]{0,3}(\s*,\s*[1-9][0-9]{0,3})?", value):
        raise ValueError("must be a number like 1, or two like 1,2")
    return tuple(dict.fromkeys(map(int, value.split(","))))


def domain(value: Any) -> str:
    """A DNS name in small letters, without a dot at its end; it may be empty."""
    label = "[a-z0-9][a-z0-9-]{0,62}"
    name = str(value).lower().removesuffix(".")
    if not re.fullmatch(rf"({label}(\.{label})+)?", name) or len(name) > LONGEST_DOMAIN:
        raise ValueError(f"is not a DNS name like etcd.internal, of at most {LONGEST_DOMAIN} characters")
    return name


def members(value: Any) -> tuple[DesiredMember, ...]:
    """The members with their instances. An empty text stands for a member that the template's conditions leave out."""
    texts = [text for text in value if text] if isinstance(value, list) else []
    fit = [text for text in texts if isinstance(text, str) and _MEMBER.fullmatch(text)]
    listed = tuple(parsed for text in fit if (parsed := DesiredMember.parse(text)))
    if not listed or len(listed) < len(texts):
        raise ValueError("must be a list of members like etcd-1@10.0.0.5/i-0123456789abcdef0")
    if len({desired.name for desired in listed}) < len(listed):
        raise ValueError("has the same member twice")
    return listed


def replacements(value: Any) -> tuple[str, ...]:
    """The values of the parameters Members and Replace1 to Replace7 with spaces between them, by member.

    Members has one marker for all members, or one for each. An empty text is from a template without these parameters.
    """
    if value == "":
        return ()
    marker = "(?:blue|green)"
    if not re.fullmatch(rf"{marker}(?:(?:,{marker}){{6}})?(?: {marker}){{7}}", str(value)):
        raise ValueError("must be the parameters Members and Replace1 to Replace7, with spaces between them")
    members, *replace = str(value).split()
    markers = members.split(",") if "," in members else [members] * len(replace)
    return tuple(map(" ".join, zip(markers, replace, strict=True)))


def automatic_replacement(value: Any) -> AutomaticReplacement:
    """A replacement that the stack or ``etcd-resize`` has asked for; it may be empty."""
    if not re.fullmatch("(?:[1-9][0-9]{0,8}-(?:[1-7](?:,[1-7]){0,6}|all))?", str(value)):
        raise ValueError("must be empty, or like 3-2 or 4-all")
    return AutomaticReplacement.parse(str(value))


def release(value: Any) -> Release | None:
    """The URL of a release, with its sha256; None for an empty text."""
    form = re.fullmatch(rf"(?:(https?://[!-~]{{1,512}})#sha256=({_SHA256}))?", str(value))
    if not form:
        raise ValueError("must be like https://host/etcd.tar.gz#sha256=<64 hexadecimal digits>")
    return Release(form[1], (form[2].lower(),)) if form[1] else None


def image(value: Any) -> str:
    """A container image with its digest; it may be empty."""
    name = r"[A-Za-z0-9][A-Za-z0-9._-]*(?::[0-9]+)?(?:/[A-Za-z0-9._-]+)*(?::[A-Za-z0-9._-]+)?"
    form = re.fullmatch(rf"(?:({name}@sha256:)({_SHA256}))?", str(value).removeprefix("docker://"))
    if not form or len(form[0]) > LONGEST_IMAGE:
        raise ValueError("must be an image with its digest, like name@sha256:...")
    return form[1] + form[2].lower() if form[1] else ""


def etcd_version(value: Any) -> EtcdVersion:
    """A release of etcd, with the sum of what is fetched if it is given; ``distribution``, or nothing."""
    form = re.fullmatch(
        rf"(distribution|)|[vV]?([0-9]{{1,3}}(?:\.[0-9]{{1,3}}){{2}})(?:#sha256=({_SHA256}))?", str(value)
    )
    if not form:
        raise ValueError("must be like 3.6.17, or 3.6.17#sha256=<64 hexadecimal digits>, or distribution")
    return EtcdVersion(form[2] or form[1], (form[3] or "").lower())


def base_user_data(value: Any) -> bytes | str:
    """The document, or its URI in a bucket. A parameter keeps no line breaks, so the document is in base64."""
    if isinstance(value, str) and re.fullmatch(OBJECT, value):
        return value
    try:
        data = base64.b64decode("".join(str(value).split()), validate=True)
    except ValueError as problem:  # binascii.Error is one
        raise ValueError("must be base64, as base64 -w0 writes it, or like s3://bucket/key") from problem
    return user_document.plain(data)
