"""The function reads the user's document also if it was saved with gzip, base64, a byte order mark or blank lines."""

from __future__ import annotations

import base64
import gzip

import pytest

from etcd_resize.cloudformation import forms
from etcd_resize.instance import user_document

CONFIG = "#cloud-config\ntimezone: Europe/Zürich\n".encode()
SCRIPT = b"#!/bin/sh\r\nuptime >>/var/log/ups\r\n"
IGNITION = b'\n{"ignition": {"version": "3.4.0"}}\n'


@pytest.mark.parametrize("document", [CONFIG, SCRIPT, IGNITION])
def test_base_user_data_with_one_meaning_is_accepted(document: bytes) -> None:
    marked = b"\xef\xbb\xbf" + document
    twice = [
        base64.b64encode(document),
        base64.encodebytes(document),
        base64.b64encode(gzip.compress(marked, mtime=0)),
    ]
    for saved in (document, marked, gzip.compress(document, mtime=0), *twice):
        assert forms.base_user_data(base64.b64encode(saved).decode()) == document


@pytest.mark.parametrize("blank", [b"\n", b"\r\n \t\n", b"\xef\xbb\xbf\n\n"])
def test_blank_lines_in_front_are_left_out(blank: bytes) -> None:
    assert user_document.plain(blank + SCRIPT) == SCRIPT


def test_a_marker_in_front_and_the_line_ends_of_old_macs_change_nothing() -> None:
    assert user_document.plain(b"---\n" + CONFIG) == CONFIG
    assert user_document.plain(CONFIG.replace(b"\n", b"\r")) == CONFIG


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be", "utf-32"])
def test_utf_16_is_named_as_that(encoding: str) -> None:
    with pytest.raises(ValueError, match=r"is UTF-16, .*: save it as UTF-8"):
        user_document.plain(CONFIG.decode().encode(encoding))


@pytest.mark.parametrize("text", [b"", b"deadbeef", b"hello world", b"dGVzdA=="])
def test_text_that_resembles_base64_is_not_decoded(text: bytes) -> None:
    assert user_document.plain(text) == text


@pytest.mark.parametrize(
    ("data", "sentence"),
    [
        (CONFIG.decode().encode("cp1252"), "is not UTF-8 at line 2: save it as UTF-8"),
        (b"#" * (user_document.LIMIT + 1), "must have at most 65536 bytes"),
        (gzip.compress(b"#" * 50_000_000, mtime=0), "must have at most 65536 bytes"),
        (gzip.compress(CONFIG, mtime=0)[:-9], "is damaged gzip: it ends too early"),
        (gzip.compress(CONFIG, mtime=0)[:12] + b"\0" * 9, "is damaged gzip: "),
    ],
)
def test_large_or_damaged_document_is_refused(data: bytes, sentence: str) -> None:
    with pytest.raises(ValueError, match=sentence):
        user_document.plain(data)
