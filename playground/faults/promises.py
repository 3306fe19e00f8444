"""Write the promises and their test results into their page: ``python -m playground.faults.promises``.

Pass the results of one or more runs, which together must cover all faults for each etcd version. The program
replaces the text between the two markers on that page, so that no number is typed by hand. With ``--partial``, the runs
need cover only some of the promises, and the others keep the results of an earlier release.
"""

from __future__ import annotations

import argparse
import json
import re
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from playground.faults import registry
from playground.faults.fault import Fault
from playground.faults.report import read_version
from playground.host import tools

PAGE_PATH = tools.ROOT / "docs/contributing/promises.md"
BEGIN_MARKER, END_MARKER = "<!-- figures: written by make promises -->", "<!-- end of the figures -->"
_SUMMARY_PATTERN = re.compile(r"^- With release (?P<release>\S+) .*(?:\n  .*)*", re.MULTILINE)


@dataclass(frozen=True)
class Promise:
    """A promise to the user, with the names or name prefixes of the faults that test it."""

    sentence: str
    fault_prefixes: tuple[str, ...]


PROMISES = (
    Promise(
        "If the provider function is killed at any step, the update continues or rolls back.",
        ("killed ",),
    ),
    Promise(
        "If you cancel an update, it rolls back. At most one more member is removed, and the next resize repairs"
        " that. If only one member is left, `repair` must run first.",
        ("cancelled ",),
    ),
    Promise(
        "If a response to CloudFormation is lost or sent twice, the update completes or rolls back.",
        ("answer lost ", "answers twice"),
    ),
    Promise(
        "If Lambda throttles the proxy function, or its response is lost, no change is made twice.",
        ("Lambda is busy ", "an answer from inside "),
    ),
    Promise(
        "If CloudFormation delivers an event again, the repeated event changes nothing.",
        ("events one after", "events at the same time"),
    ),
    Promise(
        "A stack cannot remove the members of another stack.",
        ("Delete for what never was", "events of another stack"),
    ),
    Promise(
        "If the cluster has no quorum, a resize is refused and changes nothing.",
        ("no quorum before ",),
    ),
    Promise(
        "If the quorum is lost during a resize, the update waits for it, and rolls back if it does not return.",
        ("quorum lost in the middle of ",),
    ),
    Promise(
        "A member that has lost its data does not start a new, empty cluster.",
        ("the first of three comes back ",),
    ),
    Promise(
        "A deletion without a quorum saves a survivor's data. If an instance is silent, it must be forced.",
        ("stack deleted ",),
    ),
    Promise(
        "If a member that should stay dies, hangs or is cut off, the update waits for it or rolls back.",
        ("the leader ", "another voter "),
    ),
    Promise(
        "If a member that should leave dies, hangs or is cut off, it is removed anyway.",
        ("the one that leaves ", "two of five are dead", "five are replaced, "),
    ),
    Promise(
        "If a new member dies, the update waits for it or rolls back. If the member may already be a voter, its"
        " instance is not terminated.",
        ("the newcomer ", "the successor ", "the second of two dies "),
    ),
    Promise(
        "If a new instance is not ready in time, the update rolls back.",
        ("the instance ", "etcd never starts"),
    ),
    Promise(
        "If etcd keeps crashing on a new instance, the update rolls back.",
        ("etcd crashes ", "the disk is full"),
    ),
    Promise(
        "If the v2 API or its old keys prevent an upgrade, the update rolls back, and the cluster keeps its"
        " quorum.",
        ("an upgrade ",),
    ),
    Promise(
        "A resize works even if the clock of an instance or of the provider function is an hour off.",
        ("a machine's clock", "the function's clock"),
    ),
    Promise(
        "If another client changes the cluster during an update, the update completes or is refused, and leaves"
        " that client's members alone.",
        ("somebody ",),
    ),
    Promise(
        "If the database is full, you can replace the members with a larger quota, and the cluster accepts writes"
        " again.",
        ("a full cluster",),
    ),
    Promise(
        "If a disk fills up, `status` reports it, and no acknowledged write is lost.",
        ("a disk fills up ",),
    ),
    Promise(
        "If some members cannot reach each other, `status` reports it, and no acknowledged write is lost.",
        ("a partition ",),
    ),
    Promise(
        "If calls to EC2 fail or are slow, the update completes or rolls back.",
        ("EC2 ",),
    ),
    Promise(
        "If calls to S3 fail or are slow, the update completes or rolls back.",
        ("S3 ",),
    ),
    Promise(
        "If Route 53 fails, no healthy member is removed. Rollbacks and the replacement of a dead member still work.",
        ("Route 53 ",),
    ),
    Promise(
        "If Route 53 refuses the names in a new domain, the creation or update rolls back before any member leaves.",
        ("a domain is refused ",),
    ),
    Promise(
        "If an upgrade or a change of the domain rolls back late, the remaining voters keep their names.",
        ("a late rollback ", "a failed rollback "),
    ),
    Promise(
        "An update does not publish the address of a removed member again.",
        ("a setting changes after ",),
    ),
    Promise(
        "One update can grow the cluster from one member to seven. If one of the instances cannot install etcd,"
        " no member is added.",
        ("one to seven, ",),
    ),
    Promise(
        "Two stacks can add members to the same cluster at the same time.",
        ("two stacks join ",),
    ),
    Promise(
        "Members get renewed certificates without a restart. A member whose certificate has expired returns with"
        " the next renewal.",
        ("certificates ",),
    ),
    Promise(
        "The stack defragments only while all members are healthy and no resize is running.",
        ("half of the database ",),
    ),
    Promise(
        "Automatic replacement replaces one dead member at a time. If its update fails, it stays off until another"
        " one succeeds.",
        ("nobody comes when ",),
    ),
    Promise(
        "Members with an old image are replaced automatically. An image that has failed is not tried again.",
        ("images are old, ",),
    ),
    Promise(
        "No write is lost if, during a resize, the stored state is deleted, clients write large values, or"
        " authentication is enabled.",
        ("a resize while ",),
    ),
    Promise(
        "If a restore fails before it has replaced any data, the old cluster serves again.",
        ("a restore ",),
    ),
    Promise(
        "If AWS denies one action, the operation succeeds, or it fails with the cause, and the advice leads out.",
        ("denied ",),
    ),
)


def select_fault_names_for_promise(promise: Promise, names: Sequence[str]) -> list[str]:
    """Return the names of the fault scenarios that test a documented guarantee, selected by name prefix."""
    return [name for name in names if name.startswith(promise.fault_prefixes)]


def render_results_section(results: Sequence[dict[str, Any]], earlier_section: str = "") -> list[str]:
    """Return the Markdown lines that report the fault scenarios' results in ``docs/contributing/promises.md``.

    The section has a summary line for each etcd version, and a table with a row for each guarantee. The exemptions
    from the checks of the names follow. The section includes its start and end markers.

    A promise that these runs have not tested keeps its row of ``earlier_section``, with the summary of that release.
    """
    rows = [_render_promise_row(promise, results, earlier_section) for promise in PROMISES]
    text = [BEGIN_MARKER, ""]
    text += [
        f"- With release {run['release']} and etcd {run['version']}, {len(run['faults'])} tests ran"
        f" in {run['seconds']:.0f} seconds: {run['held']} passed, {run['not_held']} failed,"
        f" and {run['skipped']} were skipped."
        f"{_describe_repeated_faults(run)}\n"
        f"  etcd acknowledged {run['acked']:,} writes, of which {run['lost']} were lost."
        f" Another {run['failed']} writes returned an error."
        for run in results
    ]
    text += [
        summary[0]
        for summary in _SUMMARY_PATTERN.finditer(earlier_section)
        if any(row in earlier_section and row.endswith(f"| {summary['release']} |") for row in rows)
        and summary[0] not in text
    ]
    text += ["", _render_table_header(results), "|---|---|" + "---|" * len(results), *rows]
    return [*text, *render_name_exemptions(registry.FAULTS), "", END_MARKER]


def _render_table_header(results: Sequence[dict[str, Any]]) -> str:
    return (
        f"| Promise | {' | '.join('Tests passed with etcd ' + run['version'] for run in results)} | Release |"
    )


def _render_promise_row(promise: Promise, results: Sequence[dict[str, Any]], earlier_section: str) -> str:
    """Return the table's row for a promise, which is its earlier row if these runs have not tested it."""
    start = f"| {promise.sentence} |"
    earlier_rows = [line for line in earlier_section.splitlines() if line.startswith(start)]
    names = [row["name"] for run in results for row in run["faults"]]
    if earlier_rows and not select_fault_names_for_promise(promise, names):
        return earlier_rows[0]
    figures = " | ".join(_format_promise_cell(promise, run["faults"]) for run in results)
    return f"{start} {figures} | {results[0]['release']} |"


def render_name_exemptions(faults: Sequence[Fault]) -> list[str]:
    """Return the Markdown lines of a table of the faults that are exempt from a check of the DNS names."""
    rows = [
        f"| `{fault.name}` | {'; '.join(check.value for check in exemption.checks)} | {exemption.reason} |"
        for fault in faults
        if (exemption := fault.name_exemption)
    ]
    introduction = "These tests are exempt from a check of the names until their next resize:"
    return ["", introduction, "", "| Test | Not checked | Reason |", "|---|---|---|", *rows] if rows else []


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
            "release": run["release"],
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


def _describe_repeated_faults(run: dict[str, Any]) -> str:
    """Return a line that names the fault scenarios that failed in one run and passed in a later run.

    Return an empty string if there are no such scenarios.
    """
    names = [
        f"`{row['name']}`"
        for row in run["faults"]
        if row["held"] and row["name"] in run.get("once_failed", ())
    ]
    return f"\n  Passed only when repeated: {', '.join(names)}." if names else ""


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
    write_problems = "".join(f"; writes {key}: {count}" for key, count in writes.items() if count)
    return f"{held}/{len(rows_of_promise)}{write_problems}"


def _covers_promises(rows: Sequence[dict[str, Any]], promises: Sequence[Promise]) -> bool:
    """Return whether these are the results of exactly the promises' faults and the faults that they have generated."""
    names = [fault.name for fault in registry.FAULTS]
    listed = {name for promise in promises for name in select_fault_names_for_promise(promise, names)}
    generated = {name for row in rows for name in row.get("generated", ())}
    return {row["name"] for row in rows} == listed | generated


def main(arguments: Sequence[str] | None = None) -> int:
    """Write the results of the fault scenarios into the page, or return 1 if any result is missing."""
    parser = argparse.ArgumentParser(prog="python -m playground.faults.promises", description=__doc__)
    parser.add_argument("results", nargs="+", type=Path, help="result.json of each run")
    parser.add_argument("--partial", action="store_true", help="keep the rows of the untested promises")
    options = parser.parse_args(arguments)
    files = options.results
    runs = [json.loads(file.read_text(encoding="utf-8")) for file in files]
    if outdated := [
        str(file) for file, run in zip(files, runs, strict=True) if run.get("release") != read_version()
    ]:
        print(
            f"These results are not those of release {read_version()}: {', '.join(outdated)}", file=sys.stderr
        )
        return 1
    results = merge_results_by_version(runs)
    names = [row["name"] for run in results for row in run["faults"]]
    tested = [promise for promise in PROMISES if select_fault_names_for_promise(promise, names)]
    if not all(_covers_promises(run["faults"], tested if options.partial else PROMISES) for run in results):
        print("The results do not cover all faults of the promises: run make faults.", file=sys.stderr)
        return 1
    before, _, rest = PAGE_PATH.read_text(encoding="utf-8").partition(BEGIN_MARKER)
    section, _, after = rest.partition(END_MARKER)
    if options.partial and _render_table_header(results) not in section:
        print(
            "The page has the results of other versions of etcd: set ETCD_VERSION to those.", file=sys.stderr
        )
        return 1
    lines = render_results_section(results, section if options.partial else "")
    PAGE_PATH.write_text(before + "\n".join(lines) + after, encoding="utf-8")
    return 0


if __name__ == "__main__":
    sys.exit(main())
