"""Test how ``etcd-resize restore`` finds the newest snapshot and the lost stack's parameters in a bucket."""

from __future__ import annotations

import json

import pytest

from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.repair.restore import snapshot_copies
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import build_error

FOLDER = "000000000000/us-east-1/etcd/"
OLD_SNAPSHOT_KEY, NEW_SNAPSHOT_KEY = (
    f"{FOLDER}snapshots/{time}-r7-etcd-1.db" for time in ("20261221T090000Z", "20261222T090000Z")
)
LOST_STACK_PARAMETERS = {
    "ClusterName": "orders",
    "ClusterSize": "5",
    "Domain": "orders.internal",
    "VpcId": "vpc-1",
    "Replace2": "green",
    "SnapshotCopyBucket": "copies",
    "AlarmTopicArn": "arn:aws:sns:us-east-1:000000000000:alarms",
    "PermissionsBoundary": "arn:aws:iam::000000000000:policy/boundary",
    "OfALaterRelease": "on",
}
COPIED_OBJECTS = {
    OLD_SNAPSHOT_KEY: "",
    NEW_SNAPSHOT_KEY: "",
    f"{FOLDER}authority.json": "",
    f"{FOLDER}parameters.json": json.dumps(LOST_STACK_PARAMETERS),
}


def create_bucket(
    objects: dict[str, str], bucket_region: str = "eu-west-1", error_code: str = ""
) -> FakeAccount:
    """Return an account in eu-west-1 with the bucket ``copies``, whose listing fails if there is an error code."""
    account = FakeAccount()
    account.s3.buckets["copies"] = bucket_region
    for key, text in objects.items():
        account.s3.add_object("copies", key, text.encode())
    if error_code:
        account.responses["list_objects_v2"] = build_error(error_code)
    return account


def resolve_restore_parameters(cloud: FakeAccount, url: str, *overrides: str) -> list[str]:
    """Return the ``NAME=VALUE`` parameters with which a new stack is restored from this S3 URL."""
    return snapshot_copies.find_snapshot_and_build_new_stack_parameters(
        cloud.connect(), url, overrides, lambda _: None
    )


@pytest.mark.parametrize("address", ["s3://copies", "s3://copies/", f"s3://copies/{FOLDER}"])
def test_newest_copy_is_restored_with_region_independent_parameters(address: str) -> None:
    assert resolve_restore_parameters(create_bucket(COPIED_OBJECTS), address, "ClusterSize=3") == [
        f"RestoreFrom=s3://copies/{NEW_SNAPSHOT_KEY}",
        "ClusterName=orders",
        "Domain=orders.internal",
        "PermissionsBoundary=arn:aws:iam::000000000000:policy/boundary",
        f"ExistingTlsBucketKey=copies/{FOLDER}authority.json",
        "ClusterSize=3",
    ]


def test_omitted_parameters_are_reported() -> None:
    messages: list[str] = []
    snapshot_copies.find_snapshot_and_build_new_stack_parameters(
        create_bucket(COPIED_OBJECTS).connect(), "s3://copies", (), messages.append
    )
    omitted = "VpcId, SnapshotCopyBucket, AlarmTopicArn, OfALaterRelease"
    assert messages == [
        f"The cluster starts from s3://copies/{NEW_SNAPSHOT_KEY}",
        f"Parameters of the lost region are left out: {omitted}",
    ]


def test_an_older_copy_is_restored_in_the_same_way() -> None:
    newest, older = (
        resolve_restore_parameters(create_bucket(COPIED_OBJECTS), address)
        for address in ("s3://copies", f"s3://copies/{OLD_SNAPSHOT_KEY}")
    )
    assert older == [f"RestoreFrom=s3://copies/{OLD_SNAPSHOT_KEY}", *newest[1:]]


def test_snapshots_of_earlier_release_need_no_parameters_file() -> None:
    """The user has copied the stack's bucket manually. The final snapshot of a deleted stack has a name prefix."""
    last = "etcd/snapshots/last-20261222T100000Z-r9-etcd-2.db"
    objects = {"etcd/snapshots/20261222T090000Z-r7-etcd-1.db": "", last: "", "etcd/pki/authority": ""}
    assert resolve_restore_parameters(create_bucket(objects), "s3://copies/etcd/") == [
        f"RestoreFrom=s3://copies/{last}"
    ]


@pytest.mark.parametrize("beside", [{}, {OLD_SNAPSHOT_KEY: ""}])
@pytest.mark.parametrize(
    "name", ["20261224T090000Z-x.db", "last-20261224T090000Z-manual", "20261224T240000Z-r7-etcd-1.db"]
)
def test_the_newest_snapshot_can_have_any_name_that_release_0_5_accepted(
    name: str, beside: dict[str, str]
) -> None:
    key = f"{FOLDER}snapshots/{name}"
    cloud = create_bucket({**beside, key: "", f"{FOLDER}snapshots/monday.db": ""})
    assert resolve_restore_parameters(cloud, "s3://copies/") == [f"RestoreFrom=s3://copies/{key}"]


def test_url_of_single_file_is_used_unchanged() -> None:
    assert resolve_restore_parameters(create_bucket({}), "s3://b/monday", "Tls=off") == [
        "RestoreFrom=s3://b/monday",
        "Tls=off",
    ]


@pytest.mark.parametrize(
    ("cloud", "words", "message"),
    [
        (
            create_bucket({}, error_code="NoSuchBucket"),
            (),
            "cannot read the bucket copies: NoSuchBucket",
        ),
        (
            create_bucket({}, error_code="AccessDenied"),
            (),
            "cannot read the bucket copies: AccessDenied",
        ),
        (
            create_bucket({}),
            (),
            "s3://copies/ has no snapshot of a cluster: name another bucket or folder",
        ),
        (
            create_bucket(COPIED_OBJECTS, "us-east-2"),
            (),
            "the bucket copies is in us-east-2, .* add --region us-east-2",
        ),
        (
            create_bucket(COPIED_OBJECTS),
            ("ClusterName=users",),
            "has copies of the cluster orders: leave out ClusterName",
        ),
        (
            create_bucket({**COPIED_OBJECTS, NEW_SNAPSHOT_KEY.replace("/etcd/", "/users/"): ""}),
            (),
            f"several clusters, so name one of them: s3://copies/{FOLDER}, s3://copies/.*/users/",
        ),
    ],
)
def test_a_bucket_that_cannot_be_used_is_refused_before_anything_is_created(
    cloud: FakeAccount, words: tuple[str, ...], message: str
) -> None:
    with pytest.raises(CommandError, match=message):
        resolve_restore_parameters(cloud, "s3://copies/", *words)
