"""Text from outside stays text. In no dialect can it add a unit, a shell command, a key or a member.

The text comes from an event's properties, the names of other members in a joined cluster, and the user's own document.
This document may do anything on the user's instances, but it must not replace the part that the function writes.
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

from etcd_resize.cloudformation.request import CLUSTER, MEMBER, SETTINGS, Settings, parse
from etcd_resize.errors import InvalidRequest
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.instance import userdata
from etcd_resize.instance.userdata import RENDERERS
from etcd_resize.model.membership import Identity
from etcd_resize.model.specs import MemberSpec
from tests.support import events
from tests.support.events import cluster_properties, event, member_properties
from tests.support.fake_stack import FakeStack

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
SAFE = {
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
"""The allowed form of each setting that gets into an instance, an error message or a connection."""
SAFE_OF_A_MEMBER = {
    "Name": r"[A-Za-z0-9_-]{1,63}",
    "Address": r"[0-9.]{7,15}",
    "Settings": r"[A-Za-z0-9-]+/stacks/[A-Za-z0-9-]+",
}


@pytest.mark.parametrize("name", [*SAFE, *SAFE_OF_A_MEMBER])
@given(text=TEXTS)
@example(text="--privileged@sha256:" + "0" * 64)
@example(text="http://-o:2379")
def test_a_property_is_of_safe_characters_or_refused(name: str, text: str) -> None:
    if name in SAFE:
        sent = event("Create", SETTINGS, events.SETTINGS | {name: text})
    else:
        sent = event("Create", MEMBER, member_properties(IDENTITY, **{name: text}))
    try:
        properties = parse(sent).properties
    except InvalidRequest:
        return
    if isinstance(properties, Settings):  # without the spaces around a value, which the function removes
        reached = {
            "ClusterName": properties.cluster,
            "EtcdUser": properties.user,
            "RestoreFrom": properties.restore_from,
        }
        text = (reached | dict(properties.described)).get(name, "")
    assert re.fullmatch((SAFE | SAFE_OF_A_MEMBER)[name], text, re.ASCII), text


@given(text=TEXTS)
@example(text="etcd-1@10.0.0.5/i-0123456789abcdef0\nETCD_INITIAL_CLUSTER_STATE=new")
def test_an_entry_of_the_list_is_a_member_or_refused(text: str) -> None:
    for entry in (text, f"{text}@10.0.0.5/i-0a", f"etcd-1@{text}/i-0a", f"etcd-1@10.0.0.5/{text}"):
        try:
            parse(event("Create", CLUSTER, cluster_properties([entry])))
        except InvalidRequest:
            continue
        assert not entry or re.fullmatch(r"[A-Za-z0-9_-]+@[0-9.]{7,15}/i-[0-9a-z]+", entry, re.ASCII), entry


@given(text=TEXTS)
def test_the_endpoints_of_a_cluster_are_client_urls_or_refused(text: str) -> None:
    before = "http://10.0.0.1:2379"
    for endpoints in (text, f"{before},{text}", f"http://{text}:2379", f"http://10.0.0.1:{text}"):
        try:
            sent = event("Create", SETTINGS, events.SETTINGS | {"ExistingEndpoints": endpoints})
            properties = parse(sent).properties
        except InvalidRequest:
            continue
        assert isinstance(properties, Settings)
        urls = properties.endpoints
        assert all(re.fullmatch(r"https?://[A-Za-z0-9.-]+:[0-9]{1,5}", url) for url in urls), endpoints


@pytest.mark.parametrize("host", ["unix", "unix-abstract", "dns", "ipv4", "xds", "vsock"])
def test_no_host_is_taken_for_one_of_grpc_s_other_ways_to_connect(host: str) -> None:
    gateway = EtcdClient([])
    try:
        assert gateway._connection(f"http://{host}:2379").client._url == f"dns:///{host}:2379"
    finally:
        gateway.close()


# --- the names of other members in a joined cluster -------------------------------------------------------


@settings(max_examples=20)  # each example is a whole resize
@given(name=TEXTS.filter(bool))
def test_member_joins_existing_member_with_any_name(name: str) -> None:
    """``FakeStack`` accepts what an instance accepts: each variable on its own line, in its exact form."""
    world = FakeStack(existing={name: "10.9.0.1"})
    world.grown(1)
    assert world.names() == sorted([name, "etcd-1"])


# --- the user's own document ------------------------------------------------------------------------------


SPEC = MemberSpec(IDENTITY, "token")


def rendered(dialect: str, base: bytes) -> bytes | None:
    """The merged document, or None if the function refuses ``base``."""
    try:
        return userdata.render(dialect, SPEC, base)
    except InvalidRequest:
        return None


def own(dialect: str, document: bytes) -> Any:
    """The part of a merged document that makes the instance a member."""
    if dialect == "cloud-init":
        parts = [part for part in email.message_from_bytes(document).walk() if not part.is_multipart()]
        return parts[-1].get_payload()
    if dialect == "ignition":
        merged = json.loads(document)["ignition"]["config"]["merge"][-1]["source"]
        return json.loads(gzip.decompress(base64.b64decode(merged.partition(",")[2])))
    return re.sub(rb"\n[A-Za-z0-9+/=\n]*end-of-document\n", b"", document)


def is_ours(dialect: str, merged: Any) -> bool:
    """Whether the part is the same as without a user's document."""
    plain = own(dialect, userdata.render(dialect, SPEC, b""))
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
    document = rendered(dialect, base.encode())
    if document is not None and base:
        assert is_ours(dialect, own(dialect, document)), base


def test_release_url_is_quoted_as_one_word() -> None:
    url = "https://host/$(reboot)`reboot`;'\"&|<>*?[]{}~!\\x.tar.gz"
    given_release = f"{url}#sha256={'0' * 64}"
    properties = parse(event("Create", SETTINGS, events.SETTINGS | {"EtcdRelease": given_release})).properties
    assert isinstance(properties, Settings)
    script = userdata.render(
        "cloud-init", MemberSpec(IDENTITY, "token", release=properties.release), b""
    ).decode()
    (line,) = [
        line for line in script.splitlines() if line.startswith("ExecStart=/bin/sh /etc/etcd-resize/prepare")
    ]
    # systemd splits this line into words, and no shell reads them. It wants each backslash and each dollar twice
    assert f'"{url}"' in line.replace('\\"', '"').replace("\\\\", "\\").replace("$$", "$")
    assert line.endswith(f'" "{"0" * 64}"')
