"""Test the decoding of BaseUserData that was saved with gzip, base64, a byte order mark or blank lines."""

from __future__ import annotations

import base64
import gzip

import pytest

from etcd_resize.cloudformation import validators
from etcd_resize.instance import base_user_data

CONFIG = "#cloud-config\ntimezone: Europe/Zürich\n".encode()
SCRIPT = b"#!/bin/sh\r\nuptime >>/var/log/ups\r\n"
IGNITION = b'\n{"ignition": {"version": "3.4.0"}}\n'


@pytest.mark.parametrize("document", [CONFIG, SCRIPT, IGNITION])
def test_unambiguous_encodings_are_decoded(document: bytes) -> None:
    marked = b"\xef\xbb\xbf" + document
    twice = [
        base64.b64encode(document),
        base64.encodebytes(document),
        base64.b64encode(gzip.compress(marked, mtime=0)),
    ]
    for saved in (document, marked, gzip.compress(document, mtime=0), *twice):
        assert validators.parse_base_user_data(base64.b64encode(saved).decode()) == document


@pytest.mark.parametrize("blank", [b"\n", b"\r\n \t\n", b"\xef\xbb\xbf\n\n"])
def test_leading_blank_lines_are_removed(blank: bytes) -> None:
    assert base_user_data.decode_document(blank + SCRIPT) == SCRIPT


def test_yaml_document_marker_and_cr_line_endings_are_normalized() -> None:
    assert base_user_data.decode_document(b"---\n" + CONFIG) == CONFIG
    assert base_user_data.decode_document(CONFIG.replace(b"\n", b"\r")) == CONFIG


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be", "utf-32"])
def test_utf_16_is_refused_with_specific_message(encoding: str) -> None:
    with pytest.raises(ValueError, match=r"is UTF-16, .*: save it as UTF-8"):
        base_user_data.decode_document(CONFIG.decode().encode(encoding))


@pytest.mark.parametrize("text", [b"", b"deadbeef", b"hello world", b"dGVzdA=="])
def test_text_that_resembles_base64_is_not_decoded(text: bytes) -> None:
    assert base_user_data.decode_document(text) == text


@pytest.mark.parametrize(
    ("data", "sentence"),
    [
        (CONFIG.decode().encode("cp1252"), "is not UTF-8 at line 2: save it as UTF-8"),
        (b"#" * (base_user_data.MAX_DOCUMENT_BYTES + 1), "must have at most 65536 bytes"),
        (gzip.compress(b"#" * 50_000_000, mtime=0), "must have at most 65536 bytes"),
        (gzip.compress(CONFIG, mtime=0)[:-9], "is damaged gzip: it is truncated"),
        (gzip.compress(CONFIG, mtime=0)[:12] + b"\0" * 9, "is damaged gzip: "),
    ],
)
def test_large_or_damaged_document_is_refused(data: bytes, sentence: str) -> None:
    with pytest.raises(ValueError, match=sentence):
        base_user_data.decode_document(data)
