"""Join the clusters of common installers with the parameters that the manual advises."""

from __future__ import annotations

import json
import ssl
from collections.abc import Callable
from contextlib import closing
from dataclasses import replace
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from playground.client.local import Playground
from playground.load.world import World
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.checkout.doc_shell import DocShell
from tests.support.processes.installers import (
    INSTALLERS,
    IS_CA,
    KUBESPRAY,
    PERCONA,
    ROOT_PASSWORD,
    InstallerCluster,
    Layout,
    issue_certificate,
    run_installer_cluster,
    write_revocation_list,
)
from tests.support.stacks.kms_keys import create_key

pytestmark = [pytest.mark.long, pytest.mark.stack]


def format_parameters(world: World, **parameters: str) -> str:
    """Format the command's arguments for a new stack with one member."""
    values = {**world.playground.get_required_parameters(), **world.timeout_parameters, **parameters}
    return f"ClusterSize=1 ClusterName={world.stack} " + " ".join(map("=".join, values.items()))


def write_through_json_gateway(old: InstallerCluster, url: str, operations: int) -> None:
    """Send a transaction with the old credentials through etcd's JSON gateway, which Patroni uses."""
    connection = HTTPConnection(urlsplit(url).netloc, timeout=10)
    if old.has_tls:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(old.ca_file)
        context.load_cert_chain(old.client_certificate_file, old.client_key_file)
        connection = HTTPSConnection(urlsplit(url).netloc, timeout=10, context=context)
    headers: dict[str, str] = {}

    def post(path: str, body: object) -> dict[str, str]:
        connection.request("POST", f"/v3/{path}", json.dumps(body), headers)
        response = connection.getresponse()
        assert response.status == 200, response.read()
        return dict(json.load(response))

    with closing(connection):
        if old.layout.has_users:
            login = post("auth/authenticate", {"name": "root", "password": ROOT_PASSWORD})
            headers["Authorization"] = login["token"]
        post("kv/txn", {"success": [{"request_put": {"key": f"Y{n:03}"}} for n in range(operations)]})


@pytest.mark.parametrize("layout", INSTALLERS, ids=lambda layout: layout.name)
def test_clients_use_the_new_member_with_unchanged_credentials(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path, layout: Layout
) -> None:
    with run_installer_cluster(layout, playground, tmp_path) as old:
        old.run_etcdctl("put", "key", "old value")
        old_members = old.run_etcdctl("member", "list")
        world = new_world(playground, f"join-{layout.name.lower()}")
        world.resize(1, EtcdOptions="max-txn-ops=1024", **old.prepare_join_parameters(playground))
        new_url = old.endpoints[0].replace(old.addresses[0], world.machines[0].address)
        assert old.run_etcdctl("get", "key", endpoints=[new_url]) == "key\nold value\n"
        write_through_json_gateway(old, new_url, operations=200)

        world.delete()
        assert old.run_etcdctl("member", "list") == old_members


def test_deploy_warns_first_and_imports_the_revocation_list_of_an_intermediate_ca(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    (import_crl_commands,) = read_command_blocks("docs/guides/migrating.md")["Import the revocation list"]
    world = new_world(playground, "join-revoked")
    desk = DocShell(world, tmp_path / "desk")
    for name, issuer in (("root", "root"), ("ca", "root")):
        issue_certificate(desk.folder, name, issuer, IS_CA)
    with run_installer_cluster(KUBESPRAY, playground, desk.folder, size=1) as old:
        parameters = old.prepare_join_parameters(playground)
        write_revocation_list(desk.folder, "client")
        desk.run_commands(
            [f"key={create_key(playground)}", *import_crl_commands],
            {"my-bucket/ca/authority.json": parameters["ExistingTlsBucketKey"]},
        )
        deploy = f"etcd-resize deploy {format_parameters(world, **parameters)}"
        assert "HeartbeatMilliseconds=250" in desk.run_commands([f"{deploy} --dry-run"])
        assert "revocation list" in desk.deploy([deploy]).partition("CREATE_COMPLETE after")[0]
        new_urls = [f"https://{world.machines[0].address}:2379"]
        assert old.try_etcdctl("get", "key", endpoints=new_urls).returncode
        issue_certificate(desk.folder, "client", "ca", "extendedKeyUsage=clientAuth")
        old.run_etcdctl("get", "key", endpoints=new_urls)
        world.delete()


def test_cluster_with_jwt_tokens_migrates_through_a_snapshot(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    (snapshot_commands,) = read_command_blocks("docs/guides/migrating.md")["Migrate through a snapshot"]
    world = new_world(playground, "migrated")
    desk = DocShell(world, tmp_path / "desk")
    issue_certificate(tmp_path, "jwt", "jwt")
    tokens = {"auth-token": "jwt,priv-key={folder}/jwt-key.pem,sign-method=RS256"}
    with run_installer_cluster(
        replace(PERCONA, options=tokens, has_users=True), playground, tmp_path, 1
    ) as old:
        old.run_etcdctl("put", "key", "old value")
        secret = old.prepare_join_parameters(playground)["EtcdPasswordSecret"]
        playground.client("s3").create_bucket(Bucket=secret)
        setup = f"export ETCDCTL_ENDPOINTS={old.endpoints[0]} ETCDCTL_USER=root:{ROOT_PASSWORD}"
        parameters = format_parameters(world, Tls="off", EtcdUser="root", EtcdPasswordSecret=secret)
        desk.deploy(
            [setup, *snapshot_commands],
            {"my-bucket": secret, "--stack etcd-migrated": f"--stack migrated {parameters}"},
        )
    new_urls = [f"http://{world.machines[0].address}:2379"]
    assert old.run_etcdctl("get", "key", endpoints=new_urls) == "key\nold value\n"
