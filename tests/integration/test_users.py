"""Each database has its own user in etcd. The members use TLS, and the clients are those of docs/clients.md."""

from __future__ import annotations

import json
import re
import subprocess
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509

from etcd_resize.certificates import pki
from etcd_resize.errors import Refused, Retryable
from etcd_resize.model.membership import DesiredMember, Identity
from etcd_resize.model.records import KeptSettings, ManagedMember, State
from etcd_resize.services import Services
from etcd_resize.stack import Stack
from etcd_resize.upkeep.maintenance import maintain
from playground.host.waiting import wait_until
from playground.load import client_bundle
from playground.load.observer import is_whole
from tests.support import events
from tests.support.by_hand import played_aws
from tests.support.clients import BUNDLE, Writers
from tests.support.etcd import Etcd
from tests.support.fake_aws import FakeInstances, FakeSecrets
from tests.support.fake_bucket import FakeBucket
from tests.support.pages import blocks
from tests.support.tls import Issuer

pytestmark = [pytest.mark.integration, pytest.mark.timeout(300)]

(_, _, CHECK, _) = blocks("docs/etcd-auth.md")["Enable authentication"]
PASSWORD = "secret"  # noqa: S105


class Cluster:
    """Three members with TLS, and the function ``ClusterMaintenance``, which has only its certificate."""

    def __init__(self, etcd: Path, folder: Path, addresses: list[str]) -> None:
        self.programs = etcd.parent
        self.issuer, self.folder = Issuer("etcd", folder / "members"), folder / "bundle"
        names = {f"etcd-{number}": address for number, address in enumerate(addresses[:3], 1)}
        self.members: list[Etcd] = self.issuer.cluster_of(etcd, names)
        self.services = self._services(names)
        self.bundle = self.download(pki.CLIENT)

    def download(self, subject: x509.Name) -> dict[str, str]:
        """Write a client certificate into the folder, and return the variables of etcdctl."""
        return client_bundle.as_files(self.issuer.client(subject), self.folder)

    def _services(self, names: dict[str, str]) -> Services:
        self.bucket = bucket = FakeBucket()
        shown = self.issuer.client()
        members = tuple(
            ManagedMember(DesiredMember(Identity("etcd", name, address, tls=True), f"i-{name}"))
            for name, address in names.items()
        )
        accepted = (tuple(str(member.listed) for member in members),)
        bucket.write_state(events.PREFIX, State(events.STACK, accepted=accepted, members=members), "")
        self.set(bucket)
        credentials = {"authority": shown.authority, "certificate": shown.certificate, "key": shown.key}
        bucket.write("etcd", "pki/function", json.dumps(credentials).encode())
        return replace(played_aws(bucket, FakeInstances()), secrets=FakeSecrets({"secret": PASSWORD}))

    def set(self, bucket: FakeBucket, **settings: str) -> None:
        """Deploy these settings."""
        bucket.kept_settings[events.PREFIX] = KeptSettings(
            events.STACK, tuple({**events.SETTINGS, "Tls": "on", **settings}.items())
        )

    def maintain(self, action: str, **event: str) -> dict[str, Any]:
        return maintain(Stack(self.services, events.PREFIX), {"action": action, **event}, 60.0)

    def add(self, name: str, prefix: str) -> dict[str, Any]:
        return self.maintain("add-user", user=name, prefix=prefix, password=PASSWORD)

    def serves(self) -> bool:
        """Whether all members are healthy, as the functions see them."""
        state, _ = self.services.state_store.state(events.PREFIX)
        gateway = Stack(self.services, events.PREFIX).connected(state.endpoints)
        try:
            return is_whole(gateway.view(), 3)
        except Retryable:
            return False

    def etcdctl(self, *words: str, user: str) -> str:
        """What etcdctl prints, also if it fails."""
        environment = {**self.bundle, "ETCDCTL_ENDPOINTS": self.members[0].client_url}
        process = subprocess.run(
            [self.programs / "etcdctl", "--command-timeout=60s", "--dial-timeout=60s", *words],
            env=environment | ({"ETCDCTL_USER": f"{user}:{PASSWORD}"} if user else {}),
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        return process.stdout


@pytest.fixture
def cluster(etcd: Path, tmp_path: Path, addresses: list[str]) -> Iterator[Cluster]:
    cluster = Cluster(etcd, tmp_path, addresses)
    try:
        wait_until(cluster.serves, "all members serve")
        yield cluster
    finally:
        for member in cluster.members:
            member.kill()


def test_a_user_sees_the_keys_of_its_prefix_and_nothing_else(cluster: Cluster) -> None:
    assert cluster.add("orders", "/service/orders/") == {"Authentication": "disabled", "Others": ""}
    cluster.add("orders2", "/service/orders2/")
    with pytest.raises(Refused, match="the cluster itself uses the name etcd-member"):
        cluster.add(cluster.issuer.peers, "/service/members/")
    assert "OK" in cluster.etcdctl("put", "/service/orders2/leader", "theirs", user="orders2")
    for key in ("/service/forgotten/leader", "/service/orders1/a", "/service/orders1/b", "single"):
        assert "OK" in cluster.etcdctl("put", key, "value", user="")
    assert cluster.maintain("enable-auth") == {"Authentication": "enabled"}
    assert "OK" in cluster.etcdctl("put", "/service/orders/leader", "own", user="orders")
    assert "own" in cluster.etcdctl("get", "--prefix", "/service/orders/", user="orders")
    for words in (
        ("get", "--prefix", "/"),
        ("get", "--prefix", "/service/orders"),
        ("get", "/service/orders2/leader"),
        ("put", "/service/orders2/leader", "stolen"),
        ("del", "--prefix", ""),
        ("user", "list"),
        ("snapshot", "save", "stolen"),
    ):
        assert "permission denied" in cluster.etcdctl(*words, user="orders"), words
    assert "permission denied" in cluster.etcdctl("get", "/service/orders/leader", user="")
    assert cluster.maintain("snapshot")["Snapshot"]
    assert cluster.maintain("list-users") == {
        "Authentication": "enabled",
        "Users": {
            "etcd-resize": "everything (role root)",
            "orders": "/service/orders/",
            "orders2": "/service/orders2/",
            "root": "everything (role root)",
        },
        "Unowned": ["/service/forgotten/", "/service/orders1/", "single"],
        "LockedOut": [],
    }
    cluster.maintain("remove-user", user="orders")
    assert "authentication failed" in cluster.etcdctl("get", "/service/orders/leader", user="orders")
    assert "theirs" in cluster.etcdctl("get", "/service/orders2/leader", user="orders2")
    cluster.maintain("disable-auth")
    assert "own" in cluster.etcdctl("get", "/service/orders/leader", user="")


def test_if_the_functions_cannot_log_in_authentication_is_disabled_again(cluster: Cluster) -> None:
    assert "created" in cluster.etcdctl("user", "add", "resizer:another", user="")
    cluster.set(cluster.bucket, EtcdUser="resizer", EtcdPasswordSecret="secret")
    with pytest.raises(Refused, match=r"disabled again.*does not accept the user resizer"):
        cluster.maintain("enable-auth")
    assert cluster.maintain("list-users")["Authentication"] == "disabled"
    cluster.etcdctl("user", "delete", "resizer", user="")
    assert cluster.maintain("enable-auth") == {"Authentication": "enabled"}
    assert [*cluster.maintain("list-users")["Users"]] == ["resizer", "root"]


@pytest.mark.ci
def test_no_write_fails_while_clients_get_users_and_authentication_is_enabled(
    cluster: Cluster, addresses: list[str], tmp_path: Path
) -> None:
    """The clients begin with the certificate of release 0.4, whose common name etcd's JSON gateway refuses."""

    def put_in(text: str) -> str:
        text = re.sub(r"etcd-(\d|\{number\})\.etcd\.internal", rf"{addresses[0][:-1]}\g<1>", text)
        return text.replace(BUNDLE, str(cluster.folder))

    def check_certificate() -> int:
        return subprocess.run(["sh", "-euc", put_in("\n".join(CHECK))], check=False).returncode

    cluster.download(x509.Name.from_rfc4514_string("CN=client"))
    with Writers(tmp_path, put_in, cluster.bundle) as writers:
        cluster.add("app", "/app/")
        assert check_certificate() == 1
        cluster.download(pki.CLIENT)
        assert check_certificate() == 0
        writers.patroni.restart()  # its connections had the old certificate
        writers.log_in("app", PASSWORD)
        cluster.maintain("enable-auth")
        writers.assert_unharmed()
        assert cluster.add("batman", "/app/batman/")["Others"] == "app"
        writers.log_in_patroni("batman", PASSWORD)
        cluster.add("orders", "/service/orders/")
        writers.assert_unharmed()
        cluster.maintain("remove-user", user="orders")
        writers.assert_unharmed()
        for member in cluster.members:  # each forgets all logins
            member.kill()
            member.start()
            wait_until(cluster.serves, "all members serve")
            writers.assert_unharmed()
        cluster.maintain("disable-auth")
        writers.assert_unharmed()
