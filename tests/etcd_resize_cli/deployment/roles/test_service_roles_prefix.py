"""Test which stacks get a service role with a prefix, and which prefixes and changes the command refuses."""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from typing import Any, cast
from unittest.mock import ANY, Mock

import pytest

from etcd_resize_cli.__main__ import build_parser
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.iam import roles
from etcd_resize_cli.cloud.iam.role_prefixes import find_prefix_error
from etcd_resize_cli.cloud.s3 import uploads
from etcd_resize_cli.confirmation import countdown
from etcd_resize_cli.deployment import terraform
from etcd_resize_cli.deployment.change_sets import StackChanger
from etcd_resize_cli.deployment.roles import role_stacks, service_roles
from etcd_resize_cli.diagnosis.remedies.advice import look_up_remedy
from etcd_resize_cli.diagnosis.remedies.outdated_role import find_outdated_role_problem
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.subcommands import restore, role
from etcd_resize_cli.subcommands.inputs import read_global_options
from playground.host.tools import ROOT
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import Document, build_error
from tests.support.checkout.doc_pages import read_commands_inline

IAM = "arn:aws:iam::000000000000"
WHOLE_ACCOUNT_ROLE, ORDERS_ROLE = f"{IAM}:role/etcd-resize", f"{IAM}:role/etcd-resize-orders"
WHOLE_ACCOUNT = {"PermissionsBoundary": f"{IAM}:policy/etcd-resize-functions"}
ORDERS = {"PermissionsBoundary": f"{IAM}:policy/etcd-resize-functions-orders", "RolePrefix": "orders"}


def make_account(error_code: str = "NoSuchEntity", **orders_tags: str) -> FakeAccount:
    """Return an account with the whole-account role, a role for ``orders``, and a foreign role with a similar name."""
    common = {"revision": str(roles.get_bundled_role_revision()), "stack": "arn"}
    tags_by_role = {
        "etcd-resize": {**common, "boundary": WHOLE_ACCOUNT["PermissionsBoundary"]},
        "etcd-resize-orders": {
            **common,
            "boundary": ORDERS["PermissionsBoundary"],
            "prefix": "orders",
            **orders_tags,
        },
        "etcd-resize-deployer": {},
    }

    def refuse_unknown_role(operation: str, request: Document) -> None:
        if operation == "get_role" and request["RoleName"] not in tags_by_role:
            raise build_error(error_code)

    account = FakeAccount()
    for name, tags in tags_by_role.items():
        account.iam.add_service_role(name, **tags)
    account.before_call = refuse_unknown_role
    account.responses["get_template"] = {
        "TemplateBody": {"Metadata": {"EtcdResize": {"ServiceRoleRevision": 2}}}
    }
    return account


def make_stack(parameters: Mapping[str, str], role: str, status: str = "UPDATE_COMPLETE") -> Stack:
    return Stack("orders-prod", "arn", status, parameters, {}, {"RoleARN": role})


def prepare_deploy(
    name: str,
    *,
    stack: Stack | None = None,
    role: str = "",
    account: FakeAccount | None = None,
    **requested: str,
) -> tuple[str, dict[str, str]]:
    """Return the role and the parameters with which ``deploy`` would change a stack."""
    account = account or make_account()
    if stack:
        account.cloudformation.add_stack(
            name, stack.status, parameters={**stack.parameters}, details={**stack.options}
        )
    changer = StackChanger(account.connect(), name, Mock(), role)
    changer, parameters = service_roles.choose_service_role_and_prepare_stack(changer, requested)
    return changer.role, parameters


@pytest.mark.parametrize(
    "prefix",
    [
        *("", "Orders", "1st", "orders*", "a/b", "orders\n", "x" * 21),
        *("e", "etc", "etcd-", "etcd-resize", "etcd-resize-role-x", "aws", "order", "orders-eu"),
    ],
)
def test_malformed_long_or_overlapping_prefix_is_refused(prefix: str) -> None:
    with pytest.raises(CommandError, match="the prefix "):
        role.run(make_account().connect(), "etcd", build_parser().parse_args(["role", f"--prefix={prefix}"]))


@pytest.mark.parametrize("prefix", ["x" * 20, "etcd-prod", "my-orders", "deployer", "ordeal-", "orders"])
def test_other_prefixes_are_accepted(prefix: str) -> None:
    assert find_prefix_error(prefix) == ""
    role_stacks.require_unused_prefix(make_account().connect(), prefix)


@pytest.mark.parametrize("name", ["orders", "orders2", "orders-with-a-name-of-more-than-twenty"])
def test_new_stack_gets_the_role_of_its_prefix(name: str) -> None:
    assert prepare_deploy(name) == (ORDERS_ROLE, ORDERS)
    assert prepare_deploy(name, role=ORDERS_ROLE) == (ORDERS_ROLE, ORDERS)
    assert prepare_deploy(name, role="etcd-resize") == (WHOLE_ACCOUNT_ROLE, WHOLE_ACCOUNT)


@pytest.mark.parametrize("name", ["etcd", "order", "my-orders", "Orders", "deployer"])
@pytest.mark.parametrize("error_code", ["NoSuchEntity", "AccessDenied"])
def test_other_new_stacks_get_the_whole_account_role(name: str, error_code: str) -> None:
    assert prepare_deploy(name, account=make_account(error_code)) == (WHOLE_ACCOUNT_ROLE, WHOLE_ACCOUNT)
    with pytest.raises(CommandError, match="only stacks whose names begin with orders"):
        prepare_deploy(name, role=ORDERS_ROLE)


def test_account_with_only_a_prefix_role_is_not_advised_to_create_another_role() -> None:
    account, console = make_account(), Mock()
    del account.iam.roles["etcd-resize"]
    service_roles.choose_service_role_and_prepare_stack(StackChanger(account.connect(), "etcd", console), {})
    with pytest.raises(CommandError) as refusal:
        terraform.upload_release_and_generate_terraform_config(account.connect(), "etcd", "", print)

    for advice in (console.print.call_args.args[0], str(refusal.value)):
        assert "whose names begin with orders" in advice
        assert roles.ROLE_COMMAND not in advice


def test_existing_stacks_keep_their_role_and_cannot_be_moved() -> None:
    old, new = make_stack(WHOLE_ACCOUNT, WHOLE_ACCOUNT_ROLE), make_stack(ORDERS, ORDERS_ROLE)
    assert prepare_deploy(old.name, stack=old) == ("", {})
    assert prepare_deploy(new.name, stack=new) == ("", {"RolePrefix": "orders"})
    moves: list[tuple[Stack, dict[str, Any]]] = [
        *((old, {"role": ORDERS_ROLE}), (old, {"RolePrefix": "orders"})),
        *((new, {"role": WHOLE_ACCOUNT_ROLE}), (new, {"RolePrefix": ""})),
    ]
    for stack, change in moves:
        with pytest.raises(CommandError, match="cannot move"):
            prepare_deploy(stack.name, stack=stack, **change)


def test_new_stack_does_not_inherit_the_boundary_of_another_role() -> None:
    for parameters, arn in ((WHOLE_ACCOUNT, WHOLE_ACCOUNT_ROLE), (ORDERS, ORDERS_ROLE)):
        failed = make_stack(parameters, arn, "ROLLBACK_COMPLETE")
        assert prepare_deploy(failed.name, stack=failed) == (ORDERS_ROLE, ORDERS)
    lost_parameters: dict[str, Any] = ORDERS
    assert prepare_deploy("etcd", **lost_parameters) == (
        WHOLE_ACCOUNT_ROLE,
        {**WHOLE_ACCOUNT, "RolePrefix": ""},
    )
    with pytest.raises(CommandError, match="leave out PermissionsBoundary"):
        prepare_deploy("orders", PermissionsBoundary=f"{IAM}:policy/company")


def test_refusal_names_the_command_that_extends_the_role() -> None:
    requested: dict[str, Any] = {"BaseUserData": "s3://config/etcd/base.yaml", "SnapshotCopyBucket": "copies"}
    with pytest.raises(CommandError) as refusal:
        prepare_deploy("orders", account=make_account(Buckets="one two"), **requested)
    assert (
        refusal.value.command
        == "etcd-resize role --prefix orders Buckets=one,two,config/etcd CopyBuckets=copies"
    )
    extended = make_account(Buckets="one two config", CopyBuckets="copies")
    assert prepare_deploy("orders", account=extended, **requested)[0] == ORDERS_ROLE
    assert prepare_deploy("etcd", **requested)[0] == WHOLE_ACCOUNT_ROLE


def test_restore_checks_the_role_before_it_downloads_the_snapshot(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        restore.lease_preview, "download_snapshot_and_print_lease_preview", download := Mock()
    )
    account, arguments = (
        make_account(),
        build_parser().parse_args(shlex.split("restore s3://imports/monday.db")),
    )
    with pytest.raises(CommandError, match=r"does not allow RestoreFrom=s3://imports/monday\.db"):
        restore.run(account.connect(), "orders", arguments)
    download.assert_not_called()


def test_status_checks_the_revision_of_the_stacks_own_role() -> None:
    account = make_account(revision="1")
    assert (
        find_outdated_role_problem(account.connect(), make_stack(ORDERS, ORDERS_ROLE))
        == roles.OUTDATED_ROLE_PROBLEM
    )
    assert (
        find_outdated_role_problem(account.connect(), make_stack(WHOLE_ACCOUNT, WHOLE_ACCOUNT_ROLE)) is None
    )


def run_role(
    monkeypatch: pytest.MonkeyPatch, account: FakeAccount, *words: str, has_whole_account_role: bool = False
) -> Mock:
    """Run ``role`` in an account that may lack the whole-account role, and return the mock that deploys a role."""
    deploy = Mock(return_value=Mock(arn=WHOLE_ACCOUNT_ROLE))
    if not has_whole_account_role:
        del account.iam.roles["etcd-resize"]
    monkeypatch.setattr(role_stacks, "create_or_update_role", deploy)
    monkeypatch.setattr(role_stacks, "list_isolation_warnings", lambda *_: [])
    monkeypatch.setattr(uploads, "ensure_upload_bucket", lambda *_: "uploads")
    arguments = build_parser().parse_args(words)
    assert role.run(account.connect(), read_global_options(arguments).stack or "etcd", arguments) == 0
    return deploy


def test_plain_role_beside_a_prefix_role_names_the_command_that_was_meant(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    run_role(monkeypatch, make_account(), "role", "UploadBucket=mine", "--tag", "team=big data")
    printed = capsys.readouterr()
    assert "creates another service role, with the prefix etcd" in printed.err
    meant = printed.err.partition("You probably meant:\n")[2].splitlines()[0]
    deploy = run_role(monkeypatch, make_account(), *shlex.split(meant)[1:])
    deploy.assert_called_once_with(ANY, ["UploadBucket=mine"], ANY, {"team": "big data"}, "orders")
    assert "Warning" not in capsys.readouterr().err


def test_default_role_can_be_cancelled_at_a_terminal_unless_yes_is_given(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(countdown, "_can_read_terminal", lambda: True)
    monkeypatch.setattr(countdown, "_wait_for_cancellation", lambda _: True)
    with pytest.raises(CommandError, match="cancelled"):
        run_role(monkeypatch, make_account(), "role")
    cast("Mock", role_stacks.create_or_update_role).assert_not_called()
    run_role(monkeypatch, make_account(), "role", "--yes").assert_called_once()


def test_plain_role_updates_an_existing_whole_account_role_without_a_warning(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    run_role(monkeypatch, make_account(), "role", has_whole_account_role=True)
    assert tuple(capsys.readouterr()) == (
        f"--role-arn {WHOLE_ACCOUNT_ROLE}\n",
        "\nNext: etcd-resize samconfig --save\n",
    )


def test_upgrade_steps_update_the_stacks_own_role(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(role, "find_created_stack", lambda *_: make_stack(ORDERS, ORDERS_ROLE))
    (step,) = read_commands_inline("docs/guides/upgrading.md", "etcd-resize role")
    assert "Run `etcd-resize role`" not in (ROOT / "CHANGELOG.md").read_text(encoding="utf-8")
    deploy = run_role(monkeypatch, make_account(), *step.replace("NAME", "orders-prod").split()[1:])
    assert deploy.call_args.args[-1] == "orders"


@pytest.mark.parametrize(
    ("arn", "expected"), [(WHOLE_ACCOUNT_ROLE, True), (ORDERS_ROLE, True), (f"{IAM}:role/mine", False)]
)
def test_role_is_advised_only_for_a_deleted_role_of_etcd_resize(arn: str, *, expected: bool) -> None:
    advice = look_up_remedy(f"Role {arn} is invalid or cannot be assumed")
    assert ("etcd-resize role" in advice.remedy) == expected
