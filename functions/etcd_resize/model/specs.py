"""Describe instances: what EC2 and the agent report about them, and what they need to become members.

This module also defines the basic property parsers. A ``Parser`` returns the parsed value of a property, or raises
ValueError with a message that continues after the property's name, such as "must be a number".
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, TypeAlias

from etcd_resize.model.load import CpuSample
from etcd_resize.model.membership import Identity
from etcd_resize.model.serialization import json_keys

Parser: TypeAlias = Callable[[Any], Any]


def make_whitespace_stripping_parser(parser: Parser) -> Parser:
    """Wrap a parser so that whitespace is stripped from both ends of a string before it is parsed.

    Values that users paste often have such whitespace.
    """
    return lambda value: parser(value.strip() if isinstance(value, str) else value)


def make_regex_parser(pattern: str, description: str) -> Parser:
    """Build a parser for strings that fully match ``pattern``. ``description`` explains the format in errors."""
    compiled = re.compile(pattern)

    def parse_text(value: Any) -> str:
        if not isinstance(value, str) or not compiled.fullmatch(value):
            raise ValueError(f"must be {description}")
        return value

    return parse_text


def make_integer_parser(low: int, high: int) -> Parser:
    """Build a parser for integers from ``low`` to ``high``, inclusive."""

    def parse_number(value: Any) -> int:
        if not re.fullmatch(r"[0-9]{1,10}", str(value)) or not low <= int(value) <= high:
            raise ValueError(f"must be a whole number from {low} to {high}")
        return int(value)

    return parse_number


def make_choice_parser(*choices: str) -> Parser:
    """Build a parser that accepts only the strings in ``choices``."""

    def parse_choice(value: Any) -> str:
        if value not in choices:
            raise ValueError(f"must be one of {', '.join(choices)}")
        return str(value)

    return parse_choice


UNREACHABLE, INSTALLING, READY, FAILED = "silent", "installing", "ready", "failed"
UNKNOWN = "unknown"
"""The state of an instance that responds, but whose response is incomplete or not understood."""
LEGACY_PROTOCOL, SIGNED_PROTOCOL = 1, 2
"""The versions of the agent's protocol. Agents up to release 0.6 speak the first."""
_OPTION_ERROR_PREFIXES = (
    "flag ",
    "bad flag syntax",
    "invalid value ",
    "invalid boolean value ",
    "failed to verify flags",
)
"""The beginnings of the messages with which etcd rejects its command line."""
RUNNING_SCRIPTS_MESSAGE = "running scripts"
"""The message of an instance that has installed etcd, but is still running the user's scripts."""

UNFIT_MESSAGE_PREFIX = "cannot become a member: "
"""The start of the message of an instance that has installed etcd, but cannot become a member for another reason."""


RESTORE_FAILED_PREFIX = "cannot restore"
"""The start of the message of an instance that could not restore a snapshot or its own data. Its etcd stays
stopped, and its old data is unchanged."""


@dataclass(frozen=True)
class UploadResult:
    """The result of the last command to upload the member's data. It is empty before the first command."""

    name: str = ""
    revision: int = 0
    parts: int = 0
    """The number of uploaded parts, or 0 after a failure."""
    problem: str = ""


@json_keys(
    last_message="words",
    public_key="key",
    exit_count="ends",
    data_lost="gone",
    stopped="resting",
    supports_drain="drains",
)
@dataclass(frozen=True)
class InstanceStatus:
    """The status that an instance's agent reports, both before and after its etcd has become a member.

    The fields say nothing about the instance unless ``is_known`` is true. A field that is None is unknown, for
    example because the agent is too old to report it.
    """

    state: str = UNREACHABLE
    """UNREACHABLE if the instance does not respond. Otherwise INSTALLING, READY to join, FAILED or UNKNOWN."""
    version: str = ""
    """The version of the instance's etcd."""
    last_message: str = ""
    """The reason why the instance failed, the last log message of its etcd, or ``RUNNING_SCRIPTS_MESSAGE``."""
    public_key: str = ""
    """The member's public key, in PEM. The private key never leaves the instance."""
    certificate: str = ""
    """The member's certificate in PEM, or empty if the member does not have one yet."""
    authorities: str = ""
    """The certificates of the CAs that the member trusts, in PEM."""
    joined: bool = False
    """Whether etcd has joined the cluster. It may still be receiving the data."""
    exit_count: int = 0
    """The number of times that etcd has exited since it joined."""
    data_lost: bool = False
    """Whether the member has joined, but its data is now missing from the instance."""
    stopped: bool = False
    """Whether a command has stopped etcd. It stays stopped until another command starts it."""
    revision: int = 0
    """The revision of the data while etcd is stopped, or 0 if there is no readable data."""
    upload: UploadResult | None = None
    """The result of the last upload, or None for an instance of release 0.5 or older. Such an instance can neither
    upload its data nor resume after its etcd was stopped."""
    supports_drain: bool = False
    """Whether the agent supports the command to drain the member's clients. Older agents do not."""
    protocol: int = LEGACY_PROTOCOL
    """The version of the protocol that the agent speaks."""
    fatal_error: str | None = None
    """The error with which etcd last exited. It is empty if the log has none, or if etcd has recovered since."""
    disk_free_bytes: int | None = None
    """The space that etcd can still use on the file system of its data."""
    disk_total_bytes: int | None = None
    disk_free_inodes: int | None = None
    disk_read_only: bool | None = None
    root_disk_free_bytes: int | None = None
    """The free space on the system's file system, which also holds the data unless that has its own volume."""
    root_disk_total_bytes: int | None = None
    root_disk_free_inodes: int | None = None
    memory_kills: int | None = None
    """How often the kernel has killed etcd for lack of memory in the last hour."""
    restarts: int | None = None
    """How often systemd has restarted etcd since the boot, or since the last explicit start."""
    unit_state: str | None = None
    """systemd's ``ActiveState`` of etcd's unit, such as ``active``, ``activating`` or ``inactive``."""
    etcd_uptime_seconds: int | None = None
    """How long the unit's main process has been running, or None if there is none."""
    open_files: int | None = None
    """How many file descriptors etcd uses. It is unknown if etcd runs in a container."""
    max_open_files: int | None = None
    cpu: CpuSample | None = None
    """How scarce the CPU is. The health check asks for this separately, and only after a slow response."""
    stalled_peers: tuple[str, ...] | None = None
    """The addresses that have connected to etcd's peer port, and no longer acknowledge what etcd sends them."""
    port_conflict: str | None = None
    """Which other program listens on a port that etcd needs. It is empty if none does."""
    has_wrong_permissions: bool | None = None
    """Whether etcd was denied access to files whose owner or mode the instance corrects at its next boot."""

    @property
    def is_known(self) -> bool:
        """Return whether the agent has sent a complete response that was understood."""
        return self.state in {INSTALLING, READY, FAILED}

    @property
    def supports_log_upload(self) -> bool:
        """Return whether the agent can upload etcd's log."""
        return self.protocol >= SIGNED_PROTOCOL

    @property
    def not_ready_reason(self) -> str:
        """Return the reason why the instance is not ready, for use in an error message."""
        if self.last_message == RUNNING_SCRIPTS_MESSAGE:
            return "is still running the scripts of BaseUserData"
        if self.state == UNKNOWN:
            return "gives an answer that is not understood"
        return "is still installing etcd" if self.state == INSTALLING else "does not answer yet"

    @property
    def is_waiting_to_be_added(self) -> bool:
        """Return whether the instance's etcd has reached the other members, and only needs to be added.

        In that situation, etcd logs that the cluster has fewer members than it expects.
        """
        return "member count is unequal" in self.last_message and not self.joined

    @property
    def rejects_its_options(self) -> bool:
        """Return whether the instance's etcd has exited because of its flags, before it contacted any member."""
        return (self.fatal_error or "").startswith(_OPTION_ERROR_PREFIXES)


TERMINATED = "terminated"
"""The EC2 state of an instance that no longer exists."""
INSUFFICIENT_CAPACITY_CODE = "InsufficientInstanceCapacity"
"""EC2's error code if a zone has no room for another instance of a type."""
FAILED_ZONE_STATES = frozenset({"impaired", "unavailable"})
"""The states with which EC2 announces that an availability zone has failed."""


@dataclass(frozen=True)
class Ec2Status:
    """The status that EC2 reports for an instance."""

    state: str
    """The name of the EC2 instance state, such as ``running``."""
    scheduled_stop_date: str = ""
    """The date on which AWS will stop the instance, or empty if no stop is scheduled."""
    zone: str = ""
    """The name of the instance's availability zone, or empty if EC2 no longer knows the instance."""
    is_shutting_down: bool = False
    """Whether the state ``terminated`` is not reached yet. In a zone that has failed, the instance may still run."""


@dataclass(frozen=True)
class ImageDescription:
    """EC2's description of a machine image."""

    root_device: str
    """The name of the root device, such as ``/dev/xvda``."""
    architecture: str
    """The CPU architecture."""
    owner: str = ""
    """The AWS account that owns the image."""
    size: int = 0
    """The minimum size of the root volume in GiB, or 0 if EC2 does not report it."""
    name: str = ""
    """The name that its owner has given the image, such as ``debian-13-arm64-20250814-2204``."""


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


MIN_QUOTA_BYTES, MAX_QUOTA_BYTES = 100 * 10**6, 8 * 1024**3
"""The limits of the database quota. etcd warns at startup about more than 8 GiB
(https://etcd.io/docs/v3.5/dev-guide/limit/)."""
DEFAULT_REQUEST_LIMIT_BYTES, MAX_REQUEST_LIMIT_BYTES = 3 * 1024**2 // 2, 10 * 1024**2
"""The default and the highest limit for the size of a request. etcd warns at startup about a limit of more than 10
MiB."""
MIN_HEARTBEATS_PER_ELECTION, MAX_ELECTION_TIMEOUT_MS = 5, 50_000
"""The limits of the election timeout: its minimum in heartbeat intervals, and its maximum in milliseconds. etcd
does not start with a value outside these limits (https://etcd.io/docs/v3.5/tuning/)."""


@dataclass(frozen=True)
class EtcdOption:
    """An etcd option that is exposed as a property of ``Custom::EtcdSettings``."""

    parser: Parser
    variable: str
    """The environment variable that sets the option."""
    default: str
    """The value that members had before the property existed: the one in ``etcd/tuning.py``, or else etcd's own."""
    required: bool = False
    """Whether every template has the property, and only the stack may set the variable.

    A new option must not be required, because older templates do not have the property, and because users may
    already set the variable in ``BaseUserData``. An option that is not required is written to the UserData only if
    it differs from ``default``, and a value in ``BaseUserData`` takes precedence.
    """


ETCD_OPTIONS = {
    "AutoCompactionMode": EtcdOption(
        make_choice_parser("periodic", "revision"),
        "ETCD_AUTO_COMPACTION_MODE",
        default="periodic",
        required=True,
    ),
    "AutoCompactionRetention": EtcdOption(
        make_whitespace_stripping_parser(
            make_regex_parser(
                r"0|[1-9][0-9]{0,3}[hm]|[1-9][0-9]{0,8}", "a time like 1h or 30m, a number of revisions, or 0"
            )
        ),
        "ETCD_AUTO_COMPACTION_RETENTION",
        default="0",
        required=True,
    ),
    "QuotaBackendBytes": EtcdOption(
        make_integer_parser(MIN_QUOTA_BYTES, MAX_QUOTA_BYTES),
        "ETCD_QUOTA_BACKEND_BYTES",
        default=str(2 * 1024**3),
        required=True,
    ),
    "HeartbeatMilliseconds": EtcdOption(
        make_integer_parser(10, MAX_ELECTION_TIMEOUT_MS // MIN_HEARTBEATS_PER_ELECTION),
        "ETCD_HEARTBEAT_INTERVAL",
        default="100",
        required=True,
    ),
    "ElectionMilliseconds": EtcdOption(
        make_integer_parser(10 * MIN_HEARTBEATS_PER_ELECTION, MAX_ELECTION_TIMEOUT_MS),
        "ETCD_ELECTION_TIMEOUT",
        default="1000",
        required=True,
    ),
    "MaxRequestBytes": EtcdOption(
        make_integer_parser(DEFAULT_REQUEST_LIMIT_BYTES, MAX_REQUEST_LIMIT_BYTES),
        "ETCD_MAX_REQUEST_BYTES",
        default=str(DEFAULT_REQUEST_LIMIT_BYTES),
    ),
}
"""The options whose values are passed unchanged to etcd as environment variables
(https://etcd.io/docs/v3.5/op-guide/configuration/). To add one, see "Add a parameter" in CONTRIBUTING.md."""
STACK_MANAGED_VARIABLES = {name: option.variable for name, option in ETCD_OPTIONS.items() if option.required}
"""The environment variables that only the stack may set, by property name."""
OPTIONAL_OPTION_DEFAULTS = {
    name: option.default for name, option in ETCD_OPTIONS.items() if not option.required
}
"""The defaults of the options that a template may omit, by property name."""
LAUNCH_SETTING_DEFAULTS = {**OPTIONAL_OPTION_DEFAULTS, "ClientCertAuth": "on", "EtcdOptions": ""}
"""The defaults of all settings of new members that older templates and older records of members do not have."""
ETCD_DEFAULTS = {**{name: option.default for name, option in ETCD_OPTIONS.items()}, "Prometheus": "off"}
"""etcd's default values by property name. They apply to members that were created before these properties existed."""
AGENT_VERSION = "0.8.0"
"""The release that last changed the programs that run on the instances.

Older instances start etcd even if its data was lost (before 0.4.0), do not limit its memory (before 0.5.0), cannot
upload their data (before 0.6.0), accept unsigned commands (before 0.7.0), or can lose their files in a power cut. A
member keeps the programs that its instance was created with, so the output ``Outdated`` lists the members with older
programs.
"""
DEFAULT_ROOT_DEVICE = "/dev/xvda"
"""The root device of most images, including those of Debian, Flatcar and Fedora CoreOS, but not those of Ubuntu."""
INSTANCE_CONFIG_DIR = "/etc/etcd-resize"
"""The directory in which an instance stores its state and its commands, and with TLS also its key and certificates."""
CA_FILE = "ca.pem"
CERTIFICATE_FILE = "member.pem"
KEY_FILE = "member-key.pem"
CRL_FILE = "revoked.crl"
CRL_ETCD_KEY = "/etcd-resize/revoked"
"""The etcd key that holds the revocation list in PEM, for instances of release 0.2.

Those instances read the key every minute. The function sends the list directly to all newer instances.
"""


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

    def build_etcd_environment(
        self, data_dir: str = "/var/lib/etcd/default", folder: str = INSTANCE_CONFIG_DIR
    ) -> dict[str, str]:
        """Build the environment variables that configure etcd.

        ``folder`` is the directory in which etcd finds its certificates. See
        https://etcd.io/docs/v3.5/op-guide/configuration/.
        """
        return {
            "ETCD_NAME": self.identity.name,
            "ETCD_DATA_DIR": data_dir,
            "ETCD_LISTEN_PEER_URLS": self.identity.peer_url,
            "ETCD_LISTEN_CLIENT_URLS": self.identity.client_url,
            "ETCD_INITIAL_ADVERTISE_PEER_URLS": self.identity.peer_url,
            "ETCD_ADVERTISE_CLIENT_URLS": self.identity.client_url,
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
