"""Test the copies in another region: their contents, and the behaviour when their bucket fails."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any
from unittest.mock import MagicMock

import pytest
from botocore.stub import Stubber

from etcd_resize.aws import multipart
from etcd_resize.aws.copy_bucket import CopyBucket
from etcd_resize.errors import Forbidden, Refused
from etcd_resize.handlers.health import check_cluster_health
from etcd_resize.handlers.maintenance import run_maintenance_action
from etcd_resize.maintenance.renewal import renew_certificates_of_all_stacks
from etcd_resize.maintenance.report.metrics import build_metrics
from etcd_resize.model.specs import RestoreSnapshot
from tests.support.fakes.builders.events import STATE_PREFIX
from tests.support.fakes.services.bucket import FakeBucket
from tests.support.fakes.stacks.failure_scenarios import format_problems
from tests.support.fakes.stacks.offsite_copies import COPY_PREFIX, create_stack_with_copy_bucket
from tests.support.fakes.stacks.stack import FakeStack

HOUR_SECONDS = 3600.0


def run_snapshot_action(world: FakeStack) -> dict[str, str]:
    world.bucket.stored_at = world.clock.now
    return run_maintenance_action(world.stack(), {"action": "snapshot"}, 60.0)


def collect_warnings(world: FakeStack) -> tuple[str, ...]:
    report = check_cluster_health(world.stack(), 2 * HOUR_SECONDS)
    assert report
    return format_problems(report.warnings)


def test_restored_cluster_keeps_authority_and_revokes_lost_members() -> None:
    lost = create_stack_with_copy_bucket()
    lost.create_cluster(2)
    first, second = lost.bucket.read_state(STATE_PREFIX)[0].members
    renew_certificates_of_all_stacks(lost.create_services())
    authority = lost.copy_bucket.documents[f"{COPY_PREFIX}authority.json"]
    copy = "copies/authority.json"
    restored = FakeStack(
        clock=lost.clock,
        settings={"Tls": "on", "ExistingTlsBucketKey": copy, "RestoreFrom": "s3://copies/a.db"},
        bucket=FakeBucket(
            key_store={copy: authority},
            restorations={"s3://copies/a.db": RestoreSnapshot("s3://copies/a.db", "00", 1, "3.5.0", ())},
        ),
    )
    same = [json.loads(world.bucket.key_store["etcd/pki/authority"]) for world in (lost, restored)]
    assert same[0] == same[1]
    revoked = json.loads(restored.bucket.key_store["etcd/pki/revoked"])
    assert {first.certificates[0][0], second.certificates[0][0]} <= revoked.keys()
    restored.create_cluster(1)  # a member joins with this authority
    restored.send_settings_event(ExistingTlsBucketKey="")  # The stack now has its own copy of the authority.
    assert json.loads(restored.bucket.key_store["etcd/pki/authority"]) == same[0]


def test_a_new_cluster_refuses_an_authority_that_cannot_sign() -> None:
    settings = {"Tls": "on", "ExistingTlsBucketKey": "copies/a.json", "RestoreFrom": "s3://copies/a.db"}
    with pytest.raises(Refused, match=r"no certificate authority at copies/a\.json"):
        FakeStack(settings=settings)
    with pytest.raises(Refused, match=r"authority at copies/a\.json cannot be used"):
        FakeStack(settings=settings, bucket=FakeBucket(key_store={"copies/a.json": b"{}"}))


@pytest.mark.parametrize("document", [b"-----BEGIN", b"[]"])
def test_a_new_cluster_does_not_take_an_authority_that_is_not_json_for_an_empty_one(document: bytes) -> None:
    settings = {"Tls": "on", "ExistingTlsBucketKey": "copies/a.json", "RestoreFrom": "s3://copies/a.db"}
    with pytest.raises(Refused, match=r"copies/a\.json cannot be used: it is not a JSON object"):
        FakeStack(settings=settings, bucket=FakeBucket(key_store={"copies/a.json": document}))


def test_a_snapshot_is_copied_with_the_parameters_of_its_stack() -> None:
    world = create_stack_with_copy_bucket(Domain="db.internal", EtcdVersion="3.5.37")
    world.create_cluster(1)
    world.send_settings_event(EtcdVersion="")
    taken = run_snapshot_action(world)["Snapshot"]
    assert world.copy_bucket.copied == {f"{COPY_PREFIX}snapshots/{taken.rpartition('/')[2]}": taken}
    renew_certificates_of_all_stacks(world.create_services())
    parameters = json.loads(world.copy_bucket.documents[f"{COPY_PREFIX}parameters.json"])
    assert parameters["Domain"] == "db.internal"
    assert parameters["EtcdVersion"].startswith("3.5."), (
        "a new cluster may get a version that cannot read the data"
    )
    world.clock.now += HOUR_SECONDS
    report = check_cluster_health(world.stack(), 2 * HOUR_SECONDS)
    assert report
    assert report.observed.copy_age == pytest.approx(HOUR_SECONDS, abs=60)


def test_failed_copy_is_warning_and_does_not_fail_snapshot() -> None:
    world = create_stack_with_copy_bucket()
    world.create_cluster(1)
    run_snapshot_action(world)
    world.copy_bucket.broken = "cannot copy: AccessDenied"
    world.clock.now += 3 * HOUR_SECONDS
    assert run_snapshot_action(world)["Snapshot"]
    assert collect_warnings(world) == ("the newest snapshot was not copied: cannot copy: AccessDenied",)
    report = check_cluster_health(world.stack(), 2 * HOUR_SECONDS)
    assert report
    (used,) = (metric.value for metric in build_metrics(report) if metric.name == "SnapshotAgeUsed")
    assert used > 100  # raises the alarm
    world.copy_bucket.broken = ""
    run_snapshot_action(world)
    assert collect_warnings(world) == ()


def test_failing_copy_bucket_blocks_only_deploy_that_configures_it() -> None:
    world = create_stack_with_copy_bucket()
    world.create_cluster(1)
    world.copy_bucket.broken = "the other region is down"
    world.send_settings_event(ClusterSize="2")
    with pytest.raises(Refused, match="the other region is down"):
        renew_certificates_of_all_stacks(world.create_services())
    with pytest.raises(Refused, match="the other region is down"):
        world.send_settings_event(SnapshotCopyBucket="other")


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


def stub_object_lock(s3: Stubber, **rule: Any) -> None:
    configuration = {"ObjectLockEnabled": "Enabled", **rule}
    s3.add_response("get_object_lock_configuration", {"ObjectLockConfiguration": configuration})


DEFAULT_RETENTION = {"Rule": {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 14}}}


def stub_bucket_region(s3: Stubber, region: str) -> None:
    s3.add_response("head_bucket", {"ResponseMetadata": {"HTTPHeaders": {"x-amz-bucket-region": region}}})


def test_copy_bucket_without_object_lock_retention_is_refused(bucket: CopyBucket, s3: Stubber) -> None:
    s3.add_client_error("get_object_lock_configuration", "ObjectLockConfigurationNotFoundError")
    with pytest.raises(Refused, match="copies has no Object Lock with a default retention"):
        bucket.check_is_offsite_with_object_lock("1")
    stub_object_lock(s3)
    with pytest.raises(Refused, match="copies has no Object Lock with a default retention"):
        bucket.check_is_offsite_with_object_lock("1")
    s3.add_client_error("get_object_lock_configuration", "NoSuchBucket", "It does not exist")
    with pytest.raises(Refused, match="cannot use SnapshotCopyBucket copies: NoSuchBucket"):
        bucket.check_is_offsite_with_object_lock("1")
    s3.add_client_error("get_object_lock_configuration", "AccessDenied")
    with pytest.raises(Forbidden, match="AccessDenied"):
        bucket.check_is_offsite_with_object_lock("1")


def test_a_bucket_in_the_same_region_must_be_of_another_account(bucket: CopyBucket, s3: Stubber) -> None:
    stub_object_lock(s3, **DEFAULT_RETENTION)
    stub_bucket_region(s3, "us-east-1")
    bucket.check_is_offsite_with_object_lock("1")
    stub_object_lock(s3, **DEFAULT_RETENTION)
    stub_bucket_region(s3, "eu-west-1")
    s3.add_client_error(
        "get_object_lock_configuration", "AccessDenied"
    )  # The request fails its condition that account 1 owns the bucket.
    bucket.check_is_offsite_with_object_lock("1")
    stub_object_lock(s3, **DEFAULT_RETENTION)
    stub_bucket_region(s3, "eu-west-1")
    stub_object_lock(s3, **DEFAULT_RETENTION)
    with pytest.raises(Refused, match="in the region and the account of the stack"):
        bucket.check_is_offsite_with_object_lock("1")


def test_a_large_snapshot_is_copied_in_parts_with_its_metadata(
    bucket: CopyBucket, s3: Stubber, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(multipart, "COPY_PART_BYTES", 10)
    monkeypatch.setattr(multipart, "MAX_PARALLEL_COPIES", 1)
    s3.add_response("head_object", {"ContentLength": 25, "ETag": "e", "Metadata": {"version": "3.6.17"}})
    to = {"Bucket": "copies", "Key": "k"}
    begun = {**to, "Metadata": {"version": "3.6.17"}, "ServerSideEncryption": "AES256"}
    s3.add_response("create_multipart_upload", {"UploadId": "u"}, begun)
    for number, part in enumerate(("0-9", "10-19", "20-24"), 1):
        expected = {
            "CopySource": {"Bucket": "b", "Key": "a"},
            "CopySourceIfMatch": "e",
            "CopySourceRange": f"bytes={part}",
            "PartNumber": number,
        }
        answer = {"CopyPartResult": {"ETag": str(number)}}
        s3.add_response("upload_part_copy", answer, {**to, **expected, "UploadId": "u"})
    parts = [{"PartNumber": number, "ETag": str(number)} for number in (1, 2, 3)]
    s3.add_response(
        "complete_multipart_upload", {}, {**to, "UploadId": "u", "MultipartUpload": {"Parts": parts}}
    )
    bucket.copy_object("s3://b/a", "k")


@pytest.mark.parametrize("size", [100, multipart.COPY_PART_BYTES + 1], ids=["whole", "in parts"])
def test_every_write_to_the_bucket_names_the_key_of_the_copies(
    size: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    key, s3 = "arn:aws:kms:eu-west-2:000000000000:key/copies", MagicMock()
    s3.head_object.return_value = {"ETag": "1", "ContentLength": size, "Metadata": {}}
    monkeypatch.setattr(CopyBucket, "_s3", s3)
    monkeypatch.setattr(CopyBucket, "check_is_offsite_with_object_lock", lambda *_: None)
    monkeypatch.setattr(FakeStack, "open_copy_bucket", staticmethod(CopyBucket))
    world = create_stack_with_copy_bucket(SnapshotCopyKeyArn=key)
    world.create_cluster(1)
    run_snapshot_action(world)
    operations = (s3.put_object, s3.copy_object, s3.create_multipart_upload)
    writes = [call.kwargs for operation in operations for call in operation.call_args_list]
    names = {write["Key"].removeprefix(COPY_PREFIX).partition("/")[0] for write in writes}
    assert names == {"authority.json", "parameters.json", "snapshots", "key-check.json"}
    assert {(write["SSEKMSKeyId"], write["BucketKeyEnabled"]) for write in writes} == {(key, False)}
