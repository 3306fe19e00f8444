"""Test how `--dry-run` summarizes a change set."""

from __future__ import annotations

import re

import pytest

from etcd_resize_cli import release_files
from etcd_resize_cli.deployment.messages.change_set_summary import (
    LAYER_TYPE,
    estimate_cost,
    summarize_changes,
)
from etcd_resize_cli.stack_parameters import StackParameters

CURRENT_PARAMETERS = StackParameters(
    {
        "ClusterSize": "3",
        "ClusterName": "orders",
        "SubnetIds": "subnet-a,subnet-b",
        "Members": "blue",
        "Replace1": "blue",
        "Replace2": "green",
        "Replace3": "blue",
        "VolumeSize": "20",
        "TlsAuthorities": "1",
        "AutomaticReplacement": "3-2",
    }
)


def build_resource_change(
    logical_id: str, action: str = "Modify", resource_type: str = "AWS::CloudFormation::Stack"
) -> dict[str, str]:
    return {"LogicalResourceId": logical_id, "Action": action, "ResourceType": resource_type}


MEMBER_CHANGES = [build_resource_change(f"Member{number}") for number in (1, 2, 3)]


@pytest.mark.parametrize(
    ("parameters", "changes", "lines"),
    [
        (
            {"ClusterSize": "5"},
            [build_resource_change("Member5", "Add"), build_resource_change("Member4", "Add")],
            ["joining: orders-4, orders-5", "ClusterSize: 3 → 5"],
        ),
        (
            {"ClusterSize": "2"},
            [build_resource_change("Member3", "Remove")],
            ["leaving: orders-3", "ClusterSize: 3 → 2"],
        ),
        ({"AddedLater": "on"}, [], ["no member joins, leaves or is replaced", "AddedLater: none → on"]),
        (
            {},
            [
                build_resource_change("PackagesArm640123456789", "Remove", LAYER_TYPE),
                build_resource_change("PackagesArm64abcdef0123", "Add", LAYER_TYPE),
                build_resource_change("CertificatesArm64abcdef0123", "Add", LAYER_TYPE),
            ],
            [
                "no member joins, leaves or is replaced",
                f"created: CertificatesArm64abcdef0123 ({LAYER_TYPE})",
            ],
        ),
        ({"Replace2": "blue"}, [], ["replaced: orders-2", "Replace2: green → blue"]),
        (
            {"AutomaticReplacement": "4-1,3"},
            [],
            ["replaced: orders-1, orders-3", "AutomaticReplacement: 3-2 → 4-1,3"],
        ),
        (
            {"AutomaticReplacement": ""},
            [],
            ["no member joins, leaves or is replaced", "AutomaticReplacement: 3-2 → empty"],
        ),
        ({"Members": "green"}, [], ["replaced: orders-1, orders-2, orders-3", "Members: blue → green"]),
        (
            {"Members": "green", "Replace1": "green"},
            [],
            ["replaced: orders-1, orders-2, orders-3", "Members: blue → green", "Replace1: blue → green"],
        ),
        (
            {"SubnetIds": "subnet-a,subnet-c"},
            [],
            ["replaced: orders-2", "SubnetIds: subnet-a,subnet-b → subnet-a,subnet-c"],
        ),
        (
            {"ImageId": "/etcd/image"},
            [],
            ["no member joins, leaves or is replaced", "ImageId: none → /etcd/image, for new members only"],
        ),
        (
            {},
            [
                build_resource_change("Alarm", "Add", "AWS::CloudWatch::Alarm"),
                {
                    **build_resource_change("Inside", resource_type="AWS::Lambda::Function"),
                    "Replacement": "True",
                },
                {
                    **build_resource_change("Provider", resource_type="AWS::Lambda::Function"),
                    "Replacement": "False",
                },
            ],
            [
                "no member joins, leaves or is replaced",
                "created: Alarm (AWS::CloudWatch::Alarm)",
                "replaced: Inside (AWS::Lambda::Function)",
            ],
        ),
    ],
)
def test_update_summary_lists_affected_members_parameters_and_resources(
    parameters: dict[str, str], changes: list[dict[str, str]], lines: list[str]
) -> None:
    unchanged = [member for member in MEMBER_CHANGES if member["LogicalResourceId"] not in str(changes)]
    assert [
        *summarize_changes(CURRENT_PARAMETERS, CURRENT_PARAMETERS | parameters, [*unchanged, *changes])
    ] == lines


@pytest.mark.parametrize(("authorities", "restarts"), [("1,2", 1), ("1", 0), (" 1 ", 0)])
def test_summary_announces_restarts_if_trusted_cas_change(authorities: str, restarts: int) -> None:
    lines = summarize_changes(
        CURRENT_PARAMETERS, CURRENT_PARAMETERS | {"TlsAuthorities": authorities}, MEMBER_CHANGES
    )
    assert sum(line.startswith("restarted, ") for line in lines) == restarts


def test_the_summary_of_a_new_stack_has_only_its_members() -> None:
    changes = [build_resource_change("Member1", "Add"), build_resource_change("Provider", "Add")]
    assert [*summarize_changes(StackParameters(), CURRENT_PARAMETERS, changes)] == ["joining: orders-1"]


def estimate_change(**changes: str) -> tuple[str, list[float]]:
    """Return the preview's line about the price of a change, and the amounts in that line."""
    templates = release_files.load_template(), release_files.load_template("watch.yaml")
    line = estimate_cost(CURRENT_PARAMETERS, CURRENT_PARAMETERS | changes, *templates).text
    return line, [*map(float, re.findall(r"\$([0-9.]+)", line))]


def test_price_includes_public_addresses_and_says_that_it_omits_the_copies() -> None:
    line, (before, after) = estimate_change(PublicAddresses="on")
    assert after - before == pytest.approx(3 * 3.65, abs=1)
    assert "not included" not in line
    assert "copies in SnapshotCopyBucket are not included" in estimate_change(SnapshotCopyBucket="copies")[0]


def test_price_of_a_cron_schedule_can_be_completed_to_that_of_the_same_rate() -> None:
    line, (before, after, each) = estimate_change(SnapshotRate="cron(0/5 * * * ? *)")
    assert "snapshots are not included" in line
    assert before == after

    # The line rounds its totals to whole dollars, so compare the exact ones.
    templates = release_files.load_template(), release_files.load_template("watch.yaml")
    with_cron, with_rate = (
        estimate_cost({}, CURRENT_PARAMETERS | {"SnapshotRate": schedule}, *templates).dollars
        for schedule in ("cron(0/5 * * * ? *)", "rate(5 minutes)")
    )
    assert with_cron
    assert with_cron + 288 * each == pytest.approx(with_rate, abs=3)


def test_price_is_for_a_database_that_fits_the_quota() -> None:
    default_line, (default_price, _) = estimate_change()
    line, (before, after) = estimate_change(QuotaBackendBytes=str(256 * 1024**2))
    assert ("database of 1 GB" in default_line, "database of 256 MiB" in line) == (True, True)
    assert before == after == pytest.approx(default_price - 0.75 * 22, abs=1)


def test_preview_hides_a_value_that_can_hold_a_secret() -> None:
    before = CURRENT_PARAMETERS | {"BaseUserData": ""}

    lines = summarize_changes(before, before | {"BaseUserData": "c2VjcmV0"}, [])

    assert "BaseUserData: empty → (value hidden)" in lines
