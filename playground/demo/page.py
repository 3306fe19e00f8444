"""Render the result of a demo as an HTML page, and its timeline as an SVG image.

``python -m playground.demo.page RESULT.json PICTURE.svg`` draws the timeline.

The page is a pure function of the result. It loads no resources, contains no scripts, and follows the system's
light or dark theme.
"""

from __future__ import annotations

import argparse
import json
import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from html import escape
from pathlib import Path
from typing import Any

from playground.demo.progress import format_event
from playground.demo.timeline import get_event_member_label

SVG_WIDTH, LEFT_MARGIN, RIGHT_MARGIN = 860.0, 132.0, 16.0
"""The width of the picture, and of its parts to the left and to the right of the time axis."""
HEADER_HEIGHT, EVENTS_HEIGHT, ROW_HEIGHT, GAP_HEIGHT, LATENCY_HEIGHT, FOOTER_HEIGHT = (
    30.0,
    34.0,
    22.0,
    16.0,
    72.0,
    54.0,
)
"""Heights of the picture's parts, from top to bottom: steps, events, one member, a gap, writes, axis and legend."""
MIN_BAR_WIDTH, MIN_LEARNER_WIDTH = 1.5, 7.0
"""The smallest widths of a member's bars. A learner is often promoted within a second, and would not be visible."""
STEP_TITLE_WIDTH, SHORT_STEP_TITLE_WIDTH = 130.0, 44.0
"""The widths that a title like "3 → 5 members" needs, and that its numbers need. A narrow step shows only these."""
LEGEND_LABELS = {
    "booting": "boots",
    "learner": "learner",
    "voter": "voter",
    "leader": "leader",
    "halt": "stops",
}
"""The label of each kind of box in the legend."""
MIN_LATENCY_MS, MAX_LATENCY_MS = 1.0, 10_000.0
"""The limits of the latency axis. Within them, the axis ends at the power of ten above the slowest write."""
SUCCESS_MESSAGE = "With retries, no write failed, and nothing was lost."
"""The verdict that is shown if there were no problems."""
MAX_AXIS_INTERVALS = 10
"""The maximum number of intervals on the time axis."""

TIMELINE_STYLE = """
:root { color-scheme: light dark;
  --paper: #ffffff; --ink: #1c2430; --quiet: #5d6878; --line: #d5dae1; --band: #f3f5f8;
  --voter: #3b74c9; --learner: #d9971f; --leader: #17376b; --bad: #c4281c; --good: #1f7a43; --write: #7a4bb5; }
@media (prefers-color-scheme: dark) { :root {
  --paper: #14181f; --ink: #e6eaf0; --quiet: #9aa6b6; --line: #343c48; --band: #1c222b;
  --voter: #5b93e6; --learner: #e9ae43; --leader: #b9d3ff; --bad: #ff7466; --good: #62c98a; --write: #b990ef; } }
.picture text { font: 14px system-ui, sans-serif; fill: var(--ink); }
.picture .step { font-weight: 600; } .picture .quiet { fill: var(--quiet); }
.paper { fill: var(--paper); } .band { fill: var(--band); }
.grid { stroke: var(--line); }
.voter { fill: var(--voter); } .learner { fill: var(--learner); } .leader { fill: var(--leader); }
.unstarted { fill: var(--quiet); }
.booting { fill: var(--paper); stroke: var(--quiet); stroke-dasharray: 3 2; }
.halt { fill: var(--ink); }
.answer { stroke: var(--quiet); stroke-width: 1.5; }
.refusal { stroke: var(--bad); stroke-width: 3; }
.write { fill: none; stroke: var(--write); stroke-width: 1.5; stroke-linejoin: round; }
"""
PAGE_STYLE = """
* { box-sizing: border-box; }
body { margin: 0 auto; max-width: 76rem; padding: 1rem; background: var(--paper); color: var(--ink);
  font: 16px/1.5 system-ui, sans-serif; }
h1 { font-size: 1.5rem; } h2 { font-size: 1.15rem; margin-top: 2rem; }
.verdict { font-weight: 600; } .ok { color: var(--good); } .failed { color: var(--bad); }
.wide { overflow-x: auto; } .wide svg { display: block; width: 100%; min-width: 44rem; height: auto; }
table { border-collapse: collapse; width: 100%; font-size: .9rem; font-variant-numeric: tabular-nums; }
th, td { text-align: left; padding: .3rem .6rem; border-bottom: 1px solid var(--line); vertical-align: top; }
th { color: var(--quiet); font-weight: 500; white-space: nowrap; }
.changes td:first-child { width: 5rem; color: var(--quiet); text-align: right; white-space: nowrap; }
.changes th { color: var(--ink); font-weight: 600; } .changes tr:has(th) { background: var(--band); }
details { margin-top: 2rem; } summary { color: var(--quiet); cursor: pointer; }
"""


def render_page(result: Mapping[str, Any]) -> str:
    """Render the result of a demo as a complete HTML page."""
    problems = "".join(f"<li>{escape(problem)}</li>" for problem in result["problems"])
    return f"""<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>etcd-resize: {escape(result.get("demo", "resize"))}</title>
<style>{TIMELINE_STYLE}{PAGE_STYLE}</style>
<h1>{escape(_format_headline(result))}</h1>
{f'<ul class="verdict failed">{problems}</ul>' if problems else f'<p class="verdict ok">{SUCCESS_MESSAGE}</p>'}
<div class="wide">{render_timeline(result, brief=False)}</div>
<h2>etcd {format_etcd_versions(result)}</h2>
<div class="wide">{_render_steps_table(result["steps"])}</div>
{"".join(f"<p>{escape(line)}</p>" for line in format_write_statistics(result))}
<h2>What etcd did</h2>
{_render_membership_changes(result)}
{_render_events(result["events"])}
</html>
"""


def _render_membership_changes(result: Mapping[str, Any]) -> str:
    """Render the changes of the membership as a table, each below the step during which it was observed."""
    rows = [(step["at"], f"<th>{escape(step['what'])}</th>") for step in result["steps"]]
    rows += [(change["at"], f"<td>{escape(change['what'])}</td>") for change in result["changes"]]
    body = "".join(
        f"<tr><td>{time:.1f} s</td>{cell}</tr>" for time, cell in sorted(rows, key=lambda row: row[0])
    )
    return f'<table class="changes">{body}</table>'


def _render_events(events: Sequence[Mapping[str, Any]]) -> str:
    """Render the events of CloudFormation's resources and of the machines, folded away unless one has failed."""
    lines = [_render_event_line(event) for event in events if event["kind"] != "event"]
    state = " open" if any(event.get("status") == "FAILED" for event in events) else ""
    summary = f"<summary>{len(lines)} events of CloudFormation's resources and of the machines</summary>"
    text = "\n".join(lines)
    return f'<details{state}>{summary}<pre class="wide">{text}</pre></details>'


def _render_steps_table(steps: Iterable[Mapping[str, Any]]) -> str:
    rows = [format_step_cells(step) for step in steps]
    head = "".join(f"<th>{column}</th>" for column in (rows[0] if rows else ()))
    body = "".join(f"<tr>{''.join(f'<td>{escape(cell)}</td>' for cell in row.values())}</tr>" for row in rows)
    return f"<table><thead><tr>{head}</tr></thead><tbody>{body}</tbody></table>"


def format_step_cells(step: Mapping[str, Any]) -> dict[str, str]:
    """Format the measurements of one demo step as table cells, keyed by column name.

    Both the terminal summary and the HTML page use these cells.
    """
    return {
        "step": format_short_step_title(step),
        "s": f"{step['seconds']:.1f}" if step["ok"] else "failed",
        "writes": f"{step['acked']:,}",
        "retried": str(step["retried"]),
        "max ms": f"{step['max_ms']:.0f}",
        "gap ms": f"{step['longest_gap_ms']:.0f}",
        "leader": step["leader"] or "-",
        "leader moves": str(step["leader_moves"]),
    }


def format_write_statistics(result: Mapping[str, Any]) -> tuple[str, str]:
    """Return one line of statistics for the retrying writer, and one for the writer without retries."""
    writes, plain = result["writes"], result["plain_client"]
    lost = "not read back" if writes["lost"] is None else f"{writes['lost']} lost"
    all_writes = (
        f"writes: {writes['acked']:,} acknowledged, {writes['failed']} failed, {lost}, {writes['retried']} retried;"
        f" p50 {writes['p50_ms']:.1f} ms, p99 {writes['p99_ms']:.1f} ms, slowest {writes['max_ms']:.0f} ms,"
        f" longest gap {writes['longest_gap_ms']:.0f} ms"
    )
    return all_writes, f"without retries: {plain['acked']:,} acknowledged, {plain['failed']} failed"


def _render_event_line(event: Mapping[str, Any]) -> str:
    """Render an event as one line of HTML, which is red if the event has failed."""
    line = escape(format_event(event, 0.0) or "")
    return f'<span class="failed">{line}</span>' if event.get("status") == "FAILED" else line


def format_short_step_title(step: Mapping[str, Any]) -> str:
    """Return a short label for a demo step, such as "3 → 5".

    If the step does not change the cluster size, return the step's title instead.
    """
    return (step["from"] == step["to"] and step.get("what")) or f"{step['from']} → {step['to']}"


def format_etcd_versions(result: Mapping[str, Any]) -> str:
    """Return the etcd versions that a demo used, in order and joined by arrows, or "-" if none is known."""
    versions = [*(step.get("etcd") for step in result["steps"]), result["etcd"]]
    return " → ".join(dict.fromkeys(version for version in versions if version)) or "-"


def _format_headline(result: Mapping[str, Any]) -> str:
    steps = result["steps"][:-1]
    if not steps:
        return "No cluster was created"
    if result.get("demo") == "upgrade":
        return f"An etcd cluster upgraded: {format_etcd_versions(result)}"
    if result.get("demo") == "replace":
        return f"A member of an etcd cluster replaced: {format_short_step_title(steps[-1])}"
    return f"An etcd cluster resized: {' → '.join(str(step['to']) for step in steps)}"


# ---- The timeline ----


def render_timeline(result: Mapping[str, Any], *, brief: bool = True) -> str:
    """Render an SVG chart of the members' roles and the write latency over the course of a demo.

    With ``brief``, render a standalone file for the README that omits the details a newcomer does not need.
    """
    drawing = _TimelineDrawing(_trim_result_for_brief_timeline(result) if brief else result)
    style = f"<style>{TIMELINE_STYLE}</style>" if brief else ""
    return (
        f'<svg class="picture" xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {SVG_WIDTH:.0f} {drawing.height:.0f}"'
        f' role="img" aria-label="{escape(_format_headline(result))}: members and writes over time">{style}'
        f'<rect class="paper" width="{SVG_WIDTH:.0f}" height="{drawing.height:.0f}"/>'
        f"{''.join(drawing.draw_elements())}</svg>"
    )


def _trim_result_for_brief_timeline(result: Mapping[str, Any]) -> dict[str, Any]:
    """Return a simplified copy of a demo's result, from which the README's timeline chart is drawn.

    The copy has no events. The steps that create or delete the stack are also left out, unless there are no other
    steps. All times are relative to the first remaining step.
    """
    steps = [step for step in result["steps"] if step["from"] and step["to"]] or result["steps"]
    begin = min((step["at"] for step in steps), default=0.0)
    seconds = max((step["at"] + step["seconds"] for step in steps), default=0.0) - begin
    bars = [
        {**bar, "begin": max(bar["begin"] - begin, 0.0), "end": min(bar["end"] - begin, seconds)}
        for bar in result["members"]
    ]
    return {
        **result,
        "events": [],
        "steps": [{**step, "at": step["at"] - begin} for step in steps],
        "members": [bar for bar in bars if bar["begin"] < bar["end"]],
        "latency": [
            (at - begin, duration_ms) for at, duration_ms in result["latency"] if 0 <= at - begin <= seconds
        ],
    }


def _draw_text(x: float, y: float, text: str, attributes: str = "") -> str:
    return f'<text x="{x:.1f}" y="{y:.1f}" {attributes}>{escape(text)}</text>'


def _draw_box(kind: str, x: float, y: float, width: float, height: float, title: str = "") -> str:
    size = f'width="{width:.1f}" height="{height:.1f}"'
    return f'<rect class="{kind}" x="{x:.1f}" y="{y:.1f}" {size}>{_render_tooltip(title)}</rect>'


def _draw_line(kind: str, start: tuple[float, float], end: tuple[float, float], title: str = "") -> str:
    points = f'x1="{start[0]:.1f}" y1="{start[1]:.1f}" x2="{end[0]:.1f}" y2="{end[1]:.1f}"'
    return f'<line class="{kind}" {points}>{_render_tooltip(title)}</line>'


def _draw_cross(x: float, y: float, title: str = "") -> str:
    return f'<path class="refusal" d="M{x - 6:.1f} {y - 6:.1f}l12 12m0 -12l-12 12">{_render_tooltip(title)}</path>'


def _render_tooltip(text: str) -> str:
    return f"<title>{escape(text)}</title>" if text else ""


class _TimelineDrawing:
    """The layout of the timeline, and the SVG elements that it consists of."""

    def __init__(self, result: Mapping[str, Any]) -> None:
        self.steps, self.events, self.bars = result["steps"], result["events"], result["members"]
        self.writes: Sequence[Sequence[float]] = result["latency"]
        self.totals = result["writes"]
        machines = {get_event_member_label(event) for event in self.events if event["kind"] == "machine"}
        self.names = sorted(machines | {str(bar["name"]) for bar in self.bars})
        times = [*(event["at"] for event in self.events), *(bar["end"] for bar in self.bars)]
        times += [step["at"] + step["seconds"] for step in self.steps]
        self.begin = min((step["at"] for step in self.steps), default=0.0)
        self.end = max(times, default=self.begin) + 0.5
        slowest = max((milliseconds for _, milliseconds in self.writes), default=MIN_LATENCY_MS)
        self.ceiling = min(MAX_LATENCY_MS, 10 ** math.ceil(math.log10(max(slowest, MIN_LATENCY_MS) * 1.01)))
        self.members_top = HEADER_HEIGHT + (EVENTS_HEIGHT + GAP_HEIGHT if self.events else 0)
        self.writes_top = self.members_top + ROW_HEIGHT * len(self.names) + GAP_HEIGHT
        self.bottom = self.writes_top + LATENCY_HEIGHT
        self.height = self.bottom + FOOTER_HEIGHT

    def time_to_x(self, time: float) -> float:
        """Convert seconds since the start of the demo to an x coordinate."""
        return LEFT_MARGIN + (SVG_WIDTH - LEFT_MARGIN - RIGHT_MARGIN) * (time - self.begin) / max(
            self.end - self.begin, 0.001
        )

    def latency_to_y(self, milliseconds: float) -> float:
        """Convert a write latency to a y coordinate on the logarithmic latency axis."""
        decades = math.log10(min(max(milliseconds, MIN_LATENCY_MS), self.ceiling) / MIN_LATENCY_MS)
        return self.bottom - LATENCY_HEIGHT * decades / math.log10(self.ceiling / MIN_LATENCY_MS)

    def get_member_row_y(self, name: str) -> float:
        """Return the y coordinate of the top edge of the named member's row."""
        return self.members_top + ROW_HEIGHT * self.names.index(name)

    def draw_elements(self) -> Iterator[str]:
        """Yield all SVG elements of the timeline, starting with the bottom layer."""
        for step in self.steps:
            x, width = (
                self.time_to_x(step["at"]),
                self.time_to_x(step["at"] + step["seconds"]) - self.time_to_x(step["at"]),
            )
            yield _draw_box("band", x + 1, 4, width - 2, self.bottom - 4, f"{step['seconds']:.1f} s")
            has_unit = not self.events and step["from"] != step["to"] and width >= STEP_TITLE_WIDTH
            unit = " members" if has_unit else ""
            title_x = min(
                x + 6, SVG_WIDTH - SHORT_STEP_TITLE_WIDTH
            )  # The last step can be narrower than its title.
            yield _draw_text(title_x, 21, format_short_step_title(step) + unit, 'class="step"')
        for time in compute_axis_ticks(self.begin, self.end):
            yield _draw_line(
                "grid", (self.time_to_x(time), self.bottom), (self.time_to_x(time), self.bottom + 4)
            )
            yield _draw_text(
                self.time_to_x(time), self.bottom + 19, f"{time} s", 'class="quiet" text-anchor="middle"'
            )
        yield from self._draw_members()
        yield from self._draw_custom_resource_responses() if self.events else ()
        yield from self._draw_latency()
        yield from self._draw_legend()

    def _draw_members(self) -> Iterator[str]:
        for name in self.names:
            yield _draw_text(6, self.get_member_row_y(name) + 15, name)
        # The learners come last, because their widened bars cover the end of the boot.
        for bar in sorted(self.bars, key=lambda bar: bar["role"] == "learner"):
            left, right = self.time_to_x(bar["begin"]), self.time_to_x(bar["end"])
            if bar["role"] == "learner":
                left = min(left, right - MIN_LEARNER_WIDTH)
            title = f"{bar['name']}: {bar['role']}, {bar['begin']:.1f} s to {bar['end']:.1f} s"
            top = self.get_member_row_y(bar["name"]) + 4
            yield _draw_box(bar["role"], left, top, max(right - left, MIN_BAR_WIDTH), 14, title)
        for event in self.events:
            if event["kind"] == "machine" and event["what"] == "stop":
                name = get_event_member_label(event)
                title = f"instance of {name}: stop, {event['at']:.1f} s"
                yield _draw_box(
                    "halt", self.time_to_x(event["at"]) - 3, self.get_member_row_y(name) + 8, 6, 6, title
                )

    def _draw_custom_resource_responses(self) -> Iterator[str]:
        """Yield a vertical line for each successful custom resource response, and a cross for each failed one."""
        yield _draw_text(6, HEADER_HEIGHT + 22, "events", 'class="quiet"')
        for event in self.events:
            if event["kind"] == "answer":
                x, title = self.time_to_x(event["at"]), format_event(event, 0.0) or ""
                is_failed = event.get("status") == "FAILED"
                line = _draw_line(
                    "answer", (x, HEADER_HEIGHT + 6), (x, HEADER_HEIGHT + EVENTS_HEIGHT - 4), title
                )
                yield _draw_cross(x, HEADER_HEIGHT + 17, title) if is_failed else line

    def _draw_latency(self) -> Iterator[str]:
        for exponent in range(round(math.log10(self.ceiling / MIN_LATENCY_MS)) + 1):
            milliseconds = MIN_LATENCY_MS * 10**exponent
            y = self.latency_to_y(milliseconds)
            yield _draw_line("grid", (LEFT_MARGIN, y), (SVG_WIDTH - RIGHT_MARGIN, y))
            yield _draw_text(
                LEFT_MARGIN - 6, y + 4, f"{milliseconds:g} ms", 'class="quiet" text-anchor="end"'
            )
        yield _draw_text(6, self.writes_top + LATENCY_HEIGHT / 2 - 4, "slowest")
        yield _draw_text(6, self.writes_top + LATENCY_HEIGHT / 2 + 14, "write")
        if points := " ".join(
            f"{self.time_to_x(time):.1f},{self.latency_to_y(duration):.1f}" for time, duration in self.writes
        ):
            yield f'<polyline class="write" points="{points}"/>'

    def _draw_legend(self) -> Iterator[str]:
        """Yield a legend for the symbols that occur in the timeline, followed by the number of writes."""
        x, y = 6.0, self.height - 10
        drawn = {bar["role"] for bar in self.bars} | {
            "halt" for event in self.events if event.get("what") == "stop"
        }
        for kind in filter(drawn.__contains__, LEGEND_LABELS):
            yield (
                _draw_box(kind, x + 9, y - 8, 6, 6) if kind == "halt" else _draw_box(kind, x, y - 11, 18, 12)
            )
            yield _draw_text(x + 24, y, LEGEND_LABELS[kind])
            x += 46 + 8 * len(LEGEND_LABELS[kind])
        if any(event.get("status") == "FAILED" for event in self.events):
            yield _draw_cross(x + 8, y - 5)
            yield _draw_text(x + 20, y, "refused")
        # The README's picture stands alone, so it must say where it was measured. Only that one has no events.
        scope = "in all," if self.events else "in the playground, not on AWS:"
        totals = f"{scope} {self.totals['acked']:,} writes with retries, {self.totals['failed']} failed"
        yield _draw_text(SVG_WIDTH - RIGHT_MARGIN, y, totals, 'text-anchor="end"')


def compute_axis_ticks(begin: float, end: float) -> range:
    """Return the positions of the ticks on the time axis, at round numbers of seconds."""
    step = next(
        (step for step in (1, 2, 5, 10, 20, 30, 60, 120, 300) if (end - begin) / step <= MAX_AXIS_INTERVALS),
        600,
    )
    return range(math.ceil(begin / step) * step, int(end) + 1, step)


def main(arguments: Sequence[str] | None = None) -> None:
    """Read a demo's ``result.json``, and write its timeline chart to an SVG file."""
    parser = argparse.ArgumentParser(
        prog="python -m playground.demo.page", description="Draw the timeline of a demo from its result."
    )
    parser.add_argument("result", type=Path, help="the result.json of a demo")
    parser.add_argument("picture", type=Path, help="the SVG file to which the timeline is written")
    options = parser.parse_args(arguments)
    options.picture.write_text(render_timeline(json.loads(options.result.read_text())) + "\n")


if __name__ == "__main__":
    main()
