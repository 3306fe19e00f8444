"""Test what ``connect`` saves of the files that it downloads with a real S3 client."""

from __future__ import annotations

import shlex
from pathlib import Path

import pytest
from cryptography import x509

from etcd_resize.certificates import pki
from etcd_resize_cli.access.bundles import BUNDLE_FILE_NAMES
from etcd_resize_cli.access.connection import OWNER_FILE_NAME, download_certificates_and_build_etcdctl_exports
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.session.account import Account
from tests.support.account.fake_account import REGION, FakeAccount
from tests.support.account.round_trips import list_round_trips
from tests.support.account.timing import run_threads_inline
from tests.support.fakes.builders.events import STACK_ID
from tests.support.fakes.services.scripted_aws import Response, serve_scripted_aws

NOW = 1_795_000_000.0
OUTPUTS = {"ClientEndpoints": "https://etcd.invalid:2379", "SnapshotsBucket": "bucket"}


def test_ca_key_that_an_earlier_release_has_published_is_not_saved(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    run_threads_inline(monkeypatch)  # The script depends on the order of the requests.
    stack = Stack("etcd", STACK_ID, "CREATE_COMPLETE", {"Tls": "on", "ClusterName": "etcd"}, OUTPUTS)
    authority = pki.create_ca("etcd", NOW)
    client = pki.issue_client_certificate(authority, pki.FUNCTION_SUBJECT, NOW)

    with serve_scripted_aws() as aws:
        aws.send_in_order(
            *map(Response, (authority.certificate + authority.key, client.certificate, client.key))
        )
        _, *exports = download_certificates_and_build_etcdctl_exports(Account(), stack)

    variables = dict(shlex.split(export)[1].split("=", 1) for export in exports)
    saved_files = [Path(variables[f"ETCDCTL_{name}"]).read_text() for name in ("CACERT", "CERT", "KEY")]
    assert saved_files == [authority.certificate, client.certificate, client.key]


def build_bundle(authority: pki.CaKeyPair, subject: str) -> dict[str, str]:
    """Return the files of a shared bundle whose certificate has this subject."""
    client = pki.issue_client_certificate(authority, x509.Name.from_rfc4514_string(subject), NOW)
    texts = (authority.certificate, client.certificate, client.key)
    return dict(zip(BUNDLE_FILE_NAMES.values(), texts, strict=True))


def write_folder(root: Path, files: dict[str, str]) -> Path:
    """Write the default certificate folder of the stack ``etcd``, and return its path."""
    folder = root / "etcd-resize" / REGION / "etcd"
    folder.mkdir(parents=True)
    for name, text in files.items():
        (folder / name).write_text(text)
    return folder


def read_bundle(folder: Path) -> dict[str, str]:
    return {name: (folder / name).read_text() for name in BUNDLE_FILE_NAMES.values()}


def connect(account: FakeAccount, bundle: dict[str, str]) -> Path:
    """Run ``connect`` for a stack whose bucket has this bundle, and return the folder that it has chosen."""
    account.cloudformation.add_stack(parameters={"Tls": "on", "ClusterName": "etcd"}, outputs=OUTPUTS)
    account.s3.store.objects = {f"etcd/client/{name}": text.encode() for name, text in bundle.items()}

    terminal = account.run("etcd-resize connect")

    assert terminal.exit_status == 0, terminal.output
    variables = dict(word.split("=", 1) for word in shlex.split(terminal.stdout) if "=" in word)
    return Path(variables["ETCDCTL_KEY"]).parent


@pytest.mark.parametrize(
    ("subject", "records_account", "has_ca_key"),
    [
        pytest.param("CN=client", False, False, id="written by 0.4"),
        pytest.param("O=client", False, False, id="written by 0.5"),
        pytest.param("O=client", False, True, id="written by 0.5 with the key of the CA"),
        pytest.param("O=client", True, True, id="written by 0.12 with the key of the CA"),
        pytest.param("O=client", True, False, id="written by 0.19"),
    ],
)
def test_certificate_folder_of_each_release_is_used_and_renewed(
    account: FakeAccount,
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
    subject: str,
    *,
    records_account: bool,
    has_ca_key: bool,
) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    authority = pki.create_ca("etcd", NOW)
    account_id = STACK_ID.split(":")[4]

    stored = build_bundle(authority, subject)
    if has_ca_key:
        stored["ca.pem"] += authority.key
    if records_account:
        stored[OWNER_FILE_NAME] = account_id
    folder = write_folder(tmp_path, stored)
    current = build_bundle(authority, "O=client")

    assert connect(account, current) == folder
    assert read_bundle(folder) == current
    assert (folder / OWNER_FILE_NAME).read_text() == account_id


def test_folder_without_an_account_is_kept_if_it_has_another_ca(
    account: FakeAccount, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    stored = build_bundle(pki.create_ca("etcd", NOW), "CN=client")
    folder = write_folder(tmp_path, stored)
    current = build_bundle(pki.create_ca("etcd", NOW), "O=client")

    chosen_folder = connect(account, current)

    assert read_bundle(chosen_folder) == current
    assert read_bundle(folder) == stored


def test_files_are_downloaded_in_one_round_trip(account: FakeAccount) -> None:
    bundle = build_bundle(pki.create_ca("etcd", NOW), "O=client")

    round_trips = list_round_trips(account, lambda: connect(account, bundle))

    assert round_trips[1:] == [["get_object"] * len(bundle)]
