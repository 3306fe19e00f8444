"""Test which etcd user the client logs in as, with and without TLS, and its error messages for a wrong user."""

from __future__ import annotations

import logging
import re
import subprocess
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from etcd_resize.certificates import pki
from etcd_resize.errors import LockedOut, Refused, Retryable
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.etcd.client.http_probes import fetch_http_page
from etcd_resize.model.credentials import User
from etcd_resize.model.identity import Identity
from etcd_resize.model.membership import Member
from etcd_resize.model.probes.key_values import HEALTH_KEY
from etcd_resize.model.specs import MemberSpec
from etcd_resize.proxy.probes import read_cluster_status_and_test_voters
from playground.host import tools
from playground.host.waiting import wait_until
from tests.support.processes.etcd import EtcdProcess, build_etcd_environment, try_read_view
from tests.support.processes.membership_changes import promote_with_retries, remove_with_retries
from tests.support.processes.tls import Issuer

pytestmark = pytest.mark.integration

PASSWORD = 'n0-One:may_$ee"this"'  # noqa: S105 — what must never be in a log
ROOT = User("root", PASSWORD)
RESIZER = User("resizer", PASSWORD)

# etcd's alert etcdHighNumberOfFailedGRPCRequests counts the calls that end with these codes.
FAILED_CODES = "Unknown|FailedPrecondition|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"


class AuthCluster:
    """A cluster with the single member ``m1``, and the actions of its administrator."""

    def __init__(self, etcd: Path, folder: Path, addresses: list[str], *, tls: bool) -> None:
        self._etcd, self._folder = etcd, folder
        self._issuer = Issuer("hand", folder / "bundles") if tls else None
        self.first, self.second = (
            Identity("hand", name, address, tls)
            for name, address in zip(("m1", "m2"), addresses, strict=False)
        )
        self._members: list[EtcdProcess] = []
        # The leader keeps so few log entries that it sends a new member a snapshot, which contains no tokens.
        experimental = "EXPERIMENTAL_" if tools.query_etcd_version(etcd).startswith("3.5") else ""
        self._short_log_settings = {
            "ETCD_SNAPSHOT_COUNT": "5",
            f"ETCD_{experimental}SNAPSHOT_CATCHUP_ENTRIES": "1",
        }
        self.start_member(self.first)

    def start_member(self, *initial: Identity) -> EtcdProcess:
        """Start the last of these members. Unless it is the first member, it must already have been added."""
        state = "existing" if len(initial) > 1 else "new"
        urls = {member.name: member.peer_url for member in initial}
        if self._issuer:
            environment = self._issuer.prepare_member_environment(initial[-1], urls, state)
        else:
            environment = build_etcd_environment(MemberSpec(initial[-1], "hand"), urls, state)
        self._members.append(EtcdProcess(self._etcd, self._folder, environment | self._short_log_settings))
        return self._members[-1]

    def connect(self, user: User | None) -> closing[EtcdClient]:
        """Return a client that logs in as this user."""
        credentials = self._issuer.issue_client_credentials() if self._issuer else None
        return closing(EtcdClient([self.first.client_url, self.second.client_url], credentials, user))

    def run_etcdctl(self, *arguments: str, root: bool = True, stdin: str = "") -> None:
        """Run etcdctl with the given standard input, as the user root unless ``root`` is False."""
        environment = {"ETCDCTL_ENDPOINTS": self.first.client_url}
        if root:
            environment["ETCDCTL_USER"] = f"root:{PASSWORD}"
        if self._issuer:
            credentials = self._issuer.issue_client_credentials(pki.CLIENT_SUBJECT)
            for name, text in (
                ("CACERT", credentials.authority),
                ("CERT", credentials.certificate),
                ("KEY", credentials.key),
            ):
                (self._folder / name).write_text(text)
                environment[f"ETCDCTL_{name}"] = str(self._folder / name)
        command = [str(self._etcd.with_name("etcdctl")), *arguments]
        subprocess.run(command, check=True, env=environment, capture_output=True, input=stdin, text=True)

    def enable_auth(self) -> None:
        """Enable authentication as in docs/guides/etcd-auth.md, and create the read-only user ``reader``."""
        self.run_etcdctl("user", "add", "resizer", "--interactive=false", root=False, stdin=PASSWORD)
        for arguments in (
            ("user", "grant-role", "resizer", "root"),
            ("user", "add", f"root:{PASSWORD}"),
            ("user", "grant-role", "root", "root"),
            ("role", "add", "reader"),
            ("role", "grant-permission", "--prefix=true", "reader", "read", ""),
            ("user", "add", "reader:reading"),
            ("user", "grant-role", "reader", "reader"),
            ("auth", "enable"),
        ):
            self.run_etcdctl(*arguments, root=False)

    def list_failed_calls(self) -> list[str]:
        """Return the first member's counters of failed calls, except those that are zero."""
        credentials = self._issuer.issue_client_credentials() if self._issuer else None
        page = fetch_http_page(self.first.client_url, "/metrics", credentials)
        assert page
        counters = re.findall(rf'^grpc_server_handled_total.*"(?:{FAILED_CODES})".*$', page, re.MULTILINE)
        assert counters
        return [counter for counter in counters if not counter.endswith(" 0")]

    def stop(self) -> None:
        for member in self._members:
            member.kill()


@contextmanager
def manage_cluster(cluster: AuthCluster) -> Iterator[AuthCluster]:
    """Wait until the cluster responds, yield it, and stop it afterwards."""
    try:
        with cluster.connect(None) as gateway:
            wait_until(lambda: try_read_view(gateway), "m1 answers")
        yield cluster
    finally:
        cluster.stop()


@pytest.fixture
def cluster(each_etcd: Path, tmp_path: Path, addresses: list[str]) -> Iterator[AuthCluster]:
    """Start a cluster without TLS."""
    with manage_cluster(AuthCluster(each_etcd, tmp_path, addresses, tls=False)) as created:
        yield created


@pytest.fixture
def secured(each_etcd: Path, tmp_path: Path, addresses: list[str]) -> Iterator[AuthCluster]:
    """Start a cluster with TLS, in which etcd maps the function's certificate to the user ``etcd-resize``."""
    with manage_cluster(AuthCluster(each_etcd, tmp_path, addresses, tls=True)) as created:
        yield created


def get_member(gateway: EtcdClient, name: str) -> Member:
    member = gateway.observe_cluster().find_member_by_name(name)
    assert member, f"{name} is not listed"
    return member


def add_second_voter(cluster: AuthCluster, gateway: EtcdClient) -> EtcdProcess:
    """Add a second voter, wait until it is healthy, and return its process."""
    gateway.add_learner(cluster.second.peer_url)
    machine = cluster.start_member(cluster.first, cluster.second)
    wait_until(
        lambda: any(learner.health.serving for learner in gateway.observe_cluster().learners),
        "the learner serves",
    )
    promote_with_retries(gateway, get_member(gateway, "m2"))
    return machine


@pytest.mark.long
def test_member_is_added_and_removed_with_auth_enabled(
    cluster: AuthCluster, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    add_and_remove_member(cluster)
    assert PASSWORD not in caplog.text


def test_member_is_added_and_removed_with_auth_and_tls(secured: AuthCluster) -> None:
    add_and_remove_member(secured)


def add_and_remove_member(cluster: AuthCluster) -> None:
    cluster.enable_auth()
    with cluster.connect(RESIZER) as gateway:
        assert gateway.observe_cluster().has_quorum
        (first,) = gateway.observe_cluster().voters
        for number in range(20):
            gateway.measure_write_latency(first, "key", str(number))
        machine = add_second_voter(cluster, gateway)
        leader = gateway.observe_cluster().leader
        assert leader
        other = next(member for member in gateway.observe_cluster().voters if member != leader)
        gateway.move_leader(leader, other)
        assert len(b"".join(gateway.stream_snapshot(get_member(gateway, "m1")))) > 1000
        remove_with_retries(gateway, get_member(gateway, "m2"))
        wait_until(lambda: not machine.is_running, "it ends by itself")
        assert [member.name for member in gateway.observe_cluster().members] == ["m1"]


def test_client_with_a_user_works_before_and_after_auth_is_enabled(
    cluster: AuthCluster,
) -> None:
    with cluster.connect(ROOT) as gateway:
        assert gateway.observe_cluster().has_quorum
        cluster.enable_auth()
        assert gateway.observe_cluster().has_quorum
        gateway.add_learner(cluster.second.peer_url)


def test_error_for_a_missing_user_names_the_parameters_to_set(cluster: AuthCluster) -> None:
    cluster.enable_auth()
    with cluster.connect(None) as gateway, pytest.raises(LockedOut) as caught:
        gateway.observe_cluster()
    assert str(caught.value) == ("etcd asks for a user and a password: set EtcdUser and EtcdPasswordSecret")


def test_with_tls_the_certificate_names_the_user(secured: AuthCluster) -> None:
    """Without EtcdUser, the functions act as the user in their certificate's common name."""
    secured.enable_auth()
    with secured.connect(None) as gateway:
        member = get_member(gateway, "m1")
        assert member.health.serving  # The user etcd-resize does not exist yet.
        for call in (gateway.authorize, lambda: b"".join(gateway.stream_snapshot(member))):
            with pytest.raises(Refused, match="set EtcdUser, or create an etcd user called etcd-resize"):
                call()
        secured.run_etcdctl("user", "add", "etcd-resize", "--no-password")
        secured.run_etcdctl("user", "grant-role", "etcd-resize", "reader")
        with secured.connect(RESIZER) as resizer:
            assert resizer.observe_cluster().has_quorum  # This runs as etcd-resize, who may not authorize.
            resizer.authorize()
            resizer.defragment(member)
        secured.run_etcdctl("user", "grant-role", "etcd-resize", "root")
        gateway.defragment(member)
        assert gateway.measure_write_latency(member, "key", "value") > 0
        assert len(b"".join(gateway.stream_snapshot(member))) > 1000


def test_error_for_a_wrong_password_does_not_contain_the_password(cluster: AuthCluster) -> None:
    cluster.enable_auth()
    for invalid in (User("root", "another"), User("nobody", PASSWORD), User("root", "")):
        with cluster.connect(invalid) as gateway, pytest.raises(LockedOut) as caught:
            gateway.observe_cluster()
        assert str(caught.value) == (
            f"etcd does not accept the user {invalid.name} with this password: correct EtcdUser or its secret,"
            " or let an administrator change the password (docs/guides/etcd-auth.md)"
        )


def test_a_user_who_is_not_root_is_refused_before_anything_is_changed(cluster: AuthCluster) -> None:
    cluster.enable_auth()
    with cluster.connect(User("reader", "reading")) as gateway:
        view = gateway.observe_cluster()
        for call in (gateway.authorize, lambda: gateway.add_learner(cluster.second.peer_url)):
            with pytest.raises(
                Refused, match="permission denied: the user in EtcdUser needs etcd's role root"
            ):
                call()
        with pytest.raises(Refused, match="permission denied: the user in EtcdUser needs etcd's role root"):
            b"".join(gateway.stream_snapshot(view.voters[0]))
        cluster.run_etcdctl("user", "revoke-role", "reader", "reader")
        with pytest.raises(Refused, match="etcd does not let reader see the members"):
            gateway.observe_cluster()
        assert [member.name for member in view.members] == ["m1"]


def test_client_logs_in_again_when_its_token_is_invalidated(cluster: AuthCluster) -> None:
    cluster.enable_auth()
    with cluster.connect(ROOT) as gateway:
        assert gateway.observe_cluster().has_quorum
        cluster.run_etcdctl("user", "passwd", "root", "--interactive=false", stdin=f"{PASSWORD}\n")
        assert gateway.observe_cluster().has_quorum


def test_member_that_does_not_know_a_new_token_yet_is_not_reported_as_down(
    cluster: AuthCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This is a regression test: ``status`` used to advise restarting such a member."""
    cluster.enable_auth()
    with cluster.connect(ROOT) as gateway:
        probe, refusals = gateway._probe_endpoint, ["invalid auth token"]
        monkeypatch.setattr(
            gateway,
            "_probe_endpoint",
            lambda url: refusals.pop() if gateway._interceptor.token and refusals else probe(url),
        )
        assert gateway.observe_cluster().has_quorum
    assert not refusals


@pytest.mark.long
def test_without_a_quorum_login_fails_but_an_existing_token_reads_the_status(cluster: AuthCluster) -> None:
    cluster.enable_auth()
    with cluster.connect(ROOT) as gateway:
        assert gateway.observe_cluster().has_quorum
        add_second_voter(cluster, gateway).kill()
        wait_until(lambda: not gateway.observe_cluster().has_quorum, "the quorum is gone")
        assert get_member(gateway, "m1").health.reachable
    for user in (ROOT, User("root", "another"), None):
        with cluster.connect(user) as fresh, pytest.raises((Refused, Retryable)) as caught:
            fresh.observe_cluster()
        # LockedOut would prevent a repair of the cluster.
        assert not isinstance(caught.value, LockedOut)
        assert user is None or "root cannot log in, which needs a quorum" in str(caught.value)


@pytest.mark.ci
@pytest.mark.parametrize("tls", [False, True], ids=["plain", "TLS"])
@pytest.mark.parametrize("has_authentication", [False, True], ids=["open", "authenticated"])
def test_health_check_makes_no_call_that_etcd_counts_as_failed(
    each_etcd: Path, tmp_path: Path, addresses: list[str], *, tls: bool, has_authentication: bool
) -> None:
    with manage_cluster(AuthCluster(each_etcd, tmp_path, addresses, tls=tls)) as cluster:
        if has_authentication and tls:
            cluster.run_etcdctl("user", "add", "etcd-resize", "--no-password", root=False)
            cluster.run_etcdctl("user", "grant-role", "etcd-resize", "root", root=False)
        if has_authentication:
            cluster.enable_auth()
        user = RESIZER if has_authentication and not tls else None
        with cluster.connect(user) as client:
            cluster_id = client.observe_cluster().cluster_id
        failed_before = cluster.list_failed_calls()

        with cluster.connect(user) as client:
            examination = read_cluster_status_and_test_voters(
                client, time, cluster_id, HEALTH_KEY, str(int(time.time()))
            )

        assert examination.has_authentication is has_authentication
        assert cluster.list_failed_calls() == failed_before
