"""What ``etcd-resize restore`` finds in a bucket: the newest snapshot, and parameters of the lost stack."""

from __future__ import annotations

import io
import json
from types import SimpleNamespace
from typing import Any, cast

import pytest
from botocore.exceptions import ClientError

from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.problem import Failed
from etcd_resize_cli.repair import copied

FOLDER = "111111111111/us-east-1/etcd/"
OLD, NEW = (f"{FOLDER}snapshots/{time}-r7-etcd-1.db" for time in ("20261221T090000Z", "20261222T090000Z"))
LOST = {
    "ClusterName": "orders",
    "ClusterSize": "5",
    "Domain": "orders.internal",
    "VpcId": "vpc-1",
    "Replace2": "green",
    "SnapshotCopyBucket": "copies",
    "AlarmTopicArn": "arn:aws:sns:us-east-1:111111111111:alarms",
    "PermissionsBoundary": "arn:aws:iam::111111111111:policy/boundary",
    "OfALaterRelease": "on",
}
COPIES = {OLD: "", NEW: "", f"{FOLDER}authority.json": "", f"{FOLDER}parameters.json": json.dumps(LOST)}


class Cloud:
    """An account in eu-west-1, and S3 with one bucket there. ``refusal``: the error code of S3; empty for none."""

    region, number = "eu-west-1", "111111111111"

    def __init__(self, objects: dict[str, str], where: str = "eu-west-1", refusal: str = "") -> None:
        self._objects, self._where, self._refusal = objects, where, refusal

    def client(self, _: str) -> Cloud:
        return self

    def head_bucket(self, **_: str) -> dict[str, Any]:
        return {"ResponseMetadata": {"HTTPHeaders": {"x-amz-bucket-region": self._where}}}

    def get_paginator(self, _: str) -> Any:
        return SimpleNamespace(paginate=self._pages)

    def _pages(self, *, Bucket: str, Prefix: str) -> list[dict[str, Any]]:  # noqa: N803 - names of boto3
        if self._refusal:
            raise ClientError({"Error": {"Code": self._refusal, "Message": Bucket}}, "ListObjectsV2")
        return [{"Contents": [{"Key": key} for key in self._objects if key.startswith(Prefix)]}]

    def get_object(self, *, Key: str, **_: str) -> dict[str, Any]:  # noqa: N803 - the same
        return {"Body": io.BytesIO(self._objects[Key].encode())}


def restored(cloud: Cloud, address: str, *words: str) -> list[str]:
    return copied.parameters(cast("Account", cloud), address, words, lambda _: None)


@pytest.mark.parametrize("address", ["s3://copies", "s3://copies/", f"s3://copies/{FOLDER}"])
def test_the_newest_copy_brings_the_parameters_that_fit_in_the_new_region(address: str) -> None:
    assert restored(Cloud(COPIES), address, "ClusterSize=3") == [
        f"RestoreFrom=s3://copies/{NEW}",
        "ClusterName=orders",
        "Domain=orders.internal",
        "PermissionsBoundary=arn:aws:iam::111111111111:policy/boundary",
        f"ExistingTlsBucketKey=copies/{FOLDER}authority.json",
        "ClusterSize=3",
    ]


def test_the_user_reads_which_parameters_the_new_cluster_lacks() -> None:
    said: list[str] = []
    copied.parameters(cast("Account", Cloud(COPIES)), "s3://copies", (), said.append)
    left_out = "VpcId, SnapshotCopyBucket, AlarmTopicArn, OfALaterRelease"
    assert said == [
        f"The cluster starts from s3://copies/{NEW}",
        f"Parameters of the lost region are left out: {left_out}",
    ]


def test_an_older_copy_is_restored_in_the_same_way() -> None:
    newest, older = (restored(Cloud(COPIES), address) for address in ("s3://copies", f"s3://copies/{OLD}"))
    assert older == [f"RestoreFrom=s3://copies/{OLD}", *newest[1:]]


def test_snapshots_that_an_earlier_release_has_taken_need_no_parameters() -> None:
    """Somebody has copied the bucket of the stack by hand. The last snapshot of a deleted stack has another name."""
    last = "etcd/snapshots/last-20261222T100000Z-r9-etcd-2.db"
    by_hand = {"etcd/snapshots/20261222T090000Z-r7-etcd-1.db": "", last: "", "etcd/pki/authority": ""}
    assert restored(Cloud(by_hand), "s3://copies/etcd/") == [f"RestoreFrom=s3://copies/{last}"]


@pytest.mark.parametrize("beside", [{}, {OLD: ""}])
@pytest.mark.parametrize(
    "name", ["20261224T090000Z-x.db", "last-20261224T090000Z-manual", "20261224T240000Z-r7-etcd-1.db"]
)
def test_the_newest_snapshot_can_have_any_name_that_release_0_5_accepted(
    name: str, beside: dict[str, str]
) -> None:
    key = f"{FOLDER}snapshots/{name}"
    cloud = Cloud({**beside, key: "", f"{FOLDER}snapshots/monday.db": ""})
    assert restored(cloud, "s3://copies/") == [f"RestoreFrom=s3://copies/{key}"]


def test_one_file_is_taken_as_it_is() -> None:
    assert restored(Cloud({}), "s3://b/monday", "Tls=off") == ["RestoreFrom=s3://b/monday", "Tls=off"]


@pytest.mark.parametrize(
    ("cloud", "words", "message"),
    [
        (Cloud({}, refusal="NoSuchBucket"), (), "cannot read the bucket copies: NoSuchBucket"),
        (Cloud({}, refusal="AccessDenied"), (), "cannot read the bucket copies: AccessDenied"),
        (Cloud({}), (), "s3://copies/ has no snapshot of a cluster: name another bucket or folder"),
        (Cloud(COPIES, "us-east-2"), (), "the bucket copies is in us-east-2, .* add --region us-east-2"),
        (Cloud(COPIES), ("ClusterName=users",), "has copies of the cluster orders: leave out ClusterName"),
        (
            Cloud({**COPIES, NEW.replace("/etcd/", "/users/"): ""}),
            (),
            f"several clusters, so name one of them: s3://copies/{FOLDER}, s3://copies/.*/users/",
        ),
    ],
)
def test_a_bucket_that_cannot_be_used_is_refused_before_anything_is_created(
    cloud: Cloud, words: tuple[str, ...], message: str
) -> None:
    with pytest.raises(Failed, match=message):
        restored(cloud, "s3://copies/", *words)
