"""Parse the stack's part of a UserData for process machines, which ignore the user's own document."""

from __future__ import annotations

import base64
import email
import gzip
import json
import shlex
from typing import Any
from urllib.parse import unquote

import yaml

SYSTEMD_UNIT_DIR = "/etc/systemd/system"


class InvalidUserData(Exception):
    """A process machine cannot boot from this UserData."""


def parse_download_reference(data: bytes) -> tuple[str, str] | None:
    """Return the download URL and SHA-256 checksum if the UserData is only a link to the full document in S3.

    Return None if the UserData is already the full document.
    """
    text = _decompress_and_extract_last_mime_part(data)
    if not text.startswith("{"):
        return None
    document = json.loads(text)
    if "ignition" not in document:  # This is the input of cloud-init's part handler.
        return document["url"], document["sha256"]
    replacement = _get_ignition_config(document).get("replace")
    return replacement and (
        replacement["source"],
        replacement["verification"]["hash"].removeprefix("sha256-"),
    )


def parse_user_data(data: bytes) -> tuple[dict[str, str], str]:
    """Parse a UserData, and return the files that it creates and the script that it runs at the first boot.

    The files are keyed by path. The user's own part of the UserData is ignored. Raise InvalidUserData if the
    UserData was not written by an etcd stack.
    """
    text = _decompress_and_extract_last_mime_part(data)
    if text.startswith("#cloud-boothook\n"):
        return {}, text
    if text.startswith("{"):
        return _parse_ignition(json.loads(text))
    document = yaml.safe_load(text) if text.startswith("#cloud-config\n") else {}
    if "write_files" not in document:
        raise InvalidUserData(f"the last part of the UserData was not written by a stack: {text[:40]!r}")
    # Releases before 0.5 write a cloud-config document.
    commands = [*document.get("bootcmd", []), *map(shlex.join, document.get("runcmd", []))]
    return {file["path"]: file["content"] for file in document["write_files"]}, "\n".join(commands)


def _decompress_and_extract_last_mime_part(data: bytes) -> str:
    """Decompress a UserData, and return the text of its last MIME part.

    The etcd stack appends this part to the user's own document. A UserData without MIME is returned whole. Releases
    before 0.5 write such a UserData if the user has no document.
    """
    try:
        content = gzip.decompress(data) if data.startswith(b"\x1f\x8b") else data
        if content.startswith(b"MIME-Version:"):
            *_, last_part = email.message_from_bytes(content).walk()
            content = bytes(last_part.get_payload(decode=True))
        return content.decode()
    except (OSError, EOFError, UnicodeDecodeError) as error:
        raise InvalidUserData(f"neither text nor gzipped text: {error}") from error


def _get_ignition_config(document: dict[str, Any]) -> dict[str, Any]:
    return document["ignition"].get("config") or {}


def _parse_ignition(document: dict[str, Any]) -> tuple[dict[str, str], str]:
    """Parse an Ignition document, and return the files that it creates and a script that starts its enabled units.

    The files include the systemd units and their drop-ins, and are keyed by path.
    """
    if merged := _get_ignition_config(document).get("merge"):  # The stack's own part is merged last.
        _, _, encoded = merged[-1]["source"].partition(",")
        document = json.loads(gzip.decompress(base64.b64decode(encoded)))
    files = {
        file["path"]: unquote(file["contents"]["source"].removeprefix("data:,"))
        for file in document["storage"]["files"]
    }
    units = document["systemd"]["units"]
    for unit in units:
        files |= {f"{SYSTEMD_UNIT_DIR}/{unit['name']}": unit["contents"]} if "contents" in unit else {}
        for entry in unit.get("dropins", []):
            files[f"{SYSTEMD_UNIT_DIR}/{unit['name']}.d/{entry['name']}"] = entry["contents"]
    return files, f"systemctl enable --now {' '.join(unit['name'] for unit in units if unit.get('enabled'))}"
