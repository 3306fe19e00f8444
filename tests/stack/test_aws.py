"""The code that calls S3 and EC2, on the playground. Tests of the journal also run on its fake, so both are alike."""

from __future__ import annotations

import hashlib
import os
import ssl
import urllib.request
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest

from etcd_resize.aws.bucket import Bucket
from etcd_resize.aws.ec2 import Instances, S3Endpoints
from etcd_resize.aws.restore_folder import RestoreFolder
from etcd_resize.errors import Overtaken, Refused, Retryable
from etcd_resize.model.membership import DesiredMember, Identity
from etcd_resize.model.records import KeptSettings, LockRecord, ManagedMember, MemberRecord, State
from etcd_resize.model.specs import Restoration
from etcd_resize.network import pursue
from etcd_resize.planning.vpc import plan_release, plan_use
from etcd_resize.stack import Stack
from playground.client.local import Playground
from tests.support.fake_bucket import FakeBucket
from tests.support.fake_clock import FakeClock

pytestmark = pytest.mark.stack

WHO = Identity("etcd", "etcd-2", "10.0.0.2")
PREFIX = "etcd/stacks/etcd"
RECORD = MemberRecord("added", "request", (("Name", "etcd-2"), ("UserData", "e30=")), (("VolumeSize", "20"),))
OURS = ManagedMember(
    DesiredMember(WHO, "i-1"), protected=True, certificates=(("ab", 1.5),), settings=RECORD.settings
)
STATE = State(
    "arn:stack", LockRecord("event", 2, 1.5, ("past",)), 2**63, "first", (("b",), ("a",)), members=(OURS,)
)


@pytest.fixture
def aws(playground: Playground, monkeypatch: pytest.MonkeyPatch) -> Playground:
    for name, value in playground.settings.items():
        monkeypatch.setenv(name, value)
    return playground


@pytest.fixture(params=["fake", "real"])
def bucket(request: pytest.FixtureRequest, aws: Playground) -> Any:
    if request.param == "fake":
        return FakeBucket()
    name = f"journal-{os.getpid()}-{abs(hash(request.node.name)) % 10**6}"
    aws.client("s3").create_bucket(Bucket=name)
    return Bucket(name)


def test_what_was_recorded_comes_back(bucket: Any) -> None:
    assert bucket.member(WHO) is None
    bucket.record_member(WHO, RECORD)
    assert bucket.member(WHO) == RECORD


def test_the_state_of_a_cluster_is_written_over_what_was_read_alone(bucket: Any) -> None:
    assert bucket.state(PREFIX) == (State(), "")
    first = bucket.write_state(PREFIX, STATE, "")
    assert bucket.state(PREFIX) == (STATE, first)
    with pytest.raises(Overtaken):
        bucket.write_state(PREFIX, State("another"), "")  # read before there was a state
    second = bucket.write_state(PREFIX, replace(STATE, settled=True), first)
    with pytest.raises(Overtaken):
        bucket.write_state(PREFIX, State("another"), first)
    assert bucket.state(PREFIX) == (replace(STATE, settled=True), second)


def test_settings_come_back_with_the_snapshot_that_is_restored(bucket: Any) -> None:
    assert bucket.settings(PREFIX) is None
    stored = KeptSettings(
        "arn", (("Tls", "on"),), (("Tls", "off"),), "3.6.17", Restoration("s3://a/b", "5c", 9)
    )
    bucket.write_settings(PREFIX, stored)
    assert bucket.settings(PREFIX) == stored


def test_what_is_kept_is_replaced_only_as_it_was_read(bucket: Any) -> None:
    assert bucket.read("etcd", "pki/revoked") is None
    assert bucket.replace("etcd", "pki/revoked", b"1")
    assert not bucket.replace("etcd", "pki/revoked", b"2")  # read before there was a value
    assert bucket.read("etcd", "pki/revoked") == b"1"
    bucket.write("etcd", "pki/revoked", b"3")
    assert not bucket.replace("etcd", "pki/revoked", b"2")
    assert bucket.read("etcd", "pki/revoked") == b"3"
    assert bucket.replace("etcd", "pki/revoked", b"4")


def test_the_time_of_restarts_comes_back(bucket: Any) -> None:
    assert bucket.restarts(PREFIX) == 0
    for until in (1.5, 0.0):
        assert bucket.write_restarts(PREFIX, until)
        assert bucket.restarts(PREFIX) == until


def test_only_one_function_restarts_members_also_after_another_has_run_out_of_time(aws: Playground) -> None:
    name, clock = f"restarts-{os.getpid()}", FakeClock()
    aws.client("s3").create_bucket(Bucket=name)
    first, second = Bucket(name), Bucket(name)

    def restarting(bucket: Bucket) -> AbstractContextManager[None]:
        return Stack(SimpleNamespace(state_store=bucket, clock=clock), PREFIX).restarting(60)

    with ExitStack() as later:
        with restarting(first):
            with pytest.raises(Refused, match="another command"), restarting(second):
                pass
            clock.sleep(61)
            later.enter_context(restarting(second))
        with pytest.raises(Refused, match="another command"), restarting(first):
            pass
    assert first.restarts(PREFIX) == second.restarts(PREFIX) == 0
    assert (first.write_restarts(PREFIX, 1.0), second.write_restarts(PREFIX, 2.0)) == (True, False)


def test_a_snapshot_is_kept_byte_for_byte(aws: Playground) -> None:
    aws.client("s3").create_bucket(Bucket="snapshots")
    chunks = [os.urandom(1 << 20) for _ in range(18)]  # three parts, the last one short
    where = Bucket("snapshots").store("etcd", "now", iter([*chunks, b"", b"end"]))
    assert where == "s3://snapshots/etcd/snapshots/now.db"
    stored = aws.client("s3").get_object(Bucket="snapshots", Key="etcd/snapshots/now.db")["Body"].read()
    assert stored == b"".join(chunks) + b"end"


@pytest.mark.parametrize("mebibytes", [1, 18])
def test_a_snapshot_that_breaks_off_leaves_nothing(aws: Playground, mebibytes: int) -> None:
    def breaking() -> Iterator[bytes]:
        yield from (os.urandom(1 << 20) for _ in range(mebibytes))
        raise Retryable("the snapshot is incomplete or damaged")

    s3, name = aws.client("s3"), f"broken-{mebibytes}"
    s3.create_bucket(Bucket=name)
    with pytest.raises(Retryable, match="is incomplete or damaged"):
        Bucket(name).store("etcd", "now", breaking())
    assert s3.list_objects_v2(Bucket=name)["KeyCount"] == 0
    assert s3.list_multipart_uploads(Bucket=name).get("Uploads", []) == []


def test_a_snapshot_s_parts_are_as_large_as_s3_wants_them_though_its_chunks_are_small(
    aws: Playground,
) -> None:
    """A short read is not the end of a small file. Otherwise, all is read into memory, and sent in one piece."""
    s3 = aws.client("s3")
    s3.create_bucket(Bucket="parts")
    chunk = os.urandom(32_768)  # etcd sends chunks of this size
    Bucket("parts").store("etcd", "now", iter([chunk] * 576))  # 18 MiB
    etag = s3.head_object(Bucket="parts", Key="etcd/snapshots/now.db")["ETag"].strip('"')
    assert etag.endswith("-3"), "the number of parts"


def test_what_is_no_snapshot_is_not_restored(aws: Playground) -> None:
    s3 = aws.client("s3")
    s3.create_bucket(Bucket="foreign")
    s3.put_object(Bucket="foreign", Key="text.db", Body=b"not a database" * 1000)
    s3.put_object(Bucket="foreign", Key="zeros.db", Body=bytes(16_384 + 32))
    for key, sentence in {
        "text.db": "cannot restore s3://foreign/text.db: it is incomplete, or not a snapshot: it has 14000 bytes",
        "zeros.db": "cannot restore s3://foreign/zeros.db: it is not a snapshot of etcd",
        "nothing.db": "cannot read s3://foreign/nothing.db: ",
    }.items():
        with pytest.raises(Refused, match=sentence):
            RestoreFolder("journal").described(f"s3://foreign/{key}")


def test_a_document_is_kept_byte_for_byte_and_its_url_needs_no_credentials(
    bucket: Any, aws: Playground, monkeypatch: pytest.MonkeyPatch
) -> None:
    document = bytes(range(256)) * 300
    monkeypatch.setattr("boto3.DEFAULT_SESSION", None)  # it keeps the first credentials
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
        monkeypatch.setenv(name, "test")  # the playground's S3 verifies signatures, and knows these
    url = bucket.keep(WHO, document)
    if isinstance(bucket, FakeBucket):
        assert bucket.documents == {url: document}
        return
    digest = hashlib.sha256(document).hexdigest()[:16]
    key = f"etcd/userdata/etcd-2@10.0.0.2-{digest}"
    assert aws.client("s3").get_object(Bucket=bucket._name, Key=key)["Body"].read() == document
    trusted = ssl.create_default_context(cafile=aws.settings["AWS_CA_BUNDLE"])
    for name in aws.settings:
        monkeypatch.delenv(name)
    with urllib.request.urlopen(url, context=trusted) as answer:  # noqa: S310 — it is https
        assert answer.read() == document


def test_a_bucket_that_is_not_there_is_one_sentence(aws: Playground) -> None:
    del aws
    with pytest.raises(
        Refused, match=r"cannot write etcd/members/etcd-2@10\.0\.0\.2\.json in the bucket nowhere: "
    ):
        Bucket("nowhere").record_member(WHO, RECORD)
    with pytest.raises(
        Refused, match=r"cannot store etcd/userdata/etcd-2@10\.0\.0\.2-\w{16} in the bucket nowhere: "
    ):
        Bucket("nowhere").keep(WHO, b"document")


def test_an_instance_that_is_gone_need_not_be_released(aws: Playground) -> None:
    del aws
    instances, removed = Instances(), "i-0123456789abcdef0"
    instances.unprotect(removed)
    assert not instances.is_protected(removed)
    assert instances.last_line(removed) == ""
    with pytest.raises(
        Refused, match=rf"cannot turn on the termination protection of {removed}: InvalidInstanceID\.NotFound"
    ):
        instances.protect(removed)
    with pytest.raises(Refused, match=rf"cannot look up the instance {removed}: InvalidInstanceID\.NotFound"):
        instances.confirm(DesiredMember(WHO, removed), "arn:stack")


def test_an_ec2_that_cannot_be_reached_is_one_sentence_soon(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {
        "AWS_ENDPOINT_URL": "https://127.0.0.1:9",
        "AWS_ACCESS_KEY_ID": "a",
        "AWS_SECRET_ACCESS_KEY": "b",
        "AWS_DEFAULT_REGION": "eu-west-1",
    }.items():
        monkeypatch.setenv(name, value)
    with pytest.raises(Refused, match=r"cannot look up the image ami-.*: AWS gave no answer"):
        Instances().image("ami-0123456789abcdef0")


def test_stacks_of_a_vpc_share_its_s3_endpoint_and_the_last_one_deletes_it(aws: Playground) -> None:
    ec2 = aws.client("ec2")
    vpc = ec2.create_vpc(CidrBlock="10.7.0.0/16")["Vpc"]["VpcId"]
    tables = [ec2.create_route_table(VpcId=vpc)["RouteTable"]["RouteTableId"] for _ in range(2)]
    endpoints = S3Endpoints(vpc, "token")
    first, second = (f"arn:aws:cloudformation:us-east-1:000000000000:stack/{name}/1" for name in "ab")
    pursue(endpoints, lambda: plan_use(endpoints.all(), frozenset(tables[:1]), first))
    (endpoint,) = endpoints.all()
    pursue(endpoints, lambda: plan_use(endpoints.all(), frozenset(tables), second))
    (shared,) = endpoints.all()
    assert (shared.id, shared.tables) == (endpoint.id, frozenset(tables))
    for stack, remaining in ((first, 1), (second, 0)):
        pursue(endpoints, lambda stack=stack: plan_release(endpoints.all(), stack, needed=False))  # type: ignore[misc]
        assert len(endpoints.all()) == remaining
    assert not endpoints.are_needed()
    ec2.delete_vpc(VpcId=vpc)
