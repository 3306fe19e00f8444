"""Describe what an instance needs to become a member: its etcd, its data and its configuration."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import TypeAlias

from etcd_resize.model.identity import Identity
from etcd_resize.model.urls import build_client_url

ArchiveChecksums: TypeAlias = Mapping[str, Mapping[str, str]]
"""The SHA-256 checksums of etcd's Linux archives, by version and then by architecture."""


@dataclass(frozen=True)
class EtcdVersion:
    """The etcd version that the user has requested."""

    name: str = ""
    """A release such as ``3.6.17``, the word ``distribution``, or empty for any compatible version."""
    sha256: str = ""
    """The checksum of the archive or image in hexadecimal, or empty if the user did not provide one."""
    published: ArchiveChecksums = field(default_factory=dict)
    """The releases that were published after this code. They extend the built-in table of checksums."""


@dataclass(frozen=True)
class ReleaseArchive:
    """The archive of an official etcd release."""

    url: str
    """The download URL. ``{arch}`` is a placeholder for the CPU architecture, which only the instance knows."""
    checksums: tuple[str, ...]
    """The accepted SHA-256 checksums in hexadecimal. There are several if the URL contains ``{arch}``, and the
    archive must match one of them."""


@dataclass(frozen=True)
class EtcdSource:
    """The source of an instance's etcd: an archive, a container image, or otherwise the operating system."""

    version: str = ""
    """The etcd version, or empty if only the instance knows it."""
    release: ReleaseArchive | None = None
    image: str = ""
    """The container image, including its digest."""


@dataclass(frozen=True)
class RestoreSnapshot:
    """The snapshot that a new cluster starts from."""

    uri: str = ""
    sha256: str = ""
    """The checksum in hexadecimal."""
    size: int = 0
    """The size in bytes."""
    version: str = ""
    """The etcd version of the data, or empty for versions before 3.6."""
    admins: tuple[str, ...] = ()
    """The users with the root role, or empty if authentication is disabled in the snapshot."""
    revision: int = 0
    """The revision of the last write in the snapshot."""
    members: tuple[str, ...] = ()
    """The members of the cluster that the snapshot was taken from, as ``name@host``."""
    passwords: tuple[tuple[str, str], ...] = field(default=(), repr=False)
    """The bcrypt hash of each admin's password, which is used to verify the configured password. The hashes are
    never stored."""


AGENT_VERSION = "0.17.0"
"""The release that last changed the programs that run on the instances.

A member keeps the programs that its instance was created with, so the output ``Outdated`` lists the members with
older programs.
"""
ADVERTISED_NAME = "AdvertisedName"
"""The launch setting with the DNS name that a member advertises beside its address. It is empty if there is none."""
DEFAULT_ROOT_DEVICE = "/dev/xvda"
"""The root device of most images, including those of Debian, Flatcar and Fedora CoreOS, but not those of Ubuntu."""
INSTANCE_CONFIG_DIR = "/etc/etcd-resize"
"""The directory in which an instance stores its state and its commands, and with TLS also its key and certificates."""
CA_FILE = "ca.pem"
CERTIFICATE_FILE = "member.pem"
KEY_FILE = "member-key.pem"
CRL_FILE = "revoked.crl"


@dataclass(frozen=True)
class MemberSpec:
    """Everything that an instance needs in order to get ready to join. It is the input of every UserData renderer.

    The function tells the instance later which cluster to join.
    """

    identity: Identity
    token: str
    """The cluster token. It becomes part of the cluster ID if this member bootstraps a cluster."""
    settings: tuple[tuple[str, str], ...] = field(default=())
    """Additional ``ETCD_*`` environment variables."""
    release: ReleaseArchive | None = None
    """The etcd archive to install. Without ``release`` and ``image``, the member runs the operating system's etcd."""
    image: str = ""
    """The etcd container image, including its digest. A dialect raises an error if it cannot install the requested
    source."""
    version: str = ""
    """The etcd version, or empty if only the instance knows it."""
    ca_certificate: str = ""
    """The certificate of the cluster's CA in PEM, or empty without TLS."""
    peer_common_name: str = ""
    """The common name that a peer's certificate must have. If it is empty, any certificate signed by the CA is
    accepted."""
    upload_url_prefix: str = ""
    """The required prefix of every URL to which the instance uploads its data, or empty if uploads are not allowed."""
    already_validated: bool = False
    """Whether ``BaseUserData`` has been accepted before, in which case it is not validated again."""
    lenient: bool = False
    """Whether a release before 0.5.0 accepted the UserData. If so, options that have no effect are ignored instead
    of refused."""
    client_cert_auth: bool = True
    """Whether a client's certificate names its user. The trusted CA makes etcd require a certificate in either case."""
    option_variables: tuple[tuple[str, str], ...] = ()
    """The variables from the parameter ``EtcdOptions``, which ``BaseUserData`` cannot override."""
    advertised_name: str = ""
    """The cluster's DNS name, which the member advertises beside its address, or empty for none.

    A client that replaces its endpoints with the advertised URLs needs one that outlives all current members. The
    member's own name would be advertised before it is published, and resolvers would cache the miss.
    """

    def build_etcd_environment(
        self, data_dir: str = "/var/lib/etcd/default", folder: str = INSTANCE_CONFIG_DIR
    ) -> dict[str, str]:
        """Build the environment variables that configure etcd.

        ``folder`` is the directory in which etcd finds its certificates. See
        https://etcd.io/docs/v3.5/op-guide/configuration/.
        """
        client_hosts = filter(None, (self.identity.address, self.advertised_name))
        return {
            "ETCD_NAME": self.identity.name,
            "ETCD_DATA_DIR": data_dir,
            "ETCD_LISTEN_PEER_URLS": self.identity.peer_url,
            "ETCD_LISTEN_CLIENT_URLS": self.identity.client_url,
            "ETCD_INITIAL_ADVERTISE_PEER_URLS": self.identity.peer_url,
            "ETCD_ADVERTISE_CLIENT_URLS": ",".join(
                build_client_url(host, tls=self.identity.tls) for host in client_hosts
            ),
            "ETCD_INITIAL_CLUSTER_TOKEN": self.token,
            **(self._build_tls_environment(folder) if self.ca_certificate else {}),
            **dict(self.settings),
            **dict(self.option_variables),
        }

    def _build_tls_environment(self, folder: str) -> dict[str, str]:
        """Build the variables that enable TLS and require a certificate from every peer and client.

        See https://etcd.io/docs/v3.5/op-guide/security/.
        """
        common = {
            "TRUSTED_CA_FILE": f"{folder}/{CA_FILE}",
            "CERT_FILE": f"{folder}/{CERTIFICATE_FILE}",
            "KEY_FILE": f"{folder}/{KEY_FILE}",
            "CLIENT_CERT_AUTH": "true",
        }
        crl_path = f"{folder}/{CRL_FILE}"

        return {
            **{f"ETCD_{name}": value for name, value in common.items()},
            "ETCD_CLIENT_CERT_AUTH": str(self.client_cert_auth).lower(),
            "ETCD_CLIENT_CRL_FILE": crl_path,
            **{f"ETCD_PEER_{name}": value for name, value in common.items()},
            "ETCD_PEER_CRL_FILE": crl_path,
            **({"ETCD_PEER_CERT_ALLOWED_CN": self.peer_common_name} if self.peer_common_name else {}),
        }
