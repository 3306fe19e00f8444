"""Test that the advice for an unusable KMS key enables the key in the error, whichever stack has created it."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from etcd_resize.aws.encryption import translate_data_errors
from etcd_resize.errors import Problem, Refused
from etcd_resize.model.aws.kms_keys import SnapshotKey, describe_unusable_key
from etcd_resize_cli.deployment.checks.kms_keys import check_new_keys
from etcd_resize_cli.stack_parameters import StackParameters
from tests.support.account.fake_account import REGION, FakeAccount
from tests.support.account.services import build_error
from tests.support.account.services.stacks import ResourceRecord
from tests.support.checkout.doc_pages import read_commands_inline

KEY, OTHER_KEY = (f"arn:aws:kms:{REGION}:000000000000:key/{name}" for name in ("parked", "other"))
ERRORS = {
    "Disabled": ("KMS.DisabledException", f"{KEY} is disabled."),
    "PendingDeletion": ("KMS.KMSInvalidStateException", f"{KEY} is pending deletion."),
}
RESTORING = StackParameters({"RestoreFrom": "s3://parked/last.db"})


def translate_error(state: str) -> Problem:
    """Return the problem that a function reports if it reads a snapshot whose key is in this state."""
    with pytest.raises(Refused) as refusal, translate_data_errors("read a snapshot"):
        raise build_error(*ERRORS[state])
    return refusal.value.problem


def explain_failed_creation(account: FakeAccount, reason: str) -> str:
    """Return what ``why`` prints for a creation that has failed with this reason."""
    stack = account.cloudformation.add_stack(parameters={"ClusterSize": "1"})
    stack.set_status("CREATE_IN_PROGRESS")
    stack.add_event("Settings", ResourceRecord("Custom::EtcdSettings", "", "CREATE_FAILED", reason))
    stack.set_status("ROLLBACK_COMPLETE")
    return account.run("etcd-resize why --profile production").stdout


def check_new_stack(account: FakeAccount, state: str) -> str:
    account.responses["get_object"] = build_error(*ERRORS[state])
    (problem,) = check_new_keys(account.connect(), "etcd", RESTORING, StackParameters())
    return str(problem)


MESSAGES: dict[str, Callable[[FakeAccount, str], object]] = {
    "function": lambda _, state: translate_error(state),
    "failed creation": lambda account, state: explain_failed_creation(account, str(translate_error(state))),
    "error without a remedy": lambda account, state: explain_failed_creation(
        account, ": ".join(ERRORS[state])
    ),
    "check of a new stack": check_new_stack,
    "own key": lambda _, state: describe_unusable_key(SnapshotKey(KEY, is_own=True), translate_error(state)),
    "key of the user": lambda _, state: describe_unusable_key(SnapshotKey(KEY), translate_error(state)),
}


@pytest.mark.parametrize("state", ERRORS)
@pytest.mark.parametrize("source", MESSAGES)
def test_printed_commands_enable_the_key(account: FakeAccount, source: str, state: str) -> None:
    account.kms.keys[KEY] = state
    lines = str(MESSAGES[source](account, state)).splitlines()

    (commands,) = (
        line[line.index("run aws ") :].removeprefix("run ") for line in lines if "run aws " in line
    )
    for command in commands.split(" && "):
        account.run(command)

    assert account.kms.keys[KEY] == "Enabled"


def test_printed_commands_have_the_profile_of_the_user(account: FakeAccount) -> None:
    output = explain_failed_creation(account, str(translate_error("PendingDeletion")))
    assert output.count("aws --profile production kms ") == 2


def test_own_key_is_not_blamed_for_the_error_of_another_key() -> None:
    message = str(describe_unusable_key(SnapshotKey(OTHER_KEY, is_own=True), translate_error("Disabled")))

    assert OTHER_KEY not in message
    assert "etcd-resize repair" not in message


def test_update_does_not_need_the_key_of_the_snapshot_that_created_the_stack(account: FakeAccount) -> None:
    account.responses["get_object"] = build_error(*ERRORS["PendingDeletion"])
    assert not list(check_new_keys(account.connect(), "etcd", RESTORING, RESTORING))


def test_new_stack_may_read_a_snapshot_that_the_user_may_not(account: FakeAccount) -> None:
    account.responses["get_object"] = build_error(
        "AccessDenied", f"may not perform kms:Decrypt on {KEY}", 403
    )
    assert not list(check_new_keys(account.connect(), "etcd", RESTORING, StackParameters()))


def test_documented_commands_enable_a_key_that_is_pending_deletion(account: FakeAccount) -> None:
    commands = read_commands_inline("docs/incidents/failed-snapshot.md", "aws kms")
    assert commands == read_commands_inline("docs/reference/errors.md", "aws kms")
    account.kms.keys[KEY] = "PendingDeletion"

    for command in commands:
        account.run(command.replace("KEY", KEY))

    assert account.kms.keys[KEY] == "Enabled"
