"""Test the report of a demo: its problems, the summary, the timeline and the HTML page."""

from __future__ import annotations

import io
import json
import re
from dataclasses import replace
from pathlib import Path
from typing import Any
from xml.etree import ElementTree as ET

import pytest
from rich.console import Console

from etcd_resize.model.membership import ClusterView, Health, Member
from playground.client.account import DeploymentResult
from playground.demo import page, report
from playground.demo.steps import Step, build_resize_step
from playground.demo.timeline import (
    build_member_role_bars,
    get_healthy_member_roles_by_label,
    label_members_by_address,
    list_membership_changes,
)
from playground.load.writer import WriteStatistics

SVG_NAMESPACE = "{http://www.w3.org/2000/svg}"
REFUSAL_MESSAGE = "the voter etcd-3 is not healthy: <repair> it & try again"
SUCCESSFUL_DEPLOYMENT = DeploymentResult(ok=True, status="", reason="", seconds=9.0, output="")
WRITE_STATISTICS = WriteStatistics(
    acked=900, retried=1, p50_ms=2.1, p99_ms=7.9, max_ms=30.0, longest_gap_ms=41.0
)
SERVING = Health(serving=True, leader=1, version="3.5.16")


def build_member(
    number: int, name: str = "", health: Health = SERVING, *, is_learner: bool = False
) -> Member:
    url = f"http://10.0.0.{number}"
    name = name or f"etcd-{number}"
    return Member(number, name, (f"{url}:2380",), (f"{url}:2379",), is_learner=is_learner, health=health)


def build_cluster_view(*members: Member) -> ClusterView:
    return ClusterView(7, members, has_quorum=True)


ONE_MEMBER_CLUSTER, TWO_MEMBER_CLUSTER = (
    build_cluster_view(build_member(1)),
    build_cluster_view(build_member(1), build_member(2)),
)


# ---- problems ----


@pytest.mark.parametrize(
    ("step", "deployment", "view", "figures", "problem"),
    [
        (build_resize_step(1, 2), SUCCESSFUL_DEPLOYMENT, TWO_MEMBER_CLUSTER, WRITE_STATISTICS, ""),
        (build_resize_step(2, 0), SUCCESSFUL_DEPLOYMENT, build_cluster_view(), WriteStatistics(), ""),
        (
            build_resize_step(1, 2),
            SUCCESSFUL_DEPLOYMENT,
            TWO_MEMBER_CLUSTER,
            WriteStatistics(),
            "No write was acknowledged during the step 'grow 1 → 2'.",
        ),
        (
            build_resize_step(1, 2),
            SUCCESSFUL_DEPLOYMENT,
            build_cluster_view(build_member(1), build_member(2, is_learner=True)),
            WRITE_STATISTICS,
            "there should be 2 healthy voters, but the cluster was: etcd-1 voter, leader, healthy; etcd-2 learner",
        ),
        (
            Step(1, 1, "upgrade", version="3.6.17"),
            SUCCESSFUL_DEPLOYMENT,
            ONE_MEMBER_CLUSTER,
            WRITE_STATISTICS,
            "After the step 'upgrade' there is a member of etcd 3.5.16.",
        ),
        (
            build_resize_step(0, 1),
            DeploymentResult(ok=False, status="", reason="", seconds=1.0, output="x\nError: no VPC\ny\n"),
            build_cluster_view(),
            WriteStatistics(),
            "The step 'create the stack with 1' failed: Error: no VPC",
        ),
    ],
)
def test_each_problem_of_a_step_is_one_sentence(
    step: Step, deployment: DeploymentResult, view: ClusterView, figures: WriteStatistics, problem: str
) -> None:
    problems = [*report.find_first_step_problem(step, deployment, view, figures)]
    assert len(problems) == bool(problem)
    assert problem in "".join(problems)


# ---- the result of a run, in which a second member joins and leaves ----


def build_step_row(old_size: int, new_size: int, at: float, view: ClusterView) -> dict[str, Any]:
    return report.build_step_result(
        build_resize_step(old_size, new_size), SUCCESSFUL_DEPLOYMENT, view, WRITE_STATISTICS
    ) | {"at": at, "leader_moves": 0}


def build_response_event(at: float, name: str, **overrides: Any) -> dict[str, Any]:
    event = {"kind": "answer", "request": "Create", "resource": "Custom::EtcdMember", "status": "SUCCESS"}
    return {"at": at, **event, "physical": f"etcd/{name}@10.0.0.1", "seconds": 0.5, **overrides}


def build_machine_event(at: float, what: str, number: int, name: str = "") -> dict[str, Any]:
    address = f"10.0.0.{number}"
    return {"at": at, "kind": "machine", "what": what, "name": name or f"etcd-{number}", "address": address}


EVENTS = [
    build_response_event(1.9, "etcd-1"),
    build_machine_event(2.0, "start", 1),
    build_machine_event(10.5, "start", 2),
    build_response_event(20.0, "cluster", status="FAILED", reason=REFUSAL_MESSAGE),
    build_machine_event(31.0, "stop", 2),
]
ROLE_HISTORY = [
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
    "steps": [
        build_step_row(0, 1, 0.5, ONE_MEMBER_CLUSTER),
        build_step_row(1, 2, 9.6, TWO_MEMBER_CLUSTER),
        build_step_row(2, 0, 32.0, build_cluster_view()),
    ],
    "writes": {**report.serialize_statistics(WRITE_STATISTICS), "lost": 0, "errors": {}},
    "plain_client": {"acked": 300, "failed": 2},
    "events": EVENTS,
    "changes": [
        {"at": 3.0, "what": "etcd-1 started the cluster"},
        {"at": 14.0, "what": "etcd-2 joined as a learner"},
    ],
    "members": build_member_role_bars(ROLE_HISTORY, EVENTS, 41.0),
    "latency": [[3.0, 2.0], [3.25, 30.0], [11.0, 2500.0], [30.0, 3.0]],
}


def render_summary(**overrides: Any) -> str:
    console = Console(record=True, width=110, file=io.StringIO())
    console.print(report.render_summary(RESULT | overrides))
    return console.export_text()


def test_summary_shows_write_statistics_and_ends_with_the_problems() -> None:
    for expected in ("etcd 3.5.16", "900 acknowledged", "0 lost", "p99 7.9 ms", "300 acknowledged, 2 failed"):
        assert expected in render_summary()
    assert render_summary().endswith(f"{page.SUCCESS_MESSAGE}\n")
    assert render_summary(problems=["1 key [b]is[/b] lost"]).endswith("1 key [b]is[/b] lost\n")


def test_an_upgrade_names_all_versions() -> None:
    upgraded = [{**RESULT["steps"][0], "etcd": "3.4.23"}, *RESULT["steps"][1:]]
    assert "etcd 3.4.23 → 3.5.16" in render_summary(steps=upgraded)
    assert "upgraded: 3.4.23 → 3.5.16" in page.render_page(RESULT | {"demo": "upgrade", "steps": upgraded})


def test_booting_span_ends_when_the_member_is_healthy_or_the_instance_stops() -> None:
    bars = [(bar["role"], bar["begin"], bar["end"]) for bar in RESULT["members"] if bar["name"] == "etcd-2"]
    assert bars == [
        *(("booting", 10.5, 14.0), ("learner", 14.0, 14.5), ("voter", 14.5, 25.0), ("leader", 25.0, 30.5)),
    ]
    assert [(bar["role"], bar["end"]) for bar in build_member_role_bars([], EVENTS, 41.0)] == [
        ("booting", 41.0),
        ("booting", 31.0),
    ]


def test_a_replaced_member_and_its_successor_have_different_labels() -> None:
    old, new, newer = build_member(1, "etcd-1"), build_member(2, "etcd-1"), build_member(3, "etcd-1")
    views = [
        build_cluster_view(old),
        build_cluster_view(old, new),
        build_cluster_view(new),
        build_cluster_view(new, newer),
    ]
    labels = label_members_by_address(views)
    assert labels == {"10.0.0.1": "etcd-1", "10.0.0.2": "etcd-1 (2)", "10.0.0.3": "etcd-1"}
    assert get_healthy_member_roles_by_label(views[1], labels) == {"etcd-1": "leader", "etcd-1 (2)": "voter"}
    dead = build_member(1, "etcd-1", Health(serving=False))
    assert get_healthy_member_roles_by_label(build_cluster_view(dead, new), labels) == {"etcd-1 (2)": "voter"}
    records = [
        build_machine_event(990.0, "start", 9),
        build_machine_event(1010.0, "start", 2, "etcd-1"),
        build_machine_event(1001.0, "start", 1),
    ]
    events = report.extract_timeline_events([*records, {"at": 1004.0, "kind": "stack"}], 1000.0, labels)
    assert [(event["at"], event.get("member")) for event in events] == [(1.0, None), (10.0, "etcd-1 (2)")]


def describe_changes(*views: ClusterView) -> list[str]:
    changes = list_membership_changes([*enumerate(views)], label_members_by_address(views))
    return [f"{change['at']}: {change['what']}" for change in changes]


def test_changes_tell_who_joined_was_promoted_took_over_and_left() -> None:
    unstarted = replace(build_member(2, health=Health(serving=False), is_learner=True), name="")
    following_second = replace(SERVING, leader=2)
    first, second = (build_member(number, health=following_second) for number in (1, 2))
    assert describe_changes(
        build_cluster_view(),
        ONE_MEMBER_CLUSTER,
        build_cluster_view(build_member(1), unstarted),
        build_cluster_view(build_member(1), build_member(2, is_learner=True)),
        TWO_MEMBER_CLUSTER,
        build_cluster_view(first, second),
        build_cluster_view(second),
    ) == [
        "1: etcd-1 started the cluster",
        "2: etcd-2 joined as a learner",
        "4: etcd-2 was promoted to a voter",
        "5: etcd-2 took over the leadership from etcd-1",
        "6: etcd-1 left the cluster",
    ]


def test_member_that_is_down_or_missing_from_an_outdated_view_has_not_left() -> None:
    dead = build_cluster_view(*(build_member(number, health=Health(serving=False)) for number in (1, 2)))
    assert describe_changes(
        ONE_MEMBER_CLUSTER, TWO_MEMBER_CLUSTER, ONE_MEMBER_CLUSTER, TWO_MEMBER_CLUSTER, dead
    ) == ["0: etcd-1 started the cluster", "1: etcd-2 joined and became a voter"]


# ---- the page ----


def test_page_lists_the_changes_by_step_and_folds_the_resources_away_unless_one_has_failed() -> None:
    succeeded = [event for event in EVENTS if event.get("status") != "FAILED"]
    visible, _, folded = page.render_page(RESULT | {"events": succeeded}).partition("<details>")
    changes = visible.partition("What etcd did")[2]
    assert re.findall(r">([^<>]+)</t[dh]></tr>", changes) == [
        "create the stack with 1",
        "etcd-1 started the cluster",
        "grow 1 → 2",
        "etcd-2 joined as a learner",
        "delete the stack",
    ]
    assert "Custom::EtcdMember" in folded
    assert "<details open>" in page.render_page(RESULT)


def find_elements_with_tooltip(svg: str, css_class: str) -> list[ET.Element]:
    """Return the SVG elements of this CSS class that have a tooltip."""
    root = ET.fromstring(svg)  # noqa: S314 - our own
    return [
        element
        for element in root.iter()
        if element.get("class") == css_class and element.find(f"{SVG_NAMESPACE}title") is not None
    ]


def test_readme_diagram_shows_only_resizes_and_a_matching_legend(tmp_path: Path) -> None:
    (tmp_path / "result.json").write_text(json.dumps(RESULT))
    page.main([str(tmp_path / "result.json"), str(tmp_path / "demo.svg")])
    picture = (tmp_path / "demo.svg").read_text()
    texts = set(re.findall(r">([^<>]+)</text>", picture))
    assert {
        "1 → 2 members",
        "boots",
        "learner",
        "voter",
        "leader",
        "in the playground, not on AWS: 900 writes with retries, 0 failed",
    } <= texts
    assert not {"0 → 1 members", "events", "stops", "refused"} & texts
    assert len(find_elements_with_tooltip(picture, "booting")) == 1
    assert len(find_elements_with_tooltip(picture, "learner")) == 1


def test_learner_of_a_few_milliseconds_is_visible() -> None:
    bars = [{**bar, "begin": 14.49} if bar["role"] == "learner" else bar for bar in RESULT["members"]]
    (learner,) = find_elements_with_tooltip(page.render_timeline(RESULT | {"members": bars}), "learner")
    assert float(learner.attrib["width"]) == page.MIN_LEARNER_WIDTH


def test_the_timeline_of_the_page_has_all_members_and_events() -> None:
    picture = page.render_timeline(RESULT, brief=False)
    counts = {"booting": 2, "learner": 1, "voter": 2, "leader": 3, "halt": 1, "answer": 1, "refusal": 1}
    assert {kind: len(find_elements_with_tooltip(picture, kind)) for kind in counts} == counts
    assert REFUSAL_MESSAGE in str(
        find_elements_with_tooltip(picture, "refusal")[0].findtext(f"{SVG_NAMESPACE}title")
    )
    empty = RESULT | {"steps": [], "events": [], "members": [], "latency": []}
    assert ET.fromstring(page.render_timeline(empty)).tag == f"{SVG_NAMESPACE}svg"  # noqa: S314 - our own


def test_time_axis_has_a_few_round_ticks() -> None:
    assert [*page.compute_axis_ticks(0.5, 41.5)] == [5, 10, 15, 20, 25, 30, 35, 40]
    assert len(page.compute_axis_ticks(0, 3000)) <= page.MAX_AXIS_INTERVALS + 1


def test_page_is_self_contained_and_escapes_messages() -> None:
    html = page.render_page(RESULT | {"problems": ["<script>alert(1)</script>"]})
    assert "<script" not in html
    assert REFUSAL_MESSAGE not in html
    assert re.findall(r"(?:src|href|url\()", html) == []
