"""Test that untrusted text cannot inject a unit, a shell command, a key or a member in any dialect.

Such text comes from the properties of an event, from the names of foreign members in a joined cluster, and from
BaseUserData. BaseUserData may do anything on the user's instances, but it must not replace the part that the
function generates.
"""

from __future__ import annotations

import base64
import email
import gzip
import json
import re
from typing import Any

import pytest
import yaml
from hypothesis import example, given, settings
from hypothesis import strategies as st

from etcd_resize.cloudformation.properties import (
    CLUSTER_RESOURCE_TYPE,
    MEMBER_RESOURCE_TYPE,
    SETTINGS_RESOURCE_TYPE,
    Settings,
)
from etcd_resize.cloudformation.request import parse_request
from etcd_resize.errors import InvalidRequest
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.instance import userdata
from etcd_resize.instance.userdata import RENDERERS
from etcd_resize.model.identity import Identity
from etcd_resize.model.specs import MemberSpec
from tests.support.fakes.builders import events
from tests.support.fakes.builders.events import build_cluster_properties, build_event, build_member_properties
from tests.support.fakes.stacks.stack import FakeStack

IDENTITY = Identity("etcd", "etcd-2", "10.0.0.2")
PAYLOADS = [
    "x\n[Service]\nExecStartPre=/bin/sh -c evil",
    'x"\nExecStart=/bin/evil\nEnvironment="Y=1',
    "x\r\nExecStart=/bin/evil",
    "x\x0b\x0c\x1c\x85\u2028\u2029ExecStart=/bin/evil",
    "x\\\nExecStart=/bin/evil",
    "$(reboot)`reboot`;reboot|reboot&reboot",
    "'; reboot #",
    "%n %i %% ${PATH} $PATH",
    "x: {runcmd: [reboot]}\nruncmd: [reboot]",
    "- !!python/object/apply:os.system [reboot]",
    "x\n--boundary\nContent-Type: text/x-shellscript\n\n#!/bin/sh\nreboot",
    '"}],"systemd":{"units":[{"name":"evil.service","enabled":true}]}',
    "## template: jinja\n{{ evil }}",
    "*evil &evil <<",
    "\u202egnp.exe\ufeff",
    "-rf /",
    "evil=http://10.6.6.6:2380,etcd-2",
]
TEXTS = st.sampled_from(PAYLOADS) | st.text(
    st.characters(codec="utf-8", exclude_characters="\0"), max_size=60
)
SAFE_SETTING_PATTERNS = {
    "ClusterName": r"[A-Za-z0-9-]{1,32}",
    "Dialect": r"[a-z-]+",
    "ImageId": r"ami-[0-9a-f]+",
    "InstanceType": r"[a-z0-9.-]+",
    "VolumeSize": r"[0-9]+",
    "AutoCompactionRetention": r"[0-9]+[hm]?",
    "QuotaBackendBytes": r"[0-9]+",
    "EtcdVersion": r"(distribution|[0-9.]{5,11}(#sha256=[0-9a-f]{64})?)?",
    "EtcdRelease": r"(https?://[!-~]+#sha256=[0-9a-f]{64})?",
    "EtcdImage": r"([A-Za-z0-9][A-Za-z0-9._:/-]*@sha256:[0-9a-f]{64})?",
    "EtcdUser": r"[A-Za-z0-9._@-]*",
    "RestoreFrom": r"(s3://[!-~]+)?",
}
"""The allowed pattern of each setting that ends up on an instance, in an error message or in a connection."""
SAFE_MEMBER_PATTERNS = {
    "Name": r"[A-Za-z0-9_-]{1,63}",
    "Address": r"[0-9.]{7,15}",
    "Settings": r"[A-Za-z0-9-]+/stacks/[A-Za-z0-9-]+",
}


@pytest.mark.parametrize("name", [*SAFE_SETTING_PATTERNS, *SAFE_MEMBER_PATTERNS])
@given(text=TEXTS)
@example(text="--privileged@sha256:" + "0" * 64)
@example(text="http://-o:2379")
def test_property_has_only_safe_characters_or_is_refused(name: str, text: str) -> None:
    if name in SAFE_SETTING_PATTERNS:
        sent = build_event("Create", SETTINGS_RESOURCE_TYPE, events.SETTINGS | {name: text})
    else:
        sent = build_event("Create", MEMBER_RESOURCE_TYPE, build_member_properties(IDENTITY, **{name: text}))
    try:
        properties = parse_request(sent).properties
    except InvalidRequest:
        return
    # Compare the parsed value, from which the function has stripped surrounding spaces.
    if isinstance(properties, Settings):
        reached = {
            "ClusterName": properties.cluster,
            "EtcdUser": properties.user,
            "RestoreFrom": properties.restore_from,
        }
        text = (reached | dict(properties.launch_settings)).get(name, "")
    assert re.fullmatch((SAFE_SETTING_PATTERNS | SAFE_MEMBER_PATTERNS)[name], text, re.ASCII), text


@given(text=TEXTS)
@example(text="etcd-1@10.0.0.5/i-0123456789abcdef0\nETCD_INITIAL_CLUSTER_STATE=new")
def test_desired_member_is_well_formed_or_refused(text: str) -> None:
    for entry in (text, f"{text}@10.0.0.5/i-0a", f"etcd-1@{text}/i-0a", f"etcd-1@10.0.0.5/{text}"):
        try:
            parse_request(build_event("Create", CLUSTER_RESOURCE_TYPE, build_cluster_properties([entry])))
        except InvalidRequest:
            continue
        assert not entry or re.fullmatch(r"[A-Za-z0-9_-]+@[0-9.]{7,15}/i-[0-9a-z]+", entry, re.ASCII), entry


@given(text=TEXTS)
def test_the_endpoints_of_a_cluster_are_client_urls_or_refused(text: str) -> None:
    before = "http://10.0.0.1:2379"
    for endpoints in (text, f"{before},{text}", f"http://{text}:2379", f"http://10.0.0.1:{text}"):
        try:
            sent = build_event(
                "Create", SETTINGS_RESOURCE_TYPE, events.SETTINGS | {"ExistingEndpoints": endpoints}
            )
            properties = parse_request(sent).properties
        except InvalidRequest:
            continue
        assert isinstance(properties, Settings)
        urls = properties.endpoints
        assert all(re.fullmatch(r"https?://[A-Za-z0-9.-]+:[0-9]{1,5}", url) for url in urls), endpoints


@pytest.mark.parametrize("host", ["unix", "unix-abstract", "dns", "ipv4", "xds", "vsock"])
def test_host_name_is_never_interpreted_as_grpc_scheme(host: str) -> None:
    gateway = EtcdClient([])
    try:
        assert gateway._get_connection(f"http://{host}:2379").client._url == f"dns:///{host}:2379"
    finally:
        gateway.close()


# --- the names of other members in a joined cluster -------------------------------------------------------


@settings(max_examples=20)  # each example is a whole resize
@given(name=TEXTS.filter(bool))
def test_member_joins_existing_member_with_any_name(name: str) -> None:
    """``FakeStack`` validates a command as the agent does: one variable per line, each in its exact format."""
    world = FakeStack(existing={name: "10.9.0.1"})
    world.create_cluster(1)
    assert world.list_member_names() == sorted([name, "etcd-1"])


# --- the user's own document ------------------------------------------------------------------------------


SPEC = MemberSpec(IDENTITY, "token")


def try_render(dialect: str, base: bytes) -> bytes | None:
    """Return the merged UserData, or None if the function refuses the base document."""
    try:
        return userdata.render(dialect, SPEC, base)
    except InvalidRequest:
        return None


def extract_stack_part(dialect: str, document: bytes) -> Any:
    """Return the part of the merged UserData that turns the instance into a member."""
    if dialect == "cloud-init":
        parts = [part for part in email.message_from_bytes(document).walk() if not part.is_multipart()]
        return parts[-1].get_payload()
    if dialect == "ignition":
        merged = json.loads(document)["ignition"]["config"]["merge"][-1]["source"]
        return json.loads(gzip.decompress(base64.b64decode(merged.partition(",")[2])))
    return re.sub(rb"\n[A-Za-z0-9+/=\n]*end-of-document\n", b"", document)


def is_stack_part_unchanged(dialect: str, merged: Any) -> bool:
    """Return whether the stack's part is the same as it is without BaseUserData."""
    plain = extract_stack_part(dialect, userdata.render(dialect, SPEC, b""))
    return bool(merged == plain)


CLOUD_CONFIG = st.dictionaries(
    st.sampled_from(["write_files", "runcmd", "packages", "bootcmd", "merge_how", "users", "coreos", "x"]),
    st.recursive(
        TEXTS | st.none() | st.booleans() | st.integers(),
        lambda inner: (
            st.lists(inner, max_size=3)
            | st.dictionaries(
                st.sampled_from(["path", "content", "units", "name", "etcd2", "data-dir"]), inner
            )
        ),
        max_leaves=6,
    ),
    max_size=4,
).map(lambda value: f"#cloud-config\n{yaml.safe_dump(value)}")
IGNITION = st.dictionaries(
    st.sampled_from(["dropins", "enabled", "contents", "mask"]), TEXTS | st.booleans() | st.none(), max_size=3
).map(
    lambda unit: json.dumps(
        {"ignition": {"version": "3.3.0"}, "systemd": {"units": [{"name": "etcd-member.service", **unit}]}}
    )
)
DROP_INS = st.lists(st.tuples(TEXTS, TEXTS), max_size=3).map(
    lambda dropins: json.dumps(
        {
            "ignition": {"version": "3.3.0"},
            "systemd": {
                "units": [
                    {
                        "name": "etcd-member.service",
                        "dropins": [{"name": name, "contents": contents} for name, contents in dropins],
                    },
                ]
            },
        }
    )
)
SCRIPTS = TEXTS.map(lambda text: f"#!/bin/sh\n{text}")


@pytest.mark.parametrize("dialect", RENDERERS)
@given(base=CLOUD_CONFIG | IGNITION | DROP_INS | SCRIPTS | TEXTS)
@example(base="#!/bin/sh\n" + "\n".join(f"--etcd-resize-{number:016x}--" for number in range(3)))
@example(base="#cloud-config\nwrite_files:\n- path: false\n")
@example(base="#cloud-config\nmerge_how: 'dict(replace)+list()+str()'\nwrite_files: []\n")
@example(
    base="#cloud-config\nwrite_files:\n- {path: /etc/systemd/system/etcd.service.d/99-etcd-resize.conf}\n"
)
@example(
    base="#cloud-config\nwrite_files:\n- {path: /etc//systemd/x/../system/etcd.service.d/99-etcd-resize.conf}\n"
)
@example(
    base="#cloud-config\nwrite_files:\n- {path: /run/systemd/system/etcd2.service.d/99-restore.conf, content: x}\n"
)
@example(
    base="#cloud-config\nwrite_files:\n- {path: /run/systemd/x/../system/etcd2.service.d/zz.conf, content: x}\n"
)
def test_user_document_never_changes_part_of_stack(dialect: str, base: str) -> None:
    document = try_render(dialect, base.encode())
    if document is not None and base:
        assert is_stack_part_unchanged(dialect, extract_stack_part(dialect, document)), base


def test_release_url_is_quoted_as_one_word() -> None:
    url = "https://host/$(reboot)`reboot`;'\"&|<>*?[]{}~!\\x.tar.gz"
    given_release = f"{url}#sha256={'0' * 64}"
    properties = parse_request(
        build_event("Create", SETTINGS_RESOURCE_TYPE, events.SETTINGS | {"EtcdRelease": given_release})
    ).properties
    assert isinstance(properties, Settings)
    script = userdata.render(
        "cloud-init", MemberSpec(IDENTITY, "token", release=properties.release), b""
    ).decode()
    (line,) = [
        line for line in script.splitlines() if line.startswith("ExecStart=/bin/sh /etc/etcd-resize/prepare")
    ]
    # systemd splits this line into words without a shell. It requires backslashes and dollar signs to be doubled.
    assert f'"{url}"' in line.replace('\\"', '"').replace("\\\\", "\\").replace("$$", "$")
    assert line.endswith(f'" "{"0" * 64}"')
