"""Reports the result of a demo: as a summary in the terminal, and as the files ``result.json`` and ``report.html``.

A result is made of the values that JSON has. Times of steps are in seconds, and times of writes in milliseconds. Other
times are seconds since the run began, except ``started``, which is in seconds since the epoch.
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
from playground.client.account import Deployment
from playground.demo import page
from playground.demo.steps import Step
from playground.demo.timeline import member_name
from playground.demo.view import members_text
from playground.load.observer import in_order, is_whole
from playground.load.writer import Figures

WIDTH = 110
"""Columns of the summary in a file."""
LEFT_OUT = frozenset({"properties", "data", "image", "user_data_sha256"})
"""Keys of a journal record that repeat the template. They do not go into the result."""


def reason_of(deployment: Deployment) -> str:
    """Why a deployment failed: the error message, or the last line of the output that has one."""
    if deployment.ok or deployment.reason:
        return deployment.reason
    lines = [line.strip() for line in deployment.output.splitlines() if line.strip()]
    errors = [line for line in lines if "Error: " in line]
    return (errors or lines or ["no reason was given"])[-1]


def figures_row(figures: Figures) -> dict[str, Any]:
    """The figures of writes, rounded."""
    return {
        name: round(value, 3) if isinstance(value, float) else value
        for name, value in asdict(figures).items()
    }


def step_row(step: Step, deployment: Deployment, cluster: ClusterView, figures: Figures) -> dict[str, Any]:
    """What the result says about a step. ``cluster``: the members after it. ``figures``: the writes during it."""
    return {
        "what": step.title,
        "from": step.before,
        "to": step.after,
        "ok": deployment.ok,
        "reason": reason_of(deployment),
        "seconds": round(deployment.seconds, 3),
        "members": [member.name for member in in_order(cluster)],
        "leader": cluster.leader.name if cluster.leader else "",
        "etcd": cluster.version,
        **figures_row(figures),
    }


def step_line(row: Mapping[str, Any]) -> str:
    """A finished step in one line."""
    if not row["ok"]:
        return f"{row['what']}: failed after {row['seconds']:.1f} s: {row['reason']}"
    writes = f", {row['acked']:,} writes, slowest {row['max_ms']:.0f} ms" if row["to"] else ""
    return f"{row['what']}: {row['seconds']:.1f} s{writes}"


def step_problems(
    step: Step, deployment: Deployment, cluster: ClusterView, figures: Figures
) -> Iterator[str]:
    """What went wrong in a step, one sentence each."""
    if not deployment.ok:
        yield f"The step '{step.title}' failed: {reason_of(deployment)}"
    elif step.after and not is_whole(cluster, step.after):
        yield (
            f"After the step '{step.title}' there should be {step.after} healthy voters, "
            f"but the cluster was: {members_text(cluster) or 'no member'}."
        )
    elif step.after and not figures.acked:
        yield f"No write was acknowledged during the step '{step.title}'."
    elif step.version and cluster.version != step.version:
        yield f"After the step '{step.title}' there is a member of etcd {cluster.version or 'unknown'}."


def write_problems(writes: Mapping[str, Any], failures: list[str], lost: list[str] | None) -> Iterator[str]:
    """What went wrong with the writes of the whole run. ``lost`` is None if the keys could not be read back."""
    if writes["failed"]:
        yield f"{writes['failed']} writes were acknowledged by no endpoint in time, the first: {failures[0]}"
    if not writes["acked"]:
        yield "No write was acknowledged at all."
    if lost:
        yield f"{len(lost)} acknowledged keys are lost, the first: {lost[0]}"


def events(
    records: Iterable[Mapping[str, Any]], started: float, labels: Mapping[str, str]
) -> list[dict[str, Any]]:
    """The events of custom resources, their answers, and what machines did since ``started``, in order.

    ``labels``: what the picture calls members, by address. An event has this as ``member`` if it is not the name.
    """
    selected = []
    for record in sorted(records, key=lambda record: float(record["at"])):
        if record.get("kind") in {"event", "answer", "machine"} and record["at"] >= started:
            event = {key: value for key, value in record.items() if key not in LEFT_OUT}
            event["at"] = round(record["at"] - started, 3)
            address = str(event.get("address") or str(event.get("physical")).rpartition("@")[2])
            if (label := labels.get(address, member_name(event))) != member_name(event):
                event["member"] = label
            selected.append(event)
    return selected


def summary(result: Mapping[str, Any]) -> RenderableType:
    """The table of the steps, the figures of the writes, and the problems."""
    table = Table(title=f"etcd {page.versions(result)}", title_justify="left")
    rows = [page.step_cells(row) for row in result["steps"]]
    for column in rows[0] if rows else ():
        table.add_column(column, justify="left" if column == "leader" else "right")
    for row in rows:
        table.add_row(*row.values())
    problems = [Text(problem, style="red") for problem in result["problems"]]
    verdict = problems or [Text(page.GOOD, style="bold green")]
    return Group(table, *map(Text, page.figures(result)), *verdict)


def write(result: Mapping[str, Any], path: Path, picture: RenderableType = "") -> None:
    """Write the result to ``path``. ``report.html`` and ``summary.txt`` are beside it."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps(result, indent=2) + "\n")
    path.with_name("report.html").write_text(page.render(result))
    with path.with_name("summary.txt").open("w") as file:
        Console(file=file, width=WIDTH, color_system=None).print(picture, summary(result))
