"""etcd's authentication, with TLS and without: which user the function has, and its error messages for a wrong one."""

from __future__ import annotations

import logging
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from etcd_resize.certificates import pki
from etcd_resize.errors import LockedOut, Refused, Retryable
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.model.membership import Identity, Member, User
from etcd_resize.model.specs import MemberSpec
from playground.host import tools
from playground.host.waiting import wait_until
from tests.support.changes import promoted, removed
from tests.support.etcd import Etcd, seen, started_with
from tests.support.tls import Issuer

pytestmark = pytest.mark.integration

PASSWORD = 'n0-One:may_$ee"this"'  # noqa: S105 — what must never be in a log
ROOT = User("root", PASSWORD)
RESIZER = User("resizer", PASSWORD)


class Cluster:
    """A cluster of one member, ``m1``, and what its administrator does."""

    def __init__(self, etcd: Path, folder: Path, addresses: list[str], *, tls: bool) -> None:
        self._etcd, self._folder = etcd, folder
        self._issuer = Issuer("hand", folder / "bundles") if tls else None
        self.first, self.second = (
            Identity("hand", name, address, tls)
            for name, address in zip(("m1", "m2"), addresses, strict=False)
        )
        self._members: list[Etcd] = []
        # the leader keeps so few log entries that it sends a new member a snapshot, which has no tokens
        experimental = "EXPERIMENTAL_" if tools.etcd_version(etcd).startswith("3.5") else ""
        self._forgetful = {"ETCD_SNAPSHOT_COUNT": "5", f"ETCD_{experimental}SNAPSHOT_CATCHUP_ENTRIES": "1"}
        self.boot(self.first)

    def boot(self, *initial: Identity) -> Etcd:
        """Start the last of these members. Unless it is the first member, it must be in the cluster's list already."""
        state = "existing" if len(initial) > 1 else "new"
        urls = {member.name: member.peer_url for member in initial}
        if self._issuer:
            environment = self._issuer.environment(initial[-1], urls, state)
        else:
            environment = started_with(MemberSpec(initial[-1], "hand"), urls, state)
        self._members.append(Etcd(self._etcd, self._folder, environment | self._forgetful))
        return self._members[-1]

    def gateway(self, user: User | None) -> closing[EtcdClient]:
        """A gateway that logs in as this user."""
        shown = self._issuer.client() if self._issuer else None
        return closing(EtcdClient([self.first.client_url, self.second.client_url], shown, user))

    def etcdctl(self, *words: str, root: bool = True, told: str = "") -> None:
        """Run etcdctl, as the user root unless ``root`` is False. ``told``: its standard input."""
        environment = {"ETCDCTL_ENDPOINTS": self.first.client_url}
        if root:
            environment["ETCDCTL_USER"] = f"root:{PASSWORD}"
        if self._issuer:
            shown = self._issuer.client(pki.CLIENT)
            for name, text in (("CACERT", shown.authority), ("CERT", shown.certificate), ("KEY", shown.key)):
                (self._folder / name).write_text(text)
                environment[f"ETCDCTL_{name}"] = str(self._folder / name)
        command = [str(self._etcd.with_name("etcdctl")), *words]
        subprocess.run(command, check=True, env=environment, capture_output=True, input=told, text=True)

    def enable(self) -> None:
        """Enable authentication as in docs/etcd-auth.md, and create a user ``reader`` who can only read."""
        self.etcdctl("user", "add", "resizer", "--interactive=false", root=False, told=PASSWORD)
        for words in (
            ("user", "grant-role", "resizer", "root"),
            ("user", "add", f"root:{PASSWORD}"),
            ("user", "grant-role", "root", "root"),
            ("role", "add", "reader"),
            ("role", "grant-permission", "--prefix=true", "reader", "read", ""),
            ("user", "add", "reader:reading"),
            ("user", "grant-role", "reader", "reader"),
            ("auth", "enable"),
        ):
            self.etcdctl(*words, root=False)

    def stop(self) -> None:
        for member in self._members:
            member.kill()


@contextmanager
def started(made: Cluster) -> Iterator[Cluster]:
    try:
        with made.gateway(None) as gateway:
            wait_until(lambda: seen(gateway), "m1 answers")
        yield made
    finally:
        made.stop()


@pytest.fixture
def cluster(each_etcd: Path, tmp_path: Path, addresses: list[str]) -> Iterator[Cluster]:
    """A cluster without TLS."""
    with started(Cluster(each_etcd, tmp_path, addresses, tls=False)) as created:
        yield created


@pytest.fixture
def secured(each_etcd: Path, tmp_path: Path, addresses: list[str]) -> Iterator[Cluster]:
    """A cluster with TLS. For etcd, the function's certificate stands for the user ``etcd-resize``."""
    with started(Cluster(each_etcd, tmp_path, addresses, tls=True)) as created:
        yield created


def named(gateway: EtcdClient, name: str) -> Member:
    member = gateway.view().named(name)
    assert member, f"{name} is not listed"
    return member


def grown(cluster: Cluster, gateway: EtcdClient) -> Etcd:
    """Add a second voter, wait until it is healthy, and return its process."""
    gateway.add_learner(cluster.second.peer_url)
    machine = cluster.boot(cluster.first, cluster.second)
    wait_until(
        lambda: any(learner.health.serving for learner in gateway.view().learners), "the learner serves"
    )
    promoted(gateway, named(gateway, "m2"))
    wait_until(lambda: len([m for m in gateway.view().voters if m.health.serving]) == 2, "it serves")
    return machine


def test_a_member_comes_and_goes_where_auth_is_enabled(
    cluster: Cluster, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    comes_and_goes(cluster)
    assert PASSWORD not in caplog.text


def test_with_tls_a_member_comes_and_goes_in_the_same_way(secured: Cluster) -> None:
    comes_and_goes(secured)


def comes_and_goes(cluster: Cluster) -> None:
    cluster.enable()
    with cluster.gateway(RESIZER) as gateway:
        assert gateway.view().has_quorum
        for number in range(20):
            gateway.publish("key", str(number))
        machine = grown(cluster, gateway)
        leader = gateway.view().leader
        assert leader
        other = next(member for member in gateway.view().voters if member != leader)
        gateway.move_leader(leader, other)
        assert len(b"".join(gateway.snapshot(named(gateway, "m1")))) > 1000
        removed(gateway, named(gateway, "m2"))
        wait_until(lambda: not machine.running, "it ends by itself")
        assert [member.name for member in gateway.view().members] == ["m1"]


def test_who_has_a_user_needs_none_where_auth_is_not_enabled_and_may_enable_it_at_any_time(
    cluster: Cluster,
) -> None:
    with cluster.gateway(ROOT) as gateway:
        assert gateway.view().has_quorum
        cluster.enable()
        assert gateway.view().has_quorum
        gateway.add_learner(cluster.second.peer_url)


def test_without_a_user_the_sentence_says_what_to_give(cluster: Cluster) -> None:
    cluster.enable()
    with cluster.gateway(None) as gateway, pytest.raises(LockedOut) as caught:
        gateway.view()
    assert str(caught.value) == ("etcd asks for a user and a password: set EtcdUser and EtcdPasswordSecret")


def test_with_tls_the_certificate_names_the_user(secured: Cluster) -> None:
    """Without EtcdUser, the functions are the user that their certificate names."""
    secured.enable()
    with secured.gateway(None) as gateway:
        member = named(gateway, "m1")
        assert member.health.serving  # although there is no user etcd-resize yet
        for call in (gateway.authorize, lambda: b"".join(gateway.snapshot(member))):
            with pytest.raises(Refused, match="set EtcdUser, or create an etcd user called etcd-resize"):
                call()
        secured.etcdctl("user", "add", "etcd-resize", "--no-password")
        secured.etcdctl("user", "grant-role", "etcd-resize", "reader")
        with secured.gateway(RESIZER) as resizer:
            assert resizer.view().has_quorum  # as etcd-resize, who has no right to do the next step
            resizer.authorize()
            resizer.defragment(member)
        secured.etcdctl("user", "grant-role", "etcd-resize", "root")
        gateway.defragment(member)
        assert gateway.write(member, "key", "value") > 0
        assert len(b"".join(gateway.snapshot(member))) > 1000


def test_a_wrong_password_is_one_sentence_without_it(cluster: Cluster) -> None:
    cluster.enable()
    for invalid in (User("root", "another"), User("nobody", PASSWORD), User("root", "")):
        with cluster.gateway(invalid) as gateway, pytest.raises(LockedOut) as caught:
            gateway.view()
        assert str(caught.value) == (
            f"etcd does not accept the user {invalid.name} with this password: correct EtcdUser or its secret,"
            " or let an administrator change the password (docs/etcd-auth.md)"
        )


def test_a_user_who_is_not_root_is_refused_before_anything_is_changed(cluster: Cluster) -> None:
    cluster.enable()
    with cluster.gateway(User("reader", "reading")) as gateway:
        view = gateway.view()
        for call in (gateway.authorize, lambda: gateway.add_learner(cluster.second.peer_url)):
            with pytest.raises(
                Refused, match="permission denied: the user in EtcdUser needs etcd's role root"
            ):
                call()
        with pytest.raises(Refused, match="permission denied: the user in EtcdUser needs etcd's role root"):
            b"".join(gateway.snapshot(view.voters[0]))
        cluster.etcdctl("user", "revoke-role", "reader", "reader")
        with pytest.raises(Refused, match="etcd does not let reader see the members"):
            gateway.view()
        assert [member.name for member in view.members] == ["m1"]


def test_a_token_that_etcd_has_forgotten_is_asked_for_again(cluster: Cluster) -> None:
    cluster.enable()
    with cluster.gateway(ROOT) as gateway:
        assert gateway.view().has_quorum
        cluster.etcdctl("user", "passwd", "root", "--interactive=false", told=f"{PASSWORD}\n")
        assert gateway.view().has_quorum


def test_a_member_that_does_not_know_a_new_token_yet_is_not_taken_for_down(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """``status`` advised to restart it."""
    cluster.enable()
    with cluster.gateway(ROOT) as gateway:
        probe, refusals = gateway._probe, ["invalid auth token"]
        monkeypatch.setattr(
            gateway, "_probe", lambda url: refusals.pop() if gateway._token.value and refusals else probe(url)
        )
        assert gateway.view().has_quorum
    assert not refusals


def test_without_a_quorum_nobody_can_log_in_and_a_token_still_shows_the_status(cluster: Cluster) -> None:
    cluster.enable()
    with cluster.gateway(ROOT) as gateway:
        assert gateway.view().has_quorum
        grown(cluster, gateway).kill()
        wait_until(lambda: not gateway.view().has_quorum, "the quorum is gone")
        assert named(gateway, "m1").health.reachable
    for user in (ROOT, User("root", "another"), None):
        with cluster.gateway(user) as fresh, pytest.raises((Refused, Retryable)) as caught:
            fresh.view()
        assert not isinstance(caught.value, LockedOut)  # that would keep the cluster from being repaired
        assert user is None or "root cannot log in, which needs a quorum" in str(caught.value)
