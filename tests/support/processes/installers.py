"""Start real etcd members that are configured as common installers configure them.

The layouts follow the installers' defaults. Certificates come from ``openssl``, and not from the code under test.

    with run_installer_cluster(PIGSTY, playground, tmp_path / "old") as old:
        world.resize(3, **old.prepare_join_parameters(playground))
        old.run_etcdctl("put", "key", "value", endpoints=new_endpoints)
"""

from __future__ import annotations

import json
import secrets
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from playground.client.local import Playground
from playground.host.tools import DEFAULT_ETCD_VERSION, SUPPORTED_ETCD_VERSIONS
from playground.host.waiting import wait_until
from tests.support.machines.containers import provide_host_addresses
from tests.support.processes.addresses import TESTS_NETWORK
from tests.support.processes.etcd import EtcdProcess, require_etcd

ROOT_PASSWORD = "root-password"  # noqa: S105 - Only test clusters have this password.
IS_CA = "basicConstraints=critical,CA:true"
SERVER_AND_CLIENT_USAGE = "extendedKeyUsage=serverAuth,clientAuth"
CERT_AUTH_OPTIONS = {"client-cert-auth": "true", "peer-client-cert-auth": "true"}


@dataclass(frozen=True)
class Layout:
    """How one installer configures etcd, and which parameters the manual advises for it."""

    name: str
    version: str = DEFAULT_ETCD_VERSION
    options: Mapping[str, str] = field(default_factory=dict)
    """etcd's options. ``{folder}`` stands for the folder of the certificates, and an empty value unsets an option."""
    parameters: Mapping[str, str] = field(default_factory=dict)
    ca_extensions: Sequence[str] = ()
    """The extensions of the CA's certificate. A layout without them has no TLS."""
    ca_serial: int | None = None
    member_extensions: Sequence[str] = (SERVER_AND_CLIENT_USAGE,)
    client_name: str = ""
    """The common name of the client's certificate, or empty if the client uses the members' certificate."""
    has_users: bool = False
    has_plain_peers: bool = False
    """Whether the peer URLs have no TLS, although the client URLs have."""


AUTOBASE = Layout(
    "Autobase",
    SUPPORTED_ETCD_VERSIONS[0],
    options={
        "client-cert-auth": "true",
        "heartbeat-interval": "1000",
        "election-timeout": "5000",
        "initial-election-tick-advance": "false",
        "auto-compaction-retention": "1",
    },
    parameters={
        "HeartbeatMilliseconds": "1000",
        "ElectionMilliseconds": "5000",
        "AutoCompactionRetention": "1h",
    },
    ca_extensions=(IS_CA, "keyUsage=critical,keyCertSign"),
)
PIGSTY = Layout(
    "Pigsty",
    options={"quota-backend-bytes": "8589934592", "auto-compaction-retention": "24h"},
    parameters={
        "ClientCertAuth": "off",
        "EtcdUser": "root",
        "QuotaBackendBytes": "8589934592",
        "VolumeSize": "28",
        "AutoCompactionRetention": "24h",
    },
    ca_extensions=(f"{IS_CA},pathlen:1", "keyUsage=keyCertSign,cRLSign,digitalSignature"),
    member_extensions=(),
    client_name="pg-meta-1",
    has_users=True,
)
PERCONA = Layout(
    "Percona",
    SUPPORTED_ETCD_VERSIONS[0],
    options={"initial-cluster-token": "PostgreSQL_HA_Cluster_1"},
    parameters={"Tls": "off", "AutoCompactionRetention": "0"},
)
KUBEADM = Layout(
    "kubeadm",
    options={
        **CERT_AUTH_OPTIONS,
        "snapshot-count": "10000",
        "feature-gates": "InitialCorruptCheck=true",
        "watch-progress-notify-interval": "5s",
    },
    parameters={"AutoCompactionRetention": "0"},
    ca_extensions=(IS_CA, "keyUsage=critical,digitalSignature,keyEncipherment,keyCertSign"),
    ca_serial=0,
    client_name="kube-apiserver-etcd-client",
)
KUBESPRAY = Layout(
    "Kubespray",
    options={
        **CERT_AUTH_OPTIONS,
        "heartbeat-interval": "250",
        "election-timeout": "5000",
        "auto-compaction-retention": "8",
    },
    parameters={
        "HeartbeatMilliseconds": "250",
        "ElectionMilliseconds": "5000",
        "AutoCompactionRetention": "8h",
    },
    ca_extensions=(IS_CA,),
    client_name="etcd-node-node1",
)
INSTALLERS = (AUTOBASE, PIGSTY, PERCONA, KUBEADM, KUBESPRAY)


def issue_certificate(
    folder: Path, name: str, issuer: str, *extensions: str, common_name: str = "", serial: int | None = None
) -> None:
    """Write ``<name>.pem`` and its RSA key ``<name>-key.pem``. If ``issuer`` is ``name``, it is self-signed."""
    folder.mkdir(parents=True, exist_ok=True)
    (folder / f"{name}.ext").write_text("\n".join(extensions))
    signer = f"-signkey {name}-key.pem" if issuer == name else f"-CA {issuer}.pem -CAkey {issuer}-key.pem"
    number = secrets.randbits(63) if serial is None else serial
    for arguments in (
        f"req -new -newkey rsa:2048 -nodes -keyout {name}-key.pem -subj /CN={common_name or name} -out {name}.csr",
        f"x509 -req -in {name}.csr {signer} -set_serial {number} -days 3650 -extfile {name}.ext -out {name}.pem",
    ):
        subprocess.run(["openssl", *arguments.split()], cwd=folder, check=True, capture_output=True)


def write_revocation_list(folder: Path, *names: str) -> str:
    """Revoke these certificates with ``ca.pem``. Write the list to ``revoked.crl`` in DER, and return it in PEM."""
    (folder / "index").write_text("")
    (folder / "number").write_text("01\n")
    (folder / "ca.cnf").write_text("[ca]\ndefault_ca=own\n[own]\ndatabase=index\ncrlnumber=number\n")
    sign = "ca -config ca.cnf -cert ca.pem -keyfile ca-key.pem -md sha256"
    for arguments in (
        *(f"{sign} -revoke {name}.pem" for name in names),
        f"{sign} -gencrl -crldays 30 -out revoked.pem",
        "crl -in revoked.pem -outform DER -out revoked.crl",
    ):
        subprocess.run(["openssl", *arguments.split()], cwd=folder, check=True, capture_output=True)
    return (folder / "revoked.pem").read_text()


class InstallerCluster:
    """The members ``old-1``, ``old-2`` and so on, with their data, logs and certificates in ``folder``.

    The constructor writes the certificates, and ``start`` starts the members. An existing ``ca.pem`` is kept.
    """

    def __init__(self, layout: Layout, folder: Path, addresses: Sequence[str]) -> None:
        self.layout, self.folder, self.addresses = layout, folder, addresses
        self.has_tls = bool(layout.ca_extensions)
        self.endpoints = tuple(f"http{'s' * self.has_tls}://{address}:2379" for address in addresses)
        self.members: list[EtcdProcess] = []
        client = "client" if layout.client_name else "member"
        self.ca_file = folder / "ca.pem"
        self.client_certificate_file = folder / f"{client}.pem"
        self.client_key_file = folder / f"{client}-key.pem"
        self._binary = require_etcd(layout.version)
        self._login: list[str] = []
        if self.has_tls:
            self._write_certificates()

    def _write_certificates(self) -> None:
        layout, folder = self.layout, self.folder
        if not self.ca_file.exists():
            issue_certificate(folder, "ca", "ca", *layout.ca_extensions, serial=layout.ca_serial)
        # Connections between loopback addresses come from 127.0.0.1, and etcd checks the address of a peer.
        addresses = ",".join(f"IP:{address}" for address in ("127.0.0.1", *self.addresses))
        names = f"subjectAltName=DNS:localhost,{addresses}"
        issue_certificate(folder, "member", "ca", names, *layout.member_extensions)
        if layout.client_name:
            usage = "extendedKeyUsage=clientAuth"
            issue_certificate(folder, "client", "ca", usage, common_name=layout.client_name)

    def start(self) -> None:
        """Start the members, wait until they are healthy, and enable authentication if the layout has users."""
        has_peer_tls = self.has_tls and not self.layout.has_plain_peers
        peer_urls = {
            f"old-{number}": f"http{'s' * has_peer_tls}://{address}:2380"
            for number, address in enumerate(self.addresses, 1)
        }
        files = {"cert-file": "member.pem", "key-file": "member-key.pem", "trusted-ca-file": "ca.pem"}
        for (name, peer_url), client_url in zip(peer_urls.items(), self.endpoints, strict=True):
            options = {
                "name": name,
                "initial-cluster": ",".join(map("=".join, peer_urls.items())),
                **dict.fromkeys(("listen-peer-urls", "initial-advertise-peer-urls"), peer_url),
                **dict.fromkeys(("listen-client-urls", "advertise-client-urls"), client_url),
                **{option: f"{{folder}}/{file}" for option, file in files.items() if self.has_tls},
                **{f"peer-{option}": f"{{folder}}/{file}" for option, file in files.items() if has_peer_tls},
                **self.layout.options,
            }
            environment = {
                f"ETCD_{option.upper().replace('-', '_')}": value.format(folder=self.folder)
                for option, value in options.items()
            }
            self.members.append(EtcdProcess(self._binary, self.folder, environment))
        wait_until(
            lambda: not self.try_etcdctl("endpoint", "health").returncode, "the old members are healthy"
        )
        if self.layout.has_users:
            self.run_etcdctl("user", "add", f"root:{ROOT_PASSWORD}")
            self.run_etcdctl("user", "grant-role", "root", "root")
            self.run_etcdctl("auth", "enable")
            self._login = [f"--user=root:{ROOT_PASSWORD}"]

    def stop(self) -> None:
        for member in self.members:
            member.kill()

    def try_etcdctl(self, *arguments: str, endpoints: Sequence[str] = ()) -> subprocess.CompletedProcess[str]:
        """Run etcdctl with the old credentials, by default against the old members."""
        files = {"cacert": self.ca_file, "cert": self.client_certificate_file, "key": self.client_key_file}
        command = [
            str(self._binary.with_name("etcdctl")),
            f"--endpoints={','.join(endpoints or self.endpoints)}",
            "--dial-timeout=5s",
            *(f"--{flag}={path}" for flag, path in files.items() if self.has_tls),
            *self._login,
            *arguments,
        ]
        return subprocess.run(command, env={}, capture_output=True, text=True, check=False)

    def run_etcdctl(self, *arguments: str, endpoints: Sequence[str] = ()) -> str:
        """Run etcdctl as ``try_etcdctl`` does, assert that it succeeds, and return its output."""
        result = self.try_etcdctl(*arguments, endpoints=endpoints)
        assert result.returncode == 0, result.stderr
        return result.stdout

    def add_user(self, name: str, password: str, prefix: str) -> None:
        """Add a user that can read and write one prefix, as Pigsty does for each Patroni cluster."""
        self.run_etcdctl("role", "add", name)
        self.run_etcdctl("role", "grant-permission", name, "--prefix", "readwrite", prefix)
        self.run_etcdctl("user", "add", f"{name}:{password}")
        self.run_etcdctl("user", "grant-role", name, name)

    def build_ca_document(self) -> dict[str, str]:
        """Return the content of the object that ``ExistingTlsBucketKey`` names."""
        return {"certificate": self.ca_file.read_text(), "key": (self.folder / "ca-key.pem").read_text()}

    def prepare_join_parameters(self, playground: Playground) -> dict[str, str]:
        """Upload the CA and root's password, and return the parameters with which a stack joins this cluster."""
        name = f"existing-{secrets.token_hex(4)}"
        parameters = {
            "ExistingEndpoints": ",".join(self.endpoints),
            "Tls": "on" if self.has_tls else "off",
            **self.layout.parameters,
        }
        if self.layout.version != DEFAULT_ETCD_VERSION:
            parameters["EtcdVersion"] = playground.format_etcd_version_parameter(self.layout.version)
        if self.has_tls:
            s3 = playground.client("s3")
            s3.create_bucket(Bucket=name)
            s3.put_object(Bucket=name, Key="authority.json", Body=json.dumps(self.build_ca_document()))
            parameters["ExistingTlsBucketKey"] = f"{name}/authority.json"
        if self.layout.has_users:
            playground.client("secretsmanager").create_secret(Name=name, SecretString=ROOT_PASSWORD)
            parameters["EtcdPasswordSecret"] = name
        return parameters


@contextmanager
def run_installer_cluster(
    layout: Layout, playground: Playground, folder: Path, size: int = 3
) -> Iterator[InstallerCluster]:
    """Run an installer's cluster during the block, at addresses that the playground's machines can reach."""
    with provide_host_addresses(playground, TESTS_NETWORK, size) as addresses:
        cluster = InstallerCluster(layout, folder, addresses)
        try:
            cluster.start()
            yield cluster
        finally:
            cluster.stop()
