"""Test the documents of the dialect ``ignition``, and what it refuses. The integration tests run Ignition itself."""

from __future__ import annotations

import base64
import gzip
import json
from dataclasses import replace
from typing import Any
from urllib.parse import unquote

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from etcd_resize.errors import InvalidRequest
from etcd_resize.instance import ignition, instance_files
from etcd_resize.model.identity import Identity
from etcd_resize.model.specs import INSTANCE_CONFIG_DIR, MemberSpec, ReleaseArchive
from tests.support.machines.ignition import BASE_DOCUMENT, FEDORA_SPEC, FLATCAR_SPEC

STACK_DROP_IN = "99-etcd-resize.conf"
MAX_MESSAGE_LENGTH = 240
MEMBER_UNIT = "etcd-member.service"


def render_merged_documents(base: object = None, spec: MemberSpec = FLATCAR_SPEC) -> list[bytes]:
    """Return the documents that Ignition merges, in merge order."""
    given_base = b"" if base is None else base if isinstance(base, bytes) else json.dumps(base).encode()
    document = json.loads(ignition.render(spec, given_base))
    sources = [reference["source"] for reference in document["ignition"]["config"]["merge"]]
    return [gzip.decompress(base64.b64decode(source.partition(",")[2])) for source in sources]


def render_stack_document(spec: MemberSpec = FLATCAR_SPEC) -> dict[str, Any]:
    """Return the stack's own Ignition document."""
    document: dict[str, Any] = json.loads(render_merged_documents(None, spec)[-1])
    return document


def expect_refusal(base: object, spec: MemberSpec = FLATCAR_SPEC) -> str:
    """Assert that the document is refused with a short one-line message, and return the message."""
    with pytest.raises(InvalidRequest) as raised:
        render_merged_documents(base, spec)
    message = str(raised.value)
    assert len(message) <= MAX_MESSAGE_LENGTH
    assert "\n" not in message
    return message


def build_config_with_units(*units: object, version: str = "3.3.0") -> dict[str, Any]:
    return {"ignition": {"version": version}, "systemd": {"units": list(units)}}


def build_config_with_files(*files: object) -> dict[str, Any]:
    return {"ignition": {"version": "3.3.0"}, "storage": {"files": list(files)}}


def get_member_dropins(document: dict[str, Any]) -> dict[str, str]:
    (actual,) = [entry for entry in document["systemd"]["units"] if entry["name"] == "etcd-member.service"]
    return {dropin["name"]: dropin["contents"] for dropin in actual["dropins"]}


# --- the stack's document ------------------------------------------------------------------------------


@pytest.mark.parametrize("spec", [FLATCAR_SPEC, FEDORA_SPEC])
def test_the_document_has_the_files_and_units_of_every_dialect(spec: MemberSpec) -> None:
    document = render_stack_document(spec)
    texts = {file["path"]: unquote(file["contents"]["source"]) for file in document["storage"]["files"]}
    for path, text in instance_files.build_agent_files(
        spec, MEMBER_UNIT, spec.build_etcd_environment(ignition.DATA_DIR, ignition.CONTAINER_CERTIFICATE_DIR)
    ).items():
        assert texts[path].startswith(f"data:,{text}")
    enabled = [unit["name"] for unit in document["systemd"]["units"] if unit.get("enabled")]
    assert enabled == [MEMBER_UNIT, *instance_files.ENABLED_UNITS]


@pytest.mark.parametrize(
    ("name", "day"), [("etcd-1", "Mon"), ("etcd-2", "Tue"), ("etcd-7", "Sun"), ("main", "Wed")]
)
def test_members_reboot_for_updates_on_different_days(name: str, day: str) -> None:
    spec = replace(FLATCAR_SPEC, identity=Identity("etcd", name, "10.0.0.3"))
    assert f"{INSTANCE_CONFIG_DIR}/container.sh {day} &&" in str(render_stack_document(spec))


def test_etcd_release_is_refused_with_remedy() -> None:
    spec = replace(FLATCAR_SPEC, release=ReleaseArchive("https://example.com/etcd.tar.gz", ("0" * 64,)))
    assert expect_refusal(None, spec) == (
        "EtcdRelease does not work with Dialect=ignition, whose etcd is a container: leave it empty, and set"
        " EtcdVersion or EtcdImage"
    )


def test_one_document_names_the_image_to_flatcars_wrapper_and_to_podman() -> None:
    document = render_stack_document(FEDORA_SPEC)
    assert f'Environment="ETCD_IMAGE={FEDORA_SPEC.image}"\n' in get_member_dropins(document)[STACK_DROP_IN]
    quadlet = document["storage"]["files"][0]
    assert quadlet["path"] == "/etc/containers/systemd/etcd-member.container"
    assert f"%0AImage={FEDORA_SPEC.image}%0A" in quadlet["contents"]["source"]


def test_without_an_image_only_flatcar_starts_an_etcd() -> None:
    assert "ETCD_IMAGE" not in str(get_member_dropins(render_stack_document()))
    assert ignition.QUADLET_PATH not in str(render_stack_document())


def test_data_directory_matches_container_volume() -> None:
    document = render_stack_document(FEDORA_SPEC)
    assert document["storage"]["directories"] == [{"path": "/var/lib/etcd", "mode": 0o700}]
    assert "Volume=/var/lib/etcd:/var/lib/etcd%0A" in str(document)
    assert 'Environment="ETCD_DATA_DIR=/var/lib/etcd"\n' in get_member_dropins(document)[STACK_DROP_IN]


@pytest.mark.parametrize("line_break", ["\n", "\r"])
def test_a_line_break_that_flatcars_wrapper_cannot_hand_over_is_refused(line_break: str) -> None:
    spec = replace(
        FLATCAR_SPEC, settings=(("ETCD_LOG_LEVEL", f"info{line_break}ETCD_FORCE_NEW_CLUSTER=true"),)
    )
    assert expect_refusal(None, spec) == "ETCD_LOG_LEVEL has a line break, which Flatcar cannot pass to etcd"


def test_download_stub_contains_url_and_checksum() -> None:
    url = "https://bucket.s3.amazonaws.com/userdata?X-Amz-Signature=ab&X-Amz-Expires=3600"
    assert json.loads(ignition.render_fetcher(url, "0f" * 32)) == {
        "ignition": {
            "version": "3.3.0",
            "config": {"replace": {"source": url, "verification": {"hash": f"sha256-{'0f' * 32}"}}},
        }
    }


# --- the user's document -----------------------------------------------------------------------------


@pytest.mark.parametrize("spec", [FLATCAR_SPEC, FEDORA_SPEC])
def test_the_user_s_document_is_merged_first_and_byte_for_byte(spec: MemberSpec) -> None:
    assert render_merged_documents(BASE_DOCUMENT, spec) == [
        BASE_DOCUMENT,
        *render_merged_documents(None, spec),
    ]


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
        (
            build_config_with_units({"name": "a.service"}, {"name": "a.service"}),
            "has 'a.service' twice in systemd.units",
        ),
        (build_config_with_units({"enabled": True}), "has an entry without name in systemd.units"),
        (build_config_with_files({"path": "/etc/x"}, {"path": "/etc/x"}), "has '/etc/x' twice in storage"),
        (
            build_config_with_units({"name": "report.timer", "enable": True}),
            "has the key 'enable' in systemd.units ('report.timer'), which Ignition does not know: write enabled",
        ),
        (
            build_config_with_files({"path": "/a", "filesystem": "root"}, {"path": "/b", "filesystem": "root"}),
            "has the key 'filesystem' in storage.files ('/a' and 1 more), which Ignition does not know: leave it out",
        ),
        (build_config_with_files({"path": "/a", "over_write": True}), "which Ignition does not know: write overwrite"),
        (
            build_config_with_files({"path": "/a", "contents": {"inline": "x"}}),
            "'inline' in storage.files.contents ('/a'), which",
        ),
        (
            build_config_with_files({"path": "/a", "mode": "0640"}),
            "storage.files ('/a'), which must be a whole number like 416",
        ),
        (
            build_config_with_files({"path": "/a", "mode": "420"}),
            "storage.files ('/a'), which must be a whole number like 420",
        ),
        (
            build_config_with_files({"path": "/a", "mode": 640}),
            "('/a'), which Ignition reads as a decimal number: write 416",
        ),
        (build_config_with_files({"path": "/a", "mode": 2541}), "of which Ignition takes only 493"),
        (build_config_with_files({"path": "a"}), "has a relative path in storage.files ('a')"),
        (build_config_with_files({"path": "/a", "contents": {"source": "hello"}}), "has a source that is not a URL in"),
        (
            build_config_with_units({"name": "report"}),
            "has a name without a suffix like .service in systemd.units ('report')",
        ),
        (
            build_config_with_units({"name": "report.timer", "enabled": True, "contents": "[Timer]\n"}),
            "has enabled in systemd.units ('report.timer'), which does nothing without [Install]: add it to the unit",
        ),
        (
            {"ignition": {"version": "3.0.0"}, "storage": {"luks": [{"name": "a", "discard": True}]}},
            "'discard' in storage.luks ('a'), which needs version 3.4.0 of the specification",
        ),
        (build_config_with_units({"name": "etcd-talk.socket"}), "is the UserData of an instance that a stack made"),
        (
            json.loads(ignition.render_fetcher("https://b/u?X-Amz-Signature=a", "0" * 64)),
            "is the UserData of an instance",
        ),
    ],
)  # fmt: skip
def test_config_that_ignition_would_ignore_or_reject_is_refused(base: object, sentence: str) -> None:
    assert sentence in expect_refusal(base)


@pytest.mark.parametrize(
    "other", [{"name": "report.timer"}, {"name": "a.target", "contents": "[Unit]\nWants=report.service\n"}]
)
def test_a_unit_that_another_one_starts_needs_no_install_section(other: dict[str, str]) -> None:
    assert render_merged_documents(
        build_config_with_units({"name": "report.service", "enabled": True, "contents": "[Service]\n"}, other)
    )


def test_common_file_modes_are_accepted_as_decimal_numbers() -> None:
    usual = (0o400, 0o440, 0o444, 0o600, 0o640, 0o644, 0o660, 0o664, 0o700, 0o750, 0o755, 0o770, 0o775, 0o777)
    assert render_merged_documents(
        build_config_with_files(*({"path": f"/{mode}", "mode": mode} for mode in usual))
    )


def test_generated_user_data_is_refused_as_base_user_data() -> None:
    assert "is the UserData of an instance" in expect_refusal(ignition.render(FLATCAR_SPEC, BASE_DOCUMENT))


def test_a_replacement_without_a_source_replaces_nothing() -> None:
    base = {"ignition": {"version": "3.3.0", "config": {"replace": {"verification": {}}}}}
    assert render_merged_documents(base)[0] == json.dumps(base).encode()


@pytest.mark.parametrize("name", [[], {}, ["a.service"]])
def test_name_or_path_that_is_no_string_is_refused(name: object) -> None:
    entries = [{"name": name}] * 2
    for base in (
        build_config_with_units(*entries),
        build_config_with_units({"name": MEMBER_UNIT, "dropins": entries}),
        {"ignition": {"version": "3.3.0"}, "storage": {"files": [{"path": name}] * 2}},
    ):
        with pytest.raises(InvalidRequest, match="string"):
            render_merged_documents(base)


IGNITION_KEYWORDS = (
    "ignition version config replace storage files links path contents source mode systemd units name dropins enabled"
    " mask passwd users 3.3.0 3.0.0 etcd-member.service etcd.service 1.conf /a /var/lib/etcd"
)
WORDS = st.sampled_from(IGNITION_KEYWORDS.split())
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
        JSON.map(
            lambda units: (
                build_config_with_units(*units) if isinstance(units, list) else build_config_with_units(units)
            )
        ),
        JSON.map(lambda dropins: build_config_with_units({"name": MEMBER_UNIT, "dropins": [dropins]})),
    )
)
@example(base=build_config_with_units({"name": MEMBER_UNIT, "dropins": [{"ignition": None}]}))
def test_any_json_is_preserved_or_refused_with_short_message(base: object) -> None:
    text = json.dumps(base).encode()
    try:
        documents = render_merged_documents(text)
    except InvalidRequest as refusal:
        for problem in refusal.problems:
            assert problem.startswith("BaseUserData")
            assert len(problem) <= MAX_MESSAGE_LENGTH
    else:
        assert documents[0] == text


def test_version_3_6_is_accepted_with_the_special_bits_of_a_mode() -> None:
    document = {
        "ignition": {"version": "3.6.0"},
        "storage": {"directories": [{"path": "/a", "mode": 0o1777}]},
    }
    base = json.dumps(document).encode()
    own, _ = json.loads(ignition.render(FLATCAR_SPEC, base))["ignition"]["config"]["merge"]
    assert gzip.decompress(base64.b64decode(own["source"].partition(",")[2])) == base
