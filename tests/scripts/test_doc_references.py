"""Check that the references of the commands, the stack outputs and the metrics agree with the code."""

from __future__ import annotations

import inspect
import re
from dataclasses import fields
from typing import Any

import pytest

from etcd_resize.maintenance.report import metrics
from etcd_resize.model.client_registry import IssuedCertificate
from etcd_resize.model.report import HEALTHY, HealthReport, MemberFigures, ReportedMember
from etcd_resize_cli.__main__ import build_parser
from etcd_resize_cli.diagnosis.cluster_list import ClusterRow
from etcd_resize_cli.diagnosis.json_status import build_status_document
from etcd_resize_cli.diagnosis.situation import Situation
from etcd_resize_cli.manual import extract_section, load_manual
from scripts.pages import commands, outputs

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


def test_each_field_of_the_health_report_is_described() -> None:
    document = build_status_document(
        "etcd", Situation(HealthReport(state=HEALTHY, members=(ReportedMember(),)))
    )
    assert {*document, *document["members"][0]} - list_documented_names("status") == set()


@pytest.mark.parametrize(
    ("anchor", "record"),
    [("status", MemberFigures), ("list", ClusterRow), ("client-list", IssuedCertificate)],
)
def test_each_field_of_a_printed_record_is_described(anchor: str, record: Any) -> None:
    assert {field.name for field in fields(record)} - list_documented_names(anchor) == set()


def test_each_cloudwatch_metric_is_described() -> None:
    published = re.findall(r'Metric\(\s*"(\w+)"', inspect.getsource(metrics))
    page = load_manual().pages["docs/guides/monitoring.md"]
    first_cells = re.findall(r"(?m)^\| (`.+?) \|", extract_section(page, "cloudwatch-metrics"))
    assert published
    assert {*re.findall(r"\w+", " ".join(first_cells))} == {*published}
