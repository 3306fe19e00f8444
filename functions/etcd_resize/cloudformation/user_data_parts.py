"""UserData that needs several answers. PURE.

An answer has 4,096 bytes, and the shortest UserData has a presigned URL with Lambda's session token, for which AWS
promises no length. So ``Member`` answers the start, and two more resources of ``member.yaml`` answer the rest.
"""

from __future__ import annotations

PARTS, PART_LENGTH = 2, 3500
"""How many answers follow that of ``Member``, and the characters of UserData in each."""
_GROUP = 4
"""The length of base64 is a multiple of this."""
_LENIENCE = 32
"""What release 0.2 answered whole stays whole, although its answer has got another attribute since."""


def start(user_data: str, room: int) -> str:
    """What ``Member`` answers: all of it if that fits into ``room`` bytes.

    Otherwise it has a length that base64 never has, so a template without the other parts starts no half document.
    """
    return user_data if len(user_data) <= room + _LENIENCE else user_data[: room - (room - 1) % _GROUP]


def capacity(room: int) -> int:
    """How long the whole may be, if the answer of ``Member`` has ``room`` bytes for it."""
    return room - _GROUP + PARTS * PART_LENGTH


def is_whole(answered: str) -> bool:
    """Whether nothing follows what ``Member`` has answered."""
    return len(answered) % _GROUP == 0


def part(user_data: str, answered: str, number: int) -> str:
    """The part with this number, from 1 on, after what ``Member`` has ``answered``."""
    return user_data[len(answered) + (number - 1) * PART_LENGTH :][:PART_LENGTH]
