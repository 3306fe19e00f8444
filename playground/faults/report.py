"""Report the results of a fault run as progress lines, a table, `result.json` and an exit status."""

from __future__ import annotations

import json
import subprocess
import tomllib
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from rich.table import Table
from rich.text import Text

from playground.host.tools import ROOT


@dataclass(frozen=True)
class FaultResult:
    """The result of one fault. If the fault was skipped, ``held`` is None and ``sentence`` gives the reason."""

    name: str
    group: str
    cause: str
    after: str
    held: bool | None
    seconds: float = 0.0
    acked: int = 0
    lost: int = 0
    failed: int = 0
    longest_gap_ms: float = 0.0
    end_state: str = ""
    sentence: str = ""
    problems: tuple[str, ...] = ()
    generated: tuple[str, ...] = ()
    """The names of the faults that this one has generated."""

    @property
    def verdict(self) -> str:
        """Return "held" if the fault scenario passed, "NOT HELD" if it failed, or "skipped" if it did not run."""
        return "skipped" if self.held is None else "held" if self.held else "NOT HELD"


def format_progress_line(row: FaultResult, number: int, total: int) -> str:
    """Format the result of a fault scenario as one summary line, followed by one line for each problem."""
    summary = f"[{number:>2}/{total}] {row.verdict:<8} {row.seconds:5.1f} s  {row.name}"
    if row.held is None:
        return f"{summary}: {row.sentence}"
    return "\n".join((summary, *(f"           {problem}" for problem in row.problems)))


def serialize_results(rows: Sequence[FaultResult], *, version: str, seconds: float) -> dict[str, Any]:
    """Return the content of `result.json`, which consists of the totals and the result of each fault scenario."""
    executed = [row for row in rows if row.held is not None]
    return {
        "release": read_version(),
        "commit": _describe_commit(),
        "version": version,
        "seconds": round(seconds, 1),
        "held": sum(row.held is True for row in rows),
        "not_held": sum(row.held is False for row in rows),
        "skipped": sum(row.held is None for row in rows),
        "acked": sum(row.acked for row in executed),
        "lost": sum(row.lost for row in executed),
        "failed": sum(row.failed for row in executed),
        "faults": [asdict(row) for row in rows],
    }


def _describe_commit() -> str:
    """Return the short ID of the checkout's commit, followed by ``-dirty`` if a file has changed since."""
    command = ["git", "describe", "--always", "--dirty", "--exclude=*"]
    process = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    return process.stdout.strip() or "an unknown commit"


def write_results(rows: Sequence[FaultResult], file: Path, *, version: str, seconds: float) -> None:
    """Write the results to a JSON file."""
    file.parent.mkdir(parents=True, exist_ok=True)
    text = json.dumps(serialize_results(rows, version=version, seconds=seconds), indent=1, ensure_ascii=False)
    file.write_text(f"{text}\n", encoding="utf-8")


def render_table(rows: Sequence[FaultResult]) -> Table:
    """Render the results as a table for the terminal."""
    results_table = Table(title="Faults", expand=True)
    for name in ("fault", "", "s", "acked", "lost", "failed", "end state"):
        results_table.add_column(
            name, justify="right" if name in {"s", "acked", "lost", "failed"} else "left"
        )
    styles = {"held": "green", "NOT HELD": "bold red", "skipped": "yellow"}
    for row in rows:
        figures = (f"{row.seconds:.1f}", str(row.acked), str(row.lost), str(row.failed))
        results_table.add_row(
            Text("\n".join((row.name, *row.problems))),
            Text(row.verdict, style=styles[row.verdict]),
            *(figures if row.held is not None else ("",) * 4),
            Text(row.end_state),
        )
    return results_table


def format_summary(rows: Sequence[FaultResult], seconds: float) -> str:
    """Summarize the results of all faults in one sentence."""
    result = serialize_results(rows, version="", seconds=seconds)
    return (
        f"{result['held']} faults held, {result['not_held']} did not, {result['skipped']} were skipped, in"
        f" {seconds:.0f} s: {result['acked']} writes acknowledged, {result['lost']} lost, {result['failed']} failed."
    )


def compute_exit_status(rows: Sequence[FaultResult]) -> int:
    """Return 0 if at least one fault scenario passed and none failed, and 1 otherwise."""
    return 0 if any(row.held for row in rows) and all(row.held is not False for row in rows) else 1


def read_version() -> str:
    """Return the release number of this checkout."""
    return str(tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]["version"])
