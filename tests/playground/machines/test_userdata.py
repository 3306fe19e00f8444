"""Test how a process machine extracts the stack's part of the UserData, for this and for earlier releases."""

from __future__ import annotations

import gzip
import hashlib
import re

import pytest

from etcd_resize.instance import userdata
from etcd_resize.model.identity import Identity
from etcd_resize.model.specs import MemberSpec, ReleaseArchive
from playground.machines.process_machine import RELOCATED_PATH_PATTERN
from playground.machines.userdata import InvalidUserData, parse_download_reference, parse_user_data

CHECKSUM = "5c63" * 16
MEMBER_IDENTITY = Identity("etcd", "etcd-1", "127.0.0.9")
ARCHIVE = ReleaseArchive("https://github.com/etcd-io/etcd/releases/download/v3.6.17/etcd.tar.gz", (CHECKSUM,))
SPEC = MemberSpec(MEMBER_IDENTITY, "token", release=ARCHIVE, version="3.6.17", ca_certificate="PEM")
FLATCAR_SPEC = MemberSpec(MEMBER_IDENTITY, "token", image=f"etcd@sha256:{CHECKSUM}", version="3.6.17")
CLOUD_INIT_USER_DATA = userdata.render("cloud-init", SPEC, b"")
IGNITION_USER_DATA = userdata.render("ignition", FLATCAR_SPEC, b"")
LEGACY_USER_DATA = b"""#cloud-config
write_files:
- {path: /etc/etcd-resize/settings, content: "UNIT=etcd.service\\n"}
"""


@pytest.mark.parametrize(
    "data",
    [
        CLOUD_INIT_USER_DATA,
        gzip.compress(CLOUD_INIT_USER_DATA),
        userdata.render("cloud-init", SPEC, b"#cloud-config\npackages: [jq]\n"),
        userdata.render("cloud-init", SPEC, "#!/bin/sh\r\necho ö\r\n".encode()),
    ],
    ids=["plain", "gzipped", "beside a document", "beside a script"],
)
def test_stack_script_is_extracted_regardless_of_the_user_document(data: bytes) -> None:
    assert parse_user_data(data) == ({}, CLOUD_INIT_USER_DATA.decode())


@pytest.mark.parametrize("base", [b"", b'{"ignition":{"version":"3.3.0"}}'])
def test_an_ignition_document_has_files_and_units(base: bytes) -> None:
    files, script = parse_user_data(userdata.render("ignition", FLATCAR_SPEC, base))
    assert "UNIT=etcd-member.service\n" in files["/etc/etcd-resize/settings"]
    assert "ListenStream=127.0.0.9:2378\n" in files["/etc/systemd/system/etcd-talk.socket"]
    assert "/etc/systemd/system/etcd-member.service.d/99-etcd-resize.conf" in files
    assert (
        script
        == "systemctl enable --now etcd-member.service etcd-talk.socket etcd-prepare.service etcd-limit-logs.timer"
    )


@pytest.mark.parametrize("command", [b"bootcmd: [systemctl start a]", b"runcmd: [[systemctl, start, a]]"])
def test_releases_before_0_5_write_files_with_cloud_init(command: bytes) -> None:
    written = {"/etc/etcd-resize/settings": "UNIT=etcd.service\n"}
    assert parse_user_data(LEGACY_USER_DATA + command) == (written, "systemctl start a")


@pytest.mark.parametrize("data", [CLOUD_INIT_USER_DATA, IGNITION_USER_DATA], ids=["cloud-init", "ignition"])
def test_no_program_of_a_member_uses_files_outside_of_its_machine(data: bytes) -> None:
    files, script = parse_user_data(data)
    moved = RELOCATED_PATH_PATTERN.sub("ROOT", "\n".join((script, *files, *files.values())))
    remaining = set(re.findall(r"""(?<=[\s"'=<>:+-])/(?:\w+/)+\w*""", moved))
    assert remaining <= {
        *("/bin/sh", "/usr/bin/python3", "/usr/bin/podman", "/usr/sbin/nologin"),
        *("/dev/null", "/proc/", "/proc/meminfo", "/proc/net/tcp", "/proc/net/tcp6", "/lib/"),
        *("/proc/mounts", "/proc/uptime", "/proc/sys/kernel/random/uuid", "/dev/zero"),
        *("/proc/self/oom_score_adj", "/dev/fd/3"),
        "/org/freedesktop/login1",  # This is a path on D-Bus.
    }


@pytest.mark.parametrize(
    ("data", "sentence"),
    [
        (b"#cloud-config\npackages: [jq]\n", "was not written by a stack: '#cloud-config"),
        (b"#!/bin/sh\n", "was not written by a stack: '#!/bin/sh"),
        (gzip.compress(CLOUD_INIT_USER_DATA)[:40], "neither text nor gzipped text"),
    ],
    ids=["cloud-config", "script", "damaged"],
)
def test_user_data_without_the_stack_part_is_an_error(data: bytes, sentence: str) -> None:
    with pytest.raises(InvalidUserData, match=sentence):
        parse_user_data(data)


@pytest.mark.parametrize(
    ("dialect", "document"),
    [("cloud-init", CLOUD_INIT_USER_DATA), ("ignition", IGNITION_USER_DATA)],
    ids=["cloud-init", "ignition"],
)
def test_download_url_and_checksum_are_found_only_in_bootstrap_user_data(
    dialect: str, document: bytes
) -> None:
    bootstrap = userdata.render_fetcher(dialect, "https://bucket/key?signed", document)
    url_and_checksum = ("https://bucket/key?signed", hashlib.sha256(document).hexdigest())
    assert (
        parse_download_reference(bootstrap)
        == parse_download_reference(gzip.compress(bootstrap))
        == url_and_checksum
    )
    assert parse_download_reference(document) is None
