"""UserData that is too long for the answer goes into the bucket. A short one downloads it, in every dialect."""

from __future__ import annotations

import base64
import gzip
import hashlib
import json
import re
from collections.abc import Callable

import pytest

from etcd_resize.cloudformation import response
from etcd_resize.cloudformation.request import MEMBER
from etcd_resize.errors import REASON_LIMIT, InvalidRequest, Refused
from etcd_resize.instance import userdata
from etcd_resize.model.membership import Identity
from tests.support.events import STACK, event, member_properties
from tests.support.fake_stack import FakeStack

NEWCOMER = Identity("etcd", "etcd-9", "10.0.0.9")
PRESIGNED = 1800
"""The longest presigned URL that must fit, in bytes. A long session token has 1,200 characters."""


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


@DIALECTS
def test_the_short_document_fits_with_the_longest_names_and_url_there_are(
    dialect: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = with_base(dialect, BASES[dialect](8192))
    token = base64.b64encode(b"".join(hashlib.sha512(bytes([n])).digest() for n in range(25))).decode()
    monkeypatch.setattr(world.bucket, "keep", lambda *_: f"https://bucket/x?{token[:PRESIGNED]}")
    longest = Identity("etcd", "m" * 63, "255.255.255.255")
    assert token[:PRESIGNED] in document(world.member(longest)).decode()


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
    monkeypatch.setattr("etcd_resize.cloudformation.response.ANSWER_LIMIT", 1600)
    with pytest.raises(
        InvalidRequest, match=r"the UserData of etcd/etcd-9@10\.0\.0\.9 is too large"
    ) as refused:
        world.member(NEWCOMER)
    assert str(refused.value).endswith("Choose a shorter ClusterName")
    assert len(str(refused.value)) <= REASON_LIMIT
    assert world.bucket.members == {}
