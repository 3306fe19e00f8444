"""Escape the tags in IAM's responses, which ministack inserts into its XML as they are."""

from __future__ import annotations

import re
from typing import Any
from xml.sax.saxutils import escape

from playground.server import internals
from playground.server.omissions import Action

TAG_PATTERN = re.compile(r"<member><Key>(.*?)</Key><Value>(.*?)</Value></member>", re.DOTALL)


def patch_responses_to_escape_tags() -> None:
    """Patch each action of IAM, so that a tag with ``<`` or ``&`` leaves its response well-formed."""
    actions = internals.iam._IAM_HANDLERS
    actions |= {name: _wrap_to_escape_tags(action) for name, action in actions.items()}


def _wrap_to_escape_tags(action: Action) -> Action:
    def respond(parameters: dict[str, Any]) -> tuple[int, dict[str, str], bytes]:
        status, headers, body = action(parameters)
        return status, headers, TAG_PATTERN.sub(_format_tag, body.decode()).encode()

    return respond


def _format_tag(match: re.Match[str]) -> str:
    return f"<member><Key>{escape(match[1])}</Key><Value>{escape(match[2])}</Value></member>"
