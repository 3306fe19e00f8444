"""Generate the passwords of etcd's users, and recognize them later.

A secret can hold a bare password, which leaves no room for the name of its owner. The password therefore ends with a
checksum that ties it to one user of one stack. The checksum prevents mistakes, and is no protection against forgery.
"""

from __future__ import annotations

import hashlib
import secrets

RANDOM_BYTES = 20
CHECKSUM_LENGTH = 8
"""The number of hexadecimal digits at the end of a password."""


def generate_password(stack_id: str, user: str) -> str:
    """Return a new random password for a user of a stack."""
    random_part = secrets.token_hex(RANDOM_BYTES)
    return random_part + _compute_checksum(stack_id, user, random_part)


def is_password_of_user(text: str, stack_id: str, user: str) -> bool:
    """Return whether ``generate_password`` has returned this text for this user of this stack."""
    random_part = text[:-CHECKSUM_LENGTH]
    return text[-CHECKSUM_LENGTH:] == _compute_checksum(stack_id, user, random_part)


def _compute_checksum(stack_id: str, user: str, random_part: str) -> str:
    content = f"{stack_id} {user} {random_part}".encode(errors="backslashreplace")
    return hashlib.sha256(content).hexdigest()[:CHECKSUM_LENGTH]
