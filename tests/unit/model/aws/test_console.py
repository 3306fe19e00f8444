"""Test which line of an instance's console is quoted."""

from __future__ import annotations

import pytest

from etcd_resize.model.aws.console import find_failure_line, find_last_line

BOOT = "[    0.000000] Linux version 6.12.0\r\n"
PROMPT = "\r\nDebian GNU/Linux 13 ip-10-0-0-1 ttyS0\r\n\r\nip-10-0-0-1 login: "
EXT4_ERROR = (
    "EXT4-fs error (device nvme0n1p1): ext4_journal_check_start:84: comm etcd: Detected aborted journal"
)
DOWNLOAD_ERROR = "etcd-resize: cannot download the UserData yet: HTTP Error 403: Forbidden"


@pytest.mark.parametrize(
    ("output", "expected"),
    [
        (f"{BOOT}[ 9.1] {EXT4_ERROR}\r\n[ 9.2] Out of memory: Killed process 7 (a)\r\n{PROMPT}", EXT4_ERROR),
        (f"{BOOT}{PROMPT}[ 9.1] {EXT4_ERROR}\r\n", EXT4_ERROR),
        (f"{BOOT}[ 3.0] cloud-init[5]: \x1b[1m{DOWNLOAD_ERROR}\x1b[0m\r\n{PROMPT}", DOWNLOAD_ERROR),
        (f"{BOOT}[ 9.1] {EXT4_ERROR}\r\n{BOOT}{PROMPT}", ""),
        ("", ""),
    ],
    ids=["before the prompt", "after the prompt", "UserData", "earlier boot", "empty"],
)
def test_failure_of_the_current_boot_is_found(output: str, expected: str) -> None:
    assert find_failure_line(output) == expected


def test_last_line_is_never_the_login_prompt() -> None:
    assert find_last_line("no route\x07\r\nip-10-0-0-1 login: ") == "no route"
