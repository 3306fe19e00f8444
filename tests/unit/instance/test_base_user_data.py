"""Test the decoding of BaseUserData that was saved with gzip, base64, a byte order mark or blank lines."""

from __future__ import annotations

import base64
import gzip

import pytest

from etcd_resize.cloudformation import validators
from etcd_resize.errors import InvalidRequest
from etcd_resize.instance import base_user_data, cloud_config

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
    for document in (CONFIG, IGNITION):
        with pytest.raises(ValueError, match=r"is not UTF-8 at line 1: save it as UTF-8, and not as UTF-16"):
            base_user_data.decode_document(document.decode().encode(encoding))


@pytest.mark.parametrize("text", [b"", b"deadbeef", b"hello world", b"dGVzdA=="])
def test_text_that_resembles_base64_is_not_decoded(text: bytes) -> None:
    assert base_user_data.decode_document(text) == text


@pytest.mark.parametrize(
    ("data", "sentence"),
    [
        (CONFIG.decode().encode("cp1252"), "is not UTF-8 at line 2: save it as UTF-8"),
        (base64.b64encode(CONFIG.decode().encode("utf-16")), "is not UTF-8 at line 1"),
        (b"#" * (base_user_data.MAX_DOCUMENT_BYTES + 1), "must have at most 65536 bytes"),
        (gzip.compress(b"#" * 50_000_000, mtime=0), "must have at most 65536 bytes"),
        (gzip.compress(CONFIG, mtime=0)[:-9], "is damaged gzip: it is truncated"),
        (gzip.compress(CONFIG, mtime=0)[:12] + b"\0" * 9, "is damaged gzip: "),
    ],
)
def test_large_or_damaged_document_is_refused(data: bytes, sentence: str) -> None:
    with pytest.raises(ValueError, match=sentence):
        base_user_data.decode_document(data)


# Test the parsing of the user's cloud-config, which refuses only the errors that no instance could report.


@pytest.mark.parametrize(
    ("base", "sentence"),
    [
        (b"#cloud-config\n- a\n", "BaseUserData must be a mapping of keys after #cloud-config"),
        (b"#cloud-config\na: \xff\n", "BaseUserData is not UTF-8 at line 2"),
        (b"#cloud-config\na: b: c\n", "BaseUserData is not valid YAML at line 2: mapping values are not allowed here"),
        (b"#cloud-config\na:\n\tb: 1\n", "BaseUserData is not valid YAML at line 3: found character '\\t'"),
        (b"#cloud-config\na: \x07\n", "BaseUserData is not valid YAML: unacceptable character #x0007"),
        (b"#cloud-config\na: *b\n", "BaseUserData is not valid YAML at line 2: found undefined alias 'b'"),
        (b"#cloud-config\na: 1\n---\na: 2\n", "BaseUserData is not valid YAML at line 3: but found another document"),
        (b"#cloud-config\na: " + b"[" * 20_000, "BaseUserData is nested deeper than 50 levels"),
        (b"#cloud-config\na: [" + b"1, " * 20_000, "or has more than 5000 keys and values"),
    ],
    ids=lambda value: value[:40],
)  # fmt: skip
def test_document_that_is_not_a_yaml_mapping_is_refused(base: bytes, sentence: str) -> None:
    with pytest.raises(InvalidRequest) as refused:
        cloud_config.parse_yaml(base)
    assert sentence in str(refused.value)


def test_billion_laughs_document_is_parsed_quickly() -> None:
    units, drop_ins = (", ".join([alias] * 1_000) for alias in ("*u", "*d"))
    base = f"d: &d {{x: 1}}\nu: &u {{drop-ins: [{drop_ins}]}}\nc: &c {{units: [{units}]}}\ncoreos: [{'*c, ' * 1_000}]"
    assert len(list(cloud_config.find_keys_ignored_by_coreos([cloud_config.parse_yaml(base.encode())]))) == 2
