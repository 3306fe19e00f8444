"""Test the UserData of every dialect: size limits, escaping in drop-ins, and variables that are unset."""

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
from etcd_resize.instance.instance_files import CONFLICTING_VARIABLES, render_etcd_environment_drop_in
from etcd_resize.model.identity import Identity
from etcd_resize.model.specs import MemberSpec

SPEC = MemberSpec(Identity("etcd", "etcd-2", "10.0.0.2"), "etcd")
FOR_EACH_DIALECT = pytest.mark.parametrize("dialect", userdata.RENDERERS)
EC2_LIMIT_BYTES = userdata.MAX_USER_DATA_BYTES


def build_incompressible_bytes(size: int) -> bytes:
    return b"".join(
        hashlib.sha256(bytes([first, second])).digest() for first in range(4) for second in range(256)
    )[:size]


@FOR_EACH_DIALECT
def test_rendering_is_deterministic(dialect: str) -> None:
    document = userdata.render(dialect, SPEC, b"")
    assert userdata.render(dialect, SPEC, b"") == document
    # EC2 gets only this short document, with which the instance downloads the full one.
    fetcher = userdata.render_fetcher(dialect, "https://bucket.invalid/userdata", document)
    for room in (len(fetcher) * 2, len(fetcher) + 100):
        assert userdata.encode(dialect, fetcher, room) == userdata.encode(dialect, fetcher, room)


@FOR_EACH_DIALECT
def test_document_is_gzipped_only_if_necessary_and_refused_if_still_too_large(dialect: str) -> None:
    document = userdata.render(dialect, SPEC, b"")[:8000]
    plain = userdata.encode(dialect, document, len(base64.b64encode(document)))
    assert base64.b64decode(plain) == document
    if userdata.RENDERERS[dialect].reads_gzip:
        packed = userdata.encode(dialect, document, len(plain) - 1)
        assert gzip.decompress(base64.b64decode(packed)) == document
        assert userdata.encode(dialect, document, len(packed)) == packed
        plain = packed
    with pytest.raises(userdata.TooLarge, match=f"the response has room for {len(plain) - 1}"):
        userdata.encode(dialect, document, len(plain) - 1)


@FOR_EACH_DIALECT
def test_ec2_limit_is_exactly_16384_bytes(dialect: str) -> None:
    assert (
        len(
            base64.b64decode(
                userdata.encode(dialect, build_incompressible_bytes(EC2_LIMIT_BYTES), EC2_LIMIT_BYTES * 2)
            )
        )
        == EC2_LIMIT_BYTES
    )
    with pytest.raises(
        userdata.TooLarge, match=f"it has {EC2_LIMIT_BYTES + 1} bytes, EC2 allows {EC2_LIMIT_BYTES}"
    ):
        userdata.encode(dialect, build_incompressible_bytes(EC2_LIMIT_BYTES + 1), EC2_LIMIT_BYTES * 2)


@FOR_EACH_DIALECT
def test_ec2_limit_applies_after_compression(dialect: str) -> None:
    document = b"#" * (EC2_LIMIT_BYTES + 1)
    if userdata.RENDERERS[dialect].reads_gzip:
        sent = base64.b64decode(userdata.encode(dialect, document, EC2_LIMIT_BYTES * 2))
        assert gzip.decompress(sent) == document
    else:
        with pytest.raises(userdata.TooLarge):
            userdata.encode(dialect, document, EC2_LIMIT_BYTES * 2)


def test_an_unknown_dialect_is_refused_with_the_known_ones() -> None:
    with pytest.raises(InvalidRequest, match="Dialect 'talk' must be one of cloud-init, "):
        userdata.render("talk", SPEC, b"")


TEXT = st.text(st.characters(codec="utf-8", exclude_characters="\0"))


@given(value=TEXT)
@example(value='\n\r\x85\u2028"%')
def test_value_cannot_inject_line_into_drop_in(value: str) -> None:
    # systemd treats both characters as line endings.
    lines = re.split("[\n\r]", render_etcd_environment_drop_in({"ETCD_X": value}))
    assert len(lines) == 13
    assert re.fullmatch(r'Environment="ETCD_X=(?:[^"\\]|\\.)*"', lines[7])


def test_drop_in_unsets_forbidden_variables() -> None:
    assert f"\nUnsetEnvironment={' '.join(CONFLICTING_VARIABLES)} " in render_etcd_environment_drop_in(
        {"ETCD_X": "y"}
    )
    assert set(CONFLICTING_VARIABLES).isdisjoint(SPEC.build_etcd_environment())
