"""Check that the references of the commands, the stack outputs and the metrics agree with the code."""

from __future__ import annotations

import ast
import inspect
import re
import shlex
from dataclasses import fields
from typing import Any

import pytest

from etcd_resize.maintenance.report import metrics
from etcd_resize.model.certificates.client_registry import IssuedCertificate
from etcd_resize.model.health.report import HEALTHY, HealthReport, MemberFigures, ReportedMember
from etcd_resize_cli.__main__ import build_parser
from etcd_resize_cli.diagnosis.output.cluster_list import ClusterRow
from etcd_resize_cli.diagnosis.output.json_status import build_status_document
from etcd_resize_cli.diagnosis.situation import Situation
from etcd_resize_cli.diagnosis.verdict import judge_cluster
from etcd_resize_cli.manual.topics import extract_section, load_manual
from playground.host.tools import ROOT
from scripts.pages import commands, outputs
from scripts.pages.command_examples import EXAMPLES

COMMANDS_PAGE = commands.PAGE_FILE.read_text(encoding="utf-8")


def list_documented_names(anchor: str) -> set[str]:
    return {*re.findall(r"`(\w+)[`.]", extract_section(COMMANDS_PAGE, anchor))}


def test_page_of_commands_is_up_to_date() -> None:
    assert commands.render_page() == COMMANDS_PAGE, "run make commands"


def test_page_of_outputs_is_up_to_date() -> None:
    assert outputs.render_page() == outputs.PAGE_FILE.read_text(encoding="utf-8"), "run make outputs"


def test_json_of_each_subcommand_is_described() -> None:
    for name, parser in commands.iter_subcommands(build_parser()):
        if "--json" in parser.format_usage():
            assert "With `--json`" in extract_section(COMMANDS_PAGE, name.replace(" ", "-")), name
            assert f"`{name} --json`" in extract_section(COMMANDS_PAGE, "json-output"), name


def test_each_subcommand_has_examples_that_its_parser_accepts() -> None:
    names = [name for name, _ in commands.iter_subcommands(build_parser())]
    groups = {name.split()[0] for name in names if " " in name}
    assert set(EXAMPLES) == set(names) - groups

    for name, examples in EXAMPLES.items():
        assert examples, name
        for example in examples.values():
            assert example in extract_section(COMMANDS_PAGE, name.replace(" ", "-"))

            # The shell handles a substitution around the command, and a redirection after it.
            (arguments,) = re.findall(r"etcd-resize ([^)>]+)", example)
            assert f"{arguments} ".startswith(f"{name} ")
            build_parser().parse_args(shlex.split(arguments))


def test_page_of_commands_begins_with_a_link_to_each_subcommand() -> None:
    names = [name for name, _ in commands.iter_subcommands(build_parser()) if " " not in name]
    assert re.findall(r"\[`([\w-]+)`\]", COMMANDS_PAGE.partition("\n## ")[0]) == names
    assert re.findall(r"(?m)^## (.+)", COMMANDS_PAGE)[: len(names)] == names


def test_each_field_of_the_health_report_is_described() -> None:
    document = build_status_document(
        "etcd", judge_cluster(Situation(HealthReport(state=HEALTHY, members=(ReportedMember(),))))
    )
    assert {*document, *document["members"][0]} - list_documented_names("health-report") == set()


@pytest.mark.parametrize(
    ("anchor", "record"),
    [
        ("health-report", MemberFigures),
        ("list-of-clusters", ClusterRow),
        ("list-of-certificates", IssuedCertificate),
    ],
)
def test_each_field_of_a_printed_record_is_described(anchor: str, record: Any) -> None:
    assert {field.name for field in fields(record)} - list_documented_names(anchor) == set()


def test_each_cloudwatch_metric_is_described() -> None:
    published = re.findall(r'Metric\(\s*"(\w+)"', inspect.getsource(metrics))
    page = load_manual().pages["docs/guides/monitoring.md"]
    first_cells = re.findall(r"(?m)^\| (`.+?) \|", extract_section(page, "cloudwatch-metrics"))
    assert published
    assert {*re.findall(r"\w+", " ".join(first_cells))} == {*published}


def test_each_step_of_a_resize_names_functions_that_exist() -> None:
    page = ROOT / "docs/contributing/design.md"
    section = extract_section(page.read_text(encoding="utf-8"), "a-resize-step-by-step")
    reference = re.compile(r"\[`([\w.]+)`\]\(([^)]+\.py)\)")
    steps = re.findall(r"(?m)^\| \d+\. .+", section)
    assert steps
    assert [step for step in steps if not reference.search(step)] == []
    for name, path in reference.findall(section):
        scope = ast.parse((page.parent / path).read_text(encoding="utf-8"))
        for part in name.split("."):
            scope = next((node for node in scope.body if getattr(node, "name", "") == part), None)
            assert scope, f"{path} has no {name}"


@pytest.mark.parametrize(
    "module",
    [
        "etcd_resize_cli/diagnosis/checks/__init__.py",
        "functions/etcd_resize/model/etcd_options.py",
        "functions/etcd_resize/model/formats/operation.py",
    ],
)
def test_recipe_for_contributors_names_files_and_code_that_exist(module: str) -> None:
    assert f"]({module})" in (ROOT / "CONTRIBUTING.md").read_text(encoding="utf-8")

    recipe = ast.get_docstring(ast.parse((ROOT / module).read_text(encoding="utf-8")))
    folders = ("etcd_resize_cli", "functions", "playground", "tests")
    paths = [path for folder in folders for path in (ROOT / folder).rglob("*.py")]
    files = re.findall(r"``([\w/]+\.py)``", recipe)
    assert files
    assert [name for name in files if not any(path.match(name) for path in paths)] == []

    sources = "".join(path.read_text(encoding="utf-8") for path in (*paths, ROOT / "template.yaml"))
    words = set(re.findall(r"(?<![`\w])\w+", sources))
    assert set(re.findall(r"``(\w+)``", recipe)) - words == set()
