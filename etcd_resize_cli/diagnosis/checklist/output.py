"""Format the checklist as text and as JSON. This module does no I/O."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Any

from etcd_resize.model.formats.text import escape_text
from etcd_resize_cli.diagnosis.actions import format_actions
from etcd_resize_cli.diagnosis.checklist.model import Checklist, Facts, Item, ItemState, is_ready
from etcd_resize_cli.terminal.formatting import format_count
from etcd_resize_cli.terminal.screen import wrap_text

MANUAL_STEPS = (
    "Send a test alarm, and see it arrive.",
    "Decide how many writes you can afford to lose.",
    "Prepare your clients, and the person on call.",
    "Rehearse a restore, and try upgrades on a second cluster.",
)
"""What only the user can do. The page explains each step."""
MANUAL_STEPS_PAGE = "docs/guides/production.md#what-only-you-can-do"
INDENTATION = " " * len("unknown  ")


def format_checklist(facts: Facts, checklist: Checklist, cost: str, width: int | None) -> Iterator[str]:
    """Yield the lines of the checklist. ``width`` is the terminal's number of columns, or None for a pipe."""
    options = facts.situation.options
    yield _format_headline(facts.situation.name, checklist)
    yield ""

    for name, item in checklist.items():
        yield from _format_item(name, item, options, width)

    yield ""
    yield cost
    yield ""
    yield "Only you can do the rest:"
    yield from (f"- {step}" for step in MANUAL_STEPS)
    yield f"  {_format_help_command(MANUAL_STEPS_PAGE)}"


def _format_headline(stack: str, checklist: Checklist) -> str:
    counts = Counter(item.state for item in checklist.values())
    if is_ready(checklist):
        return f"{stack} passes the checklist for production."

    states = (state for state in (ItemState.OPEN, ItemState.UNKNOWN) if counts[state])
    summary = " and ".join(format_count(counts[state], f"{state} item") for state in states)
    return f"{stack} does not pass the checklist for production: it has {summary}."


def _format_item(name: str, item: Item, options: str, width: int | None) -> Iterator[str]:
    """Yield an item's line, and below it the remedy and the commands, which each have a line of their own."""
    label = item.state.upper() if item.state == ItemState.OPEN else item.state
    paragraph = wrap_text(f"{INDENTATION}{name}: {escape_text(item.text)}", width)
    yield label.ljust(len(INDENTATION)) + paragraph.removeprefix(INDENTATION)

    details = escape_text(item.remedy), format_actions(item.actions, options), _format_help_command(item.page)
    yield from (f"{INDENTATION}{detail}" for detail in details if detail)


def _format_help_command(page: str) -> str:
    return f"etcd-resize help {page}" if page else ""


def build_checklist_document(
    facts: Facts, checklist: Checklist, cost: str, monthly_dollars: float | None
) -> dict[str, Any]:
    """Return the document that ``status --checklist --json`` prints."""
    result = facts.last_check
    verified = None
    if result and result.snapshot and not result.problem:
        verified = {"snapshot": result.snapshot, "at": result.finished_at, "keys": result.keys}

    items = [
        {
            "name": name,
            "state": item.state,
            "text": item.text,
            "remedy": item.remedy,
            "command": format_actions(item.actions, facts.situation.options),
            "page": item.page,
        }
        for name, item in checklist.items()
    ]

    return {
        "stack": facts.situation.name,
        "ready": is_ready(checklist),
        "items": items,
        "verified_snapshot": verified,
        "cost": {
            "monthly_dollars": monthly_dollars,
            "database_bytes": facts.situation.report.database_bytes,
            "text": cost,
        },
        "manual_steps": MANUAL_STEPS,
    }
