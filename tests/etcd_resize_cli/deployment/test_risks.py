"""Test which changes of a stack's parameters are announced."""

from __future__ import annotations

import pytest

from etcd_resize_cli.cloud.stacks import Stack
from etcd_resize_cli.deployment.risks import describe_risks


@pytest.mark.parametrize(
    ("size", "requested", "risk"),
    [
        ("3", {"ClusterSize": "1"}, "no redundancy"),
        ("5", {"ClusterSize": "2"}, "no redundancy"),
        ("2", {"ClusterSize": "1"}, "no redundancy"),
        ("3", {"EtcdVersion": " v3.7.4#sha256=ab"}, "from etcd 3.6 to 3.7"),
        ("5", {"ClusterSize": "3"}, ""),
        ("1", {"ClusterSize": "2"}, ""),
        ("1", {"ClusterSize": "1", "VolumeSize": "40"}, ""),
        ("3", {"ClusterSize": "one"}, ""),
        ("3", {"EtcdVersion": "3.6.18"}, ""),
        ("3", {"EtcdVersion": "distribution"}, ""),
    ],
)
def test_only_lost_redundancy_and_a_new_minor_version_are_risks(
    size: str, requested: dict[str, str], risk: str
) -> None:
    stack = Stack("etcd", "", "", {"ClusterSize": size, "EtcdVersion": ""}, {"EtcdVersion": "3.6.17"})
    assert [risk in text for text in describe_risks(stack, requested)] == [True] * bool(risk)
