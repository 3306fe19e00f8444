"""Test that no remedy for a failed update advises a deletion, or a repetition that cannot succeed."""

from __future__ import annotations

import ast
import re
from collections.abc import Callable

import pytest

from etcd_resize_cli.diagnosis.remedies.aws_errors import AWS_ERROR_ADVICE
from playground.host.tools import ROOT
from tests.support.account import stack_kinds
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services.stacks import ResourceRecord, StackRecord
from tests.support.checkout.templates import TEMPLATE

DELETION_PATTERN = re.compile(
    r"(etcd-resize|sam) (--\S+ \S+ )*delete|cdk destroy|delete-stack|(delete|destroy) (\S+ ){1,2}(stack|parent)\b",
    re.IGNORECASE,
)
BARE_REPETITION_PATTERN = re.compile(
    r"(^|\. )(Then )?(deploy|try|repeat)( the \w+)?( again)?( later)?[.,]", re.IGNORECASE
)
"""Matches a sentence that advises the same deployment, without naming anything that changes."""
TRANSIENT_ERRORS = {"Rate exceeded", "sufficient … capacity in the Availability Zone"}
"""The first pattern of each cause that passes by itself."""
FUNCTIONS_THAT_ADVISE_DELETION = {
    "errors.py": "It defines the remedy for a failed deletion.",
    "planning/deletion/deletion_plan.py": "It finishes a deletion.",
    "planning/network/vpc.py": "It refuses the creation of a top-level stack.",
    "planning/recovery/recreation.py": "It refuses only the creation of a stack.",
}
ALL_MESSAGES = [pattern for advice in AWS_ERROR_ADVICE for pattern in advice.patterns]
NAME_TOO_LONG = (
    "1 validation error detected: Value 'a' at 'functionName' failed to satisfy constraint: Member must have length"
    " less than or equal to 64"
)


def add_project_stack(account: FakeAccount) -> StackRecord:
    return account.cloudformation.add_stack(parameters={"ClusterSize": "1"}, template=TEMPLATE)


def add_nested_stack(account: FakeAccount) -> StackRecord:
    stack = add_project_stack(account)
    stack.details |= {"RootId": stack_kinds.PARENT_ID, "ParentId": stack_kinds.PARENT_ID}
    return stack


STACKS: dict[str, Callable[[FakeAccount], StackRecord]] = {
    "project": add_project_stack,
    "nested": add_nested_stack,
    **stack_kinds.FOREIGN_STACKS,
}


def fail_resources(stack: StackRecord, action: str, status: str, *messages: str) -> None:
    """Let an operation end in ``status``, after one resource has failed with each of the messages."""
    stack.set_status(f"{action}_IN_PROGRESS")
    for number, message in enumerate(messages):
        stack.add_event(
            f"Topic{number}", ResourceRecord(stack_kinds.TOPIC_TYPE, "", f"{action}_FAILED", message)
        )
    stack.set_status(status)


@pytest.mark.parametrize("kind", STACKS)
@pytest.mark.parametrize(
    "status", ["UPDATE_ROLLBACK_COMPLETE", "UPDATE_ROLLBACK_FAILED", "UPDATE_FAILED", "UPDATE_COMPLETE"]
)
def test_no_error_of_aws_leads_to_a_deletion(account: FakeAccount, kind: str, status: str) -> None:
    """An update whose cleanup fails ends in UPDATE_COMPLETE."""
    fail_resources(STACKS[kind](account), "UPDATE", status, *ALL_MESSAGES)

    output = account.run("etcd-resize why").output + account.run("etcd-resize status").output

    assert output.count("What to do:") > len(AWS_ERROR_ADVICE) / 2
    assert not DELETION_PATTERN.search(output)


@pytest.mark.parametrize(
    ("action", "status", "message"),
    [
        ("DELETE", "DELETE_FAILED", "resource sg-1 has a dependent object"),
        ("DELETE", "DELETE_FAILED", "HostedZoneNotEmpty"),
        (
            "CREATE",
            "ROLLBACK_COMPLETE",
            "role/etcd-resize: no identity-based policy allows the iam:CreateRole action",
        ),
    ],
)
def test_stack_that_can_only_be_deleted_keeps_that_advice(
    account: FakeAccount, action: str, status: str, message: str
) -> None:
    fail_resources(add_project_stack(account), action, status, message)
    lines = account.run("etcd-resize why").stdout.splitlines()
    assert any(line.startswith("What to do:") and "etcd-resize delete" in line for line in lines)


def test_only_a_transient_error_leads_to_an_unchanged_repetition() -> None:
    repeated = {
        advice.patterns[0] for advice in AWS_ERROR_ADVICE if BARE_REPETITION_PATTERN.search(advice.remedy)
    }
    assert repeated == TRANSIENT_ERRORS


def test_functions_advise_a_deletion_only_outside_the_updates_of_the_stack() -> None:
    package = ROOT / "functions/etcd_resize"
    advising = set()
    for path in package.rglob("*.py"):
        source = path.read_text(encoding="utf-8")
        if DELETION_PATTERN.search(source) and any(map(DELETION_PATTERN.search, list_texts(source))):
            advising.add(path.relative_to(package).as_posix())

    assert advising <= FUNCTIONS_THAT_ADVISE_DELETION.keys()
    assert "errors.py" in advising


def list_texts(source: str) -> list[str]:
    """Return the string literals of a module, without its docstrings."""
    nodes = list(ast.walk(ast.parse(source)))
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    return [
        node.value
        for node in nodes
        if isinstance(node, ast.Constant) and isinstance(node.value, str) and node not in docstrings
    ]


@pytest.mark.parametrize("kind", STACKS)
@pytest.mark.parametrize(
    ("message", "expected"),
    [
        (NAME_TOO_LONG, "logical ID"),
        ("TemplateURL must reference a valid S3 object to which you have access.", "run its upload.sh"),
        ("S3 error: The specified key does not exist.", "run its upload.sh"),
        ("S3 error: The specified bucket does not exist", "run its upload.sh"),
        ("Error occurred while GetObject. S3 Error Code: NoSuchKey.", "run its upload.sh"),
        ("Error occurred while GetObject. S3 Error Code: NoSuchBucket.", "run its upload.sh"),
    ],
)
def test_traps_of_nesting_lead_to_their_cause(
    account: FakeAccount, kind: str, message: str, expected: str
) -> None:
    fail_resources(STACKS[kind](account), "UPDATE", "UPDATE_ROLLBACK_COMPLETE", message)
    assert expected in account.run("etcd-resize why").stdout
