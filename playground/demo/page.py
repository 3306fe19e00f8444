"""Draws the result of a demo: as a page for a browser, and its timeline as a picture.

``python -m playground.demo.page RESULT.json PICTURE.svg`` draws the timeline.

The page is a pure function of the result. It loads nothing, has no scripts, and is light or dark as the system is.
"""

from __future__ import annotations

import argparse
import json
import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from html import escape
from pathlib import Path
from typing import Any

from playground.demo.timeline import member_name
from playground.demo.view import event_line

WIDTH, LEFT_WIDTH, RIGHT_WIDTH = 860.0, 132.0, 16.0
"""The width of the picture, and of its parts to the left and to the right of the time axis."""
HEAD, EVENTS, ROW, GAP, LATENCY, FOOT = 30.0, 34.0, 22.0, 16.0, 72.0, 54.0
"""Heights of the picture's parts, from top to bottom: steps, events, one member, a gap, writes, axis and legend."""
LEGEND = {"booting": "boots", "learner": "learner", "voter": "member", "leader": "leader", "halt": "stops"}
"""What the legend calls each kind of box."""
FLOOR_MS, CEILING_MS = 1.0, 10_000.0
"""The shortest and the longest time on the axis of the writes. Its end is a power of ten above the slowest write."""
GOOD = "With retries, no write failed, and nothing was lost."
"""The text on the page if there is no problem."""
TICKS = 10
"""The time axis has at most so many intervals."""

PICTURE_STYLE = """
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
"""


def render(result: Mapping[str, Any]) -> str:
    """The whole page."""
    events = "\n".join(_event(event) for event in result["events"] if event["kind"] != "event")
    problems = "".join(f"<li>{escape(problem)}</li>" for problem in result["problems"])
    return f"""<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>etcd-resize: {escape(result.get("demo", "resize"))}</title>
<style>{PICTURE_STYLE}{PAGE_STYLE}</style>
<h1>{escape(_headline(result))}</h1>
{f'<ul class="verdict failed">{problems}</ul>' if problems else f'<p class="verdict ok">{GOOD}</p>'}
<div class="wide">{picture(result, brief=False)}</div>
<h2>etcd {versions(result)}</h2>
<div class="wide">{_table(result["steps"])}</div>
{"".join(f"<p>{escape(line)}</p>" for line in figures(result))}
<h2>Events</h2>
<pre class="wide">{events}</pre>
</html>
"""


def _table(steps: Iterable[Mapping[str, Any]]) -> str:
    rows = [step_cells(step) for step in steps]
    head = "".join(f"<th>{column}</th>" for column in (rows[0] if rows else ()))
    body = "".join(f"<tr>{''.join(f'<td>{escape(cell)}</td>' for cell in row.values())}</tr>" for row in rows)
    return f"<table><thead><tr>{head}</tr></thead><tbody>{body}</tbody></table>"


def step_cells(step: Mapping[str, Any]) -> dict[str, str]:
    """A row of the table of steps, in the terminal and on the page."""
    return {
        "step": short_title(step),
        "s": f"{step['seconds']:.1f}" if step["ok"] else "failed",
        "writes": f"{step['acked']:,}",
        "retried": str(step["retried"]),
        "max ms": f"{step['max_ms']:.0f}",
        "gap ms": f"{step['longest_gap_ms']:.0f}",
        "leader": step["leader"] or "-",
        "leader moves": str(step["leader_moves"]),
    }


def figures(result: Mapping[str, Any]) -> tuple[str, str]:
    """The figures of all writes, and of those without retries."""
    writes, plain = result["writes"], result["plain_client"]
    lost = "not read back" if writes["lost"] is None else f"{writes['lost']} lost"
    all_writes = (
        f"writes: {writes['acked']:,} acknowledged, {writes['failed']} failed, {lost}, {writes['retried']} retried;"
        f" p50 {writes['p50_ms']:.1f} ms, p99 {writes['p99_ms']:.1f} ms, slowest {writes['max_ms']:.0f} ms,"
        f" longest gap {writes['longest_gap_ms']:.0f} ms"
    )
    return all_writes, f"without retries: {plain['acked']:,} acknowledged, {plain['failed']} failed"


def _event(event: Mapping[str, Any]) -> str:
    """An event as the terminal shows it, red if it has failed."""
    line = escape(event_line(event, 0.0) or "")
    return f'<span class="failed">{line}</span>' if event.get("status") == "FAILED" else line


def short_title(step: Mapping[str, Any]) -> str:
    """The sizes before and after a step, or the step's title if the size stays the same."""
    return (step["from"] == step["to"] and step.get("what")) or f"{step['from']} → {step['to']}"


def versions(result: Mapping[str, Any]) -> str:
    """The etcd version. For an upgrade, all versions in their order."""
    versions = [*(step.get("etcd") for step in result["steps"]), result["etcd"]]
    return " → ".join(dict.fromkeys(version for version in versions if version)) or "-"


def _headline(result: Mapping[str, Any]) -> str:
    steps = result["steps"][:-1]
    if not steps:
        return "No cluster was created"
    if result.get("demo") == "upgrade":
        return f"An etcd cluster upgraded: {versions(result)}"
    if result.get("demo") == "replace":
        return f"A member of an etcd cluster replaced: {short_title(steps[-1])}"
    return f"An etcd cluster resized: {' → '.join(str(step['to']) for step in steps)}"


# ---- the timeline ----


def picture(result: Mapping[str, Any], *, brief: bool = True) -> str:
    """The timeline as SVG. ``brief``: as a file for the README, with only what a newcomer can see and understand."""
    drawing = _Drawing(_abridged(result) if brief else result)
    style = f"<style>{PICTURE_STYLE}</style>" if brief else ""
    return (
        f'<svg class="picture" xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH:.0f} {drawing.height:.0f}"'
        f' role="img" aria-label="{escape(_headline(result))}: members and writes over time">{style}'
        f'<rect class="paper" width="{WIDTH:.0f}" height="{drawing.height:.0f}"/>{"".join(drawing.parts())}</svg>'
    )


def _abridged(result: Mapping[str, Any]) -> dict[str, Any]:
    """The result without events, creation and deletion, and without learners, which last less than a second."""
    steps = [step for step in result["steps"] if step["from"] and step["to"]] or result["steps"]
    begin = min((step["at"] for step in steps), default=0.0)
    seconds = max((step["at"] + step["seconds"] for step in steps), default=0.0) - begin
    bars = [
        {**bar, "begin": max(bar["begin"] - begin, 0.0), "end": min(bar["end"] - begin, seconds)}
        for bar in result["members"]
        if bar["role"] != "learner"
    ]
    return {
        **result,
        "events": [],
        "steps": [{**step, "at": step["at"] - begin} for step in steps],
        "members": [bar for bar in bars if bar["begin"] < bar["end"]],
        "latency": [(at - begin, took) for at, took in result["latency"] if 0 <= at - begin <= seconds],
    }


def _text(x: float, y: float, text: str, attributes: str = "") -> str:
    return f'<text x="{x:.1f}" y="{y:.1f}" {attributes}>{escape(text)}</text>'


def _box(kind: str, x: float, y: float, width: float, height: float, title: str = "") -> str:
    size = f'width="{width:.1f}" height="{height:.1f}"'
    return f'<rect class="{kind}" x="{x:.1f}" y="{y:.1f}" {size}>{_title(title)}</rect>'


def _line(kind: str, start: tuple[float, float], end: tuple[float, float], title: str = "") -> str:
    points = f'x1="{start[0]:.1f}" y1="{start[1]:.1f}" x2="{end[0]:.1f}" y2="{end[1]:.1f}"'
    return f'<line class="{kind}" {points}>{_title(title)}</line>'


def _cross(x: float, y: float, title: str = "") -> str:
    return f'<path class="refusal" d="M{x - 6:.1f} {y - 6:.1f}l12 12m0 -12l-12 12">{_title(title)}</path>'


def _title(text: str) -> str:
    return f"<title>{escape(text)}</title>" if text else ""


class _Drawing:
    """The parts of the picture, and their positions."""

    def __init__(self, result: Mapping[str, Any]) -> None:
        self.steps, self.events, self.bars = result["steps"], result["events"], result["members"]
        self.writes: Sequence[Sequence[float]] = result["latency"]
        self.totals = result["writes"]
        machines = {member_name(event) for event in self.events if event["kind"] == "machine"}
        self.names = sorted(machines | {str(bar["name"]) for bar in self.bars})
        times = [*(event["at"] for event in self.events), *(bar["end"] for bar in self.bars)]
        times += [step["at"] + step["seconds"] for step in self.steps]
        self.begin = min((step["at"] for step in self.steps), default=0.0)
        self.end = max(times, default=self.begin) + 0.5
        slowest = max((milliseconds for _, milliseconds in self.writes), default=FLOOR_MS)
        self.ceiling = min(CEILING_MS, 10 ** math.ceil(math.log10(max(slowest, FLOOR_MS) * 1.01)))
        self.members_top = HEAD + (EVENTS + GAP if self.events else 0)
        self.writes_top = self.members_top + ROW * len(self.names) + GAP
        self.bottom = self.writes_top + LATENCY
        self.height = self.bottom + FOOT

    def x(self, time: float) -> float:
        return LEFT_WIDTH + (WIDTH - LEFT_WIDTH - RIGHT_WIDTH) * (time - self.begin) / max(
            self.end - self.begin, 0.001
        )

    def y(self, milliseconds: float) -> float:
        share = math.log10(min(max(milliseconds, FLOOR_MS), self.ceiling) / FLOOR_MS)
        return self.bottom - LATENCY * share / math.log10(self.ceiling / FLOOR_MS)

    def row(self, name: str) -> float:
        return self.members_top + ROW * self.names.index(name)

    def parts(self) -> Iterator[str]:
        """All parts of the picture, the lowest layer first."""
        for step in self.steps:
            x, width = self.x(step["at"]), self.x(step["at"] + step["seconds"]) - self.x(step["at"])
            yield _box("band", x + 1, 4, width - 2, self.bottom - 4, f"{step['seconds']:.1f} s")
            unit = " members" if not self.events and step["from"] != step["to"] else ""
            yield _text(x + 6, 21, short_title(step) + unit, 'class="step"')
        for time in ticks(self.begin, self.end):
            yield _line("grid", (self.x(time), self.bottom), (self.x(time), self.bottom + 4))
            yield _text(self.x(time), self.bottom + 19, f"{time} s", 'class="quiet" text-anchor="middle"')
        yield from self._members()
        yield from self._answers() if self.events else ()
        yield from self._latency()
        yield from self._legend()

    def _members(self) -> Iterator[str]:
        for name in self.names:
            yield _text(6, self.row(name) + 15, name)
        for bar in self.bars:
            x, width = self.x(bar["begin"]), self.x(bar["end"]) - self.x(bar["begin"])
            title = f"{bar['name']}: {bar['role']}, {bar['begin']:.1f} s to {bar['end']:.1f} s"
            yield _box(bar["role"], x, self.row(bar["name"]) + 4, max(width, 1.5), 14, title)
        for event in self.events:
            if event["kind"] == "machine" and event["what"] == "stop":
                name = member_name(event)
                title = f"instance of {name}: stop, {event['at']:.1f} s"
                yield _box("halt", self.x(event["at"]) - 3, self.row(name) + 8, 6, 6, title)

    def _answers(self) -> Iterator[str]:
        yield _text(6, HEAD + 22, "events", 'class="quiet"')
        for event in self.events:
            if event["kind"] == "answer":
                x, title = self.x(event["at"]), event_line(event, 0.0) or ""
                is_failed = event.get("status") == "FAILED"
                line = _line("answer", (x, HEAD + 6), (x, HEAD + EVENTS - 4), title)
                yield _cross(x, HEAD + 17, title) if is_failed else line

    def _latency(self) -> Iterator[str]:
        for exponent in range(round(math.log10(self.ceiling / FLOOR_MS)) + 1):
            milliseconds = FLOOR_MS * 10**exponent
            y = self.y(milliseconds)
            yield _line("grid", (LEFT_WIDTH, y), (WIDTH - RIGHT_WIDTH, y))
            yield _text(LEFT_WIDTH - 6, y + 4, f"{milliseconds:g} ms", 'class="quiet" text-anchor="end"')
        yield _text(6, self.writes_top + LATENCY / 2 - 4, "slowest")
        yield _text(6, self.writes_top + LATENCY / 2 + 14, "write")
        if points := " ".join(f"{self.x(time):.1f},{self.y(duration):.1f}" for time, duration in self.writes):
            yield f'<polyline class="write" points="{points}"/>'

    def _legend(self) -> Iterator[str]:
        """Only what the picture has, and the number of writes."""
        x, y = 6.0, self.height - 10
        drawn = {bar["role"] for bar in self.bars} | {
            "halt" for it in self.events if it.get("what") == "stop"
        }
        for kind in filter(drawn.__contains__, LEGEND):
            yield _box(kind, x + 9, y - 8, 6, 6) if kind == "halt" else _box(kind, x, y - 11, 18, 12)
            yield _text(x + 24, y, LEGEND[kind])
            x += 46 + 8 * len(LEGEND[kind])
        if any(event.get("status") == "FAILED" for event in self.events):
            yield _cross(x + 8, y - 5)
            yield _text(x + 20, y, "refused")
        totals = f"in all, {self.totals['acked']:,} writes with retries, {self.totals['failed']} failed"
        yield _text(WIDTH - RIGHT_WIDTH, y, totals, 'text-anchor="end"')


def ticks(begin: float, end: float) -> range:
    """The marks of the time axis, at round numbers of seconds."""
    step = next((step for step in (1, 2, 5, 10, 20, 30, 60, 120, 300) if (end - begin) / step <= TICKS), 600)
    return range(math.ceil(begin / step) * step, int(end) + 1, step)


def main(arguments: Sequence[str] | None = None) -> None:
    """Draw the timeline of a saved result."""
    parser = argparse.ArgumentParser(
        prog="python -m playground.demo.page", description="Draw the picture of a demo from its result."
    )
    parser.add_argument("result", type=Path, help="the result.json of a demo")
    parser.add_argument("picture", type=Path, help="where the timeline goes, as SVG")
    options = parser.parse_args(arguments)
    options.picture.write_text(picture(json.loads(options.result.read_text())) + "\n")


if __name__ == "__main__":
    main()
