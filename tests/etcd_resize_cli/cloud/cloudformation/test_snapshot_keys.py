"""Test which key the command takes a stack to have, and what a preview says about a change of that key."""

from __future__ import annotations

import pytest

from etcd_resize_cli import release_files
from etcd_resize_cli.cloud.cloudformation.snapshot_keys import NO_KEY, EffectiveKey, KeySource
from etcd_resize_cli.cloud.cloudformation.stacks import get_stack
from etcd_resize_cli.deployment.messages import change_set_summary, risks
from etcd_resize_cli.stack_parameters import StackParameters
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services.stacks import ResourceRecord

STACK_ID = "arn:aws:cloudformation:eu-west-1:123456789012:stack/etcd/1"
OWN_KEY = EffectiveKey(KeySource.STACK, "arn:aws:kms:eu-west-1:123456789012:key/own")
USER_KEY = EffectiveKey(KeySource.USER, "arn:aws:kms:eu-west-1:123456789012:key/user")


@pytest.mark.parametrize(
    ("value", "outputs", "has_resource", "expected"),
    [
        ("", {"SnapshotKey": OWN_KEY.arn}, True, OWN_KEY),
        ("", {}, True, OWN_KEY),
        ("", {"SnapshotsBucket": "bucket"}, False, NO_KEY),
        ("", {}, False, EffectiveKey(KeySource.UNKNOWN)),
        ("off", {}, False, NO_KEY),
        (USER_KEY.arn, {}, False, USER_KEY),
    ],
)
def test_key_follows_from_the_parameter_and_the_template(
    account: FakeAccount, value: str, outputs: dict[str, str], expected: EffectiveKey, *, has_resource: bool
) -> None:
    resources = {"SnapshotKey": ResourceRecord("AWS::KMS::Key", "own")} if has_resource else {}
    stack = account.cloudformation.add_stack(STACK_ID, outputs=outputs, resources=resources)
    stack.parameters = {"ClusterSize": "3", "SnapshotKeyArn": value}

    assert get_stack(account.connect(), "etcd").snapshot_key == expected


@pytest.mark.parametrize(
    ("old_key", "values", "action", "note", "price_change"),
    [
        (NO_KEY, ("", ""), "Add", "stay readable without the key", 2),
        (NO_KEY, ("", ""), "", "", 0),
        (NO_KEY, ("off", ""), "Add", "stay readable without the key", 2),
        (NO_KEY, ("", "off"), "", "", 0),
        (OWN_KEY, ("", ""), "", "", 0),
        (OWN_KEY, ("", "off"), "Remove", f"still need the key {OWN_KEY.arn}", -2),
        (USER_KEY, (USER_KEY.arn, ""), "Add", f"still need the key {USER_KEY.arn}", 1),
    ],
)
def test_preview_describes_the_change_of_the_effective_key(
    old_key: EffectiveKey, values: tuple[str, str], action: str, note: str, price_change: int
) -> None:
    before, after = (StackParameters({"ClusterSize": "3", "SnapshotKeyArn": value}) for value in values)
    change = {"LogicalResourceId": "SnapshotKey", "ResourceType": "AWS::KMS::Key", "Action": action}
    changes = [change] if action else []
    keys = old_key, change_set_summary.predict_key_after_changes(old_key, after, changes)

    lines = change_set_summary.summarize_changes(before, after, changes, (), keys)
    assert [note in line for line in lines if "existing snapshots" in line] == [True] * bool(note)

    templates = release_files.load_template(), release_files.load_template("watch.yaml")
    estimate = change_set_summary.estimate_cost(before, after, *templates, keys).text
    old_price, new_price = (int(word.strip("$,")) for word in estimate.split() if word.startswith("$"))
    assert new_price - old_price == price_change


@pytest.mark.parametrize(("old", "new", "count"), [("", "off", 1), ("off", "", 0), ("off", "off", 0)])
def test_only_the_update_that_turns_the_key_off_is_warned_of(old: str, new: str, count: int) -> None:
    before, after = (StackParameters({"SnapshotKeyArn": value}) for value in (old, new))
    assert len([*risks.describe_empty_values(before, after)]) == count
