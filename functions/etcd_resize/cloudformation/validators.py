"""Validate and parse the properties of the custom resources.

Each parser returns the parsed value, or raises ValueError with a message that continues after the property's name,
such as "must be on or off".
"""

from __future__ import annotations

import base64
import ipaddress
import re
from functools import partial
from typing import Any

from etcd_resize.errors import quote_value
from etcd_resize.instance import base_user_data
from etcd_resize.model.identity import DesiredMember
from etcd_resize.model.replacement import AutomaticReplacement
from etcd_resize.model.specs import EtcdVersion, ReleaseArchive

MAX_PORT = 65_535
MAX_DOMAIN_LENGTH = 100
"""The maximum number of characters in the domain, which appears eight times in a response to CloudFormation."""
MAX_IMAGE_LENGTH = 261
"""The maximum number of characters in an image reference, of which the digest takes 72."""
S3_URI_PATTERN = r"s3://[a-z0-9][a-z0-9.-]{2,62}/[!-~]{1,512}"
_SHA256_PATTERN = "[0-9A-Fa-f]{64}"
_MEMBER_PATTERN = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{0,62}@[0-9.]{7,15}/i-[0-9a-z]{1,32}")
_DNS_NAMES_PATTERN = re.compile(r"([A-Za-z0-9]+)/([a-z0-9.-]+)/([A-Za-z0-9_-]+)-(blue|green)")
"""Matches the Ref of ``Custom::EtcdNames``, and captures the zone, the domain, the member's name and its marker."""

quote_input = partial(quote_value, limit=32)
"""Quote and truncate a value from the user for an error message."""


def parse_boolean(value: Any) -> bool:
    """Parse a YAML boolean, which arrives as a string. The case is ignored, because SAM writes ``True``."""
    text = str(value).lower()
    if text not in ("true", "false"):
        raise ValueError("must be true or false")
    return text == "true"


def parse_on_off(value: Any) -> bool:
    """Parse a stack parameter that is either ``on`` or ``off``."""
    if value not in ("on", "off"):
        raise ValueError("must be on or off")
    return bool(value == "on")


def parse_ipv4_address(value: Any) -> str:
    """Parse an IPv4 address."""
    try:
        return str(ipaddress.IPv4Address(value))
    except ipaddress.AddressValueError as problem:
        raise ValueError("must be an IPv4 address") from problem


def parse_client_urls(value: Any) -> tuple[str, ...]:
    """Parse a comma-separated list of client URLs, which may be empty. Remove duplicates and trailing slashes."""
    urls = [url.strip().removesuffix("/") for url in value.split(",")] if isinstance(value, str) else [":"]
    distinct = tuple(dict.fromkeys(filter(None, urls)))
    for url in distinct:
        match = re.fullmatch(r"https?://[A-Za-z0-9.-]{1,253}:([0-9]{1,5})", url)
        if not match or not 0 < int(match[1]) <= MAX_PORT:
            raise ValueError("must be client URLs like https://10.0.0.5:2379, with commas between them")
    return distinct


def parse_ca_numbers(value: Any) -> tuple[int, ...]:
    """Parse the number of one CA, or the comma-separated numbers of two CAs during a rotation."""
    if not isinstance(value, str) or not re.fullmatch(r"[1-9][0-9]{0,3}(\s*,\s*[1-9][0-9]{0,3})?", value):
        raise ValueError("must be a number like 1, or two like 1,2")
    return tuple(dict.fromkeys(map(int, value.split(","))))


def parse_domain(value: Any) -> str:
    """Parse a DNS name, which may be empty. Convert it to lowercase, and remove a trailing dot."""
    label = "[a-z0-9][a-z0-9-]{0,62}"
    name = str(value).lower().removesuffix(".")
    if not re.fullmatch(rf"({label}(\.{label})+)?", name) or len(name) > MAX_DOMAIN_LENGTH:
        raise ValueError(f"is not a DNS name like etcd.internal, of at most {MAX_DOMAIN_LENGTH} characters")
    return name


def parse_members(value: Any) -> tuple[DesiredMember, ...]:
    """Parse the list of desired members and their instances.

    Empty strings are skipped, because they stand for members that the template's conditions leave out.
    """
    texts = [text for text in value if text] if isinstance(value, list) else []
    well_formed = [text for text in texts if isinstance(text, str) and _MEMBER_PATTERN.fullmatch(text)]
    desired_members = tuple(parsed for text in well_formed if (parsed := DesiredMember.parse(text)))
    if not desired_members or len(desired_members) < len(texts):
        raise ValueError("must be a list of members like etcd-1@10.0.0.5/i-0123456789abcdef0")
    if len({desired.name for desired in desired_members}) < len(desired_members):
        raise ValueError("has the same member twice")
    return desired_members


def parse_dns_names(value: Any) -> tuple[tuple[str, ...], ...]:
    """Parse the outputs ``Names`` of the members' stacks into the zone, domain, name and marker of each member.

    The entry ``none`` is skipped. It stands for a member without DNS records, or with records that CloudFormation
    owns.
    """
    texts = value if isinstance(value, list) else [value]
    matches = [_DNS_NAMES_PATTERN.fullmatch(str(text)) for text in texts if text not in ("", "none")]
    entries = tuple(match.groups() for match in matches if match)
    if len(entries) < len(matches):
        raise ValueError("must be a list of the outputs Names of member.yaml")
    if len({entry[:2] for entry in entries}) > 1:
        raise ValueError("must have the same hosted zone and domain for all members")
    return entries


def parse_replacement_markers(value: Any) -> tuple[str, ...]:
    """Parse the property ``Replacements`` into a pair of blue/green markers for each member.

    The property contains the values of the stack parameters Members and Replace1 to Replace7, separated by spaces.
    Members has either one marker for all members, or one marker for each member. Each returned string, such as
    ``blue green``, has the member's marker from Members, followed by the value of its own Replace parameter.

    The property is empty for a template that does not have these parameters.
    """
    if value == "":
        return ()
    marker = "(?:blue|green)"
    if not re.fullmatch(rf"{marker}(?:(?:,{marker}){{6}})?(?: {marker}){{7}}", str(value)):
        raise ValueError("must be the parameters Members and Replace1 to Replace7, with spaces between them")
    members_value, *replace_values = str(value).split()
    markers = members_value.split(",") if "," in members_value else [members_value] * len(replace_values)
    return tuple(map(" ".join, zip(markers, replace_values, strict=True)))


def parse_automatic_replacement(value: Any) -> AutomaticReplacement:
    """Parse the property ``AutomaticReplacement``, which is empty or a value like ``3-2`` or ``4-all``."""
    if not re.fullmatch("(?:[1-9][0-9]{0,8}-(?:[1-7](?:,[1-7]){0,6}|all))?", str(value)):
        raise ValueError("must be empty, or like 3-2 or 4-all")
    return AutomaticReplacement.parse(str(value))


def parse_release_archive_url(value: Any) -> ReleaseArchive | None:
    """Parse the URL of an etcd archive with its SHA-256 checksum. Return None for an empty string."""
    match = re.fullmatch(rf"(?:(https?://[!-~]{{1,512}})#sha256=({_SHA256_PATTERN}))?", str(value))
    if not match:
        raise ValueError("must be like https://host/etcd.tar.gz#sha256=<64 hexadecimal digits>")
    return ReleaseArchive(match[1], (match[2].lower(),)) if match[1] else None


def parse_container_image(value: Any) -> str:
    """Parse a container image reference with its digest. The value may be empty."""
    name_pattern = r"[A-Za-z0-9][A-Za-z0-9._-]*(?::[0-9]+)?(?:/[A-Za-z0-9._-]+)*(?::[A-Za-z0-9._-]+)?"
    match = re.fullmatch(
        rf"(?:({name_pattern}@sha256:)({_SHA256_PATTERN}))?", str(value).removeprefix("docker://")
    )
    if not match or len(match[0]) > MAX_IMAGE_LENGTH:
        raise ValueError("must be an image with its digest, like name@sha256:...")
    return match[1] + match[2].lower() if match[1] else ""


def parse_etcd_version(value: Any) -> EtcdVersion:
    """Parse the property ``EtcdVersion``, such as ``3.6.17`` or ``3.6.17#sha256=<checksum>``.

    The value may also be empty, or be ``distribution`` to select the etcd of the operating system.
    """
    match = re.fullmatch(
        rf"(distribution|)|[vV]?([0-9]{{1,3}}(?:\.[0-9]{{1,3}}){{2}})(?:#sha256=({_SHA256_PATTERN}))?",
        str(value),
    )
    if not match:
        raise ValueError("must be like 3.6.18, or 3.6.18#sha256=<64 hexadecimal digits>, or distribution")
    return EtcdVersion(match[2] or match[1], (match[3] or "").lower())


def parse_base_user_data(value: Any) -> bytes | str:
    """Parse ``BaseUserData``, and return either the decoded document or its S3 URI.

    An inline document must be in base64, because a stack parameter does not preserve line breaks.
    """
    if isinstance(value, str) and re.fullmatch(S3_URI_PATTERN, value):
        return value
    try:
        data = base64.b64decode("".join(str(value).split()), validate=True)
    except ValueError as problem:  # This includes binascii.Error.
        raise ValueError("must be base64, as base64 -w0 prints it, or like s3://bucket/key") from problem
    return base_user_data.decode_document(data)
