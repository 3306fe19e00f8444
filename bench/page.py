"""Writes the figures of the last ``make bench`` into ``docs/bench.md``: ``python -m bench.page``."""

from __future__ import annotations

import json
import sys
from collections.abc import Mapping, Sequence
from typing import Any

from bench.figures import FACTOR, SAM_FACTOR
from playground.host import tools

PAGE = tools.ROOT / "docs/bench.md"
RESULT = tools.ROOT / "build/bench/result.json"
BEGIN, END = "<!-- figures: written by make bench-page -->", "<!-- end of the figures -->"
COMMANDS = "<!-- figures of the commands: written by make bench-page -->"
GOALS = (
    f"The goals: the stack takes at most {FACTOR:g} times as long as the script, and the median of its longest writes"
    " is not above the script's."
)
HEAD = (
    "data",
    "growths",
    "script, s",
    "stack, s",
    "longest write, script, s",
    "longest write, stack, s",
    "goals reached",
)


def lines(result: Mapping[str, Any]) -> list[str]:
    """The table, in Markdown."""
    rows = [
        (
            f"{row['megabytes']} MB",
            str(row["rounds"]),
            f"{row['script_seconds']:.1f}",
            f"**{row['stack_seconds']:.1f}**",
            f"{row['script_write']:.2f} (at most {row['script_longest_write']:.2f})",
            f"**{row['stack_write']:.2f}** (at most {row['stack_longest_write']:.2f})",
            "yes" if row["reached"] else "no",
        )
        for row in result["growths"]
    ]
    return _table(result, HEAD, rows, GOALS)


def command_lines(result: Mapping[str, Any]) -> list[str]:
    """The table of the commands, in Markdown."""
    commands = result["commands"]
    rows = [
        (f"`{way}`", str(commands["rounds"]), f"{row['seconds']:.1f}", f"{row['processor_seconds']:.1f}")
        for way, row in commands["ways"].items()
    ]
    goal = f"sam takes **{commands['ratio']:.2f}** times as long. The goal is at most {SAM_FACTOR:g}."
    return _table(result, ("command", "rounds", "1 → 2 → 1, s", "its processor time, s"), rows, goal)


def _table(
    result: Mapping[str, Any], head: Sequence[str], rows: Sequence[Sequence[str]], goal: str
) -> list[str]:
    return [
        f"Measured on {result['day']} with etcd {result['etcd']}, on {result['machine']}. Figures are medians.",
        "",
        *(f"| {' | '.join(row)} |" for row in (head, ["---"] * len(head), *rows)),
        "",
        goal,
    ]


def tables(result: Mapping[str, Any]) -> dict[str, list[str]]:
    """The tables of what was measured, by the mark after which each stands on the page."""
    parts = ((BEGIN, "growths", lines), (COMMANDS, "commands", command_lines))
    return {mark: table(result) for mark, part, table in parts if result.get(part)}


def put(text: str, made: Sequence[str], begin: str = BEGIN) -> str:
    """The page's text, with these lines between two of its marks."""
    before, _, rest = text.partition(begin)
    _, _, after = rest.partition(END)
    return "\n".join([before + begin, "", *made, "", END + after])


def main() -> int:
    """Replace the figures on the page, and leave its other text as it is."""
    text = PAGE.read_text(encoding="utf-8")
    for mark, table in tables(json.loads(RESULT.read_text(encoding="utf-8"))).items():
        text = put(text, table, mark)
    PAGE.write_text(text, encoding="utf-8")
    return 0


if __name__ == "__main__":
    sys.exit(main())
