"""Test that real etcd and the functions' client fail with exactly those CAs that a new stack refuses."""

from __future__ import annotations

from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from etcd_resize.certificates import pki
from etcd_resize.etcd.client import EtcdClient
from playground.host.waiting import wait_until
from tests.support.fakes.builders.company_authorities import COMPANY_CAS
from tests.support.processes.addresses import TESTS_NETWORK
from tests.support.processes.etcd import require_etcd, try_read_view
from tests.support.processes.tls import Issuer

pytestmark = [pytest.mark.integration, pytest.mark.long]


@pytest.mark.parametrize("case", COMPANY_CAS)
def test_cluster_works_unless_its_ca_would_be_refused(case: str, tmp_path: Path) -> None:
    issuer, uploaded = Issuer("etcd", tmp_path), COMPANY_CAS[case].create(tmp_path)
    issuer.authority = pki.load_ca(uploaded.certificate, uploaded.key)
    members = issuer.start_cluster(
        require_etcd(), {f"etcd-{number}": f"{TESTS_NETWORK}.9.{number}" for number in (1, 2)}
    )

    def read_logs() -> list[str]:
        return [(tmp_path / f"{member.name}.log").read_text() for member in members]

    def has_started() -> bool:
        return all("serving client traffic" in log for log in read_logs())

    def is_serving() -> bool:
        with closing(EtcdClient([members[0].client_url], issuer.issue_client_credentials())) as client:
            return try_read_view(client) is not None

    with ExitStack() as cleanup:
        for member in members:
            cleanup.callback(member.kill)
        wait_until(
            lambda: has_started() or any("x509: " in log for log in read_logs()),
            "the members have accepted or rejected each other",
        )
        assert (has_started() and is_serving()) == (not COMPANY_CAS[case].refusal)
