"""Read the passwords that ``etcd-resize user`` prints."""

from __future__ import annotations

import re


def parse_printed_password(printed: str) -> str:
    """Return the password from the settings that the command has printed."""
    return re.findall(r"^ *password: (\w+)$", printed, re.MULTILINE)[0]
