"""Test which CAs of a user are refused, and that the form in which their files are saved changes nothing."""

from __future__ import annotations

import json
import re
import subprocess
import textwrap
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from etcd_resize.certificates import pki
from etcd_resize.errors import InvalidRequest, Refused
from etcd_resize.instance.agent_status import parse_status
from etcd_resize.model.instance_status import InstanceStatus
from tests.support.fakes.builders.company_authorities import COMPANY_CAS
from tests.support.fakes.builders.events import STATE_PREFIX
from tests.support.fakes.clock import FakeClock
from tests.support.fakes.services.bucket import FakeBucket
from tests.support.fakes.stacks.certificates import YEAR_SECONDS, invoke_action, parse_certificate
from tests.support.fakes.stacks.offsite_copies import COPY_SETTINGS
from tests.support.fakes.stacks.stack import FakeStack, get_instance_public_key

NOW = 1_795_000_000.0
CA, SECOND_CA, THIRD_CA = (pki.create_ca("theirs", NOW - number, number) for number in (1, 2, 3))
BUNDLE = CA.certificate + SECOND_CA.certificate + THIRD_CA.certificate
CRL = pki.build_crl(CA, {"abc": NOW}, NOW)
FORMS: dict[str, Callable[[str], str]] = {
    "description": lambda text: text.replace("-----BEGIN", "Certificate:\n    Issuer: Müller\n-----BEGIN"),
    "lines like those of a status": lambda text: f"gone\n{text}resting 5\n",
    "private key first": lambda text: f"Bag Attributes\n{CA.key}{text}",
    "private key last": lambda text: text + CA.key,
    "public key": lambda text: text + get_instance_public_key(),
    "no final newline": str.rstrip,
    "trailing spaces": lambda text: text.replace("\n", " \n"),
    "CRLF": lambda text: text.replace("\n", "\r\n"),
    "CR": lambda text: text.replace("\n", "\r"),
    "blank lines": lambda text: text.replace("\n", "\n\n"),
    "one line": lambda text: text.replace("\n", ""),
    "indented": lambda text: textwrap.indent(text, "    "),
    "byte order mark": lambda text: f"\ufeff{text}",
    "legacy label": lambda text: text.replace(" CERTIFICATE", " X509 CERTIFICATE"),
    "duplicates": lambda text: text * 2,
    "reversed": lambda text: "".join(reversed(re.split("(?=-----BEGIN)", text))),
}
SAVED_BUNDLE = FORMS["description"](BUNDLE + CA.key).rstrip()


def create_cluster(certificate: str) -> FakeStack:
    document = json.dumps({"certificate": certificate, "key": CA.key}).encode()
    world = FakeStack(
        clock=FakeClock(now=NOW),
        settings={"Tls": "on", "ExistingTlsBucketKey": "theirs/ca", **COPY_SETTINGS},
        bucket=FakeBucket(key_store={"theirs/ca": document}),
    )
    world.resize(3)
    return world


def count_restarts(world: FakeStack) -> int:
    return sum(line.startswith("restart ") for line in world.etcd.history)


def assert_only_certificates_are_passed_on(world: FakeStack) -> None:
    keys = world.bucket.key_store
    (export,) = (text for name, text in world.copy_bucket.documents.items() if "authority" in name)
    assert keys["etcd/client/ca.pem"].decode() == BUNDLE
    assert json.loads(keys["etcd/pki/function"])["authority"] == BUNDLE
    assert json.loads(export)["certificate"] == BUNDLE
    assert invoke_action(world, "add", "orders")["Files"]["ca.pem"] == BUNDLE
    user_data = world.render_user_data(world.allocate_identity("etcd-4"))
    assert BUNDLE in user_data
    assert "PRIVATE KEY" not in user_data


@pytest.mark.parametrize("form", FORMS)
def test_every_form_of_the_files_gives_the_same_ca(form: str) -> None:
    assert pki.load_ca(*map(FORMS[form], (BUNDLE, CA.key, CRL))) == pki.CaKeyPair(BUNDLE, CA.key, "", CRL)


@pytest.mark.parametrize("form", FORMS)
def test_every_form_of_the_file_gives_the_same_status(form: str) -> None:
    def parse_report(ca_file: str) -> InstanceStatus:
        files = get_instance_public_key() + ca_file.replace(" CERTIFICATE-", " AUTHORITY-")
        return parse_status(f"ready 3.6.5\nprotocol 2\njoined 0\n{files}\nend\n")

    status = parse_report(FORMS[form](BUNDLE))
    assert status.authorities in {BUNDLE, FORMS["reversed"](BUNDLE)}
    assert replace(status, authorities=BUNDLE) == parse_report(BUNDLE)


@pytest.mark.parametrize(
    "damaged",
    [CA.key, CA.certificate[:200], CA.certificate + SECOND_CA.certificate.replace("MII", "M?I")],
    ids=["only a key", "truncated", "not base64"],
)
def test_damaged_certificate_is_refused_without_being_quoted(damaged: str) -> None:
    with pytest.raises(
        InvalidRequest, match=r"^the certificate and the key must be PEM, [^-]+ not supported\)$"
    ):
        pki.load_ca(damaged, CA.key)


def test_renewed_certificate_of_the_ca_signs_in_any_order() -> None:
    old = pki.create_ca("theirs", NOW - 30 * YEAR_SECONDS)
    current, key = (
        parse_certificate(CA.certificate),
        serialization.load_pem_private_key(old.key.encode(), None),
    )
    builder = x509.CertificateBuilder(
        current.issuer,
        current.subject,
        parse_certificate(old.certificate).public_key(),
        1,
        current.not_valid_before_utc,
        current.not_valid_after_utc,
        [*current.extensions],
    )
    certificate = builder.sign(key, hashes.SHA256())  # type: ignore[arg-type]
    renewed = certificate.public_bytes(serialization.Encoding.PEM).decode()
    for text in (old.certificate + renewed, renewed + old.certificate):
        assert pki.load_ca(text, old.key).certificate == renewed + old.certificate


def test_key_among_the_certificates_is_not_published_and_each_member_restarts_once() -> None:
    world = create_cluster(SAVED_BUNDLE)
    assert b"Issuer:" not in world.bucket.key_store["etcd/pki/authority"]
    assert_only_certificates_are_passed_on(world)
    world.resize(3, TlsAuthorities="1,2")
    assert count_restarts(world) == 3


def test_update_cleans_the_files_of_release_0_12_and_ends_its_rotation_without_a_restart() -> None:
    world = create_cluster(BUNDLE)
    keys = world.bucket.key_store
    for name in ("etcd/pki/authority", "etcd/pki/function"):
        keys[name] = keys[name].replace(json.dumps(BUNDLE).encode(), json.dumps(SAVED_BUNDLE).encode())
    keys["etcd/client/ca.pem"], client_key = SAVED_BUNDLE.encode(), keys["etcd/client/client-key.pem"]
    for machine in world.machines.values():
        machine.authorities = FORMS["reversed"](BUNDLE)
    state, version = world.bucket.read_state(STATE_PREFIX)
    world.bucket.write_state(STATE_PREFIX, replace(state, settled=False, ca_rotation_pending=True), version)

    world.resize(3, TimeoutSeconds="700")
    assert (world.stack().state.ca_rotation_pending, count_restarts(world)) == (False, 0)
    assert keys["etcd/client/client-key.pem"] == client_key
    assert_only_certificates_are_passed_on(world)


def add_trust_settings(certificate: str, options: str) -> str:
    return subprocess.check_output(["openssl", "x509", *options.split()], input=certificate, text=True)


@pytest.mark.parametrize("options", ["-trustout", "-addtrust serverAuth"])
def test_trusted_certificate_that_release_0_12_has_stored_is_ignored(options: str) -> None:
    saved = BUNDLE + add_trust_settings(pki.create_ca("root", NOW).certificate, options)
    world = create_cluster(saved)
    keys = world.bucket.key_store
    for name in ("etcd/pki/authority", "etcd/pki/function"):
        keys[name] = keys[name].replace(json.dumps(BUNDLE).encode(), json.dumps(saved).encode())
    world.resize(3, TimeoutSeconds="700")
    assert count_restarts(world) == 0
    assert_only_certificates_are_passed_on(world)


def test_signing_ca_can_have_the_label_of_a_trusted_certificate() -> None:
    assert pki.load_ca(add_trust_settings(CA.certificate, "-trustout"), CA.key) == CA


def upload_ca(authority: pki.CaKeyPair, *, is_export: bool = False) -> FakeBucket:
    record = {"certificate": authority.certificate, "key": authority.key}
    document = {**record, "authorities": {"1": record}, "trusted": [1]} if is_export else record
    return FakeBucket(key_store={"theirs/ca": json.dumps(document).encode()})


def validate_settings(bucket: FakeBucket, existing: dict[str, str] | None = None) -> None:
    """Send the first event of a new stack with two members, which precedes the launch of any instance."""
    settings = {
        "Tls": "on",
        "ExistingTlsBucketKey": "theirs/ca",
        "ClusterSize": "2",
        "Domain": "etcd.internal",
    }
    FakeStack(clock=FakeClock(now=NOW), settings=settings, bucket=bucket, existing=existing or {})


@pytest.mark.parametrize("case", COMPANY_CAS)
def test_ca_is_refused_if_its_constraints_rule_out_the_members(case: str, tmp_path: Path) -> None:
    bucket, refusal = upload_ca(COMPANY_CAS[case].create(tmp_path)), COMPANY_CAS[case].refusal
    if refusal:
        with pytest.raises(Refused, match=f"cannot issue the members' certificates.*{refusal}"):
            validate_settings(bucket)
    else:
        validate_settings(bucket)
    assert ("etcd/pki/authority" in bucket.key_store) == (not refusal)


@pytest.mark.parametrize("origin", ["stored", "exported", "adopted"])
def test_constraints_of_a_ca_that_has_served_a_cluster_are_not_checked(origin: str, tmp_path: Path) -> None:
    bucket = upload_ca(COMPANY_CAS["one domain"].create(tmp_path), is_export=origin == "exported")
    if origin == "stored":
        bucket.key_store["etcd/pki/authority"] = bucket.key_store["theirs/ca"]
    validate_settings(bucket, {"m1": "10.9.0.1"} if origin == "adopted" else None)
    assert bucket.kept_settings


def test_constraints_of_an_unrelated_ca_in_the_file_are_ignored(tmp_path: Path) -> None:
    world = create_cluster(COMPANY_CAS["one domain"].create(tmp_path).certificate + CA.certificate)
    assert len(world.list_member_names()) == 3
