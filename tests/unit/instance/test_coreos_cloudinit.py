"""Test the dialect coreos-cloudinit: what the function refuses, and its script, which runs here with stubs."""

from __future__ import annotations

import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from etcd_resize.errors import InvalidRequest
from etcd_resize.instance.coreos_cloudinit import USER_DOCUMENT_PATH
from etcd_resize.model.identity import Identity
from etcd_resize.model.specs import MemberSpec, ReleaseArchive
from tests.support.machines.coreos_documents import ORIGINAL_MEMBER, ORIGINAL_USER_DATA, render_coreos_script

pytestmark = pytest.mark.ci  # Most of these tests run the instance's shell programs.


def expect_refusal(base: str | bytes, spec: MemberSpec = ORIGINAL_MEMBER) -> str:
    """Assert that the document is refused, and return the message."""
    with pytest.raises(InvalidRequest) as reason:
        render_coreos_script(base, spec)
    return str(reason.value)


UNIT_TEMPLATE = "#cloud-config\ncoreos: {units: [%s]}\n"


@pytest.mark.parametrize(
    ("base", "sentence"),
    [
        ("#!/bin/bash\n", "begins with '#!/bin/bash': for Dialect=coreos-cloudinit, it must be a #cloud-config"),
        ('{"ignition": {"version": "2.0.0"}}', "it must be a #cloud-config"),
        ("#cloud-config\na: b: c\n", "is not valid YAML"),
        ("#cloud-config\nwrite_files: [{path: /etc/systemd/system/etcd-talk.socket}]\n", "that a stack made"),
        (render_coreos_script(), "that a stack made"),
        ("#cloud-config\npackages: [jq]\nruncmd: []\n", "has packages, runcmd, which coreos-cloudinit would ignore"),
        (
            UNIT_TEMPLATE % "{name: a.service, enabled: true}",
            "has enabled in coreos.units, which coreos-cloudinit would ignore",
        ),
        (UNIT_TEMPLATE % "{name: a.service, drop-ins: [{contents: a}]}", "has contents in coreos.units.drop_ins"),
        ("#cloud-config\ncoreos: {etcd2: {max-request-bytes: 9}}\n", "write them as Environment= in a drop-in"),
    ],
    ids=lambda value: value[:40],
)  # fmt: skip
def test_what_coreos_cloudinit_would_ignore_is_refused(base: str, sentence: str) -> None:
    assert sentence in expect_refusal(base)


def test_all_problems_are_reported_together() -> None:
    with pytest.raises(InvalidRequest) as reason:
        render_coreos_script("#cloud-config\npackages: []\ncoreos: {etcd2: {x: 1}, units: [{y: 1}]}\n")
    assert len(reason.value.problems) == 3


def test_custom_etcd_release_or_image_is_refused() -> None:
    release = replace(ORIGINAL_MEMBER, release=ReleaseArchive("https://example.com/etcd.tar.gz", ("0" * 64,)))
    assert expect_refusal("", release).startswith("EtcdRelease does not work with Dialect=coreos-cloudinit")
    image = replace(ORIGINAL_MEMBER, image=f"registry.example/coreos/etcd@sha256:{'0' * 64}")
    assert expect_refusal("", image).startswith("EtcdImage does not work with Dialect=coreos-cloudinit")


# --- the script ----------------------------------------------------------------------------------------

COMMAND_STUBS = {
    "systemctl": 'echo "$*" >>TOP/commands; [ "$1" != show ] || cat "TOP/$3"',
    "coreos-cloudinit": 'cp "${1#*=}" TOP/applied; echo "$COREOS_PRIVATE_IPV4 $COREOS_PUBLIC_IPV4" >TOP/addresses\n'
    "cat TOP/failure && exit 1; exit 0",
    "curl": 'case "$*" in *api/token) echo T ;; *"token: T"*local-ipv4) cat TOP/address ;; *) exit 22 ;; esac',
    "sync": "",
}


class FakeCoreOsInstance:
    """A root directory whose files ``Environment`` and ``EnvironmentFiles`` fake systemd's view of etcd's unit."""

    def __init__(self, top: Path) -> None:
        self.root = top
        for folder in ("bin", "etc", "run"):
            (top / folder).mkdir()
        for name, text in COMMAND_STUBS.items():
            (top / "bin" / name).write_text(f"#!/bin/sh\n{text.replace('TOP', str(top))}\n")
            (top / "bin" / name).chmod(0o755)
        self.write("address", "172.31.22.9")

    def boot(self, base: bytes = ORIGINAL_USER_DATA, spec: MemberSpec = ORIGINAL_MEMBER) -> None:
        script = render_coreos_script(base, spec).decode()
        for folder in ("/etc/", "/run/", "/var/lib/"):
            script = script.replace(folder, f"{self.root}{folder}")
        environment = {"PATH": f"{self.root}/bin:/usr/bin:/bin"}
        subprocess.run(["bash", "-c", script], env=environment, check=False, capture_output=True, umask=0o077)

    def write(self, path: str, text: str) -> None:
        (self.root / path).write_text(text)

    def read(self, path: str) -> str:
        return (self.root / path).read_text().replace(str(self.root), "")


@pytest.fixture
def instance(tmp_path: Path) -> FakeCoreOsInstance:
    return FakeCoreOsInstance(tmp_path)


@pytest.mark.parametrize(
    "base",
    [
        ORIGINAL_USER_DATA,
        ORIGINAL_USER_DATA.replace(b"\n", b"\r\n"),
        "#cloud-config\nhostname: &a 0644 # ünï `x` $(y)\ncoreos: {<<: {fleet: *a}}\n#end-of-document".encode(),
    ],
)
def test_coreos_cloudinit_gets_the_users_document_byte_for_byte(
    instance: FakeCoreOsInstance, base: bytes
) -> None:
    assert b"$private_ipv4" not in render_coreos_script(base), (
        "the coreos-cloudinit that runs the script would replace it"
    )
    instance.boot(base)
    assert (instance.root / "applied").read_bytes() == base
    assert (instance.root / USER_DOCUMENT_PATH[1:]).stat().st_mode & 0o777 == 0o600
    assert (instance.root / "etc/etcd-resize").stat().st_mode & 0o777 == 0o755, (
        "etcd reads its certificates there"
    )
    assert "start --no-block etcd-prepare.service etcd2.service" in instance.read("commands")


def test_units_start_without_user_document(instance: FakeCoreOsInstance) -> None:
    instance.boot(b"")
    assert not (instance.root / "applied").exists()
    assert "start --no-block etcd-prepare.service etcd2.service" in instance.read("commands")


def test_coreos_cloudinit_gets_the_addresses_of_the_instance(instance: FakeCoreOsInstance) -> None:
    """Unless the script passes the addresses, ``$private_ipv4`` expands to nothing (coreos/bugs#1865)."""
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
def test_instance_reports_why_document_cannot_be_applied(
    instance: FakeCoreOsInstance, path: str, text: str, reason: str
) -> None:
    instance.write(path, text)
    instance.boot()
    assert instance.read("etc/etcd-resize/state").startswith("failed: ")
    assert reason in instance.read("etc/etcd-resize/state")
    assert "start etcd-talk.socket" in instance.read("commands")
    assert "etcd-prepare" not in instance.read("commands")


def test_unit_missing_from_image_does_not_prevent_join(instance: FakeCoreOsInstance) -> None:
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
    instance: FakeCoreOsInstance, variables: str, file: str, own: str
) -> None:
    instance.write("Environment", f"Environment={variables}\n")
    instance.write("mine", f"{file}\n")
    files = (
        f"EnvironmentFiles={instance.root}/{name} (ignore_errors=no)\n"
        for name in ("mine", "etc/etcd-resize/member")
    )
    instance.write("EnvironmentFiles", "".join(files))
    instance.boot()
    assert instance.read("etc/etcd-resize/own").split() == own.split()
    assert instance.read("etc/etcd-resize/settings").split()[-1] == own.split(maxsplit=1)[0].replace(
        "ETCD_DATA_DIR", "DATA"
    )


def test_reboot_keeps_rotated_authority_and_cloned_instance_does_not_start_duplicate(
    instance: FakeCoreOsInstance,
) -> None:
    spec = replace(ORIGINAL_MEMBER, ca_certificate="first\n")
    instance.boot(spec=spec)
    instance.write("etc/etcd-resize/ca.pem", "second\n")
    instance.write("etc/etcd-resize/join", "ETCD_INITIAL_CLUSTER_STATE=existing\n")
    instance.boot(spec=spec)
    assert instance.read("etc/etcd-resize/ca.pem") == "second\n"
    instance.boot(spec=replace(spec, identity=Identity("etcd", "instance5", "172.31.22.10")))
    assert not (instance.root / "etc/etcd-resize/join").exists()


def test_document_is_applied_again_without_the_metadata_service(instance: FakeCoreOsInstance) -> None:
    instance.boot()
    instance.write("address", "")
    instance.write("addresses", "")
    instance.boot()
    assert instance.read("addresses") == f"{ORIGINAL_MEMBER.identity.address} \n"
