"""UserData in every dialect: sizes, texts that must stay inside a drop-in, and settings that users must not repeat."""

from __future__ import annotations

import base64
import gzip
import hashlib
import re

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from etcd_resize.errors import InvalidRequest
from etcd_resize.instance import userdata
from etcd_resize.instance.instance_files import NEVER, member_drop_in
from etcd_resize.model.membership import Identity
from etcd_resize.model.specs import MemberSpec

SPEC = MemberSpec(Identity("etcd", "etcd-2", "10.0.0.2"), "etcd")
DIALECTS = pytest.mark.parametrize("dialect", userdata.RENDERERS)
LIMIT = userdata.USER_DATA_LIMIT


def incompressible(size: int) -> bytes:
    return b"".join(
        hashlib.sha256(bytes([first, second])).digest() for first in range(4) for second in range(256)
    )[:size]


@DIALECTS
def test_the_same_spec_gives_the_same_bytes(dialect: str) -> None:
    document = userdata.render(dialect, SPEC, b"")
    assert userdata.render(dialect, SPEC, b"") == document
    for room in (len(document) * 2, len(document)):
        if userdata.RENDERERS[dialect].reads_gzip or room > len(document):
            assert userdata.encode(dialect, document, room) == userdata.encode(dialect, document, room)


@DIALECTS
def test_a_document_is_plain_if_it_fits_then_gzipped_where_that_is_read_then_refused(dialect: str) -> None:
    document = userdata.render(dialect, SPEC, b"")[:8000]
    plain = userdata.encode(dialect, document, len(base64.b64encode(document)))
    assert base64.b64decode(plain) == document
    if userdata.RENDERERS[dialect].reads_gzip:
        packed = userdata.encode(dialect, document, len(plain) - 1)
        assert gzip.decompress(base64.b64decode(packed)) == document
        assert userdata.encode(dialect, document, len(packed)) == packed
        plain = packed
    with pytest.raises(userdata.TooLarge, match=f"the answer has room for {len(plain) - 1}"):
        userdata.encode(dialect, document, len(plain) - 1)


@DIALECTS
def test_ec2_takes_16384_bytes_and_not_one_more(dialect: str) -> None:
    assert len(base64.b64decode(userdata.encode(dialect, incompressible(LIMIT), LIMIT * 2))) == LIMIT
    with pytest.raises(userdata.TooLarge, match=f"it has {LIMIT + 1} bytes, EC2 takes {LIMIT}"):
        userdata.encode(dialect, incompressible(LIMIT + 1), LIMIT * 2)


@DIALECTS
def test_the_limit_is_that_of_what_is_sent_which_may_be_gzipped(dialect: str) -> None:
    document = b"#" * (LIMIT + 1)
    if userdata.RENDERERS[dialect].reads_gzip:
        sent = base64.b64decode(userdata.encode(dialect, document, LIMIT * 2))
        assert gzip.decompress(sent) == document
    else:
        with pytest.raises(userdata.TooLarge):
            userdata.encode(dialect, document, LIMIT * 2)


def test_an_unknown_dialect_is_refused_with_the_known_ones() -> None:
    with pytest.raises(InvalidRequest, match="Dialect 'talk' must be one of cloud-init, "):
        userdata.render("talk", SPEC, b"")


TEXT = st.text(st.characters(codec="utf-8", exclude_characters="\0"))


@given(value=TEXT)
@example(value='\n\r\x85\u2028"%')
def test_no_value_can_become_a_line_of_its_own(value: str) -> None:
    lines = re.split("[\n\r]", member_drop_in({"ETCD_X": value}))  # systemd ends a line at both
    assert len(lines) == 13
    assert re.fullmatch(r'Environment="ETCD_X=(?:[^"\\]|\\.)*"', lines[7])


def test_what_would_make_it_another_etcd_is_taken_out_in_the_end() -> None:
    assert f"\nUnsetEnvironment={' '.join(NEVER)} " in member_drop_in({"ETCD_X": "y"})
    assert set(NEVER).isdisjoint(SPEC.environment())
