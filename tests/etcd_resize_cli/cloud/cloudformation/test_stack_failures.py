"""Test that `etcd-resize why` shows only the last failure, with the error messages of the functions."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any
from unittest.mock import Mock

import pytest
from botocore.exceptions import ClientError

from etcd_resize.model.plan import DIAGNOSIS_LOG_PREFIX
from etcd_resize_cli.cloud.cloudformation.stack_failures import (
    UPDATE_CANCELLED_MESSAGE,
    StackFailure,
    find_last_failures,
    has_operation_after_failures,
)
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.deployment.messages import failure_report
from etcd_resize_cli.deployment.messages.failure_report import explain_cancelled_update, format_failures
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services.stacks import STACK_TYPE

ROOT_STACK_ID, CHILD_STACK_ID = "arn:stack/root", "arn:stack/child"
ERROR_MESSAGE = "etcd-2 could not install etcd: no such package"
WRAPPED_ERROR_MESSAGE = (
    "Received response status [FAILED] from custom resource."
    f" Message returned: {ERROR_MESSAGE} (RequestId: 1-2)"
)


def serve_events(**stacks: list[tuple[int, str, str, str, str]]) -> Account:
    """Return an account whose stacks have these events.

    Each stack's events are given oldest first, as tuples of minute, physical ID, resource type, status and reason.
    """
    account = FakeAccount()
    account.cloudformation.events_per_page = 1
    for name, history in stacks.items():
        stack = account.cloudformation.add_stack(f"arn:stack/{name}")
        stack.events = [build_event(stack.id, *fields) for fields in history]
    return account.connect()


def build_event(
    stack: str, minute: int, physical_id: str, resource_type: str, status: str, reason: str = ""
) -> dict[str, Any]:
    return {
        "StackId": stack,
        "StackName": stack.removeprefix("arn:stack/"),
        "PhysicalResourceId": physical_id,
        "LogicalResourceId": physical_id.removeprefix("arn:stack/"),
        "ResourceType": resource_type,
        "ResourceStatus": status,
        "ResourceStatusReason": reason,
        "Timestamp": datetime(2026, 12, 20, 12, tzinfo=UTC) + timedelta(minutes=minute),
    }


def get_failure_messages(cloud: Account) -> list[str]:
    return [failure.message for failure in find_last_failures(cloud.client("cloudformation"), ROOT_STACK_ID)]


FAILED_CREATION_EVENTS = [
    (0, ROOT_STACK_ID, STACK_TYPE, "CREATE_IN_PROGRESS", ""),
    (1, "Cluster", "Custom::EtcdCluster", "CREATE_FAILED", "an older failure"),
    (2, ROOT_STACK_ID, STACK_TYPE, "ROLLBACK_COMPLETE", ""),
]
FAILED_UPDATE_EVENTS = [
    (10, ROOT_STACK_ID, STACK_TYPE, "UPDATE_IN_PROGRESS", "User Initiated"),
    (11, CHILD_STACK_ID, STACK_TYPE, "CREATE_IN_PROGRESS", ""),
    (
        12,
        CHILD_STACK_ID,
        STACK_TYPE,
        "CREATE_FAILED",
        f"Embedded stack {CHILD_STACK_ID} was not successfully created: …",
    ),
    (13, "Watch", STACK_TYPE, "UPDATE_FAILED", "Resource update cancelled"),
    (
        14,
        ROOT_STACK_ID,
        STACK_TYPE,
        "UPDATE_ROLLBACK_IN_PROGRESS",
        "The following resource(s) failed to create: [child].",
    ),
    (15, ROOT_STACK_ID, STACK_TYPE, "UPDATE_ROLLBACK_COMPLETE", ""),
]
CHILD_STACK_EVENTS = [
    (11, CHILD_STACK_ID, STACK_TYPE, "CREATE_IN_PROGRESS", ""),
    (12, "Member", "Custom::EtcdMember", "CREATE_FAILED", WRAPPED_ERROR_MESSAGE),
    (14, CHILD_STACK_ID, STACK_TYPE, "DELETE_IN_PROGRESS", ""),
]
SUCCESSFUL_UPDATE_EVENTS = [
    (20, ROOT_STACK_ID, STACK_TYPE, "UPDATE_IN_PROGRESS", ""),
    (21, ROOT_STACK_ID, STACK_TYPE, "UPDATE_COMPLETE", ""),
]


def test_only_the_last_failure_is_reported_even_after_a_success() -> None:
    assert get_failure_messages(
        serve_events(root=[*FAILED_CREATION_EVENTS, *FAILED_UPDATE_EVENTS], child=CHILD_STACK_EVENTS)
    ) == [ERROR_MESSAGE]
    assert get_failure_messages(
        serve_events(
            root=[*FAILED_CREATION_EVENTS, *FAILED_UPDATE_EVENTS, *SUCCESSFUL_UPDATE_EVENTS],
            child=CHILD_STACK_EVENTS,
        )
    ) == [ERROR_MESSAGE]
    assert get_failure_messages(serve_events(root=SUCCESSFUL_UPDATE_EVENTS)) == []


def test_a_cancelled_update_is_not_explained_with_an_older_failure() -> None:
    cancelled = [(20, ROOT_STACK_ID, STACK_TYPE, "UPDATE_IN_PROGRESS", "User Initiated")]
    cancelled += [(21, "Cluster", "Custom::EtcdCluster", "UPDATE_FAILED", "Resource update cancelled")]
    cancelled += [(22, ROOT_STACK_ID, STACK_TYPE, "UPDATE_ROLLBACK_IN_PROGRESS", "")]
    assert get_failure_messages(serve_events(root=[*FAILED_CREATION_EVENTS, *cancelled])) == [
        UPDATE_CANCELLED_MESSAGE
    ]


def test_cancelled_update_is_explained_with_its_last_diagnosis_if_the_log_is_readable(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    events = [(20, ROOT_STACK_ID, STACK_TYPE, "UPDATE_IN_PROGRESS", "User Initiated")]
    events += [(25, ROOT_STACK_ID, STACK_TYPE, "UPDATE_ROLLBACK_IN_PROGRESS", "")]
    events += [(30, ROOT_STACK_ID, STACK_TYPE, "UPDATE_IN_PROGRESS", "User Initiated")]
    account = serve_events(root=events)
    failures = find_last_failures(account.client("cloudformation"), ROOT_STACK_ID)
    started_at = failures[0].at.timestamp() - 300
    log = [
        {"timestamp": (started_at + seconds) * 1000, "message": f"[INFO]\t{DIAGNOSIS_LOG_PREFIX}{text}\n"}
        for seconds, text in ((60, "its volume is slow"), (302, "its disk is full"), (900, "a later update"))
    ]
    fetch = Mock(side_effect=[log, ClientError({"Error": {"Code": "AccessDenied"}}, "FilterLogEvents")])
    monkeypatch.setattr(failure_report, "fetch_log_events", fetch)
    texts = [explain_cancelled_update(account, Mock(id=ROOT_STACK_ID), failures) for _ in range(2)]
    assert texts == ["The update had reported that its disk is full", ""]
    assert fetch.call_args.args[3] == started_at


def test_refused_template_is_not_reported_as_a_cancelled_update() -> None:
    refusal = "Update of resource type is not permitted."
    for reason, expected in ((refusal, refusal), ("User Initiated", UPDATE_CANCELLED_MESSAGE)):
        events = [(20, ROOT_STACK_ID, STACK_TYPE, "UPDATE_IN_PROGRESS", "User Initiated")]
        events += [(21, ROOT_STACK_ID, STACK_TYPE, "UPDATE_ROLLBACK_IN_PROGRESS", reason)]
        assert get_failure_messages(serve_events(root=events)) == [expected]


def test_failure_is_resolved_when_a_later_change_has_succeeded() -> None:
    for history, resolved in (
        ([*FAILED_UPDATE_EVENTS, *SUCCESSFUL_UPDATE_EVENTS], True),
        (FAILED_UPDATE_EVENTS, False),
        (SUCCESSFUL_UPDATE_EVENTS, False),
    ):
        cloud = serve_events(root=history, child=CHILD_STACK_EVENTS)
        assert (
            has_operation_after_failures(
                cloud.client("cloudformation"),
                ROOT_STACK_ID,
                find_last_failures(cloud.client("cloudformation"), ROOT_STACK_ID),
            )
            == resolved
        )


def test_failure_report_includes_advice_for_known_aws_errors() -> None:
    failed = find_last_failures(
        serve_events(root=FAILED_UPDATE_EVENTS, child=CHILD_STACK_EVENTS).client("cloudformation"),
        ROOT_STACK_ID,
    )
    assert format_failures(failed).splitlines()[1:] == [ERROR_MESSAGE]
    without_function = [replace(failed[0], message="Function not found")]
    assert "etcd-resize repair" in format_failures(without_function, "UPDATE_ROLLBACK_FAILED")
    assert "etcd-resize repair" not in format_failures(without_function, "DELETE_FAILED")
    known = StackFailure(failed[0].at, "etcd", "Instance", "Invalid BASE64 encoding of user data")
    assert format_failures([known]).splitlines()[1:] == [
        known.message,
        (
            "What to do: Your own template uses only the start of a member's UserData. Add the other parts"
            " (docs/reference/custom-resources.md)."
        ),
    ]


@pytest.mark.parametrize(
    ("reason", "is_cause"),
    [
        ("created: User Initiated", False),
        ("created: The following resource(s) failed to create: [Instance].", False),
        ("updated. Currently in UPDATE_ROLLBACK_IN_PROGRESS with reason: User Initiated", False),
        ("created: Template error: an attribute is missing", True),
    ],
)
def test_cancelled_sibling_is_not_blamed(reason: str, *, is_cause: bool) -> None:
    message = f"Embedded stack arn:stack/sibling was not successfully {reason}"
    failure = (13, "arn:stack/sibling", STACK_TYPE, "CREATE_FAILED", message)
    sibling = [(13, "Instance", "AWS::EC2::Instance", "CREATE_FAILED", "Resource creation cancelled")]
    cloud = serve_events(
        root=sorted([*FAILED_UPDATE_EVENTS, failure]), child=CHILD_STACK_EVENTS, sibling=sibling
    )
    assert get_failure_messages(cloud) == [ERROR_MESSAGE, *[message] * is_cause]
    alone = serve_events(root=[FAILED_UPDATE_EVENTS[0], failure], sibling=sibling)
    assert get_failure_messages(alone) == [message]


@pytest.mark.parametrize(
    "message",
    [
        "Error Code: InsufficientFreeAddressesInSubnet",
        "There are not enough free addresses in subnet 'subnet-1'",
    ],
)
def test_advice_for_a_full_subnet_names_the_parameter(message: str) -> None:
    assert "SubnetIds" in format_failures([StackFailure(datetime.now(UTC), "etcd", "Instance", message)])


def test_denial_is_shown_once_although_its_request_ids_differ() -> None:
    reasons = [
        f'Resource handler returned message: "{action} is denied (Request ID: a-{number})" (RequestToken: b-{number})'
        for number, action in enumerate(("logs:CreateLogGroup", "logs:CreateLogGroup", "logs:TagResource"))
    ]
    failed = [(1, "", "AWS::Logs::LogGroup", "CREATE_FAILED", reason) for reason in reasons]
    cloud = serve_events(root=[(0, ROOT_STACK_ID, STACK_TYPE, "CREATE_IN_PROGRESS", ""), *failed])
    assert {
        failure.message for failure in find_last_failures(cloud.client("cloudformation"), ROOT_STACK_ID)
    } == {*reasons[1:]}
