"""Look up the remedy for an AWS error message. This module does no I/O."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterable

from etcd_resize.errors import MISSING_PERMISSION_PAGE, Problem
from etcd_resize.model.aws.denials import WITHOUT_DNS, WITHOUT_TLS, select_hints
from etcd_resize.model.aws.kms_keys import describe_key_recovery
from etcd_resize_cli.diagnosis.remedies.aws_errors import AWS_ERROR_ADVICE, Advice

_MARKDOWN_LINK_PATTERN = re.compile(r"\[([^]]+)\]\(([^)#]*)(?:#[^)]*)?\)")


def look_up_advice(message: str, table: Iterable[Advice] = AWS_ERROR_ADVICE) -> Advice | None:
    """Return the entry of the table whose pattern matches an AWS error message. The longest pattern wins."""
    line = " ".join(message.split())
    matches = [
        (pattern, advice)
        for advice in table
        for pattern in advice.patterns
        if _contains_pattern(line, pattern) and not (advice.is_fallback and _has_remedy(line))
    ]
    return max(matches, key=lambda match: (not match[1].is_fallback, len(match[0])))[1] if matches else None


def _has_remedy(message: str) -> bool:
    """Return whether a function has already given its remedy. An event has only text, so the page is the only sign."""
    return MISSING_PERMISSION_PAGE in message


def look_up_remedy(message: str, table: Iterable[Advice] = AWS_ERROR_ADVICE) -> Problem:
    """Look up an AWS error message in the table of advice, and return a ``Problem`` with the message and its remedy.

    The remedy is plain text for the terminal. It is empty if no pattern matches, or if the message already has the
    commands that enable its KMS key.
    """
    if (advice := look_up_advice(message, table)) is None:
        return Problem("stack", message)
    if advice.is_about_key and (recovery := describe_key_recovery(message)):
        return Problem("stack", message, "" if recovery in message else recovery)

    plain_remedy = (
        _MARKDOWN_LINK_PATTERN.sub(_format_link_as_text, advice.remedy).replace("**", "").replace("`", "")
    )
    if advice.is_denial and not _has_remedy(message):
        hints = select_hints(" ".join(message.split()), (WITHOUT_DNS, WITHOUT_TLS))
        plain_remedy += "".join(f" {hint.advice}." for hint in hints)
    return Problem("denied" if advice.is_denial else "stack", message, plain_remedy, advice.command)


def look_up_runtime_remedy(message: str, *, has_intact_stack: bool = True) -> str:
    """Return the remedy for an error of AWS outside a deployment, or an empty string.

    The result is also empty if the message already contains the remedy. Without ``has_intact_stack``, no repair is
    advised.
    """
    table = [
        advice
        for advice in AWS_ERROR_ADVICE
        if advice.applies_at_runtime and (has_intact_stack or not advice.needs_intact_stack)
    ]
    remedy = look_up_remedy(message, table).remedy
    return "" if remedy in message else remedy


def _contains_pattern(line: str, pattern: str) -> bool:
    """Return whether the pattern occurs in the line. In the pattern, … matches any text."""
    return bool(re.search(".*".join(re.escape(part.strip()) for part in pattern.split("…")), line))


def _format_link_as_text(link: re.Match[str]) -> str:
    """Format a Markdown link as its label, followed by its target in parentheses."""
    label, target = link.groups()
    path = target if "://" in target else posixpath.normpath(f"docs/reference/{target}")
    return f"{label} ({path})" if target else str(label)
