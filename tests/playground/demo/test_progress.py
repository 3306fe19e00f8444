"""Test the progress output of a demo, both the live display and the plain lines."""

from __future__ import annotations

import io
from dataclasses import replace
from pathlib import Path

import pytest
from rich.console import Console

from etcd_resize.model.membership import ClusterView, Health, Member
from playground.demo.progress import (
    Frame,
    PlainView,
    WriteSummary,
    create_progress_display,
    describe_frame_changes,
    format_event,
    render_dashboard,
)
from playground.demo.timeline import label_running_instances_by_address


def build_member(number: int, name: str, health: Health, *, is_learner: bool = False) -> Member:
    urls = (f"http://h{number}:2380",), (f"http://h{number}:2379",) if name else ()
    return Member(number, name, *urls, is_learner=is_learner, health=health)


LEADER = build_member(1, "etcd-1", Health(serving=True, leader=1, version="3.5.16"))
LEARNER = build_member(2, "etcd-2", Health(serving=True, leader=1), is_learner=True)
UNSTARTED = build_member(3, "", Health(serving=False))
UNREACHABLE = build_member(4, "etcd-4", Health(serving=False, problem="cannot be reached"))
FRAME = Frame(
    step=2,
    steps=6,
    title="grow 1 → 3",
    elapsed=21.5,
    step_elapsed=9.0,
    cluster=ClusterView(7, (UNSTARTED, UNREACHABLE, LEARNER, LEADER), has_quorum=True),
    writes=WriteSummary(acked=1234, failed=1, retried=2, slowest_ms=36.6),
    events=tuple(f"event {number}" for number in range(1, 21)),
    finished=("create the stack with 1: 9.5 s",),
)


def render_frame(frame: Frame) -> str:
    console = Console(record=True, width=110, file=io.StringIO())
    console.print(render_dashboard(frame))
    return console.export_text()


def test_live_display_shows_step_members_writes_and_latest_events() -> None:
    text = render_frame(FRAME)
    for expected in (
        *("Step 2 of 6: grow 1 → 3", "9 s in this step, 22 s in all", "create the stack with 1: 9.5 s"),
        *("1,234 acknowledged", "1 failed", "2 retried", "slowest 37 ms", "event 20"),
    ):
        assert expected in text
    assert "event 1 " not in text
    rows = [" ".join(line.replace("│", " ").split()) for line in text.splitlines()]
    assert [row for row in rows if row[:2] in {"1 ", "2 ", "3 ", "4 "}] == [
        "1 etcd-1 voter leader 3.5.16 healthy",
        "2 etcd-2 learner healthy",
        "4 etcd-4 voter cannot be reached",
        "3 (none yet) unstarted not started",
    ]
    assert "Building" in render_frame(Frame(title="building"))


def test_instances_without_a_member_and_replaced_members_are_marked() -> None:
    records = [
        {"kind": "machine", "what": "start", "instance": f"i-{number}", "name": name, "address": f"h{number}"}
        for number, name in ((1, "etcd-1"), (2, "etcd-2"), (9, "etcd-1"))
    ]
    frame = replace(FRAME, instances=label_running_instances_by_address(records))
    text, lines = render_frame(frame), "\n".join(describe_frame_changes(FRAME, frame))
    assert "members; instances without a member: etcd-1 (new)" in text
    assert " etcd-1 (old) " in text
    assert lines == "  21.5 s  members: etcd-1 (old) [leader], etcd-2 [learner], etcd-4"
    stop = {"kind": "machine", "what": "stop", "instance": "i-1"}
    assert label_running_instances_by_address([*records, stop]) == {"h2": "etcd-2", "h9": "etcd-1"}


def test_a_terminal_with_few_rows_shows_fewer_events() -> None:
    console = Console(width=80, file=io.StringIO())
    five_member_frame = replace(
        FRAME, cluster=replace(FRAME.cluster, members=(LEADER,) * 5), finished=("done",) * 4
    )
    rows = [
        len(console.render_lines(render_dashboard(five_member_frame, height)))
        for height in (24, 25, 26, 60, 100)
    ]
    assert rows == [23, 24, 25, 28, 28], "one row stays free for the cursor"


def test_the_plain_view_writes_each_step_failure_and_change_of_the_membership_once() -> None:
    later = replace(
        FRAME,
        step=3,
        title="grow 3 → 5",
        events=(*FRAME.events, "event 21", "FAILED: no quorum"),
        failures=("FAILED: no quorum",),
        cluster=replace(FRAME.cluster, members=(LEADER,)),
        finished=(*FRAME.finished, "grow 1 → 3: 12.0 s"),
        writes=replace(FRAME.writes, failed=2),
    )
    more_writes = replace(later, elapsed=45.0, writes=replace(later.writes, acked=2000))
    soon_after = replace(later, elapsed=50.0, writes=replace(later.writes, acked=3000))
    frames = iter([FRAME, FRAME, later, more_writes, soon_after])
    lines: list[str] = []
    view = PlainView(lambda: next(frames), lines.append)
    view.print_changes()
    assert lines[:2] == ["create the stack with 1: 9.5 s", "Step 2 of 6: grow 1 → 3 (21.5 s)"]
    lines.clear()
    view.print_changes()
    assert lines == []
    view.print_changes()
    assert lines == [
        "grow 1 → 3: 12.0 s",
        "Step 3 of 6: grow 3 → 5 (21.5 s)",
        "FAILED: no quorum",
        "  21.5 s  members: etcd-1 [leader]",
        "  21.5 s  writes: 1234 acknowledged, 2 failed, 2 retried, slowest 37 ms",
    ]
    lines.clear()
    view.print_changes()
    assert lines == ["  45.0 s  still running: grow 3 → 5"], "a long silence ends with a heartbeat"
    lines.clear()
    view.print_changes(writes=True)
    assert [line.split(":")[1].split(",")[0] for line in lines] == [" 3000 acknowledged"]


@pytest.mark.parametrize(("terminal", "plain"), [(True, False), (False, False), (True, True)])
def test_live_display_is_used_only_on_a_terminal(*, terminal: bool, plain: bool) -> None:
    output = io.StringIO()
    with create_progress_display(
        lambda: FRAME, Console(file=output, force_terminal=terminal, width=110), plain=plain
    ):
        pass
    assert "Step 2 of 6: grow 1 → 3" in output.getvalue()
    assert ("\x1b" in output.getvalue()) == (terminal and not plain)


def test_progress_reaches_a_file_before_it_is_closed(tmp_path: Path) -> None:
    log = tmp_path / "log"
    with log.open("w", encoding="utf-8") as output:
        with create_progress_display(lambda: FRAME, Console(file=output), plain=False):
            pass
        assert "Step 2 of 6" in log.read_text(encoding="utf-8")


EVENT = {"request": "Create", "resource": "Custom::EtcdMember", "logical": "Member", "at": 12.5}
MACHINE = {"kind": "machine", "what": "start", "instance": "i-1", "address": "h", "at": 10.0}


@pytest.mark.parametrize(
    ("record", "line"),
    [
        ({**EVENT, "kind": "event"}, "   2.5 s  Create Custom::EtcdMember Member"),
        (
            {**EVENT, "kind": "answer", "physical": "etcd/etcd-1@h", "status": "SUCCESS", "reason": ""},
            "   2.5 s  Create Custom::EtcdMember etcd/etcd-1@h SUCCESS",
        ),
        (
            {**EVENT, "kind": "answer", "status": "FAILED", "reason": "no quorum"},
            "   2.5 s  Create Custom::EtcdMember Member FAILED: no quorum",
        ),
        ({**MACHINE, "name": "etcd-1"}, "   0.0 s  machine etcd-1 (h) start"),
        (MACHINE, "   0.0 s  machine i-1 (h) start"),
        ({"kind": "resource", "what": "create", "at": 10.0}, None),
    ],
)
def test_custom_resource_and_machine_records_are_formatted_as_lines(
    record: dict[str, object], line: str | None
) -> None:
    assert format_event(record, started=10.0) == line
