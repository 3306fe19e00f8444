"""A process machine runs the stack's part of a UserData: of this release, and of earlier ones."""

from __future__ import annotations

import gzip
import hashlib
import re

import pytest

from etcd_resize.instance import userdata
from etcd_resize.model.membership import Identity
from etcd_resize.model.specs import MemberSpec, Release
from playground.machines.process_machine import MOVED
from playground.machines.userdata import InvalidUserData, fetches, read

SUM = "5c63" * 16
PEER = Identity("etcd", "etcd-1", "127.0.0.9")
ARCHIVE = Release("https://github.com/etcd-io/etcd/releases/download/v3.6.17/etcd.tar.gz", (SUM,))
SPEC = MemberSpec(PEER, "token", release=ARCHIVE, version="3.6.17", authority="PEM")
FLATCAR = MemberSpec(PEER, "token", image=f"etcd@sha256:{SUM}", version="3.6.17")
DOCUMENT = userdata.render("cloud-init", SPEC, b"")
IGNITION = userdata.render("ignition", FLATCAR, b"")
OLDER = b"""#cloud-config
write_files:
- {path: /etc/etcd-resize/settings, content: "UNIT=etcd.service\\n"}
"""


@pytest.mark.parametrize(
    "data",
    [
        DOCUMENT,
        gzip.compress(DOCUMENT),
        userdata.render("cloud-init", SPEC, b"#cloud-config\npackages: [jq]\n"),
        userdata.render("cloud-init", SPEC, "#!/bin/sh\r\necho ö\r\n".encode()),
    ],
    ids=["plain", "gzipped", "beside a document", "beside a script"],
)
def test_the_script_is_that_of_the_stack_whatever_the_user_has(data: bytes) -> None:
    assert read(data) == ({}, DOCUMENT.decode())


@pytest.mark.parametrize("base", [b"", b'{"ignition":{"version":"3.3.0"}}'])
def test_an_ignition_document_has_files_and_units(base: bytes) -> None:
    files, script = read(userdata.render("ignition", FLATCAR, base))
    assert "UNIT=etcd-member.service\n" in files["/etc/etcd-resize/settings"]
    assert "ListenStream=127.0.0.9:2378\n" in files["/etc/systemd/system/etcd-talk.socket"]
    assert "/etc/systemd/system/etcd-member.service.d/99-etcd-resize.conf" in files
    assert script == "systemctl enable --now etcd-member.service etcd-talk.socket etcd-prepare.service"


@pytest.mark.parametrize("command", [b"bootcmd: [systemctl start a]", b"runcmd: [[systemctl, start, a]]"])
def test_releases_before_0_5_write_files_with_cloud_init(command: bytes) -> None:
    written = {"/etc/etcd-resize/settings": "UNIT=etcd.service\n"}
    assert read(OLDER + command) == (written, "systemctl start a")


@pytest.mark.parametrize("data", [DOCUMENT, IGNITION], ids=["cloud-init", "ignition"])
def test_no_program_of_a_member_uses_files_outside_of_its_machine(data: bytes) -> None:
    files, script = read(data)
    moved = MOVED.sub("ROOT", "\n".join((script, *files, *files.values())))
    remaining = set(re.findall(r"""(?<=[\s"'=<>:+-])/(?:\w+/)+\w*""", moved))
    assert remaining <= {
        *("/bin/sh", "/usr/bin/python3", "/usr/bin/podman", "/usr/sbin/nologin"),
        *("/dev/null", "/proc/", "/proc/meminfo", "/proc/net/tcp", "/proc/net/tcp6", "/lib/"),
    }


@pytest.mark.parametrize(
    ("data", "sentence"),
    [
        (b"#cloud-config\npackages: [jq]\n", "its last part is not that of a stack: '#cloud-config"),
        (b"#!/bin/sh\n", "its last part is not that of a stack: '#!/bin/sh"),
        (gzip.compress(DOCUMENT)[:40], "neither text nor gzipped text"),
    ],
    ids=["cloud-config", "script", "damaged"],
)
def test_a_user_data_without_the_part_of_a_stack_is_an_error(data: bytes, sentence: str) -> None:
    with pytest.raises(InvalidUserData, match=sentence):
        read(data)


@pytest.mark.parametrize(
    ("dialect", "document"),
    [("cloud-init", DOCUMENT), ("ignition", IGNITION)],
    ids=["cloud-init", "ignition"],
)
def test_what_fetches_another_document_says_from_where_and_the_document_itself_does_not(
    dialect: str, document: bytes
) -> None:
    short = userdata.fetching(dialect, "https://bucket/key?signed", document)
    order = ("https://bucket/key?signed", hashlib.sha256(document).hexdigest())
    assert fetches(short) == fetches(gzip.compress(short)) == order
    assert fetches(document) is None
