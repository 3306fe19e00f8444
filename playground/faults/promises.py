"""Write the promises and their figures into ``docs/promises.md``: ``python -m playground.faults.promises``.

Give it the results of one or more runs. For each etcd version, they must have all faults. It replaces the text between
the two marks on that page, so nobody needs to type a figure.
"""

from __future__ import annotations

import argparse
import json
import statistics
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from playground.faults import table
from playground.host import tools

PAGE = tools.ROOT / "docs/promises.md"
BEGIN, END = "<!-- figures: written by make promises -->", "<!-- end of the figures -->"


@dataclass(frozen=True)
class Promise:
    """A promise to the user, and the faults that test it: their names, or how these begin."""

    sentence: str
    faults: tuple[str, ...]


PROMISES = (
    Promise(
        "If the function is killed at any step of a resize, nothing is lost. Its next run goes on, or the rollback"
        " does",
        ("killed ",),
    ),
    Promise(
        "After you cancel an update, its function changes nothing any more, except for a removal that it was"
        " about to ask for. The next resize repairs that",
        ("cancelled ",),
    ),
    Promise(
        "If an answer is lost or sent twice, the worst result is a rollback",
        ("answer lost ", "answers twice"),
    ),
    Promise(
        "If Lambda is busy, or an answer from inside the VPC is lost, the function looks again, and does nothing twice",
        ("Lambda is busy ", "an answer from inside "),
    ),
    Promise(
        "An event that comes twice changes nothing the second time",
        ("events one after", "events at the same time"),
    ),
    Promise(
        "Only the stack that made a member removes it",
        ("Delete for what never was", "events of another stack"),
    ),
    Promise(
        "Without a quorum nothing is changed, and the error message names the members to start",
        ("no quorum before ",),
    ),
    Promise(
        "If the quorum is lost during a resize, the function waits for it, and no member leaves meanwhile",
        ("quorum lost in the middle of ",),
    ),
    Promise("An etcd that has had data never starts without it", ("the first of three comes back ",)),
    Promise("You can delete a stack whose cluster is dead", ("stack deleted ",)),
    Promise(
        "If a member that stays dies, hangs or is cut off during a resize, the update waits for it, or rolls back",
        ("the leader ", "another voter "),
    ),
    Promise(
        "A dead member that is to leave does not stop the resize",
        ("the one that leaves ", "two of five are dead", "five are replaced, "),
    ),
    Promise(
        "If a new member dies, the cluster is not affected. If it may vote already, its instance is kept",
        ("the newcomer ", "the successor ", "the second of two dies "),
    ),
    Promise(
        "If an instance does not get ready, the stack rolls back and says why. The cluster is not changed",
        ("the instance ", "etcd never starts"),
    ),
    Promise("If a new etcd does not stay up, the stack rolls back", ("etcd crashes ", "the disk is full")),
    Promise(
        "An upgrade to etcd 3.6 is refused while the v2 API is served. Old v2 keys cost a rollback, never the quorum",
        ("an upgrade ",),
    ),
    Promise("A wrong clock has no effect", ("a machine's clock", "the function's clock")),
    Promise(
        "If another client changes the list of members at the same time, the function keeps these changes",
        ("somebody ",),
    ),
    Promise(
        "A full cluster gets a larger quota while clients write, and takes writes again when every member has room",
        ("a full cluster",),
    ),
    Promise("EC2 that refuses, is slow or away costs a rollback", ("EC2 ",)),
    Promise("S3 that refuses or is slow costs a rollback", ("S3 ",)),
    Promise(
        "One to seven and back in one update each; if the sixth instance fails, no member joins",
        ("one to seven, ",),
    ),
    Promise("Two stacks may join one cluster at the same time", ("two stacks join ",)),
    Promise(
        "Certificates are renewed without a restart. An instance whose certificate expired while it was off can rejoin",
        ("certificates ",),
    ),
    Promise(
        "Members are defragmented only if all are healthy and no resize is running, the leader last",
        ("half of the database ",),
    ),
    Promise(
        "With HealAfterMinutes, the stack replaces dead members by itself: one at a time, with a quorum of the"
        " others, and not again after a failure",
        ("nobody comes when ",),
    ),
    Promise(
        "With RefreshDays, the stack gives all members a newer image by itself, and tries no image twice",
        ("images are old, ",),
    ),
    Promise(
        "If an object of the stored state is deleted, values are large, or etcd's users are enabled during a resize, no"
        " acknowledged write is lost",
        ("a resize while ",),
    ),
    Promise(
        "If a restore fails before the cluster has begun anew, the old cluster serves again", ("a restore ",)
    ),
)


def of(promise: Promise, names: Sequence[str]) -> list[str]:
    """Those of the faults' ``names`` that test the promise."""
    return [name for name in names if name.startswith(promise.faults)]


def lines(results: Sequence[dict[str, Any]]) -> list[str]:
    """The text between the marks: one line for each etcd version, then the table."""
    text = [BEGIN, ""]
    text += [
        f"- etcd {run['version']}: {len(run['faults'])} faults in {run['seconds']:.0f} s, {run['held']} held,"
        f" {run['not_held']} did not, {run['skipped']} skipped; {run['acked']:,} writes acknowledged,"
        f" {run['lost']} lost, {run['failed']} failed."
        for run in results
    ]
    text += ["", f"| promise | {' | '.join('etcd ' + run['version'] for run in results)} |"]
    text += ["|---|" + "---|" * len(results)]
    for promise in PROMISES:
        figures = " | ".join(_figures(promise, run["faults"]) for run in results)
        text.append(f"| {promise.sentence} | {figures} |")
    return [*text, "", END]


def together(results: Sequence[dict[str, Any]]) -> list[dict[str, Any]]:
    """One result for each etcd version. If a fault ran twice, its later row counts."""
    by_version: dict[str, dict[str, Any]] = {}
    for run in results:
        before = by_version.get(run["version"], {"faults": [], "seconds": 0.0})
        rows = {row["name"]: row for row in (*before["faults"], *run["faults"])}
        held = [row["held"] for row in rows.values()]
        by_version[run["version"]] = {
            "version": run["version"],
            "seconds": before["seconds"] + run["seconds"],
            "held": held.count(True),
            "not_held": held.count(False),
            "skipped": held.count(None),
            **{key: sum(row[key] for row in rows.values()) for key in ("acked", "lost", "failed")},
            "faults": list(rows.values()),
        }
    return list(by_version.values())


def _figures(promise: Promise, rows: Sequence[dict[str, Any]]) -> str:
    rows_of_promise = [row for row in rows if row["name"] in of(promise, [row["name"] for row in rows])]
    tried = [row for row in rows_of_promise if row["held"] is not None]
    if not tried:
        return "skipped"
    held, seconds = sum(row["held"] for row in tried), statistics.median(row["seconds"] for row in tried)
    writes = {key: sum(row[key] for row in tried) for key in ("lost", "failed")}
    without = "".join(f", {key} writes: {count}" for key, count in writes.items() if count)
    return f"{held} of {len(rows_of_promise)} held, {seconds:.0f} s{without}"


def main(arguments: Sequence[str] | None = None) -> int:
    """Write the table. Refuses results that lack some of the faults."""
    parser = argparse.ArgumentParser(prog="python -m playground.faults.promises", description=__doc__)
    parser.add_argument("results", nargs="+", type=Path, help="result.json of each run")
    files = parser.parse_args(arguments).results
    results = together([json.loads(file.read_text(encoding="utf-8")) for file in files])
    names = {fault.name for fault in table.FAULTS}
    if any({row["name"] for row in run["faults"]} != names for run in results):
        print("Not a result of the whole table: run make faults.", file=sys.stderr)
        return 1
    before, _, rest = PAGE.read_text(encoding="utf-8").partition(BEGIN)
    _, _, after = rest.partition(END)
    PAGE.write_text(before + "\n".join(lines(results)) + after, encoding="utf-8")
    return 0


if __name__ == "__main__":
    sys.exit(main())
