"""Report the result of a demo as a summary in the terminal, and in the files ``result.json`` and ``report.html``.

A result contains only JSON values. The durations of steps are in seconds, and those of writes in milliseconds.
Timestamps are in seconds since the start of the run, except ``started``, which is in seconds since the epoch.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import asdict
from pathlib import Path
from typing import Any

from rich.console import Console, Group, RenderableType
from rich.table import Table
from rich.text import Text

from etcd_resize.model.membership import ClusterView
from playground.client.account import DeploymentResult
from playground.demo import page
from playground.demo.progress import format_members
from playground.demo.steps import Step
from playground.demo.timeline import get_event_member_label
from playground.load.observer import has_healthy_voters, sort_members_by_name
from playground.load.writer import WriteStatistics

SUMMARY_WIDTH_COLUMNS = 110
"""The width of the summary when it is written to a file."""
OMITTED_RECORD_KEYS = frozenset({"properties", "data", "image", "user_data_sha256"})
"""The keys of a journal record that are left out of the result, because they only repeat the template."""


def get_failure_reason(deployment: DeploymentResult) -> str:
    """Return why a deployment failed: its error message, or else the last error line of its output."""
    if deployment.ok or deployment.reason:
        return deployment.reason
    lines = [line.strip() for line in deployment.output.splitlines() if line.strip()]
    errors = [line for line in lines if "Error: " in line]
    return (errors or lines or ["no reason was given"])[-1]


def serialize_statistics(statistics: WriteStatistics) -> dict[str, Any]:
    """Convert write statistics to a dictionary with rounded values."""
    return {
        name: round(value, 3) if isinstance(value, float) else value
        for name, value in asdict(statistics).items()
    }


def build_step_result(
    step: Step, deployment: DeploymentResult, cluster: ClusterView, statistics: WriteStatistics
) -> dict[str, Any]:
    """Build the JSON entry for one demo step, with its outcome, the resulting members and the write statistics."""
    return {
        "what": step.title,
        "from": step.before,
        "to": step.after,
        "ok": deployment.ok,
        "reason": get_failure_reason(deployment),
        "seconds": round(deployment.seconds, 3),
        "members": [member.name for member in sort_members_by_name(cluster)],
        "leader": cluster.leader.name if cluster.leader else "",
        "etcd": cluster.version,
        **serialize_statistics(statistics),
    }


def format_step_result(row: Mapping[str, Any]) -> str:
    """Format the result of a finished step as one line."""
    if not row["ok"]:
        return f"{row['what']}: failed after {row['seconds']:.1f} s: {row['reason']}"
    writes = f", {row['acked']:,} writes, slowest {row['max_ms']:.0f} ms" if row["to"] else ""
    return f"{row['what']}: {row['seconds']:.1f} s{writes}"


def find_first_step_problem(
    step: Step, deployment: DeploymentResult, cluster: ClusterView, statistics: WriteStatistics
) -> Iterator[str]:
    """Yield a message for the first problem of a demo step, or nothing if the step went as planned.

    The possible problems are a failed deployment, a wrong number of healthy voters, no acknowledged write, and a
    wrong etcd version.
    """
    if not deployment.ok:
        yield f"The step '{step.title}' failed: {get_failure_reason(deployment)}"
    elif step.after and not has_healthy_voters(cluster, step.after):
        yield (
            f"After the step '{step.title}' there should be {step.after} healthy voters, "
            f"but the cluster was: {format_members(cluster) or 'no member'}."
        )
    elif step.after and not statistics.acked:
        yield f"No write was acknowledged during the step '{step.title}'."
    elif step.version and cluster.version != step.version:
        yield f"After the step '{step.title}' there is a member of etcd {cluster.version or 'unknown'}."


def find_write_problems(
    writes: Mapping[str, Any], failures: list[str], lost: list[str] | None
) -> Iterator[str]:
    """Yield a message if writes failed, if no write was acknowledged, or if acknowledged keys were lost.

    ``lost`` is None if the keys could not be read back.
    """
    if writes["failed"]:
        yield f"{writes['failed']} writes were acknowledged by no endpoint in time, the first: {failures[0]}"
    if not writes["acked"]:
        yield "No write was acknowledged at all."
    if lost:
        yield f"{len(lost)} acknowledged keys are lost, the first: {lost[0]}"


def extract_timeline_events(
    records: Iterable[Mapping[str, Any]], started: float, labels: Mapping[str, str]
) -> list[dict[str, Any]]:
    """Extract the custom resource events, their responses and the machine events from the playground's event log.

    The result contains the events since ``started`` in order, with their times in seconds since ``started``.
    ``labels`` maps addresses to the labels of members in the timeline. If a label differs from the member's name,
    the label is added to the event as ``member``.
    """
    selected = []
    for record in sorted(records, key=lambda record: float(record["at"])):
        if record.get("kind") in {"event", "answer", "machine"} and record["at"] >= started:
            event = {key: value for key, value in record.items() if key not in OMITTED_RECORD_KEYS}
            event["at"] = round(record["at"] - started, 3)
            address = str(event.get("address") or str(event.get("physical")).rpartition("@")[2])
            if (label := labels.get(address, get_event_member_label(event))) != get_event_member_label(event):
                event["member"] = label
            selected.append(event)
    return selected


def render_summary(result: Mapping[str, Any]) -> RenderableType:
    """Render the table of steps, the write statistics and the problems for a terminal."""
    table = Table(title=f"etcd {page.format_etcd_versions(result)}", title_justify="left")
    rows = [page.format_step_cells(row) for row in result["steps"]]
    for column in rows[0] if rows else ():
        table.add_column(column, justify="left" if column == "leader" else "right")
    for row in rows:
        table.add_row(*row.values())
    problems = [Text(problem, style="red") for problem in result["problems"]]
    verdict = problems or [Text(page.SUCCESS_MESSAGE, style="bold green")]
    return Group(table, *map(Text, page.format_write_statistics(result)), *verdict)


def write_report_files(result: Mapping[str, Any], path: Path, dashboard: RenderableType = "") -> None:
    """Write the result to ``path``, and write ``report.html`` and ``summary.txt`` next to it."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps(result, indent=2) + "\n")
    path.with_name("report.html").write_text(page.render_page(result))
    with path.with_name("summary.txt").open("w") as file:
        Console(file=file, width=SUMMARY_WIDTH_COLUMNS, color_system=None).print(
            dashboard, render_summary(result)
        )
