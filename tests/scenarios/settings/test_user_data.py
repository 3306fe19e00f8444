"""Test that UserData that exceeds the response limit is stored in the bucket and downloaded by a short stub."""

from __future__ import annotations

import base64
import gzip
import hashlib
import json
import re
from collections.abc import Callable
from urllib.parse import quote

import pytest

from etcd_resize.cloudformation import response
from etcd_resize.cloudformation.properties import MEMBER_RESOURCE_TYPE
from etcd_resize.errors import Missing, Refused
from etcd_resize.instance import userdata
from etcd_resize.model.identity import Identity
from tests.support.fakes.builders.events import STACK_ID, build_event, build_member_properties
from tests.support.fakes.stacks.stack import FakeStack

NEW_MEMBER = Identity("etcd", "etcd-9", "10.0.0.9")


def build_padding(size: int) -> str:
    """Return text that gzip cannot compress to much less than half of its size."""
    return "".join(hashlib.sha256(bytes([number])).hexdigest() for number in range(256))[:size]


BASE_DOCUMENT_BUILDERS: dict[str, Callable[[int], str]] = {
    "cloud-init": lambda size: f"#cloud-config\nmotd: {build_padding(size)}\n",
    "coreos-cloudinit": lambda size: (
        f"#cloud-config\nwrite_files:\n- path: /etc/motd\n  content: x{build_padding(size)}\n"
    ),
    "ignition": lambda size: json.dumps(
        {
            "ignition": {"version": "3.3.0"},
            "storage": {
                "files": [{"path": "/etc/motd", "contents": {"source": f"data:,{build_padding(size)}"}}]
            },
        }
    ),
}
FOR_EACH_DIALECT = pytest.mark.parametrize("dialect", userdata.RENDERERS)


def create_stack(dialect: str, base: str, **changes: str) -> FakeStack:
    """Create a stack with this document as its BaseUserData."""
    encoded = base64.b64encode(base.encode()).decode()
    return FakeStack(settings={"Dialect": dialect, "BaseUserData": encoded, **changes})


def decode_response_user_data(attributes: dict[str, str]) -> bytes:
    raw = base64.b64decode(attributes["UserData"])
    return gzip.decompress(raw) if raw.startswith(b"\x1f\x8b") else raw


def expand_embedded_documents(text: bytes) -> bytes:
    """Return the UserData, followed by the decoded documents that it embeds for Ignition or coreos-cloudinit."""
    parts = re.findall(rb'data:;base64,([^"]+)', text)
    own = b"".join(map(base64.b64decode, re.findall(rb"<<'end-of-document'\n([^-]*)end-", text)))
    return text + own + b"".join(gzip.decompress(base64.b64decode(part)) for part in parts)


def count_free_bytes(attributes: dict[str, str]) -> int:
    """Return how many bytes of the response limit remain unused."""
    return response.compute_free_response_bytes(str(NEW_MEMBER), STACK_ID, "Member", attributes)


@pytest.mark.ci
@FOR_EACH_DIALECT
@pytest.mark.parametrize("tls", ["off", "on"])
def test_user_data_over_response_limit_goes_to_bucket(dialect: str, tls: str) -> None:
    """A binary search finds the largest document that fits. The response then has at most 8 bytes left."""
    fits, spills = -1, 8192
    filled = {}
    while spills - fits > 1:
        middle = (fits + spills) // 2
        world = create_stack(dialect, BASE_DOCUMENT_BUILDERS[dialect](middle), Tls=tls)
        answered = world.send_member_event(NEW_MEMBER)
        if world.bucket.documents:
            spills = middle
            (spilled,) = world.bucket.documents.values()
            assert build_padding(middle).encode() in expand_embedded_documents(spilled)
            assert (
                build_padding(middle).encode()
                not in expand_embedded_documents(decode_response_user_data(answered))
                or middle < 64
            )
        else:
            fits, filled = middle, answered
            assert build_padding(middle).encode() in expand_embedded_documents(
                decode_response_user_data(answered)
            )
        assert count_free_bytes(answered) >= 0
    assert not filled or count_free_bytes(filled) <= 8


@FOR_EACH_DIALECT
def test_download_stub_contains_url_and_checksum(dialect: str) -> None:
    world = create_stack(dialect, BASE_DOCUMENT_BUILDERS[dialect](8192))
    short = decode_response_user_data(world.send_member_event(NEW_MEMBER)).decode()
    ((url, spilled),) = world.bucket.documents.items()
    assert url in short
    assert hashlib.sha256(spilled).hexdigest() in short


LONGEST_STACK = f"arn:aws-us-gov:cloudformation:us-gov-east-1:{'1' * 12}:stack/{'s' * 128}/{'0' * 36}"


def build_long_url(token_length: int) -> str:
    """Build a presigned URL with the longest possible names and a session token of the given length."""
    session = quote(base64.b64encode(hashlib.shake_128(b"token").digest(token_length * 3 // 4)), safe="")
    place = f"{build_padding(63)}.s3.us-gov-east-1.amazonaws.com/{build_padding(200)[63:]}"
    return f"https://{place}?X-Amz-Security-Token={session}&{build_padding(600)[270:]}"


def request_user_data_parts(world: FakeStack, identity: Identity, action: str = "Create") -> list[str]:
    """Return the UserData parts for the resources of member.yaml, and assert that each response fits."""

    def request_part(properties: dict[str, str]) -> str:
        sent = build_event(
            action,
            MEMBER_RESOURCE_TYPE,
            properties,
            physical_id=None if action == "Create" else str(identity),
        )
        data = world.dispatch_event({**sent, "StackId": LONGEST_STACK})
        physical_id = "part-1" if "Part" in properties else str(identity)
        # The limit includes a margin of 64 bytes.
        assert response.compute_free_response_bytes(physical_id, LONGEST_STACK, "UserData1", data) >= -40
        return data["UserData"]

    start = request_part(build_member_properties(identity))
    return [start, *(request_part({"Member": str(identity), "After": start, "Part": part}) for part in "12")]


@FOR_EACH_DIALECT
@pytest.mark.parametrize("token", [1200, 2000, 4096])
def test_each_response_fits_with_longest_names_and_4_kb_token(
    dialect: str, token: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = create_stack(dialect, BASE_DOCUMENT_BUILDERS[dialect](8192))
    monkeypatch.setattr(world.bucket, "upload_and_presign_user_data", lambda *_: build_long_url(token))
    longest = Identity("etcd", "m" * 63, "255.255.255.255")
    parts = request_user_data_parts(world, longest)
    assert build_long_url(token) in decode_response_user_data({"UserData": "".join(parts)}).decode()
    assert request_user_data_parts(world, longest, "Update") == parts
    if parts[1]:
        with pytest.raises(ValueError, match="base64"):
            base64.b64decode(parts[0])


def test_concurrent_attempts_of_one_event_return_same_url(monkeypatch: pytest.MonkeyPatch) -> None:
    """CloudFormation may use either response, and the other parts must match it."""
    world, inner = (
        create_stack("cloud-init", BASE_DOCUMENT_BUILDERS["cloud-init"](8192)),
        list[dict[str, str]](),
    )
    sent = build_event("Create", MEMBER_RESOURCE_TYPE, build_member_properties(NEW_MEMBER))

    def store_during_concurrent_attempt(*_: object) -> str:
        monkeypatch.setattr(world.bucket, "upload_and_presign_user_data", lambda *_: build_long_url(4096))
        inner.append(world.dispatch_event(sent))
        return build_long_url(4000)

    monkeypatch.setattr(world.bucket, "upload_and_presign_user_data", store_during_concurrent_attempt)
    assert [world.dispatch_event(sent)] == inner


def test_user_data_that_fits_needs_no_record_for_its_other_parts() -> None:
    """This ensures that the first update of an older stack changes no instance."""
    properties = {"Member": str(NEW_MEMBER), "After": "d2hvbGU=", "Part": "1"}
    assert FakeStack().dispatch_event(build_event("Create", MEMBER_RESOURCE_TYPE, properties)) == {
        "UserData": ""
    }
    with pytest.raises(Missing):
        FakeStack().dispatch_event(
            build_event("Create", MEMBER_RESOURCE_TYPE, {**properties, "After": "d2hvb"})
        )


@FOR_EACH_DIALECT
def test_retried_event_gets_identical_response(dialect: str) -> None:
    """Every presigned URL is different, so the function repeats the URL of its first response."""
    world = create_stack(dialect, BASE_DOCUMENT_BUILDERS[dialect](8192))
    sent = build_event("Create", MEMBER_RESOURCE_TYPE, build_member_properties(NEW_MEMBER))
    first = world.dispatch_event(sent)
    assert world.dispatch_event(sent) == first
    assert world.send_member_event(NEW_MEMBER, "Update") == first
    assert len(world.bucket.documents) == 1


def test_bucket_error_has_readable_message(monkeypatch: pytest.MonkeyPatch) -> None:
    world = create_stack("cloud-init", BASE_DOCUMENT_BUILDERS["cloud-init"](8192))

    def refuse(identity: Identity, document: bytes) -> str:
        raise Refused(
            f"cannot store {identity} ({len(document)} bytes) in the bucket: AccessDenied", remedy=""
        )

    monkeypatch.setattr(world.bucket, "upload_and_presign_user_data", refuse)
    with pytest.raises(Refused, match="cannot store etcd/etcd-9"):
        world.send_member_event(NEW_MEMBER)
    assert world.bucket.members == {}


def test_user_data_too_large_for_bucket_link_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    world = create_stack("cloud-init", BASE_DOCUMENT_BUILDERS["cloud-init"](8192))
    monkeypatch.setattr(world.bucket, "upload_and_presign_user_data", lambda *_: build_long_url(10_000))
    with pytest.raises(Refused, match=r"link to the UserData of etcd/etcd-9@10\.0\.0\.9 is too long"):
        world.send_member_event(NEW_MEMBER)
    assert world.bucket.members == {}
