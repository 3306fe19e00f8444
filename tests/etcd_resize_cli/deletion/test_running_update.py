"""Test ``etcd-resize delete`` while an update runs, and after AWS has refused the deletion."""

from __future__ import annotations

import json
import shlex
from typing import Any

import pytest

from tests.support.account.deletable_cluster import DeletableCluster
from tests.support.account.services import Document, build_error
from tests.support.account.services.ec2 import InstanceRecord
from tests.support.account.terminal import CommandFailedError

FORCE = "--without-snapshot"
NO_QUORUM = "the cluster has no quorum"
CANCEL_COMMAND = "aws cloudformation cancel-update-stack --stack-name etcd"
UNCANCELLABLE_STATUSES = (
    "UPDATE_COMPLETE_CLEANUP_IN_PROGRESS",
    "UPDATE_ROLLBACK_IN_PROGRESS",
    "UPDATE_ROLLBACK_COMPLETE_CLEANUP_IN_PROGRESS",
    "IMPORT_IN_PROGRESS",
    "IMPORT_ROLLBACK_IN_PROGRESS",
)


def read_refusal(cluster: DeletableCluster, *options: str) -> str:
    with pytest.raises(CommandFailedError):
        cluster.run_delete(*options)
    return cluster.terminal.stderr


def list_protections(cluster: DeletableCluster) -> list[tuple[bool, bool]]:
    return [(instance.is_protected, instance.has_stop_protection) for instance in cluster.instances.values()]


@pytest.mark.parametrize("options", [(), (FORCE,), (FORCE, "--yes")])
@pytest.mark.parametrize("status", ["UPDATE_IN_PROGRESS", *UNCANCELLABLE_STATUSES])
def test_deletion_is_refused_before_any_question_or_change(status: str, options: tuple[str, ...]) -> None:
    cluster = DeletableCluster(status=status, trial_error=NO_QUORUM if options else "")

    message = read_refusal(cluster, *options)

    assert f"{status}. Wait until" in message
    assert "etcd-resize status" in message
    assert (CANCEL_COMMAND in message) == (status not in UNCANCELLABLE_STATUSES)
    assert not cluster.terminal.stdout
    assert all(operation.startswith(("describe_", "get_", "list_")) for operation, _ in cluster.account.calls)


def test_deletion_succeeds_after_the_printed_cancellation() -> None:
    cluster = DeletableCluster(status="UPDATE_IN_PROGRESS", trial_error=NO_QUORUM)
    _, service, operation, _, name = shlex.split(read_refusal(cluster, FORCE).splitlines()[-1])

    getattr(cluster.account.connect().client(service), operation.replace("-", "_"))(StackName=name)
    cluster.status = cluster.stack.status
    cluster.run_delete(FORCE)

    assert cluster.status == "DELETE_COMPLETE"


def test_update_of_a_parent_is_not_offered_for_cancellation() -> None:
    cluster = DeletableCluster(status="UPDATE_IN_PROGRESS")
    cluster.stack.details["RootId"] = cluster.account.cloudformation.add_stack("platform").id
    assert "cancel-update-stack" not in read_refusal(cluster)


def test_update_that_begins_at_the_last_moment_leaves_the_voters_protected() -> None:
    cluster = DeletableCluster(trial_error=NO_QUORUM)

    def begin_update_first(request: Document) -> None:
        assert list_protections(cluster) == [(False, False)]
        cluster.stack.set_status("UPDATE_IN_PROGRESS")
        cluster.account.cloudformation.delete_stack(request)

    cluster.account.responses["delete_stack"] = begin_update_first

    assert "UPDATE_IN_PROGRESS. Wait until" in read_refusal(cluster, FORCE)
    assert list_protections(cluster) == [(True, True)]


@pytest.mark.parametrize("code", ["AccessDenied", "ValidationError", "Throttling"])
def test_refused_deletion_restores_exactly_the_earlier_protection(code: str) -> None:
    instances = {
        "i-1": InstanceRecord(),
        "i-2": InstanceRecord("10.0.0.2", "etcd-2", has_stop_protection=False),
        "i-3": InstanceRecord("10.0.0.3", "etcd-3", is_protected=False, has_stop_protection=False),
    }
    cluster = DeletableCluster(trial_error=NO_QUORUM, instances=instances)
    cluster.account.responses["delete_stack"] = build_error(code)

    read_refusal(cluster, FORCE)

    assert list_protections(cluster) == [(True, True), (True, False), (False, False)]
    notes: list[dict[str, Any]] = [
        json.loads(request["Body"]) for request in cluster.account.list_requests("put_object")
    ]
    assert [note.get("stack_id", "") for note in notes] == [cluster.stack.id, ""]


def test_protection_that_was_lifted_only_in_part_is_restored() -> None:
    cluster = DeletableCluster(trial_error=NO_QUORUM)

    def deny_termination_attribute(request: Document) -> None:
        if "DisableApiTermination" in request:
            raise build_error("UnauthorizedOperation")
        cluster.account.ec2.modify_instance_attribute(request)

    cluster.account.responses["modify_instance_attribute"] = deny_termination_attribute

    read_refusal(cluster, FORCE)

    assert list_protections(cluster) == [(True, True)]
    assert not cluster.deletion_modes
