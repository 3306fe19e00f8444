"""Test that each database can have its own etcd user, with TLS and with the clients of docs/guides/clients.md."""

from __future__ import annotations

import json
import re
import ssl
import subprocess
from base64 import b64encode
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace
from http import HTTPStatus
from http.client import HTTPResponse, HTTPSConnection
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest
from cryptography import x509

from etcd_resize.certificates import pki
from etcd_resize.engine.services import Services
from etcd_resize.engine.stack import ManagedStack
from etcd_resize.errors import Retryable
from etcd_resize.handlers.maintenance import run_maintenance_action
from etcd_resize.model.identity import DesiredMember, Identity
from etcd_resize.model.records import ManagedMember, State, StoredSettings
from playground.host.waiting import wait_until
from playground.load import client_bundle
from playground.load.observer import has_healthy_voters
from tests.support.fakes.builders import events
from tests.support.fakes.services.aws import FakeInstances, FakeSecrets
from tests.support.fakes.services.bucket import FakeBucket
from tests.support.processes.clients import DOCUMENTED_BUNDLE_FOLDER, DocumentedClients
from tests.support.processes.etcd import EtcdProcess
from tests.support.processes.process_stack import create_services_with_fake_aws
from tests.support.processes.tls import Issuer

pytestmark = pytest.mark.integration

PASSWORD = "secret"  # noqa: S105
REFUSAL_PATTERN = "permission denied|user name is empty|user (name )?not found"


class ManagedCluster:
    """Three members with TLS, and the function ``ClusterMaintenance``, which logs in with its certificate."""

    def __init__(self, etcd: Path, folder: Path, addresses: list[str]) -> None:
        self.programs = etcd.parent
        self.issuer, self.folder = Issuer("etcd", folder / "members"), folder / "bundle"
        names = {f"etcd-{number}": address for number, address in enumerate(addresses[:3], 1)}
        self.members: list[EtcdProcess] = self.issuer.start_cluster(etcd, names)
        self.services = self._build_services(names)
        self.bundle = self.write_client_bundle(pki.CLIENT_SUBJECT)

    def write_client_bundle(self, subject: x509.Name) -> dict[str, str]:
        """Write a client certificate into the folder, and return the environment variables for etcdctl."""
        return client_bundle.write_bundle_files(self.issuer.issue_client_credentials(subject), self.folder)

    def _build_services(self, names: dict[str, str]) -> Services:
        self.bucket = bucket = FakeBucket()
        function_bundle = self.issuer.issue_client_credentials()
        members = tuple(
            ManagedMember(DesiredMember(Identity("etcd", name, address, tls=True), f"i-{name}"))
            for name, address in names.items()
        )
        accepted = (tuple(str(member.desired) for member in members),)
        bucket.write_state(
            events.STATE_PREFIX, State(events.STACK_ID, reconciled_member_lists=accepted, members=members), ""
        )
        self.store_settings(bucket)
        credentials = {
            "authority": function_bundle.authority,
            "certificate": function_bundle.certificate,
            "key": function_bundle.key,
        }
        bucket.write_encrypted_pki_object("etcd", "pki/function", json.dumps(credentials).encode())
        return replace(
            create_services_with_fake_aws(bucket, FakeInstances()), secrets=FakeSecrets({"secret": PASSWORD})
        )

    def store_settings(self, bucket: FakeBucket, **settings: str) -> None:
        """Store these settings as a deployment would."""
        bucket.kept_settings[events.STATE_PREFIX] = StoredSettings(
            events.STACK_ID, tuple({**events.SETTINGS, "Tls": "on", **settings}.items())
        )

    def run_maintenance(self, action: str, **event: object) -> dict[str, Any]:
        return run_maintenance_action(
            ManagedStack(self.services, events.STATE_PREFIX), {"action": action, **event}, 60.0
        )

    def add_user(self, name: str, prefix: str) -> dict[str, Any]:
        return self.run_maintenance("add-user", user=name, prefix=prefix, password=PASSWORD)

    def is_healthy(self) -> bool:
        """Return whether all members are healthy, as the functions see them."""
        state, _ = self.services.state_store.read_state(events.STATE_PREFIX)
        gateway = ManagedStack(self.services, events.STATE_PREFIX).connect_to_endpoints(state.endpoints)
        try:
            return has_healthy_voters(gateway.view(), 3)
        except Retryable:
            return False

    def run_etcdctl(self, *arguments: str, user: str) -> str:
        """Run etcdctl and return its output, even if it fails."""
        environment = {**self.bundle, "ETCDCTL_ENDPOINTS": self.members[0].client_url}
        process = subprocess.run(
            [self.programs / "etcdctl", "--command-timeout=60s", "--dial-timeout=60s", *arguments],
            env=environment | ({"ETCDCTL_USER": f"{user}:{PASSWORD}"} if user else {}),
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        return process.stdout

    def post_to_gateway(self, path: str, body: object, headers: Mapping[str, str]) -> HTTPResponse:
        """Send a request to etcd's JSON gateway with the client's certificate, and return the unread response.

        Unlike most HTTP libraries, ``http.client`` adds no ``Accept`` header.
        """
        context = ssl.create_default_context(cafile=self.bundle["ETCDCTL_CACERT"])
        context.load_cert_chain(self.bundle["ETCDCTL_CERT"], self.bundle["ETCDCTL_KEY"])

        connection = HTTPSConnection(urlsplit(self.members[0].client_url).netloc, timeout=30, context=context)
        connection.request("POST", f"/v3/{path}", json.dumps(body), {"Connection": "close", **headers})
        return connection.getresponse()

    def log_in_to_gateway(self, user: str) -> dict[str, str]:
        """Log in to the JSON gateway, and return the header with the user's token."""
        with self.post_to_gateway("auth/authenticate", {"name": user, "password": PASSWORD}, {}) as response:
            return {"Authorization": json.load(response)["token"]}


def encode(text: str) -> str:
    return b64encode(text.encode()).decode()


@pytest.fixture
def cluster(etcd: Path, tmp_path: Path, addresses: list[str]) -> Iterator[ManagedCluster]:
    cluster = ManagedCluster(etcd, tmp_path, addresses)
    try:
        wait_until(cluster.is_healthy, "all members serve")
        yield cluster
    finally:
        for member in cluster.members:
            member.kill()


@pytest.mark.ci
def test_user_can_access_only_the_keys_under_its_prefix(cluster: ManagedCluster) -> None:
    assert cluster.add_user("orders", "/service/orders/") == {"Authentication": "disabled", "Others": ""}
    cluster.add_user("orders2", "/service/orders2/")
    refusal = cluster.add_user(cluster.issuer.peers, "/service/members/")["Refused"]
    assert "the cluster itself uses the name etcd-member" in refusal
    assert "OK" in cluster.run_etcdctl("put", "/service/orders2/leader", "theirs", user="orders2")
    for key in ("/service/forgotten/leader", "/service/orders1/a", "/service/orders1/b", "single"):
        assert "OK" in cluster.run_etcdctl("put", key, "value", user="")
    assert cluster.run_maintenance("enable-auth") == {"Authentication": "enabled"}
    assert "OK" in cluster.run_etcdctl("put", "/service/orders/leader", "own", user="orders")
    assert "own" in cluster.run_etcdctl("get", "--prefix", "/service/orders/", user="orders")
    for arguments in (
        ("get", "--prefix", "/"),
        ("get", "--prefix", "/service/orders"),
        ("get", "/service/orders2/leader"),
        ("put", "/service/orders2/leader", "stolen"),
        ("del", "--prefix", ""),
        ("user", "list"),
        ("snapshot", "save", "stolen"),
    ):
        assert "permission denied" in cluster.run_etcdctl(*arguments, user="orders"), arguments
    assert "permission denied" in cluster.run_etcdctl("get", "/service/orders/leader", user="")
    assert cluster.run_maintenance("snapshot")["Snapshot"]
    assert cluster.run_maintenance("list-users") == {
        "Authentication": "enabled",
        "Users": {
            "etcd-resize": "everything (role root)",
            "orders": "/service/orders/",
            "orders2": "/service/orders2/",
            "root": "everything (role root)",
        },
        "Unowned": ["/service/forgotten/", "/service/orders1/", "single"],
        "LockedOut": [],
        "AcceptsPrefixLists": True,
        "AcceptsUserChanges": True,
    }
    assert_gateway_gives_only_permitted_keys(cluster, {"Accept": "application/json"})
    assert_gateway_gives_only_permitted_keys(cluster, {})
    cluster.run_maintenance("add-user", user="admin", root="yes", password=PASSWORD)
    assert_reader_can_get_and_watch_but_not_write(cluster)
    assert_open_watch_outlives_its_user(cluster)
    assert "authentication failed" in cluster.run_etcdctl("get", "/service/orders/leader", user="orders")
    assert "theirs" in cluster.run_etcdctl("get", "/service/orders2/leader", user="orders2")
    cluster.run_maintenance("disable-auth")
    assert "own" in cluster.run_etcdctl("get", "/service/orders/leader", user="")


def assert_gateway_gives_only_permitted_keys(cluster: ManagedCluster, accept: Mapping[str, str]) -> None:
    """Assert that the JSON gateway serves the key of ``orders2`` to its own user, and to no other client."""
    key = {"key": encode("/service/orders2/leader")}
    reads = {
        "kv/range": key,
        "kv/txn": {"success": [{"request_range": key}]},
        "watch": {"create_request": {**key, "start_revision": 1}},
    }
    administration = {"auth/user/list": {}, "maintenance/snapshot": {}}

    with cluster.post_to_gateway(
        "kv/range", key, {**cluster.log_in_to_gateway("orders2"), **accept}
    ) as response:
        assert (response.status, encode("theirs") in response.read().decode()) == (HTTPStatus.OK, True)

    for login in ({}, cluster.log_in_to_gateway("orders")):
        for path, body in (reads | administration).items():
            with cluster.post_to_gateway(path, body, {**login, **accept}) as response:
                first_message = response.readline().decode()
            assert re.search(REFUSAL_PATTERN, first_message), (path, login)


def assert_reader_can_get_and_watch_but_not_write(cluster: ManagedCluster) -> None:
    """Add a user with two writable and two read-only prefixes, check its permissions, and remove it again."""
    prefixes = {"prefixes": ["/a/", "/b/"], "read_prefixes": ["/service/orders2/", "/service/forgotten/"]}
    response = cluster.run_maintenance("add-user-with-prefixes", user="reader", password=PASSWORD, **prefixes)
    assert response["Others"] == "orders2"

    key = "/service/orders2/leader"
    assert "theirs" in cluster.run_etcdctl("get", key, user="reader")
    for own_key in ("/a/key", "/b/key"):
        assert "OK" in cluster.run_etcdctl("put", own_key, "value", user="reader")
    for arguments in (("put", key, "changed"), ("del", key), ("get", "/service/orders/leader")):
        assert "permission denied" in cluster.run_etcdctl(*arguments, user="reader"), arguments

    request = {"create_request": {"key": encode(key), "start_revision": 1}}
    with closing(cluster.post_to_gateway("watch", request, cluster.log_in_to_gateway("reader"))) as watch:
        assert not json.loads(watch.readline())["result"].get("canceled")
        assert encode("theirs") in watch.readline().decode()

    listing = cluster.run_maintenance("list-users")
    assert (
        listing["Users"]["reader"]
        == "/a/, /b/, /service/forgotten/ (read-only), /service/orders2/ (read-only)"
    )
    assert "/service/forgotten/" in listing["Unowned"]

    cluster.run_maintenance("remove-user", user="reader")
    assert cluster.run_etcdctl("role", "list", user="admin").split() == ["orders", "orders2"]


def assert_open_watch_outlives_its_user(cluster: ManagedCluster) -> None:
    """Remove the user ``orders``, and assert that its watch continues until its member restarts."""
    request = {"create_request": {"key": encode("/service/orders/leader")}}

    with closing(cluster.post_to_gateway("watch", request, cluster.log_in_to_gateway("orders"))) as watch:
        assert json.loads(watch.readline())["result"]["created"]
        cluster.run_maintenance("remove-user", user="orders")

        assert "OK" in cluster.run_etcdctl("put", "/service/orders/leader", "own", user="admin")
        assert encode("own") in watch.readline().decode()


@pytest.mark.ci
def test_change_interrupts_no_prefix_that_stays_and_a_restart_ends_the_other_watches(
    cluster: ManagedCluster,
) -> None:
    cluster.run_maintenance(
        "add-user-with-prefixes", user="app", password=PASSWORD, prefixes=["/a/b/", "/gone/"]
    )
    cluster.run_maintenance("add-user", user="admin", root="yes", password=PASSWORD)
    cluster.run_maintenance("enable-auth")
    login = cluster.log_in_to_gateway("app")

    def open_watch(key: str) -> HTTPResponse:
        return cluster.post_to_gateway("watch", {"create_request": {"key": encode(key)}}, login)

    def change_prefixes() -> None:
        for change in (
            {"prefixes": ["/a/", "/gone/"]},
            {"prefixes": ["/a/b/"], "read_prefixes": ["/a/"], "confirmed_losses": ["/a/", "/gone/"]},
        ):
            assert "Refused" not in cluster.run_maintenance("change-user", user="app", **change)

    assert (
        "changed meanwhile" in cluster.run_maintenance("change-user", user="app", prefixes=["/a/"])["Refused"]
    )

    with closing(open_watch("/a/b/key")) as kept, closing(open_watch("/gone/key")) as lost:
        assert all(json.loads(watch.readline())["result"]["created"] for watch in (kept, lost))

        with ThreadPoolExecutor() as pool:
            changes = pool.submit(change_prefixes)
            while not changes.done():
                with cluster.post_to_gateway("kv/put", {"key": encode("/a/b/key")}, login) as response:
                    # etcd asks for a retry if the permissions change while it handles a request.
                    if response.status != HTTPStatus.OK:
                        assert "revision of auth store is old" in response.read().decode()
                        login = cluster.log_in_to_gateway("app")
                        continue
                assert json.loads(kept.readline())["result"]["events"]
            changes.result()

        assert cluster.run_maintenance("list-users")["Users"]["app"] == "/a/b/, /a/ (read-only)"
        assert "OK" in cluster.run_etcdctl("put", "/gone/key", "leaked", user="admin")
        assert encode("leaked") in lost.readline().decode()

    cluster.members[0].kill()
    cluster.members[0].start()
    wait_until(cluster.is_healthy, "all members serve")

    login = cluster.log_in_to_gateway("app")
    with closing(open_watch("/gone/key")) as reopened:
        assert "permission denied" in reopened.readline().decode()


@pytest.mark.long
def test_if_the_functions_cannot_log_in_authentication_is_disabled_again(cluster: ManagedCluster) -> None:
    assert "created" in cluster.run_etcdctl("user", "add", "resizer:another", user="")
    cluster.store_settings(cluster.bucket, EtcdUser="resizer", EtcdPasswordSecret="secret")
    refusal = cluster.run_maintenance("enable-auth")["Refused"]
    assert re.search(r"disabled again.*could not log in.*does not accept the user resizer", refusal)
    assert cluster.run_maintenance("list-users")["Authentication"] == "disabled"
    cluster.run_etcdctl("user", "delete", "resizer", user="")
    assert cluster.run_maintenance("enable-auth") == {"Authentication": "enabled"}
    assert [*cluster.run_maintenance("list-users")["Users"]] == ["resizer", "root"]


@pytest.mark.long
def test_no_write_fails_while_clients_get_users_and_authentication_is_enabled(
    cluster: ManagedCluster, addresses: list[str], tmp_path: Path
) -> None:
    """The clients start with the certificate of release 0.4, whose common name etcd's JSON gateway refuses."""

    def fill_placeholders(text: str) -> str:
        text = re.sub(r"etcd-(\d|\{number\})\.etcd\.internal", rf"{addresses[0][:-1]}\g<1>", text)
        return text.replace(DOCUMENTED_BUNDLE_FOLDER, str(cluster.folder))

    cluster.write_client_bundle(x509.Name.from_rfc4514_string("CN=client"))
    with DocumentedClients(tmp_path, fill_placeholders, cluster.bundle) as writers:
        cluster.add_user("app", "/app/")
        cluster.write_client_bundle(pki.CLIENT_SUBJECT)
        writers.patroni.restart()  # Its connections used the old certificate.
        writers.log_in("app", PASSWORD)
        cluster.run_maintenance("enable-auth")
        writers.assert_still_writing()
        assert cluster.add_user("batman", "/app/batman/")["Others"] == "app"
        writers.log_in_patroni("batman", PASSWORD)
        cluster.add_user("orders", "/service/orders/")
        writers.assert_still_writing()
        cluster.run_maintenance("remove-user", user="orders")
        writers.assert_still_writing()
        for member in cluster.members:  # A restarted member forgets all logins.
            member.kill()
            member.start()
            wait_until(cluster.is_healthy, "all members serve")
            writers.assert_still_writing()
        cluster.run_maintenance("disable-auth")
        writers.assert_still_writing()
