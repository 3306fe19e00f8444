"""Test that an update with the wrong template is either refused by CloudFormation or keeps the cluster."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest

from playground.host.tools import ROOT
from scripts.history import list_releases, read_release_files
from scripts.interface import files
from tests.support.checkout.templates import load_template

pytestmark = pytest.mark.system_python

NESTED_STACK_TYPE = "AWS::CloudFormation::Stack"


def collect_resource_types(template: Mapping[str, Any]) -> dict[str, str]:
    """Return the type of each unconditional resource of a template, keyed by logical ID."""
    return {
        name: resource["Type"]
        for name, resource in template["Resources"].items()
        if "Condition" not in resource
    }


EARLIER_RELEASES = list_releases(since="0.2.0")
EXAMPLES = {
    path.stem: collect_resource_types(load_template(path))
    for path in sorted((ROOT / "examples").glob("*.yaml"))
}
PROJECT = {
    name: collect_resource_types(load_template(ROOT / f"{name}.yaml")) for name in ("template", "network")
}
CHECKOUT_STACKS = EXAMPLES | PROJECT
STACKS = [*EARLIER_RELEASES, *CHECKOUT_STACKS]
TEMPLATE_PAIRS = [
    *((old, new) for old in STACKS for new in EXAMPLES if old != new),
    *((old, "template") for old in [*EXAMPLES, "network"]),
    *((old, "network") for old in STACKS if old != "network"),
]


def read_resource_types(stack: str) -> dict[str, str]:
    """Return the resource types of one of ``STACKS``."""
    if stack in CHECKOUT_STACKS:
        return CHECKOUT_STACKS[stack]
    return collect_resource_types(files.load_template(read_release_files(stack), "template.yaml"))


@pytest.mark.parametrize(("old", "new"), TEMPLATE_PAIRS)
def test_no_template_deletes_the_cluster_of_another_one(old: str, new: str) -> None:
    before, after = read_resource_types(old), read_resource_types(new)
    changed = [name for name in before.keys() & after.keys() if before[name] != after[name]]
    same_cluster = before.get("Etcd") == after.get("Etcd") == NESTED_STACK_TYPE
    assert changed or same_cluster, "CloudFormation refuses only to change the type of a resource"


@pytest.mark.parametrize("old", ["template", *EARLIER_RELEASES])
def test_trial_host_cannot_replace_a_cluster(old: str) -> None:
    host = collect_resource_types(load_template(ROOT / "examples/clients/trial-host.yaml"))
    before = read_resource_types(old)
    assert any(host[name] != before[name] for name in host.keys() & before.keys())


@pytest.mark.parametrize(
    "template", [ROOT / "template.yaml", *(ROOT / "examples").glob("*.yaml")], ids=lambda path: path.stem
)
def test_sam_delete_finds_no_file_that_another_stack_uses(template: Path) -> None:
    """``sam delete`` looks for files in the bucket of the first resource that names a bucket.

    The playground's tests of sam demonstrate this behaviour.
    """
    name, first = next(iter(load_template(template)["Resources"].items()))
    bucket = first["Properties"]["BodyS3Location"]["Bucket"]
    assert (name, first["Condition"], bucket) == ("Uploads", "Never", "amzn-s3-demo-none")
