"""UserData that is too long for the answer goes into the bucket. A short one downloads it, in every dialect."""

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
from etcd_resize.cloudformation.request import MEMBER
from etcd_resize.errors import Missing, Refused
from etcd_resize.instance import userdata
from etcd_resize.model.membership import Identity
from tests.support.events import STACK, event, member_properties
from tests.support.fake_stack import FakeStack

NEWCOMER = Identity("etcd", "etcd-9", "10.0.0.9")


def padding(size: int) -> str:
    """Text that gzip cannot make much shorter than half its size."""
    return "".join(hashlib.sha256(bytes([number])).hexdigest() for number in range(256))[:size]


BASES: dict[str, Callable[[int], str]] = {
    "cloud-init": lambda size: f"#cloud-config\nmotd: {padding(size)}\n",
    "coreos-cloudinit": lambda size: (
        f"#cloud-config\nwrite_files:\n- path: /etc/motd\n  content: x{padding(size)}\n"
    ),
    "ignition": lambda size: json.dumps(
        {
            "ignition": {"version": "3.3.0"},
            "storage": {"files": [{"path": "/etc/motd", "contents": {"source": f"data:,{padding(size)}"}}]},
        }
    ),
}
DIALECTS = pytest.mark.parametrize("dialect", userdata.RENDERERS)


def with_base(dialect: str, base: str, **changes: str) -> FakeStack:
    """A stack with this document as its BaseUserData."""
    encoded = base64.b64encode(base.encode()).decode()
    return FakeStack(settings={"Dialect": dialect, "BaseUserData": encoded, **changes})


def document(answered: dict[str, str]) -> bytes:
    sent = base64.b64decode(answered["UserData"])
    return gzip.decompress(sent) if sent.startswith(b"\x1f\x8b") else sent


def unpacked(text: bytes) -> bytes:
    """The document, with what Ignition merges or coreos-cloudinit gets."""
    parts = re.findall(rb'data:;base64,([^"]+)', text)
    own = b"".join(map(base64.b64decode, re.findall(rb"<<'end-of-document'\n([^-]*)end-", text)))
    return text + own + b"".join(gzip.decompress(base64.b64decode(part)) for part in parts)


def room(answered: dict[str, str]) -> int:
    """Bytes that the answer leaves free."""
    return response.room(str(NEWCOMER), STACK, "Member", answered)


@DIALECTS
@pytest.mark.parametrize("tls", ["off", "on"])
def test_user_data_over_answer_limit_goes_to_bucket(dialect: str, tls: str) -> None:
    """A binary search finds the largest document that fits. The answer then has at most 8 bytes left."""
    fits, spills = -1, 8192
    filled = {}
    while spills - fits > 1:
        middle = (fits + spills) // 2
        world = with_base(dialect, BASES[dialect](middle), Tls=tls)
        answered = world.member(NEWCOMER)
        if world.bucket.documents:
            spills = middle
            (spilled,) = world.bucket.documents.values()
            assert padding(middle).encode() in unpacked(spilled)
            assert padding(middle).encode() not in unpacked(document(answered)) or middle < 64
        else:
            fits, filled = middle, answered
            assert padding(middle).encode() in unpacked(document(answered))
        assert room(answered) >= 0
    assert not filled or room(filled) <= 8


@DIALECTS
def test_the_short_document_names_the_url_and_the_checksum(dialect: str) -> None:
    world = with_base(dialect, BASES[dialect](8192))
    short = document(world.member(NEWCOMER)).decode()
    ((url, spilled),) = world.bucket.documents.items()
    assert url in short
    assert hashlib.sha256(spilled).hexdigest() in short


LONGEST_STACK = f"arn:aws-us-gov:cloudformation:us-gov-east-1:{'1' * 12}:stack/{'s' * 128}/{'0' * 36}"


def long_url(token: int) -> str:
    """A presigned URL with the longest names, and a session token of so many characters."""
    session = quote(base64.b64encode(hashlib.shake_128(b"token").digest(token * 3 // 4)), safe="")
    place = f"{padding(63)}.s3.us-gov-east-1.amazonaws.com/{padding(200)[63:]}"
    return f"https://{place}?X-Amz-Security-Token={session}&{padding(600)[270:]}"


def answers(world: FakeStack, identity: Identity, action: str = "Create") -> list[str]:
    """The UserData in the answers to the resources of member.yaml. Each answer must fit."""

    def answered(properties: dict[str, str]) -> str:
        sent = event(action, MEMBER, properties, physical_id=None if action == "Create" else str(identity))
        data = world.handle({**sent, "StackId": LONGEST_STACK})
        physical_id = "part-1" if "Part" in properties else str(identity)
        assert response.room(physical_id, LONGEST_STACK, "UserData1", data) >= -40  # of 64 spare bytes
        return data["UserData"]

    start = answered(member_properties(identity))
    return [start, *(answered({"Member": str(identity), "After": start, "Part": part}) for part in "12")]


@DIALECTS
@pytest.mark.parametrize("token", [1200, 2000, 4096])
def test_each_answer_fits_with_the_longest_names_and_a_token_of_4_kb(
    dialect: str, token: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = with_base(dialect, BASES[dialect](8192))
    monkeypatch.setattr(world.bucket, "keep", lambda *_: long_url(token))
    longest = Identity("etcd", "m" * 63, "255.255.255.255")
    parts = answers(world, longest)
    assert long_url(token) in document({"UserData": "".join(parts)}).decode()
    assert answers(world, longest, "Update") == parts
    if parts[1]:
        with pytest.raises(ValueError, match="base64"):
            base64.b64decode(parts[0])


def test_two_runs_of_one_event_answer_the_same_url(monkeypatch: pytest.MonkeyPatch) -> None:
    """CloudFormation takes either answer, and the other parts must fit it."""
    world, inner = with_base("cloud-init", BASES["cloud-init"](8192)), list[dict[str, str]]()
    sent = event("Create", MEMBER, member_properties(NEWCOMER))

    def keep_while_another_runs(*_: object) -> str:
        monkeypatch.setattr(world.bucket, "keep", lambda *_: long_url(4096))
        inner.append(world.handle(sent))
        return long_url(4000)

    monkeypatch.setattr(world.bucket, "keep", keep_while_another_runs)
    assert [world.handle(sent)] == inner


def test_user_data_that_fits_needs_no_record_for_its_other_parts() -> None:
    """So the first update of an older stack changes no instance."""
    properties = {"Member": str(NEWCOMER), "After": "d2hvbGU=", "Part": "1"}
    assert FakeStack().handle(event("Create", MEMBER, properties)) == {"UserData": ""}
    with pytest.raises(Missing):
        FakeStack().handle(event("Create", MEMBER, {**properties, "After": "d2hvb"}))


@DIALECTS
def test_an_event_that_comes_again_is_answered_word_for_word(dialect: str) -> None:
    """Each presigned URL is different, so the function repeats the one in its first answer."""
    world = with_base(dialect, BASES[dialect](8192))
    sent = event("Create", MEMBER, member_properties(NEWCOMER))
    first = world.handle(sent)
    assert world.handle(sent) == first
    assert world.member(NEWCOMER, "Update") == first
    assert len(world.bucket.documents) == 1


def test_a_bucket_that_refuses_is_a_sentence(monkeypatch: pytest.MonkeyPatch) -> None:
    world = with_base("cloud-init", BASES["cloud-init"](8192))

    def refuse(identity: Identity, document: bytes) -> str:
        raise Refused(
            f"cannot store {identity} ({len(document)} bytes) in the bucket: AccessDenied", remedy=""
        )

    monkeypatch.setattr(world.bucket, "keep", refuse)
    with pytest.raises(Refused, match="cannot store etcd/etcd-9"):
        world.member(NEWCOMER)
    assert world.bucket.members == {}


def test_user_data_too_large_for_bucket_link_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    world = with_base("cloud-init", BASES["cloud-init"](8192))
    monkeypatch.setattr(world.bucket, "keep", lambda *_: long_url(10_000))
    with pytest.raises(Refused, match=r"link to the UserData of etcd/etcd-9@10\.0\.0\.9 is too long"):
        world.member(NEWCOMER)
    assert world.bucket.members == {}
