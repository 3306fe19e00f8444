"""Check that the page of parameters agrees with the template, and that the template says when a change applies."""

from __future__ import annotations

import yaml

from etcd_resize.cloudformation.request import parse_stored_settings
from etcd_resize_cli.templates import TemplateLoader
from scripts.pages import parameters
from tests.support.fakes.events import SETTINGS

TEMPLATE = yaml.load(parameters.TEMPLATE_FILE.read_text(encoding="utf-8"), TemplateLoader)  # noqa: S506 - a safe one


def test_the_page_is_up_to_date() -> None:
    written = parameters.PAGE_FILE.read_text(encoding="utf-8")
    assert written == parameters.render_page(TEMPLATE), "run make parameters"
    assert written.count("\n| ") > 50


def test_groups_begin_with_the_common_settings_and_end_with_what_the_stack_sets() -> None:
    first, *_, last = TEMPLATE["Metadata"]["AWS::CloudFormation::Interface"]["ParameterGroups"]
    assert first["Parameters"][0] == "ClusterSize"
    assert len(first["Parameters"]) <= 6
    assert last["Parameters"][-1] == "AutomaticReplacement"


def test_each_note_belongs_to_a_group() -> None:
    page = parameters.render_page(TEMPLATE)
    assert [title for title, note in parameters.GROUP_NOTES.items() if note not in page] == []


def test_immutable_instance_settings_are_documented_as_applying_to_new_members() -> None:
    settings = dict(parse_stored_settings(SETTINGS).launch_settings)
    descriptions = {
        name: parameter["Description"]
        for name, parameter in TEMPLATE["Parameters"].items()
        if name in settings
    }
    assert len(descriptions) > 10
    assert [name for name, text in descriptions.items() if not text.endswith("Applies to new members.")] == []
