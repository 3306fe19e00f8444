"""Find a firewall in the user's UserData. The result only explains a timeout, and must decide nothing."""

from __future__ import annotations

import base64
import re
from collections.abc import Iterator
from contextlib import suppress
from urllib.parse import unquote

from etcd_resize.instance.userdata import decode_user_data_and_strip_comments

_FIREWALLS_BY_PROGRAM = {
    "ufw": "ufw",
    "firewalld": "firewalld",
    "firewall-cmd": "firewalld",
    "firewall-offline-cmd": "firewalld",
    "nftables": "nftables",
    "nft": "nftables",
    "iptables": "iptables",
}
_PROGRAM_PATTERN = re.compile(rf"(?<![\w+])({'|'.join(_FIREWALLS_BY_PROGRAM)})(?![\w+])")
_STATEMENT_END_PATTERN = re.compile(r"[\n;{]|\\n|&&")
"""Matches what separates two commands, or two JSON objects. A JSON string has its line breaks escaped."""
_TURNS_OFF_PATTERN = re.compile(r"(?<![\w/-])(?:disable|mask|purge|remove|stop)\b")
_BASE64_PATTERN = re.compile(r"(?:[A-Za-z0-9+/]{60,}+\s+)*[A-Za-z0-9+/]++={0,2}")
"""Matches a word that may be base64, which MIME and YAML can wrap into several lines."""


def find_firewall(base: bytes) -> str:
    """Return the first firewall that a document of any dialect mentions, or an empty string if there is none.

    Comments do not count, and neither does a command that turns a firewall off.
    """
    for text in _unpack_texts(base):
        for statement in _STATEMENT_END_PATTERN.split(text):
            program = _PROGRAM_PATTERN.search(statement)
            if program and not _TURNS_OFF_PATTERN.search(statement):
                return _FIREWALLS_BY_PROGRAM[program[1]]
    return ""


def _unpack_texts(base: bytes) -> Iterator[str]:
    """Yield the document with its data URLs unquoted, and then each file or MIME part that it embeds in base64."""
    document = unquote(decode_user_data_and_strip_comments(base))
    yield document

    for word in _BASE64_PATTERN.findall(document):
        with suppress(ValueError):  # Most words are not base64.
            yield decode_user_data_and_strip_comments(base64.b64decode(word)).decode()
