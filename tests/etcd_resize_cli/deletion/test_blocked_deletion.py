"""Test the deletion of a stack whose log groups a company's policy protects for good."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any

import pytest
from botocore.exceptions import ClientError

from etcd_resize_cli.errors import CommandError
from tests.support.fakes.deletable_account import MEMBER_STACK_ID, STACK_ID, DeletableAccount

WATCH_STACK_ID = "arn:stack/etcd-Watch-ABCDEF/1"
LOG_GROUP = "AWS::Logs::LogGroup"


def summarize_resource(name: str, resource_type: str, physical_id: str, status: str) -> dict[str, str]:
    return {
        "LogicalResourceId": name,
        "ResourceType": resource_type,
        "PhysicalResourceId": physical_id,
        "ResourceStatus": status,
    }


@dataclass
class RestrictedAccount(DeletableAccount):
    """An account in which a deletion reaches the provider's log group only after it has given up that of ``Watch``."""

    forced_stacks: list[str] = field(default_factory=list)
    can_list_watch: bool = True

    def delete_stack(self, **request: Any) -> None:
        if request["StackName"] == MEMBER_STACK_ID:
            self.member_resources = ()
        # The fake watcher reports every deletion of a nested stack as complete.
        if request["DeletionMode"] != "STANDARD" or request["StackName"] == WATCH_STACK_ID:
            self.forced_stacks.append(request["StackName"])
        self.status = "DELETE_COMPLETE" if self.forced_stacks.count(STACK_ID) == 2 else "DELETE_FAILED"

    def list_stacks(self, **_: object) -> dict[str, Any]:
        failed = {WATCH_STACK_ID, *([MEMBER_STACK_ID] if self.member_resources else [])} - {
            *self.forced_stacks
        }
        created_at = datetime.fromtimestamp(0, UTC)
        return {"StackSummaries": [{"StackId": stack, "CreationTime": created_at} for stack in failed]}

    def list_stack_resources(self, **request: str) -> dict[str, Any]:
        summaries = super().list_stack_resources(**request)["StackResourceSummaries"]
        if request["StackName"] == WATCH_STACK_ID:
            if not self.can_list_watch:
                raise ClientError({"Error": {"Code": "Throttling"}}, "ListStackResources")
            summaries = [summarize_resource("HealthLog", LOG_GROUP, "/health", "DELETE_FAILED")]
        elif request["StackName"] == STACK_ID:
            status = "DELETE_FAILED" if STACK_ID in self.forced_stacks else "CREATE_COMPLETE"
            summaries += [
                summarize_resource("Watch", "AWS::CloudFormation::Stack", WATCH_STACK_ID, "DELETE_FAILED"),
                summarize_resource("ProviderLog", LOG_GROUP, "/provider", status),
            ]
        return {"StackResourceSummaries": summaries}


def read_failure(account: RestrictedAccount) -> str:
    with pytest.raises(CommandError, match=r"^the deletion has failed") as failure:
        account.run_delete()
    assert account.forced_stacks == []
    return str(failure.value)


@pytest.mark.parametrize("status", ["UPDATE_COMPLETE", "ROLLBACK_FAILED", "DELETE_FAILED"])
def test_printed_command_finishes_a_blocked_deletion(status: str, capsys: pytest.CaptureFixture[str]) -> None:
    account = RestrictedAccount(status, instances={}, member_resources=("Member",))
    failure = read_failure(account)
    (option,) = re.findall(r"etcd-resize delete ?(.*)", failure)
    for text in (failure, account.read_prompt(option)):
        assert re.search(rf"would stay.*\n- {LOG_GROUP} /health\n.*may stay.*\n- {LOG_GROUP} /provider", text)
    account.run_delete(option)
    assert account.status == "DELETE_COMPLETE"
    assert re.findall(rf"The {LOG_GROUP} (\S+) stays", capsys.readouterr().out) == ["/health", "/provider"]


@pytest.mark.parametrize(
    "facts",
    [{}, {"instances": {}, "resources": ("Cluster",)}, {"instances": {}, "can_list_watch": False}],
    ids=["an instance remains", "Cluster remains", "the resources are unknown"],
)
def test_forced_deletion_is_not_advised_while_a_cluster_may_remain(facts: dict[str, Any]) -> None:
    assert "--without-snapshot" not in read_failure(RestrictedAccount("ROLLBACK_FAILED", **facts))
