"""Describe a deployed stack for the tests of the commands that hand out credentials."""

from __future__ import annotations

from etcd_resize_cli.cloud.cloudformation.stacks import Stack

STACK = Stack(
    "etcd",
    "id",
    "CREATE_COMPLETE",
    {},
    {"ClientEndpoints": "https://a.internal:2379,https://b.internal:2379", "Domain": "internal"},
)
