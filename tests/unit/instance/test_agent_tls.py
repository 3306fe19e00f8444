"""Test which commands and certificates an agent with TLS accepts, with the real code of both sides and OpenSSL."""

from __future__ import annotations

import base64
import gzip
import shutil
import subprocess
import time
from dataclasses import dataclass, replace
from functools import partial

import pytest
from cryptography import x509

from etcd_resize.certificates import pki
from etcd_resize.errors import Retryable
from etcd_resize.instance import agent
from etcd_resize.instance.agent import AgentClient
from etcd_resize.model.credentials import Credentials
from playground.host.waiting import wait_until
from tests.support.fakes.instance import (
    BUCKET_URL,
    IDENTITY,
    JOIN_COMMAND,
    FakeInstance,
    build_signed_command,
    fetch_status,
    send_signed_command,
)
from tests.support.fakes.services.in_process_proxy import create_proxy_client
from tests.support.processes.tls import EXPIRED_SIGNING_TIME, generate_key_pair

pytestmark = pytest.mark.ci  # Most of these tests run the instance's shell programs.

NOW = time.time()
YEAR_SECONDS = 365 * 86400
LOG_URL = f"{BUCKET_URL}_logs/etcd/etcd-1.gz?X-Amz-Signature=0"
NOT_BY_AUTHORITY = "refused: the command is not signed by the cluster's authority"
NOT_BY_FUNCTIONS = "refused: the command is signed neither by the functions nor by the cluster's authority"


@dataclass
class Member:
    """An instance that has joined a cluster with TLS."""

    instance: FakeInstance
    authority: pki.CaKeyPair
    public_key: str
    key: str
    certificate: str

    def send(self, text: str, key: str = "") -> None:
        """Send a command that is signed with ``key``, or else with the CA's key."""
        send_signed_command(IDENTITY, text, key or self.authority.key)

    def build_crl(self, **revoked: float) -> str:
        return pki.build_crl(self.authority, revoked, NOW)

    def list_privileged_commands(self, certificate: str = "") -> list[str]:
        """Return one command of each kind that only the CA may sign, with all the public data that it needs."""
        pem = (certificate or self.certificate) + self.build_crl()
        return [
            agent.build_stop_command(pem),
            agent.build_resume_command(pem),
            agent.build_start_command(pem),
            agent.build_database_upload_command("name", 1000, [], pem),
            JOIN_COMMAND.format("existing") + pem,
            pem,
        ]

    def read_files(self) -> dict[str, bytes]:
        return {path.name: path.read_bytes() for path in self.instance.folder.iterdir() if path.is_file()}


@pytest.fixture
def member(instance: FakeInstance) -> Member:
    authority = pki.create_ca("etcd", NOW - 10 * YEAR_SECONDS)
    public_key, key = generate_key_pair()
    certificate = pki.issue_member_certificate(authority, IDENTITY, public_key, NOW).certificate
    instance.mark_installed()
    instance.add_settings(TLS="yes")
    files = {"ca.pem": authority.certificate, "member-key.pem": key, "member.pem": certificate}
    for name, text in {**files, "join": JOIN_COMMAND.format("existing"), "joined": "0\n"}.items():
        (instance.folder / name).write_text(text)
    (instance.data / "member/wal").mkdir(parents=True)
    return Member(instance, authority, public_key, key, certificate)


def issue_functions_certificate(authority: pki.CaKeyPair, now: float = NOW) -> pki.SignedCertificate:
    return pki.issue_client_certificate(authority, pki.FUNCTION_SUBJECT, now)


def list_functions_commands(certificate: str) -> list[str]:
    return [
        agent.build_graceful_shutdown_command(certificate),
        agent.build_log_upload_command(1, LOG_URL, certificate),
    ]


def test_unsigned_commands_are_refused_although_they_have_all_public_data(member: Member) -> None:
    files, functions = member.read_files(), issue_functions_certificate(member.authority)
    for command in (*member.list_privileged_commands(), *list_functions_commands(functions.certificate)):
        with pytest.raises(Retryable, match="refused: the command is not signed"):
            AgentClient().send_command(IDENTITY, command)
    assert (member.instance.list_unit_changes(), member.read_files()) == ([], files)


def test_agent_without_its_ca_file_does_not_fall_back_to_unsigned_commands(member: Member) -> None:
    (member.instance.folder / "ca.pem").unlink()
    with pytest.raises(Retryable, match="the command is not signed"):
        AgentClient().send_command(IDENTITY, agent.build_stop_command())


def test_replayed_command_is_refused(member: Member) -> None:
    command = build_signed_command(IDENTITY, agent.build_resume_command(), member.authority.key)
    AgentClient().send_command(IDENTITY, command)
    with pytest.raises(Retryable, match="the challenge is unknown, expired or already used"):
        AgentClient().send_command(IDENTITY, command)


def test_concurrent_callers_do_not_invalidate_each_other_s_challenges(member: Member) -> None:
    commands = [build_signed_command(IDENTITY, "WAKE\n", member.authority.key) for _ in range(2)]
    for command in commands:
        AgentClient().send_command(IDENTITY, command)
    assert not list((member.instance.runtime_dir / "challenges").iterdir())


def test_challenge_with_a_second_line_is_not_signed() -> None:
    with pytest.raises(Retryable, match="its challenge is malformed"):
        agent.sign_command("WAKE\n", IDENTITY, "1-abc\nREST", lambda _: b"signature")


@pytest.mark.parametrize("challenge", ["1-abc", "../lock", "-1000-abc"])
def test_challenge_that_the_agent_has_not_issued_is_refused(member: Member, challenge: str) -> None:
    AgentClient().request_challenge(IDENTITY)
    (member.instance.runtime_dir / "lock").touch()
    command = agent.sign_command(
        "REST\n", IDENTITY, challenge, partial(pki.sign_message, member.authority.key)
    )
    with pytest.raises(Retryable, match="the challenge is unknown"):
        AgentClient().send_command(IDENTITY, command)


def test_withheld_command_expires(member: Member) -> None:
    command = build_signed_command(IDENTITY, agent.build_stop_command(), member.authority.key)
    with (member.instance.folder / "lib/common.sh").open("a") as script:
        script.write("get_uptime_seconds() { echo $(($(cut -d . -f 1 /proc/uptime) + 121)); }\n")
    with pytest.raises(Retryable, match="the challenge is unknown, expired"):
        AgentClient().send_command(IDENTITY, command)


def test_command_for_another_instance_is_refused_even_with_this_instance_s_challenge(member: Member) -> None:
    other, challenge = replace(IDENTITY, address="127.0.0.2"), AgentClient().request_challenge(IDENTITY)
    command = agent.sign_command("REST\n", other, challenge, partial(pki.sign_message, member.authority.key))
    with pytest.raises(Retryable, match="the command is for another instance"):
        AgentClient().send_command(IDENTITY, command)
    with pytest.raises(Retryable, match=NOT_BY_AUTHORITY):
        AgentClient().send_command(IDENTITY, command.replace(other.address, IDENTITY.address))


def test_changed_command_is_refused(member: Member) -> None:
    command = build_signed_command(IDENTITY, agent.build_resume_command(), member.authority.key)
    for changed in (command.replace("\nWAKE\n", "\nREST\n"), f"{command}REST\n"):
        with pytest.raises(Retryable, match=NOT_BY_AUTHORITY):
            AgentClient().send_command(IDENTITY, changed)


@pytest.mark.parametrize("signer", ["application", "member", "other cluster", "without the functions' key"])
def test_command_of_an_application_a_member_or_another_cluster_is_refused(
    member: Member, signer: str
) -> None:
    subject = pki.build_application_subject(
        "etcd-resize", is_user=True
    )  # This has the functions' common name.
    application = pki.issue_client_certificate(member.authority, subject, NOW)
    foreign = issue_functions_certificate(pki.create_ca("etcd", NOW))
    certificate, key = {
        "application": (application.certificate, application.key),
        "member": (member.certificate, member.key),
        "other cluster": (foreign.certificate, foreign.key),
        "without the functions' key": (issue_functions_certificate(member.authority).certificate, member.key),
    }[signer]
    with pytest.raises(Retryable, match=NOT_BY_AUTHORITY):
        member.send(agent.build_stop_command(certificate), key)
    for command in list_functions_commands(certificate):
        with pytest.raises(Retryable, match=NOT_BY_FUNCTIONS):
            member.send(command, key)
    assert member.instance.list_unit_changes() == []


def test_functions_key_signs_nothing_but_a_drain_and_a_log_upload(member: Member) -> None:
    functions = issue_functions_certificate(member.authority)
    for command in member.list_privileged_commands(functions.certificate):
        with pytest.raises(Retryable, match=NOT_BY_AUTHORITY):
            member.send(command, functions.key)
    member.instance.stub_command("sleep", "")
    member.send(agent.build_graceful_shutdown_command(f"REST\n{functions.certificate}"), functions.key)
    drain = ["stop etcd.service", "restart --no-block etcd.service"]
    wait_until(lambda: member.instance.list_unit_changes() == drain, "etcd has only restarted")


@pytest.mark.parametrize(
    "issued_at", [EXPIRED_SIGNING_TIME, NOW + YEAR_SECONDS], ids=["expired", "clock is behind"]
)
def test_neither_expiry_nor_clock_blocks_a_command(member: Member, issued_at: float) -> None:
    functions = issue_functions_certificate(member.authority, issued_at)
    member.instance.set_log("a line")
    credentials = Credentials(member.authority.certificate, functions.certificate, functions.key)
    create_proxy_client().upload_log(IDENTITY, LOG_URL, 1, credentials)
    assert gzip.decompress((member.instance.folder.parent / "uploaded").read_bytes()) == b"a line\n"
    own = pki.issue_member_certificate(member.authority, IDENTITY, member.public_key, issued_at).certificate
    member.send(JOIN_COMMAND.format("existing") + own + member.build_crl())
    assert fetch_status().certificate == own


@pytest.mark.parametrize("algorithm", ["rsa:2048", "ed25519"])
def test_ca_of_an_existing_cluster_can_have_another_kind_of_key(member: Member, algorithm: str) -> None:
    folder = member.instance.folder
    options = ["-newkey", algorithm, "-nodes", "-subj", "/CN=adopted", "-keyout", "ca.key", "-out", "ca.pem"]
    subprocess.run(["openssl", "req", "-x509", *options], cwd=folder, check=True, capture_output=True)
    member.send(agent.build_resume_command(), (folder / "ca.key").read_text())
    with pytest.raises(Retryable, match=NOT_BY_AUTHORITY):
        member.send(agent.build_resume_command())


def test_renewed_certificate_is_installed_without_restarting_etcd(member: Member) -> None:
    before = member.read_files()
    renewed = pki.issue_member_certificate(
        member.authority, IDENTITY, member.public_key, NOW + 60
    ).certificate
    member.send(renewed + member.build_crl(abc=7.0))
    after, status = member.read_files(), fetch_status()
    assert {name for name in after if after[name] != before.get(name)} == {"member.pem", "revoked.crl"}
    assert (status.certificate, status.public_key) == (renewed, member.public_key)
    assert member.instance.list_unit_changes() == []


def test_certificate_or_crl_that_etcd_could_not_use_is_refused(member: Member) -> None:
    stranger, before = pki.create_ca("etcd", NOW), member.read_files()
    forged = pki.issue_member_certificate(stranger, IDENTITY, member.public_key, NOW).certificate
    another = pki.issue_member_certificate(
        member.authority, IDENTITY, generate_key_pair()[0], NOW
    ).certificate
    for invalid in (
        forged + member.build_crl(),
        JOIN_COMMAND.format("existing") + another + member.build_crl(),
        member.certificate + pki.build_crl(stranger, {"abc": 7.0}, NOW),
        member.build_crl(),
        member.certificate,
    ):
        with pytest.raises(
            Retryable, match=r"refused: the (command has no revocation list|certificate is not for)"
        ):
            member.send(invalid)
    assert member.read_files() == before


@pytest.mark.system_python
def test_crl_is_stored_as_der(member: Member) -> None:
    """From 3.6 on, etcd cannot read a CRL in PEM format, and would refuse every connection."""
    member.send(member.certificate + member.build_crl(a=7.0))
    assert len(x509.load_der_x509_crl(member.read_files()["revoked.crl"])) == 1


def test_large_crl_arrives_whole(member: Member) -> None:
    member.send(
        member.certificate + member.build_crl(**{f"{2**158 + serial:x}": 7.0 for serial in range(2000)})
    )
    assert len(x509.load_der_x509_crl(member.read_files()["revoked.crl"])) == 2000


def test_oversized_command_is_refused_with_the_reason(member: Member) -> None:
    with pytest.raises(Retryable, match="refused: the command is larger than 1048576 bytes"):
        member.send(member.certificate + "-" * 2**20)


def test_older_crl_does_not_replace_newer_one(member: Member) -> None:
    member.send(member.certificate + member.build_crl(a=7.0, b=NOW))
    newest = member.read_files()["revoked.crl"]
    for older in (member.build_crl(a=NOW - 1), member.build_crl()):
        member.send(member.certificate + older)
        assert member.read_files()["revoked.crl"] == newest


def test_new_authorities_restart_etcd_and_replace_the_old_one_as_signer(member: Member) -> None:
    old, new = member.authority, pki.create_ca("etcd", NOW, 2)

    def trust(signer: pki.CaKeyPair, bundle: str) -> None:
        own = pki.issue_member_certificate(signer, IDENTITY, member.public_key, NOW).certificate
        member.send(
            own + pki.build_crl(signer, {}, NOW) + bundle.replace("CERTIFICATE", "AUTHORITY"), signer.key
        )

    with pytest.raises(Retryable, match=NOT_BY_AUTHORITY):
        trust(new, new.certificate)
    with pytest.raises(Retryable, match="none of the new certificate authorities has issued"):
        trust(old, new.certificate)
    trust(old, old.certificate + new.certificate)
    assert fetch_status().authorities == old.certificate + new.certificate
    assert member.instance.list_unit_changes() == ["restart etcd.service"]
    trust(new, new.certificate)
    with pytest.raises(Retryable, match=NOT_BY_AUTHORITY):
        trust(old, old.certificate + new.certificate)


def test_revocation_is_not_dropped_silently_if_openssl_fails(member: Member) -> None:
    member.send(member.certificate + member.build_crl(a1=NOW + YEAR_SECONDS))
    member.instance.stub_command(
        "openssl", f'case $* in */request.*-crlnumber) exit 1 ;; esac; exec {shutil.which("openssl")} "$@"'
    )
    with pytest.raises(Retryable, match="the number of the revocation list cannot be read"):
        member.send(member.certificate + member.build_crl(a2=NOW + 2 * YEAR_SECONDS))


def test_command_of_another_protocol_version_is_refused(member: Member) -> None:
    challenge = AgentClient().request_challenge(IDENTITY)
    message = f"ETCD_RESIZE_PROTOCOL=3\nRECIPIENT={IDENTITY.address}\nCHALLENGE={challenge}\nREST\n"
    signature = base64.b64encode(pki.sign_message(member.authority.key, message.encode())).decode()
    with pytest.raises(Retryable, match="refused: the agent speaks only version 2 of the protocol"):
        AgentClient().send_command(IDENTITY, f"SIGNATURE={signature}\n{message}")
    assert member.instance.list_unit_changes() == []


@pytest.mark.parametrize(
    ("program", "arguments", "reason"),
    [
        ("mv", "*revoked.crl", "the disk is full or read-only"),
        ("sync", ".", "the disk is full or read-only"),
        ("systemctl", "restart*", "etcd did not start with the new certificate authorities"),
    ],
)
def test_certificates_are_not_accepted_unless_they_are_durable_and_in_use(
    member: Member, program: str, arguments: str, reason: str
) -> None:
    member.instance.fail_command(program, arguments)
    authorities = member.authority.certificate.replace("CERTIFICATE", "AUTHORITY")
    with pytest.raises(Retryable, match=f"refused: {reason}"):
        member.send(member.certificate + member.build_crl(a=7.0) + authorities)
    assert member.instance.list_unit_changes() == []
