"""Test the parameters with which ``etcd-resize replace`` replaces members."""

from __future__ import annotations

import json

import pytest

from etcd_resize.model.formats.serialization import to_dict
from etcd_resize.model.records import StoredSettings
from etcd_resize.model.replacement import ReplacementMarkers
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.deployment import replacement
from etcd_resize_cli.errors import CommandError
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import ACCESS_DENIED, build_error

OUTPUTS = {
    "ReplaceOne": "Replace1=green Replace2=green Replace3=blue",
    "ReplaceAll": "Members=green",
    "SnapshotsBucket": "b",
}


def get_replacement_parameters(
    *names: str, parameters: dict[str, str], error: Exception | None = None
) -> dict[str, str]:
    """Return the parameter changes that replace the named members, or all members if none is named."""
    account = FakeAccount()
    settings = StoredSettings("arn", (), markers=ReplacementMarkers(last_automatic_number=7))
    account.s3.add_object("b", "etcd/stacks/prod/settings.json", json.dumps(to_dict(settings)).encode())
    if error:
        account.responses["get_object"] = error
    stack = Stack("prod", "arn", "UPDATE_COMPLETE", parameters, OUTPUTS)
    return replacement.build_replacement_parameters(account.connect(), stack, names)


def test_a_replacement_has_a_higher_number_than_all_earlier_ones() -> None:
    """After a rollback or a deploy with old parameters, only the bucket has the last number."""
    assert get_replacement_parameters("etcd-2", parameters={"AutomaticReplacement": "3-1"}) == {
        "AutomaticReplacement": "8-2"
    }
    assert get_replacement_parameters("etcd-3", "etcd-1", parameters={"AutomaticReplacement": "9-all"}) == {
        "AutomaticReplacement": "10-1,3"
    }
    assert get_replacement_parameters(parameters={"AutomaticReplacement": ""}) == {
        "AutomaticReplacement": "8-all"
    }


def test_stack_without_automatic_replacement_toggles_blue_green_markers() -> None:
    assert get_replacement_parameters("etcd-3", parameters={}) == {"Replace3": "blue"}
    assert get_replacement_parameters(parameters={}) == {"Members": "green"}


def test_unknown_member_and_missing_settings_are_errors() -> None:
    with pytest.raises(
        CommandError, match="there is no member etcd-4: the members are etcd-1, etcd-2, etcd-3"
    ):
        get_replacement_parameters("etcd-4", parameters={})
    with pytest.raises(CommandError, match="run etcd-resize repair"):
        get_replacement_parameters(
            "etcd-1",
            parameters={"AutomaticReplacement": ""},
            error=build_error("NoSuchKey"),
        )


def test_missing_state_is_unknown_instead_of_empty(account: FakeAccount) -> None:
    account.s3.create_bucket({"Bucket": "b"})
    assert (
        replacement.try_read_state(account.connect(), Stack("prod", "arn", "UPDATE_COMPLETE", {}, OUTPUTS))
        is None
    )


def test_a_user_who_may_not_read_the_bucket_can_still_replace_a_member() -> None:
    parameters = {"AutomaticReplacement": "3-1"}
    assert get_replacement_parameters("etcd-2", parameters=parameters, error=ACCESS_DENIED) == {
        "Replace2": "green"
    }
