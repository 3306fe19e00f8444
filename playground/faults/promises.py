"""Write the promises and their test results into ``docs/promises.md``: ``python -m playground.faults.promises``.

Pass the results of one or more runs, which together must cover all faults for each etcd version. The program
replaces the text between the two markers on that page, so that no number is typed by hand.
"""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from playground.faults import registry
from playground.host import tools

PAGE_PATH = tools.ROOT / "docs/promises.md"
BEGIN_MARKER, END_MARKER = "<!-- figures: written by make promises -->", "<!-- end of the figures -->"


@dataclass(frozen=True)
class Promise:
    """A promise to the user, with the names or name prefixes of the faults that test it."""

    sentence: str
    fault_prefixes: tuple[str, ...]


PROMISES = (
    Promise("A function that is killed at any step continues, or rolls back", ("killed ",)),
    Promise(
        "A cancelled update makes at most one more removal, which the next resize repairs", ("cancelled ",)
    ),
    Promise("A lost or repeated response costs at most a rollback", ("answer lost ", "answers twice")),
    Promise(
        "A busy Lambda or a lost response from the VPC repeats no change",
        ("Lambda is busy ", "an answer from inside "),
    ),
    Promise("A repeated event changes nothing", ("events one after", "events at the same time")),
    Promise(
        "Only the stack that added a member removes it",
        ("Delete for what never was", "events of another stack"),
    ),
    Promise("Without a quorum, nothing changes", ("no quorum before ",)),
    Promise("If the quorum is lost during a resize, the function waits", ("quorum lost in the middle of ",)),
    Promise("An etcd that has had data never starts without it", ("the first of three comes back ",)),
    Promise("A stack with a dead cluster can be deleted", ("stack deleted ",)),
    Promise(
        "If a remaining member dies, hangs or is cut off, the update waits or rolls back",
        ("the leader ", "another voter "),
    ),
    Promise(
        "A dead member can be removed",
        ("the one that leaves ", "two of five are dead", "five are replaced, "),
    ),
    Promise(
        "A new member can die, and keeps its instance if it may vote",
        ("the newcomer ", "the successor ", "the second of two dies "),
    ),
    Promise("An instance that does not get ready costs a rollback", ("the instance ", "etcd never starts")),
    Promise("A new etcd that crashes costs a rollback", ("etcd crashes ", "the disk is full")),
    Promise("Old v2 keys cost a rollback, never the quorum", ("an upgrade ",)),
    Promise("A wrong clock has no effect", ("a machine's clock", "the function's clock")),
    Promise("Changes of the members by other clients are kept", ("somebody ",)),
    Promise("A full cluster gets a larger quota, and takes writes again", ("a full cluster",)),
    Promise("A full disk is announced and named, and loses no write", ("a disk fills up ",)),
    Promise("A partial partition is named, and loses no write", ("a partition ",)),
    Promise("A failing EC2 costs a rollback", ("EC2 ",)),
    Promise("A failing S3 costs a rollback", ("S3 ",)),
    Promise("One update grows from one member to seven, or adds none", ("one to seven, ",)),
    Promise("Two stacks can join one cluster at once", ("two stacks join ",)),
    Promise("Certificates are renewed without a restart, even expired ones", ("certificates ",)),
    Promise("Only a healthy cluster at rest is defragmented", ("half of the database ",)),
    Promise(
        "Dead members are replaced one at a time, and not again after a failure", ("nobody comes when ",)
    ),
    Promise("Old images are replaced, and no image is tried twice", ("images are old, ",)),
    Promise("Deleted state, large values or new users lose no write", ("a resize while ",)),
    Promise("If a restore fails early, the old cluster serves again", ("a restore ",)),
)


def select_fault_names_for_promise(promise: Promise, names: Sequence[str]) -> list[str]:
    """Return the names of the fault scenarios that test a documented guarantee, selected by name prefix."""
    return [name for name in names if name.startswith(promise.fault_prefixes)]


def render_results_section(results: Sequence[dict[str, Any]]) -> list[str]:
    """Return the Markdown lines that report the fault scenarios' results in ``docs/promises.md``.

    The section has a summary line for each etcd version, and a table with a row for each guarantee. It includes its
    start and end markers.
    """
    text = [BEGIN_MARKER, ""]
    text += [
        f"- etcd {run['version']}: {len(run['faults'])} faults in {run['seconds']:.0f} s, {run['held']} held"
        f"{_describe_flaky_faults(run)}, {run['not_held']} did not, {run['skipped']} skipped;"
        f" {run['acked']:,} writes acknowledged, {run['lost']} lost, {run['failed']} failed."
        for run in results
    ]
    text += ["", f"| promise | {' | '.join('held, etcd ' + run['version'] for run in results)} |"]
    text += ["|---|" + "---|" * len(results)]
    for promise in PROMISES:
        figures = " | ".join(_format_promise_cell(promise, run["faults"]) for run in results)
        text.append(f"| {promise.sentence} | {figures} |")
    return [*text, "", END_MARKER]


def merge_results_by_version(results: Sequence[dict[str, Any]]) -> list[dict[str, Any]]:
    """Merge the results of several test runs into one result for each etcd version.

    If a fault scenario ran more than once, its last result counts.
    """
    by_version: dict[str, dict[str, Any]] = {}
    for run in results:
        before = by_version.get(run["version"], {"faults": [], "seconds": 0.0, "once_failed": set()})
        rows = {row["name"]: row for row in (*before["faults"], *run["faults"])}
        held = [row["held"] for row in rows.values()]
        by_version[run["version"]] = {
            "version": run["version"],
            "seconds": before["seconds"] + run["seconds"],
            "once_failed": before["once_failed"]
            | {row["name"] for row in run["faults"] if row["held"] is False},
            "held": held.count(True),
            "not_held": held.count(False),
            "skipped": held.count(None),
            **{key: sum(row[key] for row in rows.values()) for key in ("acked", "lost", "failed")},
            "faults": list(rows.values()),
        }
    return list(by_version.values())


def _describe_flaky_faults(run: dict[str, Any]) -> str:
    """Return a note that names the fault scenarios that failed in one run and passed in a later run.

    Return an empty string if there are no such scenarios.
    """
    names = [
        f"`{row['name']}`"
        for row in run["faults"]
        if row["held"] and row["name"] in run.get("once_failed", ())
    ]
    return f" ({len(names)} only when repeated: {', '.join(names)})" if names else ""


def _format_promise_cell(promise: Promise, rows: Sequence[dict[str, Any]]) -> str:
    """Format a table cell that shows how many of the fault scenarios for one guarantee passed, such as "3/4".

    The numbers of lost and failed writes are appended unless they are zero. The cell reads "skipped" if no scenario
    ran.
    """
    rows_of_promise = [
        row
        for row in rows
        if row["name"] in select_fault_names_for_promise(promise, [row["name"] for row in rows])
    ]
    executed = [row for row in rows_of_promise if row["held"] is not None]
    if not executed:
        return "skipped"
    held = sum(row["held"] for row in executed)
    writes = {key: sum(row[key] for row in executed) for key in ("lost", "failed")}
    write_problems = "".join(f", {count} writes {key}" for key, count in writes.items() if count)
    return f"{held}/{len(rows_of_promise)}{write_problems}"


def main(arguments: Sequence[str] | None = None) -> int:
    """Write the results of the fault scenarios into ``docs/promises.md``, or return 1 if any result is missing."""
    parser = argparse.ArgumentParser(prog="python -m playground.faults.promises", description=__doc__)
    parser.add_argument("results", nargs="+", type=Path, help="result.json of each run")
    files = parser.parse_args(arguments).results
    results = merge_results_by_version([json.loads(file.read_text(encoding="utf-8")) for file in files])
    names = {fault.name for fault in registry.FAULTS}
    if any({row["name"] for row in run["faults"]} != names for run in results):
        print("The results do not cover all faults: run make faults.", file=sys.stderr)
        return 1
    before, _, rest = PAGE_PATH.read_text(encoding="utf-8").partition(BEGIN_MARKER)
    _, _, after = rest.partition(END_MARKER)
    PAGE_PATH.write_text(before + "\n".join(render_results_section(results)) + after, encoding="utf-8")
    return 0


if __name__ == "__main__":
    sys.exit(main())
