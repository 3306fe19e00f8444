"""Test the code that calls S3 and EC2 against the playground.

The tests of the stored state also run against the fake bucket, so that both behave the same.
"""

from __future__ import annotations

import hashlib
import os
import socket
import ssl
import urllib.request
from collections.abc import Iterator
from dataclasses import replace
from unittest.mock import Mock

import pytest

from etcd_resize.aws.bucket import Bucket
from etcd_resize.aws.bucket.snapshots import SnapshotUploadStore
from etcd_resize.aws.ec2 import Instances
from etcd_resize.aws.multipart import MIN_PART_BYTES, PART_BYTES, SourceObject, copy_object
from etcd_resize.aws.restore_folder import RestoreFolder
from etcd_resize.aws.vpc import S3Endpoints
from etcd_resize.errors import Overtaken, Refused, Retryable
from etcd_resize.gate import LEASE_SECONDS, DisruptionGate, LockHeld, LockStore
from etcd_resize.model.identity import DesiredMember, Identity
from etcd_resize.model.records import LockRecord, ManagedMember, MemberRecord, State, StoredSettings
from etcd_resize.model.restart_lock import RestartLock
from etcd_resize.model.specs import RestoreSnapshot
from etcd_resize.planning.network.vpc import plan_acquire_s3_endpoint, plan_release_s3_endpoint
from etcd_resize.resources.network.s3_endpoint import reconcile_s3_endpoints
from etcd_resize_cli.cloud.s3.stored_state import open_state_store
from playground.client.local import Playground
from tests.support.fakes.clock import FakeClock
from tests.support.fakes.services.bucket import FakeBucket

pytestmark = [pytest.mark.stack, pytest.mark.ci]

IDENTITY = Identity("etcd", "etcd-2", "10.0.0.2")
PREFIX = "etcd/stacks/etcd"
MEMBER_RECORD = MemberRecord(
    "added", "request", (("Name", "etcd-2"), ("UserData", "e30=")), (("VolumeSize", "20"),)
)
MANAGED_MEMBER = ManagedMember(
    DesiredMember(IDENTITY, "i-1"),
    protected=True,
    certificates=(("ab", 1.5),),
    settings=MEMBER_RECORD.settings,
)
STATE = State(
    "arn:stack",
    LockRecord("event", 2, 1.5, ("past",)),
    2**63,
    "first",
    (("b",), ("a",)),
    members=(MANAGED_MEMBER,),
)


@pytest.fixture
def aws(playground: Playground, monkeypatch: pytest.MonkeyPatch) -> Playground:
    for name, value in playground.aws_variables.items():
        monkeypatch.setenv(name, value)
    return playground


@pytest.fixture(params=["fake", "real"])
def bucket(request: pytest.FixtureRequest, aws: Playground) -> Bucket | FakeBucket:
    if request.param == "fake":
        return FakeBucket().open_store()
    name = f"journal-{os.getpid()}-{abs(hash(request.node.name)) % 10**6}"
    aws.client("s3").create_bucket(Bucket=name)
    return Bucket(name)


def test_member_record_round_trips(bucket: Bucket | FakeBucket) -> None:
    assert bucket.read_member_record(IDENTITY) is None
    assert bucket.write_member_record_if_unchanged(IDENTITY, MEMBER_RECORD)
    assert bucket.read_member_record(IDENTITY) == MEMBER_RECORD


def test_state_is_written_only_if_unchanged_since_it_was_read(bucket: Bucket | FakeBucket) -> None:
    assert bucket.read_state(PREFIX) == (State(), "")
    first = bucket.write_state(PREFIX, STATE, "")
    assert bucket.read_state(PREFIX) == (STATE, first)
    with pytest.raises(Overtaken):
        # This writer read before any state existed.
        bucket.write_state(PREFIX, State("another"), "")
    second = bucket.write_state(PREFIX, replace(STATE, settled=True), first)
    with pytest.raises(Overtaken):
        bucket.write_state(PREFIX, State("another"), first)
    assert bucket.read_state(PREFIX) == (replace(STATE, settled=True), second)


def test_settings_round_trip_with_their_restore_source(bucket: Bucket | FakeBucket) -> None:
    assert bucket.read_settings(PREFIX) is None
    stored = StoredSettings(
        "arn", (("Tls", "on"),), (("Tls", "off"),), "3.6.17", RestoreSnapshot("s3://a/b", "5c", 9)
    )
    bucket.write_settings(PREFIX, stored)
    assert bucket.read_settings(PREFIX) == stored


def test_object_is_replaced_only_if_unchanged_since_it_was_read(bucket: Bucket | FakeBucket) -> None:
    assert bucket.read_pki_object("etcd", "pki/revoked") is None
    assert bucket.replace_pki_object_if_unchanged("etcd", "pki/revoked", b"1")
    assert not bucket.replace_pki_object_if_unchanged(
        "etcd", "pki/revoked", b"2"
    )  # The last read found no value.
    assert bucket.read_pki_object("etcd", "pki/revoked") == b"1"
    bucket.write_encrypted_pki_object("etcd", "pki/revoked", b"3")
    assert not bucket.replace_pki_object_if_unchanged("etcd", "pki/revoked", b"2")
    assert bucket.read_pki_object("etcd", "pki/revoked") == b"3"
    assert bucket.replace_pki_object_if_unchanged("etcd", "pki/revoked", b"4")


def test_restart_lock_round_trips(bucket: Bucket | FakeBucket) -> None:
    assert bucket.read_restart_lock(PREFIX) == RestartLock()
    for lock in (RestartLock(1.5, "token", "a test", members=("a1",)), RestartLock()):
        assert bucket.write_restart_lock(PREFIX, lock)
        assert bucket.read_restart_lock(PREFIX) == lock


@pytest.mark.parametrize("is_command_first", [True, False])
def test_function_and_command_exclude_each_other_even_after_a_holder_times_out(
    aws: Playground, *, is_command_first: bool
) -> None:
    name, clock, step = f"restarts-{os.getpid()}-{is_command_first:d}", FakeClock(), Mock(needs_lock=True)
    aws.client("s3").create_bucket(Bucket=name)
    stores: list[LockStore] = [
        Bucket(name),
        open_state_store(Mock(client=aws.client), Mock(get_output=lambda _: name)),
    ]
    first, second = reversed(stores) if is_command_first else stores
    assert first.read_restart_lock(PREFIX) == second.read_restart_lock(PREFIX) == RestartLock()
    assert first.write_restart_lock(PREFIX, RestartLock(1.0))
    assert not second.write_restart_lock(PREFIX, RestartLock(2.0))
    aws.client("s3").put_object(Bucket=name, Key=f"{PREFIX}/restarts.json", Body=b"damaged")
    with DisruptionGate(second, PREFIX, clock, "the second") as later:
        with DisruptionGate(first, PREFIX, clock, "the first") as earlier:
            assert earlier.reserve(step)
            with pytest.raises(LockHeld, match="the first"):
                later.reserve(step)
            clock.sleep(LEASE_SECONDS + 1)
            assert later.reserve(step)
        with pytest.raises(LockHeld, match="the second"):
            earlier.reserve(step)
    assert first.read_restart_lock(PREFIX) == second.read_restart_lock(PREFIX) == RestartLock()
    assert first.write_restart_lock(PREFIX, RestartLock(1.0))
    assert not second.write_restart_lock(PREFIX, RestartLock(2.0))


def test_snapshot_is_stored_unchanged(aws: Playground) -> None:
    aws.client("s3").create_bucket(Bucket="snapshots")
    chunks = [os.urandom(1 << 20) for _ in range(18)]  # This makes three parts, the last one short.
    uri = Bucket("snapshots").upload_snapshot("etcd", "now", iter([*chunks, b"", b"end"]))
    assert uri == "s3://snapshots/etcd/snapshots/now.db"
    stored = aws.client("s3").get_object(Bucket="snapshots", Key="etcd/snapshots/now.db")["Body"].read()
    assert stored == b"".join(chunks) + b"end"


@pytest.mark.parametrize("mebibytes", [1, 18])
def test_interrupted_snapshot_leaves_no_object_or_upload(aws: Playground, mebibytes: int) -> None:
    def stream_then_fail() -> Iterator[bytes]:
        yield from (os.urandom(1 << 20) for _ in range(mebibytes))
        raise Retryable("the snapshot is incomplete or damaged")

    s3, name = aws.client("s3"), f"broken-{mebibytes}"
    s3.create_bucket(Bucket=name)
    with pytest.raises(Retryable, match="is incomplete or damaged"):
        Bucket(name).upload_snapshot("etcd", "now", stream_then_fail())
    assert s3.list_objects_v2(Bucket=name)["KeyCount"] == 0
    assert s3.list_multipart_uploads(Bucket=name).get("Uploads", []) == []


def test_small_snapshot_chunks_are_combined_into_multipart_parts(
    aws: Playground,
) -> None:
    s3 = aws.client("s3")
    s3.create_bucket(Bucket="parts")
    chunk = os.urandom(32_768)  # etcd sends chunks of this size.
    SnapshotUploadStore("parts").upload_snapshot("etcd", "now", iter([chunk] * 576))  # 18 MiB
    etag = s3.head_object(Bucket="parts", Key="etcd/snapshots/now.db")["ETag"].strip('"')
    assert etag.endswith("-3"), "the number of parts"


def test_final_snapshot_is_copied_inside_s3_and_stored_only_if_it_is_intact(
    aws: Playground, caplog: pytest.LogCaptureFixture
) -> None:
    s3, folder = aws.client("s3"), RestoreFolder("final")
    s3.create_bucket(Bucket="final")
    database = os.urandom(PART_BYTES + 4096)
    digest = hashlib.sha256(database).digest()
    for key, content in {"database": database, "digest": digest, "wrong-digest": digest[::-1]}.items():
        s3.put_object(Bucket="final", Key=key, Body=content)
    with pytest.raises(Retryable, match="incomplete or damaged"):
        folder.verify_and_store_snapshot(
            "etcd", "last", ["s3://final/database", "s3://final/wrong-digest"], "3.6.0"
        )
    assert s3.list_objects_v2(Bucket="final", Prefix="etcd/")["KeyCount"] == 0
    assert s3.list_multipart_uploads(Bucket="final").get("Uploads", []) == []
    folder.verify_and_store_snapshot("etcd", "last", ["s3://final/database", "s3://final/digest"], "3.6.0")
    stored = s3.get_object(Bucket="final", Key="etcd/snapshots/last.db")
    assert hashlib.sha256(stored["Body"].read()).digest() == hashlib.sha256(database + digest).digest()
    assert stored["Metadata"] == {"version": "3.6.0"}
    assert stored["ETag"].endswith('-2"'), "the number of parts"
    assert "the copy failed" not in caplog.text


def test_upload_with_a_kms_key_is_verified_by_s3_and_stored_only_if_it_is_intact(
    aws: Playground, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO")
    s3, folder = aws.client("s3"), RestoreFolder("encrypted")
    key_arn = aws.client("kms").create_key()["KeyMetadata"]["Arn"]
    rule = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "aws:kms", "KMSMasterKeyID": key_arn}}
    s3.create_bucket(Bucket="encrypted")
    s3.put_bucket_encryption(Bucket="encrypted", ServerSideEncryptionConfiguration={"Rules": [rule]})

    database = os.urandom(MIN_PART_BYTES)
    snapshot = database + hashlib.sha256(database).digest()
    md5 = hashlib.md5(snapshot, usedforsecurity=False).hexdigest()

    def upload_and_store(content: bytes) -> None:
        s3.put_object(Bucket="encrypted", Key="upload", Body=content)
        folder.verify_and_store_snapshot("etcd", "last", ["s3://encrypted/upload"], "3.6.0", md5)

    for damaged in (
        bytes(512) + snapshot[512:],
        database + bytes(32),
        snapshot + bytes(512),
        snapshot[:-512],
    ):
        with pytest.raises(Retryable, match="incomplete or damaged"):
            upload_and_store(damaged)
    assert s3.list_objects_v2(Bucket="encrypted", Prefix="etcd/")["KeyCount"] == 0
    assert s3.list_multipart_uploads(Bucket="encrypted").get("Uploads", []) == []

    caplog.clear()
    upload_and_store(snapshot)

    assert "is downloaded" not in caplog.text
    stored = s3.get_object(Bucket="encrypted", Key="etcd/snapshots/last.db")
    assert hashlib.sha256(stored["Body"].read()).digest() == hashlib.sha256(snapshot).digest()
    assert (stored["Metadata"], stored["SSEKMSKeyId"]) == ({"version": "3.6.0"}, key_arn)


@pytest.mark.parametrize("part_bytes", [PART_BYTES, 2 * PART_BYTES])
def test_whole_object_is_copied_with_its_new_metadata_unless_it_has_changed(
    aws: Playground, monkeypatch: pytest.MonkeyPatch, part_bytes: int
) -> None:
    monkeypatch.setattr("etcd_resize.aws.multipart.COPY_PART_BYTES", part_bytes)
    s3, name, content = aws.client("s3"), f"whole-{part_bytes}", os.urandom(PART_BYTES + 32)
    s3.create_bucket(Bucket=name)
    etag = s3.put_object(Bucket=name, Key="source", Body=content)["ETag"]
    source, destination = (
        SourceObject(f"s3://{name}/source", etag, len(content)),
        {"Bucket": name, "Key": "copy"},
    )
    copy_object(s3, source, destination, Metadata={"version": "3.6.0"})
    s3.put_object(Bucket=name, Key="source", Body=content[::-1])
    with pytest.raises(s3.exceptions.ClientError, match="PreconditionFailed"):
        copy_object(s3, source, destination)
    stored = s3.get_object(**destination)
    assert hashlib.sha256(stored["Body"].read()).digest() == hashlib.sha256(content).digest()
    assert stored["Metadata"] == {"version": "3.6.0"}
    assert s3.list_multipart_uploads(Bucket=name).get("Uploads", []) == []


def test_local_s3_does_not_offer_http2(aws: Playground) -> None:
    """Real S3 does not offer it either, and an instance's upload would take several times as long with it."""
    context = ssl.create_default_context(cafile=aws.certificate_path)
    context.set_alpn_protocols(["h2", "http/1.1"])
    with (
        socket.create_connection(("127.0.0.1", aws.port)) as connection,
        context.wrap_socket(connection, server_hostname="127.0.0.1") as tls,
    ):
        assert tls.selected_alpn_protocol() == "http/1.1"


def test_invalid_or_missing_snapshot_is_not_restored(aws: Playground) -> None:
    s3 = aws.client("s3")
    s3.create_bucket(Bucket="foreign")
    s3.put_object(Bucket="foreign", Key="text.db", Body=b"not a database" * 1000)
    s3.put_object(Bucket="foreign", Key="zeros.db", Body=bytes(16_384 + 32))
    for key, message in {
        "text.db": "cannot restore s3://foreign/text.db: it is incomplete, or not a snapshot: it has 14000 bytes",
        "zeros.db": "cannot restore s3://foreign/zeros.db: it is not a snapshot of etcd",
        "nothing.db": "cannot read s3://foreign/nothing.db: ",
    }.items():
        with pytest.raises(Refused, match=message):
            RestoreFolder("journal").describe_snapshot(f"s3://foreign/{key}")


def test_document_is_stored_unchanged_and_its_url_needs_no_credentials(
    bucket: Bucket | FakeBucket, aws: Playground, monkeypatch: pytest.MonkeyPatch
) -> None:
    document = bytes(range(256)) * 300
    monkeypatch.setattr("boto3.DEFAULT_SESSION", None)  # The session caches the first credentials.
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
        # The playground's S3 verifies signatures and knows these keys.
        monkeypatch.setenv(name, "test")
    url = bucket.upload_and_presign_user_data(IDENTITY, document)
    if not isinstance(bucket, Bucket):
        assert bucket.documents == {url: document}
        return
    digest = hashlib.sha256(document).hexdigest()[:16]
    key = f"etcd/userdata/etcd-2@10.0.0.2-{digest}"
    assert aws.client("s3").get_object(Bucket=bucket._name, Key=key)["Body"].read() == document
    trusted = ssl.create_default_context(cafile=aws.aws_variables["AWS_CA_BUNDLE"])
    for name in aws.aws_variables:
        monkeypatch.delenv(name)
    with urllib.request.urlopen(url, context=trusted) as response:  # noqa: S310 — it is https
        assert response.read() == document


def test_missing_bucket_raises_a_clear_error(aws: Playground) -> None:
    del aws
    with pytest.raises(
        Refused, match=r"cannot write etcd/members/etcd-2@10\.0\.0\.2\.json in the bucket nowhere: "
    ):
        Bucket("nowhere").write_member_record_if_unchanged(IDENTITY, MEMBER_RECORD)
    with pytest.raises(
        Refused, match=r"cannot store etcd/userdata/etcd-2@10\.0\.0\.2-\w{16} in the bucket nowhere: "
    ):
        Bucket("nowhere").upload_and_presign_user_data(IDENTITY, b"document")


def test_missing_instance_can_be_unprotected_but_not_protected(aws: Playground) -> None:
    del aws
    instances, removed = Instances(), "i-0123456789abcdef0"
    instances.unprotect(removed)
    assert not instances.is_protected(removed)
    assert instances.read_console_line(removed) == ""
    with pytest.raises(
        Refused, match=rf"cannot turn on the termination protection of {removed}: InvalidInstanceID\.NotFound"
    ):
        instances.protect(removed)
    with pytest.raises(Refused, match=rf"cannot look up the instance {removed}: InvalidInstanceID\.NotFound"):
        instances.verify_member_instance(DesiredMember(IDENTITY, removed), "arn:stack")


def test_unreachable_ec2_raises_a_clear_error_quickly(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {
        "AWS_ENDPOINT_URL": "https://127.0.0.1:9",
        "AWS_ACCESS_KEY_ID": "a",
        "AWS_SECRET_ACCESS_KEY": "b",
        "AWS_DEFAULT_REGION": "eu-west-1",
    }.items():
        monkeypatch.setenv(name, value)
    with pytest.raises(Refused, match=r"cannot look up the image ami-.*: AWS gave no answer"):
        Instances().describe_image("ami-0123456789abcdef0")


def test_stacks_of_a_vpc_share_its_s3_endpoint_and_the_last_one_deletes_it(aws: Playground) -> None:
    ec2 = aws.client("ec2")
    vpc = ec2.create_vpc(CidrBlock="10.7.0.0/16")["Vpc"]["VpcId"]
    tables = [ec2.create_route_table(VpcId=vpc)["RouteTable"]["RouteTableId"] for _ in range(2)]
    endpoints = S3Endpoints(vpc, "token")
    first, second = (f"arn:aws:cloudformation:us-east-1:000000000000:stack/{name}/1" for name in "ab")
    reconcile_s3_endpoints(
        endpoints, lambda: plan_acquire_s3_endpoint(endpoints.list_endpoints(), frozenset(tables[:1]), first)
    )
    (endpoint,) = endpoints.list_endpoints()
    reconcile_s3_endpoints(
        endpoints, lambda: plan_acquire_s3_endpoint(endpoints.list_endpoints(), frozenset(tables), second)
    )
    (shared,) = endpoints.list_endpoints()
    assert (shared.id, shared.tables) == (endpoint.id, frozenset(tables))
    for stack, remaining in ((first, 1), (second, 0)):
        reconcile_s3_endpoints(
            endpoints,
            lambda stack=stack: plan_release_s3_endpoint(endpoints.list_endpoints(), stack, needed=False),  # type: ignore[misc]
        )
        assert len(endpoints.list_endpoints()) == remaining
    assert not endpoints.are_needed_by_any_cluster()
    ec2.delete_vpc(VpcId=vpc)
