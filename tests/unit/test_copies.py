"""Copies in another region: what they have in them, and what happens if that bucket fails."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import pytest
from botocore.stub import Stubber

from etcd_resize.aws import copy_bucket
from etcd_resize.aws.copy_bucket import CopyBucket
from etcd_resize.errors import Refused, Retryable
from etcd_resize.model.specs import Restoration
from etcd_resize.upkeep.health import examine
from etcd_resize.upkeep.maintenance import maintain
from etcd_resize.upkeep.renewal import renew
from etcd_resize.upkeep.report import as_metrics
from tests.support.events import PREFIX
from tests.support.fake_bucket import FakeBucket
from tests.support.fake_clock import FakeClock
from tests.support.fake_stack import FakeStack
from tests.support.troubles import texts

FOLDER = "000000000000/eu-west-1/etcd/"
HOUR = 3600.0


def copying(**settings: str) -> FakeStack:
    clock = FakeClock(now=1_795_000_000.0)
    return FakeStack(clock=clock, settings={"Tls": "on", "SnapshotCopyBucket": "copies", **settings})


def snapshot(world: FakeStack) -> dict[str, str]:
    world.bucket.stored_at = world.clock.now
    return maintain(world.stack(), {"action": "snapshot"}, 60.0)


def warnings(world: FakeStack) -> tuple[str, ...]:
    report = examine(world.stack(), 2 * HOUR)
    assert report
    return texts(report.warnings)


def test_a_restored_cluster_has_the_same_authority_and_revokes_the_members_of_the_lost_one() -> None:
    lost = copying()
    lost.grown(2)
    first, second = lost.bucket.state(PREFIX)[0].members
    renew(lost.services())
    authority = lost.copy_bucket.documents[f"{FOLDER}authority.json"]
    copy = "copies/authority.json"
    restored = FakeStack(
        clock=lost.clock,
        settings={"Tls": "on", "ExistingTlsBucketKey": copy, "RestoreFrom": "s3://copies/a.db"},
        bucket=FakeBucket(
            key_store={copy: authority},
            restorations={"s3://copies/a.db": Restoration("s3://copies/a.db", "00", 1, "3.5.0", ())},
        ),
    )
    same = [json.loads(world.bucket.key_store["etcd/pki/authority"]) for world in (lost, restored)]
    assert same[0] == same[1]
    revoked = json.loads(restored.bucket.key_store["etcd/pki/revoked"])
    assert {first.certificates[0][0], second.certificates[0][0]} <= revoked.keys()
    restored.grown(1)  # a member joins with this authority
    restored.set(ExistingTlsBucketKey="")  # it has its own copy now
    assert json.loads(restored.bucket.key_store["etcd/pki/authority"]) == same[0]


def test_a_new_cluster_refuses_an_authority_that_cannot_sign() -> None:
    settings = {"Tls": "on", "ExistingTlsBucketKey": "copies/a.json", "RestoreFrom": "s3://copies/a.db"}
    with pytest.raises(Refused, match=r"no certificate authority at copies/a\.json"):
        FakeStack(settings=settings)
    with pytest.raises(Refused, match=r"authority at copies/a\.json cannot be used"):
        FakeStack(settings=settings, bucket=FakeBucket(key_store={"copies/a.json": b"{}"}))


def test_a_snapshot_is_copied_with_the_parameters_of_its_stack() -> None:
    world = copying(Domain="db.internal", EtcdVersion="3.5.36")
    world.grown(1)
    world.set(EtcdVersion="")
    taken = snapshot(world)["Snapshot"]
    assert world.copy_bucket.copied == {f"{FOLDER}snapshots/{taken.rpartition('/')[2]}": taken}
    renew(world.services())
    parameters = json.loads(world.copy_bucket.documents[f"{FOLDER}parameters.json"])
    assert parameters["Domain"] == "db.internal"
    assert parameters["EtcdVersion"].startswith("3.5."), (
        "a new cluster may get a version that cannot read the data"
    )
    world.clock.now += HOUR
    report = examine(world.stack(), 2 * HOUR)
    assert report
    assert report.observed.copy_age == pytest.approx(HOUR, abs=60)


def test_a_copy_that_fails_is_a_warning_and_no_failed_snapshot() -> None:
    world = copying()
    world.grown(1)
    snapshot(world)
    world.copy_bucket.broken = "cannot copy: AccessDenied"
    world.clock.now += 3 * HOUR
    assert snapshot(world)["Snapshot"]
    assert warnings(world) == ("the newest snapshot was not copied: cannot copy: AccessDenied",)
    report = examine(world.stack(), 2 * HOUR)
    assert report
    (used,) = (metric.value for metric in as_metrics(report) if metric.name == "SnapshotAgeUsed")
    assert used > 100  # raises the alarm
    world.copy_bucket.broken = ""
    snapshot(world)
    assert warnings(world) == ()


def test_a_bucket_that_fails_prevents_only_the_deploy_that_names_it() -> None:
    world = copying()
    world.grown(1)
    world.copy_bucket.broken = "the other region is down"
    world.set(ClusterSize="2")
    with pytest.raises(Refused, match="the other region is down"):
        renew(world.services())
    with pytest.raises(Refused, match="the other region is down"):
        world.set(SnapshotCopyBucket="other")


# --- S3 ---


@pytest.fixture
def bucket(monkeypatch: pytest.MonkeyPatch) -> CopyBucket:
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
        monkeypatch.setenv(name, "x")
    monkeypatch.setenv("AWS_DEFAULT_REGION", "eu-west-1")
    monkeypatch.delenv("AWS_ENDPOINT_URL", raising=False)
    return CopyBucket("copies")


@pytest.fixture
def s3(bucket: CopyBucket) -> Iterator[Stubber]:
    with Stubber(bucket._s3) as stubbed:
        yield stubbed
        stubbed.assert_no_pending_responses()


def lock(s3: Stubber, **rule: Any) -> None:
    configuration = {"ObjectLockEnabled": "Enabled", **rule}
    s3.add_response("get_object_lock_configuration", {"ObjectLockConfiguration": configuration})


RETAINED = {"Rule": {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 14}}}


def in_region(s3: Stubber, region: str) -> None:
    s3.add_response("head_bucket", {"ResponseMetadata": {"HTTPHeaders": {"x-amz-bucket-region": region}}})


def test_copies_that_could_be_deleted_are_refused(bucket: CopyBucket, s3: Stubber) -> None:
    s3.add_client_error("get_object_lock_configuration", "ObjectLockConfigurationNotFoundError")
    with pytest.raises(Refused, match="copies has no Object Lock with a default retention"):
        bucket.check("1")
    lock(s3)
    with pytest.raises(Refused, match="copies has no Object Lock with a default retention"):
        bucket.check("1")
    s3.add_client_error("get_object_lock_configuration", "NoSuchBucket", "It does not exist")
    with pytest.raises(Refused, match="cannot use SnapshotCopyBucket copies: NoSuchBucket"):
        bucket.check("1")
    s3.add_client_error("get_object_lock_configuration", "AccessDenied")
    with pytest.raises(Retryable, match="AccessDenied"):
        bucket.check("1")


def test_a_bucket_in_the_same_region_must_be_of_another_account(bucket: CopyBucket, s3: Stubber) -> None:
    lock(s3, **RETAINED)
    in_region(s3, "us-east-1")
    bucket.check("1")
    lock(s3, **RETAINED)
    in_region(s3, "eu-west-1")
    s3.add_client_error(
        "get_object_lock_configuration", "AccessDenied"
    )  # the condition: owned by the account 1
    bucket.check("1")
    lock(s3, **RETAINED)
    in_region(s3, "eu-west-1")
    lock(s3, **RETAINED)
    with pytest.raises(Refused, match="in the region and the account of the stack"):
        bucket.check("1")


def test_a_large_snapshot_is_copied_in_parts_with_its_metadata(
    bucket: CopyBucket, s3: Stubber, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(copy_bucket, "PART_BYTES", 10)
    monkeypatch.setattr(copy_bucket, "PARTS_AT_ONCE", 1)
    s3.add_response("head_object", {"ContentLength": 25, "Metadata": {"version": "3.6.17"}})
    to = {"Bucket": "copies", "Key": "k"}
    begun = {**to, "Metadata": {"version": "3.6.17"}, "ServerSideEncryption": "AES256"}
    s3.add_response("create_multipart_upload", {"UploadId": "u"}, begun)
    for number, part in enumerate(("0-9", "10-19", "20-24"), 1):
        expected = {
            "CopySource": {"Bucket": "b", "Key": "a"},
            "CopySourceRange": f"bytes={part}",
            "PartNumber": number,
        }
        answer = {"CopyPartResult": {"ETag": str(number)}}
        s3.add_response("upload_part_copy", answer, {**to, **expected, "UploadId": "u"})
    parts = [{"PartNumber": number, "ETag": str(number)} for number in (1, 2, 3)]
    s3.add_response(
        "complete_multipart_upload", {}, {**to, "UploadId": "u", "MultipartUpload": {"Parts": parts}}
    )
    bucket.copy("s3://b/a", "k")
