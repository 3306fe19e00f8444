"""Match and refuse the filter patterns of FilterLogEvents as CloudWatch Logs does.

ministack ignores case and quotation marks, treats ``?`` as a wildcard, and accepts every pattern.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from http import HTTPStatus
from typing import Any

from playground.server import internals
from playground.server.internals import Record

MAX_PATTERN_LENGTH = 1024
_TERM_PATTERN = re.compile(r'(?P<operator>[?-]?)(?:"(?P<phrase>(?:\\.|[^"\\])*)"|(?P<word>\S+))')


def compile_filter_pattern(pattern: str) -> Callable[[str], bool]:
    """Return a function that tests a message against a pattern for unstructured text.

    Raise ValueError for a pattern that AWS refuses, or that the playground cannot evaluate.
    """
    if len(pattern) > MAX_PATTERN_LENGTH:
        raise ValueError(f"filterPattern must have length less than or equal to {MAX_PATTERN_LENGTH}")
    if pattern.lstrip().startswith(("{", "[", "%")):
        raise ValueError("The playground supports only terms and quoted phrases in a filter pattern")

    terms: dict[str, list[str]] = {"": [], "?": [], "-": []}
    for match in _TERM_PATTERN.finditer(pattern):
        word = match["word"]
        if word and not re.fullmatch(r"[\w.-]+", word, re.ASCII):
            raise ValueError(f"Invalid character(s) in term '{word}'")
        terms[match["operator"]].append(word or re.sub(r"\\(.)", r"\1", match["phrase"]))

    required, optional, excluded = terms.values()

    def matches(message: str) -> bool:
        if optional and not (required or excluded):  # AWS ignores the optional terms beside any others.
            return any(term in message for term in optional)
        return all(term in message for term in required) and not any(term in message for term in excluded)

    return matches


def install_filter_patterns() -> None:
    """Patch ministack's FilterLogEvents to use ``compile_filter_pattern``."""
    logs = internals.cloudwatch_logs
    filter_events = logs._filter_log_events

    def check_pattern_and_filter_events(request: Record) -> Any:
        try:
            compile_filter_pattern(request.get("filterPattern", ""))
        except ValueError as error:
            return logs.error_response_json(
                "InvalidParameterException", str(error), HTTPStatus.BAD_REQUEST.value
            )
        return filter_events(request)

    logs._compile_filter_pattern = compile_filter_pattern
    logs._filter_log_events = check_pattern_and_filter_events
