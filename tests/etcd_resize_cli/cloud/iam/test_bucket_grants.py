"""Follow the advice for a role's ``Buckets``, and evaluate what its functions and operators can then read."""

from __future__ import annotations

import json
import shlex

import pytest

from etcd_resize_cli.cloud.iam import roles
from etcd_resize_cli.cloud.iam.bucket_grants import find_folder_obstacle
from etcd_resize_cli.cloud.iam.operator_policies import build_prefix_role_policy
from etcd_resize_cli.cloud.iam.role_prefixes import RoleReach
from etcd_resize_cli.repair.restore.snapshot_copies import find_snapshot_and_build_new_stack_parameters
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import ACCOUNT_ID, Document, build_error
from tests.support.stacks.policy_evaluation import Statement, is_allowed, resolve_template

BOUNDARY = f"arn:aws:iam::{ACCOUNT_ID}:policy/etcd-resize-functions-staging"
PRODUCTION = "etcd-snapshots-1a2b3c4d5e6f"
COPIES = f"copies/{ACCOUNT_ID}/us-east-1/etcd"
COPY = f"{COPIES}/snapshots/20270104T140000Z-r7-etcd-1.db"
COPIED_CA = f"{COPIES}/authority.json"
PRIVATE_KEYS = {
    *(f"{PRODUCTION}/etcd/{key}" for key in ("client/client-key.pem", "pki/function", "pki/authority")),
    COPIED_CA,
    f"copies/{ACCOUNT_ID}/us-east-1/billing/authority.json",
    "imports/authority.json",
}


def create_account(buckets: str = "") -> FakeAccount:
    """Return an account with production's copies, and a role for ``staging`` that has this value of ``Buckets``."""
    account = FakeAccount()
    account.iam.add_service_role(
        "etcd-resize-staging",
        revision=str(roles.get_bundled_role_revision()),
        stack="arn",
        boundary=BOUNDARY,
        prefix="staging",
        **({"Buckets": buckets.replace(",", " ")} if buckets else {}),
    )

    account.s3.buckets["copies"] = account.region
    for location in (COPY, COPIED_CA, f"{COPIES}/parameters.json"):
        account.s3.add_object(*location.split("/", 1), json.dumps({"ClusterSize": "3"}).encode())
    return account


def restore(account: FakeAccount, location: str, words: str = "") -> str:
    """Preview a restore into staging, and return the error."""
    address = shlex.quote(f"s3://{location}")
    return account.run(f"etcd-resize restore {address} {words} --stack staging-etcd --dry-run").error


def parse_advised_buckets(error: str) -> str:
    return shlex.split(error.splitlines()[-1])[-1].removeprefix("Buckets=")


def build_operator_statements(buckets: str, policy: str = "deploy") -> list[Statement]:
    reach = RoleReach("staging", ACCOUNT_ID, {"Buckets": tuple(buckets.split(","))})
    return list(build_prefix_role_policy(policy, reach)["Statement"])


def assert_readable(buckets: str, snapshot: str, keys: set[str]) -> None:
    """Assert that the functions and the operators can read the snapshot, and only these private keys."""
    parameters = {"Prefix": "staging", "Boundary": BOUNDARY, "Buckets": buckets}
    template = resolve_template("prefix-role.yaml", parameters, "aws")
    boundary = template.evaluate(template.body["Resources"]["Boundary"]["Properties"]["PolicyDocument"])
    policies = [build_operator_statements(buckets, policy) for policy in ("deploy", "on-call")]

    for statements in (boundary["Statement"], *policies):
        readable = {
            location
            for location in (snapshot, *PRIVATE_KEYS)
            if is_allowed(statements, "s3:GetObject", f"arn:aws:s3:::{location}", {})
        }
        assert readable == {snapshot, *keys}


@pytest.mark.parametrize("snapshot", [f"{PRODUCTION}/etcd/snapshots/a.db", "imports/day=1/a(1).db"])
def test_advised_grant_reaches_the_snapshot_and_no_private_key(snapshot: str) -> None:
    buckets = parse_advised_buckets(restore(create_account(), snapshot))

    assert_readable(buckets, snapshot, set())


@pytest.mark.parametrize(
    ("snapshot", "reason"),
    [
        ("imports/a.db", "is in no folder"),
        (f"{PRODUCTION}/etcd/rescued.db", "private keys of a stack"),
        (f"{PRODUCTION}/etcd/client/rescued.db", "private keys of a stack"),
        (f"{PRODUCTION}/snapshots/rescued.db", "private keys of a stack"),
        (f"{COPIES}/rescued.db", "private keys of a stack"),
        (f"copies/{ACCOUNT_ID}/rescued.db", "private keys of a stack"),
        ("imports/*/a.db", "the role cannot name"),
        ("imports/a,etcd-bucket/a.db", "the role cannot name"),
        ("imports/old//a.db", "the role cannot name"),
    ],
)
def test_no_grant_is_advised_for_an_unsuitable_folder(snapshot: str, reason: str) -> None:
    error = restore(create_account(), snapshot)

    assert reason in error
    assert "Buckets=" not in error


@pytest.mark.parametrize(
    ("folder", "is_refused"),
    [(f"copies/{ACCOUNT_ID}", True), (f"copies/{ACCOUNT_ID}/us-east-1", True), ("imports/ca", False)],
)
def test_no_grant_is_advised_for_a_ca_above_the_copies_of_other_stacks(
    folder: str, *, is_refused: bool
) -> None:
    obstacle = find_folder_obstacle("ExistingTlsBucketKey", f"{folder}/authority.json")

    assert ("private keys of a stack" in obstacle) == is_refused


def test_ca_of_a_copy_gets_an_entry_of_its_own_and_a_warning() -> None:
    error = restore(create_account(), COPY)
    buckets = parse_advised_buckets(error)

    assert buckets == f"{COPIES}/snapshots,{COPIES}"
    assert f"The entry {COPIES} is for ExistingTlsBucketKey" in error
    assert "add ExistingTlsBucketKey= to your command" in error
    assert_readable(buckets, COPY, {COPIED_CA})


def test_operator_restores_a_copy_without_its_ca() -> None:
    buckets = parse_advised_buckets(restore(create_account(), COPY, "ExistingTlsBucketKey="))
    assert_readable(buckets, COPY, set())

    def enforce_policy(operation: str, request: Document) -> None:
        arn = f"arn:aws:s3:::{request.get('Bucket')}/{request.get('Key')}"
        if operation == "get_object" and not is_allowed(
            build_operator_statements(buckets), "s3:GetObject", arn, {}
        ):
            raise build_error("AccessDenied")

    account = create_account(buckets)
    account.before_call = enforce_policy
    assert "add ExistingTlsBucketKey= and the parameters" in restore(account, COPY)

    messages: list[str] = []
    assignments = find_snapshot_and_build_new_stack_parameters(
        account.connect(), f"s3://{COPY}", ["ExistingTlsBucketKey="], messages.append
    )
    assert assignments == [f"RestoreFrom=s3://{COPY}", "ExistingTlsBucketKey="]
    assert "does not inherit them" in messages[0]


def test_outage_of_s3_does_not_drop_the_parameters_of_a_copy() -> None:
    account = create_account()
    account.responses["get_object"] = build_error("InternalError", status=500)

    assert "cannot read the bucket copies" in restore(account, COPY, "ExistingTlsBucketKey=")


def test_no_command_is_advised_that_exceeds_the_length_of_a_tag() -> None:
    error = restore(create_account(f"imports/{'a' * 240}"), "imports/old/a.db")

    assert "more than 256 characters" in error
    assert "etcd-resize role" not in error
