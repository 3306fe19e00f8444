"""Test the deletion of a stack whose log groups a company's policy protects for good."""

from __future__ import annotations

import re
from typing import Any

import pytest

from tests.support.account.deletable_cluster import (
    FAILURE_REASON,
    DeletableCluster,
)
from tests.support.account.services import build_error
from tests.support.account.services.stacks import STACK_TYPE, ResourceRecord
from tests.support.account.terminal import CommandFailedError

LOG_GROUP = "AWS::Logs::LogGroup"


def create_restricted_cluster(status: str, *, can_list_watch: bool = True, **facts: Any) -> DeletableCluster:
    """Create a stack whose deletion reaches the provider's log group only after it has given up that of ``Watch``."""
    cluster = DeletableCluster(status, **facts)
    watch = cluster.account.cloudformation.add_stack("etcd-Watch-ABCDEF")
    watch.resources["HealthLog"] = ResourceRecord(LOG_GROUP, "/health", delete=lambda: FAILURE_REASON)
    cluster.stack.resources = {
        "Watch": ResourceRecord(STACK_TYPE, watch.id, delete=watch.delete),
        "ProviderLog": ResourceRecord(LOG_GROUP, "/provider", delete=lambda: FAILURE_REASON),
    }

    def throttle_watch(operation: str, request: dict[str, Any]) -> None:
        if operation == "list_stack_resources" and request["StackName"] == watch.id and not can_list_watch:
            raise build_error("Throttling")

    cluster.account.before_call = throttle_watch
    return cluster


def read_failure(cluster: DeletableCluster) -> str:
    with pytest.raises(CommandFailedError, match=f"(?m)^{FAILURE_REASON}") as failure:
        cluster.run_delete()
    for request in cluster.account.list_requests("delete_stack"):
        assert request["DeletionMode"] == "STANDARD"
        assert "-Watch-" not in request["StackName"]
    return str(failure.value)


@pytest.mark.parametrize("status", ["UPDATE_COMPLETE", "ROLLBACK_FAILED", "DELETE_FAILED"])
def test_printed_command_finishes_a_blocked_deletion(status: str) -> None:
    cluster = create_restricted_cluster(status, instances={}, member_resources=("Member",))
    failure = read_failure(cluster)
    (option,) = re.findall(r"etcd-resize delete ?(.*)", failure)
    for text in (failure, cluster.read_prompt(option)):
        assert re.search(rf"would stay.*\n- {LOG_GROUP} /health\n.*may stay.*\n- {LOG_GROUP} /provider", text)
    cluster.run_delete(option)
    assert cluster.status == "DELETE_COMPLETE"
    assert re.findall(rf"The {LOG_GROUP} (\S+) stays", cluster.terminal.stdout) == ["/health", "/provider"]


@pytest.mark.parametrize(
    "facts",
    [
        {},
        {"instances": {}, "resources": ("Cluster", "Provider"), "undeletable": "Cluster"},
        {"instances": {}, "can_list_watch": False},
    ],
    ids=["an instance remains", "Cluster remains", "the resources are unknown"],
)
def test_forced_deletion_is_not_advised_while_a_cluster_may_remain(facts: dict[str, Any]) -> None:
    assert "--without-snapshot" not in read_failure(create_restricted_cluster("ROLLBACK_FAILED", **facts))
