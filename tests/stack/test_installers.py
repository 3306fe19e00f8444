"""Join the clusters of common installers with the parameters that the manual advises."""

from __future__ import annotations

import json
import ssl
from collections.abc import Callable
from contextlib import closing
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from playground.client.local import Playground
from playground.load.world import World
from tests.support.installers import (
    INSTALLERS,
    PIGSTY,
    ROOT_PASSWORD,
    InstallerCluster,
    Layout,
    run_installer_cluster,
)

pytestmark = [pytest.mark.stack, pytest.mark.timeout(600)]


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


@pytest.mark.parametrize(
    "layout",
    [
        pytest.param(layout, id=layout.name, marks=pytest.mark.ci if layout is PIGSTY else pytest.mark.long)
        for layout in INSTALLERS
    ],
)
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
