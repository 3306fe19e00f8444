"""Shows the progress of a demo: as a picture in a terminal, and as lines of text anywhere else.

A frozen ``Frame`` has everything that is shown. Drawing is a function of a frame, so it can be tested and recorded.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import Any, Self

from rich.console import Console, Group, RenderableType
from rich.live import Live
from rich.panel import Panel
from rich.table import Table
from rich.text import Text

from etcd_resize.model.membership import ClusterView, Member, hex_id
from playground.demo.timeline import address_of
from playground.host.threads import StoppableThread
from playground.load.observer import NOTHING, in_order, role

NO_EVENTS = "nothing yet: sam builds and uploads first, for about a minute"
EVENTS_SHOWN, FEWEST_EVENTS = 8, 2
"""How many events a terminal shows, and how many if it has few rows: members and writes are more important."""
FIXED_ROWS = 12
"""Rows of the picture that show neither a member, nor a finished step, nor an event."""
PICTURES_PER_SECOND = 4
LINES_PERIOD = 0.5
"""Seconds between two checks for changes in the plain view."""
WRITES_PERIOD = 10.0
"""Seconds between two lines about the writes in the plain view, if no write fails."""


@dataclass(frozen=True, slots=True)
class Writes:
    """A summary of the writes. ``slowest_ms`` is the slowest acknowledged write."""

    acked: int = 0
    failed: int = 0
    retried: int = 0
    slowest_ms: float = 0.0


@dataclass(frozen=True, slots=True)
class Frame:
    """The state of the demo at one moment. Times are in seconds. Lines are added, but never removed."""

    step: int = 0
    steps: int = 0
    title: str = "starting"
    elapsed: float = 0.0
    step_elapsed: float = 0.0
    cluster: ClusterView = NOTHING
    instances: Mapping[str, str] = field(default_factory=dict)
    """The names of the running instances, by address."""
    writes: Writes = Writes()
    events: tuple[str, ...] = ()
    finished: tuple[str, ...] = ()
    """A line for each finished step."""

    @property
    def heading(self) -> str:
        """The number of the step, the number of all steps, and what the step does."""
        return f"Step {self.step} of {self.steps}: {self.title}" if self.step else self.title.capitalize()

    @property
    def unjoined(self) -> str:
        """A text about the instances without a member: new ones, and those whose member was removed."""
        members = {address_of(member) for member in self.cluster.members}
        names = sorted(name for address, name in self.instances.items() if address not in members)
        return f"instances without a member: {', '.join(names) or 'none'}"


def event_lines(records: Iterable[Mapping[str, Any]], started: float) -> tuple[str, ...]:
    """The lines for events of custom resources, their answers, and machines, with seconds since ``started``."""
    return tuple(line for record in records if (line := event_line(record, started)))


def event_line(record: Mapping[str, Any], started: float) -> str | None:
    """The line for a record of the playground's journal, or None if the record is not shown."""
    time, kind = f"{float(record.get('at', started)) - started:6.1f} s", record.get("kind")
    if kind in {"event", "answer"}:
        target = f"{record.get('resource')} {record.get('physical') or record.get('logical')}"
        reason = f": {record['reason']}" if record.get("reason") else ""
        return f"{time}  {record.get('request')} {target} {record.get('status', '')}{reason}".rstrip()
    if kind == "machine":
        name = record.get("name") or record.get("instance")
        return f"{time}  machine {name} ({record.get('address')}) {record.get('what')}"
    return None


def health(member: Member) -> str:
    """``healthy``, or in a few words why the member is not healthy."""
    if not member.started:
        return "not started"
    return "healthy" if member.health.serving else member.health.problem or "no answer"


def draw(frame: Frame, height: int = 100) -> RenderableType:
    """The whole picture of a frame, with as many events as fit into ``height`` rows."""
    free_rows = height - FIXED_ROWS - len(frame.finished) - max(len(frame.cluster.members), 1)
    events = frame.events[-max(min(free_rows, EVENTS_SHOWN), FEWEST_EVENTS) :]
    times = f"{frame.step_elapsed:.0f} s in this step, {frame.elapsed:.0f} s in all"
    writes = frame.writes
    return Group(
        Panel(Text(frame.heading, style="bold"), subtitle=times, subtitle_align="right"),
        *(Text(line, style="dim") for line in frame.finished),
        _members_table(frame),
        Text.assemble(
            ("writes  ", "bold"),
            (f"{writes.acked:,} acknowledged", "green"),
            (f"   {writes.failed} failed", "red" if writes.failed else "green"),
            (f"   {writes.retried} retried", "yellow" if writes.retried else "green"),
            f"   slowest {writes.slowest_ms:.0f} ms",
        ),
        Panel(
            Text("\n".join(events) or NO_EVENTS, no_wrap=True, overflow="ellipsis"),
            title="events",
            title_align="left",
        ),
    )


def _members_table(frame: Frame) -> Table:
    unjoined = "" if frame.unjoined.endswith("none") else f"; {frame.unjoined}"
    table = Table(
        *("ID", "name", "role", "leader", "version", "health"),
        expand=True,
        title=f"members{unjoined}",
        title_justify="left",
    )
    for member in in_order(frame.cluster):
        table.add_row(
            hex_id(member.id),
            _name(member, frame.instances) or "(none yet)",
            Text(role(member), style="green" if role(member) == "voter" else "yellow"),
            Text("leader" if member == frame.cluster.leader else "", style="bold cyan"),
            member.health.version,
            Text(health(member), style="green" if member.health.serving else "red"),
        )
    if not frame.cluster.members:
        table.add_row("-", "none yet")
    return table


def _name(member: Member, instances: Mapping[str, str]) -> str:
    """The name of a member, marked as old or new if needed. Empty if its etcd has not started yet."""
    return member.name and instances.get(address_of(member), member.name)


def members_text(cluster: ClusterView, instances: Mapping[str, str] = MappingProxyType({})) -> str:
    """All members in a few words each."""
    return "; ".join(
        f"{_name(member, instances) or hex_id(member.id)} {role(member)}"
        f"{', leader' if member == cluster.leader else ''}, {health(member)}"
        for member in in_order(cluster)
    )


def changes(before: Frame, now: Frame, *, writes: bool = False) -> Iterator[str]:
    """The lines about the changes between two frames. They include the writes if ``writes`` is set or one failed."""
    yield from now.finished[len(before.finished) :]
    if (before.step, before.title) != (now.step, now.title):
        yield f"{now.heading} ({now.elapsed:.1f} s)"
    yield from now.events[len(before.events) :]
    time = f"{now.elapsed:6.1f} s "
    if members_text(before.cluster, before.instances) != (
        members := members_text(now.cluster, now.instances)
    ):
        yield f"{time} members: {members}"
    if before.unjoined != now.unjoined:
        yield f"{time} {now.unjoined}"
    if writes or before.writes.failed != now.writes.failed:
        yield (
            f"{time} writes: {now.writes.acked} acknowledged, {now.writes.failed} failed,"
            f" {now.writes.retried} retried, slowest {now.writes.slowest_ms:.0f} ms"
        )


class PlainView:
    """Writes a line when something changes: for a log, a pipe, or a terminal that cannot draw."""

    def __init__(self, frame: Callable[[], Frame], write: Callable[[str], object]) -> None:
        self._frame, self._write = frame, write
        self._last = self._last_writes = Frame()
        self._thread = StoppableThread(self._run, "view")

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._thread.stop()
        self.update(writes=True)

    def update(self, *, writes: bool = False) -> None:
        """Write the lines about what has changed since the last call."""
        now = self._frame()
        is_due = now.elapsed - self._last_writes.elapsed >= WRITES_PERIOD
        if is_due and now.writes != self._last_writes.writes:
            self._last_writes, writes = now, True
        for line in changes(self._last, now, writes=writes):
            self._write(line)
        self._last = now

    def _run(self) -> None:
        while not self._thread.rest(LINES_PERIOD):
            self.update()


def choose(frame: Callable[[], Frame], console: Console, *, plain: bool) -> Live | PlainView:
    """The picture for a terminal. Lines for anything else, or if ``plain`` is set."""
    if plain or not console.is_terminal:
        return PlainView(frame, lambda line: console.file.write(f"{line}\n"))
    return Live(
        get_renderable=lambda: draw(frame(), console.size.height),
        console=console,
        refresh_per_second=PICTURES_PER_SECOND,
        redirect_stderr=False,
    )
