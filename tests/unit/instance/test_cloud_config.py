"""Test the parsing of the user's cloud-config, which refuses only the errors that no instance could report."""

from __future__ import annotations

import pytest

from etcd_resize.errors import MAX_REASON_LENGTH, InvalidRequest
from etcd_resize.instance import cloud_config


@pytest.mark.parametrize(
    ("base", "sentence"),
    [
        (b"#cloud-config\n- a\n", "BaseUserData must be a mapping of keys after #cloud-config"),
        (b"#cloud-config\na: \xff\n", "BaseUserData is not UTF-8 at byte 17"),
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
    assert len(str(refused.value)) <= MAX_REASON_LENGTH


def test_billion_laughs_document_is_parsed_quickly() -> None:
    units, drop_ins = (", ".join([alias] * 1_000) for alias in ("*u", "*d"))
    base = f"d: &d {{x: 1}}\nu: &u {{drop-ins: [{drop_ins}]}}\nc: &c {{units: [{units}]}}\ncoreos: [{'*c, ' * 1_000}]"
    assert len(list(cloud_config.find_keys_ignored_by_coreos([cloud_config.parse_yaml(base.encode())]))) == 2
