"""Test the planning of etcd upgrades."""

from __future__ import annotations

import pytest

from etcd_resize_cli.deployment import versions
from etcd_resize_cli.errors import CommandError


@pytest.mark.parametrize(
    ("current", "targets", "way"),
    [
        ("3.5.16", ["3.7.4"], ["3.5.37", "3.6.18", "3.7.4"]),
        ("3.6.17", ["v3.7.4"], ["3.7.4"]),
        ("3.6.17", ["3.6.17#sha256=aa", "3.7.4#sha256=bb"], ["3.7.4#sha256=bb"]),
        ("3.5.37", ["3.6.18#sha256=aa", "3.7.4#sha256=bb"], ["3.6.18#sha256=aa", "3.7.4#sha256=bb"]),
        ("3.7.4", ["3.7.4"], []),
    ],
)
def test_upgrade_includes_all_required_intermediate_versions(
    current: str, targets: list[str], way: list[str]
) -> None:
    assert [version.removeprefix("v") for version in versions.plan_upgrade_steps(current, targets)] == way


@pytest.mark.parametrize(
    ("current", "target", "reason"),
    [
        ("3.7.4", "3.6.17", "etcd 3.6.17 is older than the cluster's 3.7.4"),
        ("3.6.17", "3.7", "'3.7' must be a full version, like 3.7.5"),
        ("", "3.7.4", "the version of the cluster is not known"),
    ],
)
def test_impossible_upgrade_is_refused_with_reason(current: str, target: str, reason: str) -> None:
    with pytest.raises(CommandError, match=reason):
        versions.plan_upgrade_steps(current, [target])


def test_named_intermediate_release_replaces_an_older_built_in_one() -> None:
    named = ["3.6.99#sha256=ab", "3.7.99#sha256=cd"]
    assert versions.plan_upgrade_steps("3.5.99", named) == named
    assert versions.plan_upgrade_steps("3.6.5", ["3.6.99", "3.6.20"]) == ["3.6.20"]
