"""The report of a demo: its problems, the summary, the timeline and the page."""

from __future__ import annotations

import io
import json
import re
from pathlib import Path
from typing import Any
from xml.etree import ElementTree as ET

import pytest
from rich.console import Console

from etcd_resize.model.membership import ClusterView, Health, Member
from playground.client.account import Deployment
from playground.demo import page, report
from playground.demo.steps import Step, resize
from playground.demo.timeline import labels_of, roles, spans
from playground.load.writer import Figures

SVG = "{http://www.w3.org/2000/svg}"
REFUSAL = "the voter etcd-3 is not healthy: <repair> it & try again"
OK = Deployment(ok=True, status="", reason="", seconds=9.0, output="")
FIGURES = Figures(acked=900, retried=1, p50_ms=2.1, p99_ms=7.9, max_ms=30.0, longest_gap_ms=41.0)
SERVING = Health(serving=True, leader=1, version="3.5.16")


def member(number: int, name: str = "", health: Health = SERVING, *, is_learner: bool = False) -> Member:
    url = f"http://10.0.0.{number}"
    name = name or f"etcd-{number}"
    return Member(number, name, (f"{url}:2380",), (f"{url}:2379",), is_learner=is_learner, health=health)


def cluster(*members: Member) -> ClusterView:
    return ClusterView(7, members, has_quorum=True)


ONE, TWO = cluster(member(1)), cluster(member(1), member(2))


# ---- problems ----


@pytest.mark.parametrize(
    ("step", "deployment", "view", "figures", "problem"),
    [
        (resize(1, 2), OK, TWO, FIGURES, ""),
        (resize(2, 0), OK, cluster(), Figures(), ""),
        (resize(1, 2), OK, TWO, Figures(), "No write was acknowledged during the step 'grow 1 → 2'."),
        (
            resize(1, 2), OK, cluster(member(1), member(2, is_learner=True)), FIGURES,
            "there should be 2 healthy voters, but the cluster was: etcd-1 voter, leader, healthy; etcd-2 learner",
        ),
        (
            Step(1, 1, "upgrade", version="3.6.17"), OK, ONE, FIGURES,
            "After the step 'upgrade' there is a member of etcd 3.5.16.",
        ),
        (
            resize(0, 1), Deployment(ok=False, status="", reason="", seconds=1.0, output="x\nError: no VPC\ny\n"),
            cluster(), Figures(), "The step 'create the stack with 1' failed: Error: no VPC",
        ),
    ],
)  # fmt: skip
def test_each_problem_of_a_step_is_one_sentence(
    step: Step, deployment: Deployment, view: ClusterView, figures: Figures, problem: str
) -> None:
    problems = [*report.step_problems(step, deployment, view, figures)]
    assert len(problems) == bool(problem)
    assert problem in "".join(problems)


# ---- the result of a run, in which a second member joins and leaves ----


def row(before: int, after: int, at: float, view: ClusterView) -> dict[str, Any]:
    return report.step_row(resize(before, after), OK, view, FIGURES) | {"at": at, "leader_moves": 0}


def answer(at: float, name: str, **changes: Any) -> dict[str, Any]:
    event = {"kind": "answer", "request": "Create", "resource": "Custom::EtcdMember", "status": "SUCCESS"}
    return {"at": at, **event, "physical": f"etcd/{name}@10.0.0.1", "seconds": 0.5, **changes}


def machine(at: float, what: str, number: int, name: str = "") -> dict[str, Any]:
    address = f"10.0.0.{number}"
    return {"at": at, "kind": "machine", "what": what, "name": name or f"etcd-{number}", "address": address}


EVENTS = [
    answer(1.9, "etcd-1"),
    machine(2.0, "start", 1),
    machine(10.5, "start", 2),
    answer(20.0, "cluster", status="FAILED", reason=REFUSAL),
    machine(31.0, "stop", 2),
]
HISTORY = [
    (3.0, {"etcd-1": "leader"}),
    (14.0, {"etcd-1": "leader", "etcd-2": "learner"}),
    (14.5, {"etcd-1": "leader", "etcd-2": "voter"}),
    (25.0, {"etcd-1": "voter", "etcd-2": "leader"}),
    (30.5, {"etcd-1": "leader"}),
]
RESULT: dict[str, Any] = {
    "ok": True,
    "problems": [],
    "etcd": "3.5.16",
    "steps": [row(0, 1, 0.5, ONE), row(1, 2, 9.6, TWO), row(2, 0, 32.0, cluster())],
    "writes": {**report.figures_row(FIGURES), "lost": 0, "errors": {}},
    "plain_client": {"acked": 300, "failed": 2},
    "events": EVENTS,
    "members": spans(HISTORY, EVENTS, 41.0),
    "latency": [[3.0, 2.0], [3.25, 30.0], [11.0, 2500.0], [30.0, 3.0]],
}


def summary_of(**changes: Any) -> str:
    console = Console(record=True, width=110, file=io.StringIO())
    console.print(report.summary(RESULT | changes))
    return console.export_text()


def test_the_summary_has_the_figures_and_ends_with_the_problems() -> None:
    for expected in ("etcd 3.5.16", "900 acknowledged", "0 lost", "p99 7.9 ms", "300 acknowledged, 2 failed"):
        assert expected in summary_of()
    assert summary_of().endswith(f"{page.GOOD}\n")
    assert summary_of(problems=["1 key [b]is[/b] lost"]).endswith("1 key [b]is[/b] lost\n")


def test_an_upgrade_names_all_versions() -> None:
    upgraded = [{**RESULT["steps"][0], "etcd": "3.4.23"}, *RESULT["steps"][1:]]
    assert "etcd 3.4.23 → 3.5.16" in summary_of(steps=upgraded)
    assert "upgraded: 3.4.23 → 3.5.16" in page.render(RESULT | {"demo": "upgrade", "steps": upgraded})


def test_an_instance_boots_until_its_member_is_healthy_or_until_it_stops() -> None:
    bars = [(bar["role"], bar["begin"], bar["end"]) for bar in RESULT["members"] if bar["name"] == "etcd-2"]
    assert bars == [
        *(("booting", 10.5, 14.0), ("learner", 14.0, 14.5), ("voter", 14.5, 25.0), ("leader", 25.0, 30.5)),
    ]
    assert [(bar["role"], bar["end"]) for bar in spans([], EVENTS, 41.0)] == [
        ("booting", 41.0),
        ("booting", 31.0),
    ]


def test_a_replaced_member_and_its_successor_have_different_labels() -> None:
    old, new, newer = member(1, "etcd-1"), member(2, "etcd-1"), member(3, "etcd-1")
    views = [cluster(old), cluster(old, new), cluster(new), cluster(new, newer)]
    labels = labels_of(views)
    assert labels == {"10.0.0.1": "etcd-1", "10.0.0.2": "etcd-1 (2)", "10.0.0.3": "etcd-1"}
    assert roles(views[1], labels) == {"etcd-1": "leader", "etcd-1 (2)": "voter"}
    dead = member(1, "etcd-1", Health(serving=False))
    assert roles(cluster(dead, new), labels) == {"etcd-1 (2)": "voter"}
    records = [machine(990.0, "start", 9), machine(1010.0, "start", 2, "etcd-1"), machine(1001.0, "start", 1)]
    events = report.events([*records, {"at": 1004.0, "kind": "stack"}], 1000.0, labels)
    assert [(event["at"], event.get("member")) for event in events] == [(1.0, None), (10.0, "etcd-1 (2)")]


# ---- the page ----


def elements(picture: str, kind: str) -> list[ET.Element]:
    """The elements of the picture that have a tooltip."""
    root = ET.fromstring(picture)  # noqa: S314 - our own
    return [
        found for found in root.iter() if found.get("class") == kind and found.find(f"{SVG}title") is not None
    ]


def test_the_picture_of_the_readme_has_only_the_resizes_and_a_legend_of_what_it_shows(tmp_path: Path) -> None:
    (tmp_path / "result.json").write_text(json.dumps(RESULT))
    page.main([str(tmp_path / "result.json"), str(tmp_path / "demo.svg")])
    picture = (tmp_path / "demo.svg").read_text()
    texts = set(re.findall(r">([^<>]+)</text>", picture))
    assert {
        "1 → 2 members",
        "boots",
        "member",
        "leader",
        "in all, 900 writes with retries, 0 failed",
    } <= texts
    assert not {"0 → 1 members", "events", "learner", "stops", "refused"} & texts
    assert len(elements(picture, "booting")) == 1


def test_the_timeline_of_the_page_has_all_members_and_events() -> None:
    picture = page.picture(RESULT, brief=False)
    counts = {"booting": 2, "learner": 1, "voter": 2, "leader": 3, "halt": 1, "answer": 1, "refusal": 1}
    assert {kind: len(elements(picture, kind)) for kind in counts} == counts
    assert REFUSAL in str(elements(picture, "refusal")[0].findtext(f"{SVG}title"))
    empty = RESULT | {"steps": [], "events": [], "members": [], "latency": []}
    assert ET.fromstring(page.picture(empty)).tag == f"{SVG}svg"  # noqa: S314 - our own


def test_the_time_axis_has_few_round_marks() -> None:
    assert [*page.ticks(0.5, 41.5)] == [5, 10, 15, 20, 25, 30, 35, 40]
    assert len(page.ticks(0, 3000)) <= page.TICKS + 1


def test_the_page_loads_nothing_and_escapes_messages() -> None:
    html = page.render(RESULT | {"problems": ["<script>alert(1)</script>"]})
    assert "<script" not in html
    assert REFUSAL not in html
    assert re.findall(r"(?:src|href|url\()", html) == []
