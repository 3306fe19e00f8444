"""The parameters with which ``etcd-resize replace`` replaces members."""

from __future__ import annotations

import io
import json
from typing import Any, cast

import pytest
from botocore.exceptions import ClientError

from etcd_resize.model.records import KeptSettings, Markers
from etcd_resize.model.serialization import to_dict
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stacks import Stack
from etcd_resize_cli.diagnosis import members
from etcd_resize_cli.problem import Failed

OUTPUTS = {
    "ReplaceOne": "Replace1=green Replace2=green Replace3=blue",
    "ReplaceAll": "Members=green",
    "SnapshotsBucket": "b",
}


class Bucket:
    """An account with the stored settings of a stack, whose last replacement had the number 7; or with an ``error``."""

    class exceptions:  # noqa: N801 - as boto3 calls it
        NoSuchKey = KeyError

    def __init__(self, error: Exception | None = None) -> None:
        self._error = error

    def client(self, _: str) -> Bucket:
        return self

    def get_object(self, **request: str) -> dict[str, Any]:
        assert request == {"Bucket": "b", "Key": "etcd/stacks/prod/settings.json"}
        if self._error:
            raise self._error
        settings = KeptSettings("arn", (), markers=Markers(automatic=7))
        return {"Body": io.BytesIO(json.dumps(to_dict(settings)).encode())}


def replaced(*names: str, parameters: dict[str, str], bucket: Bucket | None = None) -> dict[str, str]:
    stack = Stack("prod", "arn", "UPDATE_COMPLETE", parameters, OUTPUTS)
    return members.replacement(cast("Account", bucket or Bucket()), stack, names)


def test_a_replacement_has_a_higher_number_than_all_earlier_ones() -> None:
    """Also after a deploy with old parameters, or a rollback. Then only the bucket has the last number."""
    assert replaced("etcd-2", parameters={"AutomaticReplacement": "3-1"}) == {"AutomaticReplacement": "8-2"}
    assert replaced("etcd-3", "etcd-1", parameters={"AutomaticReplacement": "9-all"}) == {
        "AutomaticReplacement": "10-1,3"
    }
    assert replaced(parameters={"AutomaticReplacement": ""}) == {"AutomaticReplacement": "8-all"}


def test_a_stack_of_an_earlier_release_gets_the_other_markers() -> None:
    assert replaced("etcd-3", parameters={}) == {"Replace3": "blue"}
    assert replaced(parameters={}) == {"Members": "green"}


def test_a_wrong_name_and_deleted_settings_are_problems() -> None:
    with pytest.raises(Failed, match="there is no member etcd-4: the members are etcd-1, etcd-2, etcd-3"):
        replaced("etcd-4", parameters={})
    with pytest.raises(Failed, match="run etcd-resize repair"):
        replaced("etcd-1", parameters={"AutomaticReplacement": ""}, bucket=Bucket(KeyError()))


def test_a_user_who_may_not_read_the_bucket_can_still_replace_a_member() -> None:
    denied = Bucket(ClientError({"Error": {"Code": "AccessDenied"}}, "GetObject"))
    parameters = {"AutomaticReplacement": "3-1"}
    assert replaced("etcd-2", parameters=parameters, bucket=denied) == {"Replace2": "green"}
