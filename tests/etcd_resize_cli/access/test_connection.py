"""Test what ``connect`` saves of the files that it downloads with a real S3 client."""

from __future__ import annotations

import shlex
from pathlib import Path

import pytest

from etcd_resize.certificates import pki
from etcd_resize_cli.access.connection import download_certificates_and_build_etcdctl_exports
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.session.account import Account
from tests.support.fakes.builders.events import STACK_ID
from tests.support.fakes.services.scripted_aws import Response, serve_scripted_aws

NOW = 1_795_000_000.0
OUTPUTS = {"ClientEndpoints": "https://etcd.invalid:2379", "SnapshotsBucket": "bucket"}


def test_ca_key_that_an_earlier_release_has_published_is_not_saved(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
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
