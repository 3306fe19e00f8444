"""Test that the resources of each release count as the project's, and all others as the user's."""

from __future__ import annotations

from functools import cache
from typing import Any

import pytest

from etcd_resize_cli import release_files
from etcd_resize_cli.cloud.cloudformation import added_resources
from etcd_resize_cli.cloud.cloudformation.added_resources import (
    NESTED_TEMPLATE_PATTERNS,
    RETIRED_RESOURCES,
    is_declared,
)
from etcd_resize_cli.cloud.cloudformation.events import STACK_RESOURCE_TYPE
from etcd_resize_cli.cloud.cloudformation.stack_kinds import StackKind, classify_template
from etcd_resize_cli.cloud.cloudformation.stacks import parse_template_body
from scripts.history import list_releases, read_release_files
from scripts.release import read_version
from tests.support.account import stack_kinds
from tests.support.checkout.sam_transform import transform_templates

TEMPLATE_NAMES = ("template.yaml", *NESTED_TEMPLATE_PATTERNS, "role.yaml", "prefix-role.yaml")


@cache
def read_released_templates() -> list[tuple[str, str, dict[str, Any]]]:
    """Return the release, the name and the content of each template of each release that can be updated."""
    return [
        (release, name, parse_template_body(text))
        for release in list_releases(since=stack_kinds.PREVIOUS_RELEASE)
        for name, text in read_release_files(release).items()
        if name in TEMPLATE_NAMES
    ]


def test_each_release_is_recognized_with_its_resources_and_its_nested_stacks() -> None:
    for release, name, template in read_released_templates():
        assert (classify_template(template) == StackKind.PROJECT) == (name == "template.yaml"), release

        for logical_id, resource in template["Resources"].items():
            is_retired = name == "template.yaml" and logical_id in RETIRED_RESOURCES
            assert is_retired or is_declared(logical_id, name), (release, name, logical_id)
            if resource["Type"] == STACK_RESOURCE_TYPE:
                assert NESTED_TEMPLATE_PATTERNS[resource["Properties"]["TemplateURL"]].fullmatch(logical_id)


@pytest.mark.integration
@pytest.mark.ci
def test_retired_resources_are_exactly_those_that_sam_generates_only_for_earlier_releases() -> None:
    current = [(read_version(), name, dict(release_files.load_template(name))) for name in TEMPLATE_NAMES]
    templates = [entry for entry in (*read_released_templates(), *current) if "role" not in entry[1]]
    processed_templates = transform_templates([template for _, _, template in templates])

    retired = set()
    for (release, name, _), processed in zip(templates, processed_templates, strict=True):
        assert (classify_template(processed) == StackKind.PROJECT) == (name == "template.yaml"), release
        retired |= {(name, key) for key in processed["Resources"] if not is_declared(key, name)}

    assert retired == {("template.yaml", logical_id) for logical_id in RETIRED_RESOURCES}, (
        "list the resources that the templates no longer have in RETIRED_RESOURCES"
    )


@pytest.mark.parametrize(
    "logical_id", ["Orders", "ProviderAlarm", "ProviderNightly", "SnapshotsCopy", "Member8", "Dashboard"]
)
def test_resource_with_a_similar_name_belongs_to_the_user(logical_id: str) -> None:
    assert not is_declared(logical_id, "template.yaml")


@pytest.mark.parametrize(
    ("release", "is_refused"), [(stack_kinds.PREVIOUS_RELEASE, False), (read_version(), True)]
)
def test_resource_with_a_retired_name_belongs_to_the_user_after_the_update(
    monkeypatch: pytest.MonkeyPatch, release: str, *, is_refused: bool
) -> None:
    monkeypatch.setattr(added_resources, "RETIRED_RESOURCES", {"HealthLog"})
    cluster = stack_kinds.create_project_stack()
    cluster.stack.template = stack_kinds.build_template_of_release(release)
    stack_kinds.add_resource(cluster.stack, "HealthLog", "AWS::Logs::LogGroup")

    terminal = cluster.account.run("etcd-resize deploy --yes")

    assert terminal.exit_status == int(is_refused), terminal.output
    assert ("HealthLog" in terminal.output) == is_refused


def test_resource_of_a_later_release_is_not_removed() -> None:
    cluster = stack_kinds.create_edited_stack()
    cluster.stack.template = stack_kinds.build_template_of_release("99.0.0")

    error = cluster.account.run("etcd-resize deploy --yes").error

    assert "would remove resources" in error
    assert not cluster.account.list_requests("create_change_set")
