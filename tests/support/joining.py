"""Lets an instance with any dialect of UserData join a cluster with TLS, and checks each step. Plays the function.

The cluster's first member runs on the host. The instance is a container machine.
"""

from __future__ import annotations

import socket
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import pytest

from etcd_resize.certificates import pki
from etcd_resize.errors import Retryable
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.instance.agent import BUMP, OWN_DATA, Agent, to_drain, to_join, to_rest
from etcd_resize.instance.instance_files import PORT
from etcd_resize.model.membership import Identity
from etcd_resize.model.specs import (
    FAILED,
    FOLDER,
    INSTALLING,
    KEY_FILE,
    READY,
    REVOKED_FILE,
    SILENT,
    InstanceStatus,
    MemberSpec,
)
from playground.host.waiting import wait_until
from playground.machines.containers import Container
from playground.machines.network import Network
from tests.support.changes import added, promoted, removed
from tests.support.etcd import program, seen
from tests.support.tls import Issuer, as_der

PATIENCE = 60.0
ANEW = "token-2"
"""The token of the cluster that a machine begins in the end."""
DISTURBING = "Environment=HTTPS_PROXY=http://127.0.0.1:9 ETCD_LOG_LEVEL=warn"
"""A proxy that does not exist, at the machine's own loopback, and a log without the lines that scripts wait for."""


def disturb(root: Path, unit: str) -> None:
    """Give etcd's unit a drop-in of the user with ``DISTURBING``."""
    folder = root / f"etc/systemd/system/{unit}.d"
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "10-user.conf").write_text(f"[Service]\n{DISTURBING}\n")


class Cluster:
    """A cluster with one member on the host, and what the function does for a new member. Use ``running``."""

    def __init__(self, folder: Path, within: Network, version: str = "default") -> None:
        self.within = within
        self.issuer = Issuer("etcd", folder / "authority")
        self.first = Identity("etcd", "etcd-1", within.gateway, tls=True)
        self.identity = Identity("etcd", "etcd-2", f"{within.prefix}.1.11", tls=True)
        """The new member."""
        self.spec = MemberSpec(
            self.identity,
            "tls",
            authority=self.issuer.authority.certificate,
            peers=self.issuer.peers,
        )
        (self.etcd,) = self.issuer.cluster_of(program(version), {"etcd-1": within.gateway})

    def status(self) -> InstanceStatus:
        """The status that the new instance reports."""
        return Agent().ask([self.identity])[self.identity]

    def until(self, holds: Callable[[InstanceStatus], bool], what: str) -> list[str]:
        """Wait until ``holds`` accepts the status. Return the states until then."""
        states: list[str] = []

        def reached() -> bool:
            status = self.status()
            assert status.state != FAILED, status.words
            if status.state not in states:
                states.append(status.state)
            return holds(status)

        wait_until(reached, what, PATIENCE)
        return states

    def key(self) -> str:
        """The public key of the new instance, which does not always answer at once on a busy machine."""
        keys = [""]

        def sent(output: InstanceStatus) -> bool:
            keys.append(output.key)
            return bool(output.key)

        self.until(sent, "it sends its public key")
        return keys[-1]

    def order(self) -> None:
        """Tell the new instance which cluster to join."""
        signed = self.issuer.member(self.identity, self.key())
        members = (self.first, self.identity)
        cluster = ",".join(f"{member.name}={member.peer_url}" for member in members)
        order = f"ETCD_INITIAL_CLUSTER={cluster}\nETCD_INITIAL_CLUSTER_STATE=existing\n"
        self.send(order + signed.certificate + self.issuer.revoke())

    def send(self, order: str) -> None:
        """Send the new instance an order until it takes it, as the function does."""

        def taken() -> bool:
            with suppress(Retryable):
                Agent().order(self.identity, order)
                return True
            return False

        wait_until(taken, "it takes the order", PATIENCE)

    @contextmanager
    def gateway(self) -> Iterator[EtcdClient]:
        """A gateway that has already looked at the cluster, because it can only change what it has seen."""
        with closing(EtcdClient([self.first.client_url], self.issuer.client())) as gateway:
            wait_until(lambda: seen(gateway), "the cluster answers", PATIENCE)
            yield gateway

    def add(self) -> None:
        """Add the new member as a learner."""
        with self.gateway() as gateway:
            added(gateway, self.identity.peer_url)

    def promote(self) -> None:
        """Promote the learner when it is in sync."""
        with self.gateway() as gateway:
            learner = gateway.view().at(self.identity.peer_url)
            assert learner
            promoted(gateway, learner)
        self.wait_whole()

    def wait_whole(self) -> None:
        """Wait until both members vote and are healthy."""
        with self.gateway() as gateway:
            wait_until(lambda: self._whole(gateway), "both serve", PATIENCE)

    def remove(self) -> None:
        with self.gateway() as gateway:
            member = gateway.view().at(self.identity.peer_url)
            assert member
            with gateway.keeping_up(member) as has_ended:
                self.drain()
                removed(gateway, member)
                wait_until(has_ended, "the removed member has ended", PATIENCE)

    def drain(self) -> None:
        """Let the new member send its clients away."""
        self.send(to_drain(self.issuer.client().certificate))

    def _whole(self, gateway: EtcdClient) -> bool:
        view = seen(gateway)
        return bool(view and len(view.voters) == 2 and all(member.health.serving for member in view.voters))


@contextmanager
def running(folder: Path, within: Network, version: str = "default") -> Iterator[Cluster]:
    """Start the cluster, and stop it afterwards."""
    cluster = Cluster(folder, within, version)
    try:
        yield cluster
    finally:
        cluster.etcd.kill()


def joins(cluster: Cluster, machine: Container, unit: str, data: str) -> list[str]:
    """Let the machine join, with reboots at the worst moments. Let it leave, and join again. Then let it begin anew.

    ``unit`` runs its etcd, whose data is in ``data``. Returns the states until the machine was ready.
    """
    states = cluster.until(lambda status: status.state == READY, "it is ready")
    assert set(states) <= {SILENT, INSTALLING, READY}
    assert not (machine.upper / data.lstrip("/") / "member").exists()
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection((machine.address, 2379), timeout=5).close()
    assert machine.run("systemctl", "show", "--property=TimeoutStartUSec", "--value", unit) == "infinity\n"

    with socket.create_connection((machine.address, PORT), timeout=15) as stranger:
        cluster.order()
        stranger.sendall(b"ETCD_INITIAL_CLUSTER=x=http://192.0.2.1:2380\nETCD_INITIAL_CLUSTER_STATE=new\n")
        stranger.shutdown(socket.SHUT_WR)
        heard = b"".join(iter(lambda: stranger.recv(4096), b"")).decode()
    assert heard.rstrip().rpartition("\n")[2].startswith("refused: "), heard
    assert "PRIVATE" not in heard
    status = machine.run("cat", f"{FOLDER}/join")
    assert f"etcd-1={cluster.first.peer_url}," in status

    cluster.until(lambda status: status.waits_to_be_added, "etcd waits to be added")
    machine.reboot()
    cluster.until(lambda status: status.waits_to_be_added, "etcd waits to be added again after a reboot")
    cluster.add()
    machine.reboot()
    cluster.promote()
    assert machine.run("cat", f"{FOLDER}/join") == status
    assert "is healthy" in machine.run("bash", "-lic", "etcdctl endpoint health 2>&1")
    assert "ready to serve" in machine.run("journalctl", "-qo", "cat", f"_SYSTEMD_UNIT={unit}")
    renews(cluster, machine, unit)
    misses_its_data(cluster, machine, unit, data)

    runs = machine.run("systemctl", "show", "--property=MainPID", "--value", unit).strip()
    strangers = (cluster.issuer.client(pki.CLIENT), Issuer("etcd", cluster.issuer.folder).client())
    for certificate in ("", *(stranger.certificate for stranger in strangers)):
        with pytest.raises(Retryable, match="refused: the certificate is not that of the functions"):
            Agent().order(cluster.identity, to_drain(certificate))
    cluster.drain()  # and the function dies before the removal
    machine.until("sh", "-c", f"systemctl show --property=MainPID --value {unit} | grep -vx -e 0 -e {runs}")
    cluster.wait_whole()
    cluster.remove()
    machine.until("sh", "-c", f"systemctl is-active {unit} | grep -x -e inactive -e failed")
    with pytest.raises(Retryable, match="refused: "):
        Agent().order(cluster.identity, "ETCD_INITIAL_CLUSTER=a=b\nETCD_INITIAL_CLUSTER_STATE=new\n")
    cluster.order()  # as in a rollback
    cluster.until(
        lambda status: status.waits_to_be_added, "etcd waits to be added again after it was removed"
    )
    cluster.add()
    cluster.promote()
    begins_anew(cluster, machine, unit)
    return states


def begins_anew(cluster: Cluster, machine: Container, unit: str) -> None:
    """An instance rests, also after a reboot. Then it serves alone, with its own data."""
    identity = cluster.identity
    pem = cluster.issuer.member(identity, cluster.key()).certificate + cluster.issuer.revoke()
    with cluster.gateway() as gateway:
        member = gateway.view().at(identity.peer_url)
        assert member
        gateway.write(member, "key", "value")
        written = gateway.revision(member)
    cluster.send(to_rest(pem))
    cluster.until(lambda output: output.resting, "it rests")
    machine.reboot()
    cluster.until(lambda output: output.resting, "it still rests after a reboot")
    machine.run("systemctl", "restart", unit)
    assert machine.run("systemctl", "is-active", unit, check=False) == "inactive\n"
    assert cluster.status().revision == written
    alone = f"{identity.name}={identity.peer_url}"
    cluster.send(to_join(alone, "new", pem, f"{OWN_DATA} {BUMP}", ANEW))
    machine.until("bash", "-lic", "etcdctl get key | grep value")


def misses_its_data(cluster: Cluster, machine: Container, unit: str, data: str) -> None:
    """If a member's volume is not mounted after a reboot, the instance waits for it, and does not start etcd."""
    machine.run("sh", "-c", f"systemctl stop {unit}; mv {data}/member /var/lib/elsewhere")
    machine.reboot()
    cluster.until(lambda status: status.gone, "it says that its data is gone")
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection((machine.address, 2379), timeout=5).close()
    assert not (machine.upper / data.lstrip("/") / "member/wal").exists()
    machine.run("sh", "-c", f"rm -rf {data}/member; mv /var/lib/elsewhere {data}/member")
    cluster.wait_whole()


def renews(cluster: Cluster, machine: Container, unit: str) -> None:
    """A member takes a new certificate and a new revocation list without a restart of etcd.

    To trust another certificate authority, it restarts etcd.
    """
    runs = machine.run("systemctl", "show", "--property=MainPID", "--value", unit)
    revoked = cluster.issuer.revoke("etcd-1")
    signed = cluster.issuer.member(cluster.identity, cluster.key())
    Agent().order(cluster.identity, signed.certificate + revoked)
    assert cluster.status().certificate == signed.certificate
    snapshot = machine.upper / FOLDER.lstrip("/") / REVOKED_FILE
    assert snapshot.read_bytes() == as_der(revoked)
    snapshot.write_bytes(as_der(cluster.issuer.revoke()))  # otherwise the member would refuse etcd-1
    with cluster.gateway() as gateway:
        member = gateway.view().at(cluster.identity.peer_url)
        assert member
        assert gateway.shown_until(member) == signed.expires
    assert machine.run("systemctl", "show", "--property=MainPID", "--value", unit) == runs
    assert (snapshot.with_name(KEY_FILE).stat().st_mode & 0o777) == 0o600

    managed, other = cluster.issuer.authority, pki.new_authority("etcd", time.time(), 2)
    pair = managed.certificate + other.certificate
    output = pair.replace("CERTIFICATE", "AUTHORITY")
    output += pki.vouch(managed, pair, time.time()).replace("CERTIFICATE", "VOUCHER")
    with suppress(Retryable):  # etcd can take longer to restart than the function waits
        Agent().order(cluster.identity, signed.certificate + cluster.issuer.revoke() + output)
    cluster.until(lambda output: output.authorities == pair, "it trusts another authority as well")
    cluster.wait_whole()
    assert machine.run("systemctl", "show", "--property=MainPID", "--value", unit) != runs
