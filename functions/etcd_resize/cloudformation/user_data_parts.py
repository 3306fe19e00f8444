"""Split UserData that is too large for one response to CloudFormation. This module does no I/O.

A response is limited to 4,096 bytes. Even the shortest UserData contains a presigned URL with Lambda's session
token, whose length AWS does not guarantee. The ``Member`` resource therefore returns the first part, and two more
resources of ``member.yaml`` return the rest.
"""

from __future__ import annotations

EXTRA_PART_COUNT = 2
"""The number of responses that follow the response of ``Member``."""
PART_LENGTH = 3500
"""The number of characters of UserData in each of those responses."""
_BASE64_GROUP_LENGTH = 4
"""The length of a complete base64 string is always a multiple of this number."""
_TOLERANCE_BYTES = 32
"""By how much UserData may exceed the free space and stay unsplit. Do not lower it: a stored response would be split
differently, which breaks a template that does not fetch the other parts."""


def get_first_chunk(user_data: str, available_bytes: int) -> str:
    """Return the first chunk of the base64 UserData, sized to fit into one response to CloudFormation.

    The whole UserData is returned if it fits. Otherwise, the chunk has a length that is invalid for base64. A
    template that does not fetch the other chunks therefore cannot launch an instance with half a document.
    """
    return (
        user_data
        if len(user_data) <= available_bytes + _TOLERANCE_BYTES
        else user_data[: available_bytes - (available_bytes - 1) % _BASE64_GROUP_LENGTH]
    )


def compute_max_user_data_length(available_bytes: int) -> int:
    """Return the maximum length of UserData that fits into all responses to CloudFormation combined.

    ``available_bytes`` is the free space in the first response.
    """
    return available_bytes - _BASE64_GROUP_LENGTH + EXTRA_PART_COUNT * PART_LENGTH


def is_whole_user_data(first_part: str) -> bool:
    """Return whether the chunk ``first_part`` contains the whole UserData, so that no other chunks follow."""
    return len(first_part) % _BASE64_GROUP_LENGTH == 0


def get_continuation_chunk(user_data: str, first_part: str, number: int) -> str:
    """Return one of the UserData chunks that follow ``first_part``. ``number`` counts these chunks from 1."""
    return user_data[len(first_part) + (number - 1) * PART_LENGTH :][:PART_LENGTH]
