"""``BaseUserData=s3://bucket/key``: the function reads the document once, and all later members get the same one."""

from __future__ import annotations

import io

import pytest
from botocore.response import StreamingBody
from botocore.stub import Stubber

from etcd_resize.aws.bucket import Bucket
from etcd_resize.errors import InvalidRequest, Refused, Retryable
from etcd_resize.instance import user_document
from etcd_resize.model.membership import Identity
from tests.support.fake_bucket import FakeBucket
from tests.support.fake_stack import FakeStack

WHERE, OTHER = "s3://shop-files/machines.yaml", "s3://shop-files/machines-2.yaml"
LONG = b"#cloud-config\nntp: {enabled: false}\n# " + b"-" * 20_000 + b"\n"
FIRST, SECOND = Identity("etcd", "etcd-1", "10.0.0.71"), Identity("etcd", "etcd-2", "10.0.0.72")


def stack(document: bytes = LONG, where: str = WHERE) -> FakeStack:
    return FakeStack(settings={"BaseUserData": where}, bucket=FakeBucket(brought={WHERE: document}))


def test_later_members_get_same_document_as_first_ones() -> None:
    world = stack()
    assert "ntp: {enabled: false}" in world.user_data(FIRST)
    world.bucket.brought.clear()
    world.bucket.documents.clear()
    world.set(ClusterSize="2")
    assert "ntp: {enabled: false}" in world.user_data(SECOND)


def test_another_address_is_read_and_a_rollback_has_the_old_document_still() -> None:
    world = stack()
    old = dict(world.settings)
    world.bucket.brought = {OTHER: b"#cloud-config\nntp: {enabled: true}\n"}
    world.set(BaseUserData=OTHER)
    assert "ntp: {enabled: true}" in world.user_data(FIRST)
    world.roll_back_to(old)
    world.bucket.documents.clear()
    assert "ntp: {enabled: false}" in world.user_data(SECOND)


@pytest.mark.parametrize(
    ("document", "message"),
    [
        (b"\xff\xfe#\0c\0", "BaseUserData is UTF-16"),
        (b"#cloud-config\n\tntp: x\n", "BaseUserData is not valid YAML"),
        (b"#" * (user_document.LIMIT + 1), f"BaseUserData must have at most {user_document.LIMIT} bytes"),
    ],
)
def test_it_is_checked_like_any_other_before_anything_is_made(document: bytes, message: str) -> None:
    with pytest.raises(InvalidRequest, match=message):
        stack(document)


def test_missing_document_is_reported_at_once() -> None:
    with pytest.raises(Refused, match=f"cannot read {OTHER}: NoSuchKey"):
        stack(where=OTHER)


def test_a_right_that_does_not_count_yet_is_waited_for() -> None:
    class Slow(FakeBucket):
        refusals = 2

        def document(self, uri: str, size: int) -> bytes:
            self.refusals -= 1
            if self.refusals >= 0:
                raise Retryable(f"cannot read {uri}: AccessDenied")
            return super().document(uri, size)

    world = FakeStack(settings={"BaseUserData": WHERE}, bucket=Slow(brought={WHERE: LONG}))
    assert "ntp: {enabled: false}" in world.user_data(FIRST)
    never = Slow()
    never.refusals = 99
    with pytest.raises(Refused, match="AccessDenied"):
        FakeStack(settings={"BaseUserData": WHERE}, bucket=never)


def test_s3_is_asked_for_no_more_than_a_document_may_have() -> None:
    bucket = Bucket("b")
    with Stubber(bucket._s3) as s3:
        body = StreamingBody(io.BytesIO(LONG), len(LONG))
        s3.add_response("get_object", {"Body": body}, {"Bucket": "shop-files", "Key": "machines.yaml"})
        assert bucket.document(WHERE, 13) == b"#cloud-config"
        s3.add_client_error("get_object", "AccessDenied")
        with pytest.raises(Retryable, match="check BaseUserData, and the policy of that bucket"):
            bucket.document(WHERE, 13)
