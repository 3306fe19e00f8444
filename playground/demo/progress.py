"""Display the progress of a demo as a live dashboard in a terminal, or as lines of text elsewhere.

An immutable ``Frame`` holds everything that is displayed. Rendering depends only on the frame, so it can be tested
and recorded.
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

from etcd_resize.model.membership import ClusterView, Member, format_hex_id
from playground.demo.timeline import get_member_address
from playground.host.threads import StoppableThread
from playground.load.observer import EMPTY_VIEW, get_member_role, sort_members_by_name

NO_EVENTS_MESSAGE = "nothing yet: sam builds and uploads first, for about a minute"
MAX_EVENTS_SHOWN, MIN_EVENTS_SHOWN = 8, 2
"""The limits on the number of events shown. A small terminal shows fewer, because members and writes matter more."""
FIXED_ROWS = 12
"""The number of dashboard rows that do not show a member, a finished step or an event."""
FRAMES_PER_SECOND = 4
PLAIN_UPDATE_INTERVAL_SECONDS = 0.5
"""How often the plain view checks for changes."""
HEARTBEAT_INTERVAL_SECONDS = 15
"""How long the plain view stays silent before it reports that the step is still running."""


@dataclass(frozen=True, slots=True)
class WriteSummary:
    """A summary of the writes. ``slowest_ms`` is the duration of the slowest acknowledged write."""

    acked: int = 0
    failed: int = 0
    retried: int = 0
    slowest_ms: float = 0.0


@dataclass(frozen=True, slots=True)
class Frame:
    """The state of the demo at one moment. Times are in seconds. Later frames add lines but never remove any."""

    step: int = 0
    steps: int = 0
    title: str = "starting"
    elapsed: float = 0.0
    step_elapsed: float = 0.0
    cluster: ClusterView = EMPTY_VIEW
    instances: Mapping[str, str] = field(default_factory=dict)
    """The names of the running instances, by address."""
    writes: WriteSummary = WriteSummary()
    events: tuple[str, ...] = ()
    failures: tuple[str, ...] = ()
    """The events that report a failure."""
    finished: tuple[str, ...] = ()
    """A line for each finished step."""

    @property
    def heading(self) -> str:
        """Return a heading with the step's number, the total number of steps and the step's title."""
        return f"Step {self.step} of {self.steps}: {self.title}" if self.step else self.title.capitalize()

    @property
    def instances_without_member_line(self) -> str:
        """Return a line of text that lists the running instances that are not members of the etcd cluster.

        Such an instance has either not joined yet, or its member has already been removed.
        """
        members = {get_member_address(member) for member in self.cluster.members}
        names = sorted(name for address, name in self.instances.items() if address not in members)
        return f"instances without a member: {', '.join(names) or 'none'}"


def format_events(records: Iterable[Mapping[str, Any]], started: float) -> tuple[str, ...]:
    """Format the custom resource events, their responses and the machine events as one line each.

    Timestamps are in seconds since ``started``.
    """
    return tuple(line for record in records if (line := format_event(record, started)))


def format_event(record: Mapping[str, Any], started: float) -> str | None:
    """Format a custom resource event, its response or a machine event as one line with a relative timestamp.

    Return None for any other kind of journal record.
    """
    time, kind = f"{float(record.get('at', started)) - started:6.1f} s", record.get("kind")
    if kind in {"event", "answer"}:
        target = f"{record.get('resource')} {record.get('physical') or record.get('logical')}"
        reason = f": {record['reason']}" if record.get("reason") else ""
        return f"{time}  {record.get('request')} {target} {record.get('status', '')}{reason}".rstrip()
    if kind == "machine":
        name = record.get("name") or record.get("instance")
        return f"{time}  machine {name} ({record.get('address')}) {record.get('what')}"
    return None


def describe_health(member: Member) -> str:
    """Return ``healthy``, or a short reason why the member is not healthy."""
    if not member.started:
        return "not started"
    return "healthy" if member.health.serving else member.health.problem or "no answer"


def render_dashboard(frame: Frame, height: int = 100) -> RenderableType:
    """Render the demo's current step, members, write counts and latest events for a terminal of ``height`` rows."""
    free_rows = height - FIXED_ROWS - len(frame.finished) - max(len(frame.cluster.members), 1)
    events = frame.events[-max(min(free_rows, MAX_EVENTS_SHOWN), MIN_EVENTS_SHOWN) :]
    times = f"{frame.step_elapsed:.0f} s in this step, {frame.elapsed:.0f} s in all"
    writes = frame.writes
    return Group(
        Panel(Text(frame.heading, style="bold"), subtitle=times, subtitle_align="right"),
        *(Text(line, style="dim") for line in frame.finished),
        _render_members_table(frame),
        Text.assemble(
            ("writes  ", "bold"),
            (f"{writes.acked:,} acknowledged", "green"),
            (f"   {writes.failed} failed", "red" if writes.failed else "green"),
            (f"   {writes.retried} retried", "yellow" if writes.retried else "green"),
            f"   slowest {writes.slowest_ms:.0f} ms",
        ),
        Panel(
            Text("\n".join(events) or NO_EVENTS_MESSAGE, no_wrap=True, overflow="ellipsis"),
            title="events",
            title_align="left",
        ),
    )


def _render_members_table(frame: Frame) -> Table:
    unjoined = (
        ""
        if frame.instances_without_member_line.endswith("none")
        else f"; {frame.instances_without_member_line}"
    )
    table = Table(
        *("ID", "name", "role", "leader", "version", "health"),
        expand=True,
        title=f"members{unjoined}",
        title_justify="left",
    )
    for member in sort_members_by_name(frame.cluster):
        table.add_row(
            format_hex_id(member.id),
            _get_display_name(member, frame.instances) or "(none yet)",
            Text(get_member_role(member), style="green" if get_member_role(member) == "voter" else "yellow"),
            Text("leader" if member == frame.cluster.leader else "", style="bold cyan"),
            member.health.version,
            Text(describe_health(member), style="green" if member.health.serving else "red"),
        )
    if not frame.cluster.members:
        table.add_row("-", "none yet")
    return table


def _get_display_name(member: Member, instances: Mapping[str, str]) -> str:
    """Return the name under which a member is displayed.

    During a replacement, two instances have the same name, so "(old)" or "(new)" is appended. Return an empty
    string if the member's etcd has not started yet.
    """
    return member.name and instances.get(get_member_address(member), member.name)


def format_members(cluster: ClusterView, instances: Mapping[str, str] = MappingProxyType({})) -> str:
    """Format the name, role and health of all members as one line."""
    return "; ".join(
        f"{_get_display_name(member, instances) or format_hex_id(member.id)} {get_member_role(member)}"
        f"{', leader' if member == cluster.leader else ''}, {describe_health(member)}"
        for member in sort_members_by_name(cluster)
    )


def _format_membership(frame: Frame) -> str:
    """Format the started members as one line that marks the leader and the learners."""
    return ", ".join(
        _get_display_name(member, frame.instances)
        + (" [leader]" if member == frame.cluster.leader else " [learner]" if member.is_learner else "")
        for member in sort_members_by_name(frame.cluster)
        if member.started
    )


def describe_frame_changes(before: Frame, now: Frame, *, writes: bool = False) -> Iterator[str]:
    """Yield a line of text for each step, failure and change of the membership since an earlier state of the demo.

    The other events are left to the report.
    The write summary is included if ``writes`` is true or if another write has failed.
    """
    yield from now.finished[len(before.finished) :]
    if (before.step, before.title) != (now.step, now.title):
        yield f"{now.heading} ({now.elapsed:.1f} s)"
    yield from now.failures[len(before.failures) :]
    time = f"{now.elapsed:6.1f} s "
    if (members := _format_membership(now)) and members != _format_membership(before):
        yield f"{time} members: {members}"
    if writes or before.writes.failed != now.writes.failed:
        yield (
            f"{time} writes: {now.writes.acked} acknowledged, {now.writes.failed} failed,"
            f" {now.writes.retried} retried, slowest {now.writes.slowest_ms:.0f} ms"
        )


class PlainView:
    """A view that prints a line for each change, for a log, a pipe or a terminal that cannot redraw."""

    def __init__(self, frame: Callable[[], Frame], write: Callable[[str], object]) -> None:
        self._frame, self._write = frame, write
        self._last_frame = Frame()
        self._last_printed_at = 0.0
        self._thread = StoppableThread(self._print_until_stopped, "view")

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._thread.stop()
        self.print_changes(writes=True)

    def print_changes(self, *, writes: bool = False) -> None:
        """Print a line for everything that has changed since the last call, or a heartbeat after a long silence."""
        now = self._frame()
        lines = list(describe_frame_changes(self._last_frame, now, writes=writes))
        if not lines and now.elapsed - self._last_printed_at >= HEARTBEAT_INTERVAL_SECONDS:
            lines.append(f"{now.elapsed:6.1f} s  still running: {now.title}")
        for line in lines:
            self._write(line)
            self._last_printed_at = now.elapsed
        self._last_frame = now

    def _print_until_stopped(self) -> None:
        while not self._thread.wait_for_stop(PLAIN_UPDATE_INTERVAL_SECONDS):
            self.print_changes()


def create_progress_display(frame: Callable[[], Frame], console: Console, *, plain: bool) -> Live | PlainView:
    """Return a context manager that displays the demo's progress.

    The display is a live dashboard on a terminal. It prints plain lines if ``plain`` is true or the output is not a
    terminal.
    """
    if plain or not console.is_terminal:
        return PlainView(frame, lambda line: print(line, file=console.file, flush=True))
    return Live(
        get_renderable=lambda: render_dashboard(frame(), console.size.height),
        console=console,
        refresh_per_second=FRAMES_PER_SECOND,
        redirect_stderr=False,
    )
