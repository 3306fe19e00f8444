"""The dialect coreos-cloudinit: what the function refuses, and its script, run in a folder with stand-ins."""

from __future__ import annotations

import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from etcd_resize.errors import REASON_LIMIT, InvalidRequest
from etcd_resize.instance import userdata
from etcd_resize.instance.coreos_cloudinit import OWN_PATH
from etcd_resize.model.membership import Identity
from etcd_resize.model.specs import MemberSpec, Release

ANCESTOR = MemberSpec(Identity("etcd", "instance4", "172.31.22.9"), "etcd")
"""The fourth member of the CoreOS cluster from which this project comes."""

BASE = b"""\
#cloud-config

hostname: instance4
coreos:
  etcd2:
    # the cluster's own, from its first day
    discovery: https://discovery.etcd.io/3e86b59982e49066c5d813af1c2e2579
    advertise-client-urls: http://$private_ipv4:2379
    initial-advertise-peer-urls: http://$private_ipv4:2380
    listen-client-urls: http://0.0.0.0:2379,http://0.0.0.0:4001
    listen-peer-urls: http://$private_ipv4:2380
  fleet:
    public-ip: $private_ipv4
  units:
    - name: etcd2.service
      command: start
    - name: fleet.service
      command: start
"""
"""The UserData with which its instances were launched."""


def render(base: str | bytes = b"", spec: MemberSpec = ANCESTOR) -> bytes:
    parameters = base.encode() if isinstance(base, str) else base
    return userdata.render("coreos-cloudinit", spec, parameters)


def refused(base: str | bytes, spec: MemberSpec = ANCESTOR) -> str:
    with pytest.raises(InvalidRequest) as reason:
        render(base, spec)
    assert len(str(reason.value)) <= REASON_LIMIT
    return str(reason.value)


UNIT = "#cloud-config\ncoreos: {units: [%s]}\n"


@pytest.mark.parametrize(
    ("base", "sentence"),
    [
        ("#!/bin/bash\n", "begins with '#!/bin/bash': for Dialect=coreos-cloudinit, it must be a #cloud-config"),
        ('{"ignition": {"version": "2.0.0"}}', "it must be a #cloud-config"),
        ("#cloud-config\na: b: c\n", "is not valid YAML"),
        ("#cloud-config\nwrite_files: [{path: /etc/systemd/system/etcd-talk.socket}]\n", "that a stack made"),
        (render(), "that a stack made"),
        ("#cloud-config\npackages: [jq]\nruncmd: []\n", "has packages, runcmd, which coreos-cloudinit would ignore"),
        (UNIT % "{name: a.service, enabled: true}", "has enabled in coreos.units, which coreos-cloudinit would ignore"),
        (UNIT % "{name: a.service, drop-ins: [{contents: a}]}", "has contents in coreos.units.drop_ins"),
        ("#cloud-config\ncoreos: {etcd2: {max-request-bytes: 9}}\n", "write them as Environment= in a drop-in"),
    ],
    ids=lambda value: value[:40],
)  # fmt: skip
def test_what_coreos_cloudinit_would_ignore_is_refused(base: str, sentence: str) -> None:
    assert sentence in refused(base)


def test_all_that_is_wrong_is_told_at_once() -> None:
    with pytest.raises(InvalidRequest) as reason:
        render("#cloud-config\npackages: []\ncoreos: {etcd2: {x: 1}, units: [{y: 1}]}\n")
    assert len(reason.value.problems) == 3


def test_another_etcd_than_the_images_is_refused() -> None:
    release = replace(ANCESTOR, release=Release("https://example.com/etcd.tar.gz", ("0" * 64,)))
    assert refused("", release).startswith("EtcdRelease does not work with Dialect=coreos-cloudinit")
    image = replace(ANCESTOR, image=f"registry.example/coreos/etcd@sha256:{'0' * 64}")
    assert refused("", image).startswith("EtcdImage does not work with Dialect=coreos-cloudinit")


# --- the script ----------------------------------------------------------------------------------------

PROGRAMS = {
    "systemctl": 'echo "$*" >>TOP/commands; [ "$1" != show ] || cat "TOP/$3"',
    "coreos-cloudinit": 'cp "${1#*=}" TOP/applied; echo "$COREOS_PRIVATE_IPV4 $COREOS_PUBLIC_IPV4" >TOP/addresses\n'
    "cat TOP/failure && exit 1; exit 0",
    "curl": 'case "$*" in *api/token) echo T ;; *"token: T"*local-ipv4) cat TOP/address ;; *) exit 22 ;; esac',
    "sync": "",
}


class Instance:
    """A root folder. Its files ``Environment`` and ``EnvironmentFiles`` are what systemd says of etcd's unit."""

    def __init__(self, top: Path) -> None:
        self.top = top
        for folder in ("bin", "etc", "run"):
            (top / folder).mkdir()
        for name, text in PROGRAMS.items():
            (top / "bin" / name).write_text(f"#!/bin/sh\n{text.replace('TOP', str(top))}\n")
            (top / "bin" / name).chmod(0o755)
        self.write("address", "172.31.22.9")

    def boot(self, base: bytes = BASE, spec: MemberSpec = ANCESTOR) -> None:
        script = render(base, spec).decode()
        for folder in ("/etc/", "/run/", "/var/lib/"):
            script = script.replace(folder, f"{self.top}{folder}")
        environment = {"PATH": f"{self.top}/bin:/usr/bin:/bin"}
        subprocess.run(["bash", "-c", script], env=environment, check=False, capture_output=True, umask=0o077)

    def write(self, path: str, text: str) -> None:
        (self.top / path).write_text(text)

    def read(self, path: str) -> str:
        return (self.top / path).read_text().replace(str(self.top), "")


@pytest.fixture
def instance(tmp_path: Path) -> Instance:
    return Instance(tmp_path)


@pytest.mark.parametrize(
    "base",
    [
        BASE,
        BASE.replace(b"\n", b"\r\n"),
        "#cloud-config\nhostname: &a 0644 # ünï `x` $(y)\ncoreos: {<<: {fleet: *a}}\n#end-of-document".encode(),
    ],
)
def test_coreos_cloudinit_gets_the_users_document_byte_for_byte(instance: Instance, base: bytes) -> None:
    assert b"$private_ipv4" not in render(base), "the coreos-cloudinit that runs the script would replace it"
    instance.boot(base)
    assert (instance.top / "applied").read_bytes() == base
    assert (instance.top / OWN_PATH[1:]).stat().st_mode & 0o777 == 0o600
    assert (instance.top / "etc/etcd-resize").stat().st_mode & 0o777 == 0o755, (
        "etcd reads its certificates there"
    )
    assert "start --no-block etcd-prepare.service etcd2.service" in instance.read("commands")


def test_without_a_document_the_units_start_all_the_same(instance: Instance) -> None:
    instance.boot(b"")
    assert not (instance.top / "applied").exists()
    assert "start --no-block etcd-prepare.service etcd2.service" in instance.read("commands")


def test_coreos_cloudinit_gets_the_addresses_of_the_instance(instance: Instance) -> None:
    """coreos/bugs#1865: without addresses from the script, coreos-cloudinit replaces ``$private_ipv4`` by nothing."""
    instance.boot()
    assert instance.read("addresses") == "172.31.22.9 \n"
    instance.write(
        "etc/environment",
        "TEXT=a b\nCOREOS_PRIVATE_IPV4=10.0.0.1\nCOREOS_PUBLIC_IPV4=52.1.2.3\nCOREOS_X=$(exit)\n",
    )
    instance.boot()
    assert instance.read("addresses") == "10.0.0.1 52.1.2.3\n"


@pytest.mark.parametrize(
    ("path", "text", "reason"),
    [
        ("address", "", "coreos-cloudinit cannot apply BaseUserData: no address to fill in"),
        ("failure", "Failed to apply cloud-config: x\n", "cannot apply BaseUserData: Failed to apply cloud-config: x"),
        ("Environment", 'Environment="ETCD_DATA_DIR=/a b" X=y\n', "the data directory '/a b' must be an absolute path"),
    ],
)  # fmt: skip
def test_an_instance_tells_why_it_cannot_use_the_document(
    instance: Instance, path: str, text: str, reason: str
) -> None:
    instance.write(path, text)
    instance.boot()
    assert instance.read("etc/etcd-resize/state").startswith("failed: ")
    assert reason in instance.read("etc/etcd-resize/state")
    assert "start etcd-talk.socket" in instance.read("commands")
    assert "etcd-prepare" not in instance.read("commands")


def test_a_unit_that_the_image_does_not_have_keeps_no_instance_from_joining(instance: Instance) -> None:
    instance.write(
        "failure", 'Calling unit command "start" on "fleet.service"\nFailed to apply cloud-config\n'
    )
    instance.boot()
    assert "etcd-prepare" in instance.read("commands")


@pytest.mark.parametrize(
    ("variables", "file", "own"),
    [
        ("", "", "ETCD_DATA_DIR=/var/lib/etcd2 ETCD_LOG_LEVEL="),
        ("ETCD_DATA_DIR=/media/a ETCD_LOG_LEVEL=debug", "#ETCD_DATA_DIR=/no", "ETCD_DATA_DIR=/media/a"),
        ("ETCD_DATA_DIR=/media/a ETCD_LOG_LEVEL=warn", 'ETCD_DATA_DIR="/b"', "ETCD_DATA_DIR=/b ETCD_LOG_LEVEL="),
        ("ETCD_DATA_DIR=/a ETCD_LOG_OUTPUTS=/log", "", "ETCD_DATA_DIR=/a ETCD_LOG_LEVEL= ETCD_LOG_OUTPUTS=stderr,/log"),
    ],
)  # fmt: skip
def test_the_users_data_directory_stays_and_the_journal_gets_etcds_log(
    instance: Instance, variables: str, file: str, own: str
) -> None:
    instance.write("Environment", f"Environment={variables}\n")
    instance.write("mine", f"{file}\n")
    files = (
        f"EnvironmentFiles={instance.top}/{name} (ignore_errors=no)\n"
        for name in ("mine", "etc/etcd-resize/member")
    )
    instance.write("EnvironmentFiles", "".join(files))
    instance.boot()
    assert instance.read("etc/etcd-resize/own").split() == own.split()
    assert instance.read("etc/etcd-resize/settings").split()[-1] == own.split(maxsplit=1)[0].replace(
        "ETCD_DATA_DIR", "DATA"
    )


def test_a_reboot_keeps_a_new_authority_and_an_image_of_a_member_starts_no_second_one(
    instance: Instance,
) -> None:
    spec = replace(ANCESTOR, authority="first\n")
    instance.boot(spec=spec)
    instance.write("etc/etcd-resize/ca.pem", "second\n")
    instance.write("etc/etcd-resize/join", "ETCD_INITIAL_CLUSTER_STATE=existing\n")
    instance.boot(spec=spec)
    assert instance.read("etc/etcd-resize/ca.pem") == "second\n"
    instance.boot(spec=replace(spec, identity=Identity("etcd", "instance5", "172.31.22.10")))
    assert not (instance.top / "etc/etcd-resize/join").exists()
