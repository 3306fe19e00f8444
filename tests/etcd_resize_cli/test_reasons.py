"""`etcd-resize why` shows only the last failure, with the error messages of the functions."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any

from etcd_resize_cli.cloud.reasons import CANCELLED, Failure, is_over, last_failure
from etcd_resize_cli.deployment.explaining import text
from scripts.why import lines

ROOT, CHILD = "arn:root", "arn:child"
STACK = "AWS::CloudFormation::Stack"
SENTENCE = "etcd-2 could not install etcd: no such package"
RETURNED = (
    f"Received response status [FAILED] from custom resource. Message returned: {SENTENCE} (RequestId: 1-2)"
)


class Cloud:
    """A fake CloudFormation. Its events, the oldest first, have a minute, an ID, a type, a status and a reason."""

    def __init__(self, **stacks: list[tuple[int, str, str, str, str]]) -> None:
        self._events = {
            f"arn:{name}": [event(f"arn:{name}", *one) for one in reversed(history)]
            for name, history in stacks.items()
        }

    def get_paginator(self, _: str) -> Cloud:
        return self

    def paginate(self, *, StackName: str) -> Iterator[dict[str, Any]]:  # noqa: N803 - as boto3 has it
        for stack_event in self._events[StackName]:
            yield {"StackEvents": [stack_event]}

    def describe_events(self, **_: object) -> dict[str, Any]:
        return {"OperationEvents": []}


def event(
    stack: str, minute: int, physical_id: str, kind: str, status: str, reason: str = ""
) -> dict[str, Any]:
    return {
        "StackId": stack,
        "StackName": stack.removeprefix("arn:"),
        "PhysicalResourceId": physical_id,
        "LogicalResourceId": physical_id.removeprefix("arn:"),
        "ResourceType": kind,
        "ResourceStatus": status,
        "ResourceStatusReason": reason,
        "Timestamp": datetime(2026, 12, 20, 12, tzinfo=UTC) + timedelta(minutes=minute),
    }


def reasons(cloud: Cloud) -> list[str]:
    return [failure.message for failure in last_failure(cloud, ROOT)]


FIRST = [
    (0, ROOT, STACK, "CREATE_IN_PROGRESS", ""),
    (1, "Cluster", "Custom::EtcdCluster", "CREATE_FAILED", "an older failure"),
    (2, ROOT, STACK, "ROLLBACK_COMPLETE", ""),
]
SECOND = [
    (10, ROOT, STACK, "UPDATE_IN_PROGRESS", "User Initiated"),
    (11, CHILD, STACK, "CREATE_IN_PROGRESS", ""),
    (12, CHILD, STACK, "CREATE_FAILED", f"Embedded stack {CHILD} was not successfully created: …"),
    (13, "Watch", STACK, "UPDATE_FAILED", "Resource update cancelled"),
    (14, ROOT, STACK, "UPDATE_ROLLBACK_IN_PROGRESS", "The following resource(s) failed to create: [child]."),
    (15, ROOT, STACK, "UPDATE_ROLLBACK_COMPLETE", ""),
]
INNER = [
    (11, CHILD, STACK, "CREATE_IN_PROGRESS", ""),
    (12, "Member", "Custom::EtcdMember", "CREATE_FAILED", RETURNED),
    (14, CHILD, STACK, "DELETE_IN_PROGRESS", ""),
]
GOOD = [(20, ROOT, STACK, "UPDATE_IN_PROGRESS", ""), (21, ROOT, STACK, "UPDATE_COMPLETE", "")]


def test_only_the_last_failure_is_told_also_after_a_success() -> None:
    assert reasons(Cloud(root=[*FIRST, *SECOND], child=INNER)) == [SENTENCE]
    assert reasons(Cloud(root=[*FIRST, *SECOND, *GOOD], child=INNER)) == [SENTENCE]
    assert reasons(Cloud(root=GOOD)) == []


def test_a_cancelled_update_is_not_explained_with_an_older_failure() -> None:
    cancelled = [(20, ROOT, STACK, "UPDATE_IN_PROGRESS", "User Initiated")]
    cancelled += [(21, "Cluster", "Custom::EtcdCluster", "UPDATE_FAILED", "Resource update cancelled")]
    cancelled += [(22, ROOT, STACK, "UPDATE_ROLLBACK_IN_PROGRESS", "")]
    assert reasons(Cloud(root=[*FIRST, *cancelled])) == [CANCELLED]


def test_a_failure_is_over_when_a_later_change_has_succeeded() -> None:
    for history, over in (([*SECOND, *GOOD], True), (SECOND, False), (GOOD, False)):
        cloud = Cloud(root=history, child=INNER)
        assert is_over(cloud, ROOT, last_failure(cloud, ROOT)) == over


def test_the_page_of_error_messages_says_what_to_do() -> None:
    page = "| error message | what to do |\n|---|---|\n| `… could not install etcd: …` | Use [another](x.md) image. |\n"
    failed = last_failure(Cloud(root=SECOND, child=INNER), ROOT)
    assert text(failed, page).splitlines()[1:] == [SENTENCE, "What to do: Use another (docs/x.md) image."]


def test_programs_get_a_line_for_each_error_message_as_from_releases_0_2_and_0_3() -> None:
    at = datetime(2026, 1, 2, 3, 4, 5, 600000, UTC)
    failed = [Failure(at, "etcd", "Settings", "one\nreason"), Failure(at, "etcd", "Cluster", "another")]
    assert lines(failed).splitlines(keepends=True) == [
        "2026-01-02T03:04:05.600000+00:00\tetcd\tSettings\tone reason\n",
        "2026-01-02T03:04:05.600000+00:00\tetcd\tCluster\tanother\n",
    ]
    assert lines([]) == "", "also if nothing has failed"
