"""Check that the generated pages agree with their sources. `make pages` generates them again."""

from __future__ import annotations

import re

import pytest
import yaml

from etcd_resize.cloudformation.stored_settings import parse_stored_settings
from etcd_resize_cli.diagnosis.remedies.aws_errors import Advice
from etcd_resize_cli.templates import TemplateLoader
from scripts.pages import errors, licences, parameters, patroni_steps
from tests.support.fakes.builders.events import SETTINGS

# Check that the page of parameters agrees with the template, and that it lists the members' parameters.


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


def test_each_launch_setting_but_the_image_is_listed_as_a_parameter_of_the_members() -> None:
    settings = dict(parse_stored_settings(SETTINGS).launch_settings).keys() & TEMPLATE["Parameters"].keys()
    assert len(settings) > 10
    assert settings - parameters.MEMBER_PARAMETERS == {"ImageId"}


# Test the generator of docs/reference/errors.md.


def test_page_is_up_to_date() -> None:
    assert errors.PAGE_FILE.read_text(encoding="utf-8") == errors.render_page(), "run make errors"


def test_row_lists_all_patterns_escapes_pipes_and_sets_the_command_in_bold() -> None:
    advice = Advice(("denied", "expired"), "Run `renew`, then `a | b`.", command="renew")
    assert errors.format_advice_row(advice) == r"| `denied`, `expired` | Run **`renew`**, then `a \| b`. |"


# Check that docs/reference/licences.md lists the shipped packages with their licences.


def test_the_page_is_up_to_date_with_what_ships() -> None:
    lock = licences.read_lock_files()
    written = licences.PAGE_FILE.read_text()
    assert written == licences.render_page(lock), "run make licences"
    assert len(re.findall(r"^\| [a-z0-9-]+ \| [0-9]", written, re.MULTILINE)) == len(re.findall("==", lock))


def test_installed_version_that_differs_from_lock_file_is_an_error() -> None:
    with pytest.raises(
        licences.UnknownLicenceError, match=r"^six 0\.1 is locked, [0-9.]+ is installed: run make tools$"
    ):
        licences.render_page("six==0.1 \\\n")


def test_unreviewed_licence_is_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(licences.SPDX_NAMES, "MIT")
    with pytest.raises(
        licences.UnknownLicenceError,
        match=r"^aws-lambda-powertools \S+ gives 'MIT' as its licence: read it, and add",
    ):
        licences.render_page(licences.read_lock_files())


# Test that the manual shows the steps for Patroni that the command prints.


def test_pages_are_up_to_date() -> None:
    for file, text in patroni_steps.render_pages().items():
        assert file.read_text(encoding="utf-8") == text, "run make patroni-steps"
