"""Take an instance with any UserData dialect through joining a TLS cluster, and check each step.

This module acts as the function. The cluster's first member runs on the host, and the joining instance is a
container machine.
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
from etcd_resize.instance.agent import (
    OWN_DATA_SOURCE,
    REVISION_BUMP,
    AgentClient,
    build_graceful_shutdown_command,
    build_join_command,
    build_stop_command,
)
from etcd_resize.instance.instance_files import AGENT_PORT, LIMIT_LOGS_UNIT
from etcd_resize.model.identity import Identity
from etcd_resize.model.instance_status import FAILED, INSTALLING, READY, UNREACHABLE, InstanceStatus
from etcd_resize.model.specs import CRL_FILE, INSTANCE_CONFIG_DIR, KEY_FILE, MemberSpec
from playground.host.waiting import SLOW_POLL_INTERVAL_SECONDS, wait_until
from playground.machines.containers import Container
from playground.machines.network import Network
from tests.support.fakes.instance import BUCKET_URL, send_signed_command
from tests.support.processes.etcd import require_etcd, try_read_view
from tests.support.processes.membership_changes import (
    add_learner_with_retries,
    promote_with_retries,
    remove_with_retries,
)
from tests.support.processes.tls import Issuer, convert_crl_to_der

TIMEOUT_SECONDS = 60.0
RECOVERY_TOKEN = "token-2"  # noqa: S105 - a cluster token is not a secret
"""The token of the cluster that the machine starts in the final recovery."""
INTERFERING_ENVIRONMENT = "Environment=HTTPS_PROXY=http://127.0.0.1:9 ETCD_LOG_LEVEL=warn"
"""A nonexistent proxy on the machine's own loopback, and a log level that hides the lines that scripts wait for."""

UPLOAD_LOG_SCRIPT = f"""\
work=$(mktemp -d) && cd {INSTANCE_CONFIG_DIR} || exit 1
echo 'LOG=1 {BUCKET_URL}_logs/log' >"$work/command"
printf '#!/bin/sh\\ncat >%s/uploaded\\n' "$work" >"$work/curl" && chmod 755 "$work/curl"
PATH=$work:$PATH sh commands/upload_log.sh "$work" && gzip -d <"$work/uploaded"
"""
"""A script that runs the agent's log upload with a stub for curl, and prints the response and the uploaded log."""


def add_interfering_drop_in(root: Path, unit: str) -> None:
    """Add a user's drop-in with ``INTERFERING_ENVIRONMENT`` to etcd's systemd unit."""
    folder = root / f"etc/systemd/system/{unit}.d"
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "10-user.conf").write_text(f"[Service]\n{INTERFERING_ENVIRONMENT}\n")


class HostCluster:
    """A cluster with one member on the host, and the steps that the function takes for a new member.

    Create it with ``run_host_cluster``.
    """

    def __init__(self, folder: Path, within: Network, version: str = "default") -> None:
        self.within = within
        self.issuer = Issuer("etcd", folder / "authority")
        self.first = Identity("etcd", "etcd-1", within.gateway_address, tls=True)
        self.identity = Identity("etcd", "etcd-2", f"{within.prefix}.1.11", tls=True)
        """The identity of the new member."""
        self.spec = MemberSpec(
            self.identity,
            "tls",
            ca_certificate=self.issuer.authority.certificate,
            peer_common_name=self.issuer.peers,
            upload_url_prefix=f"{BUCKET_URL}etcd/restore/",
        )
        (self.etcd,) = self.issuer.start_cluster(require_etcd(version), {"etcd-1": within.gateway_address})

    def read_status(self) -> InstanceStatus:
        """Return the status that the new instance reports."""
        return AgentClient().get_statuses([self.identity])[self.identity]

    def wait_for_status(self, condition: Callable[[InstanceStatus], bool], description: str) -> list[str]:
        """Wait until the instance's status satisfies ``condition``, and return the states that it went through."""
        states: list[str] = []

        def is_reached() -> bool:
            status = self.read_status()
            assert status.state != FAILED, status.last_message
            if status.state not in states:
                states.append(status.state)
            return condition(status)

        wait_until(is_reached, description, TIMEOUT_SECONDS, interval=SLOW_POLL_INTERVAL_SECONDS)
        return states

    def read_public_key(self) -> str:
        """Return the new instance's public key, retrying because a busy machine may not respond at once."""
        keys = [""]

        def has_key(status: InstanceStatus) -> bool:
            keys.append(status.public_key)
            return bool(status.public_key)

        self.wait_for_status(has_key, "it sends its public key")
        return keys[-1]

    def send_join_command(self) -> None:
        """Tell the new instance which cluster to join."""
        signed = self.issuer.issue_member_certificate(self.identity, self.read_public_key())
        members = (self.first, self.identity)
        cluster = ",".join(f"{member.name}={member.peer_url}" for member in members)
        command = f"ETCD_INITIAL_CLUSTER={cluster}\nETCD_INITIAL_CLUSTER_STATE=existing\n"
        self.send_command(command + signed.certificate + self.issuer.build_crl())

    def send_command(self, command: str, key: str = "") -> None:
        """Send a command to the new instance until it is accepted, signed with ``key`` or else the CA's key."""

        def try_send() -> bool:
            with suppress(Retryable):
                send_signed_command(self.identity, command, key or self.issuer.authority.key)
                return True
            return False

        wait_until(try_send, "the instance accepts the command", TIMEOUT_SECONDS)

    @contextmanager
    def connect(self) -> Iterator[EtcdClient]:
        """Yield a client that has already read the cluster, because a client can only change members it has seen."""
        with closing(EtcdClient([self.first.client_url], self.issuer.issue_client_credentials())) as client:
            wait_until(lambda: try_read_view(client), "the cluster answers", TIMEOUT_SECONDS)
            yield client

    def add_learner(self) -> None:
        """Add the new member as a learner."""
        with self.connect() as client:
            add_learner_with_retries(client, self.identity.peer_url)

    def promote(self) -> None:
        """Promote the learner once it is in sync, and wait until both voters are healthy."""
        with self.connect() as client:
            learner = client.observe_cluster().find_member_by_url(self.identity.peer_url)
            assert learner
            promote_with_retries(client, learner)
        self.wait_for_healthy_voters()

    def wait_for_healthy_voters(self) -> None:
        """Wait until both members are healthy voters."""
        with self.connect() as client:
            wait_until(lambda: self._has_two_healthy_voters(client), "both serve", TIMEOUT_SECONDS)

    def drain_and_remove(self) -> None:
        with self.connect() as client:
            member = client.observe_cluster().find_member_by_url(self.identity.peer_url)
            assert member
            with client.hold_watch_stream(member) as has_ended:
                self.drain()
                remove_with_retries(client, member)
                wait_until(has_ended, "the removed member has ended", TIMEOUT_SECONDS)

    def drain(self) -> None:
        """Tell the new member to send its clients to the other member."""
        functions = self.issuer.issue_client_credentials()
        self.send_command(build_graceful_shutdown_command(functions.certificate), functions.key)

    def _has_two_healthy_voters(self, client: EtcdClient) -> bool:
        view = try_read_view(client)
        return bool(view and len(view.voters) == 2 and all(member.health.serving for member in view.voters))


@contextmanager
def run_host_cluster(folder: Path, within: Network, version: str = "default") -> Iterator[HostCluster]:
    """Start a cluster with one member on the host, and stop it when the block ends."""
    cluster = HostCluster(folder, within, version)
    try:
        yield cluster
    finally:
        cluster.etcd.kill()


def check_member_lifecycle(cluster: HostCluster, machine: Container, unit: str, data: str) -> list[str]:
    """Check that the machine joins despite reboots at the worst moments, leaves, rejoins, and recovers alone.

    ``unit`` is the systemd unit of its etcd, and ``data`` is the data directory. Return the states that the machine
    reported until it was ready.
    """
    states = cluster.wait_for_status(lambda status: status.state == READY, "it is ready")
    assert set(states) <= {UNREACHABLE, INSTALLING, READY}
    assert not (machine.upper_dir / data.lstrip("/") / "member").exists()
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection((machine.address, 2379), timeout=5).close()
    assert machine.run("systemctl", "show", "--property=TimeoutStartUSec", "--value", unit) == "infinity\n"

    with socket.create_connection((machine.address, AGENT_PORT), timeout=15) as stranger:
        cluster.send_join_command()
        stranger.sendall(b"ETCD_INITIAL_CLUSTER=x=http://192.0.2.1:2380\nETCD_INITIAL_CLUSTER_STATE=new\n")
        stranger.shutdown(socket.SHUT_WR)
        response = b"".join(iter(lambda: stranger.recv(4096), b"")).decode()
    assert response.rstrip().rpartition("\n")[2].startswith("refused: "), response
    assert "PRIVATE" not in response
    status = machine.run("cat", f"{INSTANCE_CONFIG_DIR}/join")
    assert f"etcd-1={cluster.first.peer_url}," in status

    cluster.wait_for_status(lambda status: status.is_waiting_to_be_added, "etcd waits to be added")
    cluster.wait_for_status(
        lambda status: "is unequal" in (status.fatal_error or ""), "it finds the fatal error"
    )
    machine.reboot()
    cluster.wait_for_status(
        lambda status: status.is_waiting_to_be_added, "etcd waits to be added again after a reboot"
    )
    cluster.add_learner()
    machine.reboot()
    cluster.promote()
    assert machine.run("cat", f"{INSTANCE_CONFIG_DIR}/join") == status
    assert "is healthy" in machine.run("bash", "-lic", "etcdctl endpoint health 2>&1")
    assert "ready to serve" in machine.run("journalctl", "-qo", "cat", f"_SYSTEMD_UNIT={unit}")
    check_evidence(cluster, machine)
    check_certificate_renewal(cluster, machine, unit)
    check_waits_for_missing_data(cluster, machine, unit, data)

    main_pid = machine.run("systemctl", "show", "--property=MainPID", "--value", unit).strip()
    strangers = (
        cluster.issuer.issue_client_credentials(pki.CLIENT_SUBJECT),
        Issuer("etcd", cluster.issuer.folder).issue_client_credentials(),
    )
    for client in strangers:
        with pytest.raises(Retryable, match="refused: the command is signed neither by the functions nor"):
            send_signed_command(
                cluster.identity, build_graceful_shutdown_command(client.certificate), client.key
            )
    cluster.drain()  # Simulate a function that dies before the removal.
    machine.run_until_success(
        "sh", "-c", f"systemctl show --property=MainPID --value {unit} | grep -vx -e 0 -e {main_pid}"
    )
    cluster.wait_for_healthy_voters()
    cluster.drain_and_remove()
    machine.run_until_success("sh", "-c", f"systemctl is-active {unit} | grep -x -e inactive -e failed")
    with pytest.raises(Retryable, match="refused: "):
        AgentClient().send_command(
            cluster.identity, "ETCD_INITIAL_CLUSTER=a=b\nETCD_INITIAL_CLUSTER_STATE=new\n"
        )
    cluster.send_join_command()  # Rejoin, as in a rollback.
    cluster.wait_for_status(
        lambda status: status.is_waiting_to_be_added, "etcd waits to be added again after it was removed"
    )
    cluster.add_learner()
    cluster.promote()
    check_recovery_from_own_data(cluster, machine, unit)
    return states


def check_evidence(cluster: HostCluster, machine: Container) -> None:
    """Check that the agent gets its figures and its log from a real systemd, and that the timer limits the logs."""
    cluster.wait_for_status(
        lambda status: (
            (status.fatal_error, status.memory_kills, status.disk_read_only) == ("", 0, False)
            and None
            not in {status.unit_state, status.restarts, status.etcd_uptime_seconds, status.disk_free_bytes}
        ),
        "it reports the evidence of a healthy member",
    )
    assert machine.run("systemctl", "is-active", f"{LIMIT_LOGS_UNIT}.timer") == "active\n"
    machine.run("systemctl", "start", f"{LIMIT_LOGS_UNIT}.service")
    output = machine.run("sh", "-c", UPLOAD_LOG_SCRIPT)
    assert output.startswith("taken\n"), output[:200]
    assert ("ready to serve" in output, "lines are missing" in output) == (True, False)


def check_recovery_from_own_data(cluster: HostCluster, machine: Container, unit: str) -> None:
    """Check that the instance keeps etcd stopped across a reboot, and then serves alone with its own data."""
    identity = cluster.identity
    pem = (
        cluster.issuer.issue_member_certificate(identity, cluster.read_public_key()).certificate
        + cluster.issuer.build_crl()
    )
    with cluster.connect() as client:
        member = client.observe_cluster().find_member_by_url(identity.peer_url)
        assert member
        client.measure_write_latency(member, "key", "value")
        revision = client.read_revision(member)
    cluster.send_command(build_stop_command(pem))
    cluster.wait_for_status(lambda status: status.stopped, "etcd is stopped")
    machine.reboot()
    cluster.wait_for_status(lambda status: status.stopped, "etcd is still stopped after a reboot")
    machine.run("systemctl", "restart", unit)
    assert machine.run("systemctl", "is-active", unit, check=False) == "inactive\n"
    assert cluster.read_status().revision == revision
    initial_cluster = f"{identity.name}={identity.peer_url}"
    cluster.send_command(
        build_join_command(initial_cluster, "new", pem, f"{OWN_DATA_SOURCE} {REVISION_BUMP}", RECOVERY_TOKEN)
    )
    machine.run_until_success("bash", "-lic", "etcdctl get key | grep value")


def check_waits_for_missing_data(cluster: HostCluster, machine: Container, unit: str, data: str) -> None:
    """Check that the instance does not start etcd while the member's volume is not mounted after a reboot."""
    machine.run("sh", "-c", f"systemctl stop {unit}; mv {data}/member /var/lib/elsewhere")
    machine.reboot()
    cluster.wait_for_status(lambda status: status.data_lost, "it says that its data is gone")
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection((machine.address, 2379), timeout=5).close()
    assert not (machine.upper_dir / data.lstrip("/") / "member/wal").exists()
    machine.run("sh", "-c", f"rm -rf {data}/member; mv /var/lib/elsewhere {data}/member")
    cluster.wait_for_healthy_voters()


def check_certificate_renewal(cluster: HostCluster, machine: Container, unit: str) -> None:
    """Check that a member accepts a new certificate and revocation list without restarting etcd.

    Also check that the member does restart etcd to trust another certificate authority.
    """
    main_pid = machine.run("systemctl", "show", "--property=MainPID", "--value", unit)
    crl = cluster.issuer.build_crl("etcd-1")
    signed = cluster.issuer.issue_member_certificate(cluster.identity, cluster.read_public_key())
    send_signed_command(cluster.identity, signed.certificate + crl, cluster.issuer.authority.key)
    assert cluster.read_status().certificate == signed.certificate
    crl_file = machine.upper_dir / INSTANCE_CONFIG_DIR.lstrip("/") / CRL_FILE
    assert crl_file.read_bytes() == convert_crl_to_der(crl)
    # Undo the revocation, or the member would reject etcd-1.
    crl_file.write_bytes(convert_crl_to_der(cluster.issuer.build_crl()))
    with cluster.connect() as client:
        member = client.observe_cluster().find_member_by_url(cluster.identity.peer_url)
        assert member
        assert client.fetch_certificate_expiry(member) == signed.expires
    assert machine.run("systemctl", "show", "--property=MainPID", "--value", unit) == main_pid
    assert (crl_file.with_name(KEY_FILE).stat().st_mode & 0o777) == 0o600

    managed, other = cluster.issuer.authority, pki.create_ca("etcd", time.time(), 2)
    pair = managed.certificate + other.certificate
    output = pair.replace("CERTIFICATE", "AUTHORITY")
    output += pki.sign_ca_bundle(managed, pair, time.time()).replace("CERTIFICATE", "VOUCHER")
    with suppress(Retryable):  # etcd can take longer to restart than the function waits.
        send_signed_command(
            cluster.identity, signed.certificate + cluster.issuer.build_crl() + output, managed.key
        )
    cluster.wait_for_status(lambda status: status.authorities == pair, "it trusts another authority as well")
    cluster.wait_for_healthy_voters()
    assert machine.run("systemctl", "show", "--property=MainPID", "--value", unit) != main_pid
