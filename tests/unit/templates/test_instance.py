"""Test that an update from the last release neither replaces nor restarts an instance.

CloudFormation would do that to all members at once, which loses the quorum, or all data. The resource ``Instance`` is
therefore frozen, including its volume and its network interface. A new attribute of ``Custom::EtcdMember`` is no way
around that: existing members lack it, so their update rolls back. Apply a new setting through EC2's API or the
generated UserData instead.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any

import pytest

from etcd_resize_cli.templates import TemplateEvaluator
from playground.host.tools import ROOT
from scripts.history import LATEST_RELEASE, read_release_files
from scripts.interface import files

PROPERTIES_UPDATED_IN_PLACE = {
    "AWS::EC2::Instance": {
        *(
            "CreditSpecification",
            "DisableApiTermination",
            "IamInstanceProfile",
            "MetadataOptions",
            "Monitoring",
        ),
        *("InstanceInitiatedShutdownBehavior", "PropagateTagsToVolumeOnCreation", "SourceDestCheck", "Tags"),
    },
    # An instance is replaced along with its network interface.
    "AWS::EC2::NetworkInterface": {"Description", "GroupSet", "SourceDestCheck", "Tags"},
}
"""The properties that CloudFormation changes without an interruption. All others are frozen."""


def read_released_template() -> str:
    return read_release_files(LATEST_RELEASE)["member.yaml"]


def extract_frozen_parts(text: str) -> dict[str, Any]:
    """Return the parts of member.yaml that must not change, and the values of their conditions."""
    template, parts = files.load_template({"member.yaml": text}, "member.yaml"), {}
    for name, resource in template["Resources"].items():
        if in_place := PROPERTIES_UPDATED_IN_PLACE.get(resource["Type"]):
            values = {**resource["Properties"], "Condition": resource.get("Condition")}
            parts |= {f"{name}.{key}": value for key, value in values.items() if key not in in_place}

    words = re.findall(r"\w+", json.dumps(parts))
    return parts | {
        name: tabulate_condition(template, name) for name in template["Conditions"] if name in words
    }


def tabulate_condition(template: Mapping[str, Any], name: str) -> list[bool]:
    """Return the value of a condition for each marker. Raise CommandError if it depends on another parameter."""
    choice = {"Fn::If": [name, True, False]}
    return [TemplateEvaluator(template, {"Colour": marker}).evaluate(choice) for marker in ("blue", "green")]


def find_unsafe_changes(text: str) -> set[str]:
    """Return the frozen parts that differ from the last release, and the attributes that its members lack."""
    released_text = read_released_template()
    old, new = extract_frozen_parts(released_text), extract_frozen_parts(text)
    old_attributes, new_attributes = (
        {*re.findall(r"\bMember\.\w+", source)} for source in (released_text, text)
    )
    return {name for name in {*old, *new} if old.get(name) != new.get(name)} | (
        new_attributes - old_attributes
    )


def test_update_from_the_last_release_leaves_the_instances_running() -> None:
    changes = find_unsafe_changes((ROOT / "member.yaml").read_text(encoding="utf-8"))
    assert not changes, "the instance is frozen: see the docstring of this module"


@pytest.mark.parametrize(
    ("before", "after", "expected"),
    [
        ("VolumeType: gp3", "VolumeType: gp3, Iops: 3000", {"Instance.BlockDeviceMappings"}),
        ("      MetadataOptions:", "      EbsOptimized: true\n      MetadataOptions:", {"Instance.EbsOptimized"}),
        (", !GetAtt UserData2.UserData", "", {"Instance.UserData"}),
        ("  Blue: ", "  Blue: !Equals [!Ref Colour, red]\n  Former: ", {"Blue"}),
        ("  Blue: ", "  Blue: !Not [!Equals [!Ref Colour, green]]\n  Former: ", set()),
        ("  GreenInterface:", "  OtherInterface:", {
            f"{name}Interface.{key}" for name in ("Green", "Other") for key in ("SubnetId", "Condition")}),
        ("HopLimit: 1", "HopLimit: !GetAtt Member.HopLimit", {"Member.HopLimit"}),
        ("HopLimit: 1", "HopLimit: 2", set()),
    ],
)  # fmt: skip
def test_only_unsafe_changes_are_reported(before: str, after: str, expected: set[str]) -> None:
    released_text = read_released_template()
    assert before in released_text
    assert find_unsafe_changes(released_text.replace(before, after)) == expected
