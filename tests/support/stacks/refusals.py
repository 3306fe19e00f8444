"""Read the way on from a refusal of ``etcd-resize repair`` or ``restore``."""

from __future__ import annotations

import re

OFFER_PATTERN = re.compile(r", run (etcd-resize [^,\n]* --(?:give-up|abandon) .*)$", re.MULTILINE)


def find_offered_command(output: str) -> str:
    """Return the whole command with which a refusal offers to give data up."""
    commands: list[str] = OFFER_PATTERN.findall(output)
    assert len(commands) == 1, output
    return commands[0]
