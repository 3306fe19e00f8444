"""Define what the command knows about an SNS topic of a stack's alarms. This module does no I/O."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class AlarmTopic:
    """What SNS reports about a topic that the alarms notify. None means unknown."""

    exists: bool | None = None
    kms_key: str = ""
    """The ID, the alias or the ARN of the key that encrypts the topic, or empty if none is known."""
    has_confirmed_subscription: bool | None = None
