"""Instances: what EC2 and the instance itself say, and all that one needs to become a member.

A ``Parser`` returns the value of a property, or raises ValueError with the second half of the error message.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, TypeAlias

from etcd_resize.model.membership import Identity

Parser: TypeAlias = Callable[[Any], Any]


def pasted(parser: Parser) -> Parser:
    """The same parser for a value that people paste, with spaces or a line break around it."""
    return lambda value: parser(value.strip() if isinstance(value, str) else value)


def matching(pattern: str, form: str) -> Parser:
    """A text that ``pattern`` matches whole; ``form`` says in words what that is."""
    compiled = re.compile(pattern)

    def parse_text(value: Any) -> str:
        if not isinstance(value, str) or not compiled.fullmatch(value):
            raise ValueError(f"must be {form}")
        return value

    return parse_text


def whole_number(low: int, high: int) -> Parser:
    """A number from ``low`` to ``high``, both included."""

    def parse_number(value: Any) -> int:
        if not re.fullmatch(r"[0-9]{1,10}", str(value)) or not low <= int(value) <= high:
            raise ValueError(f"must be a whole number from {low} to {high}")
        return int(value)

    return parse_number


def one_of(*choices: str) -> Parser:
    """A text that is one of ``choices``."""

    def parse_choice(value: Any) -> str:
        if value not in choices:
            raise ValueError(f"must be one of {', '.join(choices)}")
        return str(value)

    return parse_choice


SILENT, INSTALLING, READY, FAILED = "silent", "installing", "ready", "failed"
SCRIPTS = "running scripts"
"""An instance says this when it has installed etcd, and still runs the user's scripts."""

UNFIT = "cannot become a member: "
"""How the words of an instance begin that has installed etcd, and on which something is in the way."""


UNRESTORED = "cannot restore"
"""How they begin if it could not begin with a snapshot or its own data. It rests with its data as before."""


@dataclass(frozen=True)
class Upload:
    """The result of the last order to upload the member's data; empty before the first one."""

    name: str = ""
    revision: int = 0
    parts: int = 0
    """0 after a failure."""
    problem: str = ""


@dataclass(frozen=True)
class InstanceStatus:
    """What an instance reports about itself, before its etcd is a member and after."""

    state: str = SILENT
    """SILENT if the instance does not answer, INSTALLING, READY to join, or FAILED."""
    version: str = ""
    """Version of the instance's etcd."""
    words: str = ""
    """Why the instance failed, the last log message of its etcd, or SCRIPTS."""
    key: str = ""
    """Public key of the member, in PEM. The private key never leaves the instance."""
    certificate: str = ""
    """Certificate of the member, in PEM; empty before the member has one."""
    authorities: str = ""
    """Certificate authorities that the member trusts, in PEM."""
    joined: bool = False
    """Whether etcd has joined the cluster. It may still be receiving the data."""
    ends: int = 0
    """How often etcd has exited since it joined."""
    gone: bool = False
    """Whether the data of a member that has joined is missing on the instance."""
    resting: bool = False
    """Whether an order has stopped etcd. It stays down until another order starts it."""
    revision: int = 0
    """Revision of the resting data; 0 without readable data."""
    upload: Upload | None = None
    """None if the instance is of release 0.5 or older. It can neither upload its data nor wake after a rest."""
    drains: bool = False
    """Whether the instance takes the order to send the clients of its member away. Older ones do not know it."""

    @property
    def waits(self) -> str:
        """Why an instance is not ready, for an error message."""
        if self.words == SCRIPTS:
            return "is still running the scripts of BaseUserData"
        return "is still installing etcd" if self.state == INSTALLING else "does not answer yet"

    @property
    def waits_to_be_added(self) -> bool:
        """Whether its etcd has reached the other members, and only needs to be added: the cluster lacks one member."""
        return "member count is unequal" in self.words and not self.joined


TERMINATED = "terminated"
"""The state of an instance that does not exist any more."""


@dataclass(frozen=True)
class Condition:
    """What EC2 reports about an instance."""

    state: str
    """EC2's name of the state, like ``running``."""
    ends: str = ""
    """Date on which AWS will stop the instance; empty if none is announced."""


@dataclass(frozen=True)
class Image:
    """What EC2 reports about an image."""

    root_device: str
    """Name of the root device, like ``/dev/xvda``."""
    architecture: str
    """CPU architecture."""
    owner: str = ""
    """AWS account that owns the image."""
    size: int = 0
    """GiB that its root volume needs at least; 0 if EC2 does not say."""


Archives: TypeAlias = Mapping[str, Mapping[str, str]]
"""The sha256 of each release's archive for Linux, by version and architecture."""


@dataclass(frozen=True)
class EtcdVersion:
    """The etcd that the user wants."""

    name: str = ""
    """A release like ``3.6.17``, ``distribution``, or empty for any version that fits."""
    sha256: str = ""
    """Checksum of the archive or the image, in hexadecimal; empty if the user has given none."""
    published: Archives = field(default_factory=dict)
    """Releases that are newer than this code. They extend the table ``ARCHIVES``."""


@dataclass(frozen=True)
class Release:
    """An official archive of etcd."""

    url: str
    """``{arch}`` in the URL stands for the CPU architecture, which only the instance knows."""
    sums: tuple[str, ...]
    """SHA-256 checksums in hexadecimal, several if the URL has ``{arch}``. The archive must match one of them."""


@dataclass(frozen=True)
class EtcdSource:
    """The source of an instance's etcd: an archive, a container image, or else its operating system."""

    version: str = ""
    """Empty if only the instance knows the version."""
    release: Release | None = None
    image: str = ""
    """Container image with its digest."""


@dataclass(frozen=True)
class Restoration:
    """The snapshot that a new cluster starts from."""

    uri: str = ""
    sha256: str = ""
    """Checksum in hexadecimal."""
    size: int = 0
    """Size in bytes."""
    version: str = ""
    """etcd version of the data; empty before etcd 3.6."""
    admins: tuple[str, ...] = ()
    """Users with the role root; empty if the snapshot has etcd's authentication disabled."""
    revision: int = 0
    """Revision of its last write."""
    members: tuple[str, ...] = ()
    """Members of the cluster that it was taken of, as ``name@host``."""
    passwords: tuple[tuple[str, str], ...] = field(default=(), repr=False)
    """The bcrypt hash of each admin's password, for the check. It is never stored."""


LEAST_QUOTA, MOST_QUOTA = 100 * 10**6, 8 * 1024**3
"""Bytes. etcd warns of more than 8 GiB at its start (https://etcd.io/docs/v3.5/dev-guide/limit/)."""
USUAL_REQUEST, LARGEST_REQUEST = 3 * 1024**2 // 2, 10 * 1024**2
"""Bytes. etcd warns of a limit of more than 10 MiB at its start."""
LEAST_HEARTBEATS, LONGEST_ELECTION = 5, 50_000
"""Heartbeats that an election's timeout must last, and milliseconds that it may: with others etcd does not start
(https://etcd.io/docs/v3.5/tuning/)."""


@dataclass(frozen=True)
class EtcdOption:
    """An option of etcd that is a property of ``Custom::EtcdSettings``."""

    parser: Parser
    variable: str
    """Variable that sets the option."""
    default: str
    """etcd's default. Members that are older than the property have it."""
    optional: bool = False
    """Whether templates may lack the property. True for each new one: earlier templates do not have it, and a user may
    have set the variable in ``BaseUserData``, which then wins."""


ETCD_OPTIONS = {
    "AutoCompactionMode": EtcdOption(
        one_of("periodic", "revision"), "ETCD_AUTO_COMPACTION_MODE", default="periodic"
    ),
    "AutoCompactionRetention": EtcdOption(
        pasted(
            matching(
                r"0|[1-9][0-9]{0,3}[hm]|[1-9][0-9]{0,8}", "a time like 1h or 30m, a number of revisions, or 0"
            )
        ),
        "ETCD_AUTO_COMPACTION_RETENTION",
        default="0",
    ),
    "QuotaBackendBytes": EtcdOption(
        whole_number(LEAST_QUOTA, MOST_QUOTA), "ETCD_QUOTA_BACKEND_BYTES", default=str(2 * 1024**3)
    ),
    "HeartbeatMilliseconds": EtcdOption(
        whole_number(10, LONGEST_ELECTION // LEAST_HEARTBEATS), "ETCD_HEARTBEAT_INTERVAL", default="100"
    ),
    "ElectionMilliseconds": EtcdOption(
        whole_number(10 * LEAST_HEARTBEATS, LONGEST_ELECTION), "ETCD_ELECTION_TIMEOUT", default="1000"
    ),
    "MaxRequestBytes": EtcdOption(
        whole_number(USUAL_REQUEST, LARGEST_REQUEST),
        "ETCD_MAX_REQUEST_BYTES",
        default=str(USUAL_REQUEST),
        optional=True,
    ),
}
"""The options that become a variable of etcd's as they are (https://etcd.io/docs/v3.5/op-guide/configuration/)."""
TUNING = {name: option.variable for name, option in ETCD_OPTIONS.items() if not option.optional}
"""The variables that only the stack may set, by their property."""
OPTIONAL = {name: option.default for name, option in ETCD_OPTIONS.items() if option.optional}
UNTUNED = {**{name: option.default for name, option in ETCD_OPTIONS.items()}, "Prometheus": "off"}
"""etcd's defaults. Members that are older than these properties have them."""
PROGRAMS = "0.6.0"
"""The release that last changed the programs on instances. Older instances start etcd even if its data was lost (before
0.4.0), have no limits for its memory (before 0.5.0), or cannot upload their data.

A member keeps what its instance was made with, so the output ``Outdated`` names those that are older.
"""
ROOT_DEVICE = "/dev/xvda"
"""The root device of most images: those of Debian, Flatcar and Fedora CoreOS, but not those of Ubuntu."""
FOLDER = "/etc/etcd-resize"
"""The folder on an instance for its state and its orders, and with TLS for its key and certificates."""
AUTHORITY_FILE, CERTIFICATE_FILE, KEY_FILE, REVOKED_FILE = (
    "ca.pem",
    "member.pem",
    "member-key.pem",
    "revoked.crl",
)
REVOKED_KEY = "/etcd-resize/revoked"
"""The key in etcd with the list of revoked certificates, in PEM, for instances of release 0.2.

They read it there every minute. The function sends the list to all others.
"""


@dataclass(frozen=True)
class MemberSpec:
    """All that an instance must know to get ready to join. Each UserData renderer gets this.

    The function tells the instance later which cluster to join.
    """

    identity: Identity
    token: str
    """Cluster token. It becomes part of the cluster ID if this member starts a cluster."""
    settings: tuple[tuple[str, str], ...] = field(default=())
    """Additional ``ETCD_*`` variables."""
    release: Release | None = None
    """Archive of etcd. Without ``release`` and ``image``, the member runs the etcd of the operating system."""
    image: str = ""
    """Container image of etcd with its digest. A dialect that cannot install the requested source refuses."""
    version: str = ""
    """Version of etcd; empty if only the instance knows it."""
    authority: str = ""
    """Certificate of the cluster's certificate authority, in PEM; empty without TLS."""
    peers: str = ""
    """Common name that a peer's certificate must have; empty for any that ``authority`` has signed."""
    uploads: str = ""
    """How each URL begins to which the instance uploads its data; empty for none."""
    accepted: bool = False
    """Whether the user's own UserData was accepted before. Then it is not checked again."""
    lenient: bool = False
    """Whether a release before 0.5.0 accepted the UserData. Then options without effect are ignored, not refused."""

    def environment(self, data_dir: str = "/var/lib/etcd/default", folder: str = FOLDER) -> dict[str, str]:
        """The variables that configure etcd (https://etcd.io/docs/v3.5/op-guide/configuration/).

        ``folder``: where etcd finds its certificates.
        """
        return {
            "ETCD_NAME": self.identity.name,
            "ETCD_DATA_DIR": data_dir,
            "ETCD_LISTEN_PEER_URLS": self.identity.peer_url,
            "ETCD_LISTEN_CLIENT_URLS": self.identity.client_url,
            "ETCD_INITIAL_ADVERTISE_PEER_URLS": self.identity.peer_url,
            "ETCD_ADVERTISE_CLIENT_URLS": self.identity.client_url,
            "ETCD_INITIAL_CLUSTER_TOKEN": self.token,
            **(self._tls(folder) if self.authority else {}),
            **dict(self.settings),
        }

    def _tls(self, folder: str) -> dict[str, str]:
        """Members, peers and clients all need a certificate (https://etcd.io/docs/v3.5/op-guide/security/)."""
        common = {
            "TRUSTED_CA_FILE": f"{folder}/{AUTHORITY_FILE}",
            "CERT_FILE": f"{folder}/{CERTIFICATE_FILE}",
            "KEY_FILE": f"{folder}/{KEY_FILE}",
            "CLIENT_CERT_AUTH": "true",
        }
        revoked = f"{folder}/{REVOKED_FILE}"
        return {
            **{f"ETCD_{name}": value for name, value in common.items()},
            "ETCD_CLIENT_CRL_FILE": revoked,
            **{f"ETCD_PEER_{name}": value for name, value in common.items()},
            "ETCD_PEER_CRL_FILE": revoked,
            **({"ETCD_PEER_CERT_ALLOWED_CN": self.peers} if self.peers else {}),
        }
