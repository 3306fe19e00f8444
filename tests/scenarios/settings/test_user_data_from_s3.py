"""Test ``BaseUserData=s3://bucket/key``: the document is read once, and all later members get the same one."""

from __future__ import annotations

import io

import pytest
from botocore.response import StreamingBody
from botocore.stub import Stubber

from etcd_resize.aws.bucket import Bucket
from etcd_resize.errors import Forbidden, InvalidRequest, Refused
from etcd_resize.instance import base_user_data
from etcd_resize.model.identity import Identity
from tests.support.fakes.services.bucket import FakeBucket
from tests.support.fakes.stacks.stack import FakeStack

DOCUMENT_URI, OTHER_URI = "s3://shop-files/machines.yaml", "s3://shop-files/machines-2.yaml"
LONG_DOCUMENT = b"#cloud-config\nntp: {enabled: false}\n# " + b"-" * 20_000 + b"\n"
FIRST, SECOND = Identity("etcd", "etcd-1", "10.0.0.71"), Identity("etcd", "etcd-2", "10.0.0.72")


def create_stack(document: bytes = LONG_DOCUMENT, uri: str = DOCUMENT_URI) -> FakeStack:
    return FakeStack(
        settings={"BaseUserData": uri}, bucket=FakeBucket(user_documents={DOCUMENT_URI: document})
    )


def test_later_members_get_same_document_as_first_ones() -> None:
    world = create_stack()
    assert "ntp: {enabled: false}" in world.render_user_data(FIRST)
    world.bucket.user_documents.clear()
    world.bucket.documents.clear()
    world.send_settings_event(ClusterSize="2")
    assert "ntp: {enabled: false}" in world.render_user_data(SECOND)


def test_changed_uri_is_read_and_rollback_keeps_old_document() -> None:
    world = create_stack()
    old = dict(world.settings)
    world.bucket.user_documents = {OTHER_URI: b"#cloud-config\nntp: {enabled: true}\n"}
    world.send_settings_event(BaseUserData=OTHER_URI)
    assert "ntp: {enabled: true}" in world.render_user_data(FIRST)
    world.roll_back_settings(old)
    world.bucket.documents.clear()
    assert "ntp: {enabled: false}" in world.render_user_data(SECOND)


@pytest.mark.parametrize(
    ("document", "message"),
    [
        (b"\xff\xfe#\0c\0", "BaseUserData is not UTF-8 at line 1"),
        (b"#cloud-config\n\tntp: x\n", "BaseUserData is not valid YAML"),
        (
            b"#" * (base_user_data.MAX_DOCUMENT_BYTES + 1),
            f"BaseUserData must have at most {base_user_data.MAX_DOCUMENT_BYTES} bytes",
        ),
    ],
)
def test_document_from_s3_is_validated_before_resources_are_created(document: bytes, message: str) -> None:
    with pytest.raises(InvalidRequest, match=message):
        create_stack(document)


def test_missing_document_is_reported_at_once() -> None:
    with pytest.raises(Refused, match=f"cannot read {OTHER_URI}: NoSuchKey"):
        create_stack(uri=OTHER_URI)


def test_access_denied_is_retried_while_permission_propagates() -> None:
    class InitiallyDeniedBucket(FakeBucket):
        refusals = 2

        def read_base_user_data_from_s3(self, uri: str, max_bytes: int) -> bytes:
            self.refusals -= 1
            if self.refusals >= 0:
                raise Forbidden(f"cannot read {uri}: AccessDenied", remedy="")
            return super().read_base_user_data_from_s3(uri, max_bytes)

    world = FakeStack(
        settings={"BaseUserData": DOCUMENT_URI},
        bucket=InitiallyDeniedBucket(user_documents={DOCUMENT_URI: LONG_DOCUMENT}),
    )
    assert "ntp: {enabled: false}" in world.render_user_data(FIRST)
    never = InitiallyDeniedBucket()
    never.refusals = 99
    with pytest.raises(Refused, match="AccessDenied"):
        FakeStack(settings={"BaseUserData": DOCUMENT_URI}, bucket=never)


def test_document_is_read_only_up_to_size_limit() -> None:
    bucket = Bucket("b")
    with Stubber(bucket._s3) as s3:
        body = StreamingBody(io.BytesIO(LONG_DOCUMENT), len(LONG_DOCUMENT))
        s3.add_response("get_object", {"Body": body}, {"Bucket": "shop-files", "Key": "machines.yaml"})
        assert bucket.read_base_user_data_from_s3(DOCUMENT_URI, 13) == b"#cloud-config"
        s3.add_client_error("get_object", "AccessDenied")
        with pytest.raises(Forbidden, match="if the object does not exist"):
            bucket.read_base_user_data_from_s3(DOCUMENT_URI, 13)
