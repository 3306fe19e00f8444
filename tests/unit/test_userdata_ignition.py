"""The dialect ``ignition``: its documents, and what it refuses. tests/integration runs Ignition itself."""

from __future__ import annotations

import base64
import gzip
import json
from dataclasses import replace
from typing import Any
from urllib.parse import unquote

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcd_resize.errors import InvalidRequest
from etcd_resize.instance import ignition, instance_files
from etcd_resize.model.membership import Identity
from etcd_resize.model.specs import FOLDER, MemberSpec, Release
from tests.support.ignition import BASE, FEDORA, FLATCAR

OURS = "99-etcd-resize.conf"
LONGEST_SENTENCE = 240
MEMBER_UNIT = "etcd-member.service"


def merged(base: object = None, spec: MemberSpec = FLATCAR) -> list[bytes]:
    """The documents that Ignition merges, in their order."""
    given_base = b"" if base is None else base if isinstance(base, bytes) else json.dumps(base).encode()
    document = json.loads(ignition.render(spec, given_base))
    sources = [reference["source"] for reference in document["ignition"]["config"]["merge"]]
    return [gzip.decompress(base64.b64decode(source.partition(",")[2])) for source in sources]


def rendered(spec: MemberSpec = FLATCAR) -> dict[str, Any]:
    """The stack's document."""
    document: dict[str, Any] = json.loads(merged(None, spec)[-1])
    return document


def refused(base: object, spec: MemberSpec = FLATCAR) -> str:
    with pytest.raises(InvalidRequest) as raised:
        merged(base, spec)
    sentence = str(raised.value)
    assert len(sentence) <= LONGEST_SENTENCE
    assert "\n" not in sentence
    return sentence


def with_units(*units: object, version: str = "3.3.0") -> dict[str, Any]:
    return {"ignition": {"version": version}, "systemd": {"units": list(units)}}


def with_files(*files: object) -> dict[str, Any]:
    return {"ignition": {"version": "3.3.0"}, "storage": {"files": list(files)}}


def dropins(document: dict[str, Any]) -> dict[str, str]:
    (actual,) = [entry for entry in document["systemd"]["units"] if entry["name"] == "etcd-member.service"]
    return {dropin["name"]: dropin["contents"] for dropin in actual["dropins"]}


# --- the stack's document ------------------------------------------------------------------------------


@pytest.mark.parametrize("spec", [FLATCAR, FEDORA])
def test_the_document_has_the_files_and_units_of_every_dialect(spec: MemberSpec) -> None:
    document = rendered(spec)
    texts = {file["path"]: unquote(file["contents"]["source"]) for file in document["storage"]["files"]}
    for path, text in instance_files.checked(
        spec, MEMBER_UNIT, spec.environment(ignition.DATA_DIR, ignition.CERTIFICATES)
    ).items():
        assert texts[path].startswith(f"data:,{text}")
    enabled = [unit["name"] for unit in document["systemd"]["units"] if unit.get("enabled")]
    assert enabled == [MEMBER_UNIT, *instance_files.STARTED]


@pytest.mark.parametrize(
    ("name", "day"), [("etcd-1", "Mon"), ("etcd-2", "Tue"), ("etcd-7", "Sun"), ("main", "Wed")]
)
def test_members_reboot_for_updates_on_different_days(name: str, day: str) -> None:
    spec = replace(FLATCAR, identity=Identity("etcd", name, "10.0.0.3"))
    assert f"{FOLDER}/container.sh {day} &&" in str(rendered(spec))


def test_a_release_is_refused_with_what_to_do() -> None:
    spec = replace(FLATCAR, release=Release("https://example.com/etcd.tar.gz", ("0" * 64,)))
    assert refused(None, spec) == (
        "EtcdRelease does not work with Dialect=ignition, whose etcd is a container: leave it empty, and set"
        " EtcdVersion or EtcdImage"
    )


def test_one_document_names_the_image_to_flatcars_wrapper_and_to_podman() -> None:
    document = rendered(FEDORA)
    assert f'Environment="ETCD_IMAGE={FEDORA.image}"\n' in dropins(document)[OURS]
    quadlet = document["storage"]["files"][0]
    assert quadlet["path"] == "/etc/containers/systemd/etcd-member.container"
    assert f"%0AImage={FEDORA.image}%0A" in quadlet["contents"]["source"]


def test_without_an_image_only_flatcar_starts_an_etcd() -> None:
    assert "ETCD_IMAGE" not in str(dropins(rendered()))
    assert "containers" not in str(rendered())


def test_the_data_directory_goes_where_the_container_is_given_it() -> None:
    document = rendered(FEDORA)
    assert document["storage"]["directories"] == [{"path": "/var/lib/etcd", "mode": 0o700}]
    assert "Volume=/var/lib/etcd:/var/lib/etcd%0A" in str(document)
    assert 'Environment="ETCD_DATA_DIR=/var/lib/etcd"\n' in dropins(document)[OURS]


@pytest.mark.parametrize("line_break", ["\n", "\r"])
def test_a_line_break_that_flatcars_wrapper_cannot_hand_over_is_refused(line_break: str) -> None:
    spec = replace(FLATCAR, settings=(("ETCD_LOG_LEVEL", f"info{line_break}ETCD_FORCE_NEW_CLUSTER=true"),))
    assert refused(None, spec) == "ETCD_LOG_LEVEL has a line break, which Flatcar cannot hand to etcd"


def test_the_short_document_names_where_the_long_one_lies_and_its_sum() -> None:
    url = "https://bucket.s3.amazonaws.com/userdata?X-Amz-Signature=ab&X-Amz-Expires=3600"
    assert json.loads(ignition.fetching(url, "0f" * 32)) == {
        "ignition": {
            "version": "3.3.0",
            "config": {"replace": {"source": url, "verification": {"hash": f"sha256-{'0f' * 32}"}}},
        }
    }


# --- the user's document -----------------------------------------------------------------------------


@pytest.mark.parametrize("spec", [FLATCAR, FEDORA])
def test_the_user_s_document_is_merged_first_and_byte_for_byte(spec: MemberSpec) -> None:
    assert merged(BASE, spec) == [BASE, *merged(None, spec)]


@pytest.mark.parametrize(
    ("base", "sentence"),
    [
        (b"#!/bin/sh\necho hello\n", "must be Ignition's JSON"),
        (b'{"ignition": {"version": "3.3.0"},}', "must be Ignition's JSON"),
        (b"[" * 60_000, "must be Ignition's JSON"),
        (b"{}", "must be Ignition's JSON with ignition.version"),
        (b'{"ignition": []}', "must be Ignition's JSON with ignition.version"),
        ({"ignition": {"version": "2.3.0"}}, "is Ignition of version '2.3.0': use 3.0.0 to 3.6.0"),
        ({"ignition": {"version": "3.7.0-experimental"}}, "use 3.0.0 to 3.6.0"),
        (with_units({"name": "a.service"}, {"name": "a.service"}), "has 'a.service' twice in systemd.units"),
        (with_units({"enabled": True}), "has an entry without name in systemd.units"),
        (with_files({"path": "/etc/x"}, {"path": "/etc/x"}), "has '/etc/x' twice in storage"),
        (
            with_units({"name": "report.timer", "enable": True}),
            "has the key 'enable' in systemd.units ('report.timer'), which Ignition does not know: write enabled",
        ),
        (
            with_files({"path": "/a", "filesystem": "root"}, {"path": "/b", "filesystem": "root"}),
            "has the key 'filesystem' in storage.files ('/a' and 1 more), which Ignition does not know: leave it out",
        ),
        (with_files({"path": "/a", "over_write": True}), "which Ignition does not know: write overwrite"),
        (with_files({"path": "/a", "contents": {"inline": "x"}}), "'inline' in storage.files.contents ('/a'), which"),
        (with_files({"path": "/a", "mode": "0640"}), "storage.files ('/a'), which must be a whole number like 416"),
        (with_files({"path": "/a", "mode": "420"}), "storage.files ('/a'), which must be a whole number like 420"),
        (with_files({"path": "/a", "mode": 640}), "('/a'), which Ignition reads as a decimal number: write 416"),
        (with_files({"path": "/a", "mode": 2541}), "of which Ignition takes only 493"),
        (with_files({"path": "a"}), "has a path without a slash in front in storage.files ('a')"),
        (with_files({"path": "/a", "contents": {"source": "hello"}}), "has a source that is not a URL in"),
        (with_units({"name": "report"}), "has a name without an ending like .service in systemd.units ('report')"),
        (
            with_units({"name": "report.timer", "enabled": True, "contents": "[Timer]\n"}),
            "has enabled in systemd.units ('report.timer'), which does nothing without [Install]: add it to the unit",
        ),
        (
            {"ignition": {"version": "3.0.0"}, "storage": {"luks": [{"name": "a", "discard": True}]}},
            "'discard' in storage.luks ('a'), which needs version 3.4.0 of the specification",
        ),
        (with_units({"name": "etcd-talk.socket"}), "is the UserData of an instance that a stack made"),
        (json.loads(ignition.fetching("https://b/u?X-Amz-Signature=a", "0" * 64)), "is the UserData of an instance"),
    ],
)  # fmt: skip
def test_what_ignition_would_leave_out_or_stumble_over_is_refused(base: object, sentence: str) -> None:
    assert sentence in refused(base)


@pytest.mark.parametrize(
    "other", [{"name": "report.timer"}, {"name": "a.target", "contents": "[Unit]\nWants=report.service\n"}]
)
def test_a_unit_that_another_one_starts_needs_no_install_section(other: dict[str, str]) -> None:
    assert merged(with_units({"name": "report.service", "enabled": True, "contents": "[Service]\n"}, other))


def test_the_decimal_numbers_of_usual_modes_are_taken() -> None:
    usual = (0o400, 0o440, 0o444, 0o600, 0o640, 0o644, 0o660, 0o664, 0o700, 0o750, 0o755, 0o770, 0o775, 0o777)
    assert merged(with_files(*({"path": f"/{mode}", "mode": mode} for mode in usual)))


def test_the_user_data_of_a_member_is_named_as_that() -> None:
    assert "is the UserData of an instance" in refused(ignition.render(FLATCAR, BASE))


def test_a_replacement_without_a_source_replaces_nothing() -> None:
    base = {"ignition": {"version": "3.3.0", "config": {"replace": {"verification": {}}}}}
    assert merged(base)[0] == json.dumps(base).encode()


SPELT = (
    "ignition version config replace storage files links path contents source mode systemd units name dropins enabled"
    " mask passwd users 3.3.0 3.0.0 etcd-member.service etcd.service 1.conf /a /var/lib/etcd"
)
WORDS = st.sampled_from(SPELT.split())
JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | WORDS | st.text(max_size=5),
    lambda inner: (
        st.lists(inner, max_size=3) | st.dictionaries(WORDS | st.text(max_size=3), inner, max_size=4)
    ),
    max_leaves=25,
)


@given(
    base=st.one_of(
        JSON,
        st.fixed_dictionaries(
            {"ignition": st.just({"version": "3.3.0"})}, optional={"storage": JSON, "systemd": JSON}
        ),
        JSON.map(lambda units: with_units(*units) if isinstance(units, list) else with_units(units)),
        JSON.map(lambda dropins: with_units({"name": MEMBER_UNIT, "dropins": [dropins]})),
    )
)
def test_whatever_it_is_it_is_kept_or_refused_in_a_sentence(base: object) -> None:
    text = json.dumps(base).encode()
    try:
        documents = merged(text)
    except InvalidRequest as refusal:
        assert str(refusal).startswith("BaseUserData")  # noqa: PT017 — either of two outcomes is right
        assert len(str(refusal)) <= LONGEST_SENTENCE  # noqa: PT017
    else:
        assert documents[0] == text


def test_version_3_6_is_accepted_with_the_special_bits_of_a_mode() -> None:
    document = {
        "ignition": {"version": "3.6.0"},
        "storage": {"directories": [{"path": "/a", "mode": 0o1777}]},
    }
    base = json.dumps(document).encode()
    own, _ = json.loads(ignition.render(FLATCAR, base))["ignition"]["config"]["merge"]
    assert gzip.decompress(base64.b64decode(own["source"].partition(",")[2])) == base
