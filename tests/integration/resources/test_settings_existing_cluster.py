"""Examine, join and leave real members that are configured differently from the stack's."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import etcd3
import pytest
from etcd3 import etcdrpc

from etcd_resize.engine.services import Services
from etcd_resize.errors import Refused
from etcd_resize.etcd.client.http_probes import fetch_http_page
from etcd_resize.model.membership import Alarm
from etcd_resize.model.probes.key_values import HEALTH_KEY
from playground.host.tools import SUPPORTED_ETCD_VERSIONS
from tests.support.processes.etcd import ETCD_VERSION_PARAMS, read_cluster_view, require_etcd
from tests.support.processes.installers import (
    IS_CA,
    KUBESPRAY,
    PERCONA,
    PIGSTY,
    ROOT_PASSWORD,
    InstallerCluster,
    Layout,
    issue_certificate,
    write_revocation_list,
)
from tests.support.processes.process_stack import ProcessStack

pytestmark = pytest.mark.integration

LOGIN = {"EtcdUser": "root", "EtcdPasswordSecret": "password"}
CA_LOCATION = "theirs/authority.json"


class JoiningProcessStack(ProcessStack):
    """A stack with default settings that is about to join the cluster ``old``."""

    def __init__(self, old: InstallerCluster, addresses: list[str]) -> None:
        binary = require_etcd(old.layout.version)
        super().__init__(binary, old.folder / "stack", addresses, ExistingEndpoints=old.endpoints[0])
        self.old = old
        self.secrets.texts = {"password": ROOT_PASSWORD, "wrong": "wrong"}
        if old.has_tls:
            self.settings |= {"Tls": "on", "ExistingTlsBucketKey": CA_LOCATION}
            self.upload_ca()

    def create_services(self) -> Services:
        return replace(super().create_services(), secrets=self.secrets)

    def upload_ca(self, **fields: str) -> None:
        self.bucket.key_store[CA_LOCATION] = json.dumps(self.old.build_ca_document() | fields).encode()

    def read_refusal(self, **settings: str) -> str:
        with pytest.raises(Refused) as refusal:
            self.send_settings_event("Create", **settings)
        return str(refusal.value)


Prepare = Callable[[Layout], JoiningProcessStack]


@pytest.fixture
def prepare(addresses: list[str], tmp_path: Path) -> Iterator[Prepare]:
    """Yield a function that starts one member in a layout, and returns a stack that can join it."""
    with ExitStack() as cleanup:

        def start(layout: Layout) -> JoiningProcessStack:
            old = InstallerCluster(layout, tmp_path, addresses[:1])
            if (tmp_path / "root.pem").exists():  # Certificates of an intermediate CA come with their chain.
                for file in (tmp_path / "member.pem", old.client_certificate_file):
                    file.write_text(file.read_text() + old.ca_file.read_text())
            cleanup.callback(old.stop)
            old.start()
            stack = JoiningProcessStack(old, addresses[1:])
            cleanup.callback(stack.stop)
            return stack

        yield start


@pytest.mark.parametrize("version", ETCD_VERSION_PARAMS)
def test_one_refusal_names_all_parameters_that_pigsty_needs(prepare: Prepare, version: str) -> None:
    stack = prepare(replace(PIGSTY, version=version))
    refusal = stack.read_refusal()
    assert "set EtcdUser and EtcdPasswordSecret" in refusal
    assert "set ClientCertAuth=off" in refusal
    warnings = stack.send_settings_event("Create", ClientCertAuth="off", **LOGIN)["Warnings"]
    assert "set QuotaBackendBytes=8589934592 VolumeSize=28" in warnings
    assert "did not reveal" not in warnings


@pytest.mark.long
@pytest.mark.parametrize(
    ("layout", "cause"),
    [
        (replace(KUBESPRAY, options={"trusted-ca-file": ""}), "accepts clients without a certificate"),
        (replace(KUBESPRAY, options={}, has_plain_peers=True), ":2380 has no TLS"),
        (
            replace(KUBESPRAY, options={"peer-cert-file": "", "peer-key-file": "", "peer-auto-tls": "true"}),
            "does not verify the peer URL",
        ),
        (
            replace(KUBESPRAY, options={"peer-trusted-ca-file": "{folder}/other.pem"}),
            ":2380 rejects the cert",
        ),
        (replace(KUBESPRAY, options={"peer-cert-allowed-cn": "member"}), "--peer-cert-allowed-cn"),
        (
            replace(
                PERCONA,
                options={"auth-token": "jwt,priv-key={folder}/other-key.pem,sign-method=RS256"},
                has_users=True,
            ),
            "issue JWT tokens",
        ),
    ],
)
def test_unsupported_layout_is_refused_before_any_instance_exists(
    prepare: Prepare, tmp_path: Path, layout: Layout, cause: str
) -> None:
    issue_certificate(tmp_path, "other", "other", IS_CA)
    refusal = prepare(layout).read_refusal(**LOGIN)
    assert cause in refusal
    assert refusal.endswith("#migrate-through-a-snapshot")


@pytest.mark.ci
def test_closed_peer_port_is_refused(prepare: Prepare, addresses: list[str]) -> None:
    stack = prepare(replace(PERCONA, options={"listen-peer-urls": f"http://{addresses[0]}:2382"}))
    assert "--listen-peer-urls" in stack.read_refusal()


@pytest.mark.ci
def test_client_cert_auth_stays_on_while_logins_depend_on_it(prepare: Prepare) -> None:
    stack = prepare(replace(PIGSTY, options={"client-cert-auth": "true"}))
    assert "set ClientCertAuth=on" in stack.read_refusal(ClientCertAuth="off", **LOGIN)
    stack.old.run_etcdctl("user", "add", "etcd-resize", "--no-password")
    stack.old.run_etcdctl("user", "grant-role", "etcd-resize", "root")
    stack.resize(1, ClientCertAuth="on", EtcdUser="", EtcdPasswordSecret="")
    assert "did not reveal the kind of tokens" in str(stack.stack().stored_settings.warnings)
    # The functions' certificate still works, so nothing else would notice the missing or wrong password.
    for login in ({}, LOGIN | {"EtcdPasswordSecret": "wrong"}):
        with pytest.raises(Refused, match="certificate names no user: set EtcdUser"):
            stack.send_settings_event(ClientCertAuth="off", **login)
    response = stack.send_settings_event(ClientCertAuth="off", AutomaticReplacement="1-all", **LOGIN)
    assert "set ClientCertAuth=on" in response["Warnings"]


@pytest.mark.long
@pytest.mark.parametrize(("trusted", "uploaded"), [("ca", ["ca"]), ("root", ["root", "ca"])])
def test_intermediate_ca_and_its_revocations_apply_without_client_cert_auth(
    prepare: Prepare, tmp_path: Path, trusted: str, uploaded: list[str]
) -> None:
    issue_certificate(tmp_path, "root", "root", IS_CA)
    issue_certificate(tmp_path, "ca", "root", IS_CA)
    issue_certificate(tmp_path, "retired", "ca", "extendedKeyUsage=clientAuth")
    issue_certificate(tmp_path, "stranger", "stranger", "extendedKeyUsage=clientAuth")
    options = dict.fromkeys(("trusted-ca-file", "peer-trusted-ca-file"), f"{{folder}}/{trusted}.pem")
    stack = prepare(replace(KUBESPRAY, options=options))
    bundle = "".join((tmp_path / f"{name}.pem").read_text() for name in uploaded)
    stack.upload_ca(certificate=bundle, crl=write_revocation_list(tmp_path, "retired"))
    stack.resize(1, ClientCertAuth="off")
    old, new_urls = stack.old, stack.stack().state.endpoints
    old.ca_file = tmp_path / f"{trusted}.pem"
    old.run_etcdctl("put", "key", "value", endpoints=new_urls)
    for name in ("retired", "stranger"):
        old.client_certificate_file, old.client_key_file = (
            tmp_path / f"{name}.pem",
            tmp_path / f"{name}-key.pem",
        )
        assert old.try_etcdctl("get", "key", "--command-timeout=1s", endpoints=new_urls).returncode, name


@pytest.mark.ci
def test_leaving_stack_removes_only_its_own_alarm_and_keys(prepare: Prepare) -> None:
    stack = prepare(PERCONA)
    stack.resize(1)
    with etcd3.client(host=stack.old.addresses[0]) as client:
        for key in (HEALTH_KEY, "/etcd-resize/theirs"):
            client.put(key, "value")
        for member in client.members:
            client.maintenancestub.Alarm(
                etcdrpc.AlarmRequest(action="ACTIVATE", memberID=member.id, alarm="NOSPACE")
            )
        stack.delete()
        assert [meta.key for _, meta in client.get_all()] == [b"/etcd-resize/theirs"]
    view = read_cluster_view(stack.old.endpoints)
    assert view.alarms == (Alarm("NOSPACE", view.members[0].id, view.members[0].label),)


@pytest.mark.long
@pytest.mark.parametrize("version", ["3.4.23", SUPPORTED_ETCD_VERSIONS[0]])
def test_only_v2_requests_of_clients_prevent_a_join(prepare: Prepare, version: str) -> None:
    stack = prepare(replace(PERCONA, version=version, options={"enable-v2": "true"}))
    for _ in range(2):  # The second examination follows the v2 requests of the first one.
        warnings = stack.send_settings_event("Create", EtcdVersion="distribution")["Warnings"]
        assert "new members do not serve the v2 API" in warnings
    assert fetch_http_page(stack.old.endpoints[0], "/v2/keys/", None)
    assert stack.read_refusal().endswith("set EtcdOptions=enable-v2=true")
    assert "v2" not in stack.send_settings_event("Create", EtcdOptions="enable-v2=true")["Warnings"]


@pytest.mark.long
def test_stack_with_3_5_can_leave_a_3_4_cluster_with_passwords(prepare: Prepare) -> None:
    stack = prepare(replace(PERCONA, version="3.4.23"))
    stack.etcd = require_etcd("3.5.16")
    stack.resize(1, EtcdVersion="distribution")
    stack.old.run_etcdctl("user", "add", f"root:{ROOT_PASSWORD}")
    stack.old.run_etcdctl("user", "grant-role", "root", "root")
    stack.old.run_etcdctl("auth", "enable")
    assert "reject each other's tokens" in stack.send_settings_event(**LOGIN)["Warnings"]
    stack.delete()
    assert len(stack.old.run_etcdctl(f"--user=root:{ROOT_PASSWORD}", "member", "list").splitlines()) == 1
