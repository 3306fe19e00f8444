"""Find the line of an instance's console output that explains why the instance does not respond."""

from __future__ import annotations

import re

MAX_LINE_LENGTH = 200
"""The number of characters of a console line that fit into an error message."""
_BOOT_PATTERN = re.compile(r"\] Linux version \d")
_ESCAPE_SEQUENCE_PATTERN = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]")
_LOGIN_PROMPT_PATTERN = re.compile(r"\S+ login:")
_DENIED_DOWNLOAD_PATTERN = re.compile(
    r"the UserData .*HTTP Error 403|GET result: Forbidden|returned error: 403"
)
"""How the loaders of cloud-init, Ignition and coreos-cloudinit report HTTP status 403."""
_FAILURE_PATTERNS = (
    re.compile(r"Kernel panic - .*"),
    re.compile(r"EXT4-fs error.*|XFS \(\w+\): .*(?:[Cc]orruption|[Ss]hut(?:ting)? down).*"),
    re.compile(r"(?:Buffer )?I/O error(?:,| on) dev .*|nvme \w+: I/O .* timeout.*"),
    re.compile(r"etcd-resize: cannot .*"),
    re.compile(r"GET result: Forbidden|curl: .* returned error: 403.*"),
    re.compile(r"Ignition failed.*|You are in emergency mode.*|Entering emergency mode.*"),
    re.compile(r"Out of memory: Killed process.*|BUG: soft lockup.*|task \S+ blocked for more than.*"),
)
"""The messages of failures that can silence an instance, beginning with the most specific one."""


def find_failure_line(output: str) -> str:
    """Return the most telling message of a failure since the last boot, or an empty string if there is none."""
    lines = _list_lines_since_boot(output)
    matches = (pattern.search(line) for pattern in _FAILURE_PATTERNS for line in reversed(lines))
    return next((match[0][:MAX_LINE_LENGTH] for match in matches if match), "")


def shows_denied_download(line: str) -> bool:
    """Return whether a line of the console says that the instance was denied a download while it booted."""
    return bool(_DENIED_DOWNLOAD_PATTERN.search(line))


def find_last_line(output: str) -> str:
    """Return the last line that is not a login prompt, or an empty string if there is none."""
    lines = (
        line for line in reversed(_list_lines_since_boot(output)) if not _LOGIN_PROMPT_PATTERN.fullmatch(line)
    )
    return next(lines, "")[:MAX_LINE_LENGTH]


def _list_lines_since_boot(output: str) -> list[str]:
    """Return the lines that are not empty, with only their printable characters."""
    text = _ESCAPE_SEQUENCE_PATTERN.sub("", _BOOT_PATTERN.split(output)[-1])
    lines = ("".join(char for char in line if " " <= char <= "~").strip() for line in text.splitlines())
    return [line for line in lines if line]
